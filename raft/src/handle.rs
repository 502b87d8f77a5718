//! [`Handle`], through which the rest of the process uses the running member.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::describe::Description;
use crate::fatal::StopReason;
use crate::leader_call::LeaderCallError;
#[cfg(doc)]
use crate::limits;
use crate::machine::{LeaderHandler, Peer};
use crate::members::{Change, ChangeError, change};
use crate::node::Node;
use crate::propose::Proposals;
use crate::read::{ReadError, Reads};
use crate::refusal::ProposeError;
use crate::status::{PeerStatus, Status};
use crate::transport::peer_policy::PeerPolicy;
use crate::waiting::Lane;

/// This process's member of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub(crate) node: Arc<Node>,
    pub(crate) proposals: Proposals,
    pub(crate) reads: Reads,
    pub(crate) runtime: tokio::runtime::Handle,
    /// Tells the main task to tear down.
    pub(crate) halt: CancellationToken,
    /// True once every thread has ended.
    pub(crate) closed: watch::Receiver<bool>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("raft::Handle").field("id", &self.node.me().id).finish_non_exhaustive()
    }
}

impl Handle {
    /// Proposes `command`, waits until it is committed and applied, and returns the state machine's reply.
    ///
    /// Works on every member: followers forward to the leader. Commands of many callers share log entries. Waits up to
    /// [`limits::LEADER_WAIT`] for a leader. If the returned future is dropped, the command may still be committed.
    ///
    /// # Errors
    /// [`ProposeError::Unknown`] means that the command may be committed, and [`ProposeError::ReplyTooLarge`] that it
    /// was applied. All others mean that nothing was proposed.
    pub async fn propose(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        self.propose_in(Lane::Flow(0), command).await
    }

    /// Like [`Handle::propose`]. `lane` sets the command's priority and fair share when more is waiting than fits one
    /// batch.
    pub async fn propose_in(&self, lane: Lane, command: Bytes) -> Result<Bytes, ProposeError> {
        self.proposals.propose(command, lane).await
    }

