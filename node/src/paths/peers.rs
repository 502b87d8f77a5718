//! Derives the paths to probe from the Nodes. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use pintle_api::family::Family;
use pintle_client::addresses;

use super::condition;
use super::detector::Target;
use crate::network::fallback::{self, Transport};
use crate::network::{gateway, tunnel};

/// With the value `false`, this annotation turns off the probes from and to its Node.
const PROBES: &str = "pintle.io/path-probes";

/// The other end of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub name: String,
    pub target: Target,
}

/// Peers by their node address.
pub(super) type Peers = BTreeMap<IpAddr, Peer>;

/// Returns the peers of `own`. `pod_networks` is the cluster CIDR, or empty with another network plugin.
pub(super) fn of(own: &Node, nodes: &[Arc<Node>], pod_networks: &[IpNet]) -> Peers {
    let mut peers = Peers::new();
    if !is_probed(own) {
        return peers;
    }
    for family in Family::ALL {
        let Some(own_address) = addresses::of_node(own, "InternalIP", family) else { continue };
        for node in nodes.iter().filter(|node| is_probed(node)) {
            let Some(address) = addresses::of_node(node, "InternalIP", family) else { continue };
            // The Node of a replaced machine may still have the address of its successor.
            let is_replaced = peers.contains_key(&address) && !condition::is_ready(node);
            if address == own_address || address.is_loopback() || is_replaced {
                continue;
            }

            let name = node.name_any();
            let mut target = Target::default();
            if let Some(block) = gateway::announced_block(node, family)
                && pod_networks.iter().any(|network| network.contains(&block))
            {
                target.gateway = Some(gateway::of(&block));
                target.tunnel = (fallback::between(own, node) == Transport::Trial).then(|| tunnel::hop(&block));
            }
            peers.insert(address, Peer { name, target });
        }
    }
    peers
}

pub(super) fn targets(peers: &Peers) -> BTreeMap<IpAddr, Target> {
    peers.iter().map(|(address, peer)| (*address, peer.target)).collect()
}

fn is_probed(node: &Node) -> bool {
    node.annotations().get(PROBES).is_none_or(|value| value != "false")
}
