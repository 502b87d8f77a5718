//! The leader's side of lease renewals. It responds from its table ([`crate::lease`]), and opens windows in the
//! background, so that neither a slow log nor a slow apply delays a lease that has one.
//!
//! Always holds: a renewal is acknowledged only after a quorum has confirmed the leader since the call arrived, and
//! only if no unapplied command that a linearizable read would see can grant or end the lease.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::planted::{self, Bug};
use pintle_base::task;
use pintle_proto::store_v1::reply::Outcome;
use prost::Message;
use tokio::sync::Notify;

use crate::command::{Command, Operation};
use crate::consensus::Consensus;
use crate::error::StoreError;
use crate::lease::{LeaseTimes, Renewal};
use crate::limits;
use crate::store::Store;

/// In place of a TTL: the renewal waits for the log, and must be sent again.
pub(super) const DEFERRED: i64 = -1;

/// A call to the leader. These bytes cross members and versions.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseCall {
    #[prost(int64, repeated, tag = "1")]
    pub renew: Vec<i64>,
    #[prost(int64, repeated, tag = "2")]
    pub time_to_live: Vec<i64>,
    /// The caller knows [`DEFERRED`], which release `98433dc5` does not.
    #[prost(bool, tag = "3")]
    pub may_defer: bool,
    /// Leases whose renewal is under way. The reply has nothing for them.
    #[prost(int64, repeated, tag = "4")]
    pub extend: Vec<i64>,
}

/// Seconds for each id of the call, in its order: the TTL of a renewed lease, 0 if there is none, or [`DEFERRED`]; the
/// remaining time of the others, or -1. Empty if the caller must log the renewals itself.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseReply {
    #[prost(int64, repeated, tag = "1")]
    pub seconds: Vec<i64>,
}

#[derive(Default)]
struct Lessor {
    windows_wanted: Notify,
    windows_opened: Notify,
    /// When a member last failed to show that it knows windows.
    probe_failed: Mutex<Option<Instant>>,
}

/// Serves lease calls whenever this member leads.
pub(super) fn start(store: &Store, group: &task::Group) {
    let Ok(consensus) = store.shared().consensus() else { return };
    let lessor = Arc::new(Lessor::default());
    group.spawn_until_stopped("store-lease-windows", Arc::clone(&lessor).open_windows(store.clone()));

    // Weak, because the store holds its Raft member.
    let shared = Arc::downgrade(store.shared());
    consensus.serve_leader_calls(Arc::new(move |term, call: Bytes| {
        let store = shared.upgrade().map(Store::own);
        let lessor = Arc::clone(&lessor);
        async move {
            let store = store?;
            let call = LeaseCall::decode(call).ok()?;
            let seconds = lessor.serve(&store, term, &call).await?;
            Some(Bytes::from(LeaseReply { seconds }.encode_to_vec()))
        }
        .boxed()
    }));
}

impl Lessor {
    /// Returns the seconds of a [`LeaseReply`]. After `None`, the caller tries again.
    async fn serve(&self, store: &Store, term: u64, call: &LeaseCall) -> Option<Vec<i64>> {
        let leases = &store.shared().leases;
        // Before anything that can be slow.
        leases.extend(&call.renew);
        leases.extend(&call.extend);
        if call.renew.is_empty() && call.time_to_live.is_empty() {
            return Some(Vec::new());
        }

        let consensus = store.shared().consensus().ok()?;
        if !call.renew.is_empty() && !self.may_use_windows(&**consensus).await {
            return Some(Vec::new());
        }
        let changing = granted_or_ended(consensus.confirm_term(term).await.ok()?)?;
        if call.time_to_live.iter().any(|id| changing.contains(id)) {
            return None;
        }
        if planted::is(Bug::LeaseRevived) {
            for id in &call.renew {
                store.log_renewal(*id, Some(term)).await.ok()?;
            }
        }

        let mut seconds = self.renew(leases, term, &call.renew, &changing).await;
        if !call.may_defer && seconds.contains(&DEFERRED) {
            return None;
        }
        seconds.extend(call.time_to_live.iter().map(|id| leases.time_to_live(*id).map_or(-1, |(_, left)| left)));
        Some(seconds)
    }

