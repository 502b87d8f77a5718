//! The store's interface to consensus: proposals, ReadIndex and membership. [`pintle_raft::Handle`] implements it;
//! tests use an in-memory queue.
//!
//! Raft's errors and statuses are translated here. The other direction, the state machine that Raft drives, is in
//! [`crate::machine`].

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use pintle_raft::{ChangeError, Handle, Lane, LeaderCallError, LeaderHandler, Peer, ProposeError, ReadError, Role};

/// Why a command got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposeFailure {
    /// The command is certainly not in the log, and may be sent again.
    NotSent,
    Overloaded,
    TooLarge,
    /// The command may have been applied, or may still be.
    Unknown,
    /// The command was applied, but its reply is too large for the leader to send to this member.
    ReplyTooLarge,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFailure {
    /// No leader confirmed the read in time. Reading changes nothing, so it may be tried again.
    Unconfirmed,
    Stopped,
}

/// Role and progress of this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub term: u64,
    pub leader: Option<u64>,
    pub leading: bool,
    pub learner: bool,
    /// Index of the last entry in the log, the last one committed and the last one applied.
    pub last_log: u64,
    pub committed: u64,
    pub applied: u64,
}

/// A member of the cluster, as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub name: String,
    /// `host:port`; several are separated by commas.
    pub peer_addr: String,
    pub client_addr: String,
    pub api_addr: String,
    pub learner: bool,
    /// URLs that the member published of itself.
    pub client_urls: Vec<String>,
}

/// A change of the membership or of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemberChange {
    /// Adds a learner.
    Add {
        id: u64,
        peer_addr: String,
    },
    /// Changes the recorded address.
    Move {
        id: u64,
        peer_addr: String,
    },
    Promote(u64),
    Remove(u64),
    MoveLeader(u64),
}

/// Why a membership change was not made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangeFailure {
    /// No leader was found; nothing changed.
    NotMade,
    Refused(String),
    /// Too few voters are alive: the change would have cost the quorum. Nothing changed.
    Unhealthy,
    Unknown,
    Stopped,
}

pub(crate) trait Consensus: Send + Sync + 'static {
    fn propose(&self, lane: Lane, command: Bytes) -> BoxFuture<'_, Result<Bytes, ProposeFailure>>;
    /// Returns once this member has applied everything that was committed at the time of the call.
    fn read_index(&self) -> BoxFuture<'_, Result<(), ReadFailure>>;
    /// Calls the leader's handler once, without a log entry.
    fn call_leader(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, LeaderCallError>>;
    /// Sets the handler, which runs as soon as a call arrives at a member that believes that it leads.
    fn serve_leader_calls(&self, handler: LeaderHandler);
    /// Confirms that this member still leads in `term`. Returns the commands that a linearizable read
    /// must see and that may not be applied here yet.
    fn confirm_term(&self, term: u64) -> BoxFuture<'_, Result<Vec<Bytes>, LeaderCallError>>;
    /// Commits one batch in `term`, in which this member leads, without waiting for any apply.
    fn commit_ahead(&self, term: u64, commands: Vec<Bytes>) -> BoxFuture<'_, Result<(), LeaderCallError>>;
    /// Whether every member, asked now, runs a release that knows lease windows.
    fn all_members_know_windows(&self) -> BoxFuture<'_, bool>;
    /// Whether members may run a release that knows neither lease windows nor imports.
    fn admits_legacy_releases(&self) -> bool;
    fn standing(&self) -> Standing;
    /// Like [`Self::standing`], but the indexes may be slightly stale. It is cheap, because every request needs role,
    /// term and leader.
    fn published(&self) -> Standing {
        self.standing()
    }
    /// The duration of a recent log sync, or of the one in progress if that is longer. Zero without a log on disk.
    fn sync_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// Whether damage was found in this member's files.
    fn is_damaged(&self) -> bool {
        false
    }
    fn members(&self) -> Vec<Member>;
    fn change(&self, change: MemberChange) -> BoxFuture<'_, Result<(), ChangeFailure>>;
    /// Requests a Raft snapshot soon, to free the disk space that only the previous snapshot holds.
    fn snapshot(&self);
}

