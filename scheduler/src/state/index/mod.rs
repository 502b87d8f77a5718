//! The snapshot's index of pods by labels, affinity terms, PVCs and PodGroups.
//!
//! The pods of a workload are alike, so a selector is matched once against each kind of pod, and only against kinds
//! that have a label which it requires.
//!
//! Invariants: the cost of a query depends on the nodes in its result, not on the number of other pods. Nothing is
//! retained for deleted pods.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;

use pintle_client::{Key, LabelQuery};

use super::{AffinityTerm, Map, NodeId, PodInfo, Set};
use crate::limits;

/// Pods on each node; nodes without any are left out.
pub type Counts = Map<NodeId, i32>;

/// The type of a pod's affinity term: required affinity, required anti-affinity, or preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TermKind {
    Near,
    Apart,
    /// Positive weights attract, negative ones repel.
    Rather(i64),
}

impl TermKind {
    /// All affinity and anti-affinity terms of `pod`.
    pub fn of(pod: &PodInfo) -> impl Iterator<Item = (Self, &AffinityTerm)> {
        let near = pod.affinity.iter().map(|term| (Self::Near, term));
        let apart = pod.anti_affinity.iter().map(|term| (Self::Apart, term));
        near.chain(apart).chain(pod.preferred_pods.iter().map(|one| (Self::Rather(one.weight), &one.term)))
    }
}

#[derive(Default)]
pub struct PodIndex {
    namespaces: Map<String, NamespaceIndex>,
    /// Affinity terms, under the hash of each label of which their selector requires one, or under `None`.
    terms: Map<Option<u64>, Map<(TermKind, AffinityTerm), Counts>>,
    claims: Map<Key, Counts>,
    groups: Map<Key, Counts>,
    hasher: foldhash::fast::RandomState,
}

/// The pods of one namespace.
#[derive(Default)]
struct NamespaceIndex {
    kinds: Map<Kind, Counts>,
    /// Keyed by the hash of a label's key and value. A hash collision only costs an extra match.
    by_label: Map<u64, Set<Kind>>,
}

/// Pods with the same labels that are all terminating, or all not.
#[derive(Clone, PartialEq, Eq)]
pub struct Kind {
    hash: u64,
    pub is_terminating: bool,
    pub labels: Arc<BTreeMap<String, String>>,
}

impl Hash for Kind {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash);
    }
}

impl PodIndex {
    /// Calls `each` for the kinds of pods in `namespace` that `selector` matches, with where they are.
    pub fn matching(&self, namespace: &str, selector: &LabelQuery, mut each: impl FnMut(&Kind, &Counts)) {
        let Some(index) = self.namespaces.get(namespace) else { return };
        let mut look = |kind: &Kind, counts| {
            if selector.matches(Some(&kind.labels)) {
                each(kind, counts);
            }
        };
        let having = |(key, values)| {
            let sets = self.labels(key, values).into_iter().filter_map(|label| index.by_label.get(&label));
            sets.collect::<Vec<_>>()
        };
        match selector.demands().map(having).min_by_key(|sets| sets.iter().map(|set| set.len()).sum::<usize>()) {
            Some(sets) => sets.into_iter().flatten().for_each(|kind| look(kind, &index.kinds[kind])),
            None => index.kinds.iter().for_each(|(kind, counts)| look(kind, counts)),
        }
    }

