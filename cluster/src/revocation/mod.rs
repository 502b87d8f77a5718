//! Revokes the credentials of users, nodes, servers and join tokens (ADR 79).
//!
//! A revocation is a name and a time in the store. Every port refuses the credentials that were issued to that name up
//! to that time, and closes their connections.
//!
//! Invariant: the revocation is stored before any object is deleted for it, because an admission webhook or a
//! finalizer of the revoked user could block those steps.

mod limits;
pub mod nodes;
pub mod plan;
pub mod servers;

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_base::clock;
use pintle_raft::PeerStatus;
use serde_json::Value;

use crate::coordinator::Coordinator;
use crate::errors::no_quorum;
use crate::upgrade;
use crate::view::REVOKED;

impl Coordinator {
    /// Revokes what was issued to `name` until now, or until `known_issue` if another server's clock is ahead.
    pub async fn revoke(&self, name: &str, known_issue: Option<u64>) -> Result<(), Status> {
        let view = self.parts.shared.current().await.map_err(no_quorum)?;
        upgrade::plan::require_confirmed(&view, "a revocation")?;

        let until = plan::revoked_until(clock::unix_millis(), view.policy.revoked.get(name).copied(), known_issue);
        self.parts.shared.put(&format!("{REVOKED}{name}"), until.to_string()).await.map_err(no_quorum)?;
        tracing::info!(name, "revoked credentials");
        Ok(())
    }

    /// Backs up the revocations, and waits until the other servers have them. Returns the servers that may not
    /// enforce them.
    pub async fn confirm_revocations(&self) -> Vec<String> {
        // Tokens and CSRs record whole seconds, so a new one from this second would count as revoked.
        let next_second = clock::sleep(Duration::from_millis(1000 - clock::unix_millis() % 1000));

        let view = self.parts.shared.view();
        let revision = view.revision;
        let raft = self.parts.raft.status();
        let others = raft.peers.iter().filter(|member| member.peer.id != raft.id);
        let lagging = join_all(others.map(async |member| {
            let applied = clock::timeout(limits::CONFIRMATION_TIMEOUT, self.wait_for_revision(member, revision)).await;
            let is_outdated =
                view.servers.get(&member.peer.id).is_some_and(|record| !plan::enforces_revocations(record));
            (applied.is_err() || is_outdated).then(|| member.peer.name.clone())
        }));

        let (lagging, (), ()) = tokio::join!(lagging, self.parts.backups.save_revocation(), next_second);
        lagging.into_iter().flatten().collect()
    }

    async fn wait_for_revision(&self, member: &PeerStatus, revision: i64) {
        loop {
            let status = self.parts.identity.member_status(&member.peer.client_addr).await;
            let header = status.and_then(|status| status.header);
            if header.is_some_and(|header| header.member_id == member.peer.id && header.revision >= revision) {
                return;
            }
            clock::sleep(limits::CONFIRMATION_INTERVAL).await;
        }
    }

    /// Deletes an object as the server. One that is already gone is no error.
    pub async fn ensure_deleted(&self, path: &str) -> Result<(), Status> {
        match self.call(&UserInfo::internal(), Method::DELETE, path, &Value::Null).await {
            Err(status) if status.code != 404 => Err(status),
            _ => Ok(()),
        }
    }
}

/// The error for a step that has failed after the revocation of `name`.
pub fn unfinished(name: &str, cause: &Status) -> Status {
    Status::service_unavailable(format!(
        "the credentials of {name} are revoked, but cleaning up failed: {}; run this command again",
        cause.message
    ))
}