    /// A release without windows would expire leases early as the leader. Where one may run, all members must show for
    /// each call that they run none. If one is rolled back after that, it starts with full TTLs, which cover this call.
    async fn may_use_windows(&self, consensus: &dyn Consensus) -> bool {
        if !consensus.admits_legacy_releases() {
            return true;
        }
        let failed = *self.probe_failed.lock();
        if failed.is_some_and(|at| at.elapsed() < limits::LEASE_PROBE_PAUSE) {
            return false;
        }

        let all_know_windows = consensus.all_members_know_windows().await;
        if !all_know_windows {
            tracing::debug!("a member is down or runs an older release, so all lease renewals are logged");
            *self.probe_failed.lock() = Some(clock::now());
        }
        all_know_windows
    }

    /// Renews leases in memory, and waits briefly for the windows that are missing.
    async fn renew(&self, leases: &LeaseTimes, term: u64, ids: &[i64], changing: &BTreeSet<i64>) -> Vec<i64> {
        let deadline = clock::now() + limits::LEASE_LOG_WAIT;
        let mut seconds = vec![DEFERRED; ids.len()];
        loop {
            // Created before the table is read, so that it misses no window.
            let opened = self.windows_opened.notified();
            for (id, ttl) in ids.iter().zip(&mut seconds) {
                if *ttl == DEFERRED && !changing.contains(id) {
                    *ttl = match leases.renew(*id, term) {
                        Renewal::Done(ttl) => ttl,
                        Renewal::NotFound => 0,
                        Renewal::MustBeLogged => DEFERRED,
                    };
                }
            }
            if leases.wants_windows() {
                self.windows_wanted.notify_one();
            }

            let left = deadline.saturating_duration_since(clock::now());
            if left.is_zero() || !seconds.contains(&DEFERRED) {
                return seconds;
            }
            // After a timeout too, some windows may have opened.
            let _ = clock::timeout(left, opened).await;
        }
    }

    /// Logs the renewals that open windows. After a failure, the lease's next renewal asks again.
    async fn open_windows(self: Arc<Self>, store: Store) {
        loop {
            self.windows_wanted.notified().await;
            let wanted = stream::iter(store.shared().leases.take_wanted_windows());
            let logged = wanted.map(|(id, term)| store.open_window(id, term));
            let results: Vec<_> = logged.buffer_unordered(limits::LEASE_RENEWALS_BATCH).collect().await;
            self.windows_opened.notify_waiters();

            let failure = results.into_iter().find_map(Result::err);
            if let Some(error) = failure {
                tracing::debug!(%error, "a lease renewal was not logged");
                clock::sleep(limits::LEASE_LOG_WAIT).await;
            }
        }
    }
}

impl Store {
    async fn open_window(&self, id: i64, term: u64) -> Result<(), StoreError> {
        let proposed = clock::now();
        if self.log_renewal(id, Some(term)).await? > 0 {
            self.shared().leases.open_window(id, term, proposed);
        }
        Ok(())
    }

    /// Renews a lease through the log, and returns its TTL or 0.
    pub(super) async fn log_renewal(&self, id: i64, fence: Option<u64>) -> Result<i64, StoreError> {
        match self.propose(Operation::LeaseRenew(id), fence).await {
            Ok((Outcome::LeaseTtlSeconds(ttl), _)) => Ok(ttl),
            Ok(_) => Err(StoreError::Malformed),
            Err(StoreError::LeaseNotFound) => Ok(0),
            Err(error) => Err(error),
        }
    }
}

/// The leases that `commands` may grant or end; `None` if that can be any.
fn granted_or_ended(commands: Vec<Bytes>) -> Option<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for raw in commands {
        let id = match Command::decode(raw).unwrap_or_default().operation {
            Some(Operation::LeaseGrant(grant)) => grant.id,
            Some(Operation::LeaseRevoke(id)) => id,
            Some(Operation::LeaseExpire(expire)) => expire.id,
            Some(Operation::Import(_)) => return None,
            _ => continue,
        };
        ids.insert(id);
    }
    Some(ids)
}
