//! Decides which backup, changes and keys make up a point in time, and where the revisions continue. Pure.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use anyhow::Result;
use bytes::Bytes;
use jiff::Timestamp;
use pintle_backup::changes::{self, Change};
use pintle_backup::name::{BackupName, Kind, SegmentName};
use pintle_common::exit::{self, Exit};

const MIN_BUMP: i64 = 1_000_000_000;
/// 2026-01-01, and more writes a second than a cluster sustains.
const EPOCH: i64 = 1_767_225_600;
const REVISIONS_PER_SECOND: i64 = 100_000;

/// The newest backup of each cluster. Here and below, `all` is oldest first, with sizes.
pub fn newest_of_each_cluster(all: &[(BackupName, u64)]) -> Vec<BackupName> {
    let mut newest = BTreeMap::new();
    for (name, _) in all {
        // 0 is for the backup before an upgrade from a version that had no id.
        if name.origin.cluster != 0 {
            newest.insert(name.origin.cluster, name.clone());
        }
    }
    newest.into_values().collect()
}

/// The newest backup that was complete at `time`. The error names `target`.
pub fn choose(all: &[(BackupName, u64)], time: Timestamp, cluster: Option<u32>, target: &str) -> Result<BackupName> {
    let is_of_cluster = |name: &&BackupName| cluster.is_none_or(|cluster| name.origin.cluster == cluster);
    let mut candidates = all.iter().map(|(name, _)| name).filter(is_of_cluster);

    // No recorded changes continue a backup without a cluster id, so it is the last resort. Within one second,
    // the backup before an upgrade is the older one.
    let complete = candidates.clone().filter(|name| name.time <= time);
    if let Some(name) = complete.max_by_key(|name| (name.origin.cluster != 0, name.time, name.kind != Kind::Upgrade)) {
        return Ok(name.clone());
    }

    let text = match candidates.next() {
        Some(oldest) => format!("the oldest backup in {target} is from {}; choose a later time", oldest.time),
        None => format!("{target} holds no backup"),
    };
    Err(exit::with(Exit::NotFound, text))
}

/// The backup after the last phase of a key rotation, if that follows the backup that was `taken`.
pub fn latest_rotation(all: &[(BackupName, u64)], cluster: u32, taken: Timestamp) -> Option<&BackupName> {
    let mut names = all.iter().map(|(name, _)| name);
    names.rfind(|name| name.kind == Kind::Rotation && name.origin.cluster == cluster && name.time >= taken)
}

/// The changes between a backup and a point in time.
#[derive(Default)]
pub struct Delta {
    /// The last value of each changed key; `None` if it was deleted.
    pub values: BTreeMap<Bytes, Option<Bytes>>,
    /// When the last of these changes was made, whether or not its key was wanted.
    pub last_change: Option<Timestamp>,
    /// Later changes were recorded, but some before them are missing.
    pub has_gap: bool,
}

/// Folds segments into the [`Delta`] from a revision up to a time.
pub struct Replay {
    time: Timestamp,
    /// Revisions up to this one are known to be early enough. A server that was down stamps changes late, when it
    /// catches up.
    certain: i64,
    reached: i64,
    is_complete: bool,
    delta: Delta,
}

impl Replay {
    /// Also returns the segments to apply, in order.
    pub fn new(all: &[SegmentName], revision: i64, time: Timestamp) -> (Self, Vec<SegmentName>) {
        let certain = all.iter().filter(|name| name.time <= time).map(|name| name.last).max().unwrap_or(0);
        let chain = changes::chain(all, revision, i64::MAX).into_iter().cloned().collect();
        (Self { time, certain, reached: revision, is_complete: false, delta: Delta::default() }, chain)
    }

