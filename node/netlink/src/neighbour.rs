//! Permanent ARP and NDP entries, NDP proxy entries, and the forwarding database (FDB) of VXLAN interfaces:
//! `ip neighbour` and `bridge fdb`. Deleting an entry that does not exist is an error.

use std::net::IpAddr;

use libc::{RTM_DELNEIGH, RTM_GETNEIGH, RTM_NEWNEIGH};
use netlink_packet_core::Parseable;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourHeader, NeighbourMessage, NeighbourState,
};

use crate::error::{Error, Failure};
use crate::socket::{self, REPLACE, Socket};
use crate::{Family, Mac, link};

/// An ARP or NDP entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Neighbour {
    pub address: IpAddr,
    pub mac: Option<Mac>,
}

/// An address for which the kernel replies to neighbour solicitations on an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Proxy {
    pub address: IpAddr,
    pub interface: String,
}

/// Returns the permanent entries of both families: `ip neighbour show dev INTERFACE nud permanent`.
pub async fn list_permanent(interface: &str) -> Result<Vec<Neighbour>, Error> {
    link::run(format!("list the neighbours on {interface}"), interface, move |socket, index| {
        let mut request = NeighbourMessage::default();
        request.attributes.push(NeighbourAttribute::IfIndex(index));
        let mut entries = dump(socket, &request)?;
        entries.retain(|(header, _)| header.ifindex == index && u16::from(header.state) & libc::NUD_PERMANENT != 0);
        Ok(entries.into_iter().map(|(_, neighbour)| neighbour).collect())
    })
    .await
}

/// Adds or overwrites an entry: `ip neighbour replace ADDRESS lladdr MAC dev INTERFACE nud permanent`.
pub async fn replace(interface: &str, address: IpAddr, mac: Mac) -> Result<(), Error> {
    let mut message = entry(address, NeighbourFlags::empty());
    message.attributes.push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
    change(format!("set neighbour {address} on {interface}"), RTM_NEWNEIGH, REPLACE, interface, message).await
}

/// Deletes an entry: `ip neighbour delete ADDRESS dev INTERFACE`.
pub async fn delete(interface: &str, address: IpAddr) -> Result<(), Error> {
    let message = entry(address, NeighbourFlags::empty());
    change(format!("delete neighbour {address} on {interface}"), RTM_DELNEIGH, 0, interface, message).await
}

/// Returns the IPv6 proxy entries that belong to an interface: `ip -6 neighbour show proxy`.
pub async fn list_proxies() -> Result<Vec<Proxy>, Error> {
    socket::run("list the NDP proxy entries".to_owned(), |socket| {
        let mut request = NeighbourMessage::default();
        request.header.family = AddressFamily::Inet6;
        request.header.flags = NeighbourFlags::Proxy;
        let mut proxies = Vec::new();
        for (header, Neighbour { address, .. }) in dump(socket, &request)? {
            proxies.extend(link::by_index(socket, header.ifindex)?.map(|link| Proxy { address, interface: link.name }));
        }
        Ok(proxies)
    })
    .await
}

/// Adds a proxy entry, unless it exists: `ip neighbour replace proxy ADDRESS dev INTERFACE`.
pub async fn replace_proxy(interface: &str, address: IpAddr) -> Result<(), Error> {
    let message = entry(address, NeighbourFlags::Proxy);
    change(format!("set the proxy entry for {address} on {interface}"), RTM_NEWNEIGH, REPLACE, interface, message).await
}

/// Deletes a proxy entry: `ip neighbour delete proxy ADDRESS dev INTERFACE`.
pub async fn delete_proxy(interface: &str, address: IpAddr) -> Result<(), Error> {
    let message = entry(address, NeighbourFlags::Proxy);
    change(format!("delete the proxy entry for {address} on {interface}"), RTM_DELNEIGH, 0, interface, message).await
}

/// Sends frames for `mac` to the tunnel endpoint `remote`:
/// `bridge fdb replace MAC dev INTERFACE dst REMOTE self permanent`.
pub async fn replace_fdb(interface: &str, mac: Mac, remote: IpAddr) -> Result<(), Error> {
    let mut message = fdb_entry(mac);
    message.attributes.push(NeighbourAttribute::Destination(remote.into()));
    change(format!("set the FDB entry for {remote} on {interface}"), RTM_NEWNEIGH, REPLACE, interface, message).await
}

/// Deletes an FDB entry: `bridge fdb delete MAC dev INTERFACE`.
pub async fn delete_fdb(interface: &str, mac: Mac) -> Result<(), Error> {
    let text = mac.map(|byte| format!("{byte:02x}")).join(":");
    change(format!("delete the FDB entry {text} on {interface}"), RTM_DELNEIGH, 0, interface, fdb_entry(mac)).await
}

async fn change(
    operation: String,
    kind: u16,
    flags: u16,
    interface: &str,
    mut message: NeighbourMessage,
) -> Result<(), Error> {
    link::run(operation, interface, move |socket, index| {
        message.header.ifindex = index;
        socket.change(kind, flags, &message)
    })
    .await
}

fn entry(address: IpAddr, flags: NeighbourFlags) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = Family::of(address).in_header();
    message.header.state = NeighbourState::Permanent;
    message.header.flags = flags;
    message.attributes.push(NeighbourAttribute::Destination(address.into()));
    message
}

fn fdb_entry(mac: Mac) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.state = (libc::NUD_NOARP | libc::NUD_PERMANENT).into();
    // `NTF_SELF`: the interface's own database, not that of a bridge.
    message.header.flags = NeighbourFlags::Own;
    message.attributes.push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
    message
}

fn dump(socket: &Socket, request: &NeighbourMessage) -> Result<Vec<(NeighbourHeader, Neighbour)>, Failure> {
    let mut entries = Vec::new();
    for payload in socket.dump(RTM_GETNEIGH, request)? {
        let message = NeighbourMessage::parse(payload.as_slice())?;
        let (mut address, mut mac) = (None, None);
        for attribute in message.attributes {
            match attribute {
                NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => address = Some(IpAddr::V4(ip)),
                NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => address = Some(IpAddr::V6(ip)),
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.try_into().ok(),
                _ => (),
            }
        }
        entries.extend(address.map(|address| (message.header, Neighbour { address, mac })));
    }
    Ok(entries)
}
