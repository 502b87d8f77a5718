//! Errors of proposals, reads and membership changes: [`ProposeError`] for callers, and [`Refused`] between members.

use openraft::errors::ForwardToLeader;
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::refusal::Reason;

use crate::core::TypeConfig;
use crate::limits;
use crate::transport::was_not_sent;

/// Why a command has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was proposed.
    #[error("command of {bytes} bytes, at most {limit} are allowed", limit = limits::COMMAND_BYTES)]
    TooLarge { bytes: usize },
    /// Nothing was proposed; too much is waiting.
    #[error("too many proposals are waiting")]
    Overloaded,
    /// Nothing was proposed; no leader was found in time.
    #[error("no leader")]
    NoLeader,
    /// Nothing was proposed; this member is stopping.
    #[error("raft has stopped")]
    Stopped,
    /// The command was applied; the leader could not pass its reply on.
    #[error("applied, but its reply exceeds {limit} bytes", limit = limits::REPLY_BYTES)]
    ReplyTooLarge,
    /// The command may have been committed, or may yet be.
    #[error("outcome unknown: {reason}")]
    Unknown { reason: String },
}

impl ProposeError {
    /// True only if nothing can have been written, so sending it again is safe.
    pub fn is_safe_to_retry(&self) -> bool {
        !matches!(self, Self::Unknown { .. } | Self::ReplyTooLarge)
    }
}

/// Why a member did not carry out a request meant for the leader. It is also sent over the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// Nothing was done. Holds the current leader, if it is known.
    NotLeader(Option<u64>),
    Overloaded,
    /// Nothing was done and nothing will be for the same request.
    Invalid(String),
    /// Nothing was done: the quorum would have been lost.
    Unhealthy(String),
    /// Nothing was done; the member is stopping.
    Stopped,
    Unknown(String),
}

/// Writes a refusal as a message.
pub(crate) fn refusal(refused: &Refused) -> pb::Refusal {
    let (reason, leader, message) = match refused {
        Refused::NotLeader(leader) => (Reason::NotLeader, leader.unwrap_or(0), String::new()),
        Refused::Overloaded => (Reason::Overloaded, 0, String::new()),
        Refused::Invalid(message) => (Reason::Invalid, 0, message.clone()),
        Refused::Unhealthy(message) => (Reason::Unhealthy, 0, message.clone()),
        Refused::Stopped => (Reason::NotLeader, 0, String::new()),
        Refused::Unknown(message) => (Reason::OutcomeUnknown, 0, message.clone()),
    };
    pb::Refusal { reason: reason.into(), leader, message }
}

/// Reads a peer's refusal. An unknown one leaves the outcome open.
pub(crate) fn refused(refusal: pb::Refusal) -> Refused {
    match refusal.reason() {
        Reason::NotLeader => Refused::NotLeader((refusal.leader != 0).then_some(refusal.leader)),
        Reason::Overloaded => Refused::Overloaded,
        Reason::Invalid => Refused::Invalid(refusal.message),
        Reason::Unhealthy => Refused::Unhealthy(refusal.message),
        Reason::OutcomeUnknown | Reason::Unspecified => Refused::Unknown(refusal.message),
    }
}

/// Reads a failed call to a peer.
pub(crate) fn failed(status: &tonic::Status) -> Refused {
    if was_not_sent(status) { Refused::NotLeader(None) } else { Refused::Unknown(status.message().to_owned()) }
}

/// Converts openraft's `ForwardToLeader`. A leader that names itself has only lost contact with its quorum.
pub(crate) fn not_leader(forward: &ForwardToLeader<TypeConfig>) -> Refused {
    Refused::NotLeader(forward.leader_id)
}
