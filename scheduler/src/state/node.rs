//! A node with the pods on it, summed up.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Taint};
use pintle_rules::placement::HostPort;

use super::pod::PodInfo;
use super::resources::Resources;

const ZONE: &str = "topology.kubernetes.io/zone";

/// The prefix of the node annotations that plugins see.
pub const NOTES: &str = "pintle.io/";

/// A small number that a node keeps for as long as it exists: tables about nodes are vectors.
pub type NodeId = u32;

/// Everything plugins ask of a node. Copied on write: snapshots share what has not changed.
#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    pub id: NodeId,
    pub name: String,
    pub labels: Arc<BTreeMap<String, String>>,
    /// Its annotations that begin with [`NOTES`].
    pub notes: Arc<BTreeMap<String, String>>,
    /// `status.declaredFeatures`.
    pub features: Arc<[String]>,
    pub taints: Vec<Taint>,
    pub unschedulable: bool,
    pub allocatable: Resources,
    pub requested: Resources,
    /// Requested CPU (millicores) and memory, with a default for containers without requests.
    pub estimated: (i64, i64),
    pub pods: Vec<Arc<PodInfo>>,
    pub images: Arc<HashMap<String, i64>>,
}

impl NodeInfo {
    pub(super) fn set_node(&mut self, node: &Node) {
        let (spec, status) = (node.spec.as_ref(), node.status.as_ref());
        self.name = node.metadata.name.clone().unwrap_or_default();
        self.labels = Arc::new(node.metadata.labels.clone().unwrap_or_default());
        self.notes = Arc::new(Self::notes_of(node).map(|(key, value)| (key.clone(), value.clone())).collect());
        self.features = status.and_then(|status| status.declared_features.clone()).unwrap_or_default().into();
        self.taints = spec.and_then(|spec| spec.taints.clone()).unwrap_or_default();
        self.unschedulable = spec.and_then(|spec| spec.unschedulable).unwrap_or(false);
        self.allocatable = Resources::read(status.and_then(|status| status.allocatable.as_ref()));
        let images: HashMap<String, i64> = status
            .into_iter()
            .flat_map(|status| status.images.iter().flatten())
            .flat_map(|image| {
                let size = image.size_bytes.unwrap_or(0);
                image.names.iter().flatten().map(move |name| (name.clone(), size))
            })
            .collect();
        if *self.images != images {
            self.images = Arc::new(images);
        }
    }

    pub(crate) fn notes_of(node: &Node) -> impl Iterator<Item = (&String, &String)> {
        node.metadata.annotations.iter().flatten().filter(|(key, _)| key.starts_with(NOTES))
    }

    /// The node's failure domain; nodes without one share the empty one.
    pub fn zone(&self) -> &str {
        self.labels.get(ZONE).map(String::as_str).unwrap_or_default()
    }

    pub(crate) fn add(&mut self, pod: Arc<PodInfo>) {
        self.requested.add(&pod.requests);
        self.estimated.0 = self.estimated.0.saturating_add(pod.estimate.0);
        self.estimated.1 = self.estimated.1.saturating_add(pod.estimate.1);
        self.pods.push(pod);
    }

    pub(crate) fn remove(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let pod = Arc::clone(self.pods.iter().find(|pod| pod.uid == uid)?);
        self.take(&pod);
        Some(pod)
    }

    /// Removes one of [`pods`](Self::pods) by address, without reading the others.
    pub(crate) fn take(&mut self, pod: &Arc<PodInfo>) {
        let Some(at) = self.pods.iter().rposition(|other| Arc::ptr_eq(other, pod)) else { return };
        self.pods.swap_remove(at);

        // A sum that overflowed has lost the amounts of the other pods.
        if self.requested.is_saturated() || self.estimated.0 == i64::MAX || self.estimated.1 == i64::MAX {
            self.requested = Resources::default();
            self.estimated = (0, 0);
            for other in std::mem::take(&mut self.pods) {
                self.add(other);
            }
            return;
        }

        self.requested.subtract(&pod.requests);
        self.estimated.0 = self.estimated.0.saturating_sub(pod.estimate.0);
        self.estimated.1 = self.estimated.1.saturating_sub(pod.estimate.1);
    }

    /// True if one of the pods here takes one of `ports`.
    pub fn has_port_conflict(&self, ports: &[HostPort]) -> bool {
        !ports.is_empty()
            && self
                .pods
                .iter()
                .any(|pod| pod.ports.iter().any(|taken| ports.iter().any(|port| port.conflicts_with(taken))))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn requests_are_exact_again_after_a_huge_pod_has_left() {
        let mut node = NodeInfo::default();
        for (uid, memory) in [("small", "1000"), ("huge", "7Ei"), ("huge-too", "7Ei")] {
            let containers = json!([{"name": "c", "resources": {"requests": {"memory": memory}}}]);
            let pod = json!({"metadata": {"uid": uid}, "spec": {"containers": containers}});
            node.add(Arc::new(PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod")))));
        }

        node.remove("huge");
        node.remove("huge-too");
        assert_eq!(node.requested.memory, 1000);
        assert_eq!(node.estimated.1, 1000);
    }
}
