//! Routes to the pods of other nodes: directly to those nodes' addresses, or through a [`tunnel`]. The routes carry
//! pintle's own protocol number, so that only they are listed and removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use pintle_api::family::Family;
use pintle_client::addresses;
use pintle_netlink::link;
use pintle_netlink::route::{self, Route};

use super::tunnel::{self, End};
use super::{ChangeError, netlink_family};

/// Marks our routes in the kernel's table.
pub const PROTOCOL: u8 = 112;

/// Minimum host bits of a pod CIDR, for a bridge and a pod. A smaller one would point at a single pod.
const FEWEST_BITS: u8 = 2;

/// Another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node's address in the family of the route.
    pub address: IpAddr,
    /// The node's tunnel endpoint. With dual stack, both families are encapsulated in IPv4.
    pub end: IpAddr,
}

/// The peer for each pod CIDR.
pub type Routes = BTreeMap<IpNet, Peer>;

/// Returns the desired routes, and the nodes whose pod CIDR is rejected. No I/O.
///
/// A Node's pod CIDR is not trusted. One outside the cluster CIDR `cluster`, or overlapping that of this node or of an
/// older one, would divert other nodes' traffic.
pub fn wanted(family: Family, nodes: &[Arc<Node>], own: &str, cluster: &str) -> (Routes, BTreeMap<String, IpNet>) {
    let (mine, mut others): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().map(|node| &**node).partition(|node| node.metadata.name.as_deref() == Some(own));
    others.sort_by_key(|node| (node.metadata.creation_timestamp.as_ref().map(|time| time.0), &node.metadata.name));
    let mut held: Vec<IpNet> = mine.into_iter().filter_map(|node| block(node, family)).collect();
    let fits = Fits::new(family.part(cluster).and_then(|cluster| cluster.parse().ok()), held.first().copied());
    let (mut routes, mut refused) = (Routes::new(), BTreeMap::new());
    for node in others {
        let Some(block) = block(node, family) else { continue };
        if !fits.holds(block) || held.iter().any(|other| other.contains(&block) || block.contains(other)) {
            refused.insert(node.metadata.name.clone().unwrap_or_default(), block);
            continue;
        }
        held.push(block);
        if let Some(peer) = peer(node, family) {
            routes.insert(block, peer);
        }
    }
    (routes, refused)
}

pub fn block(node: &Node, family: Family) -> Option<IpNet> {
    addresses::block(node, family)?.parse().ok()
}

pub fn peer(node: &Node, family: Family) -> Option<Peer> {
    Some(Peer { address: addresses::of_node(node, "InternalIP", family)?, end: addresses::primary(node)? })
}

/// The rule for valid pod CIDRs.
enum Fits {
    Inside(IpNet),
    /// The configured cluster CIDR is missing or excludes this node's own pod CIDR. Accept CIDRs no larger than that
    /// one.
    AsLongAs(u8),
}

impl Fits {
    fn new(cluster: Option<IpNet>, own: Option<IpNet>) -> Self {
        match (cluster, own) {
            (Some(cluster), Some(own)) if !cluster.contains(&own) => Self::AsLongAs(own.prefix_len()),
            (None, Some(own)) => Self::AsLongAs(own.prefix_len()),
            (Some(cluster), _) => Self::Inside(cluster),
            (None, None) => Self::AsLongAs(u8::MAX),
        }
    }

    fn holds(&self, block: IpNet) -> bool {
        let fits = match self {
            Self::Inside(cluster) => cluster.contains(&block),
            Self::AsLongAs(length) => block.prefix_len() >= *length,
        };
        fits && block.prefix_len() <= block.max_prefix_len() - FEWEST_BITS && block == block.trunc()
    }
}

/// Returns the pod CIDR of the node `own`.
pub fn own_block(family: Family, nodes: &[Arc<Node>], own: &str) -> Option<IpNet> {
    nodes.iter().find(|node| node.metadata.name.as_deref() == Some(own)).and_then(|node| block(node, family))
}

/// The next hop of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hop {
    gateway: IpAddr,
    tunneled: bool,
}

impl Hop {
    fn of(route: &Route) -> Self {
        Self { gateway: route.gateway, tunneled: route.interface.as_deref() == Some(tunnel::INTERFACE) }
    }
}

/// False if the kernel has none of our routes.
pub async fn may_exist(families: &[Family]) -> bool {
    for family in families {
        if !route::list(netlink_family(*family), PROTOCOL).await.is_ok_and(|routes| routes.is_empty()) {
            return true;
        }
    }
    false
}

