//! PodTopologySpread: spreads related pods over failure domains, by their topology spread constraints.
//!
//! A pod's constraints are required or preferred. A pod without any is spread by [`defaults`] among the pods of its
//! Services and controllers.

mod defaults;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

pub use self::defaults::SpreadDefaults;
use self::defaults::{Arguments, Defaulting};
use super::{affinity, taints};
use crate::framework::{
    Change, ClusterEvent, CycleState, Filter, Plugin, Points, PreFilter, PreScore, Rejection, Score, Sources, arguments,
};
use crate::limits::MAX_SCORE;
use crate::state::{NodeId, NodeInfo, PodInfo, Snapshot, SpreadConstraint, Topology};

const HOST: &str = "kubernetes.io/hostname";

pub struct PodTopologySpread {
    defaults: SpreadDefaults,
    /// The default constraints, for pods without any. Their selector comes from `defaults`.
    constraints: Vec<SpreadConstraint>,
    defaulting: Defaulting,
}

impl PodTopologySpread {
    pub fn new(defaults: SpreadDefaults) -> Self {
        Self { defaults, constraints: defaults::system(), defaulting: Defaulting::System }
    }

    /// Builds the plugin.
    ///
    /// # Errors
    /// If `args` is invalid.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        let args: Arguments = arguments(args)?;
        let (constraints, defaulting) = (args.constraints()?, args.defaulting_type);
        let plugin = Arc::new(Self { defaults: SpreadDefaults::of(sources), constraints, defaulting });
        Ok(Points {
            pre_filter: Some(plugin.clone()),
            filter: Some(plugin.clone()),
            pre_score: Some(plugin.clone()),
            score: Some(plugin),
            ..Points::default()
        })
    }

    /// The required constraints that hold for `pod`, or the preferred ones.
    fn constraints(&self, pod: &PodInfo, required: bool) -> Vec<SpreadConstraint> {
        let all = if pod.spread.is_empty() { &self.constraints } else { &pod.spread };
        let mut chosen: Vec<_> = all.iter().filter(|one| one.required == required).cloned().collect();
        if pod.spread.is_empty() && !chosen.is_empty() {
            let Some(selector) = (self.defaults.0)(pod) else { return Vec::new() };
            chosen.iter_mut().for_each(|one| one.selector = selector.clone());
        }
        chosen
    }
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED
            | ClusterEvent::NODE_GONE
            | ClusterEvent::NODE_LABELS
            | ClusterEvent::NODE_TAINTS
            | ClusterEvent::POD_ADDED
            | ClusterEvent::POD_LABELS
            | ClusterEvent::POD_GONE
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        let Some(other) = change.pod.filter(|_| !change.event.meets(ClusterEvent::POD_LABELS)) else { return true };
        let is_counted = |one: &SpreadConstraint| one.required && one.selector.matches(other.labels());
        other.key.namespace == pod.key.namespace && (pod.spread.is_empty() || pod.spread.iter().any(is_counted))
    }
}

/// One constraint in one cycle.
struct Scope<'a> {
    constraint: &'a SpreadConstraint,
    pod: &'a PodInfo,
    snapshot: &'a Snapshot,
    /// A node counts only if it has a domain in each of these topologies.
    within: &'a [Arc<Topology>],
}

impl Scope<'_> {
    fn has(&self, node: NodeId) -> bool {
        let (constraint, pod) = (self.constraint, self.pod);
        // Most pods exclude no node, and then the node itself is not looked at.
        let is_choosy = constraint.honor_taints
            || (constraint.honor_affinity && (pod.node_affinity.is_some() || !pod.node_labels.is_empty()));
        self.within.iter().all(|topology| topology.domain(node).is_some())
            && (!is_choosy || self.snapshot.by_id(node).is_some_and(|node| includes(constraint, pod, node)))
    }

    /// Calls `each` with nodes that have pods which count, and how many; a node may come several times.
    fn count(&self, mut each: impl FnMut(NodeId, i32)) {
        // As upstream, an empty selector counts no pods.
        if !self.constraint.selector.is_everything() {
            self.snapshot.pods.matching(&self.pod.key.namespace, &self.constraint.selector, |other, counts| {
                if !other.is_terminating {
                    counts.iter().for_each(|(node, count)| each(*node, *count));
                }
            });
        }
    }

    /// Pods that count, for each domain.
    fn per_domain(&self, topology: &Topology) -> Vec<i32> {
        let mut counts = vec![0; topology.domains];
        self.count(|node, count| {
            if let Some(domain) = topology.domain(node).filter(|_| self.has(node)) {
                counts[domain] += count;
            }
        });
        counts
    }
}

