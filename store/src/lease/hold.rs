//! The hold on migrated leases (docs/internals/adr/0048). After a switchover the source still acknowledges renewals,
//! which this store does not see.
//!
//! Always holds: while the marker lease exists, no lease with an older stamp expires. A renewal here gives a lease a
//! newer stamp, and so ends its hold.

use std::time::Duration;

use super::{LeaseTime, LeaseTimes, Table};
use crate::limits;

/// Internal. The id of the marker lease, which a switchover grants after all others. It is "pintleHD" in ASCII.
#[doc(hidden)]
pub const MIGRATION_HOLD_LEASE: i64 = 0x7069_6e74_6c65_4844;

impl LeaseTimes {
    /// The number of leases that are on hold.
    pub fn held(&self) -> usize {
        let table = self.table.lock();
        let Some(marker) = table.leases.get(&MIGRATION_HOLD_LEASE) else { return 0 };
        table.leases.values().filter(|lease| lease.record.stamp < marker.record.stamp).count()
    }
}

impl Table {
    pub(super) fn is_held(&self, lease: &LeaseTime) -> bool {
        self.leases.get(&MIGRATION_HOLD_LEASE).is_some_and(|marker| lease.record.stamp < marker.record.stamp)
    }

    /// Gives another TTL to the held leases that are due at `now`.
    pub(super) fn postpone_held(&mut self, now: Duration) {
        let leases = self.extend_held(now, now);
        if leases > 0 && now >= self.next_hold_warning {
            self.next_hold_warning = now + limits::LEASE_HOLD_WARNING_INTERVAL;
            let command = format!("pintle store lease revoke {MIGRATION_HOLD_LEASE:x}");
            tracing::warn!(
                leases,
                %command,
                "migrated leases do not expire while the source may renew them; stop the source, then run the command"
            );
        }
    }

    /// Gives every held lease its full TTL, because the source may have renewed it just before it stopped. Call it
    /// before the marker is removed.
    pub(super) fn end_hold(&mut self) {
        let now = self.clock.now();
        self.extend_held(Duration::MAX, now);
    }

    /// Restarts the TTL of the held leases that are due by `due_by`, and returns their number.
    fn extend_held(&mut self, due_by: Duration, now: Duration) -> usize {
        let Some(marker) = self.leases.get(&MIGRATION_HOLD_LEASE) else { return 0 };
        let marker_stamp = marker.record.stamp;
        let ids: Vec<i64> = self.due.iter().take_while(|(at, _)| *at <= due_by).map(|(_, id)| *id).collect();

        let mut extended = 0;
        for id in ids {
            if let Some(lease) = self.leases.get_mut(&id)
                && lease.record.stamp < marker_stamp
            {
                lease.deadline = lease.deadline.max(now + lease.ttl());
                lease.schedule(id, lease.deadline, &mut self.due);
                extended += 1;
            }
        }
        extended
    }
}

#[cfg(test)]
mod tests {
    use pintle_proto::store_v1::LeaseRecord;

    use super::*;

    fn record(ttl_seconds: i64, stamp: u64) -> LeaseRecord {
        LeaseRecord { ttl_seconds, stamp }
    }

    /// Leases 1 and 2 are held, and lease 3 is younger than the marker.
    fn switched_over() -> LeaseTimes {
        let times = LeaseTimes::default();
        times.leader_elected(Duration::ZERO);
        let marker = (MIGRATION_HOLD_LEASE, record(1 << 30, 3));
        times.load(vec![(1, record(10, 1)), (2, record(10, 2)), marker, (3, record(10, 4))]);
        times
    }

    async fn expired_within(seconds: u64, times: &LeaseTimes) -> Vec<i64> {
        let mut expired = Vec::new();
        for _ in 0..seconds * 10 {
            pintle_base::clock::sleep(Duration::from_millis(100)).await;
            times.tick();
            for lease in times.take_due() {
                times.changed(lease.id, None, false);
                expired.push(lease.id);
            }
        }
        expired
    }

    #[tokio::test(start_paused = true)]
    async fn migrated_lease_expires_only_after_a_renewal_at_the_target() {
        let times = switched_over();
        assert_eq!(times.ids(), [1, 2, 3]);
        assert_eq!(expired_within(100, &times).await, [3]);
        times.changed(2, Some(record(10, 5)), false);
        assert_eq!(expired_within(100, &times).await, [2]);
    }

    #[tokio::test(start_paused = true)]
    async fn held_leases_are_counted_and_report_their_full_ttl() {
        let times = switched_over();
        assert!(expired_within(5, &times).await.is_empty());
        assert_eq!(times.held(), 2);
        assert_eq!(times.time_to_live(1), Some((10, 10)));
        times.changed(MIGRATION_HOLD_LEASE, None, false);
        assert_eq!(times.held(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn held_leases_get_their_full_ttl_when_the_hold_ends() {
        let times = switched_over();
        assert_eq!(expired_within(28, &times).await, [3]);
        times.changed(MIGRATION_HOLD_LEASE, None, false);
        assert!(expired_within(9, &times).await.is_empty());
        assert_eq!(expired_within(5, &times).await, [1, 2]);
    }
}
