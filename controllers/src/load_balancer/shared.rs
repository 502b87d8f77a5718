//! Assigns the nodes' own addresses, which Services share with each other and with the machines' programs. Pure.
//!
//! Invariants: a server's address is used only if its Node has the label [`SHARED_ADDRESS`]. A status never lists a
//! reserved port.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use pintle_api::family::Family;
use pintle_api::node_agent;
use pintle_client::addresses::families;
use pintle_client::balancers::{SHARED_ADDRESS, former_addresses, reservation, shares_address};
use pintle_client::{Key, ingresses};

use super::plan::{self, NodeAddresses};
use crate::limits;

/// Annotation of a Node: the namespaces, beside `kube-system`, whose Services may have [`HTTP_PORTS`]; `*` for all.
const HTTP_NAMESPACES: &str = "pintle.io/http-namespaces";
const HTTP_PORTS: [i32; 2] = [80, 443];

#[derive(Debug, Default)]
pub(super) struct Assignment {
    pub(super) entries: Vec<LoadBalancerIngress>,
    /// Why the Service lacks an address or a port, and the next step.
    pub(super) problem: Option<String>,
}

/// `servers` are the addresses of the API. With `on`, only the nodes with these names count.
pub(super) fn assign(
    service: &Service,
    nodes: &[Arc<Node>],
    servers: &BTreeSet<String>,
    on: Option<&BTreeSet<&str>>,
) -> Assignment {
    let mut usable = NodeAddresses::of(nodes.iter().map(Arc::as_ref), servers).workers;
    let candidates = candidates(nodes, on);

    // A NotReady node often still serves, as while its runtime restarts, and clients have nowhere else to go.
    if !candidates.iter().any(|node| usable.contains_key(name(node))) {
        let current = plan::has(service);
        usable = NodeAddresses::among(candidates.iter().copied(), servers, |_| true).workers;
        usable.retain(|_, addresses| addresses.iter().any(|address| current.contains(address)));
    }

    let mut assignment = grant(service, nodes, &candidates, &usable, servers);
    if assignment.entries.is_empty() && assignment.problem.is_none() {
        let with_servers = NodeAddresses::of(candidates.iter().copied(), &BTreeSet::new()).workers;
        if let Some(server) = with_servers.keys().find(|name| !usable.contains_key(*name)) {
            assignment.problem = Some(format!(
                "node {server} is a server, and its address is closed to Services; to open it, run: kubectl label node \
                 {server} {SHARED_ADDRESS}=true"
            ));
        } else if on.is_none() || !candidates.is_empty() {
            let text = "no node is ready, has an address of the Service's IP family, and may serve load balancers; \
                        see `kubectl get nodes --show-labels`";
            assignment.problem = Some(text.to_owned());
        }
    }
    assignment
}

/// Returns the addresses that the Service has had, and that are still served although they are not among those `listed`
/// in its next status. Readiness does not count here, but every other rule of [`assign`] does.
pub(super) fn former(
    service: &Service,
    nodes: &[Arc<Node>],
    servers: &BTreeSet<String>,
    on: Option<&BTreeSet<&str>>,
    listed: &[LoadBalancerIngress],
) -> Vec<LoadBalancerIngress> {
    let mut unlisted = plan::has(service);
    unlisted.extend(former_addresses(service).into_iter().filter_map(|entry| entry.ip));
    unlisted.retain(|address| listed.iter().all(|entry| entry.ip.as_ref() != Some(address)));
    if unlisted.is_empty() {
        return Vec::new();
    }

    let candidates = candidates(nodes, on);
    let mut usable = NodeAddresses::among(candidates.iter().copied(), servers, |_| true).workers;
    usable.retain(|_, addresses| {
        addresses.retain(|address| unlisted.contains(address));
        !addresses.is_empty()
    });
    grant(service, nodes, &candidates, &usable, servers).entries
}

