//! Lists the machine's addresses, adds one to an interface for a limited time, and announces it to the neighbours.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use anyhow::Context;
use ipnet::IpNet;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, SockaddrStorage, sendto, socket};
use pintle_netlink::address::{self, Lifetime, Options};

/// Every address of this machine, with its prefix length and the name of its interface.
pub fn interfaces() -> anyhow::Result<Vec<(String, IpNet)>> {
    let ip = |address: Option<SockaddrStorage>| {
        let address = address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let all = nix::ifaddrs::getifaddrs().context("list the machine's addresses")?;
    Ok(all
        .filter_map(|it| Some((it.interface_name, IpNet::with_netmask(ip(it.address)?, ip(it.netmask)?).ok()?)))
        .collect())
}

/// Adds `address` to the interface, or extends its life. The kernel removes it after `seconds`. Needs `CAP_NET_ADMIN`.
///
/// The address is a host address and deprecated, so the machine never chooses it as the source of its own connections.
pub(super) async fn lease(interface: &str, address: IpAddr, seconds: u32) -> Result<(), pintle_netlink::Error> {
    // IPv6's duplicate address detection would take a second and find the previous holder.
    address::replace(interface, address, Options { nodad: true, lifetime: Lifetime::Leased { seconds } }).await
}

/// Sends a gratuitous ARP request, or an unsolicited neighbour advertisement. Needs `CAP_NET_RAW`.
pub(super) fn announce(interface: &str, address: IpAddr) -> io::Result<()> {
    let address = match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => return pintle_node::balancers::advertise(interface, address),
    };
    let mut entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let link = entries.find_map(|entry| entry.address?.as_link_addr().copied());
    let (link, mac) = link.and_then(|link| Some((link, link.addr()?))).ok_or(io::ErrorKind::AddrNotAvailable)?;
    sendto(packet_socket()?.as_raw_fd(), &arp_announcement(mac, address), &link, MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}

/// Opens a packet socket for sending. It has no protocol, so it receives nothing.
pub(super) fn packet_socket() -> io::Result<OwnedFd> {
    Ok(socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?)
}

/// The Ethernet frame of RFC 5227, section 2.3.
fn arp_announcement(mac: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    let (ip, arp, ethernet_ipv4_request) = (address.octets(), [0x08, 0x06], [0, 1, 0x08, 0, 6, 4, 0, 1]);
    [&[0xff; 6][..], &mac, &arp, &ethernet_ipv4_request, &mac, &ip, &[0; 6], &ip].concat()
}
