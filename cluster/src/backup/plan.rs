//! Decides when a backup is due, where the recording of changes resumes, and which files are still needed. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pintle_backup::name::{BackupName, KeysName, Kind, Origin, SegmentName};
use pintle_backup::{changes, retention};

use super::name::FileName;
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

/// Whether this server wrote a file, in any history. A backup before an upgrade has the cluster id 0 if the database
/// did not have the id yet.
pub fn is_own(origin: &Origin, own: &Origin) -> bool {
    origin.server == own.server && [0, own.cluster].contains(&origin.cluster)
}

/// The end of a server's recorded changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub revision: i64,
    pub bytes_since_backup: u64,
}

/// Where recording continues, given a target's files and the revisions that the store has `retained`: at the end of the
/// changes that follow this server's newest backup without a gap. `None` if it must begin at a new backup.
pub fn resume(files: &[(FileName, u64)], origin: &Origin, retained: RangeInclusive<i64>) -> Option<Position> {
    let mut saved = None;
    let mut segments = Vec::new();
    for (name, bytes) in files.iter().filter(|(name, _)| name.origin() == origin) {
        match name {
            FileName::Backup(backup) => saved = saved.max(backup.revision),
            FileName::Segment(segment) => segments.push((segment.clone(), *bytes)),
            FileName::Keys(_) => (),
        }
    }
    let saved = saved?;

    segments.retain(|(name, _)| name.last > saved);
    let (names, sizes): (Vec<SegmentName>, Vec<u64>) = segments.into_iter().unzip();
    let revision = changes::chain(&names, saved, i64::MAX).last().map_or(saved, |name| name.last);
    retained.contains(&revision).then(|| Position { revision, bytes_since_backup: sizes.iter().sum() })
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

/// The settings that decide what expires.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    pub interval: Duration,
    pub keep: usize,
    pub history: Duration,
    pub history_bytes: u64,
}

/// The backups to delete from a target once it has `latest`.
///
/// Those of another history stay while its moments are within the window, so that a restore can be undone. That also
/// spares a history that still runs under this server's name.
pub fn expired_backups(all: &[BackupName], latest: &BackupName, retention: Retention) -> Vec<BackupName> {
    let window = retention.interval.saturating_add(retention.history);
    let horizon = latest.time.checked_sub(window).unwrap_or(Timestamp::MIN);

    let mut newest: BTreeMap<Option<u64>, Timestamp> = BTreeMap::new();
    for name in all.iter().filter(|name| name.origin.is_same_server(&latest.origin) && name.kind != Kind::Upgrade) {
        let time = newest.entry(name.origin.history).or_insert(name.time);
        *time = name.time.max(*time);
    }

    let may_expire = |name: &&BackupName| {
        let history = name.origin.history;
        history == latest.origin.history || newest.get(&history).is_none_or(|time| *time < horizon)
    };
    let candidates: Vec<BackupName> = all.iter().filter(may_expire).cloned().collect();
    retention::expired_backups(&candidates, latest, retention.keep).into_iter().cloned().collect()
}

/// The segments and key records that the server `origin` deletes from a target with these `files`.
pub fn expired_changes(
    files: &[(FileName, u64)],
    origin: &Origin,
    now: Timestamp,
    retention: Retention,
) -> Vec<FileName> {
    let mut backups = Vec::new();
    let mut segments = Vec::new();
    let mut keys = Vec::new();
    for (name, bytes) in files.iter().filter(|(name, _)| name.origin().is_same_server(origin)) {
        match name {
            FileName::Backup(backup) if backup.kind == Kind::Upgrade => (),
            FileName::Backup(backup) => backups.push(backup.clone()),
            FileName::Segment(segment) => segments.push((segment.clone(), *bytes)),
            FileName::Keys(record) => keys.push(record),
        }
    }
    let since = needed_since(backups, now, retention);

    let (own, others): (Vec<_>, Vec<_>) = segments.into_iter().partition(|(name, _)| name.origin == *origin);
    let mut expired: Vec<SegmentName> =
        retention::expired_segments(&own, origin, since, retention.history_bytes).into_iter().cloned().collect();
    expired.extend(expired_of_earlier_histories(others, &own, since, retention.history_bytes));

    let expired_keys = expired_keys(&keys, since).into_iter().map(FileName::Keys);
    expired.into_iter().map(FileName::Segment).chain(expired_keys).collect()
}

