//! Gives new pods and the tunnel the MTU of the node's network.
//!
//! A pod with a larger MTU invites packets that do not fit, and its connections hang wherever ICMP is filtered.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_netlink::{address, link, route};

use super::{cni, limits, tunnel, write_cni_config};
use crate::blocking;
use crate::options::NodeOptions;

/// The MTU if the network's is unknown.
pub(super) const ETHERNET: u32 = 1500;
/// The loopback interface has more, and says nothing about the network.
const LARGEST: u32 = 65_535;
/// Below this, the kernel disables IPv6 on an interface.
const SMALLEST_FOR_IPV6: u32 = 1280;
/// Documentation addresses that stand for the internet. Looking up their route also finds a VPN's policy routing.
const OUTSIDE_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 254));
const OUTSIDE_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1));

/// Returns the configured MTU, or else the smallest MTU towards the other nodes and the internet.
pub(super) async fn of_pods(options: &NodeOptions) -> Option<u32> {
    if options.pod_mtu.is_some() {
        return options.pod_mtu;
    }
    let mut found = Vec::new();
    for own in options.node_ips() {
        found.extend(of_interface(own).await);
        // A machine need not have a default route.
        found.extend(route::mtu_to(Family::of(own).choose(OUTSIDE_V4, OUTSIDE_V6)).await.ok().flatten());
    }
    // The bridge silently drops jumbo frames for pods that started without them, so those wait for a reboot.
    if !found.is_empty() && matches!(link::get(&options.network.bridge).await, Ok(Some(_))) {
        found.push(in_cni_config(options).await.unwrap_or(ETHERNET).max(ETHERNET));
    }

    let smallest = found.into_iter().filter(|mtu| *mtu <= LARGEST).min()?;
    let has_ipv6 = Family::V6.part(&options.network.cluster_cidr).is_some();
    Some(if has_ipv6 { smallest.max(SMALLEST_FOR_IPV6) } else { smallest })
}

async fn in_cni_config(options: &NodeOptions) -> Option<u32> {
    let conf_dir = options.network.cni_conf_dir.clone();
    blocking::run(move || cni::written_mtu(&conf_dir)).await
}

async fn of_interface(own: IpAddr) -> Option<u32> {
    let interface = address::interface_of(own).await.ok()??;
    (interface.mtu <= LARGEST).then_some(interface.mtu)
}

/// Applies changes of the MTU, and passes each new value to `on_change`. Runs until dropped.
pub(crate) async fn follow(options: &NodeOptions, cidr: &str, on_change: impl Fn(u32)) -> Infallible {
    loop {
        if let Some(mtu) = of_pods(options).await
            && in_cni_config(options).await.is_some_and(|written| written != mtu)
        {
            match write_cni_config(options, cidr, mtu).await {
                Ok(()) => {
                    tracing::warn!(mtu, "the network's MTU changed; running pods keep theirs until recreated");
                    on_change(mtu);
                }
                Err(error) => tracing::warn!(%error, mtu, "new MTU not written to the CNI configuration, will retry"),
            }
        }

        let around = of_interface(options.node_ip).await.into_iter().chain(options.pod_mtu).min();
        if let Some(around) = around
            && let Err(error) = tunnel::resize(options.node_ip, around).await
        {
            tracing::warn!(error = %Chain(&error), "MTU of the tunnel not set, will retry");
        }
        clock::sleep(limits::HOST_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::{alone, eventually, sh};
    use crate::options::RuntimeChoice;

    #[test]
    fn pods_and_the_tunnel_follow_the_mtu_of_the_network() {
        alone(|| async {
            let cidr = "10.244.1.0/24";
            let dir = tempfile::tempdir().expect("directory");
            let options = NodeOptions::new("w1", dir.path().into(), [10, 0, 0, 1].into(), RuntimeChoice::Simulated);
            let written = || cni::written_mtu(&options.network.cni_conf_dir);
            sh("ip link add lan up mtu 9000 type bridge; ip address add 10.0.0.1/24 dev lan").await;
            assert_eq!(of_pods(&options).await, Some(9000));
            assert_eq!(of_pods(&NodeOptions { pod_mtu: Some(1400), ..options.clone() }).await, Some(1400));
            sh("ip link add pintle0 type bridge").await;
            assert_eq!(of_pods(&options).await, Some(1500), "pods may be running");

            sh("ip link add wan up mtu 1492 type bridge; ip route add default dev wan").await;
            assert_eq!(of_pods(&options).await, Some(1492));
            sh("ip route replace default dev wan mtu 1460").await;
            super::super::try_bring_up(&options, cidr).await.expect("set up");
            assert_eq!(written(), Some(1460));

            tunnel::End { node: options.node_ip, block: cidr.parse().expect("CIDR") }.open().await.expect("tunnel");
            sh("ip link set lan mtu 1450").await;
            let reported = std::cell::Cell::new(0);
            let is_applied = async || {
                reported.get() == 1450
                    && written() == Some(1450)
                    && sh("ip link show pintle-vx").await.contains("mtu 1400")
            };
            tokio::select! {
                never = follow(&options, cidr, |mtu| reported.set(mtu)) => match never {},
                () = eventually(is_applied) => (),
            }
        });
    }
}
