//! Host port mappings and their nftables table. No I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use pintle_api::family::Family;
use pintle_dataplane::endpoints::Protocol;

use crate::network::conntrack::{Flow, Stale};
use crate::nft::{self, Shape, Table};
use crate::options::NodeOptions;

pub const TABLE: &str = "pintle-host-ports";

/// A port of the node that leads to a pod, in one address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mapping {
    pub protocol: Protocol,
    /// `None` for all addresses of the node.
    pub host_ip: Option<IpAddr>,
    pub host_port: u16,
    pub target: SocketAddr,
}

impl Mapping {
    /// Parses a rule as nft lists it: `ip daddr 192.0.2.1 tcp dport 8080 dnat to 10.244.0.2:80`.
    pub fn parse(rule: &str) -> Option<Self> {
        let words: Vec<&str> = rule.split_whitespace().collect();
        let (host_ip, rest) = match words.as_slice() {
            [_, "daddr", address, rest @ ..] => (Some(address.parse::<IpAddr>().ok()?), rest),
            rest => (None, rest),
        };
        let [protocol, "dport", host_port, "dnat", .., target] = rest else { return None };
        Some(Self {
            protocol: Protocol::parse(Some(protocol.to_uppercase().as_str()))?,
            host_ip,
            host_port: host_port.parse().ok()?,
            target: target.parse().ok()?,
        })
    }

    pub fn family(&self) -> Family {
        Family::of(self.target.ip())
    }

    /// Whether clients reach it at 127.0.0.1.
    pub fn is_on_loopback(&self) -> bool {
        self.target.is_ipv4() && self.host_ip.is_none_or(|ip| ip.is_loopback())
    }

    fn matches_udp(&self, address: IpAddr, port: u16) -> bool {
        let is_addressed = self.host_ip.map_or(self.family() == Family::of(address), |ip| ip == address);
        self.protocol == Protocol::Udp && self.host_port == port && is_addressed
    }
}

/// The ports of `pod` that need a mapping. Those of a pod on the host's network need none.
pub fn ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let specs = pod.spec.iter().filter(|spec| spec.host_network != Some(true));
    let containers = specs.flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
    containers.flat_map(|container| container.ports.iter().flatten()).filter(|port| port.host_port > Some(0))
}

/// The mappings of a pod with these addresses. A `hostIP` limits a port to its family, also `0.0.0.0` and `::`.
pub fn mappings(pod: &Pod, addresses: &[IpAddr]) -> Vec<Mapping> {
    let map = |port: &ContainerPort, address: IpAddr| {
        let host_ip = match port.host_ip.as_deref() {
            None | Some("") => None,
            Some(text) => Some(text.parse::<IpAddr>().ok()?.to_canonical()),
        };
        let mapping = Mapping {
            protocol: Protocol::parse(port.protocol.as_deref())?,
            host_ip: host_ip.filter(|ip| !ip.is_unspecified()),
            host_port: u16::try_from(port.host_port?).ok()?,
            target: SocketAddr::new(address, u16::try_from(port.container_port).ok()?),
        };
        host_ip.is_none_or(|ip| Family::of(ip) == Family::of(address)).then_some(mapping)
    };
    ports(pod).flat_map(|port| addresses.iter().filter_map(move |address| map(port, *address))).collect()
}

