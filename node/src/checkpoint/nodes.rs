//! Reduces the other Nodes to what routes and path probes need. That part is small, and rarely changes. No I/O.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;

use crate::psi;

pub(super) fn to_save(mut nodes: Vec<Arc<Node>>, own: &str) -> Vec<Arc<Node>> {
    for node in nodes.iter_mut().filter(|node| node.metadata.name.as_deref() != Some(own)) {
        *node = Arc::new(network_part(node));
    }
    nodes
}

fn network_part(node: &Node) -> Node {
    let mut annotations = node.annotations().clone();
    // In a large cluster, the pressure of some node changes all the time, and each change would rewrite the file.
    annotations.retain(|key, _| key.starts_with("pintle.io/") && key != psi::ANNOTATION);
    Node {
        metadata: ObjectMeta {
            name: node.metadata.name.clone(),
            creation_timestamp: node.metadata.creation_timestamp.clone(),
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
            "metadata": { "name": "w2", "annotations": { "pintle.io/tunnel-peers": "w1" } },
            "spec": { "podCIDR": "10.244.2.0/24" },
            "status": { "addresses": [{ "type": "InternalIP", "address": "10.0.0.2" }] },
        });
        let mut whole = network.clone();
        whole["metadata"]["resourceVersion"] = json!("7");
        whole["metadata"]["annotations"][psi::ANNOTATION] = json!("cpu=40");
        whole["status"]["conditions"] = json!([{ "type": "Ready", "status": "True" }]);

        assert_eq!(to_save(vec![node(&whole)], "w1"), [node(&network)]);
        assert_eq!(to_save(vec![node(&whole)], "w2"), [node(&whole)]);
    }
}
