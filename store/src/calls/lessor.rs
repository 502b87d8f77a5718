//! The leader's side of lease renewals. It responds from its table ([`crate::lease`]), and opens windows in the
//! background, so that a slow log delays only leases without one, and a slow apply delays those only briefly.
//!
//! Always holds: a renewal is acknowledged only by a member that had no successor when the call arrived, and
//! only if no unapplied command that a linearizable read would see can grant or end the lease.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::planted::{self, Bug};
use pintle_base::task;
use pintle_proto::etcdserverpb::AlarmType;
use pintle_proto::store_v1::reply::Outcome;
use prost::Message;
use tokio::sync::Notify;

use super::unapplied;
use crate::command::{Command, Operation};
use crate::consensus::{Consensus, Standing};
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
    /// Leases whose renewal was deferred for lack of a window.
    overdue: Mutex<BTreeSet<i64>>,
    windows_overdue: Notify,
    /// When a member last failed to show that it knows windows.
    probe_failed: Mutex<Option<Instant>>,
}

/// Serves lease calls whenever this member leads.
pub(super) fn start(store: &Store, group: &task::Group) {
    let Ok(consensus) = store.shared().consensus() else { return };
    let lessor = Arc::new(Lessor::default());
    group.spawn_until_stopped("store-lease-windows", Arc::clone(&lessor).open_windows(store.clone()));
    group.spawn_until_stopped("store-lease-overdue", Arc::clone(&lessor).open_overdue_windows(store.clone()));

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
        let commands = consensus.confirm_term(term).await.ok()?;
        let changing = unapplied::granted_or_ended(&commands)?;
        if call.time_to_live.iter().any(|id| changing.contains(id)) {
            return None;
        }
        if planted::is(Bug::LeaseRevived) {
            for id in &call.renew {
                store.log_renewal(*id, Some(term)).await.ok()?;
            }
        }

        let mut revoked = BTreeSet::new();
        if call.renew.iter().any(|id| changing.contains(id)) {
            revoked = store.leases_revoked_by(&commands);
            // The prediction holds only if it has read the state from before these commands.
            if !revoked.is_empty() && !consensus.confirm_term(term).await.ok()?.starts_with(&commands) {
                return None;
            }
        }

        let mut seconds = self.renew(leases, term, &call.renew, &changing, &revoked).await;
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
    async fn renew(
        &self,
        leases: &LeaseTimes,
        term: u64,
        ids: &[i64],
        changing: &BTreeSet<i64>,
        revoked: &BTreeSet<i64>,
    ) -> Vec<i64> {
        let deadline = clock::now() + limits::LEASE_LOG_WAIT;
        let mut seconds: Vec<i64> = ids.iter().map(|id| if revoked.contains(id) { 0 } else { DEFERRED }).collect();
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

            if !seconds.contains(&DEFERRED) {
                return seconds;
            }
            let left = deadline.saturating_duration_since(clock::now());
            if left.is_zero() {
                let windowless = ids.iter().copied().filter(|id| leases.stamp_if_windowless(*id, term).is_some());
                self.overdue.lock().extend(windowless);
                self.windows_overdue.notify_one();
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

    /// A task of its own, because the proposals of [`Self::open_windows`] wait for the apply thread.
    async fn open_overdue_windows(self: Arc<Self>, store: Store) {
        loop {
            self.windows_overdue.notified().await;
            let overdue = Vec::from_iter(std::mem::take(&mut *self.overdue.lock()));
            for ids in overdue.chunks(limits::LEASE_RENEWALS_LOGGED) {
                store.open_windows_ahead(ids).await;
                self.windows_opened.notify_waiters();
            }
        }
    }
}

impl Store {
    /// Opens windows while applying is behind. A commit suffices: every later leader applies the renewals before any
    /// expiry of its own. After a failure, the deferred renewals ask again.
    async fn open_windows_ahead(&self, ids: &[i64]) {
        let Ok(consensus) = self.shared().consensus() else { return };
        let Standing { term, committed, applied, .. } = consensus.standing();
        // If only the disk is slow, another entry would add to its work. An import would reject the renewals.
        if applied >= committed || self.is_importing() {
            return;
        }

        let leases = &self.shared().leases;
        let mut stamps = Vec::new();
        let mut commands = Vec::new();
        for &id in ids {
            let Some(stamp) = leases.stamp_if_windowless(id, term) else { continue };
            let renewal = Command { fence: Some(term), caller: None, operation: Some(Operation::LeaseRenew(id)) };
            stamps.push((id, stamp));
            commands.push(renewal.into_bytes());
        }
        if commands.is_empty() {
            return;
        }

        let proposed = clock::now();
        match consensus.commit_ahead(term, commands).await {
            Ok(()) => stamps.into_iter().for_each(|(id, stamp)| leases.open_window_ahead(id, stamp, term, proposed)),
            Err(error) => tracing::debug!(%error, "lease renewals were not committed ahead of a slow apply"),
        }
    }

    /// The leases that certainly end if `commands` are applied to the current state.
    fn leases_revoked_by(&self, commands: &[Bytes]) -> BTreeSet<i64> {
        let alarms = self.shared().cluster_info.alarms();
        if self.is_importing() || alarms.iter().any(|alarm| alarm.kind == i32::from(AlarmType::Corrupt)) {
            return BTreeSet::new();
        }
        let auth = self.shared().auth.load_full();
        unapplied::revoked(commands, |caller| {
            !auth.enabled || auth.grant(caller).is_ok_and(|grant| grant.administer().is_ok())
        })
    }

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
