//! Node sessions: reverse tunnels through which a server reaches nodes that it cannot dial.
//!
//! An agent dials one server and holds a `Session` call open. For each stream (log, exec, port-forward), the server
//! sends `Open` with a random 64-bit ID, and the agent makes a `Stream` call with that ID. [`Sessions`] tracks this
//! server's agents, and [`directory`] records for the other servers which one holds which node.
//!
//! Invariants: a node acts only as the identity in its certificate. A stream ID works once, and only for its node.
//! Every queue between agent and client is bounded.

pub(crate) mod directory;
pub(crate) mod limits;
pub(crate) mod lost_servers;
pub(crate) mod overload;
mod service;
mod tenant_streams;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::Stream;
use parking_lot::Mutex;
use pintle_base::{clock, rng};
use pintle_proto::node_v1::{Frame, Open, Refused, ServerMessage, server_message};
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

use crate::storage::lister::NODES;
use crate::storage::watch_cache::Cache;
use crate::types::UserInfo;
pub(crate) use service::Service;
pub(crate) use tenant_streams::has_stream_limits;
use tenant_streams::{StreamSlot, TenantStreams, TooManyStreams};

/// Returns the heartbeat timing for the number of nodes in `cache`.
pub(crate) fn pace(cache: &Cache) -> limits::Pace {
    limits::Pace::of(NODES.kind().map_or(0, |nodes| cache.count(nodes)))
}

/// Why no stream to a node could be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("no session of this node here")]
    NoSession,
    #[error("the agent refused: {}", .0.message)]
    Refused(Refused),
    #[error("the agent did not respond in time")]
    Timeout,
    #[error("too many streams to this node")]
    TooMany,
    #[error(transparent)]
    TenantLimit(TooManyStreams),
}

/// A stream between this server and an agent. Ends for the agent when it is dropped.
pub(crate) struct AgentStream {
    pub inbound: Inbound,
    pub outbound: mpsc::Sender<Result<Frame, Status>>,
}

/// The frames from an agent. The stream counts for its tenant as long as it can hold unread ones.
pub(crate) struct Inbound {
    frames: Streaming<Frame>,
    slot: Option<StreamSlot>,
}

impl Inbound {
    pub async fn message(&mut self) -> Result<Option<Frame>, Status> {
        self.frames.message().await
    }
}

impl Stream for Inbound {
    type Item = Result<Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.frames).poll_next(context)
    }
}

/// A message for an agent. Boxed, because a channel allocates room for 32 at a time.
type Queued = Box<ServerMessage>;

/// The result of a pending open.
type Outcome = Result<AgentStream, Refused>;

struct Waiting {
    node: String,
    reply: oneshot::Sender<Outcome>,
}

struct Session {
    /// Tells sessions of the same node apart.
    generation: u64,
    messages: mpsc::Sender<Queued>,
}

/// The agents connected to this server. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Sessions {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    sessions: Mutex<HashMap<String, Session>>,
    waiting: Mutex<HashMap<u64, Waiting>>,
    generations: AtomicU64,
    tenants: TenantStreams,
}

impl Sessions {
    /// Nodes with a session here, in any order.
    pub fn nodes(&self) -> Vec<String> {
        self.inner.sessions.lock().keys().cloned().collect()
    }

    pub fn holds(&self, node: &str) -> bool {
        self.inner.sessions.lock().contains_key(node)
    }

    /// Registers a session, which ends the node's previous one. Returns `None` if there are too many.
    fn enter(&self, node: &str, messages: mpsc::Sender<Queued>) -> Option<u64> {
        let generation = self.inner.generations.fetch_add(1, Ordering::Relaxed) + 1;
        let mut sessions = self.inner.sessions.lock();
        if sessions.len() >= limits::SESSIONS && !sessions.contains_key(node) {
            return None;
        }
        sessions.insert(node.to_owned(), Session { generation, messages });
        Some(generation)
    }

    /// Removes a session if it is still this one. True if it was.
    fn leave(&self, node: &str, generation: u64) -> bool {
        let mut sessions = self.inner.sessions.lock();
        let same = sessions.get(node).is_some_and(|session| session.generation == generation);
        if same {
            sessions.remove(node);
        }
        same
    }

