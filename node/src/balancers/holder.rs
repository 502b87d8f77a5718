//! Holds this node's share of the load balancer addresses. Runs in the dataplane process, and needs no server.
//!
//! The elections, the [`leases`] and the [`rules`] run concurrently, so that a slow `nft` delays no renewal, and a busy
//! kernel no heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::supervise;
use pintle_netlink::floating::Attachment;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::election::Standing;
use super::heartbeat::{Fitness, Peer};
use super::leases::{self, Leases, Wanted};
use super::plan::{Assignment, Candidacy};
use super::publish;
use super::rules::{self, Predecessor, Rules};
use super::segment::Segment;
use crate::limits;

/// The state of the process in which [`hold`] runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub ingress_listens: bool,
    /// The Ingress proxy has given up waiting for its Secrets, and listens without certificates.
    pub ingress_lacks_secrets: bool,
    /// Whether the agent is in contact now. A short absence moves nothing.
    pub has_agent: bool,
    /// Makes other nodes take the addresses. Those that none can serve stay here.
    pub is_leaving: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub held: BTreeSet<IpAddr>,
    /// The addresses that a machine outside the cluster has, each with its MAC address.
    pub occupied: BTreeMap<IpAddr, String>,
}

/// Runs until dropped. The addresses then stay until their leases end, and the next call adopts them.
pub(crate) async fn hold(
    assignment: watch::Receiver<Option<Assignment>>,
    conditions: watch::Receiver<Conditions>,
    report: watch::Sender<Report>,
) {
    supervise("agent", "addresses", || run(assignment.clone(), &conditions, &report)).await;
}

async fn run(
    mut assignments: watch::Receiver<Option<Assignment>>,
    conditions: &watch::Receiver<Conditions>,
    report: &watch::Sender<Report>,
) {
    let inherited = inherit().await;
    publish(report, Report { held: inherited.clone(), ..Report::default() });

    let wanted_leases =
        watch::Sender::new(Wanted { node_ips: Vec::new(), known: inherited.clone(), leased: inherited.clone() });
    let leases = watch::Sender::new(Leases { leased: inherited.clone(), ..Leases::default() });
    let wanted_rules = watch::Sender::new(None::<Rules>);
    let rules_v4 = watch::Sender::new(None::<Rules>);
    let rules_v6 = watch::Sender::new(None::<Rules>);

    let elect = async {
        if clock::timeout(limits::ADDRESS_ADOPTION, assignments.wait_for(Option::is_some)).await.is_err() {
            publish(&wanted_leases, Wanted::default());
            publish(report, Report::default());
            let _ = assignments.wait_for(Option::is_some).await;
        }

        let mut holder = Holder { was_confirmed: !inherited.is_empty(), ..Holder::default() };
        let mut assignment = assignments.borrow_and_update().clone().unwrap_or_default();
        let mut ticker = clock::ticker(limits::ADDRESS_TICK);
        loop {
            ticker.tick().await;
            if assignments.has_changed().unwrap_or(true) {
                assignment = assignments.borrow_and_update().clone().unwrap_or_default();
            }
            let held = leases.borrow().leased.clone();
            let (mut wanted, rules) = holder.tick(&assignment, *conditions.borrow(), &leases.borrow());

            // The rules come first, so that a new address is never open, and resets no connection of its last holder.
            wanted.leased.retain(|address| {
                let loaded = Family::of(*address).choose(&rules_v4, &rules_v6).borrow();
                held.contains(address) || loaded.as_ref().is_some_and(|loaded| loaded.cover(&rules, *address))
            });
            publish(&wanted_leases, wanted);
            // An earlier process's rules stay until the previous holders have been heard again.
            let has_listened = holder.ticks > limits::ADDRESS_SILENCE_TICKS + 1;
            publish(&wanted_rules, has_listened.then_some(rules));

            let is_idle = has_listened && assignment.addresses.is_empty() && held.is_empty();
            publish(report, Report { held, occupied: holder.occupied(&assignment) });
            if is_idle {
                let _ = assignments.changed().await;
                assignments.mark_changed();
            }
        }
    };
    tokio::join!(
        elect,
        leases::maintain(wanted_leases.subscribe(), &leases),
        rules::maintain(Family::V4, wanted_rules.subscribe(), &rules_v4),
        rules::maintain(Family::V6, wanted_rules.subscribe(), &rules_v6),
    );
}

async fn inherit() -> BTreeSet<IpAddr> {
    loop {
        match leases::inherited().await {
            Ok(addresses) => return addresses,
            Err(error) => tracing::warn!(error = %Chain(&error), "cannot list load balancer addresses, will retry"),
        }
        clock::sleep(limits::ADDRESS_RETRY).await;
    }
}

#[derive(Default)]
struct Holder {
    /// By this node's identity in each.
    segments: BTreeMap<Peer, Segment>,
    ticks: u64,
    /// The last tick at which the agent was in contact.
    agent_seen: u64,
    /// Stays true: an agent that restarts without servers leaves the kernel's rules as good as they were.
    was_confirmed: bool,
}

