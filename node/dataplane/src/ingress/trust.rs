//! Which peers may speak for a client, and which client they name. No I/O.
//!
//! Invariant: a range that merely contains the cluster trusts neither its pods nor its nodes. A pod's connection to
//! another node is masqueraded, so trusting the machines' subnet would otherwise let every pod choose its address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

use crate::limits;

/// The default trusts nobody.
#[derive(Debug, Default)]
pub struct Trust {
    /// The peers whose `X-Forwarded-For` and `X-Forwarded-Proto` count.
    pub proxies: Vec<IpNet>,
    /// The peers that start each connection with a PROXY protocol header.
    pub proxy_protocol: Vec<IpNet>,
    pub pod_networks: Vec<IpNet>,
    pub nodes: BTreeSet<IpAddr>,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    pub address: IpAddr,
    /// Whether it reached a trusted proxy with TLS, if one says so.
    pub forwarded_tls: Option<bool>,
}

impl Trust {
    pub fn expects_proxy_protocol(&self, peer: IpAddr) -> bool {
        self.is_listed(&self.proxy_protocol, peer.to_canonical())
    }

    /// Returns the client of a request from `peer`, or `None` if a trusted proxy names it illegibly. The proxy's own
    /// address is no substitute, because an allow list may contain it.
    pub fn client(&self, peer: IpAddr, headers: &HeaderMap) -> Option<Client> {
        let mut address = peer.to_canonical();
        if !self.is_listed(&self.proxies, address) {
            return Some(Client { address, forwarded_tls: None });
        }

        // Each proxy appends its peer. What precedes the last untrusted address is that client's own claim.
        for (hop, item) in last_to_first(headers, "x-forwarded-for").enumerate() {
            if hop == limits::FORWARDED_HOPS {
                return None;
            }
            address = parse_address(item)?.to_canonical();
            if !self.is_listed(&self.proxies, address) {
                break;
            }
        }

        let scheme = last_to_first(headers, "x-forwarded-proto").next();
        let forwarded_tls = scheme.map(|name| name.eq_ignore_ascii_case(b"https") || name.eq_ignore_ascii_case(b"wss"));
        Some(Client { address, forwarded_tls })
    }

    fn is_listed(&self, ranges: &[IpNet], address: IpAddr) -> bool {
        ranges.iter().filter(|range| range.contains(&address)).any(|range| {
            if self.nodes.contains(&address) {
                return range.prefix_len() == range.max_prefix_len();
            }
            self.pod_networks.iter().filter(|pods| pods.contains(&address)).all(|pods| pods.contains(range))
        })
    }
}

/// Parses addresses and CIDRs that are separated by commas or white space. The error is the first invalid item.
pub fn parse_ranges(text: &str) -> Result<Vec<IpNet>, &str> {
    let items = text.split(',').flat_map(str::split_whitespace);
    items.map(|item| item.parse::<IpAddr>().map(IpNet::from).or_else(|_| item.parse()).map_err(|_| item)).collect()
}

/// The comma-separated items of all headers with this name. They are bytes, because a client must not be able to hide
/// the proxy's item by making the line invalid text.
fn last_to_first<'h>(headers: &'h HeaderMap, name: &'static str) -> impl Iterator<Item = &'h [u8]> {
    let lines = headers.get_all(name).into_iter().rev();
    lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Some proxies add the port, or brackets.
fn parse_address(item: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(item).ok()?;
    if let Ok(with_port) = text.parse::<SocketAddr>() {
        return Some(with_port.ip());
    }
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text).parse().ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[track_caller]
    fn check(proxies: &str, peer: &str, lines: &[&str], want: Option<&str>) {
        let trust = Trust {
            proxies: parse_ranges(proxies).expect("ranges"),
            pod_networks: parse_ranges("10.244.0.0/16,fd00:1::/56").expect("ranges"),
            nodes: [IpAddr::from([10, 0, 0, 11])].into(),
            ..Trust::default()
        };
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append("x-forwarded-for", HeaderValue::from_bytes(line.as_bytes()).expect("a value"));
        }
        let client = trust.client(peer.parse().expect("an address"), &headers);
        assert_eq!(client.map(|client| client.address.to_string()).as_deref(), want);
    }

    #[test]
    fn client_is_the_last_untrusted_address() {
        check("", "10.0.0.1", &["192.0.2.1"], Some("10.0.0.1"));
        check("10.0.0.1", "10.0.0.2", &["192.0.2.1"], Some("10.0.0.2"));
        check("10.0.0.1", "10.0.0.1", &[], Some("10.0.0.1"));
        check("10.0.0.1", "::ffff:10.0.0.1", &["192.0.2.9, 192.0.2.1:4000"], Some("192.0.2.1"));
        check("10.0.0.1", "10.0.0.1", &["192.0.2.9", "ü,[2001:db8::1]"], Some("2001:db8::1"));
        check("10.0.0.1,\n10.1.0.0/16", "10.0.0.1", &["192.0.2.9, 192.0.2.1", "10.1.2.3"], Some("192.0.2.1"));
    }

    #[test]
    fn illegible_client_is_not_taken_for_the_proxy() {
        for line in ["", "unknown", "192.0.2.1,", "192.0.2.01", &["10.0.0.1"; 100].join(",")] {
            check("10.0.0.1", "10.0.0.1", &[line], None);
        }
    }

    #[test]
    fn pods_and_nodes_are_trusted_only_explicitly() {
        for peer in ["10.244.1.2", "10.0.0.11", "fd00:1::2"] {
            check("10.0.0.0/8, fd00::/8", peer, &["192.0.2.1"], Some(peer));
            check("10.0.0.0/8, fd00::/8", "10.0.0.1", &["192.0.2.1", peer], Some(peer));
            check("10.244.0.0/16, 10.0.0.11, fd00:1::/64", peer, &["192.0.2.1"], Some("192.0.2.1"));
        }
    }

    #[test]
    fn forwarded_hops_stop_exactly_at_their_limit() {
        for (excess, client) in [(-1, Some("192.0.2.1")), (0, Some("192.0.2.1")), (1, None)] {
            let proxies = ",10.0.0.1".repeat(limits::FORWARDED_HOPS.saturating_add_signed(excess) - 1);
            check("10.0.0.1", "10.0.0.1", &[&format!("192.0.2.1{proxies}")], client);
        }
    }
}
