//! The leader's half of proposal batching (group commit). One log entry holds all waiting batches, the leader's own and
//! those that followers forwarded, so that one synced write on each member serves as many commands as possible.
//!
//! ```text
//! callers of this member        batcher (propose)               this file                   openraft
//!     commands ────────────────► │ ── reservation ────────────► │
//!                 followers ─────┼─── batches ────────────────► │ waits until the entry before is applied
//!     commands ────────────────► │ ◄─────────────────── slot ── │ begins the next entry
//!                                │ ── batch of all commands ──► │ ── one entry of all batches ─► │
//!     replies  ◄─────────────────┴────── apply thread, the batches' results ◄── log, followers ── │
//! ```
//!
//! The batcher fills its slot as late as possible, so commands that arrive while one entry is in flight go into the
//! next. On a slow network, several entries are in flight ([`crate::pipeline`]).
//!
//! Batching does not affect Raft's safety. To Raft an entry is one opaque command, which commits as a whole or not at
//! all, and every member applies the commands inside it in the same order.
//!
//! Always holds: a batch keeps its order and is never split. It is in one entry or in none, and gets one result. The
//! apply thread delivers the result. For this member's batches it goes straight to the callers, without waking Raft's
//! thread.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::core::{Responder, TypeConfig};
use crate::leading::{Batch, BatchResult, Part, ReplyTo};
use crate::limits;
use crate::node::Node;
use crate::pipeline::Pipeline;
use crate::refusal::{Refused, not_leader};
use crate::wire;

/// Builds entries from the waiting parts until the node stops, then rejects the parts that still wait.
pub(crate) async fn run(mut parts: mpsc::Receiver<Part>, node: Arc<Node>) {
    let mut pipeline = Pipeline::new(limits::ENTRIES_IN_FLIGHT);
    let mut in_flight = VecDeque::new();
    let mut waiting = VecDeque::new();
    let mut own_first = true;
    loop {
        if waiting.is_empty() {
            node.links.set_filling(false);
            tokio::select! {
                biased;
                () = node.stop.cancelled() => break,
                next = expiring(&mut in_flight, parts.recv()) => match next {
                    Some(part) => waiting.push_back(part),
                    None => return,
                },
            }
        }
        node.links.set_filling(true);
        let permit = expiring(&mut in_flight, pipeline.acquire(node.timing().round_trip)).await;
        expiring(&mut in_flight, node.wait_until_applied_enough()).await;
        waiting.extend(std::iter::from_fn(|| parts.try_recv().ok()));
        let batches = gather(&mut waiting, &mut own_first).await;
        if batches.is_empty() {
            continue;
        }
        if node.proposing.available_permits() == 0 || !node.leads() {
            // Leadership is being transferred, or the quorum is lost. The batches can still go to the next leader.
            batches.into_iter().for_each(Batch::give_back);
            continue;
        }
        pipeline.record_sent(batches.iter().map(|batch| batch.bytes).sum());
        let entry = propose(&node, batches, permit).await;
        in_flight.push_back((clock::now() + limits::COMMIT_TIMEOUT, entry));
    }
    parts.close();
    waiting.extend(std::iter::from_fn(|| parts.try_recv().ok()));
    for part in waiting {
        if let Part::Batch(batch) = part {
            batch.reply_to.send(Err(Refused::Stopped));
        }
    }
}

/// Waits for `done`, and meanwhile times out entries that were not applied by their deadline.
async fn expiring<T>(in_flight: &mut VecDeque<(Instant, Arc<ProposedEntry>)>, done: impl Future<Output = T>) -> T {
    let mut done = std::pin::pin!(done);
    loop {
        while in_flight.front().is_some_and(|(_, entry)| entry.is_settled()) {
            in_flight.pop_front();
        }
        let Some((until, entry)) = in_flight.front() else { return done.await };
        tokio::select! {
            biased;
            result = &mut done => return result,
            () = clock::sleep_until(*until) => {
                entry.settle(Err(Refused::Unknown(format!("not committed within {:?}", limits::COMMIT_TIMEOUT))));
            }
        }
    }
}

