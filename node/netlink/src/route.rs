//! The main routing table: `ip route`. A protocol number marks who owns a route.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use libc::{RTM_DELROUTE, RTM_GETROUTE, RTM_NEWROUTE};
use netlink_packet_core::Parseable;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric, RouteScope, RouteType,
};

use crate::error::{Error, Failure};
use crate::socket::{self, REPLACE, Socket};
use crate::{Family, link};

/// A route through one gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    pub destination: IpNet,
    pub gateway: IpAddr,
    pub interface: Option<String>,
}

/// Returns the routes of `protocol` that have one gateway: `ip -4|-6 route show proto PROTOCOL`.
pub async fn list(family: Family, protocol: u8) -> Result<Vec<Route>, Error> {
    socket::run(format!("list the routes of protocol {protocol}"), move |socket| {
        let (mut routes, mut names) = (Vec::new(), BTreeMap::new());
        for payload in dump(socket, family, protocol)? {
            let entry = Entry::parse(&payload)?;
            let Some(gateway) = entry.gateway else { continue };
            // A default route has no destination attribute.
            let network =
                entry.destination.unwrap_or(if gateway.is_ipv4() { [0u8; 4].into() } else { [0u8; 16].into() });
            let Ok(destination) = IpNet::new(network, entry.prefix_len) else { continue };
            let interface = match names.get(&entry.index) {
                Some(name) => Option::clone(name),
                None => link::by_index(socket, entry.index)?.map(|link| link.name),
            };
            names.insert(entry.index, interface.clone());
            routes.push(Route { destination, gateway, interface });
        }
        Ok(routes)
    })
    .await
}

/// Returns the gateway of the same family through which `address` is reached, if any: `ip route get ADDRESS`.
///
/// # Errors
/// `ENETUNREACH` if there is no route.
pub async fn gateway_to(address: IpAddr) -> Result<Option<IpAddr>, Error> {
    socket::run(format!("look up the route to {address}"), move |socket| {
        Ok(Entry::parse(&socket.get(RTM_GETROUTE, &to(address.into()))?)?.gateway)
    })
    .await
}

/// Internal. Whether `address` is reached through a gateway of any family. An IPv4 route may have an IPv6 next hop.
///
/// # Errors
/// `ENETUNREACH` if there is no route.
#[doc(hidden)]
pub async fn has_gateway_to(address: IpAddr) -> Result<bool, Error> {
    socket::run(format!("look up the route to {address}"), move |socket| {
        let entry = Entry::parse(&socket.get(RTM_GETROUTE, &to(address.into()))?)?;
        Ok(entry.gateway.is_some() || entry.has_via)
    })
    .await
}

/// Internal. Returns the MTU of the route to `address`, or else that of its interface. Sends no packet.
///
/// # Errors
/// `ENETUNREACH` if there is no route.
#[doc(hidden)]
pub async fn mtu_to(address: IpAddr) -> Result<Option<u32>, Error> {
    socket::run(format!("look up the route to {address}"), move |socket| {
        let entry = Entry::parse(&socket.get(RTM_GETROUTE, &to(address.into()))?)?;
        let interface = link::by_index(socket, entry.index)?;
        Ok(entry.mtu.or(interface.map(|link| link.mtu)))
    })
    .await
}

/// Adds or overwrites a route: `ip route replace DESTINATION via GATEWAY proto PROTOCOL`.
///
/// # Errors
/// The kernel refuses a gateway that is not in a directly connected network.
pub async fn replace(destination: IpNet, gateway: IpAddr, protocol: u8) -> Result<(), Error> {
    let message = via(destination, gateway, protocol);
    let operation = format!("set the route to {destination} via {gateway}");
    socket::run(operation, move |socket| socket.change(RTM_NEWROUTE, REPLACE, &message)).await
}

/// Adds or overwrites a route whose gateway is on `interface`, whatever its address:
/// `ip route replace DESTINATION via GATEWAY dev INTERFACE onlink proto PROTOCOL`.
pub async fn replace_onlink(destination: IpNet, gateway: IpAddr, interface: &str, protocol: u8) -> Result<(), Error> {
    let mut message = via(destination, gateway, protocol);
    message.header.flags = RouteFlags::OnLink;
    link::run(
        format!("set the route to {destination} via {gateway} on {interface}"),
        interface,
        move |socket, index| {
            message.attributes.push(RouteAttribute::Oif(index));
            let replace = || socket.change(RTM_NEWROUTE, REPLACE, &message);
            match replace() {
                // Many kernels refuse an IPv6 gateway that a route of another interface covers, even the one to replace.
                Err(failure) if gateway.is_ipv6() && failure.is(libc::EINVAL) => {
                    with_host_route(socket, gateway, index, protocol, replace)
                }
                result => result,
            }
        },
    )
    .await
}