    /// ReadIndex: waits until this member has applied everything that was committed before the call, and returns that
    /// index.
    ///
    /// A read of the state machine after that is linearizable.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        match self.node.applied_read_index_of_sole_voter() {
            Some(index) => Ok(index),
            None => self.reads.read_index().await,
        }
    }

    /// Calls the leader's handler once, without a log entry. The handler sees the state as a linearizable read would.
    ///
    /// # Errors
    /// No leader is known, it fails, or the cluster admits legacy releases.
    pub async fn call_leader(&self, request: Bytes) -> Result<Bytes, LeaderCallError> {
        let leader = self.node.leader().ok_or(LeaderCallError::Unavailable)?;
        if leader == self.node.me().id {
            return self.node.call_leader(leader, request).await;
        }
        let node = Arc::clone(&self.node);
        // In Raft's runtime, which drives the connections.
        let call = self.runtime.spawn(async move { node.call_leader(leader, request).await });
        call.await.unwrap_or(Err(LeaderCallError::Unavailable))
    }

    /// Sets the handler of [`Handle::call_leader`] for the times when this member leads. Only the first one counts.
    pub fn serve_leader_calls(&self, handler: LeaderHandler) {
        self.node.leader_handler.get_or_init(|| handler);
    }

    /// Internal. Like [`Handle::serve_leader_calls`], but the handler runs as soon as a call arrives, also if the cluster
    /// admits legacy releases. It must use [`Handle::confirm_term`] before it promises anything, and must tolerate the
    /// empty request of [`Handle::all_members_serve_calls`].
    #[doc(hidden)]
    pub fn serve_unconfirmed_calls(&self, handler: LeaderHandler) {
        self.node.unconfirmed_handler.get_or_init(|| handler);
    }

    /// Internal. Confirms that this member still leads in `term`, without waiting for a slow apply.
    /// Returns the commands that a linearizable read must see and that may not be applied here yet.
    #[doc(hidden)]
    pub async fn confirm_term(&self, term: u64) -> Result<Vec<Bytes>, LeaderCallError> {
        self.node.confirm_term(term).await.map_err(|_| LeaderCallError::Unavailable)
    }

    /// Internal. Commits `commands` as one entry of `term`, in which this member leads, even while applying is blocked.
    /// It bypasses batching and its limits: make one call at a time, with at most one batch. After an error, the outcome
    /// is unknown.
    #[doc(hidden)]
    pub async fn commit_ahead(&self, term: u64, commands: Vec<Bytes>) -> Result<(), LeaderCallError> {
        self.node.commit_ahead(term, commands).await.map_err(|_| LeaderCallError::Unavailable)
    }

    /// Internal. Judges all connections to the peer port by `policy`, and closes the open ones whose access has changed.
    #[doc(hidden)]
    pub fn set_peer_policy(&self, policy: PeerPolicy) {
        self.node.peer_policy.send_replace(Some(policy));
    }

    /// Internal. Sends further requests over new connections, which present this member's current certificate. Requests
    /// that are under way finish on the old ones.
    #[doc(hidden)]
    pub fn reconnect_peers(&self) {
        let _runtime = self.runtime.enter();
        for (id, record) in self.node.membership().nodes() {
            self.node.links.reconnect(*id, record);
        }
    }

    /// Internal. Whether every other member, asked now, runs a release that has calls to the leader.
    #[doc(hidden)]
    pub async fn all_members_serve_calls(&self) -> bool {
        let node = Arc::clone(&self.node);
        // In Raft's runtime, which drives the connections.
        self.runtime.spawn(async move { node.all_members_serve_calls().await }).await.unwrap_or(false)
    }

    /// Borrows the last published status. Role, term and leader are current; the indexes may be older.
    pub fn with_status<T>(&self, look: impl FnOnce(&Status) -> T) -> T {
        look(&self.node.status.borrow())
    }

    /// Returns the current status.
    pub fn status(&self) -> Status {
        self.node.current()
    }

    /// Subscribes to the status. Role, term, leader and members are published at once, the indexes periodically.
    pub fn status_watch(&self) -> watch::Receiver<Status> {
        self.node.watch()
    }

    /// Internal. How long a sync of this member's log takes at present, including one that is in progress.
    #[doc(hidden)]
    pub fn sync_time(&self) -> std::time::Duration {
        self.node.sync_time()
    }

    /// Internal. The members that this one cannot reach, each with the cause.
    #[doc(hidden)]
    pub fn peer_problems(&self) -> Vec<(u64, String)> {
        let others = self.node.other_members().into_iter();
        others.filter_map(|id| Some((id, self.node.links.newest(id)?.problem()?))).collect()
    }

    /// The cluster as this member sees it now.
    pub fn description(&self) -> Description {
        Description::of(&self.node)
    }

    /// Whether the cluster was founded by a release without history ids, which can then still be a member.
    pub fn has_legacy_history(&self) -> bool {
        self.node.history() == crate::history::Tag::LEGACY
    }

    /// Makes releases up to `db24b0b` refuse this member's directory. Blocks.
    ///
    /// # Errors
    /// A file system error, or the member is still joining.
    pub fn refuse_legacy_releases(&self) -> std::io::Result<()> {
        if self.status().joining {
            return Err(std::io::Error::other("this member is still joining"));
        }
        crate::identity::mark_upgraded(&self.node.data_dir)?;
        self.node.is_upgraded.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether releases up to `db24b0b` can still be members, so that nothing may be used that they do not know.
    pub fn admits_legacy_releases(&self) -> bool {
        self.node.admits_legacy_releases()
    }

    /// The id of the cluster's history, which every restore changes; 0 for a legacy history. It is final after the first
    /// linearizable read.
    pub fn history_id(&self) -> u64 {
        self.node.history().id
    }

    /// Internal. Bounds the milliseconds by which the leader's wall clock is ahead of this machine's. `None` if no leader
    /// responds.
    #[doc(hidden)]
    pub async fn leader_clock_offset(&self) -> Option<RangeInclusive<i64>> {
        let leader = self.node.leader()?;
        if leader == self.node.me().id {
            return Some(0..=0);
        }

        let node = Arc::clone(&self.node);
        // In Raft's runtime, which drives the connections.
        let probe = self.runtime.spawn(async move {
            let link = node.link(leader)?;
            link.clock_offset().await.ok()
        });
        probe.await.ok().flatten()
    }

    /// The newest view of the cluster among this member and the others that respond. It may be uncommitted.
    pub async fn newest_description(&self) -> Description {
        let node = Arc::clone(&self.node);
        // In Raft's runtime, which drives the connections.
        let newest = self.runtime.spawn(async move { Description::newest(&node).await });
        newest.await.unwrap_or_else(|_| self.description())
    }

    /// The members and their addresses, by id; the founders before the log names any.
    pub fn members(&self) -> Vec<PeerStatus> {
        let known = Arc::clone(&self.node.status.borrow().peers);
        if !known.is_empty() {
            return known.to_vec();
        }
        self.node.founders.iter().map(|(id, record)| PeerStatus { peer: record.peer(*id), voter: true }).collect()
    }

    /// Transfers leadership to a voter; by default to the most up-to-date one. Returns once that member is known to
    /// lead. A voter that does not respond is refused, and the leader stays.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<(), ChangeError> {
        self.change(Change::TransferLeader(to)).await
    }

    /// Adds a member that receives the log and does not vote. Does nothing if it is one already.
    pub async fn add_learner(&self, peer: Peer) -> Result<(), ChangeError> {
        self.change(Change::AddLearner(peer)).await
    }

    /// Promotes a learner to a voter. Refused while it lags by more than [`limits::PROMOTE_LAG`] entries.
    pub async fn promote(&self, id: u64) -> Result<(), ChangeError> {
        self.change(Change::Promote(id)).await
    }

    /// Updates the name or the addresses of a member.
    pub async fn update(&self, peer: Peer) -> Result<(), ChangeError> {
        self.change(Change::Update(peer)).await
    }

    /// Removes a member. Its id must never be used again.
    pub async fn remove(&self, id: u64) -> Result<(), ChangeError> {
        self.change(Change::Remove(id)).await
    }

    async fn change(&self, requested: Change) -> Result<(), ChangeError> {
        let node = Arc::clone(&self.node);
        // In Raft's runtime, which drives the connections.
        self.runtime.spawn(async move { change(&node, requested).await }).await.map_err(|_| ChangeError::Stopped)?
    }

    /// Makes a snapshot soon, as if one were due.
    pub fn snapshot(&self) {
        self.node.applying.snapshot_due.notify_one();
    }

    /// Internal. Waits until this member's Raft has stopped, and says why. Except after a shutdown the process must end
    /// (I4, I6).
    #[doc(hidden)]
    pub async fn stop_reason(&self) -> StopReason {
        self.node.fatal.wait().await
    }

    /// Transfers leadership if this member leads, makes everything durable and stops. Returns when all threads have
    /// ended.
    pub async fn shutdown(&self) {
        let others = self.node.current().voters().any(|peer| peer.id != self.node.me().id);
        if !self.halt.is_cancelled() && others && self.node.leader() == Some(self.node.me().id) {
            let node = Arc::clone(&self.node);
            // In Raft's runtime, which drives the connections.
            if let Ok(Err(refused)) = self.runtime.spawn(async move { node.transfer(None).await }).await {
                tracing::warn!(?refused, "stopping without handing leadership over");
            }
        }
        self.stop_at_once().await;
    }

    /// Stops without a leadership transfer. To the other members this looks like a crash.
    pub async fn stop_at_once(&self) {
        self.halt.cancel();
        self.closed().await;
    }

    /// Waits until all threads have ended.
    pub(crate) async fn closed(&self) {
        let mut closed = self.closed.clone();
        // An error means that the threads are gone, too.
        let _ = closed.wait_for(|closed| *closed).await;
    }
}