    /// Asks the agent of `node` for a stream on behalf of `user`. `open.stream_id` is set here.
    pub async fn open(&self, user: &UserInfo, node: &str, mut open: Open) -> Result<AgentStream, OpenError> {
        let messages = {
            let sessions = self.inner.sessions.lock();
            sessions.get(node).ok_or(OpenError::NoSession)?.messages.clone()
        };
        let slot = self.inner.tenants.take(user, node).map_err(OpenError::TenantLimit)?;
        let (id, response) = self.expect(node)?;
        let _guard = Forget { sessions: self, id };
        open.stream_id = id;
        let message = ServerMessage { message: Some(server_message::Message::Open(open)) };
        let call = async {
            messages.send(Box::new(message)).await.map_err(|_| OpenError::NoSession)?;
            match response.await {
                Ok(Ok(mut stream)) => {
                    stream.inbound.slot = slot;
                    Ok(stream)
                }
                Ok(Err(refused)) => Err(OpenError::Refused(refused)),
                Err(_) => Err(OpenError::NoSession),
            }
        };
        clock::timeout(limits::OPEN_TIMEOUT, call).await.unwrap_or(Err(OpenError::Timeout))
    }

    fn expect(&self, node: &str) -> Result<(u64, oneshot::Receiver<Outcome>), OpenError> {
        let (reply, response) = oneshot::channel();
        let mut waiting = self.inner.waiting.lock();
        if waiting.values().filter(|one| one.node == node).count() >= limits::OPENING_PER_NODE {
            return Err(OpenError::TooMany);
        }
        let mut id = rng::u64();
        while id == 0 || waiting.contains_key(&id) {
            id = rng::u64();
        }
        waiting.insert(id, Waiting { node: node.to_owned(), reply });
        Ok((id, response))
    }

    /// Takes the pending open with this ID, if it was made for this node.
    fn take_pending(&self, node: &str, id: u64) -> Option<oneshot::Sender<Outcome>> {
        let mut waiting = self.inner.waiting.lock();
        if waiting.get(&id).is_none_or(|one| one.node != node) {
            return None;
        }
        waiting.remove(&id).map(|one| one.reply)
    }
}

/// Removes a pending open on drop, when its caller has stopped waiting.
struct Forget<'a> {
    sessions: &'a Sessions,
    id: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.sessions.inner.waiting.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(sessions: &Sessions, node: &str) -> (u64, mpsc::Receiver<Queued>) {
        let (messages, receiver) = mpsc::channel(4);
        (sessions.enter(node, messages).expect("room"), receiver)
    }

    fn opened(message: Option<Queued>) -> Open {
        match message.expect("message").message {
            Some(server_message::Message::Open(open)) => open,
            other => panic!("unexpected {other:?}"),
        }
    }

    #[tokio::test]
    async fn agent_rejection_reaches_caller() {
        let sessions = Sessions::default();
        let (_, mut agent) = enter(&sessions, "n1");
        let asking = tokio::spawn({
            let sessions = sessions.clone();
            async move { sessions.open(&UserInfo::internal(), "n1", Open::default()).await.map(|_| ()) }
        });
        let id = opened(agent.recv().await).stream_id;
        assert!(sessions.take_pending("n2", id).is_none(), "another node cannot answer");
        let refused = Refused { stream_id: id, http_code: 400, reason: "BadRequest".into(), message: "no".into() };
        sessions.take_pending("n1", id).expect("waiting").send(Err(refused)).ok().expect("listening");
        assert!(matches!(asking.await.expect("task"), Err(OpenError::Refused(refused)) if refused.http_code == 400));
        assert!(sessions.take_pending("n1", id).is_none(), "an id works once");
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_agent_times_out_without_leaking_state() {
        let sessions = Sessions::default();
        let (_, _agent) = enter(&sessions, "n1");
        assert!(matches!(sessions.open(&UserInfo::internal(), "n1", Open::default()).await, Err(OpenError::Timeout)));
        assert!(sessions.inner.waiting.lock().is_empty());
        assert!(matches!(sessions.open(&UserInfo::internal(), "n2", Open::default()).await, Err(OpenError::NoSession)));
    }

    #[test]
    fn new_session_replaces_old_and_old_cannot_remove_it() {
        let sessions = Sessions::default();
        let (first, _a) = enter(&sessions, "n1");
        let (second, _b) = enter(&sessions, "n1");
        assert!(!sessions.leave("n1", first));
        assert_eq!(sessions.nodes(), ["n1"]);
        assert!(sessions.leave("n1", second));
        assert!(sessions.nodes().is_empty());
    }
}