fn candidates<'n>(nodes: &'n [Arc<Node>], on: Option<&BTreeSet<&str>>) -> Vec<&'n Node> {
    let mut candidates: Vec<&Node> = nodes.iter().map(Arc::as_ref).collect();
    candidates.retain(|node| on.is_none_or(|on| on.contains(name(node))));
    candidates.sort_by_key(|node| name(node));
    candidates
}

/// Gives the Service the ports that it may have at the `usable` addresses of the first `candidates`.
fn grant(
    service: &Service,
    nodes: &[Arc<Node>],
    candidates: &[&Node],
    usable: &BTreeMap<String, Vec<String>>,
    servers: &BTreeSet<String>,
) -> Assignment {
    let has_kube_proxy = nodes.iter().any(|node| has_kubelet(node));
    let has_ingress_proxy = nodes.iter().any(|node| has_ingress_port(node));
    let families = families(service);

    let mut assignment = Assignment::default();
    let chosen = candidates.iter().filter_map(|node| Some((node, usable.get(name(node))?)));
    for (node, addresses) in chosen.take(limits::BALANCER_ADDRESSES) {
        let is_server = is_server(node, servers);
        let mut addresses = addresses.clone();
        addresses.retain(|address| families.contains(&Family::of_text(address)));

        for mut entry in plan::entries(service, &addresses, true) {
            let ports = entry.ports.get_or_insert_default();
            let wanted = ports.len();
            ports.retain(|port| {
                let Ok(number) = u16::try_from(port.port) else { return false };
                if has_ingress_proxy && is_kept_for_ingresses(node, service, port.port, &port.protocol) {
                    assignment.problem.get_or_insert_with(|| {
                        format!(
                            "port {number}/TCP of node {0} is reserved for Ingresses; use an Ingress or another port, \
                             or allow this namespace: kubectl annotate node {0} {HTTP_NAMESPACES}={1}",
                            name(node),
                            service.metadata.namespace.as_deref().unwrap_or_default()
                        )
                    });
                    return false;
                }
                let Some(reason) = reservation(node, is_server, &port.protocol, number) else { return true };
                assignment.problem.get_or_insert_with(|| {
                    format!(
                        "port {number}/{} of node {} {reason}; give the Service another port, or the servers a \
                         load-balancer-pool",
                        port.protocol,
                        name(node)
                    )
                });
                false
            });
            // kube-proxy ignores the ports in the status, and would take the reserved ones too.
            if ports.len() == wanted || (!ports.is_empty() && !has_kube_proxy) {
                assignment.entries.push(entry);
            }
        }
    }
    assignment
}

/// As [`plan::rival`]. A Service does not compete for a port that no node would give it.
pub(super) fn rival(
    service: &Service,
    others: &[Arc<Service>],
    nodes: &[Arc<Node>],
    servers: &BTreeSet<String>,
) -> Option<(Key, String)> {
    let field = NodeAddresses::among(nodes.iter().map(Arc::as_ref), servers, |_| true);
    let usable: Vec<_> = nodes.iter().filter(|node| field.workers.contains_key(name(node))).collect();
    let has_ingress_proxy = nodes.iter().any(|node| has_ingress_port(node));
    let contender = |service: &Service| {
        let mut contender = service.clone();
        contender.spec.get_or_insert_default().ports.get_or_insert_default().retain(|port| {
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            let Ok(number) = u16::try_from(port.port) else { return false };
            usable.iter().any(|node| {
                let is_kept = has_ingress_proxy && is_kept_for_ingresses(node, service, port.port, protocol);
                !is_kept && reservation(node, is_server(node, servers), protocol, number).is_none()
            })
        });
        contender
    };

    let others = others.iter().map(Arc::as_ref).filter(|other| plan::is_ours(other));
    let others: Vec<Service> = others.map(contender).collect();
    plan::rival(&contender(service), &others)
}

