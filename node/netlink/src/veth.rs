//! Internal. Veth pairs that connect a bridge to other network namespaces.
//!
//! `IFLA_TARGET_NETNSID` only serves to read a peer. In a change, the kernel looks up the index in the socket's
//! namespace, and moves that unrelated interface to the target. So a change needs a socket in the peer's namespace.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use libc::{RTM_GETLINK, RTM_GETNSID, RTM_NEWLINK};
use netlink_packet_core::{Parseable, parse_i32, parse_u32};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkHeader, LinkLayerType, LinkMessage};
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};

use crate::error::{Error, Failure};
use crate::socket::{self, Socket};
use crate::{address, link};

/// An interface that is linked to one in another namespace, its peer.
#[derive(Debug, Default)]
pub struct Port {
    pub name: String,
    pub mtu: u32,
    pub alias: String,
    index: u32,
    bridge_index: u32,
    peer_index: u32,
    peer_namespace: i32,
}

/// The paths of network namespaces, by the ID that they have in the caller's.
pub struct Namespaces(BTreeMap<i32, PathBuf>);

/// Lists the ports whose peers are in other namespaces: `ip link show master BRIDGE`.
pub async fn ports(bridge: &str) -> Result<Vec<Port>, Error> {
    link::run(format!("list the ports of bridge {bridge}"), bridge, |socket, index| {
        let mut ports = Vec::new();
        for payload in socket.dump(RTM_GETLINK, &message(0, vec![LinkAttribute::Controller(index)]))? {
            ports.extend(decode(&payload)?.filter(|port| port.bridge_index == index));
        }
        Ok(ports)
    })
    .await
}

/// Finds the namespaces that are mounted in `/run/netns` or have a process.
pub async fn namespaces() -> Result<Namespaces, Error> {
    socket::run("list network namespaces".to_owned(), |socket| {
        let mounted = fs::read_dir("/run/netns").into_iter().flatten().flatten().map(|entry| entry.path());
        let of_processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path().join("ns/net"));
        let mut paths = BTreeMap::new();
        for path in mounted.chain(of_processes) {
            // Processes exit, and not every entry is a namespace. `set_peer_mtu` reports one that it misses.
            if let Ok(file) = File::open(&path)
                && let Ok(Some(id)) = namespace_id(socket, &file)
            {
                paths.entry(id).or_insert(path);
            }
        }
        Ok(Namespaces(paths))
    })
    .await
}

impl Port {
    /// Sets both values with one request: `ip link set NAME mtu MTU alias ALIAS`.
    pub async fn set_mtu_and_alias(&self, mtu: u32, alias: &str) -> Result<(), Error> {
        let request = message(self.index, vec![LinkAttribute::Mtu(mtu), LinkAttribute::IfAlias(alias.to_owned())]);
        let operation = format!("set the alias and MTU {mtu} of interface {}", self.name);
        socket::run(operation, move |socket| socket.change(RTM_NEWLINK, 0, &request)).await
    }

    /// Returns the peer's MTU, or `None` if the two are not a pair, as with a VLAN and its parent.
    pub async fn peer_mtu(&self) -> Result<Option<u32>, Error> {
        let index = self.index;
        let request = message(self.peer_index, vec![LinkAttribute::IfNetNsId(self.peer_namespace)]);
        socket::run(format!("read the peer of interface {}", self.name), move |socket| {
            let peer = decode(&socket.get(RTM_GETLINK, &request)?)?;
            Ok(peer.filter(|peer| peer.peer_index == index).map(|peer| peer.mtu))
        })
        .await
    }

    /// Whether the peer has an address, and is the only Ethernet interface that is up in its namespace. Otherwise its
    /// frames may go to another network stack, such as gVisor's or a virtual machine's.
    pub async fn peer_is_endpoint(&self, namespaces: &Namespaces) -> Result<bool, Error> {
        let peer_index = self.peer_index;
        let operation = format!("inspect the namespace behind interface {}", self.name);
        self.run_in_peer_namespace(operation, namespaces, move |socket| {
            for payload in socket.dump(RTM_GETLINK, &LinkMessage::default())? {
                let other = LinkHeader::parse(&payload)?;
                let is_up = other.flags.contains(LinkFlags::Up);
                if other.index != peer_index && other.link_layer_type == LinkLayerType::Ether && is_up {
                    return Ok(false);
                }
            }
            address::has_global(socket, peer_index)
        })
        .await
    }

    /// Sets the peer's MTU: `ip -n NAMESPACE link set PEER mtu MTU`.
    pub async fn set_peer_mtu(&self, mtu: u32, namespaces: &Namespaces) -> Result<(), Error> {
        let request = message(self.peer_index, vec![LinkAttribute::Mtu(mtu)]);
        let operation = format!("set MTU {mtu} on the peer of interface {}", self.name);
        self.run_in_peer_namespace(operation, namespaces, move |socket| socket.change(RTM_NEWLINK, 0, &request)).await
    }

    async fn run_in_peer_namespace<T: Send + 'static>(
        &self,
        operation: String,
        namespaces: &Namespaces,
        requests: impl FnOnce(&Socket) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Error> {
        let id = self.peer_namespace;
        let path = namespaces.0.get(&id).cloned();
        socket::run(operation, move |socket| {
            let not_found = || io::Error::other("network namespace not found in /run/netns or /proc");
            let namespace = File::open(path.ok_or_else(not_found)?)?;
            // The process ID in the path may have been reused.
            if namespace_id(socket, &namespace)? != Some(id) {
                return Err(not_found().into());
            }
            requests(&Socket::open_in(namespace)?)
        })
        .await
    }
}

fn message(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes = attributes;
    message
}

/// Returns `None` for an interface that is not linked to one in another namespace.
fn decode(payload: &[u8]) -> Result<Option<Port>, Failure> {
    let header = LinkHeader::parse(payload)?;
    let mut port = Port { index: header.index, peer_namespace: -1, ..Port::default() };
    for attribute in socket::attributes(payload, link::HEADER_LENGTH)? {
        match attribute.kind_bare() {
            libc::IFLA_IFNAME => port.name = socket::text(attribute.value()),
            libc::IFLA_IFALIAS => port.alias = socket::text(attribute.value()),
            libc::IFLA_MTU => port.mtu = parse_u32(attribute.value())?,
            libc::IFLA_MASTER => port.bridge_index = parse_u32(attribute.value())?,
            libc::IFLA_LINK => port.peer_index = parse_u32(attribute.value())?,
            libc::IFLA_LINK_NETNSID => port.peer_namespace = parse_i32(attribute.value())?,
            _ => (),
        }
    }
    Ok((port.peer_index != 0 && port.peer_namespace >= 0).then_some(port))
}

/// Returns the ID that `namespace` has in the socket's namespace, if it has one.
fn namespace_id(socket: &Socket, namespace: &File) -> Result<Option<i32>, Failure> {
    let mut request = NsIdMessage::default();
    request.attributes.push(NsIdAttribute::Fd(namespace.as_raw_fd() as u32));
    let payload = socket.get(RTM_GETNSID, &request)?;
    for attribute in NsIdMessage::parse(payload.as_slice())?.attributes {
        if let NsIdAttribute::Id(id) = attribute {
            return Ok((id >= 0).then_some(id));
        }
    }
    Ok(None)
}
