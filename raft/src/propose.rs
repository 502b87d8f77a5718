//! Proposal batching on every member: all waiting commands become one batch, and a few batches are in flight at once. A
//! lone command is sent immediately. While it is in flight others accumulate: on the leader until the next entry is
//! built, on a follower for a moment.
//!
//! If more commands wait than fit one batch, they are taken in a fair order ([`crate::waiting`]).
//!
//! The leader turns the batches into entries ([`crate::entries`] has a diagram). Commands are not deduplicated (Raft
//! paper, section 8), so a batch is sent again only if it certainly did not enter the log. Otherwise its callers get
//! [`ProposeError::Unknown`]. A command is therefore applied at most once.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use pintle_base::clock::{self, Instant};
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::answer::Outcome;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::leading::{Batch, BatchResult, ReplyTo};
use crate::node::Node;
use crate::pipeline::Pipeline;
use crate::refusal::{ProposeError, Refused, failed, refused};
use crate::waiting::{Lane, Load, Proposal, Waiting, Weight};
use crate::{arrivals, limits};

/// Replies to the commands of a batch, in order.
type Replies = Vec<Result<Bytes, ProposeError>>;

/// Packs replies into messages of bounded size. A reply that fits no message is omitted and marked as such.
pub(crate) fn to_messages(replies: Vec<Bytes>) -> Vec<pb::Replies> {
    let mut messages = vec![pb::Replies::default()];
    let mut bytes = 0;
    for reply in replies {
        let (reply, omitted) = if reply.len() > limits::REPLY_BYTES { (Bytes::new(), true) } else { (reply, false) };
        bytes += reply.len();
        if bytes > limits::REPLY_BYTES {
            bytes = reply.len();
            messages.push(pb::Replies::default());
        }
        if let Some(message) = messages.last_mut() {
            if omitted {
                message.omitted.push(u32::try_from(message.replies.len()).unwrap_or(u32::MAX));
            }
            message.replies.push(reply);
        }
    }
    messages
}

/// Unpacks the replies of one such message.
fn from_message(message: pb::Replies) -> Replies {
    let mut replies: Replies = message.replies.into_iter().map(Ok).collect();
    for position in message.omitted {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        if let Some(reply) = replies.get_mut(position) {
            *reply = Err(ProposeError::ReplyTooLarge);
        }
    }
    replies
}

/// The sending end for proposals. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Proposals {
    /// Bounded by `load`.
    queue: arrivals::Sender<Proposal>,
    load: Arc<Load>,
}

/// The other end, for [`Batcher::run`].
pub(crate) struct Batcher {
    queue: arrivals::Receiver<Proposal>,
    waiting: Waiting,
}

pub(crate) fn channel() -> (Proposals, Batcher) {
    let (queue, receiver) = arrivals::channel();
    (Proposals { queue, load: Arc::default() }, Batcher { queue: receiver, waiting: Waiting::default() })
}

impl Proposals {
    pub async fn propose(&self, command: Bytes, lane: Lane) -> Result<Bytes, ProposeError> {
        let bytes = command.len();
        if bytes > limits::COMMAND_BYTES {
            return Err(ProposeError::TooLarge { bytes });
        }
        let weight = Weight::new(&self.load, bytes, lane)?;
        let (reply, response) = oneshot::channel();
        let proposal = Proposal { command, lane, reply, _weight: weight };
        self.queue.send(proposal).map_err(|arrivals::Closed| ProposeError::Stopped)?;
        let lost = |_| ProposeError::Unknown { reason: "raft stopped before it responded".to_owned() };
        response.await.map_err(lost)?
    }
}

impl Batcher {
    /// Builds batches until the node stops, then rejects the commands that still wait.
    pub async fn run(mut self, node: Arc<Node>) {
        let own = Arc::new(Semaphore::new(limits::BATCHES_IN_FLIGHT + limits::PIPELINE_DEPTH));
        let mut forwarded = Pipeline::new(limits::BATCHES_IN_FLIGHT);
        let mut before = 0;
        loop {
            if self.waiting.is_empty() {
                tokio::select! {
                    biased;
                    () = node.stop.cancelled() => break,
                    () = self.queue.until(1) => (),
                }
            }
            // Commands that arrive meanwhile stay in the queue: a wake for each would cost more than the rest of the
            // work.
            if node.leads() {
                tokio::select! {
                    biased;
                    () = node.stop.cancelled() => break,
                    () = self.fill_slot(&node, &own) => (),
                }
                continue;
            }
            let permit = tokio::select! {
                biased;
                permit = forwarded.acquire(node.timing().forwarding_time()) => permit,
                () = node.leads_or_not(true) => continue,
            };
            if forwarded.in_flight() > 1 && self.waiting.is_empty() {
                // Other batches are in flight, so this one can wait a moment to fill up.
                let _ = clock::timeout(limits::PROPOSAL_LINGER, self.queue.until(before * 3 / 4)).await;
            }
            node.wait_until_applied_enough().await;
            let proposals = self.batch();
            before = proposals.len();
            if !proposals.is_empty() {
                forwarded.record_sent(proposals.iter().map(|proposal| proposal.command.len()).sum());
                let batch = InFlight { proposals, deadline: clock::now() + limits::LEADER_WAIT, permit: Some(permit) };
                tokio::spawn(dispatch(Arc::clone(&node), batch));
            }
        }
        refuse_all(self.queue.close(), &ProposeError::Stopped);
        while !self.waiting.is_empty() {
            refuse_all(self.waiting.batch(), &ProposeError::Stopped);
        }
    }

