//! Released items of `proxy::model`.

use std::net::{IpAddr, Ipv4Addr};

use crate::proxy::connections;
use crate::proxy::model::Model;

#[deprecated(note = "renamed to `PortRoute`")]
pub type Way = crate::proxy::model::PortRoute;

/// A filter for stale UDP conntrack entries of IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale {
    /// The Service's address; `None` for a node port.
    pub address: Option<Ipv4Addr>,
    pub port: u16,
    /// The removed endpoint. `None` if the Service had none before, so that flows may have been tracked without DNAT.
    pub endpoint: Option<Ipv4Addr>,
}

/// Returns the IPv4 entries that become stale when the model changes from `before` to `after`.
pub fn stale_udp(before: &Model, after: &Model) -> Vec<Stale> {
    connections::stale(before, after)
        .into_iter()
        .filter(|stale| stale.address.iter().chain(&stale.endpoint).all(IpAddr::is_ipv4))
        .map(|stale| Stale {
            address: stale.address.and_then(ipv4),
            port: stale.port,
            endpoint: stale.endpoint.and_then(ipv4),
        })
        .collect()
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::proxy::model::{Back, Front, Model, PortRoute, Protocol, Stale, stale_udp};

    fn service(address: &str, endpoint: &str) -> (Front, PortRoute) {
        let back = Back { address: endpoint.parse().expect("an address"), port: 5353 };
        let route = PortRoute {
            protocol: Protocol::Udp,
            backs: vec![back],
            serving: vec![back],
            inside: None,
            sources: Vec::new(),
            affinity: None,
            drop_empty: false,
            masquerade: false,
        };
        (Front::Address(address.parse().expect("an address"), Protocol::Udp, 53), route)
    }

    #[test]
    fn only_removed_ipv4_endpoints_are_stale() {
        let before = Model::from([service("10.96.0.10", "10.244.0.2"), service("fd00::a", "fd01::2")]);
        assert!(stale_udp(&before, &before).is_empty());

        let removed = Stale { address: Some([10, 96, 0, 10].into()), port: 53, endpoint: Some([10, 244, 0, 2].into()) };
        assert_eq!(stale_udp(&before, &Model::new()), [removed]);
    }
}