    /// The namespaces that have pods.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.keys().map(String::as_str)
    }

    /// The affinity terms whose selector matches the labels of `pod`, each with the nodes of the pods that have it.
    pub fn terms_matching<'a>(
        &'a self,
        pod: &'a PodInfo,
    ) -> impl Iterator<Item = (TermKind, &'a AffinityTerm, &'a Counts)> {
        let labels = pod.labels().filter(|_| !self.terms.is_empty()).into_iter().flatten();
        let label_hashes = labels.map(|(key, value)| Some(self.label(key, value))).chain([None]);
        let terms = label_hashes.filter_map(|label| self.terms.get(&label)).flatten();
        terms
            .filter(|((_, term), _)| term.selector.matches(pod.labels()))
            .map(|((term_kind, term), counts)| (*term_kind, term, counts))
    }

    /// The nodes of the pods that use a PVC.
    pub fn users_of(&self, claim: &Key) -> Option<&Counts> {
        self.claims.get(claim)
    }

    /// The PodGroups that have pods on nodes.
    pub fn groups(&self) -> impl Iterator<Item = &Key> {
        self.groups.keys()
    }

    /// How many pods of a PodGroup have a node and are not ending.
    pub fn members_of(&self, group: &Key) -> usize {
        self.groups.get(group).map_or(0, |counts| counts.values().map(|count| count.unsigned_abs() as usize).sum())
    }

    /// Updates the index after the pods of `node` changed from `before` to `after`.
    pub(super) fn replace(&mut self, node: NodeId, before: &[Arc<PodInfo>], after: &[Arc<PodInfo>]) {
        let same = before.iter().zip(after).take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        let (before, after) = (&before[same..], &after[same..]);
        // Add first, so that a kind whose only pod was replaced stays in the index.
        for (pods, others, by) in [(after, before, 1), (before, after, -1)] {
            for pod in pods.iter().filter(|pod| !others.iter().any(|other| Arc::ptr_eq(pod, other))) {
                self.count_labels(pod, node, by);
                self.count_terms(pod, node, by);
                pod.group().filter(|_| !pod.is_terminating()).inspect(|key| _ = count(&mut self.groups, key, node, by));
                pod.claims.iter().for_each(|claim| _ = count(&mut self.claims, claim, node, by));
            }
        }
    }

    fn count_labels(&mut self, pod: &PodInfo, node: NodeId, by: i32) {
        let labels = Arc::new(pod.labels().cloned().unwrap_or_default());
        let kind = Kind { hash: self.hasher.hash_one(&labels), is_terminating: pod.is_terminating(), labels };
        let namespace = &pod.key.namespace;
        if !self.namespaces.contains_key(namespace) {
            self.namespaces.insert(namespace.clone(), NamespaceIndex::default());
        }
        let Some(index) = self.namespaces.get_mut(namespace) else { return };
        if !count(&mut index.kinds, &kind, node, by) {
            return;
        }
        for (key, value) in pod.labels().into_iter().flatten() {
            let label = self.hasher.hash_one((key.as_str(), value.as_str()));
            let kinds = index.by_label.entry(label).or_default();
            let _ = if by > 0 { kinds.insert(kind.clone()) } else { kinds.remove(&kind) };
            if kinds.is_empty() {
                index.by_label.remove(&label);
            }
        }
        if index.kinds.is_empty() {
            self.namespaces.remove(namespace);
        }
    }

    fn count_terms(&mut self, pod: &PodInfo, node: NodeId, by: i32) {
        for (term_kind, term) in TermKind::of(pod) {
            let demanded = term.selector.demands().find(|(_, values)| values.len() <= limits::INDEXED_TERM_VALUES);
            let demanded = demanded.map(|(key, values)| self.labels(key, values));
            let labels = demanded.map_or(vec![None], |labels| labels.into_iter().map(Some).collect());
            let term_kind = (term_kind, term.clone());
            for label in labels {
                let terms = self.terms.entry(label).or_default();
                count(terms, &term_kind, node, by);
                if terms.is_empty() {
                    self.terms.remove(&label);
                }
            }
        }
    }

    fn label(&self, key: &str, value: &str) -> u64 {
        self.hasher.hash_one((key, value))
    }

    /// Each once, though a selector may name a value twice.
    fn labels(&self, key: &str, values: &[String]) -> Vec<u64> {
        let mut labels: Vec<u64> = values.iter().map(|value| self.label(key, value)).collect();
        labels.sort_unstable();
        labels.dedup();
        labels
    }
}

/// Adds `by` to what `node` has under `key`. True if the key came or went by that.
fn count<K: Clone + Eq + Hash>(all: &mut Map<K, Counts>, key: &K, node: NodeId, by: i32) -> bool {
    let Some(counts) = all.get_mut(key) else {
        all.insert(key.clone(), [(node, by)].into_iter().collect());
        return true;
    };
    let count = counts.entry(node).or_insert(0);
    *count += by;
    if *count == 0 {
        counts.remove(&node);
    }
    counts.is_empty() && all.remove(key).is_some()
}

#[cfg(test)]
mod tests;
