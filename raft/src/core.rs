//! The types openraft is parametrised with. Terms are plain numbers (`leader_id_std`), entries carry encoded batches.

use std::fmt;

use bytes::Bytes;
use openraft::OptionalSend;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::machine::{LogId, Peer};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig {}

/// Written out, because openraft's macro does not allow a custom responder.
impl openraft::RaftTypeConfig for TypeConfig {
    type D = Batch;
    type R = Replies;
    type NodeId = u64;
    type Node = Record;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Record>;
    type Payload = openraft::EntryPayload<Batch, Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = Responder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Callback for the result of a write. It runs on the thread that produces the result, normally the apply thread, and
/// gets `None` if there will be no result.
pub(crate) struct Responder<T> {
    callback: Option<Box<dyn FnOnce(Option<T>) + Send>>,
    committed: Option<oneshot::Sender<LogId>>,
}

impl<T> Responder<T> {
    /// `callback` must not block.
    pub fn new(callback: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        Self { callback: Some(Box::new(callback)), committed: None }
    }

    /// Reports the entry's commit, and ignores its result.
    pub fn for_commit(committed: oneshot::Sender<LogId>) -> Self {
        Self { callback: None, committed: Some(committed) }
    }

    fn complete(&mut self, result: Option<T>) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl<T: OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T> for Responder<T> {
    fn on_commit(&mut self, id: RaftLogId) {
        if let Some(committed) = self.committed.take() {
            // The proposer may have timed out.
            let _ = committed.send(log_id(id));
        }
    }

    fn on_complete(mut self, result: T) {
        self.complete(Some(result));
    }
}

impl<T> Drop for Responder<T> {
    fn drop(&mut self) {
        self.complete(None);
    }
}

pub(crate) type Entry = EntryOf<TypeConfig>;
pub(crate) type RaftLogId = LogIdOf<TypeConfig>;
pub(crate) type Vote = VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Record>;
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// A member's record in the membership, stored under its id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub name: String,
    pub peer_addr: String,
    pub client_addr: String,
    pub api_addr: String,
}

impl Record {
    pub fn peer(&self, id: u64) -> Peer {
        let Self { name, peer_addr, client_addr, api_addr } = self.clone();
        Peer { id, name, peer_addr, client_addr, api_addr }
    }
}

impl From<Peer> for Record {
    fn from(peer: Peer) -> Self {
        let Peer { id: _, name, peer_addr, client_addr, api_addr } = peer;
        Self { name, peer_addr, client_addr, api_addr }
    }
}

/// The commands of one entry: an encoded `pintle.raft.v1.Batch`. Cloning shares the bytes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch(pub Bytes);

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The replies to a batch's commands, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replies(pub Vec<Bytes>);

/// Converts a log id to openraft's type.
pub(crate) fn raft_log_id(id: LogId) -> RaftLogId {
    RaftLogId::new_term_index(id.term, id.index)
}

/// Converts a log id from openraft's type.
pub(crate) fn log_id(id: RaftLogId) -> LogId {
    LogId { term: id.leader_id.term, index: id.index }
}

/// The index after `id`: 0 if there is none.
pub(crate) fn next_index(id: Option<RaftLogId>) -> u64 {
    id.map_or(0, |id| id.index.saturating_add(1))
}
