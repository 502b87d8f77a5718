//! Computes from the cluster's objects how fit a node is for each load balancer address, and its rank. No I/O.
//!
//! Nodes that see the same objects compute different ranks for an address, so that only one reaches for it at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_api::family::Family;
use pintle_client::addresses::of_node;
use pintle_client::balancers::is_announced;
use pintle_client::ingresses;
use pintle_client::nodes::has_kubelet;
use pintle_rules::gateways;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::heartbeat::{Fitness, NodeId};

/// Upstream's label that excludes a node from load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// What the agent tells the process that holds the addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Assignment {
    pub(super) node: NodeId,
    pub(super) node_ips: Vec<IpAddr>,
    /// False while the objects come from the checkpoint, and until the routes, the firewall and the Service rules
    /// have been brought up to date once.
    pub(super) is_confirmed: bool,
    /// All nodes with an agent.
    pub(super) members: BTreeSet<NodeId>,
    /// The nodes that have lost contact with the servers.
    pub(super) lost: BTreeSet<NodeId>,
    pub(super) addresses: BTreeMap<IpAddr, Candidacy>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Candidacy {
    pub fitness: Fitness,
    pub rank: u16,
    /// The address is that of the Ingresses or of a Gateway.
    pub needs_ingress: bool,
}

/// A node with an agent.
pub(super) struct Candidate {
    name: String,
    has_ipv4: bool,
    has_ipv6: bool,
    is_ready: bool,
    is_lost: bool,
    fitness: Fitness,
}

impl Candidate {
    pub(super) fn of(node: &Node) -> Option<Self> {
        if has_kubelet(node) {
            return None;
        }
        let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
        let ready = conditions.find(|condition| condition.type_ == "Ready").map(|condition| condition.status.as_str());
        // "False" is no reason to move an address: the node still forwards while its runtime or its agent restarts.
        let is_lost = ready == Some("Unknown");

        let fitness = if node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED)) {
            Fitness::Unable
        } else if is_lost {
            Fitness::Stale
        } else if node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true) {
            Fitness::Cordoned
        } else {
            Fitness::Fit
        };
        Some(Self {
            name: node.metadata.name.clone()?,
            has_ipv4: pintle_client::addresses::primary(node)?.is_ipv4(),
            has_ipv6: of_node(node, "InternalIP", Family::V6).is_some(),
            is_ready: ready == Some("True"),
            is_lost,
            fitness,
        })
    }

    /// `local` is the result of [`local_endpoints`].
    fn fitness_for(&self, address: IpAddr, local: Option<&BTreeMap<&str, Fitness>>) -> Fitness {
        if !Family::of(address).choose(self.has_ipv4, self.has_ipv6) {
            return Fitness::Unable;
        }
        let Some(local) = local else { return self.fitness };
        self.fitness.min(local.get(self.name.as_str()).copied().unwrap_or(Fitness::Unable))
    }
}

/// Returns the assignment of the node `own`, as far as the objects determine it.
pub(super) fn assignment<'a>(
    own: &str,
    services: impl IntoIterator<Item = &'a Service>,
    slices: &[impl AsRef<EndpointSlice>],
    candidates: &[Candidate],
) -> Assignment {
    let Some(own) = candidates.iter().find(|candidate| candidate.name == own) else { return Assignment::default() };

    let mut addresses = BTreeMap::new();
    for service in services.into_iter().filter(|service| is_announced(service)) {
        #[cfg(test)]
        assert_ne!(service.metadata.generate_name.as_deref(), Some("panic"), "injected by a test");
        let local = local_endpoints(service, slices);
        let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
        let ingress = status.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
        for address in ingress.filter_map(|ingress| ingress.ip.as_deref()?.parse::<IpAddr>().ok()) {
            let order = |node: &Candidate| {
                (Reverse((node.fitness_for(address, local.as_ref()), node.is_ready)), weight(address, &node.name))
            };
            let own_order = order(own);
            let ahead = candidates.iter().map(order).filter(|other| *other < own_order).count();
            let candidacy = Candidacy {
                fitness: own.fitness_for(address, local.as_ref()),
                rank: u16::try_from(ahead).unwrap_or(u16::MAX),
                needs_ingress: is_served_by_agents(service),
            };
            addresses.insert(address, candidacy);
        }
    }

    let lost = candidates.iter().filter(|node| node.is_lost).map(|node| node_id(&node.name)).collect();
    let members = candidates.iter().map(|node| node_id(&node.name)).collect();
    Assignment { node: node_id(&own.name), members, lost, addresses, ..Assignment::default() }
}

/// Whether it is the Service of the Ingresses or of a Gateway.
pub(crate) fn is_served_by_agents(service: &Service) -> bool {
    let metadata = &service.metadata;
    let is_of_gateway = metadata.annotations.as_ref().is_some_and(|all| all.contains_key(gateways::GATE));
    metadata.namespace.as_deref() == Some("kube-system")
        && (is_of_gateway || metadata.name.as_deref() == Some(ingresses::SERVICE))
}

fn node_id(name: &str) -> NodeId {
    Sha256::digest(name).iter().take(8).fold(0, |id, byte| (id << 8) | NodeId::from(*byte))
}