/// The files of the server `origin` in its directory that its bucket lacks, and would not delete at once.
pub fn missing_uploads(
    local: &[(FileName, u64)],
    uploaded: &[(FileName, u64)],
    origin: &Origin,
    now: Timestamp,
    retention: Retention,
) -> Vec<FileName> {
    let present: BTreeSet<&FileName> = uploaded.iter().map(|(name, _)| name).collect();
    let is_missing = |(name, _): &&(FileName, u64)| is_own(name.origin(), origin) && !present.contains(name);
    let missing: Vec<(FileName, u64)> = local.iter().filter(is_missing).cloned().collect();
    if missing.is_empty() {
        return Vec::new();
    }

    let all = [uploaded, &missing].concat();
    let mut expired: BTreeSet<FileName> = expired_changes(&all, origin, now, retention).into_iter().collect();

    let mut backups = Vec::new();
    for (name, _) in &all {
        if let FileName::Backup(backup) = name {
            backups.push(backup.clone());
        }
    }
    for kind in [Kind::Scheduled, Kind::Manual, Kind::Upgrade, Kind::Rotation] {
        // A backup that is dated in the future must not displace the others.
        let is_candidate = |name: &&BackupName| name.kind == kind && name.origin == *origin && name.time <= now;
        if let Some(latest) = backups.iter().filter(is_candidate).max() {
            let older = expired_backups(&backups, latest, retention).into_iter().filter(|name| name < latest);
            expired.extend(older.map(FileName::Backup));
        }
    }
    missing.into_iter().map(|(name, _)| name).filter(|name| !expired.contains(name)).collect()
}

/// Earlier histories get the space that the `own` segments leave. One that went on after this one began is left alone.
fn expired_of_earlier_histories(
    mut others: Vec<(SegmentName, u64)>,
    own: &[(SegmentName, u64)],
    since: Timestamp,
    max_bytes: u64,
) -> Vec<SegmentName> {
    let Some(own_start) = own.iter().map(|(name, _)| name.time).min() else { return Vec::new() };
    let mut running: Vec<Option<u64>> =
        others.iter().filter(|(name, _)| name.time > own_start).map(|(name, _)| name.origin.history).collect();
    running.sort_unstable();
    running.dedup();
    others.retain(|(name, _)| !running.contains(&name.origin.history));
    others.sort_by_key(|(name, _)| std::cmp::Reverse((name.time, name.last)));

    let mut total: u64 = own.iter().map(|(_, bytes)| bytes).sum();
    let mut expired = Vec::new();
    for (name, bytes) in others {
        total = total.saturating_add(bytes);
        if name.time < since || total > max_bytes {
            expired.push(name);
        }
    }
    expired
}

/// The newest record of each history stays. Each backup has the keys that were in use at its own time.
fn expired_keys(all: &[&KeysName], since: Timestamp) -> Vec<KeysName> {
    let is_superseded = |name: &KeysName| all.iter().any(|other| other.origin == name.origin && **other > *name);
    all.iter().copied().filter(|name| name.time < since && is_superseded(name)).cloned().collect()
}

