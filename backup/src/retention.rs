//! Retention policy: selects the backups and change segments that have expired. Pure.
//!
//! Always holds: only files of the given server and cluster expire, and never the one that was just written.

use jiff::Timestamp;

use crate::name::{BackupName, Origin, SegmentName};

/// The backups to delete after `latest` was written, so that `keep` of its kind and origin remain.
pub fn expired_backups<'a>(all: &'a [BackupName], latest: &BackupName, keep: usize) -> Vec<&'a BackupName> {
    // `latest` need not sort last: the clock may have been ahead before.
    let is_sibling =
        |name: &&BackupName| name.origin.is_same_server(&latest.origin) && name.kind == latest.kind && *name != latest;
    let mut siblings: Vec<&BackupName> = all.iter().filter(is_sibling).collect();
    siblings.sort();
    siblings.truncate(siblings.len().saturating_sub(keep.saturating_sub(1)));
    siblings
}

/// Selects the segments to delete from `all`, which has their sizes: those closed before `since`, and the oldest ones
/// beyond `max_bytes`.
pub fn expired_segments<'a>(
    all: &'a [(SegmentName, u64)],
    origin: &Origin,
    since: Timestamp,
    max_bytes: u64,
) -> Vec<&'a SegmentName> {
    let mut own: Vec<_> = all.iter().filter(|(name, _)| name.origin == *origin).collect();
    own.sort_by_key(|(name, _)| std::cmp::Reverse((name.last, name.time)));

    let mut total = 0_u64;
    let fits = |(_, size): &&&(SegmentName, u64)| {
        total = total.saturating_add(*size);
        total <= max_bytes
    };
    let fitting = own.iter().take_while(fits).count();

    // A wrong clock may have dated a segment in the past or the future. That must not decide about the others.
    let newest = own.first().map_or(since, |(name, _)| name.time);
    let is_recent = |name: &SegmentName| name.time >= since && (name.time <= newest || newest < since);
    let recent = own.iter().rposition(|(name, _)| is_recent(name)).map_or(0, |position| position + 1);

    // One that is dated after the newest stays, because it may be the newest whose date is wrong.
    let mut expired = Vec::new();
    for (position, (name, _)) in own.into_iter().enumerate().skip(1) {
        if position >= fitting || (position >= recent && name.time < since) {
            expired.push(name);
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::Kind;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("time")
    }

    #[test]
    fn only_old_backups_of_the_same_kind_server_and_cluster_expire() {
        let name = |second, kind, cluster, server| BackupName::new(at(second), kind, Origin::new(cluster, server));
        let own = |second| name(second, Kind::Scheduled, 1, "a");
        let others =
            [name(1, Kind::Manual, 1, "a"), name(1, Kind::Scheduled, 2, "a"), name(1, Kind::Scheduled, 1, "b")];
        let all = [&others[..], &[own(30), own(10), own(20)]].concat();
        assert_eq!(expired_backups(&all, &own(30), 2), [&own(10)]);
        assert_eq!(expired_backups(&all, &own(10), 1), [&own(20), &own(30)], "the clock was set back");
    }

    #[test]
    fn segments_expire_by_age_and_size() {
        let origin = Origin::new(1, "a");
        let segment = |second, server| (SegmentName::new(at(second), second, second, Origin::new(1, server)), 10);
        let all = [segment(1, "a"), segment(2, "a"), segment(3, "a"), segment(1, "b")];
        let expired = |since, max_bytes| {
            expired_segments(&all, &origin, at(since), max_bytes).iter().map(|name| name.last).collect::<Vec<_>>()
        };
        assert_eq!(expired(0, 30), [0_i64; 0]);
        assert_eq!(expired(2, 30), [1]);
        assert_eq!(expired(0, 15), [2, 1]);
        assert_eq!(expired(9, 0), [2, 1], "the newest says where to go on");
    }

    #[test]
    fn misdated_segment_neither_expires_nor_keeps_the_others() {
        let origin = Origin::new(1, "a");
        let expired = |seconds: [i64; 4]| {
            let segment = |(last, second)| (SegmentName::new(at(second), last, last, origin.clone()), 10);
            let all: Vec<_> = (1..).zip(seconds).map(segment).collect();
            expired_segments(&all, &origin, at(100), 1000).iter().map(|name| name.last).collect::<Vec<_>>()
        };
        assert_eq!(expired([90, 110, 5, 120]), [1]);
        assert_eq!(expired([90, 110, 120, 5]), [1]);
        assert_eq!(expired([9000, 90, 110, 120]), [2]);
        assert_eq!(expired([500, 510, 520, 105]), [0_i64; 0], "the clock is behind now");
    }
}
