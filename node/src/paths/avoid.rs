//! Turns verdicts about paths into the endpoints to avoid. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::ResourceExt;
use pintle_api::family::Family;
use pintle_dataplane::reachability::Unreachable;

use super::detector::{Status, Verdict, Verdicts};
use super::peers::Peers;

const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// How likely an endpoint is to answer, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Healthy,
    /// Its node replies again, and may have rebooted.
    Recovering,
    /// It is on this node, which has rebooted. Its pod may be running again.
    Lost,
    Dead,
}

struct Ranked {
    address: IpAddr,
    rank: Rank,
    is_ready: bool,
}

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

    /// Returns the endpoints to avoid: the dead ones, and the doubtful ones for which a Service has better ones.
    ///
    /// The result is shared by all Services. One whose endpoints are all in it uses the ready ones alike, so its best
    /// endpoints are left out if that would mix them with worse ones, or drop them.
    pub fn endpoints(&self, slices: &[Arc<EndpointSlice>], lost: &BTreeSet<IpAddr>) -> Unreachable {
        let mut services: BTreeMap<_, Vec<Ranked>> = BTreeMap::new();
        for slice in slices {
            let name = slice.labels().get(SERVICE_NAME).or(slice.metadata.name.as_ref());
            let ranked = slice.endpoints.iter().flatten().filter_map(|endpoint| self.rank(endpoint, lost));
            services.entry((&slice.metadata.namespace, name, &slice.address_type)).or_default().extend(ranked);
        }

        let mut avoided: BTreeSet<IpAddr> = BTreeSet::new();
        let mut needed: BTreeSet<IpAddr> = BTreeSet::new();
        for endpoints in services.values() {
            let ready = endpoints.iter().filter(|endpoint| endpoint.is_ready);
            let ranks: BTreeSet<Rank> = ready.map(|endpoint| endpoint.rank).collect();
            let best = ranks.first().copied().unwrap_or(Rank::Dead);
            for endpoint in endpoints.iter().filter(|endpoint| endpoint.rank != Rank::Healthy) {
                if endpoint.rank == Rank::Dead || endpoint.rank > best {
                    avoided.insert(endpoint.address);
                } else if ranks.len() > 1 || !endpoint.is_ready {
                    needed.insert(endpoint.address);
                }
            }
        }
        Unreachable { addresses: &avoided - &needed }
    }

    fn rank(&self, endpoint: &Endpoint, lost: &BTreeSet<IpAddr>) -> Option<Ranked> {
        let address = address_of(endpoint)?;
        let rank = match self.status(endpoint, address) {
            Some(Status::Recovering) => Rank::Recovering,
            Some(_) => Rank::Dead,
            None if lost.contains(&address) => Rank::Lost,
            None => Rank::Healthy,
        };
        let is_ready = endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false);
        Some(Ranked { address, rank, is_ready })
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
