//! Appends the samples of one scrape to the head and the log, and marks the series that the target no longer has as
//! stale.
//!
//! Always holds: the head is locked for one batch at a time, never while the caller's code runs. A live series carries
//! the stamp of the last scrape that contained it, so a series that moves to another target is not ended by the first.

use std::collections::HashMap;
use std::io;

use super::head::{ENDED, Head};
use super::log::Log;
use super::{Tsdb, key, limits};
use crate::series::{Millis, Sample};

/// The counts of a scrape. A sample that only repeats its series' last timestamp is in neither count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrapeCounts {
    /// Samples that were stored, not counting staleness markers.
    pub added: usize,
    /// Samples that were rejected, and those whose explicit timestamp was replaced.
    pub refused: usize,
}

/// The write path's state, used only by scrapes and head cuts. Its lock gives the exclusive right to change the head.
pub(super) struct Intake {
    pub log: Log,
    pub targets: HashMap<Box<str>, Target>,
    /// The time of the newest scrape.
    pub newest: Option<Millis>,
    pub stamp: u32,
}

/// The last scrape of a target.
pub(super) struct Target {
    pub stamp: u32,
    pub series: Vec<u32>,
}

impl Tsdb {
    /// Stores one scrape of `target`. Series that it had last time and lacks now get [`Sample::STALE`].
    ///
    /// An empty scrape ends the target, and so does a restart, though without staleness markers. Scrapes are
    /// serialized, so `fill` must call neither this nor [`Self::maintain`]. The samples are durable once `maintain` has
    /// returned.
    ///
    /// # Errors
    /// If `at` is out of range, or if the clock has jumped and the head cannot be written. `fill` is not called then.
    pub fn scrape(&self, target: &str, at: Millis, fill: impl FnOnce(&mut Scrape<'_>)) -> io::Result<ScrapeCounts> {
        if at.unsigned_abs() > limits::TIME as u64 / 2 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the time of the scrape is out of range"));
        }
        let mut intake = self.intake.lock();
        let newest = intake.newest.unwrap_or(at);
        let is_set_back = at < newest - limits::JUMP_BACK;
        if is_set_back || at > newest + limits::JUMP_FORWARD {
            self.cut(&mut intake, is_set_back)?;
        }
        intake.newest = Some(if is_set_back { at } else { at.max(newest) });
        intake.stamp = intake.stamp.checked_add(1).unwrap_or(ENDED + 1);
        let series = Vec::with_capacity(intake.targets.get(target).map_or(0, |last| last.series.len()));
        let (keys, batch, counts) = Default::default();
        let mut scrape =
            Scrape { tsdb: self, intake: &mut intake, at, max_series: self.policy.series, keys, batch, series, counts };
        fill(&mut scrape);
        Ok(scrape.finish(target))
    }
}

/// A scrape that is under way.
pub struct Scrape<'a> {
    tsdb: &'a Tsdb,
    intake: &'a mut Intake,
    at: Millis,
    max_series: usize,
    keys: Vec<u8>,
    /// Each sample, with the end offset of its key in `keys`.
    batch: Vec<(usize, Sample)>,
    series: Vec<u32>,
    counts: ScrapeCounts,
}

impl Scrape<'_> {
    /// Lets this scrape exceed the limit of live series by `series`, so that other targets cannot crowd it out.
    pub fn allow_excess(&mut self, series: usize) {
        self.max_series = self.tsdb.policy.series.saturating_add(series).min(limits::SERIES);
    }

    /// Adds a sample. `labels` are in any order and include `__name__`; the first occurrence of a name wins, and empty
    /// values are dropped.
    ///
    /// `at` is the sample's explicit timestamp. If that is more than five minutes from the scrape's time, the scrape's
    /// is used.
    pub fn add(&mut self, labels: &[(&str, &str)], at: Option<Millis>, value: f64) {
        if !key::put(labels, &mut self.keys) {
            self.counts.refused += 1;
            return;
        }
        let own = at.filter(|own| own.abs_diff(self.at) <= limits::OWN_TIME as u64);
        self.counts.refused += usize::from(own != at);
        self.batch.push((self.keys.len(), Sample { at: own.unwrap_or(self.at), value }));
        if self.batch.len() == limits::BATCH {
            self.take_batch(&mut self.tsdb.data.write().head);
        }
    }

    fn take_batch(&mut self, head: &mut Head) {
        let (most, stamp, mut start) = (self.max_series, self.intake.stamp, 0);
        for (end, sample) in self.batch.drain(..) {
            let Some(id) = admit(head, &self.keys[std::mem::replace(&mut start, end)..end], most) else {
                self.counts.refused += 1;
                continue;
            };
            if head.stamp(id) != stamp {
                head.set_stamp(id, stamp);
                self.series.push(id);
            }
            let track = head.track(id);
            if track.can_take(sample.at) && track.count < limits::HEAD_SAMPLES && head.can_add_samples() {
                self.intake.log.note(id, track.value, sample);
                head.push(id, sample);
                self.counts.added += 1;
            } else if sample.at != track.at {
                self.counts.refused += 1;
            }
        }
        self.keys.clear();
    }

    fn finish(mut self, target: &str) -> ScrapeCounts {
        let head = &mut self.tsdb.data.write().head;
        self.take_batch(head);
        let Intake { log, targets, stamp, .. } = self.intake;
        head.covered.add(self.at..self.at + 1);
        log.note_scrape();
        if let Some(last) = targets.remove(target) {
            for id in last.series {
                if head.stamp(id) == last.stamp {
                    end(head, log, id, self.at);
                }
            }
        }
        if !self.series.is_empty() {
            self.series.shrink_to_fit();
            targets.insert(target.into(), Target { stamp: *stamp, series: self.series });
        }
        self.counts
    }
}

/// The id of the series `key`, if it is live or the limits allow it to become live.
fn admit(head: &mut Head, key: &[u8], most: usize) -> Option<u32> {
    match head.names.find(key) {
        Some(id) => (head.stamp(id) != ENDED || head.live < most).then_some(id),
        None => (head.live < most && head.can_add_series(most)).then(|| head.add(key)),
    }
}

fn end(head: &mut Head, log: &mut Log, id: u32, at: Millis) {
    head.set_stamp(id, ENDED);
    let track = head.track(id);
    // The last sample may have had an explicit timestamp later than the scrape's.
    let mark = Sample { at: at.max(track.at + 1), value: Sample::STALE };
    if track.can_take(mark.at) && track.value.to_bits() != Sample::STALE.to_bits() {
        log.note(id, track.value, mark);
        head.push(id, mark);
    }
}
