//! Decides what a node writes about its paths: its condition, and its requests for the tunnel. No I/O.
//!
//! All nodes see a failed peer at once, and every agent watches every Node. So the nodes take turns, and stay quiet
//! about a peer that is NotReady or that enough others have written about.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use kube::ResourceExt;
use pintle_base::clock::Instant;

use super::condition::{self, Fault};
use super::detector::{Status, Verdict, Verdicts};
use super::limits;
use super::peers::Peers;
use crate::network::fallback::{self, Transport};
use crate::network::gateway;

/// The desired state of this node's Node.
#[derive(Debug)]
pub(super) struct Report {
    /// `None` if the condition stays as it is.
    pub condition: Option<NodeCondition>,
    /// The values of [`fallback::TRIALS`] and [`fallback::PEERS`].
    pub trials: String,
    pub tunneled: String,
}

/// Something that must last for a while before it is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Symptom {
    Fault,
    RouteFails,
    OnlyTunnelWorks,
}

impl Symptom {
    fn holds(self, verdict: &Verdict) -> bool {
        match self {
            Self::Fault => Fault::of(verdict).is_some(),
            Self::RouteFails => verdict.node.replies() && verdict.pods.is_silent(),
            Self::OnlyTunnelWorks => Self::RouteFails.holds(verdict) && verdict.tunnel.replies(),
        }
    }
}

/// A path with a fault, to a Ready node.
struct Faulty<'a> {
    address: IpAddr,
    name: &'a str,
    node: &'a Node,
    fault: Fault,
    /// How long this node leaves it to others to write about the peer.
    turn: Duration,
}

#[derive(Default)]
pub(super) struct Reporter {
    since: BTreeMap<(IpAddr, Symptom), Instant>,
}

impl Reporter {
    pub fn plan(
        &mut self,
        own: &Node,
        nodes: &[Arc<Node>],
        peers: &Peers,
        verdicts: &Verdicts,
        now: Instant,
    ) -> Report {
        let faulty = faulty_paths(own, nodes, peers, verdicts);
        let before = std::mem::take(&mut self.since);
        for path in &faulty {
            for symptom in [Symptom::Fault, Symptom::RouteFails, Symptom::OnlyTunnelWorks] {
                if verdicts.get(&path.address).is_some_and(|verdict| symptom.holds(verdict)) {
                    let key = (path.address, symptom);
                    self.since.insert(key, before.get(&key).copied().unwrap_or(now));
                }
            }
        }

        // A new agent leaves its predecessor's report until it has probed those peers.
        let reported = condition::reported(own);
        let is_pending = peers.iter().any(|(address, peer)| {
            reported.contains(peer.name.as_str())
                && verdicts.get(address).is_none_or(|verdict| verdict.node == Status::Unknown)
        });
        Report {
            condition: if is_pending { None } else { self.condition(own, nodes, &faulty, now) },
            trials: self.trials(own, nodes, &faulty, now),
            tunneled: self.tunneled(own, nodes, &faulty, now),
        }
    }

    fn has_lasted(&self, path: &Faulty<'_>, symptom: Symptom, delay: Duration, now: Instant) -> bool {
        self.since.get(&(path.address, symptom)).is_some_and(|since| now >= *since + delay)
    }

    fn condition(&self, own: &Node, nodes: &[Arc<Node>], faulty: &[Faulty<'_>], now: Instant) -> Option<NodeCondition> {
        let reported = condition::reported(own);
        let covered = covered(ready(nodes).flat_map(condition::reported));
        let mut faults: BTreeMap<&str, Fault> = BTreeMap::new();
        for path in faulty {
            let is_due = self.has_lasted(path, Symptom::Fault, limits::REPORT_DELAY + path.turn, now);
            if reported.contains(path.name) || (is_due && !covered.contains(path.name)) {
                let worst = faults.entry(path.name).or_insert(path.fault);
                *worst = path.fault.min(*worst);
            }
        }

        let wanted = condition::build(&own.name_any(), &faults);
        let is_current = match condition::find(own, condition::TYPE) {
            Some(current) => current.status == wanted.status && current.message == wanted.message,
            None => faults.is_empty(),
        };
        (!is_current).then_some(wanted)
    }

    fn trials(&self, own: &Node, nodes: &[Arc<Node>], faulty: &[Faulty<'_>], now: Instant) -> String {
        let covered = covered(ready(nodes).flat_map(|node| fallback::listed(node, fallback::TRIALS)));
        let mut trials = BTreeSet::new();
        for path in faulty {
            let is_wanted = match fallback::between(own, path.node) {
                Transport::Default => {
                    self.has_lasted(path, Symptom::RouteFails, limits::TUNNEL_DELAY + path.turn, now)
                        && !covered.contains(path.name)
                }
                Transport::Trial => {
                    self.has_lasted(path, Symptom::RouteFails, Duration::ZERO, now)
                        && fallback::listed(own, fallback::TRIALS).any(|name| name == path.name)
                }
                Transport::Tunnel => false,
            };
            if is_wanted && trials.len() < limits::TUNNEL_PEERS {
                trials.insert(path.name);
            }
        }
        Vec::from_iter(trials).join(",")
    }

    fn tunneled(&self, own: &Node, nodes: &[Arc<Node>], faulty: &[Faulty<'_>], now: Instant) -> String {
        let mut names: BTreeSet<&str> = fallback::listed(own, fallback::PEERS).collect();
        names.retain(|name| *name == fallback::ALL || nodes.iter().any(|node| name_of(node) == *name));
        for path in faulty {
            if fallback::between(own, path.node) == Transport::Trial
                && self.has_lasted(path, Symptom::OnlyTunnelWorks, limits::TUNNEL_DELAY, now)
            {
                names.insert(path.name);
            }
        }
        if names.len() > limits::TUNNEL_PEERS {
            return fallback::ALL.to_owned();
        }
        Vec::from_iter(names).join(",")
    }
}

fn faulty_paths<'a>(own: &Node, nodes: &'a [Arc<Node>], peers: &'a Peers, verdicts: &Verdicts) -> Vec<Faulty<'a>> {
    let mut ring: Vec<&Node> = ready(nodes).collect();
    ring.sort_by(|one, other| name_of(one).cmp(name_of(other)));
    let own_position = ring.partition_point(|node| name_of(node) < name_of(own));

    let mut faulty = Vec::new();
    for (address, peer) in peers {
        let Some(fault) = verdicts.get(address).and_then(Fault::of) else { continue };
        let Ok(position) = ring.binary_search_by(|node| name_of(node).cmp(peer.name.as_str())) else { continue };
        let node = ring[position];
        // A simulated or virtual node need not have a machine at its address.
        if fault == Fault::Filtered && !node.annotations().contains_key(gateway::ANNOTATION) {
            continue;
        }
        let distance = (own_position + ring.len() - position) % ring.len();
        let turn = limits::STAGGER * u32::try_from(distance).unwrap_or(u32::MAX);
        faulty.push(Faulty { address: *address, name: &peer.name, node, fault, turn });
    }
    faulty
}

fn name_of(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn ready(nodes: &[Arc<Node>]) -> impl Iterator<Item = &Node> {
    nodes.iter().map(|node| &**node).filter(|node| condition::is_ready(node))
}

/// Returns the peers that enough nodes have named.
fn covered<'a>(named: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for name in named {
        *counts.entry(name).or_default() += 1;
    }
    counts.retain(|_, count| *count >= limits::REPORTERS);
    counts.into_keys().collect()
}
