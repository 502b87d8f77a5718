//! Membership changes. The leader executes them, and leadership transfers; other members forward them to it.
//!
//! openraft changes the voters one at a time (Raft thesis, section 4.1), so the old and the new configuration can
//! never decide independently. A new member starts as a learner, which counts in no quorum. This module adds the checks
//! of [`crate::readiness`], which protect availability.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::change_request::Change as Wire;

use crate::core::{Record, TypeConfig};
use crate::limits;
use crate::machine::{Peer, share_address};
use crate::node::Node;
use crate::readiness::View;
use crate::refusal::{Refused, failed, not_leader, refused};
use crate::status::PeerStatus;
use crate::transport::client::{Health, Link};
use crate::wire::{self, WireError};

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Nothing was changed.
    #[error("no leader")]
    NoLeader,
    /// Nothing was changed and nothing will be by the same request.
    #[error("{0}")]
    Refused(String),
    /// Nothing was changed: too few members of the resulting quorum have responded recently.
    #[error("{0}")]
    Unhealthy(String),
    #[error("raft has stopped")]
    Stopped,
    /// The change may have been made, or may yet be.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// A requested change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    AddLearner(Peer),
    Update(Peer),
    Promote(u64),
    Remove(u64),
    TransferLeader(Option<u64>),
}

impl From<Change> for Wire {
    fn from(change: Change) -> Self {
        match change {
            Change::AddLearner(peer) => Self::AddLearner(wire::to_member(&peer)),
            Change::Update(peer) => Self::Update(wire::to_member(&peer)),
            Change::Promote(id) => Self::Promote(id),
            Change::Remove(id) => Self::Remove(id),
            Change::TransferLeader(to) => Self::TransferLeader(to.unwrap_or(0)),
        }
    }
}

impl TryFrom<Option<Wire>> for Change {
    type Error = WireError;

    fn try_from(change: Option<Wire>) -> Result<Self, WireError> {
        Ok(match change.ok_or(WireError::Missing("change"))? {
            Wire::AddLearner(member) => Self::AddLearner(wire::from_member(member)),
            Wire::Update(member) => Self::Update(wire::from_member(member)),
            Wire::Promote(id) => Self::Promote(id),
            Wire::Remove(id) => Self::Remove(id),
            Wire::TransferLeader(to) => Self::TransferLeader((to != 0).then_some(to)),
        })
    }
}

/// Executes `change` here if this member leads, or else forwards it to the leader.
pub(crate) async fn change(node: &Arc<Node>, change: Change) -> Result<(), ChangeError> {
    let deadline = clock::now() + limits::LEADER_WAIT;
    loop {
        let made = match node.leader() {
            Some(leader) if leader == node.me().id => node.change_as_leader(change.clone()).await,
            Some(leader) => forward(node, leader, change.clone()).await,
            None if matches!(&change, Change::Update(peer) if peer.id == node.me().id) => {
                forward_to_all(node, &change).await
            }
            None => Err(Refused::NotLeader(None)),
        };
        match made {
            Ok(()) => {
                if let Change::AddLearner(peer) = &change {
                    return wait_until_listed(node, peer.id).await;
                }
                return Ok(());
            }
            Err(Refused::NotLeader(_) | Refused::Overloaded) if clock::now() >= deadline => {
                return Err(ChangeError::NoLeader);
            }
            Err(Refused::NotLeader(_) | Refused::Overloaded) => node.leader_changed_or(limits::LEADER_RETRY).await,
            Err(Refused::Invalid(reason)) => return Err(ChangeError::Refused(reason)),
            Err(Refused::Unhealthy(reason)) => return Err(ChangeError::Unhealthy(reason)),
            Err(Refused::Stopped) => return Err(ChangeError::Stopped),
            Err(Refused::Unknown(reason)) => return Err(ChangeError::Unknown(reason)),
        }
    }
}