impl Holder {
    fn tick(&mut self, assignment: &Assignment, conditions: Conditions, leases: &Leases) -> (Wanted, Rules) {
        self.ticks += 1;
        self.was_confirmed |= assignment.is_confirmed;
        if conditions.has_agent {
            self.agent_seen = self.ticks;
        }

        let known: BTreeSet<IpAddr> = assignment.addresses.keys().copied().collect();
        // An inherited address stays while its interface is looked up.
        let mut leased = &leases.leased & &known;
        leased.retain(|address| !leases.attachments.contains_key(address));
        let mut rules = Rules { closed: leases.leased.clone(), ..Rules::default() };

        let groups = self.standings(assignment, conditions, leases);
        self.segments.retain(|own, _| groups.contains_key(own));
        for (own, (attachment, standings)) in groups {
            rules.closed.extend(standings.keys());
            let segment = self.segments.entry(own).or_insert_with(|| Segment::new(own));
            for (address, predecessor) in segment.tick(attachment, &standings, &assignment.lost) {
                leased.insert(address);
                if let Some(peer) = predecessor {
                    rules.predecessors.insert(address, Predecessor { peer, interface: attachment.link.name.clone() });
                }
            }
        }
        (Wanted { node_ips: assignment.node_ips.clone(), known, leased }, rules)
    }

    fn occupied(&self, assignment: &Assignment) -> BTreeMap<IpAddr, String> {
        // The checkpoint may lack some nodes.
        if !assignment.is_confirmed {
            return BTreeMap::new();
        }
        self.segments.values().flat_map(|segment| segment.occupants(&assignment.members)).collect()
    }

    /// Groups the addresses by segment.
    fn standings<'a>(
        &self,
        assignment: &Assignment,
        conditions: Conditions,
        leases: &'a Leases,
    ) -> BTreeMap<Peer, (&'a Attachment, BTreeMap<IpAddr, Standing>)> {
        let mut groups = BTreeMap::new();
        for (address, candidacy) in &assignment.addresses {
            let Some(Some(attachment)) = leases.attachments.get(address) else { continue };
            let own =
                Peer { mac: attachment.link.mac.unwrap_or_default(), node: assignment.node, source: attachment.source };
            let fitness =
                if attachment.link.has_carrier { self.fitness(candidacy, conditions) } else { Fitness::Unable };
            let standing = Standing { fitness, rank: candidacy.rank, is_leased: leases.leased.contains(address) };
            groups.entry(own).or_insert((attachment, BTreeMap::new())).1.insert(*address, standing);
        }
        groups
    }

    fn fitness(&self, candidacy: &Candidacy, conditions: Conditions) -> Fitness {
        let is_stale = !self.was_confirmed
            || self.ticks - self.agent_seen > limits::ADDRESS_AGENT_TICKS
            || (candidacy.needs_ingress && conditions.ingress_lacks_secrets);
        let of_process = if candidacy.needs_ingress && !conditions.ingress_listens {
            Fitness::Unable
        } else if conditions.is_leaving {
            Fitness::Leaving
        } else if is_stale {
            Fitness::Stale
        } else {
            Fitness::Fit
        };
        of_process.min(candidacy.fitness)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::{alone, eventually, sh};

    const SERVING: Conditions =
        Conditions { ingress_listens: true, ingress_lacks_secrets: false, has_agent: true, is_leaving: false };
    const CANDIDACY: Candidacy = Candidacy { fitness: Fitness::Fit, rank: 0, needs_ingress: true };

    #[test]
    fn only_lasting_absence_of_agent_or_boot_from_checkpoint_makes_node_stale() {
        let mut holder = Holder::default();
        let mut after = |ticks: u64, is_confirmed: bool, has_agent: bool| {
            let conditions = Conditions { has_agent, ..SERVING };
            for _ in 0..ticks {
                holder.tick(&Assignment { is_confirmed, ..Assignment::default() }, conditions, &Leases::default());
            }
            holder.fitness(&CANDIDACY, conditions)
        };
        assert_eq!(after(1, false, true), Fitness::Stale);
        assert_eq!(after(1, true, true), Fitness::Fit);
        assert_eq!(after(limits::ADDRESS_AGENT_TICKS, true, false), Fitness::Fit);
        assert_eq!(after(1, true, false), Fitness::Stale);
        assert_eq!(after(1, false, true), Fitness::Fit);
    }

    #[test]
    fn ingress_without_certificates_is_a_last_resort() {
        let holder = Holder { was_confirmed: true, ..Holder::default() };
        let conditions = Conditions { ingress_lacks_secrets: true, ..SERVING };
        assert_eq!(holder.fitness(&CANDIDACY, conditions), Fitness::Stale);
        assert_eq!(holder.fitness(&Candidacy { needs_ingress: false, ..CANDIDACY }, conditions), Fitness::Fit);
    }

    #[test]
    fn address_is_held_and_closed_only_while_ingress_listens_and_process_runs() {
        alone(|| async {
            sh("ip link add eth0 type veth peer name eth1; ip link set eth0 up; ip link set eth1 up
                ip address add 192.0.2.1/24 dev eth0")
            .await;
            let assignment = watch::Sender::new(Some(Assignment {
                node_ips: vec![[192, 0, 2, 1].into()],
                addresses: [(IpAddr::from([198, 51, 100, 1]), CANDIDACY)].into(),
                ..Assignment::default()
            }));
            let conditions = watch::Sender::new(SERVING);
            let story = async {
                for ingress_listens in [true, false, true] {
                    conditions.send_replace(Conditions { ingress_listens, ..SERVING });
                    eventually(async || sh("ip address").await.contains("198.51.100.1") == ingress_listens).await;
                }
                sh("nft flush ruleset").await;
                eventually(async || sh("nft list ruleset").await.contains("198.51.100.1")).await;
            };
            tokio::select! {
                () = hold(assignment.subscribe(), conditions.subscribe(), watch::Sender::default()) => panic!("ended"),
                () = story => (),
            }
            eventually(async || !sh("ip address").await.contains("198.51.100.1")).await;
        });
    }
}
