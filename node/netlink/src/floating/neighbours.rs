//! Announces addresses, and finds out who else has them: by ARP (RFC 5227) or neighbour discovery (RFC 4861).
//!
//! Requests are answered by the holder's kernel, not here.

use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt, socket, sockopt,
};
use pintle_base::clock::{self, Instant};

use super::broadcast::{Broadcast, drain, enlarge_buffers, field, mac_of};
use crate::link::Link;
use crate::{Mac, limits};

const ARP: u16 = 0x0806;
/// The types and lengths of Ethernet and IPv4 addresses.
const ARP_HEADER: [u8; 6] = [0, 1, 0x08, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_REPLY: [u8; 2] = [0, 2];

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The prefix of the multicast group that the last three bytes of an address select.
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
/// ICMPv6 headers. The kernel fills in the checksum.
const SOLICITATION: [u8; 8] = [135, 0, 0, 0, 0, 0, 0, 0];
const ADVERTISEMENT: [u8; 8] = [136, 0, 0, 0, FLAG_OVERRIDE, 0, 0, 0];
const FLAG_OVERRIDE: u8 = 0x20;
const FLAG_SOLICITED: u8 = 0x40;
/// The types and lengths of the options that carry a hardware address.
const SOURCE_MAC: [u8; 2] = [1, 1];
const TARGET_MAC: [u8; 2] = [2, 1];

/// Evidence that another machine has an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    pub address: IpAddr,
    pub mac: Mac,
    /// The machine told all neighbours. Otherwise it replied to a request of this one.
    pub is_announcement: bool,
}

/// The other machines on one interface, in one address family. No method blocks.
pub struct Neighbours {
    mac: Mac,
    own_macs: OwnMacs,
    protocol: Protocol,
}

/// The addresses of all interfaces of this machine. A second one in the segment answers its probes too.
struct OwnMacs {
    all: Vec<Mac>,
    valid_until: Instant,
}

impl OwnMacs {
    fn read() -> io::Result<Self> {
        let all = nix::ifaddrs::getifaddrs()?.filter_map(|entry| entry.address?.as_link_addr()?.addr()).collect();
        Ok(Self { all, valid_until: clock::now() + limits::ADDRESS_ANNOUNCE_INTERVAL })
    }

    fn remove_from(&mut self, sightings: &mut Vec<Sighting>) {
        // It may come from a new interface. If the list cannot be read, the next reply causes another attempt.
        let has_unknown_reply = sightings.iter().any(|seen| !seen.is_announcement && !self.all.contains(&seen.mac));
        if has_unknown_reply
            && self.valid_until <= clock::now()
            && let Ok(current) = Self::read()
        {
            *self = current;
        }
        sightings.retain(|seen| !self.all.contains(&seen.mac));
    }
}

enum Protocol {
    Arp(Broadcast),
    Discovery(OwnedFd),
}

impl Neighbours {
    /// Opens a socket for the family of `address`. Needs `CAP_NET_RAW`.
    pub fn open(link: &Link, address: IpAddr) -> io::Result<Self> {
        let protocol = match address {
            IpAddr::V4(_) => Protocol::Arp(Broadcast::open(link, ARP)?),
            IpAddr::V6(_) => Protocol::Discovery(open_icmp(&link.name)?),
        };
        Ok(Self { mac: mac_of(link)?, own_macs: OwnMacs::read()?, protocol })
    }