/// Whether the constraint's policies let `node` count.
fn includes(constraint: &SpreadConstraint, pod: &PodInfo, node: &NodeInfo) -> bool {
    (!constraint.honor_affinity || affinity::admits(pod, node))
        && (!constraint.honor_taints || taints::untolerated(pod, node).is_none())
}

fn topologies(constraints: &[SpreadConstraint], snapshot: &Snapshot) -> Vec<Arc<Topology>> {
    constraints.iter().map(|one| snapshot.topology(&one.topology_key)).collect()
}

/// The required constraints.
#[derive(Clone)]
struct Required {
    all: Arc<[Domains]>,
    /// The change that simulated additions and removals made for each constraint. They concern one node, the only one
    /// that is then filtered.
    moved: Vec<i32>,
}

/// Matching pods per domain of one constraint.
struct Domains {
    constraint: SpreadConstraint,
    topology: Arc<Topology>,
    counts: Vec<i32>,
    /// The two domains with the lowest counts, as count and domain: a move changes one domain only.
    lowest: [(i32, usize); 2],
    /// There are fewer domains than asked for, and the missing ones are empty.
    too_few: bool,
    /// 1 if the pod will count itself.
    own: i32,
}

impl Domains {
    fn of(scope: &Scope<'_>, topology: &Arc<Topology>) -> Self {
        let (counts, mut seen) = (scope.per_domain(topology), vec![false; topology.domains]);
        let (mut lowest, mut domains) = ([(i32::MAX, usize::MAX); 2], 0);
        for (node, domain) in topology.members() {
            if !seen[domain] && scope.has(node) {
                (seen[domain], domains) = (true, domains + 1);
                let this = (counts[domain], domain);
                lowest = if this < lowest[0] { [this, lowest[0]] } else { [lowest[0], this.min(lowest[1])] };
            }
        }
        let constraint = scope.constraint.clone();
        let (too_few, own) = (domains < constraint.min_domains, constraint.selector.matches(scope.pod.labels()).into());
        Self { constraint, topology: Arc::clone(topology), counts, lowest, too_few, own }
    }

    /// The skew with the pod in `domain`, which has `moved` pods more than counted.
    fn skew(&self, domain: usize, moved: i32) -> i64 {
        let here = self.counts[domain] + moved;
        let [(first, of), (second, _)] = self.lowest;
        let lowest = if of == domain {
            here.min(second)
        } else if moved < 0 {
            here.min(first)
        } else {
            first
        };
        i64::from(here + self.own) - if self.too_few { 0 } else { i64::from(lowest) }
    }
}

impl PreFilter for PodTopologySpread {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        snapshot: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        let constraints = self.constraints(pod, true);
        if !constraints.is_empty() {
            let within = &topologies(&constraints, snapshot);
            let scopes = constraints.iter().map(|constraint| Scope { constraint, pod, snapshot, within });
            let all = scopes.zip(within).map(|(scope, topology)| Domains::of(&scope, topology)).collect();
            state.put(Required { all, moved: vec![0; constraints.len()] });
        }
        Ok(None)
    }

    fn moved(&self, state: &mut CycleState, pod: &PodInfo, other: &PodInfo, node: &NodeInfo, by: i64) {
        let Some(Required { all, moved }) = state.get_mut::<Required>() else { return };
        let is_inside = all.iter().all(|one| one.topology.domain(node.id).is_some());
        if !is_inside || other.is_terminating() || other.key.namespace != pod.key.namespace {
            return;
        }
        for (Domains { constraint, .. }, moved) in all.iter().zip(moved) {
            let selector = &constraint.selector;
            if !selector.is_everything() && selector.matches(other.labels()) && includes(constraint, pod, node) {
                *moved += by.signum() as i32;
            }
        }
    }
}

impl Filter for PodTopologySpread {
    fn filters(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Required>().is_some()
    }

    fn filter(&self, state: &CycleState, _: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(required) = state.get::<Required>() else { return Ok(()) };
        for (domains, moved) in required.all.iter().zip(&required.moved) {
            let Some(domain) = domains.topology.domain(node.id) else {
                let reason = "node(s) didn't match pod topology spread constraints (missing required label)";
                return Err(Rejection::unresolvable(reason));
            };
            if domains.skew(domain, *moved) > domains.constraint.max_skew {
                return Err(Rejection::new("node(s) didn't match pod topology spread constraints"));
            }
        }
        Ok(())
    }
}