/// Takes batches in order, up to the limits of one entry, and leaves the rest in `waiting`. Each follower may have
/// several batches queued but the local batcher only one, so its reservation goes first in every second entry.
async fn gather(waiting: &mut VecDeque<Part>, own_first: &mut bool) -> Vec<Batch> {
    let own = waiting.iter().position(|part| matches!(part, Part::Reservation(_)));
    if let Some(own) = own {
        if *own_first && let Some(own) = waiting.remove(own) {
            waiting.push_front(own);
        }
        *own_first = !*own_first;
    }
    let (mut commands, mut bytes) = (0, 0);
    let mut batches = Vec::new();
    while let Some(next) = waiting.pop_front() {
        let batch = match next {
            Part::Batch(batch) => Some(batch),
            Part::Reservation(reservation) => {
                let (slot, filled) = oneshot::channel();
                match reservation.send(slot) {
                    Ok(()) => filled.await.ok(),
                    Err(_) => None,
                }
            }
        };
        // The batch is not in the log yet, so it can be dropped if its caller has gone.
        let Some(batch) = batch.filter(|batch| !batch.reply_to.is_closed()) else { continue };
        commands += batch.commands.len();
        bytes += batch.bytes;
        if !batches.is_empty() && (commands > limits::BATCH_COMMANDS || bytes > limits::BATCH_BYTES) {
            waiting.push_front(Part::Batch(batch));
            break;
        }
        batches.push(batch);
    }
    debug_assert!(
        batches.len() <= 1 || batches.iter().map(|batch| batch.bytes).sum::<usize>() <= limits::BATCH_BYTES,
        "only a lone batch may exceed the size limit of an entry"
    );
    batches
}

/// Tracks an entry from its proposal to its result.
struct ProposedEntry(Mutex<State>);

enum State {
    /// On its way to openraft's core, which may already have dropped the responder (`lost`).
    HandedOver { batches: Recipients, lost: bool },
    /// The core has taken it.
    Taken(Recipients),
    /// The result has been delivered.
    Settled,
}

/// Recipients of an entry's result: one for each batch, with the number of its commands.
struct Recipients {
    batches: Vec<(usize, ReplyTo)>,
    permit: OwnedSemaphorePermit,
}

impl ProposedEntry {
    fn new(batches: Recipients) -> Self {
        Self(Mutex::new(State::HandedOver { batches, lost: false }))
    }

    /// Takes the responder's result. `None`, a dropped responder, leaves the outcome unknown, but only if the core had
    /// taken the entry.
    fn on_result(&self, result: Option<ClientWriteResult<TypeConfig>>) {
        let outcome = match result {
            Some(result) => from_openraft(result),
            None => {
                if let State::HandedOver { lost, .. } = &mut *self.0.lock() {
                    *lost = true;
                    return;
                }
                no_result()
            }
        };
        self.settle(outcome);
    }

    /// Records whether openraft's core accepted the entry.
    fn handed_over(&self, taken: bool) {
        if !taken {
            return self.settle(Err(Refused::Stopped));
        }
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, State::Settled) {
            State::HandedOver { batches, lost: true } => {
                drop(state);
                batches.deliver(no_result());
            }
            State::HandedOver { batches, lost: false } | State::Taken(batches) => *state = State::Taken(batches),
            State::Settled => (),
        }
    }

    fn is_settled(&self) -> bool {
        matches!(*self.0.lock(), State::Settled)
    }

    /// Delivers the result to the batches. Only the first result counts.
    fn settle(&self, outcome: BatchResult) {
        let before = std::mem::replace(&mut *self.0.lock(), State::Settled);
        if let State::HandedOver { batches, .. } | State::Taken(batches) = before {
            batches.deliver(outcome);
        }
    }
}

fn no_result() -> BatchResult {
    Err(Refused::Unknown("raft stopped before it responded".to_owned()))
}

impl Recipients {
    fn deliver(self, outcome: BatchResult) {
        let Self { batches, permit } = self;
        drop(permit); // the next entry need not wait until every caller is notified
        let outcomes = divide(outcome, batches.iter().map(|(count, _)| *count));
        for ((_, reply_to), outcome) in batches.into_iter().zip(outcomes) {
            reply_to.send(outcome);
        }
    }
}

