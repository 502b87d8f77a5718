//! Decides who may join or be removed, how an empty server starts, when it votes, and when it stops. Pure.

use jiff::Timestamp;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_raft::{self as raft, Description, Peer, PeerStatus};

use crate::errors::{conflict, not_found};
use crate::limits;
use crate::settings::Settings;

/// Refuses a joining machine whose clock showed `time`, if that is too far from the server's.
pub fn check_clock(time: Timestamp, now: Timestamp) -> Result<(), Status> {
    let skew = time.duration_since(now);
    if skew.unsigned_abs() <= limits::JOIN_CLOCK_SKEW {
        return Ok(());
    }

    let minutes = skew.abs().as_mins();
    let side = if skew.is_negative() { "behind" } else { "ahead of" };
    Err(conflict(format!("this machine's clock is {minutes} minutes {side} the server's; set both right")))
}

pub fn check_name(name: &str) -> Result<(), Status> {
    match names::dns_subdomain(&name.to_lowercase()).first() {
        Some(why) => Err(Status::bad_request(format!("server name {name:?}: {why}"))),
        None => Ok(()),
    }
}

/// The member to add for `new`, with an id from `random`. A join that is repeated gets the id of its first attempt.
pub fn admit(members: &[PeerStatus], mut new: MemberConfig, random: u64) -> Result<MemberConfig, Status> {
    for PeerStatus { peer, voter } in members {
        let known = MemberConfig::from_peer(peer);
        new.id = known.id;
        if known == new && !voter {
            return Ok(known);
        }

        let other = &known.name;
        let remove = format!("pintle member remove {other}");
        if *other == new.name {
            return Err(conflict(format!(
                "the cluster has a server {other} already, at {}; choose another --name, or to replace it run `{remove}`",
                known.peer
            )));
        }
        if let Some(address) = known.addresses().find(|address| new.addresses().any(|own| own == *address)) {
            return Err(conflict(format!("server {other} has the address {address}; to replace it, run `{remove}`")));
        }
    }

    if members.iter().filter(|member| !member.voter).count() >= limits::MAX_LEARNERS {
        return Err(conflict(format!(
            "{} servers are still joining; start or remove them: pintle member list",
            limits::MAX_LEARNERS
        )));
    }

    // Random, since an id must never be used again; below 2^53 for programs that read JSON numbers as floats.
    Ok(MemberConfig { id: (1 << 32) + random % (1 << 52), ..new })
}

/// The member `name`, unless the cluster would have no API without it. Raft checks the quorum.
pub fn removable<'a>(members: &'a [PeerStatus], name: &str) -> Result<&'a Peer, Status> {
    let Some(member) = members.iter().find(|member| member.peer.name == name) else {
        return Err(not_found(format!("the cluster has no server {name:?}; see `pintle member list`")));
    };

    if !members.iter().any(|other| other != member && other.voter && !other.peer.api_addr.is_empty()) {
        return Err(conflict(format!("{name} is the last server with an API; add another one first")));
    }
    Ok(&member.peer)
}

/// How a member starts Raft.
#[derive(Debug)]
pub struct Start {
    pub cluster_id: u64,
    pub peers: Vec<Peer>,
    /// Whether it waits to be admitted, instead of founding the cluster with `peers`.
    pub join: bool,
}

impl Start {
    pub fn as_configured(settings: &Settings, cluster_id: u64) -> Self {
        let peers: Vec<Peer> = settings.members.iter().map(MemberConfig::to_peer).collect();
        Self { cluster_id, join: settings.join && peers.len() > 1, peers }
    }
}

/// The search of a server with an empty data directory for its cluster.
#[derive(Debug)]
pub struct Discovery {
    refusals: u32,
}

/// The result of asking the other listed servers once.
#[derive(Debug)]
pub enum Discovered {
    /// The listed servers bootstrap a cluster.
    NoCluster,
    Member {
        start: Start,
        /// The peer address that the cluster has for this server, if it differs from the configured one.
        other_address: Option<String>,
    },
    /// This server has joined a cluster, and asks again.
    NoResponse,
    /// The cluster does not list this server, which asks again.
    Unlisted,
}

impl Discovery {
    pub fn new(settings: &Settings) -> anyhow::Result<Self> {
        if settings.join && settings.members.len() < 2 {
            let text =
                "configuration: join is set and the data directory is empty, so members must list another server";
            return Err(exit::with(Exit::Usage, text.to_owned()));
        }
        Ok(Self { refusals: 0 })
    }

