//! Log retention: decides how far the log can be purged. Entries are retained for a while after a snapshot covers them,
//! so that a member that was briefly away can catch up from the log, and for as long as a live member is catching up.
//!
//! Pure. Always holds: the entries from [`Recent::first`] on have at least the requested bytes, and at most one step
//! and one entry more. Purged entries are covered by the snapshot.

use std::collections::VecDeque;

use crate::limits;

/// Number of marks, so that at most an eighth more is retained than requested.
const STEPS: usize = 8;

pub(crate) struct Recent {
    step: u64,
    bytes: u64,
    marks: VecDeque<u64>,
}

impl Recent {
    pub fn new(kept_bytes: u64) -> Self {
        Self { step: (kept_bytes / STEPS as u64).max(1), bytes: 0, marks: VecDeque::with_capacity(STEPS + 2) }
    }

    /// Counts an entry with `bytes` at `index`.
    pub fn count(&mut self, index: u64, bytes: u64) {
        self.bytes += bytes;
        if self.bytes >= self.step {
            self.bytes = 0;
            self.marks.push_back(index + 1);
            if self.marks.len() > STEPS + 1 {
                self.marks.pop_front();
            }
        }
    }

    /// Index of the first entry to keep.
    pub fn first(&self) -> u64 {
        if self.marks.len() > STEPS { self.marks.front().copied().unwrap_or(0) } else { 0 }
    }
}

/// Entries of the log that may still be needed.
pub(crate) struct Retention {
    /// The last entry that the snapshot holds.
    pub snapshot: u64,
    /// The first entry to keep by size.
    pub recent: u64,
    /// The first entry to keep for a member that lacks it.
    pub held: u64,
    /// Entries to keep however small they are.
    pub entries: u64,
}

impl Retention {
    /// The last entry that may be purged, if any. `missing` has, for each live member, the first entry that it lacks.
    pub fn cut(&self, missing: impl Iterator<Item = u64>) -> Option<u64> {
        let after = self.snapshot.saturating_add(1);
        let by_number = after.saturating_sub(self.entries);
        let by_size = self.recent.min(after.saturating_sub(limits::ENTRIES_KEPT_ALWAYS.min(self.entries)));
        // Do not fill the disk for a slow member: it gets the next snapshot instead.
        let held = missing.filter(|first| *first >= self.held);
        let last = held.chain([by_number.max(by_size)]).min()?.checked_sub(1)?;
        debug_assert!(last <= self.snapshot, "only entries that the snapshot covers are purged");
        Some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(snapshot: u64, recent: u64, entries: u64, missing: &[u64], cut: Option<u64>) {
        let kept = Retention { snapshot, recent, held: 900_000, entries };
        assert_eq!(kept.cut(missing.iter().copied()), cut);
    }

    #[test]
    fn log_is_purged_behind_snapshot_by_count_or_size_but_spares_lagging_follower() {
        check(990_000, 0, 4096, &[], Some(985_904));
        check(990_000, 980_000, 4096, &[], Some(985_904));
        check(990_000, 989_000, 4096, &[], Some(988_999));
        check(990_000, 999_000, 4096, &[], Some(990_000 - limits::ENTRIES_KEPT_ALWAYS));
        check(990_000, 999_000, 20, &[], Some(989_980));
        check(990_000, 989_000, 4096, &[1_000_001, 950_000], Some(949_999));
        check(990_000, 989_000, 4096, &[0, 899_999], Some(988_999));
        check(990_000, 989_000, 4096, &[900_000], Some(899_999));
        check(10, 0, 20, &[], None);
        check(0, 0, 0, &[], Some(0));
    }

    #[test]
    fn retention_exceeds_target_by_at_most_an_eighth_and_one_entry() {
        for (size, kept) in [(1, 800), (100, 800), (799, 800), (5000, 800), (7, 64 << 10)] {
            let mut recent = Recent::new(kept);
            for index in 0..20_000 {
                recent.count(index, size);
                let behind = (index + 1 - recent.first()) * size;
                assert!(behind >= kept.min((index + 1) * size), "{size} {kept}: {behind} at {index}");
                if recent.first() > 0 {
                    let step = kept.div_ceil(8);
                    let rounded = |bytes: u64| bytes.div_ceil(size) * size;
                    assert!(behind < 9 * rounded(step) + rounded(step), "{size} {kept}: {behind} at {index}");
                }
            }
            assert!(recent.first() > 0);
        }
    }

    #[test]
    fn short_log_is_fully_retained() {
        let mut recent = Recent::new(800);
        (0..7).for_each(|index| recent.count(index, 100));
        assert_eq!(recent.first(), 0);
    }
}
