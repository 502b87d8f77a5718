//! Names of earlier releases, kept so that code written against them compiles.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::cycle::Verdict;
use crate::framework::Rejection;
use crate::state::{AffinityTerm, Counts, NodeInfo, PodIndex, PodInfo, Simulation, Snapshot, TermKind};
use crate::trial::Trial;

impl Trial {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `evaluate`")]
    pub fn judge(&mut self, pod: Pod) -> Result<Vec<Verdict>, (&'static str, Rejection)> {
        self.evaluate(pod)
    }
}

impl Snapshot {
    /// Returns the nodes that have a pod with pod affinity or anti-affinity. Scans all pods.
    #[doc(hidden)]
    pub fn affine_nodes(&self) -> impl Iterator<Item = &Arc<NodeInfo>> {
        self.nodes.iter().filter(|node| node.pods.iter().any(|pod| pod.has_pod_affinity()))
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `index_of`")]
    pub fn place_of(&self, name: &str) -> Option<usize> {
        self.index_of(name)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `simulate`")]
    pub fn in_thought<T>(&mut self, run: impl FnOnce(&mut Simulation<'_>) -> T) -> T {
        self.simulate(run)
    }
}

/// Rebuilds the indexes, which takes time linear in the number of pods.
impl Clone for Snapshot {
    fn clone(&self) -> Self {
        let mut copy = Self::default();
        for node in &self.nodes {
            copy.set(node.id, Some(Arc::clone(node)));
        }
        copy.order(self.nodes.iter().map(|node| node.id).collect());

        copy.image_nodes.clone_from(&self.image_nodes);
        copy.namespaces.clone_from(&self.namespaces);
        copy.nominations.clone_from(&self.nominations);
        copy
    }
}

impl PodIndex {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `terms_matching`")]
    pub fn wishes_about<'a>(
        &'a self,
        pod: &'a PodInfo,
    ) -> impl Iterator<Item = (TermKind, &'a AffinityTerm, &'a Counts)> {
        self.terms_matching(pod)
    }
}

pub mod cycle {
    pub use crate::cycle::evaluate as judge;
}

pub mod gang {
    #[deprecated(note = "renamed to `Assignment`")]
    pub type Seat = crate::cycle::gang::Assignment;
}

pub mod limits {
    #[deprecated(note = "renamed to `TRACKED_NOMINATIONS`")]
    pub const NOTED_PROMISES: usize = crate::limits::TRACKED_NOMINATIONS;
}

pub mod state {
    pub use crate::state::TermKind as Wish;

    #[deprecated(note = "renamed to `Simulation`")]
    pub type Thought<'a> = crate::state::Simulation<'a>;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};

    use crate::state::{Cache, PodInfo, Snapshot};

    /// Nodes `a` and `b`, each with a pod of its name. Only pod `b` has anti-affinity.
    fn snapshot() -> Snapshot {
        let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "web"}}});
        let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        let mut cache = Cache::default();
        for (name, affinity) in [("a", json!({})), ("b", apart)] {
            let spec = json!({"nodeName": name, "affinity": affinity, "containers": []});
            let pod = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": spec});
            cache.set_node(&from_value(json!({"metadata": {"name": name}})).expect("a node"));
            cache.set_pod(&Arc::new(PodInfo::new(Arc::new(from_value(pod).expect("a pod")))));
        }
        cache.copy()()
    }

    #[test]
    fn cloned_snapshot_is_independent() {
        let original = snapshot();
        let mut copy = original.clone();
        assert_eq!(copy.index_of("b"), original.index_of("b"));

        copy.lift_pod("b", "b");
        assert_eq!((original.affine_nodes().count(), copy.affine_nodes().count()), (1, 0));
    }

    #[test]
    fn affine_nodes_omit_nodes_without_pod_affinity() {
        let names: Vec<_> = snapshot().affine_nodes().map(|node| node.name.clone()).collect();
        assert_eq!(names, ["b"]);
    }
}