/// The leader's response can overtake its entry, and callers give this member's list to the new member.
async fn wait_until_listed(node: &Node, id: u64) -> Result<(), ChangeError> {
    let mut status = node.watch();
    let listed = status.wait_for(|status| status.peer(id).is_some());
    let is_listed = clock::timeout(limits::CHANGE_TIMEOUT, listed).await.is_ok();
    if is_listed { Ok(()) } else { Err(ChangeError::Unknown("the change has not reached this member".to_owned())) }
}

async fn forward(node: &Node, leader: u64, change: Change) -> Result<(), Refused> {
    let link = node.link(leader).ok_or(Refused::NotLeader(None))?;
    let response: pb::ChangeResponse = link.change(change.into()).await.map_err(|status| failed(&status))?;
    response.refusal.map_or(Ok(()), |refusal| Err(refused(refusal)))
}

/// Sends the change to every voter. A member that has moved needs this: the leader dials its old address, so it never
/// learns who leads.
async fn forward_to_all(node: &Node, change: &Change) -> Result<(), Refused> {
    let membership = node.membership();
    let others = membership.voter_ids().filter(|id| *id != node.me().id);
    let mut responses: FuturesUnordered<_> = others.map(|id| forward(node, id, change.clone())).collect();
    while let Some(response) = responses.next().await {
        if matches!(response, Ok(()) | Err(Refused::Invalid(_))) {
            return response;
        }
    }
    // An update is idempotent, so one with an unknown outcome may be repeated, too.
    Err(Refused::NotLeader(None))
}

impl Node {
    /// Executes a change on this member. Membership changes run one at a time: each is validated against the result of
    /// the previous one, and openraft refuses a second one while the first is uncommitted.
    pub async fn change_as_leader(self: &Arc<Self>, change: Change) -> Result<(), Refused> {
        if let Change::TransferLeader(to) = change {
            let status = self.current();
            return if status.is_leader() { self.transfer(to).await } else { Err(Refused::NotLeader(status.leader)) };
        }
        let waiting = Arc::clone(&self.changing).lock_owned();
        let Ok(only) = clock::timeout(limits::CHANGE_TIMEOUT, waiting).await else {
            return Err(Refused::Overloaded);
        };
        let node = Arc::clone(self);
        // Run in a separate task: if the caller is cancelled, the change must still hold the lock until it is
        // committed.
        let changing = tokio::spawn(async move {
            let changed = node.change_members(change).await;
            drop(only);
            changed
        });
        match clock::timeout(limits::CHANGE_TIMEOUT, changing).await {
            Ok(Ok(changed)) => changed,
            Ok(Err(ended)) => Err(Refused::Unknown(ended.to_string())),
            Err(_) => Err(Refused::Unknown(format!("not committed within {:?}", limits::CHANGE_TIMEOUT))),
        }
    }