/// Name, hook and rules of each chain; none if the family has no mappings. Of two mappings of one port the first wins.
fn chains(family: Family, all: &[Mapping], options: &NodeOptions) -> Vec<(&'static str, &'static str, Vec<String>)> {
    let mappings: Vec<&Mapping> = all.iter().filter(|mapping| mapping.family() == family).collect();
    if mappings.is_empty() {
        return Vec::new();
    }
    let (ip, bridge, loopback) = (nft::header(family), &options.network.bridge, family.choose("127.0.0.0/8", "::1"));
    let translate = |mapping: &&Mapping| {
        let address = mapping.host_ip.map(|host| format!("{ip} daddr {host} ")).unwrap_or_default();
        format!("{address}{} dport {} dnat to {}", mapping.protocol.name(), mapping.host_port, mapping.target)
    };
    // Cluster DNS has a local address, too: host port 53 must not capture it.
    let dns = options.dns_addresses().filter(|dns| Family::of(*dns) == family);
    let dns = dns.map(|dns| format!("{} daddr {dns} return", family.choose("ip", "ip6")));
    let ports = dns.chain(mappings.iter().map(translate)).collect();
    // A pod that connects to its own host port would discard packets from its own address.
    let pods: BTreeSet<IpAddr> = mappings.iter().map(|mapping| mapping.target.ip()).collect();
    let mut masquerade: Vec<String> =
        pods.iter().map(|pod| format!("ct status dnat {ip} saddr {pod} {ip} daddr {pod} masquerade")).collect();
    // The kernel never routes packets from ::1, so translating them would only turn a refusal into a timeout.
    let routable = family.choose("", "ip6 saddr != ::1 ");
    // Destination NAT comes after that of Services. Other machines must not get at ports on the loopback address.
    let mut chains = vec![
        ("ports", "", ports),
        (
            "prerouting",
            "{ type nat hook prerouting priority -99 ; }",
            vec![format!("{ip} daddr != {loopback} fib daddr type local jump ports")],
        ),
        (
            "output",
            "{ type nat hook output priority -99 ; }",
            vec![format!("{routable}fib daddr type local jump ports")],
        ),
    ];
    if family == Family::V4 {
        masquerade.push(format!("ct status dnat ip saddr {loopback} oifname \"{bridge}\" masquerade"));
        // route_localnet would let pods reach what listens on the node's loopback address. This runs before conntrack
        // restores that address in responses.
        let drops = ["daddr", "saddr"].map(|field| format!("iifname \"{bridge}\" ip {field} {loopback} drop"));
        chains.push(("protect-loopback", "{ type filter hook prerouting priority raw ; }", drops.into()));
    }
    chains.push(("postrouting", "{ type nat hook postrouting priority srcnat ; }", masquerade));
    chains
}

/// The transaction that replaces the table of `family`, or removes it if it has no mappings.
pub fn transaction(family: Family, mappings: &[Mapping], options: &NodeOptions) -> String {
    let (table, chains) = (Table(family, TABLE), chains(family, mappings, options));
    let mut text = if chains.is_empty() { table.removed() } else { table.emptied() };
    for (name, hook, rules) in chains {
        text += &format!("add chain {table} {name} {hook}\n");
        nft::add_rules(table, name, &rules, &mut text);
    }
    text
}

/// The shape of the table after [`transaction`]; `None` if there is no table.
pub fn shape(family: Family, mappings: &[Mapping], options: &NodeOptions) -> Option<Shape> {
    let chains = chains(family, mappings, options).into_iter().map(|(name, _, rules)| (name.to_owned(), rules.len()));
    Some(Shape { chains: chains.collect(), ..Shape::default() }).filter(|shape| !shape.chains.is_empty())
}

/// The UDP connections to a present or former host port that do not lead where they should now. UDP has no close, so a
/// client that keeps its source port would never reach the new pod.
///
/// `listing` is the output of `conntrack -L`, and `local` are the node's addresses.
pub fn stale_flows(listing: &str, before: &[Mapping], after: &[Mapping], local: &[IpAddr]) -> BTreeSet<Stale> {
    let stale = |flow: Flow| {
        let is_addressed = |one: &&Mapping| one.matches_udp(flow.to, flow.port);
        let actual = SocketAddr::new(flow.reply_source.address, flow.reply_source.port);
        let is_stale = match after.iter().find(is_addressed) {
            Some(wanted) => wanted.target != actual,
            None => before.iter().filter(is_addressed).any(|former| former.target == actual),
        };
        (is_stale && local.contains(&flow.to)).then_some(Stale {
            address: Some(flow.to),
            port: flow.port,
            endpoint: Some(actual.ip()),
        })
    };
    listing.lines().filter_map(Flow::parse).filter_map(stale).collect()
}
