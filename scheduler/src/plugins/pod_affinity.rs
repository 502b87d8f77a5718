//! InterPodAffinity: required and preferred pod affinity and anti-affinity.
//!
//! Invariants: required anti-affinity is symmetric. The first pod of a group that has affinity to itself does not wait
//! for a match.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use crate::framework::{
    Change, ClusterEvent, CycleState, Filter, Plugin, Points, PreFilter, PreScore, Rejection, Score, Sources, arguments,
};
use crate::limits::MAX_SCORE;
use crate::state::{AffinityTerm, Counts, Kind, NodeInfo, PodInfo, Snapshot, TermKind, Topology};

/// The InterPodAffinity plugin. Its fields are its `args`.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct InterPodAffinity {
    /// The score weight of an existing pod's required affinity term that the pod would satisfy.
    hard_pod_affinity_weight: i64,
    /// Existing pods' preferred terms count only for a pod that has some of its own.
    ignore_preferred_terms_of_existing_pods: bool,
}

impl Default for InterPodAffinity {
    fn default() -> Self {
        Self { hard_pod_affinity_weight: 1, ignore_preferred_terms_of_existing_pods: false }
    }
}

impl InterPodAffinity {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If `args` is invalid.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        let plugin: Arc<Self> = Arc::new(arguments(args)?);
        let weight = plugin.hard_pod_affinity_weight;
        if !(0..=100).contains(&weight) {
            return Err(format!("hardPodAffinityWeight: Invalid value: {weight}: not in valid range [0, 100]"));
        }
        Ok(Points {
            pre_filter: Some(plugin.clone()),
            filter: Some(plugin.clone()),
            pre_score: Some(plugin.clone()),
            score: Some(plugin),
            ..Points::default()
        })
    }
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED
            | ClusterEvent::NODE_GONE
            | ClusterEvent::NODE_LABELS
            | ClusterEvent::POD_ADDED
            | ClusterEvent::POD_LABELS
            | ClusterEvent::POD_GONE
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        let Some(other) = change.pod else { return true };
        let names =
            |terms: &[AffinityTerm], whom: &PodInfo| terms.iter().any(|term| term.selector.matches(whom.labels()));
        match change.event {
            ClusterEvent::POD_ADDED => names(&pod.affinity, other),
            // When the last pod that matches its affinity is gone, it may be the first of its group.
            ClusterEvent::POD_GONE => {
                names(&pod.anti_affinity, other) || names(&other.anti_affinity, pod) || names(&pod.affinity, other)
            }
            _ => true,
        }
    }
}

type Namespaces = BTreeMap<String, BTreeMap<String, String>>;

fn covers(term: &AffinityTerm, namespace: &str, namespaces: &Namespaces) -> bool {
    term.namespaces.iter().any(|named| named == namespace)
        || term.namespace_selector.as_ref().is_some_and(|selector| selector.matches(namespaces.get(namespace)))
}

/// True if `term` selects `pod`.
fn concerns(term: &AffinityTerm, pod: &PodInfo, namespaces: &Namespaces) -> bool {
    term.selector.matches(pod.labels()) && covers(term, &pod.key.namespace, namespaces)
}

/// Calls `each` for the kinds of pods that `term` selects, with their namespace.
fn concerned(term: &AffinityTerm, snapshot: &Snapshot, mut each: impl FnMut((&str, &Kind), &Counts)) {
    let namespaces: BTreeSet<&str> = match term.namespace_selector {
        None => term.namespaces.iter().map(String::as_str).collect(),
        Some(_) => snapshot.pods.namespaces().filter(|name| covers(term, name, &snapshot.namespaces)).collect(),
    };
    namespaces.into_iter().for_each(|namespace| {
        snapshot.pods.matching(namespace, &term.selector, |kind, counts| each((namespace, kind), counts))
    });
}

/// A number for each domain of some topologies. Copies share the numbers, which are made before any copy is.
#[derive(Clone, Default)]
struct DomainCounts(Vec<(String, Arc<Topology>, Arc<Vec<i64>>)>);