/// Proposes batches as one entry.
async fn propose(node: &Node, batches: Vec<Batch>, permit: OwnedSemaphorePermit) -> Arc<ProposedEntry> {
    let mut commands = Vec::with_capacity(batches.iter().map(|batch| batch.commands.len()).sum());
    let mut recipients = Recipients { batches: Vec::with_capacity(batches.len()), permit };
    for batch in batches {
        recipients.batches.push((batch.commands.len(), batch.reply_to));
        commands.extend(batch.commands);
    }
    let entry = Arc::new(ProposedEntry::new(recipients));
    let settling = Arc::clone(&entry);
    let responder = Responder::new(move |result| settling.on_result(result));
    let handed = node.raft.client_write_ff(wire::encode_batch(commands), Some(responder)).await;
    entry.handed_over(handed.is_ok());
    entry
}

/// Converts the result of an openraft write.
fn from_openraft(result: ClientWriteResult<TypeConfig>) -> BatchResult {
    match result {
        Ok(response) => Ok(response.data.0),
        Err(ClientWriteError::ForwardToLeader(forward)) => Err(not_leader(&forward)),
        Err(error) => Err(Refused::Unknown(error.to_string())),
    }
}

/// Splits the result of an entry into one result for each batch. An entry has one reply per command. With any other
/// count the replies cannot be attributed, and the outcome is unknown.
fn divide(outcome: BatchResult, counts: impl Iterator<Item = usize> + Clone) -> Vec<BatchResult> {
    let expected: usize = counts.clone().sum();
    let refused = match outcome {
        Ok(replies) if replies.len() == expected => {
            let mut replies = replies.into_iter();
            return counts.map(|count| Ok(replies.by_ref().take(count).collect())).collect();
        }
        Ok(replies) => Refused::Unknown(format!("{} replies to {expected} commands", replies.len())),
        Err(refused) => refused,
    };
    counts.map(|_| Err(refused.clone())).collect()
}

impl Node {
    /// Queues a batch for the next entry. It is proposed only if this member is the leader.
    pub async fn submit(&self, batch: Batch) {
        if self.is_stopping() {
            return batch.give_back();
        }
        if let Err(mpsc::error::SendError(Part::Batch(batch))) = self.leading.entries.send(Part::Batch(batch)).await {
            batch.reply_to.send(Err(Refused::Stopped));
        }
    }

