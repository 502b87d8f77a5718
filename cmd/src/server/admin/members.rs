//! Adds and removes servers, and changes the settings that they share.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pintle_api::names;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_base::{clock, rng};
use pintle_cluster::bundle::Bundle;
use pintle_cluster::errors::{conflict, internal, no_quorum, not_found};
use pintle_cluster::upgrade;
use pintle_cluster::view::SETTINGS;
use pintle_common::admin_api::{ClusterStatus, JoinRequest, JoinResponse, MemberStatus};
use pintle_common::config::MemberConfig;
use pintle_raft::{ChangeError, PeerStatus};

use super::Routes;
use crate::bundle;
use crate::server::config::SHARED_SETTINGS;
use crate::server::{ServerConfig, check};

/// Certificates are backdated by an hour; tokens and leases tolerate less.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
/// Each one costs the leader a stream of the log, or a snapshot.
const MAX_LEARNERS: usize = 4;
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

impl Routes {
    pub(super) async fn join(
        &self,
        user: &UserInfo,
        is_admin: bool,
        request: JoinRequest,
    ) -> Result<JoinResponse<Bundle>, Status> {
        if !is_admin {
            self.check_token(user, &request.proof).await?;
        }
        let skew = request.time.duration_since(Timestamp::now());
        if skew.abs() > MAX_CLOCK_SKEW {
            let (minutes, side) = (skew.abs().as_mins(), if skew.is_negative() { "behind" } else { "ahead of" });
            return Err(conflict(format!(
                "this machine's clock is {minutes} minutes {side} the server's; set both right"
            )));
        }
        // Collect the bundle first, so that no member is added that cannot get its files.
        let mut bundle = bundle::collect(&self.config).map_err(internal)?;
        let mut members = self.current_members().await?;
        tracing::info!(to = user.name, "handing out the keys of the cluster, for a join");
        if let Some(member) = request.member {
            if member.witness {
                upgrade::plan::require_confirmed(&self.parts().shared.view(), "a witness")?;
            }
            let member = admit(&self.config, &members, member)?;
            self.parts().raft.add_learner(member.to_peer()).await.map_err(|error| refused(&error, &member.name))?;
            tracing::info!(
                name = member.name,
                peer = member.peer,
                by = user.name,
                "added a server, which does not vote yet"
            );
            members = self.current_members().await?;
            // A rotation waits for the new member only from now on.
            bundle = bundle::collect(&self.config).map_err(internal)?;
        }
        Ok(JoinResponse {
            bundle,
            members: members.iter().map(|member| MemberConfig::from_peer(&member.peer)).collect(),
        })
    }

    pub(super) async fn remove_member(&self, name: &str) -> Result<ClusterStatus, Status> {
        let members = self.current_members().await?;
        let Some(member) = members.iter().find(|member| member.peer.name == name) else {
            return Err(not_found(format!("the cluster has no server {name:?}; see `pintle member list`")));
        };
        if !members.iter().any(|other| other != member && other.voter && !other.peer.api_addr.is_empty()) {
            return Err(conflict(format!("{name} is the last server with an API; add another one first")));
        }
        let mut status = self.coordinator.status().await;
        // This may be the removed server, which receives no further changes.
        status.members.retain(|status| status.member.name != name);
        self.publish_remaining(&status.members).await;
        self.parts().raft.remove(member.peer.id).await.map_err(|error| refused(&error, name))?;
        tracing::info!(name, "removed a server");
        Ok(status)
    }

