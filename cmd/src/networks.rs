//! Server and agent settings that have one value per IP family: IPv4, IPv6, or for dual stack both with a comma between.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::str::FromStr;

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use pintle_api::family::{self, Family};
use pintle_cluster::api_address::interfaces;
use serde::{Deserialize, Serialize};

/// Parses the pod and Service CIDRs into one pair per IP family.
///
/// # Errors
/// A CIDR is invalid, or only one of the two settings has IPv6.
pub fn pairs(cluster_cidr: &str, service_cidr: &str) -> Result<Vec<(IpNet, IpNet)>> {
    let (pods, services) = (read("cluster-cidr", cluster_cidr)?, read("service-cidr", service_cidr)?);
    if pods.len() == 1 && services.len() == 1 && Family::primary(cluster_cidr) != Family::primary(service_cidr) {
        bail!("cluster-cidr is {cluster_cidr} and service-cidr is {service_cidr}; give both the same IP family");
    }
    if pods.len() != services.len() {
        bail!("only one of cluster-cidr and service-cidr has an IPv6 network; for dual stack give one to each");
    }
    Ok(pods.into_iter().zip(services).collect())
}

/// The networks of a CIDR setting; none if one of them is invalid.
pub(crate) fn cidrs(text: &str) -> impl Iterator<Item = IpNet> {
    family::parts(text).map(str::parse).collect::<Result<Vec<_>, _>>().unwrap_or_default().into_iter()
}

fn read(key: &str, text: &str) -> Result<Vec<IpNet>> {
    let all: Vec<IpNet> = cidrs(text).collect();
    if !matches!(all[..], [_] | [IpNet::V4(_), IpNet::V6(_)]) {
        bail!(
            "{key} is {text:?}; write an IPv4 network such as 10.96.0.0/16, an IPv6 network, or both with a comma between, IPv4 first"
        );
    }
    Ok(all)
}

/// Offsets in the service network of the Service `kubernetes` and of cluster DNS.
pub(crate) const API_SERVICE: u32 = 1;
pub(crate) const CLUSTER_DNS: u32 = 10;

/// The address at `offset` in the service network of the primary family.
pub(crate) fn service_address(service_cidr: &str, offset: u32) -> Result<IpAddr> {
    let base = cidrs(service_cidr).next().with_context(|| format!("service-cidr {service_cidr:?} is not a network"))?;
    Ok(Family::of(base.addr()).address(family::number(base.addr()).saturating_add(offset.into())))
}

/// The address at which other machines most likely reach this one: the source address of the default route.
///
/// Without a default route, the first address that is neither on the loopback interface nor on a bridge of containers.
/// IPv6 counts only on a machine without IPv4.
pub(crate) fn default_address() -> Result<IpAddr> {
    // Connecting a UDP socket looks up the route and sends nothing. No real network uses this documentation address.
    let routed = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket.connect((Ipv4Addr::new(203, 0, 113, 1), 9))?;
        socket.local_addr()
    });
    let is_internal = |name: &str| name == "lo" || ["pintle", "docker", "cni"].iter().any(|it| name.starts_with(it));
    let usable = interfaces()?.into_iter().filter(|(name, _)| !is_internal(name)).map(|(_, network)| network.addr());
    let is_link_local = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let mut usable: Vec<IpAddr> = usable.filter(|address| !is_link_local(address)).collect();
    usable.sort_by_key(IpAddr::is_ipv6);
    let routed = routed.ok().map(|source| source.ip()).filter(|source| usable.contains(source));
    routed.or(usable.first().copied()).context("this machine has no address that other machines can reach")
}

/// The value of `node-ip`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeAddresses {
    pub first: IpAddr,
    pub ipv6: Option<IpAddr>,
}

impl FromStr for NodeAddresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all: Vec<IpAddr> = family::parts(text).map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
        match all[..] {
            [first] => Ok(Self { first, ipv6: None }),
            [first @ IpAddr::V4(_), second @ IpAddr::V6(_)] => Ok(Self { first, ipv6: Some(second) }),
            _ => Err(format!(
                "{text:?} is not a node address; write 10.0.0.11, or for dual stack 10.0.0.11,2001:db8::11"
            )),
        }
    }
}

impl TryFrom<String> for NodeAddresses {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<NodeAddresses> for String {
    fn from(NodeAddresses { first, ipv6 }: NodeAddresses) -> Self {
        ipv6.map_or_else(|| first.to_string(), |second| format!("{first},{second}"))
    }
}
