//! Dual-stack helpers for controllers and agents: the IP families and addresses of Services and Nodes. Pure.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use pintle_api::family::Family;

/// The IP families of a Service, the primary one (that of `clusterIP`) first. Never empty.
pub fn families(service: &Service) -> Vec<Family> {
    let spec = service.spec.as_ref();
    let declared = spec.and_then(|spec| spec.ip_families.as_ref()).into_iter().flatten();
    let declared: Vec<Family> = declared.filter_map(|name| Family::named(name)).collect();
    let address = spec.and_then(|spec| spec.cluster_ip.as_deref()).unwrap_or_default();
    if declared.is_empty() { vec![Family::of_text(address)] } else { declared }
}

/// The first address of a node with the given type, such as `InternalIP`, and family.
pub fn of_node(node: &Node, kind: &str, family: Family) -> Option<IpAddr> {
    let all = node.status.as_ref()?.addresses.iter().flatten().filter(|address| address.type_ == kind);
    all.filter_map(|address| address.address.parse().ok()).find(|address| Family::of(*address) == family)
}

/// The pod CIDR of a node for a family.
pub fn block(node: &Node, family: Family) -> Option<&str> {
    let spec = node.spec.as_ref()?;
    let mut all = spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten()).map(String::as_str);
    all.find(|cidr| !cidr.is_empty() && Family::of_text(cidr) == family)
}

/// The node's InternalIP in its primary family: IPv4, unless it has none.
pub fn primary(node: &Node) -> Option<IpAddr> {
    Family::ALL.into_iter().find_map(|family| of_node(node, "InternalIP", family))
}
