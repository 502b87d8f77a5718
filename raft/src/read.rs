//! Linearizable reads by ReadIndex (Raft thesis, section 6.4). A round serves all reads that arrived before it
//! began. One runs at a time, unless the network is slow ([`crate::pipeline`]).
//!
//! 1. The member asks the leader for a read index.
//! 2. The leader confirms with a quorum that it has not been deposed, once for all members that asked before
//!    ([`crate::confirm`]). The index then covers every write that completed before the read began.
//! 3. Each read waits until its own member has applied that index, so the local state includes those writes.
//!
//! Safety does not depend on clocks or leases.
//!
//! A round costs the same messages however many reads it serves. So under load a round waits briefly, until it has
//! three quarters as many reads as the previous one.

use std::sync::Arc;

use pintle_base::clock;
use pintle_proto::raft_v1::answer::Outcome;
use tokio::sync::{mpsc, oneshot};

use crate::leading::ReadIndexRequest;
use crate::node::Node;
use crate::pipeline::Pipeline;
use crate::refusal::{Refused, refused};
use crate::{arrivals, limits};

/// Why no read index was found.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader")]
    NoLeader,
    #[error("too many reads are waiting")]
    Overloaded,
    #[error("raft has stopped")]
    Stopped,
}

type Waiter = oneshot::Sender<Result<u64, ReadError>>;

/// The sending end for reads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reads(arrivals::Sender<Waiter>);

/// The other end, for [`Rounds::run`].
pub(crate) struct Rounds(arrivals::Receiver<Waiter>);

pub(crate) fn channel() -> (Reads, Rounds) {
    let (sender, receiver) = arrivals::channel();
    (Reads(sender), Rounds(receiver))
}

impl Reads {
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        if self.0.len() >= limits::READS_WAITING {
            return Err(ReadError::Overloaded);
        }
        let (waiter, index) = oneshot::channel();
        self.0.send(waiter).map_err(|arrivals::Closed| ReadError::Stopped)?;
        index.await.map_err(|_| ReadError::Stopped)?
    }
}

impl Rounds {
    /// Starts rounds until the node stops.
    pub async fn run(self, node: Arc<Node>) {
        node.stop.run_until_cancelled(self.start_rounds(&node)).await;
    }

    async fn start_rounds(&self, node: &Arc<Node>) {
        let mut pipeline = Pipeline::new(1);
        let mut before = 0;
        loop {
            let permit = pipeline.acquire(node.timing().forwarding_time()).await;
            let waiters = self.gather(before * 3 / 4).await;
            before = waiters.len();
            pipeline.record_sent(0);

            let node = Arc::clone(node);
            tokio::spawn(async move {
                let Some(result) = node.stop.run_until_cancelled(round(&node)).await else { return };
                // The next round need not wait until this one's index is applied.
                drop(permit);
                node.callers.spawn(release(Arc::clone(&node), waiters, result));
            });
        }
    }

    /// Collects the reads of the next round: waits for one, then briefly for `wanted` of them.
    async fn gather(&self, wanted: usize) -> Vec<Waiter> {
        self.0.until(1).await;
        // The round starts after the timeout, too.
        let _ = clock::timeout(limits::READ_LINGER, self.0.until(wanted)).await;
        self.0.take()
    }
}

/// Confirms leadership until the node stops. A request that arrives during a confirmation is served by the next one: a
/// quorum that responded before a read arrived proves nothing about that read.
pub(crate) async fn confirm(read_requests: mpsc::Receiver<ReadIndexRequest>, node: Arc<Node>) {
    node.stop.run_until_cancelled(start_confirmations(read_requests, &node)).await;
}

async fn start_confirmations(mut read_requests: mpsc::Receiver<ReadIndexRequest>, node: &Arc<Node>) {
    let mut pipeline = Pipeline::new(1);
    while let Some(first) = read_requests.recv().await {
        let permit = pipeline.acquire(node.timing().round_trip).await;
        let mut requests = vec![first];
        while let Ok(next) = read_requests.try_recv() {
            requests.push(next);
        }
        pipeline.record_sent(0);

        let node = Arc::clone(node);
        tokio::spawn(async move {
            let Some(result) = node.stop.run_until_cancelled(node.confirm()).await else { return };
            for request in requests {
                // The reader may have given up.
                let _ = request.send(result.clone());
            }
            drop(permit);
        });
    }
}

