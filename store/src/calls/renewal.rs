//! The path of lease renewals to the leader's table ([`crate::lease`]): each member batches those of its clients, and the
//! leader logs only those without an open window.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use pintle_base::backoff::Backoff;
use pintle_base::planted::{self, Bug};
use pintle_base::{clock, task};
use pintle_proto::store_v1::reply::Outcome;
use pintle_raft::LeaderCallError;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use crate::command::Operation;
use crate::error::StoreError;
use crate::lease::Renewal;
use crate::limits;
use crate::shared::QueuedRenewals;
use crate::store::Store;

/// A call to the leader. These bytes cross members and versions.
#[derive(Clone, PartialEq, Message)]
struct LeaseCall {
    #[prost(int64, repeated, tag = "1")]
    renew: Vec<i64>,
    #[prost(int64, repeated, tag = "2")]
    time_to_live: Vec<i64>,
}

/// Seconds for each id of the call, in its order: the TTL of a renewed lease, or 0 if there is none; the remaining time
/// of the others, or -1.
#[derive(Clone, PartialEq, Message)]
struct LeaseReply {
    #[prost(int64, repeated, tag = "1")]
    seconds: Vec<i64>,
}

impl Store {
    /// Starts both sides: the batching of this member's renewals, and serving calls while it leads.
    pub(crate) fn start_renewals(&self, group: &task::Group) {
        let Ok(consensus) = self.shared().consensus() else { return };
        // Weak, because the store holds its Raft member.
        let shared = Arc::downgrade(self.shared());
        consensus.serve_leader_calls(Arc::new(move |term, call| {
            let store = shared.upgrade().map(Self::own);
            async move { store?.serve_lease_call(term, call).await }.boxed()
        }));
        let (sender, mut queue) = mpsc::channel(limits::LEASE_RENEWALS_BATCH);
        self.shared().renewals.get_or_init(|| sender);
        let store = self.clone();
        group.spawn_until_stopped("store-lease-renewals", async move {
            let batches = stream::poll_fn(|cx| queue.poll_recv(cx).map(|first| Some(fill_batch(first?, &mut queue))));
            batches.for_each_concurrent(limits::LEASE_BATCHES_IN_FLIGHT, |batch| store.renew_batch(batch)).await;
        });
    }

    /// Renews leases at the leader, and returns the TTL of each, or 0. `None` means that the caller must log them.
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
        // Dropping the batch fails its renewals.
        let Ok(seconds) = self.call_leader(&LeaseCall { renew, ..LeaseCall::default() }).await else { return };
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

    async fn serve_lease_call(&self, term: u64, call: Bytes) -> Option<Bytes> {
        let (call, leases) = (LeaseCall::decode(call).ok()?, &self.shared().leases);
        let (mut seconds, mut logging) = (Vec::with_capacity(call.renew.len()), Vec::new());
        for (position, id) in call.renew.into_iter().enumerate() {
            seconds.push(match leases.renew(id, term) {
                Renewal::Done(ttl) => ttl,
                Renewal::NotFound if !planted::is(Bug::LeaseRevived) => 0,
                Renewal::NotFound | Renewal::MustBeLogged => {
                    logging.push((position, id));
                    0
                }
            });
        }
        let log = |(position, id)| self.open_window(id, term).map(move |ttl| ttl.map(|ttl| (position, ttl)));
        let logged = stream::iter(logging).map(log).buffer_unordered(limits::LEASE_RENEWALS_LOGGED);
        let logged = logged.try_collect::<Vec<(usize, i64)>>().await;
        for (position, ttl) in logged.inspect_err(|error| tracing::debug!(%error, "a renewal was not logged")).ok()? {
            seconds[position] = ttl;
        }
        seconds.extend(call.time_to_live.iter().map(|id| leases.time_to_live(*id).map_or(-1, |(_, left)| left)));
        Some(LeaseReply { seconds }.encode_to_vec().into())
    }

    async fn open_window(&self, id: i64, term: u64) -> Result<i64, StoreError> {
        let proposed = clock::now();
        let ttl = self.log_renewal(id, Some(term)).await?;
        if ttl > 0 {
            self.shared().leases.open_window(id, term, proposed);
        }
        Ok(ttl)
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
