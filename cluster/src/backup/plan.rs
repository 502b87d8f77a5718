//! Decides when a backup is due, where the recording of changes resumes, and which segments are still needed. Pure.

use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pintle_backup::name::{BackupName, Kind, Origin, SegmentName};

use crate::limits;

/// The time until the next scheduled backup, given this server's backups; `None` if one is due.
pub fn time_until_due(own: &[BackupName], now: Timestamp, interval: Duration) -> Option<Duration> {
    let scheduled = own.iter().filter(|name| name.kind == Kind::Scheduled);
    // A backup dated in the future was taken with a wrong clock, and must not hold up the schedule.
    let age = scheduled.map(|name| now.duration_since(name.time).unsigned_abs()).min()?;
    (age < interval).then(|| interval - age)
}

/// Whether no scheduled backup follows the last upgrade. One is then due, because the backup before an upgrade is taken
/// before the Raft log is replayed, and so lacks the latest writes after a crash.
pub fn was_upgraded_since_backup(all: &[(BackupName, u64)], origin: &Origin, now: Timestamp) -> bool {
    // Names are rounded up to a second. A much later one was given with a wrong clock.
    let is_plausible = |name: &BackupName| name.time.duration_since(now) < SignedDuration::from_mins(1);
    let newest = |kind| {
        let own = all.iter().map(|(name, _)| name).filter(|name| is_own(&name.origin, origin));
        own.filter(|name| name.kind == kind && is_plausible(name)).map(|name| name.time).max()
    };

    newest(Kind::Upgrade) > newest(Kind::Scheduled)
}

/// Whether the file is a backup or segment of this server, and so belongs in its bucket.
pub fn is_own_file(name: &str, own: &Origin) -> bool {
    let backup = BackupName::parse(name).map(|name| name.origin);
    let origin = backup.or_else(|| SegmentName::parse(name).map(|name| name.origin));
    origin.is_some_and(|origin| is_own(&origin, own))
}

/// A backup before an upgrade has the cluster id 0 if the database did not have the id yet.
fn is_own(origin: &Origin, own: &Origin) -> bool {
    origin.server == own.server && [0, own.cluster].contains(&origin.cluster)
}

/// Whether a segment was closed after `time`. Their names are rounded up to a second.
pub fn is_recorded(segments: &[(SegmentName, u64)], time: Timestamp) -> bool {
    segments.iter().any(|(name, _)| name.time.as_second() > time.as_second() + 1)
}

/// The end of a server's recorded changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub revision: i64,
    pub bytes_since_backup: u64,
}

/// Where recording continues, given this server's files and the revisions that the store has `retained`. `None` if it
/// must begin at a new backup.
pub fn resume(
    segments: &[(SegmentName, u64)],
    backups: &[BackupName],
    retained: RangeInclusive<i64>,
) -> Option<Position> {
    let last_backup = backups.iter().map(|name| name.time).max()?;
    let revision = segments.iter().map(|(name, _)| name.last).max().unwrap_or(-1);
    if !retained.contains(&revision) {
        return None;
    }

    let later = segments.iter().filter(|(name, _)| name.time > last_backup);
    Some(Position { revision, bytes_since_backup: later.map(|(_, bytes)| bytes).sum() })
}

/// Keeps the segments within `history-size`. Times count from its creation.
#[derive(Debug)]
pub struct Budget {
    limit: u64,
    bytes_since_backup: u64,
    bytes_since_prune: u64,
    next_prune: Duration,
}

/// A pruning of the segments.
#[derive(Debug, PartialEq, Eq)]
pub struct Upkeep {
    /// Whether a backup comes first.
    pub needs_backup: bool,
}

impl Budget {
    pub fn new(limit: u64, bytes_since_backup: u64) -> Self {
        Self { limit, bytes_since_backup, bytes_since_prune: 0, next_prune: Duration::ZERO }
    }

    /// Counts a segment that was written.
    pub fn record(&mut self, bytes: u64) {
        self.bytes_since_backup += bytes;
        self.bytes_since_prune += bytes;
    }

