//! The client side of the `Exchange` RPC, which multiplexes short requests to one peer over one stream.
//! [`super::client`] builds the requests, and [`crate::server`] serves them.
//!
//! Always holds: a request gets at most one response, and fails once its stream has ended. A request that never reached
//! a stream fails with the connection's error, which shows whether nothing was sent.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::answer::Outcome;
use pintle_proto::raft_v1::ask::Question;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::DELAYS_VOTES_KEY;
use super::connection::Client;
use crate::history::{History, Tag};
use crate::limits;

/// All response messages for one request id.
type Outcomes = Vec<Outcome>;

pub(super) struct Response {
    pub outcomes: Outcomes,
    /// Whether the process that responded [delays its votes](crate::lease).
    pub delays_votes: bool,
}

/// Requests to one peer over one connection.
pub(super) struct Exchange(Arc<Streams>);

struct Streams {
    client: Client,
    history: Arc<History>,
    /// The stream in use; a new one is opened by whoever finds that it has ended.
    open: tokio::sync::Mutex<Option<Arc<Open>>>,
}

impl Exchange {
    pub fn new(client: Client, history: Arc<History>) -> Self {
        Self(Arc::new(Streams { client, history, open: tokio::sync::Mutex::new(None) }))
    }

    /// Whether a request would be sent without opening a stream first.
    pub fn is_open(&self) -> bool {
        self.0.open.try_lock().is_ok_and(|open| open.as_ref().is_some_and(|open| self.0.is_usable(open)))
    }

    /// Sends a request. The caller sets the timeout. `hello` is sent first if a stream has to be opened.
    pub async fn send_request(
        &self,
        hello: impl FnOnce() -> pb::Header,
        request: Question,
    ) -> Result<Response, Status> {
        let open = match self.0.current().await {
            Some(open) => open,
            None => {
                let (streams, hello) = (Arc::clone(&self.0), hello());
                // Open the stream in a separate task, which outlives the request. A peer that takes longer to
                // connect than the request may wait would otherwise never get a stream.
                let opening = tokio::spawn(async move { streams.open(hello).await });
                opening.await.map_err(|_| Status::unavailable("raft is stopping"))??
            }
        };
        let (id, response) = open.expect();
        let _expected = Expected { open: &open, id };
        if open.asks.send(pb::Ask { id, question: Some(request) }).await.is_err() {
            return Err(open.ended());
        }
        let outcomes = response.await.map_err(|_| open.ended())?;
        Ok(Response { outcomes, delays_votes: open.delays_votes })
    }
}

impl Streams {
    async fn current(&self) -> Option<Arc<Open>> {
        self.open.lock().await.clone().filter(|open| self.is_usable(open))
    }

    /// A stream is valid only for the history tag that it was opened with.
    fn is_usable(&self, open: &Open) -> bool {
        !open.is_over() && open.tag == self.history.tag()
    }

    async fn open(&self, hello: pb::Header) -> Result<Arc<Open>, Status> {
        let mut current = self.open.lock().await;
        if let Some(open) = current.as_ref().filter(|open| self.is_usable(open)) {
            return Ok(Arc::clone(open));
        }
        let tag = self.history.tag();
        let (asks, receiver) = mpsc::channel(limits::REQUESTS_IN_FLIGHT);
        let first = pb::Ask { id: 0, question: Some(Question::Hello(hello)) };
        asks.try_send(first).map_err(|_| Status::internal("a new stream is full"))?;
        let responses = self.client.clone().exchange(ReceiverStream::new(receiver)).await?;
        let delays_votes = responses.metadata().contains_key(DELAYS_VOTES_KEY);
        let expected = Arc::new(Mutex::new(Waiting::default()));
        // The task must not hold the sending half: the stream ends once its last user is gone.
        tokio::spawn(listen(responses.into_inner(), Arc::clone(&expected)));
        let open = Arc::new(Open { tag, delays_votes, asks, next: AtomicU64::new(1), expected });
        *current = Some(Arc::clone(&open));
        Ok(open)
    }
}

