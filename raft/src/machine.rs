//! The log as the rest of the system sees it: positions, committed entries, members, and the state machine that applies
//! entries. Plain data and one trait; nothing of openraft.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

/// Position of a log entry. Ordered by term, then index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

impl std::fmt::Display for LogId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// Content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Written by every new leader, and before a change of the voters.
    Blank,
    /// In the order they were proposed. Never empty.
    Commands(Vec<Bytes>),
    /// Opaque; to be kept with the data and returned by [`StateMachine::applied`].
    Membership(Bytes),
}

/// An entry that a quorum has on stable storage, and this member too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub log_id: LogId,
    pub payload: Payload,
}

/// Position that the state machine has recorded together with its data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last entry applied; `None` before the first.
    pub log_id: Option<LogId>,
    /// Bytes of the last [`Payload::Membership`] applied; empty before the first.
    pub membership: Bytes,
}

/// See [`StateMachine::flusher`]. Blocks.
pub type Flusher = Arc<dyn Fn() + Send + Sync>;

/// Serves a [call to the leader](crate::Handle::call_leader), given the leader's term. `None` fails the call.
pub type LeaderHandler = Arc<dyn Fn(u64, Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

/// See [`StateMachine::watched`]. Must not block: Raft's thread calls it for every response to a leader.
pub type Watched = Arc<dyn Fn() -> bool + Send + Sync>;

/// Internal. Gets the bytes that a verification has just read. It may sleep, or end the verification with an error.
#[doc(hidden)]
pub type Pace<'a> = dyn FnMut(usize) -> io::Result<()> + 'a;

/// Internal. See [`StateMachine::verifier`]. Blocks.
#[doc(hidden)]
pub type Verifier = fn(&Path, &mut Pace<'_>) -> io::Result<()>;

/// Applies committed entries. Called from one thread of its own, in log order, without gaps.
///
/// Any `Err` stops the process (I4): the caller never retries.
pub trait StateMachine: Send + 'static {
    /// Position recorded with the data, as it would be found after a restart if everything were flushed now.
    fn applied(&self) -> io::Result<Applied>;

    /// Applies one entry in one atomic write that includes its log id and, for a membership, its bytes (I5).
    ///
    /// Returns one reply for each command, in order; none for other payloads.
    fn apply(&mut self, entry: Committed) -> io::Result<Vec<Bytes>>;

    /// Internal. Applies at least the first of `entries`, and perhaps some that follow it, in one atomic write. The
    /// state and the replies must be those of applying them one by one, because each member makes its own batches.
    ///
    /// Returns the replies of each entry that it has applied.
    #[doc(hidden)]
    fn apply_batch(&mut self, entries: &[Committed]) -> io::Result<Vec<Vec<Bytes>>> {
        entries.first().map(|entry| self.apply(entry.clone())).into_iter().collect()
    }

    /// Returns once all applied entries would survive a crash.
    fn flush(&mut self) -> io::Result<()>;

    /// Returns a function that flushes concurrently with applying. It runs before a checkpoint, which blocks applying
    /// and then has only the most recent entries left to flush. This method is called once, and the function reports no
    /// result.
    fn flusher(&self) -> Option<Flusher> {
        None
    }

    /// Returns a function that reports whether this member has watchers. The leader sends such a member the commit
    /// index at once, at the cost of an extra message. Other members get it a moment later, with the next entry if
    /// there is one. This method is called once.
    fn watched(&self) -> Option<Watched> {
        None
    }

    /// Internal. Returns a function that verifies the checksums of the checkpoint in a directory, without changing it.
    /// It reports damage as [`io::ErrorKind::InvalidData`]. This method is called once.
    #[doc(hidden)]
    fn verifier(&self) -> Option<Verifier> {
        None
    }

    /// Writes a consistent copy of everything into the empty directory `dir`, of hard links where possible.
    ///
    /// Files whose names end in `.sst` or `.blob` must never be written to again: copies of the directory share them.
    fn checkpoint(&mut self, dir: &Path) -> io::Result<()>;

    /// Replaces the whole state by the checkpoint in `dir`, atomically: after a crash it is the old or the new one.
    ///
    /// `dir` is the callee's: it may be moved away. It is on the file system of [`crate::Options::data_dir`].
    fn install(&mut self, dir: &Path) -> io::Result<()>;
}

/// A member as recorded in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Never reused, also after the member was removed.
    pub id: u64,
    pub name: String,
    /// `host:port` of the peer transport; several, with commas between them, are tried at once. The host must be in the
    /// member's certificate.
    pub peer_addr: String,
    /// Address for etcd clients.
    pub client_addr: String,
    /// Address of the Kubernetes API.
    pub api_addr: String,
}

/// Whether an address is in both lists, each written as in [`Peer::peer_addr`].
pub fn share_address(one: &str, other: &str) -> bool {
    one.split(',').any(|address| other.split(',').any(|other| address == other))
}
