//! The pod network of this node: CNI configuration for the runtime, routes to other nodes' pods, kernel settings,
//! host ports, and openings in the machine's firewall.

mod alarm;
mod cni;
pub(crate) mod conntrack;
mod error;
pub(crate) mod fallback;
pub(crate) mod firewall;
pub(crate) mod gateway;
pub(crate) mod host_ports;
pub(crate) mod ipam;
mod iptables;
pub(crate) mod kernel;
pub(crate) mod leftovers;
pub(crate) mod limits;
pub(crate) mod listeners;
pub(crate) mod mtu;
pub(crate) mod names;
mod pod_links;
mod removal;
mod routes;
pub(crate) mod tunnel;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use pintle_api::family::{self, Family};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::{Key, SharedReflector, addresses};
use pintle_netlink::{self as netlink, address};

use crate::blocking;
#[doc(hidden)]
pub use crate::compat::network::*;
use crate::limits::{NETWORK_VERIFY, ROUTES_VERIFY};
use crate::options::{NetworkOptions, NodeOptions};
use crate::readiness::Readiness;
pub(crate) use alarm::Alarm;
pub(crate) use error::ChangeError;
pub(crate) use host_ports::HostPorts;
pub use removal::RemoveError;
pub(crate) use removal::hand_over;
#[doc(hidden)]
pub use removal::tear_down;
pub(crate) use warnings::Warnings;

/// The key of the pod network's setup in [`Readiness`].
pub(crate) const COMPONENT: &str = "pod network";
/// The key of [`maintain_routes`] there.
pub(crate) const ROUTES_COMPONENT: &str = "routes";

