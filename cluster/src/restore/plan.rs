//! Decides where the revisions continue after a restore. Pure.

const MIN_BUMP: i64 = 1_000_000_000;
/// 2026-01-01, and more writes a second than a cluster sustains.
const EPOCH: i64 = 1_767_225_600;
const REVISIONS_PER_SECOND: i64 = 100_000;

/// How far to move `revision`, so that it exceeds all that a client can have seen, and the highest that is `recorded`:
/// the change segments of two histories must never continue each other. The clock covers earlier restores that left no
/// segments.
pub fn bump(revision: i64, recorded: i64, unix_seconds: i64) -> i64 {
    let by_clock = (unix_seconds - EPOCH).saturating_mul(REVISIONS_PER_SECOND);
    by_clock.max(revision.max(recorded).saturating_add(MIN_BUMP)).saturating_sub(revision)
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
        assert_eq!(first + bump(first, second, now + 120), second + MIN_BUMP, "the same file again");
    }
}