/// Makes our routes in the kernel equal `wanted`. Traffic goes directly to the other node, or through the tunnel if a
/// router is in between or the destination is in `tunneled`. `end` is this node's tunnel endpoint, once it has one.
pub async fn apply(
    family: Family,
    wanted: &Routes,
    end: Option<End>,
    tunneled: &BTreeSet<IpNet>,
) -> Result<(), ChangeError> {
    if let Some(end) = end {
        end.delete_if_outdated().await?;
    }

    let present = route::list(netlink_family(family), PROTOCOL).await?;
    let present: BTreeMap<IpNet, Hop> = present.iter().map(|route| (route.destination, Hop::of(route))).collect();
    let right = match present.values().any(|hop| hop.tunneled) {
        true => {
            let hops = wanted.iter().map(|(cidr, node)| (tunnel::hop(cidr), node.end));
            tunnel::right_hops(family, &hops.collect()).await?
        }
        false => BTreeSet::new(),
    };
    let stands = |cidr: &IpNet, node: &Peer| {
        present.get(cidr).is_some_and(|hop| match hop.tunneled {
            true => right.contains(&hop.gateway),
            false => hop.gateway == node.address && !tunneled.contains(cidr),
        })
    };
    // The routes survive `nft flush ruleset`; the tunnel's rule does not.
    let mut first_error =
        if right.is_empty() { None } else { tunnel::clamp_mss(family).await.err().map(ChangeError::from) };
    for (cidr, node) in wanted.iter().filter(|(cidr, node)| !stands(cidr, node)) {
        let mut added = add_route(*cidr, *node, end, tunneled.contains(cidr)).await;
        if added.is_err() && family == Family::V6 && tunneled.contains(cidr) {
            added = add_over_direct_route(*cidr, *node, end, &present).await;
        }
        if let Err(error) = added {
            // One unreachable node must not block the routes to the others.
            first_error.get_or_insert(error);
        }
    }
    for cidr in present.keys().filter(|cidr| !wanted.contains_key(cidr)) {
        if let Err(error) = route::delete(*cidr, PROTOCOL).await {
            first_error.get_or_insert(error.into());
        }
    }
    first_error.map_or(Ok(()), Err)
}

async fn add_route(cidr: IpNet, node: Peer, end: Option<End>, always: bool) -> Result<(), ChangeError> {
    if !always {
        match route::replace(cidr, node.address, PROTOCOL).await {
            Err(_) if is_behind_router(node.address).await => (),
            straight => return Ok(straight?),
        }
    }
    match end {
        Some(end) => end.add_route(cidr, node.end, PROTOCOL).await,
        None => Ok(()), // this node has no pod CIDR yet, and so no pods
    }
}

/// Adds a route through the tunnel on a kernel that refuses an IPv6 next hop which is routed to another interface.
async fn add_over_direct_route(
    cidr: IpNet,
    node: Peer,
    end: Option<End>,
    present: &BTreeMap<IpNet, Hop>,
) -> Result<(), ChangeError> {
    let direct = present.iter().find(|(block, hop)| !hop.tunneled && block.contains(&cidr));
    let (Some((block, hop)), Some(own_end)) = (direct, end) else { return add_route(cidr, node, end, true).await };
    own_end.open().await?;
    route::delete(*block, PROTOCOL).await?;
    let added = own_end.add_route(cidr, node.end, PROTOCOL).await;
    if added.is_err() || *block != cidr {
        route::replace(*block, hop.gateway, PROTOCOL).await?;
    }
    added
}

/// Deletes the routes through the tunnel to `destinations`, which [`apply`] would keep. The interface goes with its last
/// route, so that a trial leaves no port open.
pub async fn leave_tunnel(families: &[Family], destinations: &BTreeSet<IpNet>) -> Result<(), ChangeError> {
    let mut is_used = false;
    for family in families {
        for route in route::list(netlink_family(*family), PROTOCOL).await? {
            if !Hop::of(&route).tunneled {
                continue;
            }
            if destinations.contains(&route.destination) {
                route::delete(route.destination, PROTOCOL).await?;
            } else {
                is_used = true;
            }
        }
    }
    if !is_used && link::get(tunnel::INTERFACE).await?.is_some() {
        link::delete(tunnel::INTERFACE).await?;
    }
    Ok(())
}

