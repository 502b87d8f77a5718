//! What the load balancer controller and the agents agree on: which addresses the nodes announce, and which ports of
//! a node's own addresses Services may have.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, PortStatus, Service};
use pintle_api::node_agent;

use crate::ingresses;

/// Internal. Label of a Node whose addresses Services share with the machine's programs, a server among them.
#[doc(hidden)]
pub const SHARED_ADDRESS: &str = "pintle.io/shared-address";
/// Annotation of a Node: the ports that no Service gets, separated by commas. It replaces [`SSH_PORT`].
const RESERVED_PORTS: &str = "pintle.io/reserved-ports";
const SSH_PORT: u16 = 22;
/// The default ports of the API, the store and Raft.
const SERVER_PORTS: [u16; 3] = [6443, 2379, 2380];
const VXLAN_PORT: u16 = 4789;

/// Condition type of a Service whose address the nodes announce.
pub const ANNOUNCED: &str = "pintle.io/Announced";

/// True if the nodes announce the address of the Service.
pub fn is_announced(service: &Service) -> bool {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| condition.type_ == ANNOUNCED && condition.status == "True")
}

/// Internal. Condition type whose message lists the node addresses that have left a Service's status but are still
/// served, because clients keep using them. Each word has the form `192.0.2.1:80/TCP`.
#[doc(hidden)]
pub const FORMER_ADDRESSES: &str = "pintle.io/FormerAddresses";

/// Internal. The addresses in the condition [`FORMER_ADDRESSES`], as status entries.
#[doc(hidden)]
pub fn former_addresses(service: &Service) -> Vec<LoadBalancerIngress> {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let words = conditions.filter(|one| one.type_ == FORMER_ADDRESSES).flat_map(|one| one.message.split_whitespace());

    let mut ports: BTreeMap<IpAddr, Vec<PortStatus>> = BTreeMap::new();
    for (address, protocol) in words.filter_map(|word| word.split_once('/')) {
        let Ok(address) = address.parse::<SocketAddr>() else { continue };
        let port = PortStatus { port: address.port().into(), protocol: protocol.to_owned(), error: None };
        ports.entry(address.ip()).or_default().push(port);
    }

    let entry = |(ip, ports): (IpAddr, Vec<PortStatus>)| LoadBalancerIngress {
        ip: Some(ip.to_string()),
        ports: Some(ports),
        ..LoadBalancerIngress::default()
    };
    ports.into_iter().map(entry).collect()
}

/// Internal. Whether the Node has the label [`SHARED_ADDRESS`].
#[doc(hidden)]
pub fn shares_address(node: &Node) -> bool {
    let label = node.metadata.labels.as_ref().and_then(|labels| labels.get(SHARED_ADDRESS));
    label.is_some_and(|value| value == "true")
}

/// Internal. Why no Service may have this port of the node's addresses, as the predicate of a sentence about the port.
#[doc(hidden)]
pub fn reservation(node: &Node, is_server: bool, protocol: &str, port: u16) -> Option<&'static str> {
    let annotation = |key: &str| node.metadata.annotations.as_ref().and_then(|all| all.get(key));
    let is_annotated = |key: &str| annotation(key).is_some_and(|text| text.parse() == Ok(port));
    let is_tcp = protocol.eq_ignore_ascii_case("tcp");
    let is_udp = protocol.eq_ignore_ascii_case("udp");

    if is_tcp && is_server && SERVER_PORTS.contains(&port) {
        return Some("is reserved for pintle's server");
    }

    let endpoints = node.status.as_ref().and_then(|status| status.daemon_endpoints.as_ref());
    let kubelet = endpoints.and_then(|endpoints| endpoints.kubelet_endpoint.as_ref());
    let is_kubelet_port = kubelet.is_some_and(|kubelet| kubelet.port == i32::from(port));
    if (is_tcp && (is_kubelet_port || is_annotated(ingresses::PORT)))
        || (is_udp && port == VXLAN_PORT)
        || is_annotated(node_agent::DNS_PORT)
    {
        return Some("is reserved for the node's agent");
    }

    let is_ssh = is_tcp && port == SSH_PORT;
    let Some(list) = annotation(RESERVED_PORTS) else { return is_ssh.then_some("is reserved for ssh") };
    let listed: Vec<Option<u16>> = list.split_terminator(',').map(|text| text.trim().parse().ok()).collect();
    if listed.contains(&Some(port)) {
        return Some("is reserved by the Node's annotation pintle.io/reserved-ports");
    }
    (is_ssh && listed.contains(&None)).then_some(
        "is reserved for ssh, because the Node's annotation pintle.io/reserved-ports is not a list of numbers",
    )
}