    async fn change_members(&self, change: Change) -> Result<(), Refused> {
        self.check_settled()?;
        self.leave_joint().await?;

        let status = self.fresh();
        if !status.is_leader() {
            return Err(Refused::NotLeader(status.leader));
        }
        let known = |id: u64| status.peers.iter().find(|known| known.peer.id == id);
        let unknown = |id: u64| Refused::Invalid(format!("there is no member {id}"));
        match change {
            Change::AddLearner(peer) => {
                check_new(&peer, &status.peers)?;
                check_address(&peer, &status.peers)?;
                written(self.raft.add_learner(peer.id, peer.into(), false).await.map(drop))
            }
            Change::Update(peer) => {
                let found = known(peer.id).ok_or_else(|| unknown(peer.id))?;
                check_address(&peer, &status.peers)?;
                let has_other_voters = status.voters().count() > 1;
                if found.voter && has_other_voters && found.peer.peer_addr != peer.peer_addr {
                    self.prepare_move(&peer).await?;
                }

                let nodes = ChangeMembers::SetNodes(BTreeMap::from([(peer.id, peer.into())]));
                written(self.raft.change_membership(nodes, true).await.map(drop))
            }
            Change::Promote(id) => {
                if known(id).ok_or_else(|| unknown(id))?.voter {
                    return self.check_membership_committed();
                }
                self.ready(None, |view| view.check_promotion(id)).await?;
                self.ready_to_sync(|view| view.check_promotion(id)).await?;
                let voters = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
                written(self.raft.change_membership(voters, true).await.map(drop))
            }
            Change::Remove(id) => {
                let ids = BTreeSet::from([id]);
                let Some(found) = known(id) else { return self.check_membership_committed() };
                self.ready(None, |view| view.check_removal(id)).await?;
                if found.voter && id == self.me().id {
                    // Transfer leadership first. Otherwise the others would wait for an election, and their forwarded
                    // writes for a response.
                    self.defer_to_successor().await?;
                }
                if found.voter {
                    self.ready_to_sync(|view| view.check_removal(id)).await?;
                }

                let change: ChangeMembers<u64, Record> =
                    if found.voter { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
                written(self.raft.change_membership(change, false).await.map(drop))
            }
            Change::TransferLeader(to) => self.transfer_during_change(to).await,
        }
    }

    /// Keeps the cluster available if a voter does not listen at its new address. Members dial that address as soon as
    /// the entry is in their log, so the voter could help neither to commit the change nor to undo it.
    async fn prepare_move(&self, peer: &Peer) -> Result<(), Refused> {
        if self.links.responds_at(peer.id, &Record::from(peer.clone())).await {
            return Ok(());
        }
        let others_suffice = self.ready_to_sync(|view| view.check_quorum_without(peer.id)).await;
        if peer.id != self.me().id {
            return others_suffice;
        }

        // Followers could not forward requests to this leader. It is never refused, because it still reaches its quorum,
        // and behind NAT it may be unable to dial itself.
        if others_suffice.is_ok() {
            self.defer_to_successor().await?;
        }
        Ok(())
    }

    /// Transfers leadership, and returns the refusal that sends the change to the new leader. If the transfer fails,
    /// this member makes the change itself.
    async fn defer_to_successor(&self) -> Result<(), Refused> {
        match self.transfer_during_change(None).await {
            Ok(()) => Err(Refused::NotLeader(self.leader())),
            Err(refused) => {
                tracing::warn!(?refused, "leadership was not handed over before this member leaves or moves");
                Ok(())
            }
        }
    }

    /// A change that a new leader has inherited can still be overwritten, so a repeated request must wait for it.
    fn check_membership_committed(&self) -> Result<(), Refused> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let is_committed = metrics.membership_config.log_id() == metrics.committed_membership_config.log_id();
        if is_committed { Ok(()) } else { Err(Refused::Overloaded) }
    }

    /// Like [`Node::ready`], but counts only members that sync a new, empty entry. In an idle cluster, nothing else
    /// shows that a disk hangs.
    async fn ready_to_sync(&self, check: impl Fn(&View) -> Result<(), Refused>) -> Result<(), Refused> {
        let no_quorum = |_| Refused::Unhealthy("no quorum has synced an empty entry".to_owned());
        let committed = clock::timeout(limits::CHANGE_TIMEOUT, self.raft.write_blank()).await.map_err(no_quorum)?;
        let entry = written(committed)?.log_id;
        self.ready(Some(entry.index), check).await
    }

    /// Retries `check` until it passes, for about [`limits::READY_WAIT`]. A member counts as alive only once it has
    /// passed a probe that was sent after this call, and has the entry `synced`. Its last heartbeat may predate its
    /// death, and a member that is joining or whose disk hangs responds to heartbeats, too.
    async fn ready(&self, synced: Option<u64>, check: impl Fn(&View) -> Result<(), Refused>) -> Result<(), Refused> {
        let links: Vec<_> = self.other_members().into_iter().filter_map(|id| self.link(id)).collect();
        let farthest = links.iter().map(|link| link.round_trip()).max().unwrap_or_default();
        let deadline = clock::now() + limits::READY_WAIT + farthest * 2;

        let own = Health {
            sync_time: Some(self.sync_time()),
            applied: Some(self.applying.last()),
            is_impaired: self.snapshots.integrity.is_impaired(),
        };
        let mut reports = BTreeMap::from([(self.me().id, own)]);
        let mut probes: FuturesUnordered<_> = links.into_iter().map(probe_until_healthy).collect();
        loop {
            let impaired = reports.iter().filter(|(_, health)| health.is_impaired).map(|(id, _)| *id);
            let view = View::of(&self.raft.metrics().borrow_watched(), self.timing().timeout() + farthest * 2)
                .with_impaired(impaired)
                .restricted_to(&reports.keys().copied().collect(), synced);

            // The entry can wait behind one that is being synced.
            let slowest_sync = synced.and(reports.values().filter_map(|health| health.sync_time).max());
            let checked = check(&view);
            if checked.is_ok() || clock::now() >= deadline + slowest_sync.unwrap_or_default() * 2 {
                return checked;
            }
            tokio::select! {
                biased;
                Some((id, health)) = probes.next() => {
                    reports.insert(id, health);
                }
                () = clock::sleep(limits::READY_TICK) => (),
            }
        }
    }

