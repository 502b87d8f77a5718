//! Tells the Nodes of kubelets from those of agents. Pure.

use k8s_openapi::api::core::v1::Node;
use pintle_api::node_agent;

/// Whether a kubelet runs the node. It then has none of the agent's functions, such as local volumes.
pub fn has_kubelet(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| node_agent::is_kubelet(&info.kubelet_version))
}