/// Spreads addresses over nodes by rendezvous hashing. Agents of earlier releases expect the same order.
fn weight(address: IpAddr, candidate: &str) -> [u8; 32] {
    let hash = match address {
        IpAddr::V4(address) => Sha256::new_with_prefix(address.octets()),
        IpAddr::V6(address) => Sha256::new_with_prefix(address.octets()),
    };
    hash.chain_update(candidate).finalize().into()
}

/// Returns how well the endpoints on each node serve; `None` unless the external traffic policy is `Local`.
fn local_endpoints<'s>(
    service: &Service,
    slices: &'s [impl AsRef<EndpointSlice>],
) -> Option<BTreeMap<&'s str, Fitness>> {
    if service.spec.as_ref()?.external_traffic_policy.as_deref() != Some("Local") {
        return None;
    }
    let is_its = |slice: &&EndpointSlice| {
        let name = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE_NAME));
        slice.metadata.namespace == service.metadata.namespace && name == service.metadata.name.as_ref()
    };
    let endpoints = slices.iter().map(AsRef::as_ref).filter(is_its).flat_map(|slice| slice.endpoints.iter().flatten());

    let mut nodes: BTreeMap<&str, Fitness> = BTreeMap::new();
    for endpoint in endpoints {
        let Some(node) = endpoint.node_name.as_deref() else { continue };
        let fitness = match endpoint.conditions.as_ref().map(|conditions| (conditions.ready, conditions.serving)) {
            Some((Some(false), Some(true))) => Fitness::Leaving,
            Some((Some(false), _)) => Fitness::Unable,
            _ => Fitness::Fit,
        };
        let best = nodes.entry(node).or_default();
        *best = fitness.max(*best);
    }
    Some(nodes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    fn node(last: u8, ready: &str) -> Node {
        let address = json!({ "type": "InternalIP", "address": format!("10.0.0.{last}") });
        serde_json::from_value(json!({ "metadata": { "name": format!("w{last}") },
            "status": { "addresses": [address], "conditions": [{ "type": "Ready", "status": ready }] } }))
        .expect("node")
    }

    fn service(last: u8, policy: &str, announced: &str) -> Service {
        let condition = json!({ "type": pintle_client::balancers::ANNOUNCED, "status": announced, "reason": "R", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z" });
        serde_json::from_value(json!({ "metadata": { "namespace": "a", "name": "web" }, "spec": { "externalTrafficPolicy": policy },
            "status": { "loadBalancer": { "ingress": [{ "ip": format!("192.0.2.{last}") }] }, "conditions": [condition] } }))
        .expect("service")
    }

    fn candidacy(own: &str, service: &Service, slices: &[Arc<EndpointSlice>], nodes: &[Node]) -> Option<Candidacy> {
        let candidates: Vec<Candidate> = nodes.iter().filter_map(Candidate::of).collect();
        assignment(own, [service], slices, &candidates).addresses.into_values().next()
    }

    #[test]
    fn ranks_are_distinct_and_spread_addresses_over_nodes() {
        let nodes = [1, 2, 3].map(|last| node(last, "True"));
        let mut orders = BTreeSet::new();
        for last in 1..=40 {
            let service = service(last, "Cluster", "True");
            let ranks = ["w1", "w2", "w3"].map(|own| candidacy(own, &service, &[], &nodes).expect("announced").rank);
            assert_eq!(BTreeSet::from(ranks), BTreeSet::from([0, 1, 2]));
            orders.insert(ranks);
        }
        assert!(orders.len() > 4, "{orders:?}");
        assert_eq!(candidacy("w1", &service(9, "Cluster", "False"), &[], &nodes), None);
    }

    #[test]
    fn unready_cordoned_lost_and_excluded_nodes_rank_last() {
        let mut nodes = [node(1, "True"), node(2, "False"), node(3, "True"), node(4, "Unknown"), node(5, "True")];
        nodes[2].spec.get_or_insert_default().unschedulable = Some(true);
        nodes[4].metadata.labels = Some([(EXCLUDED.to_owned(), String::new())].into());
        let service = service(9, "Cluster", "True");
        let expected = [Fitness::Fit, Fitness::Fit, Fitness::Cordoned, Fitness::Stale, Fitness::Unable];
        for (rank, fitness) in (0_u16..).zip(expected) {
            let found = candidacy(&format!("w{}", rank + 1), &service, &[], &nodes);
            assert_eq!(found, Some(Candidacy { fitness, rank, needs_ingress: false }));
        }

        nodes[0].status.get_or_insert_default().node_info.get_or_insert_default().kubelet_version = "v1.36.3".into();
        assert!(Candidate::of(&nodes[0]).is_none());
    }

    #[test]
    fn local_traffic_policy_needs_serving_endpoint() {
        let slice = json!({ "metadata": { "namespace": "a", "labels": { SERVICE_NAME: "web" } }, "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.244.0.1"], "nodeName": "w1" },
                { "addresses": ["10.244.0.2"], "nodeName": "w1", "conditions": { "ready": false } },
                { "addresses": ["10.244.1.1"], "nodeName": "w2", "conditions": { "ready": false, "serving": true } }] });
        let slices = [Arc::new(serde_json::from_value::<EndpointSlice>(slice).expect("slice"))];
        let nodes = [1, 2, 3].map(|last| node(last, "True"));
        let service = service(9, "Local", "True");
        let found = ["w1", "w2", "w3"].map(|own| candidacy(own, &service, &slices, &nodes).expect("announced").fitness);
        assert_eq!(found, [Fitness::Fit, Fitness::Leaving, Fitness::Unable]);
    }
}