impl DomainCounts {
    /// Adds `weight` for each pod in `counts` to its domain of `key`. Returns how many pods are in a domain.
    fn add(&mut self, key: &str, snapshot: &Snapshot, counts: &Counts, weight: i64) -> i64 {
        let at = match self.0.iter().position(|(known, ..)| known == key) {
            Some(at) => at,
            None => {
                let topology = snapshot.topology(key);
                // A pod can name any number of keys. Only those that nodes have may lengthen the search.
                if topology.domains == 0 {
                    return 0;
                }
                let numbers = Arc::new(vec![0; topology.domains]);
                self.0.push((key.to_owned(), topology, numbers));
                self.0.len() - 1
            }
        };

        let (_, topology, numbers) = &mut self.0[at];
        let (numbers, mut inside) = (Arc::make_mut(numbers), 0);
        for (node, count) in counts {
            if let Some(domain) = topology.domain(*node) {
                numbers[domain] += weight * i64::from(*count);
                inside += i64::from(*count);
            }
        }
        inside
    }

    /// The number of the domain of `key` that `node` is in.
    fn at(&self, key: &str, node: &NodeInfo) -> Option<i64> {
        let (_, topology, numbers) = self.0.iter().find(|(known, ..)| known == key)?;
        Some(numbers[topology.domain(node.id)?])
    }

    /// The sum over all domains that `node` is in.
    fn sum(&self, node: &NodeInfo) -> i64 {
        self.0.iter().filter_map(|(_, topology, numbers)| Some(numbers[topology.domain(node.id)?])).sum()
    }
}

/// Cycle state: counts of matching pods per topology domain, for the required terms of the pod and of existing pods.
#[derive(Clone, Default)]
struct Relations {
    /// Pods that match all of the pod's required affinity terms, counted for each topology key.
    attract: DomainCounts,
    /// The sum of all numbers in `attract`.
    attracting: i64,
    /// Pods that match one of its required anti-affinity terms.
    avoid: DomainCounts,
    /// Pods whose required anti-affinity matches this pod.
    forbidden: DomainCounts,
    /// The changes that simulated additions and removals made to these three counts. They concern one node, the only
    /// one that is then filtered.
    moved: [i64; 3],
    /// The pod matches its own affinity terms, so the first of its group need not wait for another.
    attracts_itself: bool,
    namespaces: Arc<Namespaces>,
}

impl PreFilter for InterPodAffinity {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        snapshot: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        let namespaces = &snapshot.namespaces;
        let mut found = Relations { namespaces: Arc::clone(namespaces), ..Relations::default() };
        let attracts = |(namespace, kind): (&str, &Kind)| {
            pod.affinity
                .iter()
                .all(|term| term.selector.matches(Some(&kind.labels)) && covers(term, namespace, namespaces))
        };
        found.attracts_itself = pod.affinity.iter().all(|term| concerns(term, pod, namespaces));

        // The terms are matched once, not once for each key: a pod can have thousands of both.
        let mut attracting = Counts::default();
        if let Some(first) = pod.affinity.first() {
            concerned(first, snapshot, |other, counts| {
                if attracts(other) {
                    for (node, count) in counts {
                        *attracting.entry(*node).or_default() += count;
                    }
                }
            });
        }
        let keys: BTreeSet<&str> = pod.affinity.iter().map(|term| term.topology_key.as_str()).collect();
        for key in keys {
            found.attracting += found.attract.add(key, snapshot, &attracting, 1);
        }

