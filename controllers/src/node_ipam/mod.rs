//! Node IPAM: assigns each node a block of the cluster's pod network (`spec.podCIDR`). A block is never changed or
//! revoked.
//!
//! Invariants: there is one worker and one key for all nodes, so two nodes are never planned from the same state. An
//! assigned block is remembered until the cache shows it, also if its write has an unknown outcome.

pub mod plan;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_api::family::{self, Family};
use pintle_client::json::Lenient;
use pintle_client::object::reference;
use pintle_client::{Key, Recorder, SharedReflector, addresses};
use serde_json::json;

use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found, is_refused};
use plan::Range;

pub struct NodeIpam {
    nodes: SharedReflector<Node>,
    range: Range,
    given: Mutex<BTreeMap<String, Assignment>>,
    recorder: Recorder,
}

/// A block that the cache does not show yet.
struct Assignment {
    uid: Option<String>,
    block: String,
    stored: Stored,
}

#[derive(PartialEq, Eq)]
enum Stored {
    No,
    /// A write had an unknown outcome. The refusal of a later write does not settle that.
    Maybe,
    Yes,
}

impl NodeIpam {
    pub fn new(context: &Context, range: Range) -> Self {
        Self {
            nodes: context.reflectors.of(),
            range,
            given: Mutex::default(),
            recorder: context.recorder("cidrAllocator"),
        }
    }

