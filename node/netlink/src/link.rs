//! Network interfaces: `ip link`.

use std::net::IpAddr;

use libc::{RTM_DELLINK, RTM_GETLINK, RTM_NEWLINK};
use netlink_packet_core::parse_u32;
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkHeader, LinkInfo, LinkMessage,
};

use crate::Mac;
use crate::error::{Error, Failure};
use crate::socket::{self, ADD, Socket};

/// The size of `struct ifinfomsg`.
pub(crate) const HEADER_LENGTH: usize = 16;

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Link {
    pub name: String,
    pub mtu: u32,
    /// `None` if the interface has no Ethernet address.
    pub mac: Option<Mac>,
    /// Internal. Whether the interface is up and connected.
    #[doc(hidden)]
    pub has_carrier: bool,
    pub(crate) index: u32,
}

/// Returns the interface, or `None` if it does not exist: `ip link show dev NAME`.
pub async fn get(name: &str) -> Result<Option<Link>, Error> {
    let request = named(name);
    socket::run(format!("read interface {name}"), move |socket| unless_missing(read(socket, &request))).await
}

/// Creates a bridge: `ip link add NAME type bridge`.
pub async fn add_bridge(name: &str) -> Result<(), Error> {
    add(name, vec![LinkInfo::Kind(InfoKind::Bridge)]).await
}

/// Creates a VXLAN interface: `ip link add NAME type vxlan id ID dstport PORT local LOCAL nolearning`.
pub async fn add_vxlan(name: &str, id: u32, port: u16, local: IpAddr) -> Result<(), Error> {
    let local = match local {
        IpAddr::V4(local) => InfoVxlan::Local(local),
        IpAddr::V6(local) => InfoVxlan::Local6(local),
    };
    let settings = vec![InfoVxlan::Id(id), local, InfoVxlan::Learning(false), InfoVxlan::Port(port)];
    add(name, vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(settings))]).await
}

/// Brings an interface up: `ip link set NAME up`.
pub async fn set_up(name: &str) -> Result<(), Error> {
    let mut message = LinkMessage::default();
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    change(format!("bring up interface {name}"), RTM_NEWLINK, name, message).await
}

/// Sets the Ethernet address and the MTU: `ip link set NAME address MAC mtu MTU`.
pub async fn set_mac_and_mtu(name: &str, mac: Mac, mtu: u32) -> Result<(), Error> {
    let mut message = LinkMessage::default();
    message.attributes = vec![LinkAttribute::Address(mac.to_vec()), LinkAttribute::Mtu(mtu)];
    change(format!("set the MAC address and MTU {mtu} of interface {name}"), RTM_NEWLINK, name, message).await
}

/// Deletes an interface: `ip link delete dev NAME`.
pub async fn delete(name: &str) -> Result<(), Error> {
    change(format!("delete interface {name}"), RTM_DELLINK, name, LinkMessage::default()).await
}

async fn add(name: &str, info: Vec<LinkInfo>) -> Result<(), Error> {
    let mut message = named(name);
    message.attributes.push(LinkAttribute::LinkInfo(info));
    socket::run(format!("add interface {name}"), move |socket| socket.change(RTM_NEWLINK, ADD, &message)).await
}

async fn change(operation: String, kind: u16, name: &str, mut message: LinkMessage) -> Result<(), Error> {
    run(operation, name, move |socket, index| {
        message.header.index = index;
        socket.change(kind, 0, &message)
    })
    .await
}

/// As [`socket::run`], for requests that need the index of the interface `name`.
pub(crate) async fn run<T: Send + 'static>(
    operation: String,
    name: &str,
    requests: impl FnOnce(&Socket, u32) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Error> {
    let request = named(name);
    socket::run(operation, move |socket| requests(socket, read(socket, &request)?.index)).await
}

/// Returns the interface with this index, unless it has been deleted. Index 0 stands for no interface.
pub(crate) fn by_index(socket: &Socket, index: u32) -> Result<Option<Link>, Failure> {
    if index == 0 {
        return Ok(None);
    }
    let mut request = LinkMessage::default();
    request.header.index = index;
    unless_missing(read(socket, &request))
}

fn named(name: &str) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes.push(LinkAttribute::IfName(name.to_owned()));
    message
}

/// Decodes only the attributes of [`Link`]. The others grow with the kernel, and one that `LinkMessage` cannot decode
/// would fail the whole message.
fn read(socket: &Socket, request: &LinkMessage) -> Result<Link, Failure> {
    let payload = socket.get(RTM_GETLINK, request)?;
    let header = LinkHeader::parse(&payload)?;
    let has_carrier = header.flags.contains(LinkFlags::LowerUp);
    let mut link = Link { name: String::new(), mtu: 0, mac: None, has_carrier, index: header.index };
    for attribute in socket::attributes(&payload, HEADER_LENGTH)? {
        match attribute.kind_bare() {
            libc::IFLA_IFNAME => link.name = socket::text(attribute.value()),
            libc::IFLA_MTU => link.mtu = parse_u32(attribute.value())?,
            libc::IFLA_ADDRESS => link.mac = attribute.value().try_into().ok(),
            _ => (),
        }
    }
    Ok(link)
}

fn unless_missing(result: Result<Link, Failure>) -> Result<Option<Link>, Failure> {
    match result {
        Err(failure) if failure.is(libc::ENODEV) => Ok(None),
        result => result.map(Some),
    }
}