    /// Makes the neighbours replace the holder in their caches with this machine.
    pub fn announce(&self, address: IpAddr) -> io::Result<()> {
        match (&self.protocol, address) {
            (Protocol::Arp(socket), IpAddr::V4(address)) => {
                // Some devices learn only from requests, and others only from replies.
                socket.send(&arp_request(self.mac, address, address))?;
                socket.send(&gratuitous_reply(self.mac, address))
            }
            (Protocol::Discovery(socket), IpAddr::V6(address)) => {
                send_icmp(socket, &advertisement(self.mac, address), ALL_NODES)
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Asks who has the address. A reply appears in [`Self::sightings`].
    pub fn probe(&self, address: IpAddr) -> io::Result<()> {
        match (&self.protocol, address) {
            (Protocol::Arp(socket), IpAddr::V4(address)) => {
                socket.send(&arp_request(self.mac, Ipv4Addr::UNSPECIFIED, address))
            }
            (Protocol::Discovery(socket), IpAddr::V6(address)) => {
                let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | (address.to_bits() & 0x00ff_ffff));
                send_icmp(socket, &[&SOLICITATION[..], &address.octets(), &SOURCE_MAC, &self.mac].concat(), group)
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Returns what has arrived since the last call.
    pub fn sightings(&mut self) -> Vec<Sighting> {
        let mut found: Vec<Sighting> = Vec::new();
        match &self.protocol {
            Protocol::Arp(socket) => socket.receive(|_, packet| found.extend(read_arp(packet))),
            Protocol::Discovery(socket) => drain(socket, |packet| found.extend(read_advertisement(packet))),
        }
        self.own_macs.remove_from(&mut found);
        found
    }
}

/// Sends one unsolicited neighbour advertisement for `address`.
pub fn advertise(interface: &str, address: Ipv6Addr) -> io::Result<()> {
    let mut entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let mac = entries.find_map(|entry| entry.address?.as_link_addr()?.addr());
    let mac = mac.ok_or_else(|| io::Error::other("the interface has no hardware address"))?;
    send_icmp(&open_icmp(interface)?, &advertisement(mac, address), ALL_NODES)
}

fn open_icmp(interface: &str) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let socket = socket(AddressFamily::Inet6, SockType::Raw, flags, SockProtocol::IcmpV6)?;
    setsockopt(&socket, sockopt::BindToDevice, &OsString::from(interface))?;
    // Neighbours accept only a hop limit of 255, which proves that no router was passed.
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
    enlarge_buffers(&socket);
    Ok(socket)
}

fn send_icmp(socket: &OwnedFd, packet: &[u8], group: Ipv6Addr) -> io::Result<()> {
    sendto(socket.as_raw_fd(), packet, &SockaddrIn6::from(SocketAddrV6::new(group, 0, 0, 0)), MsgFlags::empty())?;
    Ok(())
}

fn arp_request(mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    [&ARP_HEADER[..], &ARP_REQUEST, &mac, &sender.octets(), &[0; 6], &target.octets()].concat()
}

fn gratuitous_reply(mac: Mac, address: Ipv4Addr) -> Vec<u8> {
    [&ARP_HEADER[..], &ARP_REPLY, &mac, &address.octets(), &mac, &address.octets()].concat()
}

fn advertisement(mac: Mac, address: Ipv6Addr) -> Vec<u8> {
    [&ADVERTISEMENT[..], &address.octets(), &TARGET_MAC, &mac].concat()
}

fn read_arp(packet: &[u8]) -> Option<Sighting> {
    let sender = field::<4>(packet, 14)?;
    let is_announcement = sender == field::<4>(packet, 24)?;
    let is_reply = field::<2>(packet, 6)? == ARP_REPLY;
    let sighting = Sighting { address: sender.into(), mac: field(packet, 8)?, is_announcement };
    (packet.starts_with(&ARP_HEADER) && (is_announcement || is_reply)).then_some(sighting)
}

fn read_advertisement(packet: &[u8]) -> Option<Sighting> {
    if !packet.starts_with(&ADVERTISEMENT[..2]) || field::<2>(packet, 24)? != TARGET_MAC {
        return None;
    }
    let is_announcement = packet.get(4)? & FLAG_SOLICITED == 0;
    Some(Sighting { address: field::<16>(packet, 8)?.into(), mac: field(packet, 26)?, is_announcement })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Mac = [2, 0, 0, 0, 0, 1];

    fn check(read: fn(&[u8]) -> Option<Sighting>, packet: &[u8], address: IpAddr) {
        assert_eq!(read(packet), Some(Sighting { address, mac: MAC, is_announcement: true }));
        assert!((0..packet.len()).all(|length| read(&packet[..length]).is_none()));
    }

    #[test]
    fn reply_of_an_interface_that_was_added_later_is_no_sighting() {
        let reply = |mac| Sighting { address: [192, 0, 2, 9].into(), mac, is_announcement: false };
        let loopback = [0; 6];
        let mut sightings = vec![reply(loopback), reply(MAC)];
        OwnMacs { all: Vec::new(), valid_until: clock::now() }.remove_from(&mut sightings);
        assert_eq!(sightings, [reply(MAC)]);
    }

    #[test]
    fn announcements_are_sightings_but_probes_and_truncated_packets_are_not() {
        let four = Ipv4Addr::new(192, 0, 2, 9);
        let six = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9);
        check(read_arp, &arp_request(MAC, four, four), four.into());
        check(read_arp, &gratuitous_reply(MAC, four), four.into());
        check(read_advertisement, &advertisement(MAC, six), six.into());
        assert_eq!(read_arp(&arp_request(MAC, Ipv4Addr::UNSPECIFIED, four)), None);
    }
}