/// Whether the node withholds a port in a cluster that can serve Ingresses. That holds also for a node that serves none,
/// because a Service with the port on any node keeps the Ingresses from all.
fn is_kept_for_ingresses(node: &Node, service: &Service, port: i32, protocol: &str) -> bool {
    let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
    if protocol != "TCP" || !HTTP_PORTS.contains(&port) || namespace == "kube-system" {
        return false;
    }
    if let Some(allowed) = node.metadata.annotations.as_ref().and_then(|all| all.get(HTTP_NAMESPACES)) {
        return !allowed.split(',').map(str::trim).any(|one| one == "*" || one == namespace);
    }

    // On all other nodes, earlier releases gave these ports to any Service, and an upgrade must not take them away.
    let was_always_reserved = shares_address(node) && has_ingress_port(node);
    was_always_reserved || !plan::has_port_of_nodes(service, port, protocol)
}

fn has_ingress_port(node: &Node) -> bool {
    node.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(ingresses::PORT))
}

fn is_server(node: &Node, servers: &BTreeSet<String>) -> bool {
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.any(|one| servers.contains(&one.address))
}

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn has_kubelet(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| node_agent::is_kubelet(&info.kubelet_version))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn server(labels: Value, annotations: Value) -> Arc<Node> {
        let node = json!({"metadata": {"name": "s1", "labels": labels, "annotations": annotations},
            "status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
                "conditions": [{"type": "Ready", "status": "True"}]}});
        Arc::new(serde_json::from_value(node).expect("a node"))
    }

    fn shared(annotations: Value) -> Arc<Node> {
        server(json!({SHARED_ADDRESS: "true"}), annotations)
    }

    #[track_caller]
    fn check(nodes: &[Arc<Node>], ports: &[i32], granted: &[i32], problem: &str) {
        let ports: Vec<_> = ports.iter().map(|port| json!({"port": port})).collect();
        let service = json!({"metadata": {"namespace": "a"}, "spec": {"ipFamilies": ["IPv4"], "ports": ports}});
        let service = serde_json::from_value(service).expect("a service");
        let found = assign(&service, nodes, &["10.0.0.1".to_owned()].into(), None);

        let listed = found.entries.iter().flat_map(|entry| entry.ports.iter().flatten());
        assert_eq!(listed.map(|port| port.port).collect::<Vec<_>>(), granted);
        assert_eq!(found.entries.is_empty(), granted.is_empty());
        assert!(
            found.problem.as_ref().map_or(problem.is_empty(), |text| !problem.is_empty() && text.contains(problem)),
            "{found:?}"
        );
    }

    #[test]
    fn server_is_used_only_if_labelled() {
        check(&[server(json!({}), json!({}))], &[80], &[], "kubectl label node s1 pintle.io/shared-address=true");
        check(&[shared(json!({}))], &[80, 443], &[80, 443], "");
        check(&[], &[80], &[], "no node is ready");
    }

    #[test]
    fn reserved_ports_are_not_granted() {
        let nodes = [shared(json!({"pintle.io/ingress-port": "10244", "pintle.io/dns-port": "10053"}))];
        check(&nodes, &[22, 81], &[81], "port 22/TCP of node s1 is reserved for ssh");
        check(&nodes, &[6443, 2379, 2380, 10244, 10053], &[], "reserved for pintle's server");

        let mut kubelet = Node::default();
        kubelet.status.get_or_insert_default().node_info.get_or_insert_default().kubelet_version = "v1.37.0".into();
        check(&[shared(json!({})), Arc::new(kubelet)], &[6443, 80], &[], "reserved");
    }

    #[test]
    fn valid_annotation_overrides_ssh_port() {
        let with = |list: &str| [shared(json!({"pintle.io/reserved-ports": list}))];
        check(&with("2222, 25"), &[22, 25, 2222, 6443], &[22], "reserved by the Node's annotation");
        check(&with("22/tcp"), &[22], &[], "not a list of numbers");
    }

    #[test]
    fn http_ports_are_reserved_before_the_first_ingress() {
        let allowing = |list: &str| [shared(json!({ingresses::PORT: "10244", HTTP_NAMESPACES: list}))];
        check(&allowing("b"), &[80, 443, 81], &[81], "kubectl annotate node s1 pintle.io/http-namespaces=a");
        check(&allowing("b, a"), &[80, 443], &[80, 443], "");
        check(&allowing("*"), &[443], &[443], "");
    }

    #[test]
    fn unlabelled_node_leaves_http_ports_only_to_the_service_that_has_them() {
        let granted = |annotations: Value, entries: Value| {
            let spec = json!({"ipFamilies": ["IPv4"], "ports": [{"port": 80}, {"port": 443}]});
            let status = json!({"loadBalancer": {"ingress": entries}});
            let service = json!({"metadata": {"namespace": "a"}, "spec": spec, "status": status});
            let service = serde_json::from_value(service).expect("a service");
            let found = assign(&service, &[server(json!({}), annotations)], &BTreeSet::new(), None);
            found.entries.iter().flat_map(|entry| entry.ports.iter().flatten()).map(|one| one.port).collect::<Vec<_>>()
        };
        let serving = || json!({ingresses::PORT: "10244"});
        let with_80 = || json!([{"ip": "10.0.0.1", "ports": [{"port": 80, "protocol": "TCP"}]}]);

        assert!(granted(serving(), json!([])).is_empty());
        assert_eq!(granted(serving(), with_80()), [80]);
        assert_eq!(granted(serving(), json!([{"ip": "10.0.0.1"}])), [80, 443], "the status of an early release");
        assert!(granted(json!({ingresses::PORT: "10244", HTTP_NAMESPACES: ""}), with_80()).is_empty());
    }

    #[test]
    fn service_waiting_for_reserved_port_does_not_block_ingresses() {
        let services = ["a", "kube-system"].map(|namespace| {
            let spec = json!({"type": "LoadBalancer", "ports": [{"port": 22}, {"port": 443}]});
            let service = json!({"metadata": {"namespace": namespace}, "spec": spec});
            Arc::new(serde_json::from_value::<Service>(service).expect("a service"))
        });
        for label in ["true", "false"] {
            let nodes = [server(json!({SHARED_ADDRESS: label}), json!({ingresses::PORT: "10244"}))];
            assert_eq!(rival(&services[1], &services, &nodes, &BTreeSet::new()), None);
        }
    }

    #[test]
    fn address_of_a_not_ready_node_stays_served_while_its_ports_are_allowed() {
        let mut nodes = [shared(json!({}))];
        Arc::make_mut(&mut nodes[0]).status.get_or_insert_default().conditions = None;
        let servers = BTreeSet::from(["10.0.0.1".to_owned()]);
        let service = json!({"metadata": {}, "spec": {"ipFamilies": ["IPv4"], "ports": [{"port": 22}, {"port": 80}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
        let mut service: Service = serde_json::from_value(service).expect("a service");
        let kept = former(&service, &nodes, &servers, None, &[]);

        service.status = None;
        assert!(former(&service, &nodes, &servers, None, &[]).is_empty(), "it never had the address");

        let conditions = service.status.get_or_insert_default().conditions.get_or_insert_default();
        plan::record_former(conditions, &kept, pintle_client::object::time_now());
        assert_eq!(plan::former_message(&former_addresses(&service)), "10.0.0.1:80/TCP");
        assert_eq!(former(&service, &nodes, &servers, None, &[]), kept);

        assert!(former(&service, &nodes, &servers, None, &kept).is_empty(), "listed again");
        assert!(former(&service, &nodes, &servers, Some(&BTreeSet::new()), &[]).is_empty(), "no local pod");
        assert!(former(&service, &[server(json!({}), json!({}))], &servers, None, &[]).is_empty(), "not shared");
    }

    #[test]
    fn last_node_keeps_its_services_while_not_ready() {
        let mut nodes = [shared(json!({}))];
        Arc::make_mut(&mut nodes[0]).status.get_or_insert_default().conditions = None;
        check(&nodes, &[80], &[], "no node is ready");

        let service = json!({"metadata": {}, "spec": {"ipFamilies": ["IPv4"], "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
        let service = serde_json::from_value(service).expect("a service");
        assert_eq!(assign(&service, &nodes, &BTreeSet::new(), None).entries.len(), 1);
    }
}