    /// Applies the segment that ends with the revision `last`. Breaks at the first change after the time.
    pub fn apply(&mut self, last: i64, changes: Vec<Change>, is_wanted: impl Fn(&[u8]) -> bool) -> ControlFlow<()> {
        for change in changes.into_iter().filter(|change| change.revision > self.reached) {
            if change.revision > self.certain && change.millis > self.time.as_millisecond() {
                self.is_complete = true;
                return ControlFlow::Break(());
            }

            self.delta.last_change = Timestamp::from_millisecond(change.millis).ok().map(|made| made.min(self.time));
            if is_wanted(&change.key) {
                // Copied, or each value would keep its whole segment in memory.
                let value = change.value.as_deref().map(Bytes::copy_from_slice);
                self.delta.values.insert(Bytes::copy_from_slice(&change.key), value);
            }
        }

        self.reached = last;
        ControlFlow::Continue(())
    }

    pub fn finish(self) -> Delta {
        Delta { has_gap: !self.is_complete && self.reached < self.certain, ..self.delta }
    }
}

/// How far to move `revision`, so that it exceeds all that a client can have seen, and the highest that is `recorded`:
/// the change segments of two histories must never continue each other. The clock covers earlier restores that left no
/// segments.
pub fn bump(revision: i64, recorded: i64, unix_seconds: i64) -> i64 {
    let by_clock = (unix_seconds - EPOCH).saturating_mul(REVISIONS_PER_SECOND);
    by_clock.max(revision.max(recorded).saturating_add(MIN_BUMP)).saturating_sub(revision)
}

#[cfg(test)]
mod tests {
    use pintle_backup::name::Origin;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    /// Restores to `second` from revision 10. A segment is its first and last revision, and the second at which it was
    /// closed and its changes were stamped. Returns the last restored revision, and whether there is a gap.
    fn replay(segments: &[(i64, i64, i64)], second: i64) -> (i64, bool) {
        let name =
            |&(first, last, closed): &(i64, i64, i64)| SegmentName::new(at(closed), first, last, Origin::new(1, "a"));
        let all: Vec<SegmentName> = segments.iter().map(name).collect();

        let (mut replay, chain) = Replay::new(&all, 10, at(second));
        for segment in chain {
            let change =
                |revision: i64| Change::new(revision, segment.time.as_millisecond(), revision.to_string().into(), None);
            if replay.apply(segment.last, (segment.first..=segment.last).map(change).collect(), |_| true).is_break() {
                break;
            }
        }

        let delta = replay.finish();
        (10 + delta.values.len() as i64, delta.has_gap)
    }

    #[test]
    fn replay_stops_at_time_and_reports_gaps_before_it() {
        assert_eq!(replay(&[(5, 12, 100), (13, 15, 200)], 150), (12, false));
        assert_eq!(replay(&[(5, 12, 100), (13, 15, 200)], 250), (15, false));
        assert_eq!(replay(&[(5, 12, 100), (14, 15, 200)], 150), (12, false));
        assert_eq!(replay(&[(5, 12, 100), (14, 15, 200)], 250), (12, true));
        assert_eq!(replay(&[(11, 20, 900), (14, 15, 200)], 250), (15, false), "a server caught up late");
    }

    #[test]
    fn backup_without_cluster_id_is_last_resort() {
        let backup = |second, kind, cluster| (BackupName::new(at(second), kind, Origin::new(cluster, "a")), 0);
        let all = [backup(10, Kind::Upgrade, 0), backup(20, Kind::Scheduled, 1), backup(30, Kind::Upgrade, 0)];
        let chosen = |second| choose(&all, at(second), None, "dir").map(|name| name.time.as_second()).ok();
        assert_eq!([5, 15, 35].map(chosen), [None, Some(10), Some(20)]);
    }

    #[test]
    fn revisions_keep_growing_when_an_older_backup_is_restored_later() {
        let now = EPOCH + 30_000_000;
        let first = 5000 + bump(5000, 0, now);
        assert!(100 + bump(100, 0, now + 60) > first + 60 * 50_000);
        assert_eq!(bump(first, 0, 0), MIN_BUMP, "a clock that was never set");
        let second = first + bump(first, first, now + 60);
        assert_eq!(first + bump(first, second, now + 120), second + MIN_BUMP, "the same file again");
    }
}