    /// Like [`Node::submit`], and waits for the result.
    pub async fn propose_as_leader(&self, commands: Vec<Bytes>) -> BatchResult {
        let (reply, outcome) = oneshot::channel();
        self.submit(Batch::new(commands, ReplyTo::Task(reply))).await;
        outcome.await.unwrap_or_else(|_| no_result())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    fn reply(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn each_batch_gets_replies_of_its_own_commands() {
        let replies = Ok(vec![reply("a"), reply("b"), reply("c")]);
        let divided = divide(replies, [1, 0, 2].into_iter());
        assert_eq!(divided, [Ok(vec![reply("a")]), Ok(vec![]), Ok(vec![reply("b"), reply("c")])]);
    }

    #[test]
    fn rejection_and_wrong_reply_count_are_reported_to_all_batches() {
        let overloaded = divide(Err(Refused::NotLeader(Some(2))), [1, 1].into_iter());
        assert_eq!(overloaded, [Err(Refused::NotLeader(Some(2))), Err(Refused::NotLeader(Some(2)))]);
        let unknown = Err(Refused::Unknown("1 replies to 2 commands".to_owned()));
        assert_eq!(divide(Ok(vec![reply("a")]), [1, 1].into_iter()), [unknown.clone(), unknown]);
    }

    fn entry_of(batches: Vec<(usize, ReplyTo)>) -> Arc<ProposedEntry> {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a permit");
        Arc::new(ProposedEntry::new(Recipients { batches, permit }))
    }

    #[test]
    fn first_outcome_wins_and_dropped_responder_settles_entry() {
        let (sender, mut first) = oneshot::channel();
        let slot = Arc::new(Mutex::new(None));
        let tell = Arc::clone(&slot);
        let second = ReplyTo::Callback(Box::new(move |outcome| *tell.lock() = Some(outcome)));
        let entry = entry_of(vec![(1, ReplyTo::Task(sender)), (1, second)]);
        entry.settle(Ok(vec![reply("a"), reply("b")]));
        entry.settle(Err(Refused::Stopped));
        assert_eq!(first.try_recv(), Ok(Ok(vec![reply("a")])));
        assert_eq!(slot.lock().take(), Some(Ok(vec![reply("b")])));

        // The core drops a responder that it never took, one that it had taken, and one that it takes this moment.
        for (taken, dropped_first) in [(false, true), (true, false), (true, true)] {
            let (sender, mut lost) = oneshot::channel();
            let entry = entry_of(vec![(1, ReplyTo::Task(sender))]);
            let settling = Arc::clone(&entry);
            let responder = Responder::new(move |result| settling.on_result(result));
            if dropped_first {
                drop(responder);
                assert!(!entry.is_settled());
                entry.handed_over(taken);
            } else {
                entry.handed_over(taken);
                assert!(!entry.is_settled());
                drop(responder);
            }
            match lost.try_recv() {
                Ok(Err(Refused::Unknown(_))) => assert!(taken),
                Ok(Err(Refused::Stopped)) => assert!(!taken),
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unapplied_entry_times_out_while_later_entries_stay_in_flight() {
        let (sender, late) = oneshot::channel();
        let (gone, _) = oneshot::channel();
        let (settled, entry) = (entry_of(vec![(1, ReplyTo::Task(gone))]), entry_of(vec![(1, ReplyTo::Task(sender))]));
        settled.settle(Ok(vec![reply("a")]));
        let began = clock::now();
        let mut in_flight: VecDeque<_> =
            [settled, entry].map(|entry| (clock::now() + limits::COMMIT_TIMEOUT, entry)).into();
        expiring(&mut in_flight, clock::sleep(limits::COMMIT_TIMEOUT * 2)).await;
        assert_eq!((in_flight.len(), began.elapsed()), (0, limits::COMMIT_TIMEOUT * 2));
        assert!(matches!(late.await, Ok(Err(Refused::Unknown(reason))) if reason.starts_with("not committed within")));
    }

    fn batch(commands: usize) -> (Part, oneshot::Receiver<BatchResult>) {
        let (outcome, listener) = oneshot::channel();
        (Part::Batch(Batch::new(vec![reply("x"); commands], ReplyTo::Task(outcome))), listener)
    }

    fn counts(batches: &[Batch]) -> Vec<usize> {
        batches.iter().map(|batch| batch.commands.len()).collect()
    }

    #[tokio::test]
    async fn entry_takes_whole_batches_up_to_limits_and_skips_cancelled_ones() {
        let (parts, _listening): (Vec<_>, Vec<_>) =
            [1, limits::BATCH_COMMANDS - 2, 2, 3].map(batch).into_iter().unzip();
        let mut waiting: VecDeque<_> = parts.into();
        waiting.push_back(batch(4).0);
        assert_eq!(counts(&gather(&mut waiting, &mut true).await), [1, limits::BATCH_COMMANDS - 2]);
        assert_eq!(counts(&gather(&mut waiting, &mut true).await), [2, 3]);
        assert!(waiting.is_empty());
    }

    #[tokio::test]
    async fn reservation_is_filled_at_entry_creation_and_goes_first_in_alternate_entries() {
        let (leading, mut queue, _) = crate::leading::channels();
        let mut own_first = true;
        let mut waiting = VecDeque::new();
        let mut listening = Vec::new();
        drop(leading.reserve().await); // given up
        for want in [[limits::BATCH_COMMANDS - 1], [limits::BATCH_COMMANDS]] {
            let (other, listener) = batch(limits::BATCH_COMMANDS);
            listening.push(listener);
            waiting.push_back(other);
            let slot = leading.reserve().await.expect("it runs");
            waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            waiting.retain(|part| !matches!(part, Part::Reservation(reservation) if reservation.is_closed()));
            let (own, listener) = batch(limits::BATCH_COMMANDS - 1);
            listening.push(listener);
            let Part::Batch(own) = own else { unreachable!() };
            let fill = async {
                let _ = slot.await.expect("a slot").send(own);
            };
            let mut gathering = Box::pin(gather(&mut waiting, &mut own_first));
            let batches = tokio::select! {
                batches = &mut gathering => batches,
                () = fill => gathering.await,
            };
            assert_eq!(counts(&batches), want);
        }
    }
}
