//! Calls to the state machine's owner on the leader that need no log entry, such as lease renewals. Their bytes are
//! opaque here (I1).
//!
//! Always holds: the handler runs only after a quorum has confirmed, since the call arrived, that its member leads in
//! the given term, and after that member has applied everything that was committed before.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::history::Tag;
use crate::node::Node;
use crate::refusal::{Refused, refused};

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
        if self.admits_legacy_releases() {
            return Err(Refused::Invalid("the upgrade is not confirmed".to_owned()));
        }
        let (Some(term), Some(handler)) = (self.led_term(), self.leader_handler.get()) else {
            return Err(Refused::NotLeader(None));
        };
        let index = self.read_index_as_leader().await?;
        // The confirmation lies between two readings of the same term, so it was for that term.
        if self.led_term() != Some(term) {
            return Err(Refused::NotLeader(None));
        }
        tokio::select! {
            biased;
            () = self.applying.reached(index) => (),
            () = self.stop.cancelled() => return Err(Refused::Stopped),
        }
        handler(term, request).await.ok_or_else(|| Refused::Unknown("the call failed on the leader".to_owned()))
    }
}