/// The time from which segments are needed: that of the last backup that is older than `history`.
fn needed_since(mut own: Vec<BackupName>, now: Timestamp, retention: Retention) -> Timestamp {
    let horizon = now.checked_sub(retention.history).unwrap_or(Timestamp::MIN);
    own.sort();

    // If `keep` has shortened the window, a manual backup from long before it must not hold all changes since.
    if let Some(first) = own.iter().find(|name| name.kind == Kind::Scheduled) {
        let earliest = first.time.min(horizon.checked_sub(retention.interval).unwrap_or(Timestamp::MIN));
        own.retain(|name| name.time >= earliest);
    }
    let base = own.iter().rev().find(|name| name.time <= horizon).or(own.first());

    // Releases up to `98433dc5` named a backup by its end, so changes that it lacks can be older than its name.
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

    fn of_history(history: u64) -> Origin {
        let mut origin = Origin::new(1, "a");
        origin.history = Some(history);
        origin
    }

    fn saved(history: u64, hour: i64, revision: i64) -> BackupName {
        let mut name = BackupName::new(at(hour), Kind::Scheduled, of_history(history));
        name.revision = Some(revision);
        name
    }

    fn segment(history: u64, hour: i64, first: i64, last: i64) -> (FileName, u64) {
        (FileName::Segment(SegmentName::new(at(hour), first, last, of_history(history))), 10)
    }

    const RETENTION: Retention =
        Retention { interval: Duration::from_hours(12), keep: 1, history: Duration::from_hours(24), history_bytes: 30 };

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
        let files = [segment(1, 1, 11, 20), segment(1, 3, 21, 30), (FileName::Backup(saved(1, 2, 25)), 0)];
        let origin = of_history(1);
        assert_eq!(resume(&files, &origin, 30..=40), Some(Position { revision: 30, bytes_since_backup: 10 }));
        assert_eq!(resume(&files, &origin, 31..=40), None, "compacted");
        assert_eq!(resume(&files, &origin, 0..=29), None, "the store is behind");
        assert_eq!(resume(&files[..2], &origin, 0..=40), None, "no backup");
        assert_eq!(resume(&files, &of_history(2), 0..=40), None, "restored");

        let with_gap = [files[2].clone(), segment(1, 4, 31, 35)];
        assert_eq!(resume(&with_gap, &origin, 0..=40).map(|position| position.revision), Some(25));
    }

    #[test]
    fn backups_of_another_history_stay_for_the_window() {
        let all = [saved(1, 10, 5), saved(2, 11, 900), saved(2, 20, 950)];
        assert_eq!(expired_backups(&all, &all[2], RETENTION), [all[1].clone()]);
        assert_eq!(expired_backups(&all, &saved(2, 50, 990), RETENTION), all);
    }

    #[test]
    fn segments_of_an_ended_history_expire_first_and_those_of_a_running_one_never() {
        let own = [segment(2, 10, 101, 110), segment(2, 12, 111, 120)];
        let expired = |others: &[(FileName, u64)]| {
            expired_changes(&[&own[..], others].concat(), &of_history(2), at(13), RETENTION)
        };

        // The abandoned history has the higher revisions.
        let ended = [segment(1, 8, 901, 910), segment(1, 9, 911, 920)];
        assert_eq!(expired(&ended), [ended[0].0.clone()]);
        assert_eq!(expired(&[ended[0].clone(), segment(1, 11, 911, 920)]), []);
    }

    #[test]
    fn newest_key_record_never_expires() {
        let records = [1, 2].map(|hour| KeysName::new(at(hour), hour, of_history(1)));
        assert_eq!(expired_keys(&[&records[0], &records[1]], at(100)), [records[0].clone()]);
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
            needed_since(own, at(100), RETENTION)
        };
        assert_eq!(since(&[90, 70, 60]), at(69));
        assert_eq!(since(&[90, 80]), at(79));
        assert_eq!(since(&[]), Timestamp::MIN);
    }

    #[test]
    fn old_manual_backup_does_not_keep_segments() {
        let since = |manual, scheduled: &[i64]| {
            let scheduled = scheduled.iter().map(|hour| backup(*hour, Kind::Scheduled));
            needed_since(scheduled.chain([backup(manual, Kind::Manual)]).collect(), at(100), RETENTION)
        };
        assert_eq!(since(10, &[90, 95]), at(89));
        assert_eq!(since(70, &[90, 95]), at(69), "it completes the window");
        assert_eq!(since(10, &[]), at(9), "it is the only one");
    }

    #[test]
    fn vanished_files_are_uploaded_again_unless_the_bucket_has_expired_them() {
        let backup = |hour, revision| (FileName::Backup(saved(1, hour, revision)), 0);
        let local = [backup(90, 10), backup(98, 20), segment(1, 91, 11, 20), segment(1, 99, 21, 30)];
        let missing = |uploaded: &[(FileName, u64)], keep| {
            missing_uploads(&local, uploaded, &of_history(1), at(100), Retention { keep, ..RETENTION })
        };

        assert_eq!(missing(&local, 2), []);
        assert_eq!(missing(&[], 2), local.clone().map(|(name, _)| name));
        assert_eq!(missing(&local[1..], 2), [local[0].0.clone()]);
        assert_eq!(missing(&local[1..], 1), [], "it has expired there");
    }

    #[test]
    fn clock_that_is_days_behind_expires_no_segment() {
        let backups = [saved(1, 90, 10), saved(1, 20, 30)].map(|name| (FileName::Backup(name), 0));
        let segments = [segment(1, 91, 11, 20), segment(1, 92, 21, 30), segment(1, 21, 31, 40)];
        assert_eq!(expired_changes(&[&backups[..], &segments].concat(), &of_history(1), at(21), RETENTION), []);
    }
}
