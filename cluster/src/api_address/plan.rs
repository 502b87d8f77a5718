//! Decides who holds the API address, on which interface, and when to renew and announce it. Pure.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ipnet::IpNet;
use pintle_common::config::MemberConfig;
use pintle_netlink::floating::{self, Schedule};
use pintle_raft as raft;

use crate::limits;

/// Refuses a setting that can work on no machine. `listen` is the IP address of `listen-api`.
pub fn check(address: IpAddr, members: &[MemberConfig], listen: IpAddr) -> Result<()> {
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    ensure!(!is_special, "api-address is {address}; write a free address in the servers' network");

    if let Some(owner) = members.iter().find(|member| member.ip().ok() == Some(address)) {
        bail!("api-address {address} belongs to server {}; choose a free one", owner.name);
    }

    let accepts = listen.is_unspecified() && (listen.is_ipv6() || address.is_ipv4());
    ensure!(
        accepts,
        "api-address {address} is not served by listen-api {listen}; listen on 0.0.0.0, or on [::] for IPv6"
    );
    Ok(())
}

/// The interface in whose network `address` lies.
pub fn interface(all: &[(String, IpNet)], address: IpAddr) -> Result<String> {
    // A host address may be the lease of an earlier process.
    let networks = || all.iter().filter(|(_, network)| network.prefix_len() < network.max_prefix_len());
    if let Some((name, _)) = networks().find(|(_, network)| network.addr() == address) {
        bail!("it is this machine's own address on {name}; choose a free one");
    }
    let containing = networks().filter(|(_, network)| network.contains(&address));
    let found = containing.max_by_key(|(_, network)| network.prefix_len());
    found.map(|(name, _)| name.clone()).context("no interface of this machine is in its network")
}

/// Whether this server holds the address. A leader that has lost its quorum names no leader.
pub fn should_hold(status: &raft::Status) -> bool {
    status.leader == Some(status.id)
}

/// Who has answered one probe of the address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Occupant {
    /// Nobody, or a machine that is no pintle server.
    NoServer,
    /// A server of this history.
    Own,
    /// The described server of another history or cluster.
    Foreign(String),
    /// Something has accepted the connection, and not said in time what it is.
    Unknown,
}

pub fn occupant_by_history(server: &str, history: u64, own_history: u64) -> Occupant {
    if history == own_history {
        Occupant::Own
    } else {
        Occupant::Foreign(format!("server {server} of history {history:016x}"))
    }
}

/// For a server of an earlier release, which does not tell its history.
pub fn occupant_by_name(server: &str, status: &raft::Status) -> Occupant {
    let is_fellow = status.peers.iter().any(|member| member.peer.name == server && member.peer.id != status.id);
    if is_fellow { Occupant::Own } else { Occupant::Foreign(format!("server {server} of another history")) }
}

/// What the probes so far say about the address. A leader takes it only while it is [`Self::Free`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Occupancy {
    Unchecked,
    /// No server of another history has it.
    Free,
    /// `misses` counts the probes in a row that have found no server.
    Foreign {
        occupant: String,
        misses: u32,
    },
}

impl Occupancy {
    /// The state after one more probe.
    pub fn after(&self, found: Occupant) -> Self {
        match (self, found) {
            (_, Occupant::Foreign(occupant)) => Self::Foreign { occupant, misses: 0 },
            (_, Occupant::Unknown) => self.clone(),
            // The other cluster may be in the middle of an election.
            (Self::Foreign { occupant, misses }, Occupant::NoServer) if misses + 1 < limits::ADDRESS_FREE_PROBES => {
                Self::Foreign { occupant: occupant.clone(), misses: misses + 1 }
            }
            (_, Occupant::NoServer | Occupant::Own) => Self::Free,
        }
    }

    /// The time until the next probe.
    pub fn pause(&self) -> Duration {
        match self {
            Self::Unchecked => limits::ADDRESS_UNCHECKED_PAUSE,
            Self::Free => limits::ADDRESS_PROBE_INTERVAL,
            Self::Foreign { .. } => limits::ADDRESS_FOREIGN_PAUSE,
        }
    }
}

/// How long a holder bears a lasting conflict before it lets go of the address, to probe who else has it.
///
/// Of two histories, the one that lets go first stays away. A restored one waits longer, because the operator has meant
/// it to replace the other. If the rival turns out to be no server, the next attempt must not follow soon.
pub fn conflict_tolerance(is_restored: bool, has_stepped_back: bool) -> Duration {
    let restored = if is_restored { limits::ADDRESS_RESTORED_ADVANTAGE } else { Duration::ZERO };
    let repeated = if has_stepped_back { limits::ADDRESS_STEP_BACK_INTERVAL } else { Duration::ZERO };
    restored + repeated
}

