//! What the catalogue offers, as the administration API reports it and commands print it. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pintle_common::admin_api::BackupList;
use serde::{Deserialize, Serialize};

use super::catalogue::{HistoryId, Interval};
use crate::view::History;

/// Below [`pintle_common::admin_api::ROOT`]. `GET` returns the [`Restorable`].
pub const PATH: &str = "/restorable";

/// The catalogue of the files that the running servers have written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Restorable {
    /// By their beginning.
    pub intervals: Vec<Interval>,
    /// What survives the loss of all servers. `None` without a bucket.
    pub in_bucket: Option<Vec<Interval>>,
    /// Whether the responding server records changes. Otherwise each backup is a single moment.
    pub is_continuous: bool,
}

impl Restorable {
    /// The newest moment that can be restored, from the bucket if there is one.
    pub fn newest_safe(&self) -> Option<Timestamp> {
        newest(self.in_bucket.as_ref().unwrap_or(&self.intervals))
    }

    /// The lines for `pintle status`.
    pub fn describe(&self) -> Vec<String> {
        let Some(end) = newest(&self.intervals) else { return vec!["No moment can be restored yet.".to_owned()] };

        let mut lines = Vec::new();
        let spans = spans(&self.intervals);
        match (spans.first(), spans.last()) {
            (Some((from, _)), Some((_, to))) => {
                let gaps = match spans.len() - 1 {
                    0 => String::new(),
                    1 => ", except for 1 gap (pintle backup list)".to_owned(),
                    count => format!(", except for {count} gaps (pintle backup list)"),
                };
                lines.push(format!("Any moment from {from:.0} to {to:.0} can be restored{gaps}."));
            }
            _ => lines.push(format!("Only the moments of backups can be restored; the newest is {end:.0}.")),
        }
        lines.push(match (&self.in_bucket, self.newest_safe()) {
            (None, _) => "Backups are only on the servers' own disks.".to_owned(),
            (Some(_), None) => "The bucket has no backup yet.".to_owned(),
            (Some(_), Some(end)) => format!("The bucket has everything up to {end:.0}."),
        });
        lines
    }
}

/// The response to `GET` on [`pintle_common::admin_api::BACKUPS`]. Older releases send only the backups.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listing {
    #[serde(flatten)]
    pub files: BackupList,
    /// Over all copies, including those of lost servers and earlier histories.
    pub intervals: Vec<Interval>,
    /// The histories whose key records could be read.
    pub histories: Vec<History>,
    /// The histories that the secret does not open.
    pub locked: BTreeSet<HistoryId>,
}

fn newest(intervals: &[Interval]) -> Option<Timestamp> {
    intervals.iter().map(|interval| interval.rounded().1).max()
}

/// The intervals that are longer than a moment, merged across histories and releases.
fn spans(intervals: &[Interval]) -> Vec<(Timestamp, Timestamp)> {
    let mut merged: Vec<Interval> = Vec::new();
    for interval in intervals.iter().filter(|interval| interval.from < interval.to) {
        match merged.last_mut() {
            Some(last) if interval.from <= last.to => last.to = last.to.max(interval.to),
            _ => merged.push(*interval),
        }
    }
    merged.iter().map(Interval::rounded).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::catalogue::HistoryId;

    fn interval(from: i64, to: i64) -> Interval {
        let at = |millis| Timestamp::from_millisecond(millis).expect("a time");
        Interval { history: HistoryId(1), from: at(from), to: at(to), is_estimated: false }
    }

    #[test]
    fn status_names_the_window_its_gaps_and_the_bucket() {
        let intervals = vec![interval(1000, 1000), interval(4500, 9500), interval(20_000, 30_900)];
        let restorable = Restorable { intervals, in_bucket: Some(vec![interval(4500, 9500)]), is_continuous: true };
        let want = [
            "Any moment from 1970-01-01T00:00:05Z to 1970-01-01T00:00:30Z can be restored, except for 1 gap (pintle \
             backup list).",
            "The bucket has everything up to 1970-01-01T00:00:09Z.",
        ];
        assert_eq!(restorable.describe(), want);
    }
}