    /// Takes the commands that have arrived, up to the limits of a batch.
    fn batch(&mut self) -> Vec<Proposal> {
        for next in self.queue.take() {
            self.waiting.add(next);
        }
        let batch = self.waiting.batch();
        debug_assert!(batch.len() <= limits::BATCH_COMMANDS, "the leader rejects a forwarded batch with more commands");
        batch
    }

    /// Fills a slot of the next entry with all commands that have arrived when the entry is built. Does nothing if
    /// another member leads by then. Permits bound the batches without a result, so that a leader whose entries are
    /// rejected, as during a leadership transfer, does not keep making small ones.
    async fn fill_slot(&mut self, node: &Arc<Node>, in_flight: &Arc<Semaphore>) {
        let reserved = async {
            let permit = Arc::clone(in_flight).acquire_owned().await.ok()?;
            let slot = node.leading.reserve().await?.await.ok()?;
            Some((permit, slot))
        };
        let reserved = tokio::select! {
            biased;
            reserved = reserved => reserved,
            () = node.leads_or_not(false) => return,
        };
        // No more entries are made: the node is stopping.
        let Some((permit, slot)) = reserved else { return node.stop.cancelled().await };
        let proposals = self.batch();
        if proposals.is_empty() {
            return;
        }
        let batch = InFlight { proposals, deadline: clock::now() + limits::LEADER_WAIT, permit: Some(permit) };
        if let Err(batch) = slot.send(batch.for_entry(node)) {
            batch.give_back();
        }
    }
}

/// A batch that has no result yet.
struct InFlight {
    proposals: Vec<Proposal>,
    /// Deadline for finding a leader.
    deadline: Instant,
    /// `None` once later batches need not wait for this one's result.
    permit: Option<OwnedSemaphorePermit>,
}

impl InFlight {
    fn commands(&self) -> Vec<Bytes> {
        self.proposals.iter().map(|proposal| proposal.command.clone()).collect()
    }

    /// Converts the batch into a part of an entry. The apply thread delivers its result.
    fn for_entry(self, node: &Arc<Node>) -> Batch {
        let (commands, runtime) = (self.commands(), tokio::runtime::Handle::current());
        let node = Arc::clone(node);
        Batch::new(commands, ReplyTo::Callback(Box::new(move |response| on_result(node, &runtime, self, response))))
    }

    /// Sends the replies to the callers. A caller that gave up has closed its channel; its command still takes effect.
    fn respond(self, node: &Node, replies: Replies) {
        let Self { proposals, permit, .. } = self;
        drop(permit);
        if replies.len() != proposals.len() {
            let reason = format!("{} replies to {} commands", replies.len(), proposals.len());
            return refuse_all(proposals, &ProposeError::Unknown { reason });
        }
        node.callers.spawn(async move {
            for (proposal, reply) in proposals.into_iter().zip(replies) {
                let _ = proposal.reply.send(reply);
            }
        });
    }
}

fn refuse_all(proposals: Vec<Proposal>, error: &ProposeError) {
    for proposal in proposals {
        let _ = proposal.reply.send(Err(error.clone()));
    }
}

/// Proposes one batch and delivers its replies. Retries until there is a result, the outcome is unknown, or no leader
/// appears in time.
async fn dispatch(node: Arc<Node>, mut batch: InFlight) {
    loop {
        let refused = match node.leader() {
            Some(leader) if leader == node.me().id => {
                let batch = batch.for_entry(&node);
                return node.submit(batch).await;
            }
            Some(leader) => match forward(&node, leader, &mut batch).await {
                Ok(replies) => return batch.respond(&node, replies),
                Err(refused) => refused,
            },
            None => Refused::NotLeader(None),
        };
        if let Err(error) = wait_to_retry(&node, refused, batch.deadline).await {
            return refuse_all(batch.proposals, &error);
        }
    }
}

