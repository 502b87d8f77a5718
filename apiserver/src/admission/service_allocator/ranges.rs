//! The Service CIDRs and the node port range, and random picks from their free values.
//!
//! The low end of each range is the static band, for values that users choose. It is picked from only when the rest is
//! full.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use pintle_api::family::{self, Family};
use pintle_base::rng;

/// Why a range cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RangeError {
    #[error("service range {0:?} is not a network such as 10.96.0.0/16 or fd00:96::/112, or both with a comma between")]
    Cidr(String),
    #[error("service range {0:?} has fewer than four addresses, or is larger than a /12")]
    Size(String),
    #[error("the node port range is empty or starts at 0")]
    Ports,
}

/// A network that addresses are given out from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Returns `None` if `cidr` is invalid or has no usable address.
    pub fn parse(cidr: &str) -> Option<Self> {
        let network: IpNet = cidr.parse().ok()?;
        (1..=network.max_prefix_len() - 2).contains(&network.prefix_len()).then(|| Self(network.trunc()))
    }

    pub fn family(&self) -> Family {
        Family::of(self.0.addr())
    }

    /// True for addresses that can be given out: neither the network's own nor the broadcast address, which IPv6 does
    /// not have.
    pub fn holds(&self, ip: IpAddr) -> bool {
        self.0.contains(&ip) && ip != self.0.network() && (ip.is_ipv6() || ip != self.0.broadcast())
    }

    /// A free address. `None` if all are taken.
    pub fn pick(&self, taken: &BTreeSet<String>) -> Option<IpAddr> {
        // No cluster needs more addresses than this, however large the network.
        let size = 1u32 << (self.0.max_prefix_len() - self.0.prefix_len()).min(31);
        let last = size - self.family().choose(2, 1);
        let kept = (size / 16).clamp(16, 256).min(last);
        let name = |at: u32| self.family().address(family::number(self.0.network()) + u128::from(at));
        let free = |at: u32| !taken.contains(&name(at).to_string());
        pick(kept + 1..=last, free).or_else(|| pick(1..=kept, free)).map(name)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The configured ranges, which are the same on every server.
#[derive(Clone, Debug)]
pub struct Ranges {
    /// One network, or with dual-stack that of IPv4 and that of IPv6.
    pub networks: Vec<Network>,
    ports: RangeInclusive<u16>,
}

impl Ranges {
    /// # Errors
    /// [`RangeError`] if `cidr` is malformed, has an IPv4 network outside 4 to 1,048,576 addresses, or `ports` is empty.
    pub fn new(cidr: &str, ports: RangeInclusive<u16>) -> Result<Self, RangeError> {
        let cidrs: Option<Vec<IpNet>> = family::parts(cidr).map(|part| part.parse().ok()).collect();
        let Some([first] | [first @ IpNet::V4(_), IpNet::V6(_)]) = cidrs.as_deref() else {
            return Err(RangeError::Cidr(cidr.to_owned()));
        };
        let networks: Option<Vec<Network>> = family::parts(cidr).map(Network::parse).collect();
        let networks =
            networks.filter(|_| first.prefix_len() >= 12).ok_or_else(|| RangeError::Size(cidr.to_owned()))?;
        if ports.is_empty() || *ports.start() == 0 {
            return Err(RangeError::Ports);
        }
        Ok(Self { networks, ports })
    }

    pub fn holds_port(&self, port: u16) -> bool {
        self.ports.contains(&port)
    }

    /// Formats the node port range, such as `30000-32767`.
    pub fn ports_text(&self) -> String {
        format!("{}-{}", self.ports.start(), self.ports.end())
    }

    /// A free port. `None` if all are taken.
    pub fn pick_port(&self, taken: &BTreeSet<String>) -> Option<u16> {
        let (first, last) = (u32::from(*self.ports.start()), u32::from(*self.ports.end()));
        let size = last - first + 1;
        let kept = if size <= 16 { 0 } else { (size / 32).clamp(16, 128).min(size) };
        let free = |port: u32| !taken.contains(&port.to_string());
        let port = pick(first + kept..=last, free).or_else(|| pick(first..=(first + kept).saturating_sub(1), free))?;
        u16::try_from(port).ok()
    }
}

/// Random picks before falling back to a full scan from a random start.
const RANDOM_TRIES: u32 = 16;

fn pick(range: RangeInclusive<u32>, free: impl Fn(u32) -> bool) -> Option<u32> {
    if range.is_empty() {
        return None;
    }
    let size = range.end() - range.start() + 1;
    let random = || range.start() + u32::try_from(rng::below(u64::from(size))).unwrap_or(0);
    (0..RANDOM_TRIES).map(|_| random()).find(|n| free(*n)).or_else(|| {
        let start = random();
        (start..=*range.end()).chain(*range.start()..start).find(|n| free(*n))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_fills_range_until_exhausted() {
        let ranges = Ranges::new("10.0.0.77/28", 30000..=30003).expect("ranges");
        assert_eq!(ranges.networks[0].to_string(), "10.0.0.64/28");
        let mut taken = BTreeSet::new();
        while let Some(ip) = ranges.networks[0].pick(&taken) {
            assert!(ranges.networks[0].holds(ip) && taken.insert(ip.to_string()));
        }
        assert_eq!(taken.len(), 14);
        let mut taken = BTreeSet::new();
        while let Some(port) = ranges.pick_port(&taken) {
            assert!(ranges.holds_port(port) && taken.insert(port.to_string()));
        }
        assert_eq!(taken.len(), 4);
    }

    #[test]
    fn lower_band_is_reserved_for_static_allocation() {
        let ranges = Ranges::new("10.96.0.0/16", 30000..=32767).expect("ranges");
        for _ in 0..200 {
            let ip = ranges.networks[0].pick(&BTreeSet::new()).expect("free");
            assert!(ip > IpAddr::from([10, 96, 1, 0]), "{ip}");
            assert!(ranges.pick_port(&BTreeSet::new()).expect("free") >= 30086);
        }
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        for cidr in [
            "",
            "10.0.0.0",
            "10.0.0.0/33",
            "10.0.0.0/31",
            "10.0.0.0/8",
            "fd00::/108,10.0.0.0/24",
            "x/16",
            "10.0.0.0/24,10.1.0.0/24",
            "10.0.0.0/24,fd00::/128",
        ] {
            assert!(Ranges::new(cidr, 1..=2).is_err(), "{cidr}");
        }
        #[allow(clippy::reversed_empty_ranges)]
        let empty = 2..=1;
        assert!(Ranges::new("10.0.0.0/24", empty).is_err());
        let ranges = Ranges::new("10.0.0.0/24", 1..=2).expect("ranges");
        for (ip, want) in [("10.0.0.0", false), ("10.0.0.1", true), ("10.0.0.255", false), ("10.0.1.1", false)] {
            assert_eq!(ranges.networks[0].holds(ip.parse().expect("ip")), want, "{ip}");
        }
    }

    #[test]
    fn ipv6_network_allocates_last_address_and_supports_large_prefixes() {
        let small = Network::parse("fd00::/126").expect("network");
        let taken = BTreeSet::from(["fd00::1", "fd00::2"].map(str::to_owned));
        assert_eq!(small.pick(&taken), "fd00::3".parse().ok());
        let huge = Network::parse("fd00::/48").expect("network");
        assert!(huge.pick(&taken).is_some_and(|ip| huge.holds(ip)) && !huge.holds(IpAddr::from([10, 0, 0, 1])));
    }
}
