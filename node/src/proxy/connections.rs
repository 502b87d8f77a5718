//! Finds stale UDP conntrack entries. UDP has no close, so a client that keeps its source port would be sent to a
//! removed endpoint for ever.
//!
//! While the proxy runs, it knows which endpoints were removed ([`stale`]). Entries from before its start, or from
//! before a frontend existed, are found by comparing the conntrack table with the model ([`stale_flows`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pintle_api::family::Family;

use super::model::{Front, Model, Protocol};
use crate::network::conntrack::{self, Flow, Stale};
use crate::network::local_addresses;

fn udp(front: &Front) -> Option<(Option<IpAddr>, u16)> {
    match front {
        Front::Address(address, Protocol::Udp, port) => Some((Some(*address), *port)),
        Front::Node(Protocol::Udp, port) => Some((None, *port)),
        _ => None,
    }
}

/// Returns all entries that are stale once the rules of `after` have replaced those of `before`.
pub async fn after_change(family: Family, before: &Model, after: &Model) -> Vec<Stale> {
    // A client that sent before a frontend had rules is tracked without DNAT, and each packet renews that entry.
    let mut added = Model::new();
    for (front, route) in after {
        if udp(front).is_some() && !before.contains_key(front) {
            added.insert(*front, route.clone());
        }
    }

    let mut found = left_over(family, &added).await;
    found.extend(stale(before, after));
    found
}

/// Returns the entries of the frontends in `before` that become stale when the model changes to `after`.
pub fn stale(before: &Model, after: &Model) -> Vec<Stale> {
    let mut stale = Vec::new();
    for (front, route) in before {
        let Some((address, port)) = udp(front) else { continue };
        let kept = after.get(front).map(|route| route.serving.as_slice()).unwrap_or_default();
        let gone = route.serving.iter().filter(|back| !kept.contains(back));
        stale.extend(gone.map(|back| Stale { address, port, endpoint: Some(back.address) }));
        if route.serving.is_empty() && !kept.is_empty() {
            stale.push(Stale { address, port, endpoint: None });
        }
    }
    stale
}

/// Returns the flows in `listing` (from `conntrack -L -p udp`) that lead to endpoints missing from `model`.
///
/// A remote server may use the same number as a node port, so there an untranslated flow counts only if it goes to one
/// of the `local` addresses.
pub fn stale_flows(listing: &str, model: &Model, local: &BTreeSet<IpAddr>) -> BTreeSet<Stale> {
    let fronts: BTreeMap<_, _> = model.iter().filter_map(|(front, route)| Some((udp(front)?, route))).collect();
    let stale = |line: &str| {
        let flow = Flow::parse(line)?;
        let is_for_this_node = flow.reply_source.address != flow.to || local.contains(&flow.to);
        let (address, route) = match fronts.get(&(Some(flow.to), flow.port)) {
            Some(route) => (Some(flow.to), route),
            None if is_for_this_node => (None, fronts.get(&(None, flow.port))?),
            None => return None,
        };
        let found = Stale { address, port: flow.port, endpoint: Some(flow.reply_source.address) };
        (!route.serving.contains(&flow.reply_source)).then_some(found)
    };
    listing.lines().filter_map(stale).collect()
}

/// Returns the stale entries from before the rules of `model` were loaded.
pub async fn left_over(family: Family, model: &Model) -> Vec<Stale> {
    if !model.keys().any(|front| udp(front).is_some()) {
        return Vec::new();
    }
    let listing = conntrack::list(family).await;
    stale_flows(&listing, model, &node_port_addresses()).into_iter().collect()
}

/// Returns the addresses at which node ports are served.
fn node_port_addresses() -> BTreeSet<IpAddr> {
    match local_addresses() {
        Ok(all) => all.into_iter().map(|(_, address)| address).filter(|address| !address.is_loopback()).collect(),
        Err(error) => {
            tracing::warn!(%error, "local addresses not listed; running UDP clients may not reach a new node port");
            BTreeSet::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{Back, PortRoute};
    use super::*;

    fn endpoint(last: u8) -> IpAddr {
        IpAddr::from([10, 244, 0, last])
    }

    fn route(serving: &[u8]) -> PortRoute {
        PortRoute {
            protocol: Protocol::Udp,
            backs: Vec::new(),
            inside: None,
            affinity: None,
            masquerade: false,
            drop_empty: false,
            sources: Vec::new(),
            serving: serving.iter().map(|last| Back { address: endpoint(*last), port: 53 }).collect(),
        }
    }

    #[test]
    fn connections_to_lost_endpoints_are_named() {
        let address = IpAddr::from([10, 96, 0, 5]);
        for (front, of) in
            [(Front::Address(address, Protocol::Udp, 53), Some(address)), (Front::Node(Protocol::Udp, 53), None)]
        {
            let stale = |before: &[u8], after: &[u8]| {
                let found = stale(&Model::from([(front, route(before))]), &Model::from([(front, route(after))]));
                assert!(found.iter().all(|stale| (stale.address, stale.port) == (of, 53)), "{found:?}");
                found.iter().map(|stale| stale.endpoint).collect::<Vec<_>>()
            };
            assert_eq!(stale(&[1, 2], &[2, 3]), [Some(endpoint(1))]);
            assert_eq!(stale(&[], &[1]), [None]);
            assert!(stale(&[1], &[1]).is_empty());
        }
        let tcp = Model::from([(Front::Node(Protocol::Tcp, 53), route(&[1]))]);
        assert!(stale(&tcp, &Model::new()).is_empty());
    }

    #[test]
    fn a_listing_is_compared_with_what_should_be() {
        let model = Model::from([
            (Front::Address(IpAddr::from([10, 96, 0, 5]), Protocol::Udp, 53), route(&[1])),
            (Front::Node(Protocol::Udp, 30053), route(&[1])),
        ]);
        let local = BTreeSet::from([IpAddr::from([192, 0, 2, 1])]);
        let stale = |to: &str, port: u16, from: &str, reply_port: u16| {
            let line = format!(
                "udp      17 29 src=192.0.2.9 dst={to} sport=40000 dport={port} [UNREPLIED] src={from} dst=192.0.2.9 sport={reply_port} dport=40000 mark=0 use=1\n"
            );
            let found = stale_flows(&format!("nonsense\nsrc= dst=\n{line}"), &model, &local);
            found
                .into_iter()
                .next()
                .map(|stale| (stale.address.is_some(), stale.endpoint.expect("endpoint").to_string()))
        };
        assert_eq!(stale("10.96.0.5", 53, "10.244.0.1", 53), None);
        assert_eq!(stale("10.96.0.5", 53, "10.244.0.2", 53), Some((true, "10.244.0.2".into())));
        assert_eq!(stale("10.96.0.5", 53, "10.244.0.1", 54), Some((true, "10.244.0.1".into())));
        assert_eq!(stale("10.96.0.5", 53, "10.96.0.5", 53), Some((true, "10.96.0.5".into())), "tracked untranslated");
        assert_eq!(stale("10.96.0.6", 53, "10.244.0.2", 53), None);
        assert_eq!(stale("192.0.2.1", 30053, "10.244.0.1", 53), None);
        assert_eq!(stale("192.0.2.1", 30053, "10.244.0.2", 53), Some((false, "10.244.0.2".into())));
        assert_eq!(stale("192.0.2.1", 30053, "192.0.2.1", 30053), Some((false, "192.0.2.1".into())), "untranslated");
        assert_eq!(stale("203.0.113.1", 30053, "203.0.113.1", 30053), None, "a server elsewhere");
    }
}
