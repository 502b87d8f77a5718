//! Membership, leadership and alarms of the cluster.

use pintle_base::clock;
use pintle_proto::etcdserverpb::AlarmResponse;
use pintle_proto::store_v1::{Alarm, MemberAttributes, SetAlarm};
use pintle_raft::share_address;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::audit::describe_member;
use crate::command::Operation;
use crate::consensus::{ChangeFailure, Member, MemberChange};
use crate::error::StoreError;
use crate::limits;
use crate::options::StoreOptions;
use crate::store::Store;

impl Store {
    /// The members of the cluster, ordered by id.
    pub fn members(&self) -> Vec<Member> {
        let mut members = self.shared().consensus().map(|consensus| consensus.members()).unwrap_or_default();
        members.sort_by_key(|member| member.id);
        for member in &mut members {
            let said = self.shared().cluster_info.member(member.id).unwrap_or_default();
            member.client_urls = said.client_urls;
            if !said.name.is_empty() {
                member.name = said.name;
            }
        }
        members
    }

    /// Adds a member by its peer URLs; it is started afterwards. A voting member joins as a learner and is promoted
    /// once it has caught up, so that adding one never costs the quorum.
    pub async fn add_member(&self, peer_urls: &[String], learner: bool) -> Result<Member, StoreError> {
        if !self.options().members_by_url {
            let reason = "add a server with `pintle token create --server` and `pintle install --join`".to_owned();
            return Err(StoreError::Refused { reason });
        }
        let peer_addr = peer_addresses(peer_urls)?;
        self.may_administer().await?;
        let members = self.members();
        if members.iter().any(|member| share_address(&member.peer_addr, &peer_addr)) {
            return Err(StoreError::PeerUrlExists);
        }
        let cluster_info = &self.shared().cluster_info;
        let only_learn =
            members.iter().filter(|member| member.learner && !cluster_info.is_expected_to_vote(member.id)).count();
        let learning = members.iter().filter(|member| member.learner).count();
        if (learner && only_learn >= self.options().max_learners) || learning >= limits::LEARNERS {
            return Err(StoreError::TooManyLearners);
        }
        let id = member_id(peer_urls);
        if !learner {
            self.propose(Operation::ExpectVoter(id), None).await?;
        }
        self.change(MemberChange::Add { id, peer_addr }).await?;
        self.member(id)
    }

    /// Changes the recorded peer URLs of a member.
    pub async fn update_member(&self, id: u64, peer_urls: &[String]) -> Result<(), StoreError> {
        let peer_addr = peer_addresses(peer_urls)?;
        self.may_administer().await?;
        self.member(id)?;
        if self.members().iter().any(|member| member.id != id && share_address(&member.peer_addr, &peer_addr)) {
            return Err(StoreError::PeerUrlExists);
        }
        self.change(MemberChange::Move { id, peer_addr }).await
    }

    /// Promotes a learner to a voter.
    pub async fn promote(&self, id: u64) -> Result<(), StoreError> {
        self.may_administer().await?;
        let member = self.member(id)?;
        if !member.learner {
            return Err(StoreError::NotLearner);
        }
        self.change(MemberChange::Promote(id)).await.map_err(|error| match error {
            StoreError::Refused { .. } => StoreError::LearnerNotReady,
            error => error,
        })?;
        self.metrics().counters.promoted.inc();
        Ok(())
    }

    /// Removes a member for good.
    pub async fn remove_member(&self, id: u64) -> Result<(), StoreError> {
        self.may_administer().await?;
        self.member(id)?;
        self.change(MemberChange::Remove(id)).await
    }

    /// Hands the leadership from this member to another voter.
    pub async fn move_leader(&self, to: u64) -> Result<(), StoreError> {
        if !self.standing().leading {
            return Err(StoreError::NotLeader);
        }
        let votes = self.members().iter().any(|member| member.id == to && !member.learner);
        if !votes {
            return Err(StoreError::BadLeaderTransferee);
        }
        self.change(MemberChange::MoveLeader(to)).await
    }

    fn member(&self, id: u64) -> Result<Member, StoreError> {
        self.members().into_iter().find(|member| member.id == id).ok_or(StoreError::MemberNotFound)
    }

    async fn change(&self, change: MemberChange) -> Result<(), StoreError> {
        let entry = self.audit(|| describe_member(&change));
        let changed = self.try_to_change(change).await;
        if let Some(mut entry) = entry {
            match &changed {
                Ok(()) => entry.done(self.revision(), None),
                Err(error) => entry.failed(error),
            }
        }
        changed
    }

    async fn try_to_change(&self, change: MemberChange) -> Result<(), StoreError> {
        let consensus = self.shared().consensus()?;
        match clock::timeout(self.shared().options.request_timeout, consensus.change(change)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(ChangeFailure::NotMade)) => Err(StoreError::NoLeader),
            Ok(Err(ChangeFailure::Refused(reason))) => Err(StoreError::Refused { reason }),
            Ok(Err(ChangeFailure::Unhealthy)) => Err(StoreError::Unhealthy),
            Ok(Err(ChangeFailure::Stopped)) => Err(StoreError::Stopped),
            Ok(Err(ChangeFailure::Unknown)) | Err(_) => Err(StoreError::Unknown),
        }
    }

    /// Activates or disarms an alarm of a member. The response lists it if it is active now, or was until this call.
    pub async fn set_alarm(&self, member: u64, kind: i32, active: bool) -> Result<AlarmResponse, StoreError> {
        let set = SetAlarm { alarm: Some(Alarm { member, kind }), active };
        let (mut response, revision): (AlarmResponse, _) = self.write(Operation::SetAlarm(set), None).await?;
        response.header = self.header(revision);
        Ok(response)
    }

    /// All raised alarms.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.shared().cluster_info.alarms()
    }

    /// Name and client URLs of this member.
    pub(crate) fn attributes(&self) -> MemberAttributes {
        let StoreOptions { member_id, client_urls, name, .. } = &self.shared().options;
        MemberAttributes { id: *member_id, client_urls: client_urls.clone(), name: name.clone() }
    }

    /// Publishes this member's name and client URLs to the others.
    pub(crate) async fn publish(&self) -> Result<(), StoreError> {
        let attributes = self.attributes();
        self.propose(Operation::Publish(attributes), None).await.map(drop)
    }
}

/// The addresses of a member's peer URLs, as they are recorded.
fn peer_addresses(urls: &[String]) -> Result<String, StoreError> {
    if urls.is_empty() || urls.len() > limits::PEER_URLS {
        return Err(StoreError::BadMemberUrls);
    }
    let addresses: Result<Vec<&str>, StoreError> = urls.iter().map(|url| peer_address(url)).collect();
    Ok(addresses?.join(","))
}

fn peer_address(url: &str) -> Result<&str, StoreError> {
    let address = url.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme)).map(|(_, rest)| rest);
    let address = address.ok_or(StoreError::BadMemberUrls)?.trim_end_matches('/');
    let (host, port) = address.rsplit_once(':').ok_or(StoreError::BadMemberUrls)?;
    if host.is_empty() || host.contains(['/', ',']) || port.parse::<u16>().is_err() {
        return Err(StoreError::BadMemberUrls);
    }
    Ok(address)
}

/// The id of an added member, made as etcd makes it: with the time, so that a URL used again gets another id.
fn member_id(urls: &[String]) -> u64 {
    let text = format!("{}{}", urls.concat(), clock::unix_millis());
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes());
    digest.as_ref().first_chunk::<8>().map_or(1, |first| u64::from_be_bytes(*first)).max(1)
}