/// The preferred constraints.
#[derive(Clone)]
struct Preferred {
    all: Vec<Crowding>,
    /// A node must be in all of these to be rated.
    within: Vec<Arc<Topology>>,
}

#[derive(Clone)]
struct Crowding {
    topology: Arc<Topology>,
    /// Pods that count: by node id if the domains are hosts, else by domain.
    counts: Vec<i32>,
    of_hosts: bool,
    /// The weight of one pod, which grows with the number of domains.
    weight: f64,
    /// Added to every node's sum, so that differences weigh less where more skew is allowed.
    slack: f64,
}

impl Preferred {
    fn rates(&self, node: &NodeInfo) -> bool {
        self.within.iter().all(|topology| topology.domain(node.id).is_some())
    }
}

impl Crowding {
    fn of(scope: &Scope<'_>, topology: &Arc<Topology>, rated: &[NodeId]) -> Self {
        let of_hosts = scope.constraint.topology_key == HOST;
        let (counts, size) = if of_hosts {
            let mut counts = vec![0; rated.iter().max().map_or(0, |last| *last as usize + 1)];
            scope.count(|node, count| counts.get_mut(node as usize).into_iter().for_each(|sum| *sum += count));
            (counts, rated.len())
        } else {
            // Nodes without the label are one more domain.
            let mut seen = vec![false; topology.domains + 1];
            rated.iter().for_each(|node| seen[topology.domain(*node).unwrap_or(topology.domains)] = true);
            (scope.per_domain(topology), seen.into_iter().filter(|seen| *seen).count())
        };
        let (weight, slack) = ((size as f64 + 2.0).ln(), (scope.constraint.max_skew - 1) as f64);
        Self { topology: Arc::clone(topology), counts, of_hosts, weight, slack }
    }

    fn at(&self, node: NodeId) -> Option<f64> {
        let domain = self.topology.domain(node)?;
        let count = self.counts.get(if self.of_hosts { node as usize } else { domain })?;
        Some(f64::from(*count) * self.weight + self.slack)
    }
}

impl PreScore for PodTopologySpread {
    fn pre_score(&self, state: &mut CycleState, pod: &PodInfo, snapshot: &Snapshot, nodes: &[Arc<NodeInfo>]) {
        let constraints = self.constraints(pod, false);
        if constraints.is_empty() {
            return;
        }
        let topologies = topologies(&constraints, snapshot);
        // With upstream's system defaults, nodes without a zone label are still scored.
        let is_lenient = pod.spread.is_empty() && self.defaulting == Defaulting::System;
        let mut preferred =
            Preferred { all: Vec::new(), within: if is_lenient { Vec::new() } else { topologies.clone() } };
        let rated: Vec<NodeId> = nodes.iter().filter(|node| preferred.rates(node)).map(|node| node.id).collect();
        for (constraint, topology) in constraints.iter().zip(&topologies) {
            let scope = Scope { constraint, pod, snapshot, within: &preferred.within };
            preferred.all.push(Crowding::of(&scope, topology, &rated));
        }
        state.put(preferred);
    }
}

impl Score for PodTopologySpread {
    fn scores(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Preferred>().is_some()
    }

    fn score(&self, state: &CycleState, _: &PodInfo, node: &NodeInfo, _: &Snapshot) -> i64 {
        let Some(preferred) = state.get::<Preferred>().filter(|preferred| preferred.rates(node)) else { return 0 };
        preferred.all.iter().filter_map(|crowding| crowding.at(node.id)).sum::<f64>().round() as i64
    }

    /// Fewer matching pods are better; nodes outside the topologies get nothing.
    fn normalize(&self, state: &CycleState, nodes: &[Arc<NodeInfo>], scores: &mut [i64]) {
        let Some(preferred) = state.get::<Preferred>() else { return scores.fill(0) };
        let rated: Vec<bool> = nodes.iter().map(|node| preferred.rates(node)).collect();
        let values = || scores.iter().zip(&rated).filter(|(_, rated)| **rated).map(|(score, _)| *score);
        let (lowest, highest) = (values().min().unwrap_or(0), values().max().unwrap_or(0));
        for (score, rated) in scores.iter_mut().zip(&rated) {
            *score = match (rated, highest) {
                (false, _) => 0,
                (true, 0) => MAX_SCORE,
                (true, _) => MAX_SCORE * (highest + lowest - *score) / highest,
            };
        }
    }
}
