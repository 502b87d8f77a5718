//! Turns verdicts about paths into the endpoints to avoid. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use pintle_api::family::Family;
use pintle_dataplane::reachability::Unreachable;

use super::detector::{Status, Verdict, Verdicts};
use super::peers::Peers;

/// The paths that are `Down` or `Recovering`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Suspects {
    /// For endpoints at a node's own address: pods with `hostNetwork`, agents and API servers.
    by_address: BTreeMap<IpAddr, Status>,
    /// For the other endpoints, by node name. Each has the node's address, which gives the path's family.
    by_node: BTreeMap<String, Vec<(IpAddr, Status)>>,
}

impl Suspects {
    pub fn of(peers: &Peers, verdicts: &Verdicts) -> Self {
        let is_suspect = |status: Status| matches!(status, Status::Down | Status::Recovering);
        let mut suspects = Self::default();
        for (address, verdict) in verdicts {
            let Some(peer) = peers.get(address) else { continue };
            if is_suspect(verdict.node) {
                suspects.by_address.insert(*address, verdict.node);
            }
            let pods = status_of_pods(verdict);
            if is_suspect(pods) {
                suspects.by_node.entry(peer.name.clone()).or_default().push((*address, pods));
            }
        }
        suspects
    }

    pub fn is_empty(&self) -> bool {
        self.by_address.is_empty() && self.by_node.is_empty()
    }

    /// Returns the endpoints to avoid, including the `lost` ones. Those on a recovering path are used if their slice has
    /// nothing better, so that they do not share the traffic with dead ones.
    pub fn endpoints(&self, slices: &[Arc<EndpointSlice>], lost: &BTreeSet<IpAddr>) -> Unreachable {
        let mut addresses = lost.clone();
        let mut needed = BTreeSet::new();
        for slice in slices {
            let mut recovering = Vec::new();
            let mut has_healthy = false;
            for endpoint in slice.endpoints.iter().flatten() {
                let Some(address) = address_of(endpoint).filter(|address| !lost.contains(address)) else {
                    continue;
                };
                let Some(status) = self.status(endpoint, address) else {
                    has_healthy |= endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false);
                    continue;
                };
                addresses.insert(address);
                if status == Status::Recovering {
                    recovering.push(address);
                }
            }
            if !has_healthy {
                needed.extend(recovering);
            }
        }
        Unreachable { addresses: &addresses - &needed }
    }

    fn status(&self, endpoint: &Endpoint, address: IpAddr) -> Option<Status> {
        if let Some(status) = self.by_address.get(&address) {
            return Some(*status);
        }
        let paths = self.by_node.get(endpoint.node_name.as_ref()?)?;
        let path = paths.iter().find(|(node, _)| *node != address && Family::of(*node) == Family::of(address));
        path.map(|(_, status)| *status)
    }
}

/// Returns the endpoints in the pod CIDRs of `node`.
pub(super) fn pod_endpoints_of(node: &Node, slices: &[Arc<EndpointSlice>]) -> BTreeSet<IpAddr> {
    let block = |family: Family| pintle_client::addresses::block(node, family)?.parse::<IpNet>().ok();
    let blocks: Vec<IpNet> = Family::ALL.into_iter().filter_map(block).collect();
    let all = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten()).filter_map(address_of);
    all.filter(|address| blocks.iter().any(|block| block.contains(address))).collect()
}

fn address_of(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.addresses.first()?.parse().ok()
}

/// Where probes between pod addresses say nothing, as with another network plugin, the pods share their node's fate.
fn status_of_pods(verdict: &Verdict) -> Status {
    match (verdict.pods, verdict.full_size) {
        (Status::Unknown | Status::NeverReplied, _) => verdict.node,
        (Status::Down, _) | (_, Status::Down) => Status::Down,
        (Status::Recovering, _) | (_, Status::Recovering) => Status::Recovering,
        _ => Status::Up,
    }
}