/// Handles the result of a batch that this member proposed as the leader. Normally runs on the apply thread.
fn on_result(node: Arc<Node>, runtime: &tokio::runtime::Handle, batch: InFlight, response: BatchResult) {
    match response {
        Ok(replies) => batch.respond(&node, replies.into_iter().map(Ok).collect()),
        Err(refused) => drop(runtime.spawn(async move {
            match wait_to_retry(&node, refused, batch.deadline).await {
                Ok(()) => dispatch(node, batch).await,
                Err(error) => refuse_all(batch.proposals, &error),
            }
        })),
    }
}

/// Waits until a refused batch may be retried, or returns the error for its callers.
async fn wait_to_retry(node: &Node, refused: Refused, deadline: Instant) -> Result<(), ProposeError> {
    match refused {
        // The batch is in no log, so a retry cannot apply it twice.
        Refused::NotLeader(_) => wait_for_leader(node, deadline).await,
        Refused::Overloaded => Err(ProposeError::Overloaded),
        Refused::Stopped => Err(ProposeError::Stopped),
        Refused::Invalid(reason) | Refused::Unhealthy(reason) | Refused::Unknown(reason) => {
            Err(ProposeError::Unknown { reason })
        }
    }
}

async fn wait_for_leader(node: &Node, deadline: Instant) -> Result<(), ProposeError> {
    if node.stop.is_cancelled() {
        return Err(ProposeError::Stopped);
    }
    if clock::now() >= deadline {
        return Err(ProposeError::NoLeader);
    }
    node.leader_changed_or(limits::LEADER_RETRY).await;
    Ok(())
}

async fn forward(node: &Node, leader: u64, batch: &mut InFlight) -> Result<Replies, Refused> {
    let link = node.link(leader).ok_or(Refused::NotLeader(None))?;
    let commands = batch.commands();
    let count = commands.len();
    let mut response = pin!(clock::timeout(limits::FORWARD_TIMEOUT, link.propose(commands)));
    let received = tokio::select! {
        biased;
        received = &mut response => received,
        () = node.loses(leader) => {
            // A leader that transferred leadership still responds, but a partitioned or paused one does not. Release
            // the permit, so that other batches can go to the new leader.
            batch.permit = None;
            let late = clock::timeout(limits::DEPOSED_LEADER_TIMEOUT, response).await;
            late.map_err(|_| Refused::Unknown("the leader changed before it responded".to_owned()))?
        }
    };
    match received {
        Ok(Ok(outcomes)) => collect(outcomes, count),
        Ok(Err(status)) => Err(failed(&status)),
        Err(_) => Err(Refused::Unknown(format!("no response within {:?}", limits::FORWARD_TIMEOUT))),
    }
}

/// Assembles the leader's response to `count` commands.
fn collect(outcomes: Vec<Outcome>, count: usize) -> Result<Replies, Refused> {
    let mut all = Vec::with_capacity(count);
    for outcome in outcomes {
        match outcome {
            Outcome::Replies(replies) if all.len() + replies.replies.len() <= count => {
                all.extend(from_message(replies))
            }
            Outcome::Refusal(refusal) if all.is_empty() => return Err(refused(refusal)),
            _ => return Err(Refused::Unknown("invalid response from the leader".to_owned())),
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(len: usize) -> Bytes {
        Bytes::from(vec![b'x'; len])
    }

    /// Lengths of what arrives, per message; `None` for what does not.
    #[track_caller]
    fn check(lengths: &[usize], want: &[&[Option<usize>]]) {
        let messages = to_messages(lengths.iter().map(|len| bytes(*len)).collect());
        let found: Vec<Vec<Option<usize>>> = messages
            .into_iter()
            .inspect(|message| assert!(prost::Message::encoded_len(message) < limits::MESSAGE_BYTES))
            .map(|message| from_message(message).into_iter().map(|reply| reply.ok().map(|r| r.len())).collect())
            .collect();
        assert_eq!(found, want);
    }

    #[test]
    fn replies_are_split_into_messages_and_only_oversized_ones_are_omitted() {
        let most = limits::REPLY_BYTES;
        check(&[1, 2, 0], &[&[Some(1), Some(2), Some(0)]]);
        check(&[most, 1, most - 1, 1], &[&[Some(most)], &[Some(1), Some(most - 1)], &[Some(1)]]);
        check(&[1, most + 1, 2], &[&[Some(1), None, Some(2)]]);
    }

    #[test]
    fn out_of_range_omitted_positions_are_ignored() {
        let message = pb::Replies { replies: vec![bytes(1)], omitted: vec![7, u32::MAX] };
        assert_eq!(from_message(message), [Ok(bytes(1))]);
    }
}
