//! The IP addresses of interfaces: `ip address`. Only host addresses (`/32` and `/128`) are added and deleted.

use std::net::IpAddr;

use ipnet::IpNet;
use libc::{RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR};
use netlink_packet_core::ParseableParametrized;
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressHeader, AddressHeaderFlags, AddressMessage, AddressScope,
};

use crate::Family;
use crate::error::{Error, Failure};
use crate::link::{self, Link};
use crate::socket::{self, ADD, REPLACE, Socket};

/// The lifetime of an address that does not expire.
const FOREVER: u32 = u32::MAX;
/// The size of `struct ifaddrmsg`.
const HEADER_LENGTH: usize = 8;

/// The properties of a new address.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Skips duplicate address detection, so that an IPv6 address can be used at once: `nodad`. Ignored for IPv4.
    pub nodad: bool,
    pub lifetime: Lifetime,
}

/// How long an address stays, and whether the machine chooses it as the source of its own connections.
#[derive(Clone, Copy, Debug, Default)]
pub enum Lifetime {
    /// The address stays, and is a preferred source.
    #[default]
    Preferred,
    /// The address stays, but is deprecated as a source: `preferred_lft 0`.
    Deprecated,
    /// The address is deprecated, and the kernel removes it after `seconds`: `preferred_lft 0 valid_lft SECONDS`.
    Leased { seconds: u32 },
}

/// Returns the global addresses of an interface: `ip -4|-6 address show dev INTERFACE scope global`.
pub async fn list_global(interface: &str, family: Family) -> Result<Vec<IpAddr>, Error> {
    link::run(format!("list the addresses of {interface}"), interface, move |socket, index| {
        Ok(global(socket, family, index)?.map(|entry| entry.address).collect())
    })
    .await
}

/// Returns the first interface that has `address`: `ip address show to ADDRESS`.
pub async fn interface_of(address: IpAddr) -> Result<Option<Link>, Error> {
    socket::run(format!("find the interface of {address}"), move |socket| {
        let entry = dump(socket, Family::of(address), 0)?.into_iter().find(|entry| entry.address == address);
        entry.map_or(Ok(None), |entry| link::by_index(socket, entry.header.index))
    })
    .await
}

/// Adds an address, and fails if the interface has it: `ip address add ADDRESS dev INTERFACE`.
pub async fn add(interface: &str, address: IpAddr, options: Options) -> Result<(), Error> {
    change(format!("add address {address} to {interface}"), RTM_NEWADDR, ADD, interface, new(address, options)).await
}

/// Adds an address, or renews it: `ip address replace ADDRESS dev INTERFACE`.
pub async fn replace(interface: &str, address: IpAddr, options: Options) -> Result<(), Error> {
    let operation = format!("set address {address} on {interface}");
    change(operation, RTM_NEWADDR, REPLACE, interface, new(address, options)).await
}

/// Deletes an address, and fails if the interface lacks it: `ip address delete ADDRESS/32|128 dev INTERFACE`.
pub async fn delete(interface: &str, address: IpAddr) -> Result<(), Error> {
    change(format!("delete address {address} from {interface}"), RTM_DELADDR, 0, interface, host(address)).await
}

/// Deletes the global addresses of an interface: `ip -4|-6 address flush dev INTERFACE scope global`.
pub async fn flush_global(interface: &str, family: Family) -> Result<(), Error> {
    link::run(format!("delete the addresses of {interface}"), interface, move |socket, index| {
        // Deleting a primary IPv4 address also deletes its secondary ones.
        global(socket, family, index)?
            .try_for_each(|entry| socket.delete_listed(RTM_DELADDR, &entry.payload, libc::EADDRNOTAVAIL))
    })
    .await
}

async fn change(
    operation: String,
    kind: u16,
    flags: u16,
    interface: &str,
    mut message: AddressMessage,
) -> Result<(), Error> {
    link::run(operation, interface, move |socket, index| {
        message.header.index = index;
        socket.change(kind, flags, &message)
    })
    .await
}

fn host(address: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = Family::of(address).in_header();
    message.header.prefix_len = IpNet::from(address).prefix_len();
    message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::Address(address)];
    message
}

pub(crate) fn new(address: IpAddr, options: Options) -> AddressMessage {
    let mut message = host(address);
    // The kernel derives the scope of IPv6 addresses only.
    if address.is_ipv4() && address.is_loopback() {
        message.header.scope = AddressScope::Host;
    }
    if options.nodad && address.is_ipv6() {
        message.header.flags = AddressHeaderFlags::NoDad;
    }
    let mut lifetimes = AddressCacheInfo::default();
    (lifetimes.ifa_preferred, lifetimes.ifa_valid) = match options.lifetime {
        Lifetime::Preferred => return message,
        Lifetime::Deprecated => (0, FOREVER),
        Lifetime::Leased { seconds } => (0, seconds),
    };
    message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
    message
}

/// An address as the kernel lists it.
pub(crate) struct Entry {
    pub address: IpAddr,
    pub header: AddressHeader,
    payload: Vec<u8>,
}

/// Whether an interface has a global address of either family.
pub(crate) fn has_global(socket: &Socket, index: u32) -> Result<bool, Failure> {
    let mut addresses = global(socket, Family::V4, index)?.chain(global(socket, Family::V6, index)?);
    Ok(addresses.next().is_some())
}

fn global(socket: &Socket, family: Family, index: u32) -> Result<impl Iterator<Item = Entry>, Failure> {
    let entries = dump(socket, family, index)?.into_iter();
    Ok(entries.filter(move |entry| entry.header.index == index && entry.header.scope == AddressScope::Universe))
}

/// Lists addresses. Unless `index` is 0, the kernel may leave out those of other interfaces.
pub(crate) fn dump(socket: &Socket, family: Family, index: u32) -> Result<Vec<Entry>, Failure> {
    let mut request = AddressMessage::default();
    request.header.family = family.in_header();
    request.header.index = index;
    let mut entries = Vec::new();
    for payload in socket.dump(RTM_GETADDR, &request)? {
        let header = AddressHeader::parse(&payload)?;
        let mut local = None;
        let mut peer = None;
        for attribute in socket::attributes(&payload, HEADER_LENGTH)? {
            // An attribute that cannot be decoded, such as a label that is not UTF-8, is not needed.
            match AddressAttribute::parse_with_param(&attribute, header.family) {
                Ok(AddressAttribute::Local(address)) => local = Some(address),
                Ok(AddressAttribute::Address(address)) => peer = Some(address),
                _ => (),
            }
        }
        // An IPv6 address has both attributes only if it has a peer. A kernel without IPv6 lists the other families.
        if let Some(address) = local.or(peer).filter(|_| header.family == family.in_header()) {
            entries.push(Entry { address, header, payload });
        }
    }
    Ok(entries)
}
