//! Advertises load balancer addresses to the node's neighbours: by ARP, and for IPv6 by neighbour discovery (RFC 4861).
//!
//! Invariant: the kernel replies to requests, even while no agent runs. The agent only sends one unsolicited
//! announcement when an address has moved.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6, UdpSocket};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use pintle_base::error::Chain;
use pintle_netlink::{self as netlink, neighbour};

use crate::limits;
use crate::program::{self, ProgramError};

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// A neighbour advertisement with the flag "override". The kernel fills in the checksum.
const ADVERTISEMENT: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
/// The option "link-layer address of the target", eight bytes long.
const HARDWARE: [u8; 2] = [2, 1];

/// Enables proxy NDP on `interface` for the `wanted` addresses, and disables it for the rest of `before`. Unlike with
/// ARP, the kernel does not reply for addresses of other interfaces by itself.
pub async fn set_proxy_ndp(
    interface: &str,
    wanted: &BTreeSet<IpAddr>,
    before: &BTreeSet<IpAddr>,
) -> Result<(), netlink::Error> {
    for address in before.difference(wanted) {
        // The entry may already be gone.
        let _ = neighbour::delete_proxy(interface, *address).await;
    }
    if wanted.is_empty() {
        return Ok(());
    }
    for (part, name, value) in [("conf", "proxy_ndp", "1"), ("neigh", "proxy_delay", "0")] {
        if let Err(error) = tokio::fs::write(format!("/proc/sys/net/ipv6/{part}/{interface}/{name}"), value).await {
            tracing::warn!(%error, interface, name, "neighbours may not find IPv6 addresses of load balancers");
        }
    }
    for address in wanted {
        neighbour::replace_proxy(interface, *address).await?;
    }
    Ok(())
}

/// Announces that this node holds `address`, because neighbours cache the previous holder for a minute.
pub async fn announce(interface: String, address: IpAddr) {
    let announced = match address {
        IpAddr::V4(_) => {
            match program::run(
                "arping",
                &["-U", "-c", "1", "-I", &interface, &address.to_string()],
                None,
                limits::PROGRAM,
            )
            .await
            {
                // A gratuitous ARP gets no reply, which some versions of arping report as a failure.
                Ok(_) | Err(ProgramError::Failed { .. }) => Ok(()),
                Err(error) => Err(io::Error::other(error)),
            }
        }
        IpAddr::V6(address) => advertise(&interface, address),
    };
    if let Err(error) = announced {
        tracing::warn!(error = %Chain(&error), %address, "cannot announce a load balancer address to neighbours");
    }
}

/// Sends an unsolicited neighbour advertisement for `address`.
pub fn advertise(interface: &str, address: Ipv6Addr) -> io::Result<()> {
    let mut found = nix::ifaddrs::getifaddrs()?.filter(|one| one.interface_name == interface);
    let hardware = found.find_map(|one| one.address?.as_link_addr()?.addr());
    let hardware = hardware.ok_or_else(|| io::Error::other("the interface has no hardware address"))?;
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let socket = socket(AddressFamily::Inet6, SockType::Raw, flags, SockProtocol::IcmpV6)?;
    // Neighbours accept only a hop limit of 255, which proves that no router was passed.
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
    let packet = [&ADVERTISEMENT[..], &address.octets(), &HARDWARE, &hardware].concat();
    let to = SocketAddrV6::new(ALL_NODES, 0, 0, nix::net::if_::if_nametoindex(interface)?);
    UdpSocket::from(socket).send_to(&packet, to).map(drop)
}