async fn release(node: Arc<Node>, waiters: Vec<Waiter>, result: Result<u64, ReadError>) {
    if let Ok(index) = result {
        tokio::select! {
            biased;
            () = node.stop.cancelled() => return,
            () = node.applying.reached(index) => (),
        }
    }
    for waiter in waiters {
        // The reader may have given up.
        let _ = waiter.send(result.clone());
    }
}

/// Gets a read index from the leader, retrying until the deadline. The request has no side effects, so retries are
/// safe.
async fn round(node: &Node) -> Result<u64, ReadError> {
    let deadline = clock::now() + limits::LEADER_WAIT;
    loop {
        let result = match node.leader() {
            Some(leader) if leader == node.me().id => node.read_index_as_leader().await,
            Some(leader) => tokio::select! {
                biased;
                result = request_from_leader(node, leader) => result,
                // A partitioned or paused leader does not respond, and all later reads would wait behind this round.
                () = node.loses(leader) => continue,
            },
            None => Err(Refused::NotLeader(None)),
        };
        match result {
            Ok(index) => return Ok(index),
            Err(Refused::Stopped) => return Err(ReadError::Stopped),
            Err(_) if node.stop.is_cancelled() => return Err(ReadError::Stopped),
            Err(_) if clock::now() >= deadline => return Err(ReadError::NoLeader),
            Err(_) => node.leader_changed_or(limits::LEADER_RETRY).await,
        }
    }
}

/// Makes one round, and waits until its index is applied here.
pub(crate) async fn round_applied(node: &Node) -> Result<u64, ReadError> {
    let index = round(node).await?;
    node.applying.reached(index).await;
    Ok(index)
}

async fn request_from_leader(node: &Node, leader: u64) -> Result<u64, Refused> {
    let link = node.link(leader).ok_or(Refused::NotLeader(None))?;
    match link.read_index().await.map_err(|status| Refused::Unknown(status.message().to_owned()))? {
        Some(Outcome::Index(index)) => Ok(index),
        Some(Outcome::Refusal(refusal)) => Err(refused(refusal)),
        _ => Err(Refused::Unknown("invalid response from the leader".to_owned())),
    }
}

impl Node {
    /// The index a read must wait for, if this member leads.
    pub async fn read_index_as_leader(&self) -> Result<u64, Refused> {
        let (request, response) = oneshot::channel();
        self.leading.reads.send(request).await.map_err(|_| Refused::Stopped)?;
        response.await.unwrap_or(Err(Refused::Stopped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn read_round_batches_waiters_and_lingers_for_previous_batch_size() {
        let (reads, rounds) = channel();
        let take = async |wanted: usize, arriving: usize| {
            let began = clock::now();
            let asking: Vec<_> = (0..arriving).map(|_| reads.read_index()).collect();
            let (taken, responses) = tokio::join!(
                async {
                    let taken = rounds.gather(wanted).await;
                    let count = taken.len();
                    taken.into_iter().for_each(|waiter| drop(waiter.send(Ok(7))));
                    count
                },
                join_all(asking)
            );
            assert!(responses.iter().all(|response| *response == Ok(7)));
            (taken, began.elapsed() >= limits::READ_LINGER)
        };
        assert_eq!(take(0, 1).await, (1, false));
        assert_eq!(take(3, 3).await, (3, false));
        assert_eq!(take(3, 2).await, (2, true));
        assert_eq!(take(2, 5).await, (5, false));
    }

    #[tokio::test]
    async fn reads_are_rejected_when_rounds_stop_or_queue_is_full() {
        let (reads, rounds) = channel();
        let mut waiting: Vec<_> = (0..limits::READS_WAITING).map(|_| Box::pin(reads.read_index())).collect();
        assert!(waiting.iter_mut().all(|read| read.now_or_never().is_none()));
        assert_eq!(reads.read_index().await, Err(ReadError::Overloaded));
        drop(rounds);
        assert_eq!(waiting.swap_remove(0).await, Err(ReadError::Stopped));
        assert_eq!(reads.read_index().await, Err(ReadError::Stopped));
    }
}