/// A stream.
struct Open {
    tag: Tag,
    delays_votes: bool,
    asks: mpsc::Sender<pb::Ask>,
    next: AtomicU64,
    expected: Arc<Mutex<Waiting>>,
}

/// Pending requests, with the response messages received so far.
#[derive(Default)]
struct Waiting {
    responses: HashMap<u64, (oneshot::Sender<Outcomes>, Outcomes)>,
    /// Why the stream has ended.
    ended: Option<Status>,
}

impl Open {
    fn is_over(&self) -> bool {
        self.asks.is_closed() || self.expected.lock().ended.is_some()
    }

    fn expect(&self) -> (u64, oneshot::Receiver<Outcomes>) {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        let mut expected = self.expected.lock();
        if expected.ended.is_none() {
            expected.responses.insert(id, (sender, Vec::with_capacity(1)));
        }
        (id, response)
    }

    fn ended(&self) -> Status {
        let lost = || Status::unavailable("the stream to the peer has ended");
        self.expected.lock().ended.clone().unwrap_or_else(lost)
    }
}

/// Dispatches responses until the stream ends.
async fn listen(mut responses: Streaming<pb::Answer>, expected: Arc<Mutex<Waiting>>) {
    let why = loop {
        match responses.message().await {
            Ok(Some(response)) => expected.lock().hand_out(response),
            Ok(None) => break Status::unavailable("the peer ended the stream"),
            Err(status) => break status,
        }
    };
    let mut expected = expected.lock();
    expected.ended = Some(why);
    expected.responses.clear();
}

impl Waiting {
    fn hand_out(&mut self, response: pb::Answer) {
        let Some((_, outcomes)) = self.responses.get_mut(&response.id) else { return };
        outcomes.extend(response.outcome);
        if !response.more
            && let Some((caller, outcomes)) = self.responses.remove(&response.id)
        {
            // The caller may have just given up.
            let _ = caller.send(outcomes);
        }
    }
}

/// Removes a pending request when its caller is dropped.
struct Expected<'a> {
    open: &'a Open,
    id: u64,
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        self.open.expected.lock().responses.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open() -> (Open, mpsc::Receiver<pb::Ask>) {
        let (asks, receiver) = mpsc::channel(1);
        (
            Open { tag: Tag::LEGACY, delays_votes: true, asks, next: AtomicU64::new(1), expected: Arc::default() },
            receiver,
        )
    }

    fn index(id: u64, index: u64, more: bool) -> pb::Answer {
        pb::Answer { id, more, outcome: Some(Outcome::Index(index)) }
    }

    #[test]
    fn responses_reach_their_callers_intact_in_any_order() {
        let (open, _asks) = open();
        let ((first, mut one), (second, mut two)) = (open.expect(), open.expect());
        let hand_out = |response| open.expected.lock().hand_out(response);
        hand_out(index(second, 7, true));
        assert!(two.try_recv().is_err(), "more is to come");
        hand_out(index(first, 1, false));
        hand_out(index(99, 9, false)); // nobody asked
        hand_out(index(second, 8, false));
        assert_eq!(one.try_recv(), Ok(vec![Outcome::Index(1)]));
        assert_eq!(two.try_recv(), Ok(vec![Outcome::Index(7), Outcome::Index(8)]));
        assert!(open.expected.lock().responses.is_empty());
    }

    #[test]
    fn pending_requests_are_dropped_on_cancel_or_stream_end() {
        let (open, asks) = open();
        let (id, _) = open.expect();
        drop(Expected { open: &open, id });
        assert!(open.expected.lock().responses.is_empty() && !open.is_over());
        open.expected.lock().ended = Some(Status::unavailable("gone"));
        let (_, mut response) = open.expect();
        assert!(matches!(response.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
        assert!(open.is_over());
        assert_eq!(open.ended().message(), "gone");
        drop(asks);
    }
}
