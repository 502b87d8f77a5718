//! Adds an address to a network interface for a limited time, and announces it to the neighbours.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, sendto, socket};

const HEADER_BYTES: usize = 16;
/// Skips IPv6's duplicate address detection, which would take a second and find the previous holder.
const IFA_F_NODAD: u8 = 0x02;

/// Adds `address` to the interface, or extends its life. The kernel removes it after `seconds`. Needs `CAP_NET_ADMIN`.
pub(super) fn lease(interface: &str, address: IpAddr, seconds: u32) -> io::Result<()> {
    let netlink = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
    let index = nix::net::if_::if_nametoindex(interface)?;
    send(netlink.as_raw_fd(), &new_address(index, address, seconds), MsgFlags::empty())?;
    // The kernel has queued its acknowledgement before `send` returns.
    let mut response = [0; 512];
    let length = recv(netlink.as_raw_fd(), &mut response, MsgFlags::MSG_DONTWAIT)?;
    match response[..length].get(HEADER_BYTES..).and_then(<[u8]>::first_chunk).map(|code| i32::from_ne_bytes(*code)) {
        Some(0) => Ok(()),
        Some(code) => Err(io::Error::from_raw_os_error(code.saturating_neg())),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// An `RTM_NEWADDR` request, see rtnetlink(7). The address is a host address and deprecated, so the machine never chooses
/// it as the source of its own connections.
fn new_address(index: u32, address: IpAddr, seconds: u32) -> Vec<u8> {
    let (family, octets, flags) = match address {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec(), 0),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec(), IFA_F_NODAD),
    };
    let lifetimes = [0, seconds, 0, 0].map(u32::to_ne_bytes).concat();
    let mut body =
        [[family as u8, octets.len() as u8 * 8, flags, libc::RT_SCOPE_UNIVERSE], index.to_ne_bytes()].concat();
    for (kind, value) in [(libc::IFA_LOCAL, &octets), (libc::IFA_ADDRESS, &octets), (libc::IFA_CACHEINFO, &lifetimes)] {
        body.extend([&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat());
    }
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_REPLACE) as u16;
    let length = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes();
    [&length[..], &libc::RTM_NEWADDR.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &body].concat()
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
