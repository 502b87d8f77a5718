//! Decides where the revisions continue after a restore. Pure.

/// The distance from the highest known revision, if the clock cannot vouch for the writes that came after it.
const MIN_BUMP: i64 = 1_000_000_000;
/// The same if it can: 10 s by the clock.
const MARGIN: i64 = 10 * REVISIONS_PER_SECOND;
/// How far the revisions may be ahead of a clock that is right, after restores in quick succession.
const MAX_LEAD: i64 = 60 * REVISIONS_PER_SECOND;
/// 2026-01-01, and more writes a second than a cluster sustains.
const EPOCH: i64 = 1_767_225_600;
const REVISIONS_PER_SECOND: i64 = 100_000;

/// How far to move `revision`, so that it exceeds all that a client can have seen, and the highest that is `recorded`:
/// the change segments of two histories must never continue each other. The clock covers earlier restores that left no
/// segments, so a restore must not run far ahead of it: agents take the history with the higher revisions for the later.
pub fn bump(revision: i64, recorded: i64, unix_seconds: i64) -> i64 {
    let by_clock = (unix_seconds - EPOCH).saturating_mul(REVISIONS_PER_SECOND);
    let highest = revision.max(recorded);

    let is_clock_behind = by_clock.saturating_add(MAX_LEAD) < highest || by_clock <= 0;
    let distance = if is_clock_behind { MIN_BUMP } else { MARGIN };
    by_clock.max(highest.saturating_add(distance)).saturating_sub(revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_keep_growing_when_an_older_backup_is_restored_later() {
        let now = EPOCH + 30_000_000;
        let first = 5000 + bump(5000, 0, now);
        assert!(100 + bump(100, 0, now + 60) > first + 60 * 50_000);
        assert_eq!(bump(first, 0, 0), MIN_BUMP, "a clock that was never set");
        let second = first + bump(first, first, now + 60);
        assert_eq!(first + bump(first, second, now + 60), second + MARGIN, "the same file again");
        assert_eq!(first + bump(first, second, now - 3600), second + MIN_BUMP, "a clock that is behind");
    }

    #[test]
    fn restore_that_knows_nothing_of_two_earlier_attempts_continues_above_them() {
        let now = EPOCH + 30_000_000;
        let first = 5000 + bump(5000, 5000, now);
        let second = first + bump(first, first + 100, now + 5);
        assert!(5000 + bump(5000, 5000, now + 30) > second + 100_000);
    }
}