    /// Fails once the cluster has repeatedly not listed this server.
    pub fn next(&mut self, settings: &Settings, responses: Vec<Description>) -> anyhow::Result<Discovered> {
        let known = responses.into_iter().filter(|cluster| !cluster.members.is_empty());
        let Some(cluster) = known.max_by_key(|cluster| cluster.index) else {
            return Ok(if settings.join { Discovered::NoResponse } else { Discovered::NoCluster });
        };
        if cluster.members.iter().any(|member| member.id == settings.me.id) {
            return Ok(within(settings, cluster));
        }

        self.refusals += 1;
        if self.refusals >= limits::DISCOVERY_ATTEMPTS {
            return Err(not_a_member(&settings.me, &cluster));
        }
        Ok(Discovered::Unlisted)
    }
}

fn within(settings: &Settings, cluster: Description) -> Discovered {
    // The first membership is the founders' proposal, which may still need this server's vote.
    if cluster.index == 0 {
        return Discovered::Member { start: Start::as_configured(settings, cluster.cluster_id), other_address: None };
    }

    let me = &settings.me;
    let (own, others): (Vec<_>, Vec<_>) = cluster.members.into_iter().partition(|member| member.id == me.id);
    let other_address = own.into_iter().next().map(|own| own.peer_addr).filter(|recorded| *recorded != me.peer);

    let peers = others.into_iter().chain([me.to_peer()]).collect();
    Discovered::Member { start: Start { cluster_id: cluster.cluster_id, peers, join: true }, other_address }
}

fn not_a_member(me: &MemberConfig, cluster: &Description) -> anyhow::Error {
    let names: Vec<&str> = cluster.members.iter().map(|member| member.name.as_str()).collect();
    let text = format!(
        "server {} (id {}) is not a member of the running cluster of {}, and listing it in `members` does not add it; \
         join it with `pintle join ADDRESS --token TOKEN`, with a token from `pintle token create --server`",
        me.name,
        me.id,
        names.join(", ")
    );
    exit::with(Exit::Conflict, text)
}

/// A server's next step towards its vote.
#[derive(Debug)]
pub enum Promotion {
    Done,
    /// It has not caught up.
    Wait,
    Request,
}

pub fn promotion(status: &raft::Status) -> Promotion {
    if status.voters().any(|voter| voter.id == status.id) {
        Promotion::Done
    } else if status.joining {
        Promotion::Wait
    } else {
        Promotion::Request
    }
}

/// How the membership's entry of a server compares with its configuration.
#[derive(Debug)]
pub enum Addresses<'a> {
    Recorded,
    /// The entry must be updated.
    Outdated(&'a Peer),
    Unlisted,
}

pub fn addresses<'a>(members: &'a [Peer], configured: &Peer) -> Addresses<'a> {
    match members.iter().find(|peer| peer.id == configured.id) {
        Some(recorded) if recorded == configured => Addresses::Recorded,
        Some(recorded) => Addresses::Outdated(recorded),
        None => Addresses::Unlisted,
    }
}

/// Detects from periodic checks that this member was removed.
#[derive(Debug, Default)]
pub struct RemovalCheck {
    was_member: bool,
    /// Checks in a row that did not list it.
    misses: u32,
}

impl RemovalCheck {
    /// `members` is the newest membership that any reachable member knows.
    pub fn observe(&mut self, status: &raft::Status, members: &[Peer]) {
        // A joining member replays memberships from before it was added.
        self.was_member |= !status.joining || status.peer(status.id).is_some();

        let is_missing = !members.is_empty() && members.iter().all(|member| member.id != status.id);
        self.misses = if self.was_member && is_missing { self.misses + 1 } else { 0 };
    }

    pub fn is_removed(&self) -> bool {
        self.misses >= limits::REMOVAL_CONFIRMATIONS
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
        let voter = member("a", "10.0.0.1");
        let learner = member("bb", "10.0.0.2");
        let members = [(&voter, true), (&learner, false)].map(|(it, voter)| PeerStatus { peer: it.to_peer(), voter });
        let admit = |name, ip| {
            check_name(name)?;
            admit(&members, MemberConfig { id: 7, ..member(name, ip) }, u64::MAX)
        };

        assert_eq!(admit("bb", "10.0.0.2").expect("repeated"), learner);
        assert!((1 << 32..1 << 53).contains(&admit("c", "10.0.0.3").expect("new").id));
        for (name, ip, want) in [
            ("a", "10.0.0.1", "has a server a already"),
            ("bb", "10.0.0.3", "has a server bb already"),
            ("c", "10.0.0.2", "server bb has the address"),
            ("c d", "10.0.0.3", "server name"),
        ] {
            let refusal = admit(name, ip).expect_err(want).message;
            assert!(refusal.contains(want), "{refusal}");
        }
    }
}
