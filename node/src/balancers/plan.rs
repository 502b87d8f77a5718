//! Elects the node that holds each load balancer address. No I/O.
//!
//! Invariant: nodes that see the same Services and Nodes compute the same ranking for each address, without
//! coordination. The first live node holds the address.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_api::family::Family;
use pintle_client::addresses::of_node;
use pintle_client::balancers::is_announced;
use pintle_client::nodes::has_kubelet;
use sha2::{Digest, Sha256};

use crate::limits;

/// Upstream's label that excludes a node from load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// A node that may hold addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub name: String,
    pub address: IpAddr,
    has_ipv6: bool,
    ready: bool,
}

impl Candidate {
    pub fn of(node: &Node) -> Option<Self> {
        let status = node.status.as_ref()?;
        let address = pintle_client::addresses::primary(node)?;
        let has_ipv6 = of_node(node, "InternalIP", Family::V6).is_some();
        let mut conditions = status.conditions.iter().flatten();
        let ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
        let is_excluded = node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED));
        let name = node.metadata.name.clone()?;
        // A kubelet announces nothing.
        (!is_excluded && !has_kubelet(node)).then_some(Self { name, address, has_ipv6, ready })
    }
}

/// The candidates for each announced address, best first.
pub type Ranks = BTreeMap<IpAddr, Vec<Candidate>>;

pub fn ranks<'a>(
    services: impl IntoIterator<Item = &'a Service>,
    slices: &[impl AsRef<EndpointSlice>],
    candidates: &[Candidate],
) -> Ranks {
    let mut ranks = Ranks::new();
    for service in services.into_iter().filter(|service| is_announced(service)) {
        #[cfg(test)]
        assert_ne!(service.metadata.generate_name.as_deref(), Some("panic"), "injected by a test");
        let is_local = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local");
        let serving = is_local.then(|| serving(service, slices));
        let serves =
            |candidate: &&Candidate| serving.as_ref().is_none_or(|serving| serving.contains(candidate.name.as_str()));
        let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
        let ingress = status.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
        for address in ingress.filter_map(|ingress| ingress.ip.as_deref()?.parse::<IpAddr>().ok()) {
            let mut able: Vec<Candidate> = candidates.iter().filter(serves).cloned().collect();
            able.retain(|candidate| if address.is_ipv4() { candidate.address.is_ipv4() } else { candidate.has_ipv6 });
            able.sort_by_key(|candidate| (Reverse(candidate.ready), weight(address, &candidate.name)));
            able.truncate(limits::BALANCER_CANDIDATES);
            ranks.insert(address, able);
        }
    }
    ranks
}

/// Spreads addresses over nodes by rendezvous hashing.
fn weight(address: IpAddr, candidate: &str) -> [u8; 32] {
    let hash = match address {
        IpAddr::V4(address) => Sha256::new_with_prefix(address.octets()),
        IpAddr::V6(address) => Sha256::new_with_prefix(address.octets()),
    };
    hash.chain_update(candidate).finalize().into()
}

/// Returns the nodes that have a ready endpoint of the Service.
fn serving<'s>(service: &Service, slices: &'s [impl AsRef<EndpointSlice>]) -> BTreeSet<&'s str> {
    let is_its = |slice: &&EndpointSlice| {
        let name = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE_NAME));
        slice.metadata.namespace == service.metadata.namespace && name == service.metadata.name.as_ref()
    };
    let endpoints = slices.iter().map(AsRef::as_ref).filter(is_its).flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = endpoints.filter(|one| one.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false));
    ready.filter_map(|one| one.node_name.as_deref()).collect()
}

/// Returns the addresses that `own` holds: those for which no better candidate is alive.
pub fn held(ranks: &Ranks, own: &str, dead: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    let is_first = |candidates: &Vec<Candidate>| {
        candidates
            .iter()
            .find(|candidate| candidate.name == own || !dead.contains(&candidate.address))
            .is_some_and(|first| first.name == own)
    };
    ranks.iter().filter(|(_, candidates)| is_first(candidates)).map(|(address, _)| *address).collect()
}

/// Returns the nodes whose failure would move an address to `own`.
pub fn watched(ranks: &Ranks, own: &str) -> BTreeSet<IpAddr> {
    let before = ranks.values().filter_map(|candidates| {
        let rank = candidates.iter().position(|candidate| candidate.name == own)?;
        Some(candidates[..rank].iter().map(|candidate| candidate.address))
    });
    before.flatten().collect()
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

    #[test]
    fn one_worker_has_an_address_and_the_next_one_takes_it_over() {
        let candidates: Vec<Candidate> = (1..=3).filter_map(|last| Candidate::of(&node(last, "True"))).collect();
        let services: Vec<Service> = (1..=40).map(|last| service(last, "Cluster", "True")).collect();
        let ranks = ranks(&services, &[] as &[Arc<EndpointSlice>], &candidates);
        let with = |dead: &BTreeSet<IpAddr>| {
            let living = candidates.iter().filter(|candidate| !dead.contains(&candidate.address));
            living.map(|candidate| held(&ranks, &candidate.name, dead)).collect::<Vec<_>>()
        };
        let all = with(&BTreeSet::new());
        assert_eq!(all.iter().map(BTreeSet::len).sum::<usize>(), 40, "each has one holder");
        assert!(all.iter().all(|held| held.len() > 5), "{all:?}");
        let dead = BTreeSet::from([candidates[0].address]);
        let left = with(&dead);
        assert_eq!(left.iter().map(BTreeSet::len).sum::<usize>(), 40);
        assert!(all[1].is_subset(&left[0]) && all[2].is_subset(&left[1]), "nobody else's address moves");
        assert_eq!(watched(&ranks, "w2"), BTreeSet::from([candidates[0].address, candidates[2].address]));
    }

    #[test]
    fn only_workers_that_can_serve_are_asked() {
        let candidates: Vec<Candidate> = [node(1, "False"), node(2, "True")].iter().filter_map(Candidate::of).collect();
        let none: &[Arc<EndpointSlice>] = &[];
        let first = |service: Service, slices: &[Arc<EndpointSlice>]| {
            ranks([&service], slices, &candidates)
                .into_values()
                .next()
                .map(|candidates| candidates.into_iter().map(|candidate| candidate.name).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(first(service(9, "Cluster", "True"), none).as_deref(), Some("w2 w1"));
        assert_eq!(first(service(9, "Cluster", "False"), none), None);
        assert_eq!(first(service(9, "Local", "True"), none).as_deref(), Some(""));
        let slice = json!({ "metadata": { "namespace": "a", "labels": { SERVICE_NAME: "web" } }, "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.244.0.1"], "nodeName": "w1" }] });
        let slice: EndpointSlice = serde_json::from_value(slice).expect("slice");
        assert_eq!(first(service(9, "Local", "True"), &[Arc::new(slice)]).as_deref(), Some("w1"));
        let mut excluded = node(3, "True");
        excluded.metadata.labels = Some([(EXCLUDED.to_owned(), String::new())].into());
        assert_eq!(Candidate::of(&excluded), None);
        let mut kubelet = node(4, "True");
        kubelet.status.get_or_insert_default().node_info.get_or_insert_default().kubelet_version = "v1.36.3".into();
        assert_eq!(Candidate::of(&kubelet), None);
    }
}