/// Why the pod network is not up.
#[derive(Debug, thiserror::Error)]
enum SetupError {
    #[error("write CNI configuration")]
    Configuration(#[source] io::Error),
    #[error("{cidr:?} is not a usable pod CIDR")]
    Range { cidr: String },
    #[error("give the loopback device the address of cluster DNS")]
    DnsAddress(#[source] netlink::Error),
}

/// Parses a pod CIDR such as `10.244.3.0/24`. Rejects one that is larger than a private network or too small for a pod.
pub fn parse_cidr(text: &str) -> Option<(Ipv4Addr, u8)> {
    let (address, bits) = text.split_once('/')?;
    let (address, bits) = (address.parse().ok()?, bits.parse().ok()?);
    (8..=30).contains(&bits).then_some((address, bits))
}

/// Waits until the Node has a pod CIDR other than `held`, which is empty at first. With dual stack, the result is two
/// CIDRs separated by a comma.
///
/// A Node that was deleted and registered again may get a different CIDR.
pub async fn pod_cidr(nodes: &SharedReflector<Node>, name: &str, held: &str) -> String {
    let mut changes = nodes.changes();
    loop {
        let node = nodes.get(&Key::cluster(name));
        let cidr = node.map(|node| {
            Family::ALL.iter().filter_map(|family| addresses::block(&node, *family)).collect::<Vec<_>>().join(",")
        });
        if let Some(cidr) = cidr.filter(|cidr| !cidr.is_empty() && cidr != held) {
            return cidr;
        }
        changes.changed().await;
    }
}

/// Sets up the pod network for `cidr`, retrying until it succeeds. Until then the node is NotReady, with the cause.
pub(crate) async fn bring_up_reporting(options: &NodeOptions, cidr: &str, readiness: &Readiness) {
    // A failure here makes the node NotReady, but does not stop the rest: running pods still need DNS and Services.
    kernel::Kernel::default().configure(options, readiness).await;
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
    while let Err(error) = try_bring_up(options, cidr).await {
        tracing::error!(error = %Chain(&error), "pod network not set up, will retry");
        readiness
            .fail(COMPONENT, format!("cannot set up the pod network: {}; {}", Chain(&error), fix(&error, options)));
        clock::sleep(backoff.next_delay()).await;
    }
    readiness.clear(COMPONENT);
}

fn fix(error: &SetupError, options: &NodeOptions) -> String {
    match error {
        SetupError::Configuration(_) => {
            format!("make {} writable, or change cni-conf-dir", options.network.cni_conf_dir.display())
        }
        SetupError::Range { .. } => "correct cluster-cidr on the servers, then delete this Node".to_owned(),
        SetupError::DnsAddress(_) => "run the agent as root".to_owned(),
    }
}

async fn try_bring_up(options: &NodeOptions, cidr: &str) -> Result<(), SetupError> {
    let is_usable = match Family::primary(&options.network.cluster_cidr) {
        Family::V4 => Family::V4.part(cidr).and_then(parse_cidr).is_some(),
        Family::V6 => cidr.parse::<ipnet::Ipv6Net>().is_ok(),
    };
    if !is_usable {
        return Err(SetupError::Range { cidr: cidr.to_owned() });
    }
    if options.network.dns {
        for dns in options.dns_addresses() {
            address::replace("lo", dns, address::Options::default()).await.map_err(SetupError::DnsAddress)?;
        }
    }
    let mtu = mtu::of_pods(options).await.unwrap_or(mtu::ETHERNET);
    let configured =
        if options.network.own { write_cni_config(options, cidr, mtu).await } else { remove_cni_config(options).await };
    configured.map_err(SetupError::Configuration)
}

/// Restores the addresses of cluster DNS, which a network manager removes when it reconfigures the loopback device.
/// The sockets stay bound meanwhile. Runs until dropped.
pub(crate) async fn maintain_dns_addresses(options: Arc<NodeOptions>) {
    loop {
        clock::sleep(NETWORK_VERIFY).await;
        for dns in options.dns_addresses() {
            if let Err(error) = restore_dns_address(dns).await {
                tracing::warn!(error = %Chain(&error), %dns, "address of cluster DNS not restored, will retry");
            }
        }
    }
}

async fn restore_dns_address(dns: IpAddr) -> Result<(), netlink::Error> {
    if address::interface_of(dns).await?.is_none() {
        tracing::warn!(%dns, "another program removed an address of cluster DNS, adding it again");
        address::replace("lo", dns, address::Options::default()).await?;
    }
    Ok(())
}

async fn write_cni_config(options: &NodeOptions, cidr: &str, mtu: u32) -> io::Result<()> {
    let NetworkOptions { cni_conf_dir, bridge, .. } = options.network.clone();
    let data_dir = options.data_dir.clone();
    let cidr = cidr.to_owned();
    blocking::run(move || cni::write(&cni_conf_dir, &data_dir, &bridge, &cidr, mtu)).await
}

async fn remove_cni_config(options: &NodeOptions) -> io::Result<()> {
    let conf_dir = options.network.cni_conf_dir.clone();
    blocking::run(move || cni::remove(&conf_dir)).await
}

/// The networks of a setting such as `cluster-cidr`.
pub(crate) fn networks(setting: &str) -> Vec<IpNet> {
    family::parts(setting).filter_map(|part| part.parse::<IpNet>().ok()).map(|network| network.trunc()).collect()
}

/// Every address of this machine, with the name of its interface.
pub(crate) fn local_addresses() -> io::Result<Vec<(String, IpAddr)>> {
    let read = |entry: nix::ifaddrs::InterfaceAddress| {
        let address = entry.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        Some((entry.interface_name, v4.or_else(|| Some(IpAddr::V6(address.as_sockaddr_in6()?.ip())))?))
    };
    Ok(nix::ifaddrs::getifaddrs()?.filter_map(read).collect())
}

/// Converts an address family for `pintle_netlink`, which does not depend on the object model.
pub(crate) fn netlink_family(family: Family) -> netlink::Family {
    family.choose(netlink::Family::V4, netlink::Family::V6)
}

/// Keeps routes to the pods of all other nodes. Runs until dropped.
pub(crate) async fn maintain_routes(options: Arc<NodeOptions>, nodes: SharedReflector<Node>, readiness: Readiness) {
    let families: Vec<Family> = options.node_ips().map(Family::of).collect();
    nodes.known().await;
    // An earlier agent's routes may be newer than the checkpoint, which therefore counts only once they are gone.
    while routes::may_exist(&families).await {
        if clock::timeout(ROUTES_VERIFY, nodes.ready()).await.is_ok() {
            break;
        }
    }

    let mut changes = nodes.changes();
    let (mut made, mut logged) = (BTreeMap::new(), BTreeMap::new());
    let mut verify = clock::now();
    // The destinations that may have a route through the tunnel because of a fallback.
    let mut fallbacks: BTreeSet<IpNet> = BTreeSet::new();
    loop {
        // The kernel drops routes when their interface goes down, and does not restore them.
        if verify <= clock::now() {
            verify = clock::now() + ROUTES_VERIFY;
            made.clear();
        }
        let is_confirmed = nodes.is_ready();
        let (all, mut has_failed) = (nodes.list(), false);
        let mut ended = fallbacks.clone();
        for family in families.iter().copied() {
            let (mut wanted, refused) = routes::wanted(family, &all, &options.node_name, &options.network.cluster_cidr);
            if logged.insert(family, refused.clone()).unwrap_or_default() != refused {
                tracing::warn!(?refused, "no routes for these nodes: their pod CIDRs are invalid or overlap");
            }
            let mut tunneled = fallback::extend_routes(family, &all, &options.node_name, &mut wanted);
            fallbacks.extend(&tunneled);
            if options.network.always_tunnel {
                tunneled.extend(wanted.keys());
            }
            ended.retain(|destination| !tunneled.contains(destination));
            let state = (wanted.clone(), tunneled.clone());
            if made.get(&family) == Some(&state) {
                continue;
            }
            let end = routes::own_block(family, &all, &options.node_name);
            let end = end.map(|block| tunnel::End { node: options.node_ip, block });
            match routes::apply(family, &wanted, end, &tunneled).await {
                Ok(()) => drop(made.insert(family, state)),
                Err(error) => {
                    tracing::warn!(error = %Chain(&error), %family, "routes not set, will retry");
                    has_failed = true;
                }
            }
        }
        if is_confirmed {
            readiness.mark_started(ROUTES_COMPONENT);
        }
        if !ended.is_empty() {
            made.clear();
            let Err(error) = routes::leave_tunnel(&families, &ended).await else {
                fallbacks = &fallbacks - &ended;
                continue;
            };
            tracing::warn!(error = %Chain(&error), "routes through the tunnel not removed, will retry");
            has_failed = true;
        }
        if has_failed {
            clock::sleep(Duration::from_secs(2)).await;
            continue;
        }
        tokio::select! {
            () = changes.changed() => (),
            () = clock::sleep_until(verify) => (),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::{alone, eventually, sh};
    use crate::options::RuntimeChoice;
    use serde_json::json;

    async fn ip(line: &str) -> String {
        sh(&format!("ip {line}")).await
    }

    #[test]
    fn a_failed_setup_is_reported_with_its_fix() {
        alone(|| async {
            let (dir, readiness) = (tempfile::tempdir().expect("directory"), Readiness::default());
            let options = NodeOptions::new("w1", dir.path().into(), [10, 0, 0, 1].into(), RuntimeChoice::Simulated);
            let is_reported = || readiness.problems().concat().contains("or change cni-conf-dir");
            std::fs::write(&options.network.cni_conf_dir, "not a directory").expect("write");
            let operator = async {
                eventually(async || is_reported()).await;
                std::fs::remove_file(&options.network.cni_conf_dir).expect("remove");
            };
            tokio::join!(bring_up_reporting(&options, "10.244.1.0/24", &readiness), operator);
            assert!(!is_reported());
        });
    }

    #[test]
    fn missing_addresses_of_cluster_dns_are_restored() {
        alone(|| async {
            let options = NodeOptions::new("w1", "/nowhere".into(), [10, 0, 0, 1].into(), RuntimeChoice::Simulated);
            let is_restored = async || ip("address show dev lo").await.contains("10.96.0.10/32");
            tokio::select! {
                () = maintain_dns_addresses(Arc::new(options)) => panic!("the task ended"),
                () = eventually(is_restored) => (),
            }
        });
    }

    #[test]
    fn routes_come_from_the_checkpoint_and_back_with_their_interface() {
        alone(|| async {
            for line in ["link add br0 type bridge", "address add 10.0.0.1/24 dev br0", "link set br0 up"] {
                ip(line).await;
            }
            let nodes = SharedReflector::detached();
            let other = json!({ "metadata": { "name": "w2" }, "spec": { "podCIDR": "10.244.2.0/24" },
                "status": { "addresses": [{ "type": "InternalIP", "address": "10.0.0.2" }] } });
            nodes.seed(vec![serde_json::from_value(other).expect("node")]);
            let address = Ipv4Addr::new(10, 0, 0, 1).into();
            let options = NodeOptions::new("w1", "/nowhere".into(), address, RuntimeChoice::Simulated);
            let until_there = async || {
                while !ip("route").await.contains("10.244.2.0/24 via 10.0.0.2") {
                    clock::sleep(Duration::from_millis(50)).await;
                }
            };
            let story = async {
                until_there().await;
                ip("link set br0 down").await;
                assert!(!ip("route").await.contains("10.244.2.0/24"), "the kernel has forgotten it");
                ip("link set br0 up").await;
                until_there().await;
            };
            tokio::select! {
                () = maintain_routes(Arc::new(options), nodes, Readiness::default()) => (),
                () = story => (),
            }
        });
    }

    #[test]
    fn packets_to_nodes_behind_a_router_go_through_a_tunnel() {
        alone(|| async {
            for line in [
                "link add br0 type bridge",
                "address add 10.0.0.1/24 dev br0",
                "link set br0 up",
                "route add default via 10.0.0.254",
            ] {
                ip(line).await;
            }
            let end = tunnel::End { node: [10, 0, 0, 1].into(), block: "10.244.1.0/24".parse().expect("range") };
            let to = |near: u8, far: u8| {
                let peer = |end: Ipv4Addr| routes::Peer { address: end.into(), end: end.into() };
                let near = ("10.244.2.0/24".parse().expect("range"), peer(Ipv4Addr::new(10, 0, 0, near)));
                BTreeMap::from([near, ("10.244.3.0/24".parse().expect("range"), peer(Ipv4Addr::new(10, 9, 0, far)))])
            };
            let table = async || ip("route show proto 112").await;
            let far = "10.244.3.0/24 via 10.244.3.0 dev pintle-vx onlink";
            for (near, other) in [(2, 3), (2, 4)] {
                routes::apply(Family::V4, &to(near, other), Some(end), &BTreeSet::new()).await.expect("applied");
                let found = table().await;
                assert!(found.contains("10.244.2.0/24 via 10.0.0.2 dev br0") && found.contains(far), "{found}");
                let entries = sh("bridge fdb show dev pintle-vx").await;
                assert!(entries.contains(&format!("dst 10.9.0.{other} ")), "the other end has moved");
            }
            sh("nft flush ruleset").await;
            routes::apply(Family::V4, &to(2, 4), Some(end), &BTreeSet::new()).await.expect("applied");
            assert!(sh("nft list ruleset").await.contains("maxseg"), "the MSS clamp is restored after a flush");
            routes::apply(Family::V4, &to(2, 4), Some(end), &to(2, 4).into_keys().collect()).await.expect("applied");
            assert!(table().await.contains("10.244.2.0/24 via 10.244.2.0 dev pintle-vx onlink"), "also to a neighbour");
            routes::apply(Family::V4, &BTreeMap::new(), Some(end), &BTreeSet::new()).await.expect("applied");
            assert_eq!(table().await, "");
        });
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_registered_again_is_followed_to_its_new_range() {
        let nodes = SharedReflector::detached();
        let node = |uid: &str, cidr: Option<&str>| {
            let node = json!({ "metadata": { "name": "w1", "uid": uid }, "spec": { "podCIDR": cidr } });
            serde_json::from_value::<Node>(node).expect("node")
        };
        nodes.replace(vec![node("u1", Some("10.244.1.0/24"))]);
        let deadline = Duration::from_secs(60);
        let held = clock::timeout(deadline, pod_cidr(&nodes, "w1", "")).await.expect("in time");
        assert_eq!(held, "10.244.1.0/24");
        let (watched, before) = (nodes.clone(), held.clone());
        let next = tokio::spawn(async move { pod_cidr(&watched, "w1", &before).await });
        nodes.replace(Vec::new());
        nodes.replace(vec![node("u2", None)]);
        clock::sleep(Duration::from_secs(1)).await;
        assert!(!next.is_finished(), "it has no other range yet");
        nodes.replace(vec![node("u2", Some("10.244.9.0/24"))]);
        let next = clock::timeout(deadline, next).await.expect("in time").expect("ends");
        assert_eq!(next, "10.244.9.0/24");
    }
}