/// The state of a server from the moment at which it takes the address. Times count from that moment.
#[derive(Debug, Default)]
pub struct Holder {
    /// `None` before the first renewal.
    schedule: Option<Schedule>,
    is_failing: bool,
}

/// One renewal of the lease.
#[derive(Debug)]
pub struct Renewal {
    /// Whether the neighbours are notified too.
    pub announces: bool,
    /// The time until the next renewal.
    pub pause: Duration,
}

/// Whether a renewal had another outcome than the one before it.
#[derive(Debug)]
pub enum Health {
    Changed,
    Unchanged,
}

impl Holder {
    /// The renewal to make at the time `now`. `has_rival` means that another machine has announced the address.
    pub fn next(&mut self, now: Duration, has_rival: bool) -> Renewal {
        if has_rival || self.is_failing {
            self.schedule = None;
        }
        let schedule = self.schedule.get_or_insert(Schedule::new(now, limits::ADDRESS_TAKEOVER));

        let announces = schedule.take_due(now);
        let pause = if schedule.is_in_burst(now) { floating::BURST_INTERVAL } else { floating::RENEW_INTERVAL };
        Renewal { announces, pause }
    }

    /// Records the outcome of that renewal.
    pub fn record(&mut self, has_succeeded: bool) -> Health {
        let was_failing = std::mem::replace(&mut self.is_failing, !has_succeeded);
        if was_failing == self.is_failing { Health::Unchanged } else { Health::Changed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn foreign() -> Occupant {
        occupant_by_history("a", 1, 2)
    }

    fn is_free_after(probes: &[Occupant]) -> bool {
        probes.iter().fold(Occupancy::Unchecked, |state, found| state.after(found.clone())) == Occupancy::Free
    }

    #[test]
    fn address_is_free_only_after_a_conclusive_probe() {
        assert!(!is_free_after(&[]) && !is_free_after(&[Occupant::Unknown]) && !is_free_after(&[foreign()]));
        assert!(is_free_after(&[Occupant::NoServer]) && is_free_after(&[occupant_by_history("a", 2, 2)]));
        assert!(is_free_after(&[Occupant::Own, Occupant::Unknown]), "a stuck leader must not delay its successor");
    }

    #[test]
    fn election_in_the_other_history_does_not_free_the_address() {
        let none = || Occupant::NoServer;
        assert!(!is_free_after(&[foreign(), none(), none(), foreign(), none(), Occupant::Unknown, none()]));
        assert!(is_free_after(&[foreign(), none(), none(), none()]));
        assert!(is_free_after(&[foreign(), Occupant::Own]));
    }

    #[test]
    fn server_of_an_earlier_release_is_foreign_unless_it_is_another_member() {
        let member = |id, name: &str| raft::PeerStatus {
            peer: raft::Peer { id, name: name.to_owned(), ..raft::Peer::default() },
            voter: true,
        };
        let status = raft::Status { id: 1, peers: vec![member(1, "a"), member(2, "b")].into(), ..Default::default() };
        assert_eq!(["a", "b", "c"].map(|name| occupant_by_name(name, &status) == Occupant::Own), [false, true, false]);
    }

    #[test]
    fn rival_announcement_is_answered_at_next_renewal() {
        let mut holder = Holder::default();
        let renewals = [(0, false), (60, false), (61, false), (62, true)];
        let announced = renewals.map(|(at, has_rival)| holder.next(Duration::from_secs(at), has_rival).announces);
        assert_eq!(announced, [true, true, false, true]);
    }

    #[test]
    fn the_address_goes_on_the_interface_of_its_network_and_never_replaces_the_machines_own() {
        let all = [("wide", "10.0.0.5/8"), ("eth0", "10.1.0.5/24"), ("eth0", "10.1.0.100/32"), ("eth1", "fd00::5/64")];
        let all = all.map(|(name, network)| (name.to_owned(), network.parse().expect("a network")));
        let found = |address: &str| {
            interface(&all, address.parse().expect("an address")).unwrap_or_else(|error| error.to_string())
        };
        assert_eq!(["10.1.0.100", "10.2.0.1", "fd00::100"].map(found), ["eth0", "wide", "eth1"]);
        assert!(found("10.1.0.5").contains("own address") && found("192.0.2.1").contains("no interface"));
    }
}
