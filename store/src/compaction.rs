//! Automatic compaction: chooses the revision to compact at, from the time and the current revision. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use pintle_base::clock::Instant;

use crate::limits;

/// The retention of auto-compaction, as etcd's `--auto-compaction-mode` and `--auto-compaction-retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Retains at least the revisions written within this duration.
    Periodic(Duration),
    /// Retains this number of revisions.
    Revisions(i64),
}

impl AutoCompaction {
    /// Interval at which the revision is sampled. In periodic mode it is a tenth of the compaction period, which is an
    /// hour at most.
    pub(crate) fn pause(self) -> Duration {
        match self {
            Self::Periodic(retention) => {
                (retention.min(limits::COMPACTION_PERIOD) / 10).max(limits::COMPACTION_PAUSE_MIN)
            }
            Self::Revisions(_) => limits::COMPACTION_TICK,
        }
    }
}

/// Past revisions with their times.
pub(crate) struct Plan {
    mode: AutoCompaction,
    /// Oldest first.
    seen: VecDeque<(Instant, i64)>,
}

impl Plan {
    pub fn new(mode: AutoCompaction) -> Self {
        Self { mode, seen: VecDeque::new() }
    }

    /// Records the revision at `now`. Returns the revision to compact at, if it is beyond `compacted`.
    pub fn next(&mut self, now: Instant, revision: i64, compacted: i64) -> Option<i64> {
        let due = match self.mode {
            AutoCompaction::Revisions(retention) => revision - retention,
            AutoCompaction::Periodic(retention) => {
                self.seen.push_back((now, revision));
                let mut due = 0;
                while let Some((at, old)) = self.seen.front().copied()
                    && now.duration_since(at) >= retention
                {
                    due = old;
                    self.seen.pop_front();
                }
                due
            }
        };
        (due > compacted && due > 0).then_some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_mode_retains_at_least_configured_time() {
        let mut plan = Plan::new(AutoCompaction::Periodic(Duration::from_secs(100)));
        let begin = pintle_base::clock::Instant::now();
        let mut compacted = 0;
        for tenth in 0..40 {
            let revision = 10 + tenth;
            let now = begin + Duration::from_secs(10) * u32::try_from(tenth).unwrap();
            if let Some(due) = plan.next(now, revision, compacted) {
                assert_eq!(due, revision - 10, "what was there 100 seconds ago");
                compacted = due;
            }
        }
        assert_eq!(compacted, 39);
    }

    #[test]
    fn revision_mode_retains_configured_revisions() {
        let mut plan = Plan::new(AutoCompaction::Revisions(1000));
        let now = pintle_base::clock::Instant::now();
        assert_eq!(plan.next(now, 900, 0), None);
        assert_eq!(plan.next(now, 1500, 0), Some(500));
        assert_eq!(plan.next(now, 1500, 500), None);
    }
}