    /// Reserves a block for each node that has none, and returns the nodes and blocks that must be written.
    fn reserve(&self) -> Vec<(String, String)> {
        let nodes = self.nodes.list();
        let unassigned = nodes.iter().filter(|node| block(node).is_none());
        let mut waiting: BTreeMap<&str, &Node> =
            unassigned.filter_map(|node| Some((node.metadata.name.as_deref()?, &**node))).collect();

        let mut given = self.given.lock();
        given.retain(|name, assignment| {
            waiting.get(name.as_str()).is_some_and(|node| node.metadata.uid == assignment.uid)
        });
        waiting.retain(|name, node| !given.contains_key(*name) && node.metadata.deletion_timestamp.is_none());

        let used =
            nodes.iter().flat_map(|node| blocks_of(node)).chain(given.values().map(|given| given.block.as_str()));
        let blocks = self.range.assign(used, waiting.len());
        if blocks.len() < waiting.len() {
            tracing::error!(nodes = waiting.len() - blocks.len(), "the pod network has no block left for some nodes");
        }
        for (name, node) in waiting.iter().skip(blocks.len()) {
            self.recorder.normal(
                reference(*node),
                "CIDRNotAvailable",
                format!("Node {name} status is now: CIDRNotAvailable"),
            );
        }

        for ((name, node), block) in waiting.into_iter().zip(blocks) {
            given.insert(name.to_owned(), Assignment { uid: node.metadata.uid.clone(), block, stored: Stored::No });
        }
        let unwritten = given.iter().filter(|(_, assignment)| assignment.stored != Stored::Yes);
        unwritten.map(|(name, assignment)| (name.clone(), assignment.block.clone())).collect()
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
        let stored: Api<Lenient<Node>> = Api::all(lead.client.clone());
        let mut result = Ok(Outcome::Done);
        for (name, block) in self.reserve() {
            let cidrs: Vec<&str> = family::parts(&block).collect();
            // The reservation ends with this uid, so the block must not land on a recreated Node.
            let uid = self.given.lock().get(&name).and_then(|assignment| assignment.uid.clone());
            let patch = json!({"metadata": {"uid": uid}, "spec": {"podCIDR": cidrs.first(), "podCIDRs": cidrs}});
            let Err(error) = stored.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await else {
                self.given.lock().entry(name).and_modify(|assignment| assignment.stored = Stored::Yes);
                continue;
            };

            if is_refused(&error) {
                self.given.lock().retain(|node, assignment| *node != name || assignment.stored != Stored::No);
            } else {
                self.given.lock().entry(name.clone()).and_modify(|assignment| assignment.stored = Stored::Maybe);
            }
            if !is_not_found(&error) {
                if let Some(node) = self.nodes.get(&Key::cluster(name.as_str())) {
                    let text = format!("Node {name} status is now: CIDRAssignmentFailed");
                    self.recorder.normal(reference(&*node), "CIDRAssignmentFailed", text);
                }
                result = result.and(Err(api(format!("give node {name} its pod network"))(error)));
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, failure, ok};

    #[test]
    fn secondary_pod_cidr_counts_as_allocated() {
        let spec = json!({"podCIDR": "10.244.0.0/24", "podCIDRs": ["10.244.0.0/24", "fd00::/64"]});
        let node: Node = serde_json::from_value(json!({"spec": spec})).expect("a node");
        let range = Range::new("10.244.0.0/16,fd00::/56", 24).expect("a range");
        assert_eq!(range.assign(blocks_of(&node), 1), ["10.244.1.0/24,fd00:0:0:1::/64"]);
    }

    #[tokio::test]
    async fn failed_write_blocks_no_other_node_and_keeps_its_block_reserved() {
        let written: Arc<Mutex<Vec<String>>> = Arc::default();
        let log = Arc::clone(&written);
        let api = FakeApi::new(move |request, body| {
            let node = request.rsplit('/').next().unwrap_or_default();
            log.lock().push(format!("{node} {}", body["spec"]["podCIDR"].as_str().unwrap_or_default()));
            if node == "b" { failure(504, "Timeout") } else { ok() }
        });
        let controller = NodeIpam::new(&fake_api::context(), Range::new("10.0.0.0/16", 24).expect("a range"));

        for joining in [["b", "c"].as_slice(), &["a"]] {
            for name in joining {
                controller.nodes.apply(serde_json::from_value(json!({"metadata": {"name": name}})).expect("a node"));
            }
            assert!(controller.reconcile(&all_nodes(), &api.lead).await.is_err());
        }

        assert_eq!(*written.lock(), ["b 10.0.0.0/24", "c 10.0.1.0/24", "a 10.0.2.0/24", "b 10.0.0.0/24"]);
    }

    #[tokio::test]
    async fn allocation_waits_only_for_a_node_whose_block_is_unknown() {
        let context = fake_api::context_with::<Node>(&[
            json!({"type": "OMITTED", "object": [["", "unknown"]]}),
            json!({"type": "ADDED", "object": fake_api::undecodable_node("old")}),
            json!({"type": "ADDED", "object": {"metadata": {"name": "new"}}}),
        ])
        .await;
        let waits = crate::runtime::dependencies::node_with_unknown_cidr(&context.reflectors);
        let nodes = context.reflectors.quarantined();
        let awaited: Vec<_> = nodes.iter().map(|node| (node.key.name.as_str(), waits(&all_nodes(), node))).collect();
        assert_eq!(awaited, [("old", false), ("unknown", true)]);

        let controller = NodeIpam::new(&context, Range::new("10.0.0.0/16", 24).expect("a range"));
        assert_eq!(controller.reserve(), [("new".to_owned(), "10.0.1.0/24".to_owned())]);
    }

    #[tokio::test]
    async fn refusal_frees_a_block_only_if_no_earlier_write_may_have_stored_it() {
        for (first_code, next_block) in [(403, "10.0.0.0/24"), (504, "10.0.1.0/24")] {
            let controller = NodeIpam::new(&fake_api::context(), Range::new("10.0.0.0/16", 24).expect("a range"));
            controller.nodes.apply(serde_json::from_value(json!({"metadata": {"name": "b"}})).expect("a node"));
            for code in [first_code, 403] {
                let api = FakeApi::new(move |_, _| failure(code, "Failure"));
                assert!(controller.reconcile(&all_nodes(), &api.lead).await.is_err());
            }

            controller.nodes.apply(serde_json::from_value(json!({"metadata": {"name": "a"}})).expect("a node"));
            assert_eq!(controller.reserve()[0], ("a".to_owned(), next_block.to_owned()));
        }
    }

    #[tokio::test]
    async fn block_is_written_only_to_the_node_that_it_was_reserved_for() {
        let api =
            FakeApi::new(|_, body| if body["metadata"]["uid"] == "old" { failure(409, "Conflict") } else { ok() });
        let controller = NodeIpam::new(&fake_api::context(), Range::new("10.0.0.0/16", 24).expect("a range"));
        let node = json!({"metadata": {"name": "n", "uid": "old"}});
        controller.nodes.apply(serde_json::from_value(node).expect("a node"));

        assert!(controller.reconcile(&all_nodes(), &api.lead).await.is_err_and(|error| error.is_conflict()));
    }

    #[tokio::test]
    async fn terminating_node_gets_no_block() {
        let controller = NodeIpam::new(&fake_api::context(), Range::new("10.0.0.0/16", 24).expect("a range"));
        let node = json!({"metadata": {"name": "n", "deletionTimestamp": "2001-01-01T00:00:00Z"}});
        controller.nodes.apply(serde_json::from_value(node).expect("a node"));

        assert!(controller.reserve().is_empty());
    }

    #[tokio::test]
    async fn recreated_node_gets_a_block_again() {
        let api = FakeApi::new(|_, _| ok());
        let controller = NodeIpam::new(&fake_api::context(), Range::new("10.0.0.0/16", 24).expect("a range"));

        for uid in ["first", "second"] {
            let node = json!({"metadata": {"name": "n", "uid": uid}});
            controller.nodes.apply(serde_json::from_value(node).expect("a node"));
            controller.reconcile(&all_nodes(), &api.lead).await.expect("reconciled");
            assert_eq!(api.take_writes(), ["PATCH /api/v1/nodes/n"]);
        }
    }
}
