//! The path of lease renewals to the leader ([`super::lessor`]). Each member batches those of its clients, and has the
//! leader extend the leases whose renewal is slow.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pintle_base::backoff::Backoff;
use pintle_base::{clock, task};
use pintle_raft::LeaderCallError;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use super::lessor::{self, LeaseCall, LeaseReply};
use crate::error::StoreError;
use crate::limits;
use crate::shared::QueuedRenewals;
use crate::store::Store;

impl Store {
    /// Starts both sides: the batching of this member's renewals, and serving calls while it leads.
    pub(crate) fn start_renewals(&self, group: &task::Group) {
        lessor::start(self, group);

        let (sender, mut queue) = mpsc::channel(limits::LEASE_RENEWALS_BATCH);
        self.shared().renewals.get_or_init(|| sender);
        let store = self.clone();
        group.spawn_until_stopped("store-lease-renewals", async move {
            let batches = stream::poll_fn(|cx| queue.poll_recv(cx).map(|first| Some(fill_batch(first?, &mut queue))));
            batches.for_each_concurrent(limits::LEASE_BATCHES_IN_FLIGHT, |batch| store.renew_batch(batch)).await;
        });

        let (sender, extensions) = mpsc::channel(limits::LEASE_RENEWALS_BATCH);
        self.shared().extensions.get_or_init(|| sender);
        group.spawn_until_stopped("store-lease-extensions", self.clone().send_extensions(extensions));
    }

    /// Awaits the `renewal` of `ids`, and keeps the leader from expiring them meanwhile, wherever the renewal is stuck.
    pub(super) async fn extend_during<F: Future>(&self, ids: &[i64], renewal: F) -> F::Output {
        let mut renewal = pin!(renewal);
        loop {
            if let Ok(output) = clock::timeout(limits::LEASE_TICK, renewal.as_mut()).await {
                return output;
            }
            self.request_extension(ids);
        }
    }

    /// Asks the leader to extend leases, without waiting. Callers repeat that while their renewals wait.
    pub(super) fn request_extension(&self, ids: &[i64]) {
        if self.shared().extensions.get().is_some_and(|queue| queue.try_send(ids.to_vec()).is_err()) {
            tracing::debug!("too many leases wait to be extended, will retry");
        }
    }

    /// Extensions have a queue of their own. They need neither a quorum nor the log, and must not wait for calls that do.
    async fn send_extensions(self, mut queue: mpsc::Receiver<Vec<i64>>) {
        while let Some(mut extend) = queue.recv().await {
            while extend.len() < limits::LEASE_RENEWALS_BATCH
                && let Ok(mut next) = queue.try_recv()
            {
                extend.append(&mut next);
            }
            let Ok(consensus) = self.shared().consensus() else { return };
            let call = Bytes::from(LeaseCall { extend, ..LeaseCall::default() }.encode_to_vec());
            if let Err(error) = consensus.call_leader(call).await {
                tracing::debug!(%error, "leases were not extended during a slow renewal");
            }
        }
    }

    /// Renews leases at the leader, and returns the TTL of each, 0, or [`lessor::DEFERRED`]. `None` means that the caller
    /// must log them.
    pub(super) async fn renew_at_leader(&self, ids: Vec<i64>) -> Result<Option<Vec<i64>>, StoreError> {
        let queue = self.shared().renewals.get().ok_or(StoreError::NoLeader)?;
        let (reply, replied) = oneshot::channel();
        let renewed = async {
            queue.send((ids, reply)).await.map_err(|_| StoreError::Stopped)?;
            replied.await.map_err(|_| StoreError::Unknown)
        };
        clock::timeout(self.options().request_timeout, renewed).await.unwrap_or(Err(StoreError::Unknown))
    }

    /// The seconds that a lease has left at the leader, or -1. `None` means that all renewals are logged.
    pub(super) async fn time_to_live_at_leader(&self, id: i64) -> Result<Option<i64>, StoreError> {
        let seconds = self.call_leader(&LeaseCall { time_to_live: vec![id], ..LeaseCall::default() }).await?;
        Ok(seconds.and_then(|seconds| seconds.first().copied()))
    }

    async fn renew_batch(&self, mut batch: Vec<QueuedRenewals>) {
        batch.retain(|(_, reply)| !reply.is_closed());
        if batch.is_empty() {
            return;
        }
        let renew = batch.iter().flat_map(|(ids, _)| ids).copied().collect();
        let call = LeaseCall { renew, may_defer: true, ..LeaseCall::default() };
        // Dropping the batch fails its renewals.
        let Ok(seconds) = self.call_leader(&call).await else { return };
        let mut seconds = seconds.into_iter().flatten();
        for (ids, reply) in batch {
            if reply.send(ids.iter().map(|_| seconds.next()).collect()).is_err() {
                tracing::trace!("a client left before its leases were renewed");
            }
        }
    }

    /// Retries across elections until the request times out; both kinds of call are idempotent.
    async fn call_leader(&self, call: &LeaseCall) -> Result<Option<Vec<i64>>, StoreError> {
        let (consensus, call) = (self.shared().consensus()?, Bytes::from(call.encode_to_vec()));
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));
        let retried = async {
            loop {
                match consensus.call_leader(call.clone()).await {
                    Ok(reply) => break LeaseReply::decode(reply).map(|reply| Some(reply.seconds)),
                    Err(LeaderCallError::Unsupported) => break Ok(None),
                    Err(_) => clock::sleep(backoff.next_delay()).await,
                }
            }
        };
        let replied = clock::timeout(self.options().request_timeout, retried).await;
        replied.map_err(|_| StoreError::ReadTimeout)?.map_err(|_| StoreError::Malformed)
    }
}

/// Adds what is queued behind `first`. Not by polling the queue: tokio's cooperative budget would end the batch at 128.
fn fill_batch(first: QueuedRenewals, queue: &mut mpsc::Receiver<QueuedRenewals>) -> Vec<QueuedRenewals> {
    let (mut renewals, mut batch) = (first.0.len(), vec![first]);
    while renewals < limits::LEASE_RENEWALS_BATCH
        && let Ok(next) = queue.try_recv()
    {
        renewals += next.0.len();
        batch.push(next);
    }
    batch
}
