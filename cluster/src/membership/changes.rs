//! Adds and removes servers on request.

use std::time::Duration;

use jiff::Timestamp;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_base::{clock, rng};
use pintle_common::admin_api::{ClusterStatus, JoinRequest, JoinResponse, MemberStatus};
use pintle_common::config::MemberConfig;
use pintle_raft::{ChangeError, PeerStatus};

use super::plan;
use crate::bundle::Bundle;
use crate::coordinator::Coordinator;
use crate::errors::{conflict, internal, no_quorum};
use crate::upgrade;

const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

impl Coordinator {
    /// Hands out the cluster's keys, and adds the server of the request as a learner. `collect` reads this server's
    /// bundle, and `check` refuses a member whose addresses do not fit the cluster's networks.
    pub async fn join(
        &self,
        user: &UserInfo,
        request: JoinRequest,
        collect: impl Fn() -> anyhow::Result<Bundle>,
        check: impl FnOnce(&MemberConfig) -> anyhow::Result<()>,
    ) -> Result<JoinResponse<Bundle>, Status> {
        plan::check_clock(request.time, Timestamp::now())?;
        // Collect the bundle first, so that no member is added that cannot get its files.
        let mut bundle = collect().map_err(internal)?;
        let mut members = self.current_members().await?;
        tracing::info!(to = user.name, "handing out the keys of the cluster, for a join");
        if let Some(member) = request.member {
            if member.witness {
                upgrade::plan::require_confirmed(&self.parts.shared.view(), "a witness")?;
            }
            plan::check_name(&member.name)?;
            check(&member).map_err(|error| Status::bad_request(format!("{error:#}")))?;
            let member = plan::admit(&members, member, rng::u64())?;
            self.parts.raft.add_learner(member.to_peer()).await.map_err(|error| refused(&error, &member.name))?;
            tracing::info!(
                name = member.name,
                peer = member.peer,
                by = user.name,
                "added a server, which does not vote yet"
            );
            members = self.current_members().await?;
            // A rotation waits for the new member only from now on.
            bundle = collect().map_err(internal)?;
        }
        Ok(JoinResponse {
            bundle,
            members: members.iter().map(|member| MemberConfig::from_peer(&member.peer)).collect(),
        })
    }

    pub async fn remove_member(&self, name: &str) -> Result<ClusterStatus, Status> {
        let members = self.current_members().await?;
        let member = plan::removable(&members, name)?;
        let mut status = self.status().await;
        // This may be the removed server, which receives no further changes.
        status.members.retain(|status| status.member.name != name);
        self.publish_remaining(&status.members).await;
        self.parts.raft.remove(member.id).await.map_err(|error| refused(&error, name))?;
        tracing::info!(name, "removed a server");
        Ok(status)
    }

    /// The agents of a removed server see no later change, so they must learn the remaining servers before. A failure
    /// does not stop the removal, which may be what repairs the cluster.
    async fn publish_remaining(&self, remaining: &[MemberStatus]) {
        let serves = |status: &&MemberStatus| status.voter && !status.member.witness && status.revision.is_some();
        let ids: Vec<u64> = remaining.iter().filter(serves).map(|status| status.member.id).collect();
        let error = match clock::timeout(PUBLISH_TIMEOUT, self.api.publish_servers(&ids)).await {
            Ok(Ok(())) => return,
            Ok(Err(status)) => status.message,
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(error, "the Service kubernetes may lack new servers; agents cannot fail over to those");
    }

    async fn current_members(&self) -> Result<Vec<PeerStatus>, Status> {
        self.parts.store.read_barrier().await.map_err(no_quorum)?;
        // The published status may be a moment behind the log.
        let status = self.parts.raft.status();
        let votes = |id| status.voters().any(|voter| voter.id == id);
        let members = self.parts.raft.description().members.into_iter();
        Ok(members.map(|peer| PeerStatus { voter: votes(peer.id), peer }).collect())
    }
}

fn refused(error: &ChangeError, name: &str) -> Status {
    match error {
        ChangeError::Refused(why) => conflict(format!("{name}: {why}")),
        ChangeError::Unhealthy(why) => conflict(format!(
            "without {name} the cluster would have no quorum: {why}; remove a server that is down first"
        )),
        ChangeError::Unknown(_) => Status::service_unavailable(format!("{error}; run this command again")),
        ChangeError::NoLeader | ChangeError::Stopped => no_quorum(error),
    }
}
