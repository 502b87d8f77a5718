//! Reduces the other Nodes to what routes, path probes and Service rules need. That part is small, and rarely changes.
//! No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeSpec, NodeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use pintle_api::family::Family;
use pintle_client::addresses;
use pintle_client::balancers::SHARED_ADDRESS;

use crate::psi;

pub(super) fn to_save(mut nodes: Vec<Arc<Node>>, own: &str) -> Vec<Arc<Node>> {
    let mut owners: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for address in nodes.iter().flat_map(|node| internal_addresses(node)) {
        *owners.entry(address).or_default() += 1;
    }

    for node in nodes.iter_mut().filter(|node| node.metadata.name.as_deref() != Some(own)) {
        let mut part = network_part(node);
        // Path probes tell a replaced machine's Node from its successor by readiness.
        if internal_addresses(node).iter().any(|address| owners[address] > 1) {
            part.status.get_or_insert_default().conditions = readiness(node).map(|ready| vec![ready]);
        }
        *node = Arc::new(part);
    }
    nodes
}

fn internal_addresses(node: &Node) -> Vec<IpAddr> {
    Family::ALL.into_iter().filter_map(|family| addresses::of_node(node, "InternalIP", family)).collect()
}

/// The Ready condition without its times, which change with each heartbeat.
fn readiness(node: &Node) -> Option<NodeCondition> {
    let ready = node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == "Ready")?;
    Some(NodeCondition { type_: ready.type_.clone(), status: ready.status.clone(), ..NodeCondition::default() })
}

fn network_part(node: &Node) -> Node {
    let mut annotations = node.annotations().clone();
    // In a large cluster, the pressure of some node changes all the time, and each change would rewrite the file.
    annotations.retain(|key, _| key.starts_with("pintle.io/") && key != psi::ANNOTATION);
    Node {
        metadata: ObjectMeta {
            name: node.metadata.name.clone(),
            creation_timestamp: node.metadata.creation_timestamp.clone(),
            labels: node
                .labels()
                .get(SHARED_ADDRESS)
                .map(|value| BTreeMap::from([(SHARED_ADDRESS.to_owned(), value.clone())])),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: node.spec.as_ref().map(|spec| NodeSpec {
            pod_cidr: spec.pod_cidr.clone(),
            pod_cidrs: spec.pod_cidrs.clone(),
            ..NodeSpec::default()
        }),
        status: node
            .status
            .as_ref()
            .map(|status| NodeStatus { addresses: status.addresses.clone(), ..NodeStatus::default() }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn other_nodes_keep_only_their_network() {
        let node = |value: &Value| Arc::new(serde_json::from_value::<Node>(value.clone()).expect("node"));
        let network = json!({
            "metadata": { "name": "w2", "labels": { SHARED_ADDRESS: "true" },
                "annotations": { "pintle.io/tunnel-peers": "w1" } },
            "spec": { "podCIDR": "10.244.2.0/24" },
            "status": { "addresses": [{ "type": "InternalIP", "address": "10.0.0.2" }] },
        });
        let mut whole = network.clone();
        whole["metadata"]["resourceVersion"] = json!("7");
        whole["metadata"]["labels"]["team"] = json!("a");
        whole["metadata"]["annotations"][psi::ANNOTATION] = json!("cpu=40");
        whole["status"]["conditions"] = json!([{ "type": "Ready", "status": "True" }]);

        assert_eq!(to_save(vec![node(&whole)], "w1"), [node(&network)]);
        assert_eq!(to_save(vec![node(&whole)], "w2"), [node(&whole)]);
    }

    #[test]
    fn nodes_with_one_address_keep_their_readiness() {
        let nodes = [("old", "Unknown"), ("successor", "True")].map(|(name, ready)| {
            let node = json!({
                "metadata": { "name": name, "annotations": {} },
                "status": {
                    "addresses": [{ "type": "InternalIP", "address": "10.0.0.2" }],
                    "conditions": [{ "type": "Ready", "status": ready }],
                },
            });
            Arc::new(serde_json::from_value::<Node>(node).expect("node"))
        });
        assert_eq!(to_save(nodes.to_vec(), "w1"), nodes);
    }
}
