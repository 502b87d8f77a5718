//! Bugs that test builds can switch on, to prove that a test would detect them.
//!
//! Always holds: a build without debug assertions, such as every release, contains none of them. There [`is`] is
//! `false` at compile time.

use std::sync::atomic::{AtomicU8, Ordering};

/// Whether this is a test build.
pub const POSSIBLE: bool = cfg!(debug_assertions);

static PLANTED: AtomicU8 = AtomicU8::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// Entries count as written before they are synced.
    AcknowledgedBeforeSync = 1,
    /// A vote is granted without being persisted.
    LostVote,
    /// A leader serves reads without confirming that it still leads.
    StaleRead,
    /// A resumed watch repeats its last revision.
    WatchReplayed,
    /// After a compaction, a watch that catches up lacks an event.
    EventDropped,
    /// Renewing an expired lease revives it.
    LeaseRevived,
    /// A deposed leader's actions still take effect.
    TwoLeaders,
    /// A received snapshot lacks its last write.
    ShortSnapshot,
}

impl Bug {
    pub const ALL: [(Self, &'static str); 8] = [
        (Self::AcknowledgedBeforeSync, "acknowledged-before-sync"),
        (Self::LostVote, "lost-vote"),
        (Self::StaleRead, "stale-read"),
        (Self::WatchReplayed, "watch-replayed"),
        (Self::EventDropped, "event-dropped"),
        (Self::LeaseRevived, "lease-revived"),
        (Self::TwoLeaders, "two-leaders"),
        (Self::ShortSnapshot, "short-snapshot"),
    ];
}

/// Switches on one bug, or none, in this process. Does nothing in a release build.
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u8), Ordering::SeqCst);
}

/// Whether this process has the bug.
#[inline]
pub fn is(bug: Bug) -> bool {
    POSSIBLE && PLANTED.load(Ordering::Relaxed) == bug as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_test_build_has_the_bug_that_was_planted() {
        for (bug, name) in Bug::ALL {
            plant(Some(bug));
            assert_eq!(is(bug), POSSIBLE, "{name}");
            assert_eq!(Bug::ALL.iter().filter(|(other, _)| is(*other)).count(), usize::from(POSSIBLE));
        }
        plant(None);
        assert!(!Bug::ALL.iter().any(|(bug, _)| is(*bug)));
    }
}
