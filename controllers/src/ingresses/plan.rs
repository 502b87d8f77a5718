//! Builds the Service of all Ingresses, its endpoints, and the addresses in Ingress statuses. Pure.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Secret, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions};
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress};
use pintle_api::family::Family;
use pintle_api::ingress::nodes::NodeSelector;
use pintle_client::addresses::{families, of_node};
use pintle_client::nodes::has_kubelet;
use pintle_client::{Key, ingresses};
use pintle_rules::gateways;
use serde_json::json;

use crate::endpoints::select::Port;
use crate::endpointslice::plan::{Groups, MANAGED_BY, Parent};
use crate::endpointslice::zone;

/// The `managed-by` label of the slices.
pub const MANAGER: &str = pintle_api::node_agent::INGRESS_MANAGER;

/// The addresses and port at which a node serves Ingresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEndpoint {
    node: String,
    zone: Option<String>,
    addresses: Vec<IpAddr>,
    port: i32,
}

impl NodeEndpoint {
    /// `None` if the node's agent serves none.
    pub fn of(node: &Node) -> Option<Self> {
        let port = node.metadata.annotations.as_ref()?.get(ingresses::PORT)?.parse::<u16>().ok()?;
        if port == 0 || has_kubelet(node) {
            return None;
        }
        let addresses = Family::ALL.into_iter().filter_map(|family| of_node(node, "InternalIP", family)).collect();
        Some(Self { node: node.metadata.name.clone()?, zone: zone(node).cloned(), addresses, port: port.into() })
    }
}

/// Whether the administrator lets this node serve Ingresses and Gateways.
pub fn is_selected(node: &Node, selector: &NodeSelector) -> bool {
    selector.selects(|key| node.metadata.labels.as_ref()?.get(key).map(String::as_str))
}

/// The Service as it is created. Users may change it afterwards.
pub fn service(certificates: &str) -> Service {
    let key = ingresses::service();
    let port = |name: &str, port: i32| json!({ "name": name, "port": port, "protocol": "TCP" });
    let service = json!({
        "metadata": {
            "name": key.name, "namespace": key.namespace, "labels": { "app.kubernetes.io/managed-by": "pintle" },
            "annotations": { ingresses::CERTIFICATES: certificates },
        },
        "spec": {
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local",
            "ipFamilyPolicy": "PreferDualStack", "ports": [port("http", 80), port("https", 443)],
        },
    });
    serde_json::from_value(service).unwrap_or_default()
}

/// A hash that changes whenever a Secret that one of `served` names is created, changed or deleted.
pub fn certificates<'i>(
    served: impl Iterator<Item = &'i Ingress>,
    find: impl Fn(&Key) -> Option<Arc<Secret>>,
) -> String {
    let names: BTreeSet<Key> = served.flat_map(secrets).collect();
    let mut hasher = DefaultHasher::new();
    for name in names {
        let version = find(&name).and_then(|secret| secret.metadata.resource_version.clone());
        (name.namespace, name.name, version).hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}

/// The Secrets that agents read for an Ingress: its certificates and its users.
pub fn secrets(ingress: &Ingress) -> impl Iterator<Item = Key> + use<> {
    ingresses::secrets(ingress).into_iter().chain(ingresses::auth_secret(ingress))
}

/// Whether agents serve the clients of a Service themselves.
pub fn is_served(service: &Service) -> bool {
    let meta = &service.metadata;
    let is_of_gateway = || meta.annotations.as_ref().is_some_and(|all| all.contains_key(gateways::GATE));
    meta.namespace.as_deref() == Some("kube-system")
        && (meta.name.as_deref() == Some(ingresses::SERVICE) || is_of_gateway())
}

pub fn parent(service: &Service) -> Parent {
    let mut parent = Parent::service(service);
    parent.labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    parent
}

/// The nodes as endpoints. Each serves all ports of the Service.
pub fn groups(service: &Service, nodes: impl Iterator<Item = NodeEndpoint>) -> Groups {
    let named = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let named: Vec<_> = named.map(|port| port.name.clone().unwrap_or_default()).collect();
    let (mut groups, families) = (Groups::new(), families(service));
    for NodeEndpoint { node, zone, addresses, port } in nodes {
        let port = |name: &String| Port { name: name.clone(), protocol: "TCP".to_owned(), port, app_protocol: None };
        for address in addresses.into_iter().filter(|address| families.contains(&Family::of(*address))) {
            let endpoint = Endpoint {
                addresses: vec![address.to_string()],
                conditions: Some(EndpointConditions {
                    ready: Some(true),
                    serving: Some(true),
                    terminating: Some(false),
                }),
                node_name: Some(node.clone()),
                zone: zone.clone(),
                ..Endpoint::default()
            };
            groups.entry((Family::of(address).name(), named.iter().map(port).collect())).or_default().push(endpoint);
        }
    }
    groups
}

/// The Service's load balancer addresses, in the form of an Ingress status.
pub fn addresses(service: &Service) -> Vec<IngressLoadBalancerIngress> {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let given = status.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
    given
        .map(|one| IngressLoadBalancerIngress { ip: one.ip.clone(), hostname: one.hostname.clone(), ports: None })
        .collect()
}

pub fn has(ingress: &Ingress) -> Vec<IngressLoadBalancerIngress> {
    let status = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.and_then(|balancer| balancer.ingress.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, annotations: serde_json::Value) -> Node {
        let address = json!([{ "type": "InternalIP", "address": "192.0.2.1" }]);
        let node =
            json!({ "metadata": { "name": name, "annotations": annotations }, "status": { "addresses": address } });
        serde_json::from_value(node).expect("node")
    }

    #[test]
    fn serving_nodes_are_the_endpoints_of_each_port() {
        let nodes = [
            node("w1", json!({ ingresses::PORT: "10244" })),
            node("w2", json!({})),
            node("w3", json!({ ingresses::PORT: "x" })),
        ];
        let service = service("1");
        assert_eq!(service.spec.as_ref().and_then(|spec| spec.type_.as_deref()), Some("LoadBalancer"));
        let groups = groups(&service, nodes.iter().filter_map(NodeEndpoint::of));
        let [((_, ports), endpoints)] = groups.iter().collect::<Vec<_>>()[..] else { panic!("{groups:?}") };
        let ports: Vec<_> = ports.iter().map(|port| (port.name.as_str(), port.port)).collect();
        assert_eq!(ports, [("http", 10244), ("https", 10244)]);
        assert_eq!(endpoints.iter().filter_map(|one| one.node_name.as_deref()).collect::<Vec<_>>(), ["w1"]);
    }

    #[test]
    fn agents_are_notified_of_every_certificate_change() {
        let ingress =
            json!({ "metadata": { "namespace": "a" }, "spec": { "tls": [{ "secretName": "c" }, { "hosts": ["x"] }] } });
        let ingress: Ingress = serde_json::from_value(ingress).expect("ingress");
        let secrets = |version: Option<&str>| {
            certificates([&ingress].into_iter(), |key| {
                assert_eq!(*key, Key::new("a", "c"));
                let mut secret = Secret::default();
                secret.metadata.resource_version = Some(version?.to_owned());
                Some(Arc::new(secret))
            })
        };
        let all = [secrets(None), secrets(Some("1")), secrets(Some("2"))];
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 3);
        assert_eq!(secrets(Some("1")), all[1]);
    }
}
