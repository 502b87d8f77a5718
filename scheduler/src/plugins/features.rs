//! NodeDeclaredFeatures: a pod that needs a recent kubelet feature goes only to nodes that declare it.
//!
//! A node that declares no features counts as having all of them. Upstream counts it as having none, but pintle's agent
//! declares no features, and its nodes would be closed to these pods.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::Value;

use crate::field::Field;
use crate::framework::{Change, ClusterEvent, CycleState, Filter, Plugin, Points, PreFilter, Rejection, Sources};
use crate::state::{NodeInfo, PodInfo, Snapshot};

/// The features that a pod can need, and whether it does.
const FEATURES: [(&str, fn(&PodSpec) -> bool); 2] = [
    ("RestartAllContainersOnContainerExits", |spec| {
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
        rules.any(|rule| rule.action == "RestartAllContainers")
    }),
    ("UserNamespacesHostNetworkSupport", |spec| spec.host_network == Some(true) && spec.host_users == Some(false)),
];

pub struct NodeDeclaredFeatures;

/// Cycle state: the features that the pod needs. Absent if it needs none.
#[derive(Clone)]
struct Needed(Vec<&'static str>);

impl NodeDeclaredFeatures {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { pre_filter: Some(Arc::new(Self)), filter: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Needed {
    fn by(pod: &PodInfo) -> Self {
        Self(FEATURES.iter().filter(|(_, needs)| pod.spec().is_some_and(needs)).map(|(name, _)| *name).collect())
    }

    fn is_on(&self, node: &NodeInfo) -> bool {
        node.features.is_empty() || self.0.iter().all(|needed| node.features.iter().any(|declared| declared == needed))
    }
}

impl Plugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED | ClusterEvent::NODE_NOTES
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        change.node.is_none_or(|node| Needed::by(pod).is_on(node))
    }
}

impl PreFilter for NodeDeclaredFeatures {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        let needed = Needed::by(pod);
        if !needed.0.is_empty() {
            state.put(needed);
        }
        Ok(None)
    }
}

impl Filter for NodeDeclaredFeatures {
    fn filters(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Needed>().is_some()
    }

    fn filter(&self, state: &CycleState, _: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if state.get::<Needed>().is_none_or(|needed| needed.is_on(node)) {
            return Ok(());
        }
        Err(Rejection::unresolvable("node(s) didn't match Pod's required features"))
    }
}
