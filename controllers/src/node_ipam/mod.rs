//! Node IPAM: assigns each node a block of the cluster's pod network (`spec.podCIDR`). A block is never changed or
//! revoked.
//!
//! Invariants: there is one worker and one key for all nodes, so two nodes are never planned from the same state. An
//! assigned block is remembered until the cache shows it.

pub mod plan;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_api::family::{self, Family};
use pintle_client::{Key, SharedReflector, addresses};
use serde_json::json;

use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found};
use plan::Range;

pub struct NodeIpam {
    nodes: SharedReflector<Node>,
    range: Range,
    given: Mutex<BTreeMap<String, String>>,
}

impl NodeIpam {
    pub fn new(context: &Context, range: Range) -> Self {
        Self { nodes: context.reflectors.of(), range, given: Mutex::default() }
    }
}

fn all_nodes() -> Key {
    Key::cluster("nodes")
}

fn block(node: &Node) -> Option<&str> {
    node.spec.as_ref()?.pod_cidr.as_deref().filter(|cidr| !cidr.is_empty())
}

/// The node's blocks of both address families.
fn blocks_of(node: &Node) -> impl Iterator<Item = &str> {
    Family::ALL.into_iter().filter_map(move |family| addresses::block(node, family))
}

impl Controller for NodeIpam {
    const NAME: &'static str = "node-ipam";
    const WORKERS: usize = 1;

    fn watch(&self, intake: &Intake) {
        // A node that has its block matters only when it is deleted, which frees the block.
        let sink = intake.clone();
        self.nodes.on_event(move |event| {
            if event.is_deleted() || block(event.object()).is_none() {
                sink.add(all_nodes());
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        vec![all_nodes()]
    }

    fn begin(&self) {
        self.given.lock().clear();
    }

    async fn reconcile(&self, _: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let nodes = self.nodes.list();
        let waiting: BTreeSet<&str> = nodes
            .iter()
            .filter(|node| block(node).is_none())
            .filter_map(|node| node.metadata.name.as_deref())
            .collect();
        let (used, waiting): (Vec<String>, Vec<&str>) = {
            let mut given = self.given.lock();
            given.retain(|name, _| waiting.contains(name.as_str()));
            let used = nodes.iter().flat_map(|node| blocks_of(node));
            let used = used.map(str::to_owned).chain(given.values().cloned()).collect();
            (used, waiting.into_iter().filter(|name| !given.contains_key(*name)).collect())
        };
        let blocks = self.range.assign(used.iter().map(String::as_str), waiting.len());
        if blocks.len() < waiting.len() {
            tracing::error!(nodes = waiting.len() - blocks.len(), "the pod network has no block left for some nodes");
        }
        let stored: Api<Node> = Api::all(lead.client.clone());
        for (name, block) in waiting.into_iter().zip(blocks) {
            let cidrs: Vec<&str> = family::parts(&block).collect();
            let patch = json!({"spec": {"podCIDR": cidrs.first(), "podCIDRs": cidrs}});
            match stored.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                Ok(_) => drop(self.given.lock().insert(name.to_owned(), block)),
                Err(error) if is_not_found(&error) => (),
                Err(error) => return Err(api(format!("give node {name} its pod network"))(error)),
            }
        }
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_block_of_a_node_is_in_use_too() {
        let spec = json!({"podCIDR": "10.244.0.0/24", "podCIDRs": ["10.244.0.0/24", "fd00::/64"]});
        let node: Node = serde_json::from_value(json!({"spec": spec})).expect("a node");
        let range = Range::new("10.244.0.0/16,fd00::/56", 24).expect("a range");
        assert_eq!(range.assign(blocks_of(&node), 1), ["10.244.1.0/24,fd00:0:0:1::/64"]);
    }
}