    fn is_joint(&self) -> bool {
        self.raft.server_metrics().borrow_watched().membership_config.get_joint_config().len() > 1
    }

    /// Completes a change that an earlier leader left in its joint configuration. The caller holds `changing`.
    async fn leave_joint(&self) -> Result<(), Refused> {
        if self.is_joint() {
            // No change demotes a voter, so one that only the old configuration has was being removed.
            written(self.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await.map(drop))?;
            tracing::info!("completed an interrupted membership change");
        }
        Ok(())
    }
}

/// Completes interrupted changes whenever this member leads, until the node stops. A joint configuration needs a
/// majority of the old voters as well, and so tolerates fewer failures than the member list suggests.
pub(crate) async fn finish_interrupted_changes(node: Arc<Node>) {
    let mut elected = node.elected.subscribe();
    let finishing = async {
        // It is also sent when the membership changes.
        while elected.changed().await.is_ok() {
            while node.led_term().is_some() && node.is_joint() {
                let only = node.changing.lock().await;
                let finished = node.leave_joint().await;
                drop(only);
                if let Err(refused) = finished {
                    tracing::debug!(?refused, "the joint configuration cannot be left yet");
                    clock::sleep(limits::PROBE_RETRY).await;
                }
            }
        }
    };
    node.stop.run_until_cancelled(finishing).await;
}

async fn probe_until_healthy(link: Arc<Link>) -> (u64, Health) {
    loop {
        if let Ok(health) = link.check_health().await {
            return (link.id, health);
        }
        clock::sleep(limits::READY_TICK).await;
    }
}

/// Rejects an address that another member has: the two would be mistaken for each other.
fn check_address(peer: &Peer, known: &[PeerStatus]) -> Result<(), Refused> {
    match known.iter().find(|other| other.peer.id != peer.id && share_address(&other.peer.peer_addr, &peer.peer_addr)) {
        Some(other) => Err(Refused::Invalid(format!("member {} is at {}", other.peer.id, peer.peer_addr))),
        None => Ok(()),
    }
}

fn check_new(peer: &Peer, known: &[PeerStatus]) -> Result<(), Refused> {
    if peer.id == 0 || peer.peer_addr.is_empty() {
        return Err(Refused::Invalid("a member needs an id and a peer address".to_owned()));
    }
    let named = !peer.name.is_empty(); // if certificates do not name members, the name may be set later
    match known.iter().find(|k| k.peer.id == peer.id || (named && k.peer.name == peer.name)) {
        Some(same) if same.peer.id == peer.id && same.peer.name == peer.name => Ok(()),
        Some(other) => Err(Refused::Invalid(format!("member {} is called {}", other.peer.id, other.peer.name))),
        None => Ok(()),
    }
}

fn written<T>(result: Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>) -> Result<T, Refused> {
    match result {
        Ok(response) => Ok(response),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => Err(not_leader(&forward)),
        Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
            Err(Refused::Unknown("the leader changed meanwhile".to_owned()))
        }
        // A new leader must first commit what it has inherited.
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ))) => Err(Refused::Overloaded),
        Err(RaftError::APIError(error)) => Err(Refused::Invalid(error.to_string())),
        Err(RaftError::Fatal(error)) => Err(Refused::Unknown(error.to_string())),
    }
}