/// Runs `request` while `address` is routed to the interface `index`.
fn with_host_route(
    socket: &Socket,
    address: IpAddr,
    index: u32,
    protocol: u8,
    request: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut route = owned(address.into(), protocol);
    route.header.kind = RouteType::Unicast;
    route.attributes.push(RouteAttribute::Oif(index));

    socket.change(RTM_NEWROUTE, REPLACE, &route)?;
    let result = request();
    let deleted = socket.change(RTM_DELROUTE, 0, &route);
    result.and(deleted)
}

/// Deletes a route, and fails if there is none: `ip route delete DESTINATION proto PROTOCOL`.
pub async fn delete(destination: IpNet, protocol: u8) -> Result<(), Error> {
    let mut message = owned(destination, protocol);
    // Matches every scope. IPv6 routes have none.
    if destination.addr().is_ipv4() {
        message.header.scope = RouteScope::Nowhere;
    }
    socket::run(format!("delete the route to {destination}"), move |socket| socket.change(RTM_DELROUTE, 0, &message))
        .await
}

/// Deletes all routes of `protocol`: `ip -4|-6 route flush proto PROTOCOL`.
pub async fn flush(family: Family, protocol: u8) -> Result<(), Error> {
    socket::run(format!("delete the routes of protocol {protocol}"), move |socket| {
        let payloads = dump(socket, family, protocol)?;
        payloads.iter().try_for_each(|payload| socket.delete_listed(RTM_DELROUTE, payload, libc::ESRCH))
    })
    .await
}

fn to(destination: IpNet) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = Family::of(destination.addr()).in_header();
    message.header.destination_prefix_length = destination.prefix_len();
    message.attributes.push(RouteAttribute::Destination(destination.addr().into()));
    message
}

fn owned(destination: IpNet, protocol: u8) -> RouteMessage {
    let mut message = to(destination);
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = protocol.into();
    message
}

fn via(destination: IpNet, gateway: IpAddr, protocol: u8) -> RouteMessage {
    let mut message = owned(destination, protocol);
    message.header.kind = RouteType::Unicast;
    message.attributes.push(RouteAttribute::Gateway(gateway.into()));
    message
}

/// Returns the payloads of the routes of `protocol` in the main table.
fn dump(socket: &Socket, family: Family, protocol: u8) -> Result<Vec<Vec<u8>>, Failure> {
    // The request names no table, because that is an error until the table has had a route.
    let mut request = RouteMessage::default();
    request.header.address_family = family.in_header();
    request.header.protocol = protocol.into();
    let mut payloads = Vec::new();
    for payload in socket.dump(RTM_GETROUTE, &request)? {
        let header = RouteHeader::parse(&payload)?;
        let is_wanted = header.address_family == family.in_header()
            && header.table == RouteHeader::RT_TABLE_MAIN
            && u8::from(header.protocol) == protocol;
        // Older kernels also list their cached copies of routes.
        if is_wanted && !header.flags.contains(RouteFlags::Cloned) {
            payloads.push(payload);
        }
    }
    Ok(payloads)
}

/// A route as the kernel describes it.
#[derive(Default)]
struct Entry {
    destination: Option<IpAddr>,
    prefix_len: u8,
    gateway: Option<IpAddr>,
    /// Whether the next hop is of another family (`RTA_VIA`).
    has_via: bool,
    index: u32,
    mtu: Option<u32>,
}

impl Entry {
    fn parse(payload: &[u8]) -> Result<Self, Failure> {
        let message = RouteMessage::parse(payload)?;
        let ip = |address| match address {
            RouteAddress::Inet(address) => Some(IpAddr::V4(address)),
            RouteAddress::Inet6(address) => Some(IpAddr::V6(address)),
            _ => None,
        };
        let mut entry = Self { prefix_len: message.header.destination_prefix_length, ..Self::default() };
        for attribute in message.attributes {
            match attribute {
                RouteAttribute::Destination(address) => entry.destination = ip(address),
                RouteAttribute::Gateway(address) => entry.gateway = ip(address),
                RouteAttribute::Via(_) => entry.has_via = true,
                RouteAttribute::Oif(index) => entry.index = index,
                RouteAttribute::Metrics(metrics) => {
                    entry.mtu = metrics.iter().find_map(|metric| match metric {
                        RouteMetric::Mtu(mtu) => Some(*mtu),
                        _ => None,
                    });
                }
                _ => (),
            }
        }
        Ok(entry)
    }
}