    /// The agents of a removed server see no later change, so they must learn the remaining servers before. A failure
    /// does not stop the removal, which may be what repairs the cluster.
    async fn publish_remaining(&self, remaining: &[MemberStatus]) {
        let serves = |status: &&MemberStatus| status.voter && !status.member.witness && status.revision.is_some();
        let ids: Vec<u64> = remaining.iter().filter(serves).map(|status| status.member.id).collect();
        let error = match clock::timeout(PUBLISH_TIMEOUT, self.coordinator.api.publish_servers(&ids)).await {
            Ok(Ok(())) => return,
            Ok(Err(status)) => status.message,
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(error, "the Service kubernetes may lack new servers; agents cannot fail over to those");
    }

    pub(super) async fn change_settings(
        &self,
        changes: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Status> {
        if let Some(key) = changes.keys().find(|key| !SHARED_SETTINGS.contains(&key.as_str())) {
            return Err(Status::bad_request(format!("{key:?} is not one of {}", SHARED_SETTINGS.join(", "))));
        }
        let mut changed = serde_json::to_value(&*self.config).map_err(Status::internal)?;
        let stored = self.parts().shared.view().settings.clone().into_iter();
        for (key, value) in stored.filter(|(key, _)| SHARED_SETTINGS.contains(&key.as_str())).chain(changes.clone()) {
            changed[key] = value.into();
        }
        let changed: ServerConfig = serde_json::from_value(changed).map_err(Status::internal)?;
        check::strictly(&changed).map_err(|error| Status::bad_request(format!("{error:#}")))?;
        for (key, value) in changed.shared_settings().into_iter().filter(|(key, _)| changes.contains_key(key)) {
            self.parts().shared.put(&format!("{SETTINGS}{key}"), value).await.map_err(no_quorum)?;
        }
        Ok(self.parts().shared.view().settings.clone())
    }

    async fn current_members(&self) -> Result<Vec<PeerStatus>, Status> {
        self.parts().store.read_barrier().await.map_err(no_quorum)?;
        // The published status may be a moment behind the log.
        let status = self.parts().raft.status();
        let votes = |id| status.voters().any(|voter| voter.id == id);
        let members = self.parts().raft.description().members.into_iter();
        Ok(members.map(|peer| PeerStatus { voter: votes(peer.id), peer }).collect())
    }
}

/// The member to add for `new`, with its id. A join that is repeated gets the id of its first attempt.
fn admit(config: &ServerConfig, members: &[PeerStatus], mut new: MemberConfig) -> Result<MemberConfig, Status> {
    let name = new.name.clone();
    if let Some(why) = names::dns_subdomain(&name.to_lowercase()).first() {
        return Err(Status::bad_request(format!("server name {name:?}: {why}")));
    }
    check::new_member(config, &new).map_err(|error| Status::bad_request(format!("{error:#}")))?;
    for PeerStatus { peer, voter } in members {
        let known = MemberConfig::from_peer(peer);
        new.id = known.id;
        let (other, remove) = (&known.name, format!("pintle member remove {}", known.name));
        if known == new && !voter {
            return Ok(known);
        } else if known.name == name {
            return Err(conflict(format!(
                "the cluster has a server {name} already, at {}; choose another --name, or to replace it run `{remove}`",
                known.peer
            )));
        } else if let Some(address) = known.addresses().find(|address| new.addresses().any(|own| own == *address)) {
            return Err(conflict(format!("server {other} has the address {address}; to replace it, run `{remove}`")));
        }
    }
    if members.iter().filter(|member| !member.voter).count() >= MAX_LEARNERS {
        return Err(conflict(format!(
            "{MAX_LEARNERS} servers are still joining; start or remove them: pintle member list"
        )));
    }
    // Random, since an id must never be used again; below 2^53 for programs that read JSON numbers as floats.
    Ok(MemberConfig { id: (1 << 32) + rng::below(1 << 52), ..new })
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

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, ip: &str) -> MemberConfig {
        let [api, client, peer] = [6443, 2379, 2380].map(|port| format!("{ip}:{port}"));
        MemberConfig { name: name.to_owned(), id: name.len() as u64, api, client, peer, witness: false }
    }

    #[test]
    fn a_join_takes_over_no_name_or_address_and_can_be_repeated() {
        let (voter, learner) = (member("a", "10.0.0.1"), member("bb", "10.0.0.2"));
        let members = [(&voter, true), (&learner, false)].map(|(it, voter)| PeerStatus { peer: it.to_peer(), voter });
        let config = ServerConfig { name: "a".to_owned(), members: vec![voter], ..ServerConfig::default() };
        let admit = |name, ip| admit(&config, &members, MemberConfig { id: 7, ..member(name, ip) });
        assert_eq!(admit("bb", "10.0.0.2").expect("repeated"), learner);
        assert!(admit("c", "10.0.0.3").expect("new").id >= 1 << 32);
        for (name, ip, want) in [
            ("a", "10.0.0.1", "has a server a already"),
            ("bb", "10.0.0.3", "has a server bb already"),
            ("c", "10.0.0.2", "server bb has the address"),
            ("c", "10.96.0.7", "has an address in service-cidr"),
            ("c", "host", "write its IP address"),
            ("c d", "10.0.0.3", "server name"),
        ] {
            let refusal = admit(name, ip).expect_err(want).message;
            assert!(refusal.contains(want), "{refusal}");
        }
    }
}
