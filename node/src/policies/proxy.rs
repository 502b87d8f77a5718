//! Recognises the connections of the Ingress and Gateway proxy, of this node and of others (ADR 72).

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::IngressClass;
use pintle_api::family::Family;
use pintle_api::node_agent::{INGRESS_MANAGER, SLICE_MANAGED_BY};
use pintle_base::clock;
use pintle_client::SharedReflector;
use pintle_rules::proxy_policies::{self, MARK, TTL};

use crate::options::BRIDGE;
use crate::{limits, nft};

/// Matches the packets of this node's proxy. Probes have neither the mark nor, as a rule, the TTL.
pub(super) fn local(family: Family) -> String {
    format!("meta mark and {MARK:#x} != 0 {} {TTL} ", ttl(family))
}

/// Matches the packets of the proxies whose addresses are in `set`, after this node has decremented their TTL. A
/// masqueraded packet has such an address too, but the node that forwarded it has decremented the TTL once more.
pub(super) fn remote(family: Family, set: &str) -> String {
    format!("iifname != {BRIDGE} {} {} {} saddr @{set} ", ttl(family), TTL - 1, nft::header(family))
}

fn ttl(family: Family) -> &'static str {
    family.choose("ip ttl", "ip6 hoplimit")
}

/// The proxies of the cluster.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Proxies {
    /// The addresses in both families, by node.
    pub(super) nodes: BTreeMap<String, Vec<IpAddr>>,
    pub(super) own_node: String,
    /// Whether this node's proxy passes all policies, as in earlier releases.
    pub(super) is_own_exempt: bool,
}

/// The caches that describe the proxies.
pub(crate) struct ProxyViews {
    pub(crate) node_name: String,
    pub(crate) nodes: SharedReflector<Node>,
    /// Never known on a node that serves no Ingresses.
    pub(crate) classes: SharedReflector<IngressClass>,
}

impl Default for ProxyViews {
    fn default() -> Self {
        let nodes = SharedReflector::<Node>::detached();
        nodes.replace(Vec::new());
        let classes = SharedReflector::<IngressClass>::detached();
        classes.replace(Vec::new());
        Self { node_name: String::new(), nodes, classes }
    }
}

impl ProxyViews {
    pub(super) fn current(&self, slices: &SharedReflector<EndpointSlice>) -> Proxies {
        // The checkpoint of an earlier release has the slices, but no other Node than this one.
        let mut nodes = if self.nodes.is_ready() { BTreeMap::new() } else { serving_nodes(slices) };
        for node in self.nodes.list() {
            nodes.insert(node.metadata.name.clone().unwrap_or_default(), proxy_policies::addresses(&node));
        }
        Proxies {
            nodes,
            own_node: self.node_name.clone(),
            // Policies do not wait for the classes, which a checkpoint may lack.
            is_own_exempt: self.classes.is_known() && !proxy_policies::is_enforced_locally(&self.classes.list()),
        }
    }

    /// Returns once the proxies differ from `known`. Most changes of a Node do not affect them.
    pub(super) async fn changed(&self, known: &Proxies, slices: &SharedReflector<EndpointSlice>) {
        let mut nodes = self.nodes.changes();
        let mut classes = self.classes.changes();
        while self.current(slices) == *known {
            tokio::select! {
                () = nodes.changed() => (),
                () = classes.changed() => (),
            }
            clock::sleep(limits::PROXY_SETTLE).await;
        }
    }
}

/// The InternalIPs of the nodes that are endpoints of the Services of Ingresses and Gateways.
fn serving_nodes(slices: &SharedReflector<EndpointSlice>) -> BTreeMap<String, Vec<IpAddr>> {
    let mut nodes: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    for slice in slices.in_namespace("kube-system") {
        let manager = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SLICE_MANAGED_BY));
        if manager.map(String::as_str) != Some(INGRESS_MANAGER) {
            continue;
        }
        for endpoint in slice.endpoints.iter().flatten() {
            let Some(name) = &endpoint.node_name else { continue };
            let addresses = nodes.entry(name.clone()).or_default();
            addresses.extend(endpoint.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()));
            addresses.sort_unstable();
            addresses.dedup();
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn slice(namespace: &str, manager: &str, node: &str) -> EndpointSlice {
        let metadata = json!({ "namespace": namespace, "name": node, "labels": { SLICE_MANAGED_BY: manager } });
        let endpoints = json!([{ "nodeName": node, "addresses": ["192.0.2.1"] }]);
        let slice = json!({ "metadata": metadata, "addressType": "IPv4", "endpoints": endpoints });
        serde_json::from_value(slice).expect("a slice")
    }

    #[tokio::test]
    async fn own_proxy_is_not_exempt_while_the_classes_are_unknown() {
        let slices = SharedReflector::<EndpointSlice>::detached();
        let views = ProxyViews { classes: SharedReflector::detached(), ..ProxyViews::default() };
        assert!(!views.current(&slices).is_own_exempt);

        views.classes.seed(Vec::new());
        assert!(views.current(&slices).is_own_exempt);
    }

    #[tokio::test]
    async fn proxies_of_other_nodes_are_known_without_a_server() {
        let slices = SharedReflector::<EndpointSlice>::detached();
        slices.seed(vec![
            slice("kube-system", INGRESS_MANAGER, "n1"),
            slice("kube-system", "another", "n2"),
            slice("tenant", INGRESS_MANAGER, "n3"),
        ]);
        let views = ProxyViews { nodes: SharedReflector::detached(), ..ProxyViews::default() };
        let want = BTreeMap::from([("n1".to_owned(), vec![IpAddr::from([192, 0, 2, 1])])]);
        assert_eq!(views.current(&slices).nodes, want);

        views.nodes.replace(Vec::new());
        assert!(views.current(&slices).nodes.is_empty());
    }
}
