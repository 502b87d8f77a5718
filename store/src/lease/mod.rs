//! Lease deadlines: the timekeeping half of etcd's lessor. The set of leases is replicated. Only the leader's clock
//! decides that a lease has expired, and the expiry takes effect through the log, by a proposal that is void if the
//! lease was renewed meanwhile.
//!
//! Every member keeps this table, and counts from the moment when it applied the last renewal, which may be slightly
//! earlier than the leader did. So a new leader continues with the remaining TTL, and adds a grace period for clients
//! that could not renew while there was no leader. The grace period is far longer than that difference: no lease
//! expires early, and none gets its full TTL again with every leader change. Deadlines are not persisted, so a
//! restarted member gives every lease its full TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_proto::store_v1::{LeaseExpire, LeaseRecord};

use crate::limits;

#[derive(Default)]
pub(crate) struct LeaseTimes {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    leases: BTreeMap<i64, LeaseTime>,
    /// Expiry queue: leases ordered by the time of their next check.
    due: BTreeSet<(Instant, i64)>,
}

struct LeaseTime {
    record: LeaseRecord,
    ends: Instant,
    /// When the leader next checks the lease: at its deadline, or when the expiry proposal is retried.
    due: Instant,
}

impl LeaseTimes {
    /// Loads all leases of a state, each with its full TTL.
    pub fn load(&self, leases: Vec<(i64, LeaseRecord)>) {
        let mut table = self.table.lock();
        *table = Table::default();
        leases.into_iter().for_each(|(id, record)| table.set(id, record));
    }

    /// Records a lease that was granted or renewed (`Some`) or ended. Returns whether it is new.
    pub fn changed(&self, id: i64, record: Option<LeaseRecord>) -> bool {
        let mut table = self.table.lock();
        let known = table.leases.contains_key(&id);
        match record {
            Some(record) => table.set(id, record),
            None => table.remove(id),
        }
        !known && record.is_some()
    }

    /// Extends leases after a leader change, so that none expires within `grace`, or within its TTL if that is shorter.
    pub fn prolong(&self, grace: Duration) {
        let now = clock::now();
        let mut table = self.table.lock();
        let Table { leases, due } = &mut *table;
        for (id, entry) in leases {
            let least = now + grace.min(time_of(entry.record));
            if entry.ends < least || entry.due != entry.ends {
                due.remove(&(entry.due, *id));
                entry.ends = entry.ends.max(least);
                entry.due = entry.ends;
                due.insert((entry.due, *id));
            }
        }
    }

    /// Returns a bounded number of expired leases. Each stays queued and is returned again after a delay, because its
    /// expiry proposal may be lost.
    pub fn take_due(&self) -> Vec<LeaseExpire> {
        let now = clock::now();
        let mut table = self.table.lock();
        let due: Vec<(Instant, i64)> =
            table.due.iter().take_while(|(at, _)| *at <= now).take(limits::LEASE_EXPIRIES_PER_TICK).copied().collect();
        let mut expired = Vec::with_capacity(due.len());
        for (at, id) in due {
            table.due.remove(&(at, id));
            if let Some(entry) = table.leases.get_mut(&id) {
                entry.due = now + limits::LEASE_EXPIRY_RETRY;
                expired.push(LeaseExpire { id, stamp: entry.record.stamp });
                let again = (entry.due, id);
                table.due.insert(again);
            }
        }
        debug_assert_eq!(table.due.len(), table.leases.len(), "every lease is in the expiry queue exactly once");
        expired
    }

    /// The granted and the remaining TTL in whole seconds on this member; `None` if there is no such lease.
    pub fn time_to_live(&self, id: i64) -> Option<(i64, i64)> {
        let table = self.table.lock();
        let entry = table.leases.get(&id)?;
        let left = entry.ends.saturating_duration_since(clock::now()).as_secs();
        Some((entry.record.ttl_seconds, i64::try_from(left).unwrap_or(i64::MAX)))
    }

    /// All ids, in order.
    pub fn ids(&self) -> Vec<i64> {
        self.table.lock().leases.keys().copied().collect()
    }
}

impl Table {
    fn set(&mut self, id: i64, record: LeaseRecord) {
        self.remove(id);
        let ends = clock::now() + time_of(record);
        self.due.insert((ends, id));
        self.leases.insert(id, LeaseTime { record, ends, due: ends });
    }

    fn remove(&mut self, id: i64) {
        if let Some(entry) = self.leases.remove(&id) {
            self.due.remove(&(entry.due, id));
        }
    }
}

fn time_of(record: LeaseRecord) -> Duration {
    Duration::from_secs(u64::try_from(record.ttl_seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(ttl_seconds: i64, stamp: u64) -> LeaseRecord {
        LeaseRecord { ttl_seconds, stamp }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_due_after_its_time_and_again_after_the_retry_time() {
        let times = LeaseTimes::default();
        times.load(vec![(1, record(10, 1)), (2, record(20, 2))]);
        assert_eq!(times.take_due(), vec![]);
        clock::sleep(Duration::from_secs(10)).await;
        assert_eq!(times.take_due(), vec![LeaseExpire { id: 1, stamp: 1 }]);
        assert_eq!(times.take_due(), vec![]);
        clock::sleep(limits::LEASE_EXPIRY_RETRY).await;
        assert_eq!(times.take_due(), vec![LeaseExpire { id: 1, stamp: 1 }]);
        times.changed(1, None);
        times.changed(2, Some(record(20, 3)));
        clock::sleep(Duration::from_secs(19)).await;
        assert_eq!(times.take_due(), vec![]);
        assert_eq!(times.time_to_live(2), Some((20, 1)));
        assert_eq!(times.time_to_live(1), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_of_the_leader_costs_no_lease_and_prolongs_none_beyond_the_grace() {
        let times = LeaseTimes::default();
        times.load(vec![(1, record(600, 1)), (2, record(20, 2)), (3, record(2, 3))]);
        clock::sleep(Duration::from_secs(19)).await;
        assert_eq!(times.take_due(), vec![LeaseExpire { id: 3, stamp: 3 }], "the one before has proposed its end");
        times.prolong(Duration::from_secs(7));
        let left: Vec<_> = [1, 2, 3].iter().map(|id| times.time_to_live(*id)).collect();
        assert_eq!(left, [Some((600, 581)), Some((20, 7)), Some((2, 2))]);
        assert_eq!(times.take_due(), vec![]);
        clock::sleep(Duration::from_secs(2)).await;
        assert_eq!(times.take_due(), vec![LeaseExpire { id: 3, stamp: 3 }]);
        times.prolong(Duration::ZERO);
        assert_eq!(times.take_due(), vec![LeaseExpire { id: 3, stamp: 3 }], "a new leader does not wait for a retry");
    }
}