/// Also false if there is no route to the node at all, because a direct one may come back.
async fn is_behind_router(node: IpAddr) -> bool {
    route::has_gateway_to(node).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::{alone, sh};
    use serde_json::{Value, json};

    const CLUSTER: &str = "10.244.0.0/16";

    #[test]
    fn ipv6_next_hop_of_an_ipv4_route_counts_as_a_router() {
        alone(|| async {
            sh("ip link add lan up type bridge; ip address add 10.0.0.1/24 dev lan").await;
            sh("ip route add 10.9.0.0/24 via inet6 fe80::1 dev lan").await;
            assert!(is_behind_router(IpAddr::from([10, 9, 0, 2])).await);
            assert!(!is_behind_router(IpAddr::from([10, 0, 0, 2])).await, "a neighbour");
            assert!(!is_behind_router(IpAddr::from([10, 8, 0, 2])).await, "no route");
        });
    }

    #[test]
    fn tunnel_is_recreated_for_a_new_node_address() {
        alone(|| async {
            let peer = IpAddr::from([10, 0, 0, 2]);
            let wanted = Routes::from([("10.244.2.0/24".parse().expect("CIDR"), Peer { address: peer, end: peer })]);
            for own in ["10.0.0.1", "10.0.0.9"] {
                let end = End { node: own.parse().expect("address"), block: "10.244.1.0/24".parse().expect("CIDR") };
                apply(Family::V4, &wanted, Some(end), &wanted.keys().copied().collect()).await.expect("routes");
                assert!(sh("ip -d link show pintle-vx").await.contains(&format!("local {own} ")));
                assert!(sh("ip route show dev pintle-vx").await.contains("10.244.2.0/24"));
            }
        });
    }

    #[test]
    fn a_range_that_is_not_the_nodes_own_gets_no_route() {
        let node = |name: &str, age: u8, cidr: &str| {
            let node = json!({ "metadata": { "name": name, "creationTimestamp": format!("2026-01-01T00:00:{age:02}Z") },
                "spec": { "podCIDR": cidr }, "status": { "addresses": [{ "type": "InternalIP", "address": "10.0.0.9" }] } });
            Arc::new(serde_json::from_value::<Node>(node).expect("node"))
        };
        let with = |cidr: &str, age: u8, cluster: &str| {
            let nodes = [node("own", 9, "10.244.0.0/24"), node("old", 5, "10.244.1.0/24"), node("x", age, cidr)];
            let (routes, refused) = wanted(Family::V4, &nodes, "own", cluster);
            assert_eq!(routes.len() + refused.len(), 2, "{refused:?}");
            routes.keys().map(IpNet::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(with("10.244.2.0/24", 7, CLUSTER), "10.244.1.0/24 10.244.2.0/24");
        let bad = [
            "0.0.0.0/0",
            "10.0.0.0/8",
            "192.168.0.0/24",
            "10.244.2.7/32",
            "10.244.2.7/24",
            "10.244.1.0/24",
            "10.244.1.128/25",
            "10.244.0.0/24",
            "10.244.0.0/28",
        ];
        for cidr in bad {
            assert_eq!(with(cidr, 7, CLUSTER), "10.244.1.0/24", "{cidr}");
        }
        // The older node keeps its CIDR, but none gets this node's.
        assert_eq!(with("10.244.1.0/25", 1, CLUSTER), "10.244.1.0/25");
        assert_eq!(with("10.244.0.0/16", 1, CLUSTER), "10.244.1.0/24");
        // An agent whose cluster CIDR differs from the servers'.
        assert_eq!(with("10.244.2.0/24", 7, "10.0.0.0/16"), "10.244.1.0/24 10.244.2.0/24");
        assert_eq!(with("10.245.0.0/16", 7, "10.0.0.0/16"), "10.244.1.0/24");
    }

    #[test]
    fn other_nodes_with_a_range_and_an_address() {
        let node = |name: &str, cidr: Value, ip: &str| {
            let node = json!({ "metadata": { "name": name }, "spec": { "podCIDR": cidr }, "status": { "addresses": [{ "type": "Hostname", "address": name }, { "type": "InternalIP", "address": ip }] } });
            Arc::new(serde_json::from_value::<Node>(node).expect("node"))
        };
        let nodes = [
            node("a", json!("10.244.0.0/24"), "10.0.0.1"),
            node("b", json!("10.244.1.0/24"), "10.0.0.2"),
            node("c", json!(null), "10.0.0.3"),
            node("d", json!("nonsense"), "10.0.0.4"),
            node("e", json!("10.244.4.0/24"), "nonsense"),
        ];
        assert_eq!(
            wanted(Family::V4, &nodes, "a", CLUSTER).0,
            Routes::from([(
                "10.244.1.0/24".parse().expect("range"),
                Peer { address: [10, 0, 0, 2].into(), end: [10, 0, 0, 2].into() }
            )])
        );
    }
}