impl Consensus for Handle {
    fn propose(&self, lane: Lane, command: Bytes) -> BoxFuture<'_, Result<Bytes, ProposeFailure>> {
        async move { Self::propose_in(self, lane, command).await.map_err(|error| propose_failure(&error)) }.boxed()
    }

    fn read_index(&self) -> BoxFuture<'_, Result<(), ReadFailure>> {
        async move { Self::read_index(self).await.map(drop).map_err(|error| read_failure(&error)) }.boxed()
    }

    fn call_leader(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, LeaderCallError>> {
        Self::call_leader(self, request).boxed()
    }

    fn serve_leader_calls(&self, handler: LeaderHandler) {
        self.serve_unconfirmed_calls(handler);
    }

    fn confirm_term(&self, term: u64) -> BoxFuture<'_, Result<Vec<Bytes>, LeaderCallError>> {
        Self::confirm_term(self, term).boxed()
    }

    fn commit_ahead(&self, term: u64, commands: Vec<Bytes>) -> BoxFuture<'_, Result<(), LeaderCallError>> {
        Self::commit_ahead(self, term, commands).boxed()
    }

    fn all_members_know_windows(&self) -> BoxFuture<'_, bool> {
        // Windows and calls to the leader came with the same release.
        self.all_members_serve_calls().boxed()
    }

    fn admits_legacy_releases(&self) -> bool {
        Self::admits_legacy_releases(self)
    }

    fn standing(&self) -> Standing {
        standing(&self.status())
    }

    fn members(&self) -> Vec<Member> {
        let status = self.status();
        status
            .peers
            .iter()
            .map(|member| Member {
                id: member.peer.id,
                name: member.peer.name.clone(),
                peer_addr: member.peer.peer_addr.clone(),
                client_addr: member.peer.client_addr.clone(),
                api_addr: member.peer.api_addr.clone(),
                learner: !member.voter,
                client_urls: Vec::new(),
            })
            .collect()
    }

    fn published(&self) -> Standing {
        self.with_status(standing)
    }

    fn sync_time(&self) -> std::time::Duration {
        Self::sync_time(self)
    }

    fn is_damaged(&self) -> bool {
        self.damage().borrow().is_some()
    }

    fn snapshot(&self) {
        Self::snapshot(self);
    }

    fn change(&self, change: MemberChange) -> BoxFuture<'_, Result<(), ChangeFailure>> {
        async move {
            let changed = match change {
                MemberChange::Add { id, peer_addr } => {
                    self.add_learner(Peer { id, peer_addr, ..Peer::default() }).await
                }
                MemberChange::Move { id, peer_addr } => {
                    let known = self.status().peer(id).cloned().unwrap_or_default();
                    self.update(Peer { id, peer_addr, ..known }).await
                }
                MemberChange::Promote(id) => self.promote(id).await,
                MemberChange::Remove(id) => self.remove(id).await,
                MemberChange::MoveLeader(to) => self.transfer_leader(Some(to)).await,
            };
            changed.map_err(|error| match error {
                ChangeError::NoLeader => ChangeFailure::NotMade,
                ChangeError::Refused(reason) => ChangeFailure::Refused(reason),
                ChangeError::Unhealthy(_) => ChangeFailure::Unhealthy,
                ChangeError::Stopped => ChangeFailure::Stopped,
                ChangeError::Unknown(_) => ChangeFailure::Unknown,
            })
        }
        .boxed()
    }
}

pub(crate) fn standing(status: &pintle_raft::Status) -> Standing {
    Standing {
        term: status.term,
        leader: status.leader,
        // A leader that lost its quorum names no leader, and must stop acting as one.
        leading: matches!(status.role, Role::Leader) && status.leader == Some(status.id),
        learner: matches!(status.role, Role::Learner),
        last_log: status.last_log,
        committed: status.committed,
        applied: status.applied,
    }
}

fn propose_failure(error: &ProposeError) -> ProposeFailure {
    match error {
        ProposeError::NoLeader => ProposeFailure::NotSent,
        ProposeError::Overloaded => ProposeFailure::Overloaded,
        ProposeError::TooLarge { .. } => ProposeFailure::TooLarge,
        ProposeError::Stopped => ProposeFailure::Stopped,
        ProposeError::Unknown { .. } => ProposeFailure::Unknown,
        ProposeError::ReplyTooLarge => ProposeFailure::ReplyTooLarge,
    }
}

fn read_failure(error: &ReadError) -> ReadFailure {
    match error {
        ReadError::Stopped => ReadFailure::Stopped,
        ReadError::NoLeader | ReadError::Overloaded => ReadFailure::Unconfirmed,
    }
}