    /// The work that is due at the time `now`, which then counts as done.
    pub fn upkeep(&mut self, now: Duration) -> Option<Upkeep> {
        // The segments since the last backup must never be the ones that are pruned for their size.
        let needs_backup = self.bytes_since_backup > self.limit / 2;
        let needs_pruning = self.bytes_since_prune >= self.limit / 10 || now >= self.next_prune;
        if !needs_backup && !needs_pruning {
            return None;
        }

        self.bytes_since_prune = 0;
        self.next_prune = now + limits::SEGMENT_PRUNE_INTERVAL;
        if needs_backup {
            self.bytes_since_backup = 0;
        }
        Some(Upkeep { needs_backup })
    }
}

/// The time from which segments are needed: that of the last backup that is older than `history`.
pub fn needed_since(mut own: Vec<BackupName>, now: Timestamp, history: Duration) -> Timestamp {
    let horizon = now.checked_sub(history).unwrap_or(Timestamp::MIN);
    own.sort();
    let base = own.iter().rev().find(|name| name.time <= horizon).or(own.first());

    // A backup is named by its end; the changes that were made while it was written are older than its name.
    base.and_then(|name| name.time.checked_sub(limits::SEGMENT_PRUNE_INTERVAL).ok()).unwrap_or(Timestamp::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * 3600).expect("a time")
    }

    fn backup(hour: i64, kind: Kind) -> BackupName {
        BackupName::new(at(hour), kind, Origin::new(1, "a"))
    }

    fn segment(hour: i64, last: i64) -> (SegmentName, u64) {
        (SegmentName::new(at(hour), last, last, Origin::new(1, "a")), 10)
    }

    #[test]
    fn only_recent_scheduled_backups_delay_the_next() {
        let pause = |hour, kind| time_until_due(&[backup(hour, kind)], at(100), 12 * HOUR);
        assert_eq!(pause(98, Kind::Scheduled), Some(10 * HOUR));
        assert_eq!(pause(88, Kind::Scheduled), None);
        assert_eq!(pause(98, Kind::Manual), None);
        assert_eq!(pause(500, Kind::Scheduled), None, "the clock was ahead");
    }

    #[test]
    fn backup_is_due_after_upgrade() {
        let is_due = |hour, cluster, server| {
            let upgrade = BackupName::new(at(hour), Kind::Upgrade, Origin::new(cluster, server));
            was_upgraded_since_backup(&[(backup(98, Kind::Scheduled), 0), (upgrade, 0)], &Origin::new(1, "a"), at(100))
        };
        assert!(is_due(99, 1, "a"));
        assert!(is_due(99, 0, "a"), "the database had no cluster id");
        assert!(!is_due(97, 1, "a"));
        assert!(!is_due(99, 1, "b"));
        assert!(!is_due(500, 1, "a"), "the clock was ahead");
    }

    #[test]
    fn recording_resumes_only_with_backup_and_retained_revisions() {
        let segments = [segment(1, 20), segment(3, 30)];
        let backups = [backup(2, Kind::Scheduled)];
        assert_eq!(resume(&segments, &backups, 30..=40), Some(Position { revision: 30, bytes_since_backup: 10 }));
        assert_eq!(resume(&segments, &backups, 31..=40), None, "compacted");
        assert_eq!(resume(&segments, &backups, 0..=29), None, "the store is behind");
        assert_eq!(resume(&segments, &[], 0..=40), None);
        assert_eq!(resume(&[], &backups, 0..=40), None);
    }

    #[test]
    fn backup_is_taken_once_segments_fill_half_of_history_size() {
        let mut budget = Budget::new(1000, 0);
        let mut after = |bytes, now| {
            budget.record(bytes);
            budget.upkeep(now).map(|upkeep| upkeep.needs_backup)
        };
        assert_eq!(after(1, Duration::ZERO), Some(false), "the first segment");
        assert_eq!(after(99, Duration::ZERO), None);
        assert_eq!(after(1, Duration::ZERO), Some(false));
        assert_eq!(after(400, Duration::ZERO), Some(true));
        assert_eq!(after(1, HOUR / 2), None);
        assert_eq!(after(1, HOUR), Some(false));
    }

    #[test]
    fn segments_stay_from_last_backup_before_history() {
        let since = |hours: &[i64]| {
            let own = hours.iter().map(|hour| backup(*hour, Kind::Scheduled)).collect();
            needed_since(own, at(100), 24 * HOUR)
        };
        assert_eq!(since(&[90, 70, 60]), at(69));
        assert_eq!(since(&[90, 80]), at(79));
        assert_eq!(since(&[]), Timestamp::MIN);
    }
}
