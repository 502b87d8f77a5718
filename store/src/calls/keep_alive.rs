//! A client's stream of lease renewals. It reads ahead of its responses, so that a renewal that waits for the log lets no
//! lease behind it expire.
//!
//! Always holds: responses are in the order of the requests, as etcd's are. Clients may match them by position.

use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesOrdered, FuturesUnordered, TryReadyChunksError};
use futures::{FutureExt, StreamExt, TryStreamExt};
use pintle_base::clock::{self, Instant};
use pintle_proto::etcdserverpb::LeaseKeepAliveResponse;
use tonic::Status;

use crate::call_memory::Charge;
use crate::limits;
use crate::store::Store;

type KeepAlive = Result<LeaseKeepAliveResponse, Status>;
type Requests = Result<Vec<i64>, TryReadyChunksError<i64, Status>>;

impl Store {
    /// Renews each of `ids`, in batches: a client may have thousands of leases. `charge` grows with the read-ahead.
    pub(crate) fn lease_keep_alive_stream(
        &self,
        ids: BoxStream<'static, Result<i64, Status>>,
        charge: Option<Charge>,
    ) -> BoxStream<'static, KeepAlive> {
        let renewals = Renewals {
            store: self.clone(),
            requests: ids.try_ready_chunks(limits::LEASE_RENEWALS_BATCH).boxed(),
            is_open: true,
            broken: None,
            unanswered: VecDeque::new(),
            charge,
            started: 0,
            batches: FuturesOrdered::new(),
            extend_at: clock::now(),
            extending: FuturesUnordered::new(),
        };
        stream::unfold(renewals, Renewals::next_responses).flat_map(stream::iter).boxed()
    }
}

struct Renewals {
    store: Store,
    requests: BoxStream<'static, Requests>,
    is_open: bool,
    /// The error that ended `requests`. It follows the last response.
    broken: Option<Status>,
    /// The leases of all requests without a response, oldest first.
    unanswered: VecDeque<i64>,
    charge: Option<Charge>,
    /// How many of `unanswered` are in `batches`.
    started: usize,
    /// Each yields the number of its requests, and their responses.
    batches: FuturesOrdered<BoxFuture<'static, (usize, Vec<KeepAlive>)>>,
    extend_at: Instant,
    /// At most one extension. It runs beside the batches, because its permission check may wait for theirs.
    extending: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Renewals {
    async fn next_responses(mut self) -> Option<(Vec<KeepAlive>, Self)> {
        while self.is_open || !self.unanswered.is_empty() {
            self.start_batches();
            let may_extend = !self.unanswered.is_empty() && self.extending.is_empty();
            let may_read = self.is_open && self.unanswered.len() < limits::LEASE_RENEWALS_READ_AHEAD;
            tokio::select! {
                biased;
                Some(()) = self.extending.next() => (),
                Some((count, responses)) = self.batches.next() => {
                    self.unanswered.drain(..count);
                    self.started -= count;
                    return Some((responses, self));
                }
                () = clock::sleep_until(self.extend_at), if may_extend => self.start_extension(),
                requests = self.requests.next(), if may_read => self.accept(requests),
            }
        }
        let broken = self.broken.take()?;
        Some((vec![Err(broken)], self))
    }

    fn accept(&mut self, requests: Option<Requests>) {
        if self.unanswered.is_empty() {
            self.extend_at = clock::now() + limits::LEASE_TICK;
        }
        match requests {
            Some(Ok(ids)) => self.unanswered.extend(ids),
            Some(Err(TryReadyChunksError(ids, status))) => {
                self.unanswered.extend(ids);
                self.broken = Some(status);
                self.is_open = false;
            }
            None => self.is_open = false,
        }

        if let Some(charge) = &self.charge {
            charge.add((self.unanswered.len() * limits::RENEWAL_COST).saturating_sub(charge.bytes()));
        }
    }

    fn start_batches(&mut self) {
        while self.started < self.unanswered.len() && self.batches.len() < limits::LEASE_BATCHES_IN_FLIGHT {
            let waiting = self.unanswered.range(self.started..);
            let ids: Vec<i64> = waiting.take(limits::LEASE_RENEWALS_BATCH).copied().collect();
            self.started += ids.len();
            self.batches.push_back(renew(self.store.clone(), ids).boxed());
        }
    }

    /// Covers finished batches too: a client may wait for a response before it renews that lease again.
    fn start_extension(&mut self) {
        self.extend_at = clock::now() + limits::LEASE_TICK;
        let mut ids: Vec<i64> = self.unanswered.iter().copied().collect();
        ids.sort_unstable();
        ids.dedup();
        self.extending.push(extend(self.store.clone(), ids).boxed());
    }
}

async fn renew(store: Store, ids: Vec<i64>) -> (usize, Vec<KeepAlive>) {
    let count = ids.len();
    let responses = store.lease_keep_alive_batch(ids).await;
    (count, responses.map(|response| response.map_err(Status::from)).collect())
}

async fn extend(store: Store, ids: Vec<i64>) {
    for batch in ids.chunks(limits::LEASE_RENEWALS_BATCH) {
        if store.may_renew(batch).await {
            store.request_extension(batch);
        }
    }
}
