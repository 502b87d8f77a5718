//! Tells kubelets in a Node annotation how long they may cache Secrets and ConfigMaps: longer in a larger cluster.
//!
//! The Nodes of pintle's agents count for the size, but are not annotated. Agents do not read the annotation, and each
//! write to a Node goes to all watchers of Nodes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_api::node_agent;
use pintle_client::{Key, SharedReflector};
use serde_json::json;

use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found};

const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";

/// Upstream's steps: fewest nodes, most nodes, and seconds. They overlap, so that the TTL does not flap.
const STEPS: [(usize, usize, &str); 5] =
    [(0, 100, "0"), (90, 500, "15"), (450, 1000, "30"), (900, 2000, "60"), (1800, usize::MAX, "300")];

fn next_step(mut step: usize, nodes: usize) -> usize {
    while nodes > STEPS[step].1 {
        step += 1;
    }
    while nodes < STEPS[step].0 {
        step -= 1;
    }
    step
}

fn needs_update(node: &Node, step: usize) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    let is_agent = info.is_some_and(|info| node_agent::version(&info.kubelet_version).is_some())
        || node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(node_agent::LABEL));
    let current = node.metadata.annotations.as_ref().and_then(|annotations| annotations.get(ANNOTATION));
    !is_agent && current.map(String::as_str) != Some(STEPS[step].2)
}

fn outdated(nodes: &SharedReflector<Node>, step: usize) -> Vec<Key> {
    nodes.list().iter().filter(|node| needs_update(node, step)).map(|node| Key::of(&node.metadata)).collect()
}

pub(crate) struct NodeTtl {
    nodes: SharedReflector<Node>,
    /// An index into [`STEPS`]. Followers keep it current too.
    step: Arc<Mutex<usize>>,
}

impl NodeTtl {
    pub fn new(context: &Context) -> Self {
        Self { nodes: context.reflectors.of(), step: Arc::default() }
    }

    fn step(&self) -> usize {
        *self.step.lock()
    }
}

impl Controller for NodeTtl {
    const NAME: &'static str = "ttl-controller";

    fn watch(&self, intake: &Intake) {
        let intake = intake.clone();
        let nodes = self.nodes.clone();
        let shared = Arc::clone(&self.step);
        self.nodes.on_event(move |event| {
            let before = *shared.lock();
            let step = next_step(before, nodes.len());
            if step != before {
                *shared.lock() = step;
                outdated(&nodes, step).into_iter().for_each(|key| intake.add(key));
            } else if needs_update(event.object(), step) {
                intake.add(Key::of(&event.object().metadata));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        outdated(&self.nodes, self.step())
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let step = self.step();
        if !self.nodes.get(key).is_some_and(|node| needs_update(&node, step)) {
            return Ok(Outcome::Done);
        }

        let patch = json!({"metadata": {"annotations": {ANNOTATION: STEPS[step].2}}});
        let stored: Api<Node> = Api::all(lead.client.clone());
        match stored.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if !is_not_found(&error) => Err(api("set the TTL annotation of a node")(error)),
            _ => Ok(Outcome::Done),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_follows_cluster_size_with_hysteresis() {
        let mut step = 0;
        for (nodes, seconds) in [(100, "0"), (101, "15"), (90, "15"), (89, "0"), (5000, "300"), (0, "0")] {
            step = next_step(step, nodes);
            assert_eq!(STEPS[step].2, seconds, "{nodes} nodes");
        }
    }

    #[test]
    fn nodes_of_agents_are_not_annotated() {
        let mut node = Node::default();
        assert!(needs_update(&node, 0));
        node.status.get_or_insert_default().node_info.get_or_insert_default().kubelet_version = "v1.37.0+pintle".into();
        assert!(!needs_update(&node, 0));
    }
}