        for term in &pod.anti_affinity {
            concerned(term, snapshot, |_, counts| _ = found.avoid.add(&term.topology_key, snapshot, counts, 1));
        }
        for (term_kind, term, counts) in snapshot.pods.terms_matching(pod) {
            if term_kind == TermKind::Apart && covers(term, &pod.key.namespace, namespaces) {
                found.forbidden.add(&term.topology_key, snapshot, counts, 1);
            }
        }
        state.put(found);
        Ok(None)
    }

    fn moved(&self, state: &mut CycleState, pod: &PodInfo, other: &PodInfo, node: &NodeInfo, by: i64) {
        let Some(found) = state.get_mut::<Relations>() else { return };
        let namespaces = &found.namespaces;
        let hits = |terms: &[AffinityTerm], whom: &PodInfo| {
            let inside = terms.iter().filter(|term| node.labels.contains_key(&term.topology_key));
            inside.filter(|term| concerns(term, whom, namespaces)).map(|_| by).sum::<i64>()
        };
        if !pod.affinity.is_empty() && pod.affinity.iter().all(|term| concerns(term, other, namespaces)) {
            found.moved[0] += by;
            found.attracting +=
                found.attract.0.iter().filter(|(_, of, _)| of.domain(node.id).is_some()).map(|_| by).sum::<i64>();
        }
        found.moved[1] += hits(&pod.anti_affinity, other);
        found.moved[2] += hits(&other.anti_affinity, pod);
    }
}

impl Filter for InterPodAffinity {
    fn filters(&self, state: &CycleState, pod: &PodInfo) -> bool {
        let is_avoided = |found: &Relations| !found.forbidden.0.is_empty() || found.moved[2] != 0;
        !pod.affinity.is_empty() || !pod.anti_affinity.is_empty() || state.get().is_some_and(is_avoided)
    }

    fn filter(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(found) = state.get::<Relations>() else { return Ok(()) };
        let first = found.attracting == 0 && found.attracts_itself;
        let near = |term: &AffinityTerm| found.attract.at(&term.topology_key, node);
        if !pod.affinity.iter().all(|term| near(term).is_some_and(|pods| first || pods + found.moved[0] > 0)) {
            return Err(Rejection::unresolvable("node(s) didn't match pod affinity rules"));
        }
        if found.avoid.sum(node) + found.moved[1] > 0 {
            return Err(Rejection::new("node(s) didn't match pod anti-affinity rules"));
        }
        if found.forbidden.sum(node) + found.moved[2] > 0 {
            return Err(Rejection::new("node(s) didn't satisfy existing pods anti-affinity rules"));
        }
        Ok(())
    }
}

/// Cycle state: the score of each topology domain.
#[derive(Clone)]
struct Worth(DomainCounts);

impl PreScore for InterPodAffinity {
    fn pre_score(&self, state: &mut CycleState, pod: &PodInfo, snapshot: &Snapshot, _: &[Arc<NodeInfo>]) {
        if self.ignore_preferred_terms_of_existing_pods && pod.preferred_pods.is_empty() {
            return;
        }
        let mut worth = DomainCounts::default();
        for one in &pod.preferred_pods {
            concerned(&one.term, snapshot, |_, counts| {
                _ = worth.add(&one.term.topology_key, snapshot, counts, one.weight)
            });
        }
        for (term_kind, term, counts) in snapshot.pods.terms_matching(pod) {
            let weight = match term_kind {
                TermKind::Near => self.hard_pod_affinity_weight,
                TermKind::Apart => 0,
                TermKind::Rather(weight) => weight,
            };
            if weight != 0 && covers(term, &pod.key.namespace, &snapshot.namespaces) {
                worth.add(&term.topology_key, snapshot, counts, weight);
            }
        }
        state.put(Worth(worth));
    }
}

impl Score for InterPodAffinity {
    fn scores(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Worth>().is_some_and(|worth| !worth.0.0.is_empty())
    }

    fn score(&self, state: &CycleState, _: &PodInfo, node: &NodeInfo, _: &Snapshot) -> i64 {
        state.get::<Worth>().map_or(0, |worth| worth.0.sum(node))
    }

    fn normalize(&self, _: &CycleState, _: &[Arc<NodeInfo>], scores: &mut [i64]) {
        let (lowest, highest) = (scores.iter().copied().min().unwrap_or(0), scores.iter().copied().max().unwrap_or(0));
        for score in scores {
            // Use floating point, to round as upstream does.
            let share = if highest > lowest { (*score - lowest) as f64 / (highest - lowest) as f64 } else { 0.0 };
            *score = (MAX_SCORE as f64 * share) as i64;
        }
    }
}
