//! Calls to the state machine's owner on the leader that need no log entry, such as lease renewals. Their bytes are
//! opaque here (I1).
//!
//! There are two kinds of handler. The ordinary one sees the state as a linearizable read would. An *unconfirmed* one
//! runs as soon as a call arrives, and uses [`Node::confirm_term`] itself, so that a slow apply need not delay it.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::join_all;
use openraft::EntryPayload;
use pintle_base::clock;
use tokio::sync::oneshot;

use crate::core::Responder;
use crate::history::Tag;
use crate::node::Node;
use crate::refusal::{Refused, refused};
use crate::{limits, wire};

/// Why a call to the leader has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaderCallError {
    #[error("the cluster may have members of a release without calls to the leader")]
    Unsupported,
    /// The handler may have run.
    #[error("no leader responded")]
    Unavailable,
}

impl Node {
    /// Whether releases up to `db24b0b` can be members of this cluster.
    pub fn admits_legacy_releases(&self) -> bool {
        self.history() == Tag::LEGACY && !self.is_upgraded.load(Ordering::Acquire)
    }

    /// Makes one attempt. Use inside Raft's runtime only, unless this member leads.
    pub async fn call_leader(&self, leader: u64, request: Bytes) -> Result<Bytes, LeaderCallError> {
        let call = async {
            if leader == self.me().id {
                return self.serve_leader_call(request).await;
            }
            let link = self.link(leader).ok_or(Refused::NotLeader(None))?;
            match link.call_leader(request).await {
                Ok(response) => response.refusal.map_or(Ok(response.body), |refusal| Err(refused(refusal))),
                Err(status) if status.code() == tonic::Code::Unimplemented => Err(Refused::Invalid(String::new())),
                Err(status) => Err(Refused::Unknown(status.message().to_owned())),
            }
        };
        let result = tokio::select! {
            biased;
            result = call => result,
            // A partitioned or paused leader does not respond.
            () = self.loses(leader) => Err(Refused::NotLeader(None)),
        };
        result.map_err(|refused| match refused {
            Refused::Invalid(_) => LeaderCallError::Unsupported,
            _ => LeaderCallError::Unavailable,
        })
    }

    pub async fn serve_leader_call(&self, request: Bytes) -> Result<Bytes, Refused> {
        let term = self.led_term().ok_or(Refused::NotLeader(None))?;
        let handler = match self.unconfirmed_handler.get() {
            Some(handler) => handler,
            None if self.admits_legacy_releases() => {
                return Err(Refused::Invalid("the upgrade is not confirmed".to_owned()));
            }
            None => {
                let handler = self.leader_handler.get().ok_or(Refused::NotLeader(None))?;
                let index = self.read_index_in_term(term).await?;
                self.applied_or_stopped(index).await?;
                handler
            }
        };
        handler(term, request).await.ok_or_else(|| Refused::Unknown("the call failed on the leader".to_owned()))
    }

    /// Confirms that this member leads in `term`, by its [lease](crate::lease) or with a quorum. Every command that a
    /// linearizable read must see has then been applied here, or is in the result.
    pub async fn confirm_term(&self, term: u64) -> Result<Vec<Bytes>, Refused> {
        let index = if self.holds_lease(term) {
            self.exposed_index(term).await?
        } else {
            self.read_index_in_term(term).await?
        };

        let is_slow = clock::timeout(limits::LEADER_CALL_APPLY_WAIT, self.applying.reached(index)).await.is_err();
        if is_slow && let Some(commands) = self.unapplied_commands(index) {
            return Ok(commands);
        }
        self.applied_or_stopped(index).await?;
        Ok(Vec::new())
    }

    /// Commits one entry in `term`. Unlike a proposal, it waits neither for its own apply nor for that of the entry before.
    pub async fn commit_ahead(&self, term: u64, commands: Vec<Bytes>) -> Result<(), Refused> {
        self.wait_until_applied_enough().await;
        let is_handing_over = self.proposing.available_permits() == 0;
        if is_handing_over || !self.leads() || self.led_term() != Some(term) {
            return Err(Refused::NotLeader(None));
        }

        let (sender, committed) = oneshot::channel();
        let responder = Responder::for_commit(sender);
        self.raft.client_write_ff(wire::encode_batch(commands), Some(responder)).await.map_err(|_| Refused::Stopped)?;
        match clock::timeout(limits::COMMIT_TIMEOUT, committed).await {
            Ok(Ok(id)) if id.term == term => Ok(()),
            _ => Err(Refused::Unknown(format!("not committed in term {term}"))),
        }
    }

    /// Whether every other member, asked now, runs a release that has calls to the leader. Use inside Raft's runtime
    /// only.
    pub async fn all_members_serve_calls(&self) -> bool {
        let membership = self.membership();
        // A member whose removal is not committed can still be elected.
        if membership.log_id().as_ref().is_some_and(|id| id.index > self.applying.last()) {
            return false;
        }

        let others: Vec<u64> = membership.nodes().map(|(id, _)| *id).filter(|id| *id != self.me().id).collect();
        let probes: Vec<_> = others.into_iter().map(|id| self.member_serves_calls(id)).collect();
        !join_all(probes).await.contains(&false)
    }

    /// A follower responds with a refusal, whereas an older release fails the call as unimplemented.
    async fn member_serves_calls(&self, id: u64) -> bool {
        let Some(link) = self.link(id) else { return false };
        matches!(clock::timeout(limits::RELEASE_PROBE_TIMEOUT, link.call_leader(Bytes::new())).await, Ok(Ok(_)))
    }

    /// The caller has seen this member lead in `term`.
    async fn read_index_in_term(&self, term: u64) -> Result<u64, Refused> {
        let index = self.read_index_as_leader().await?;
        // The confirmation lies between two readings of the same term, so it was for that term.
        if self.led_term() == Some(term) { Ok(index) } else { Err(Refused::NotLeader(None)) }
    }

    async fn applied_or_stopped(&self, index: u64) -> Result<(), Refused> {
        self.stop.run_until_cancelled(self.applying.reached(index)).await.ok_or(Refused::Stopped)
    }

    /// The commands up to the committed `index` that are not applied yet; `None` unless all of them are in memory.
    fn unapplied_commands(&self, index: u64) -> Option<Vec<Bytes>> {
        let from = self.applying.next();
        let to = index + 1;
        let entries = self.open_log()?.entries_in_memory(from, to);
        if entries.len() as u64 != to.saturating_sub(from) {
            return None;
        }

        let mut commands = Vec::new();
        for entry in &entries {
            if let EntryPayload::Normal(batch) = &entry.payload {
                commands.extend(wire::decode_batch(batch).ok()?);
            }
        }
        Some(commands)
    }
}
