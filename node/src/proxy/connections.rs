//! Deletes stale UDP conntrack entries. UDP has no close, so a client that keeps its source port would be sent to a
//! removed endpoint for ever.
//!
//! While the proxy runs, it knows which endpoints were removed ([`stale`]). Entries from before its start, or from
//! before a frontend existed, are found by comparing the conntrack table with the model ([`stale_flows`]). So are those
//! that a failure of `conntrack` left.
//!
//! Of TCP's entries, only those of unanswered SYNs to unreachable endpoints are deleted here, because that is urgent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_base::error::Chain;
use pintle_dataplane::reachability::Unreachable;

use super::model::{Front, Model, PortRoute, Protocol};
use crate::network::conntrack::{Conntrack, Flow, Stale};
use crate::network::limits::CONNTRACK_REMOVED_PORTS;

/// Deletes the stale entries of one address family.
#[derive(Default)]
pub(super) struct Cleaner {
    conntrack: Conntrack,
    /// The frontends that were removed while `conntrack` failed, each without endpoints.
    removed: Model,
    /// The unreachable endpoints whose handshakes were redirected.
    redirected: Unreachable,
}

impl Cleaner {
    /// Lets the retransmission of each SYN that went to a newly `unreachable` endpoint get another one. Established
    /// connections stay, because the path may come back.
    pub async fn redirect_handshakes(&mut self, family: Family, unreachable: &Unreachable) {
        let mut dead = &unreachable.addresses - &self.redirected.addresses;
        dead.retain(|address| Family::of(*address) == family);
        self.redirected.clone_from(unreachable);
        if !dead.is_empty()
            && let Err(error) = self.conntrack.forget_handshakes_with(family, &dead).await
        {
            tracing::warn!(error = %Chain(&error), "connections that were opening to an unreachable node will time out");
        }
    }

    /// Deletes what is stale once the rules of `after` have replaced those of `before`, which is empty if they are
    /// unknown. A later call retries what fails, also without a change.
    pub async fn clean(&mut self, family: Family, before: &Model, after: &Model) {
        let is_retry = self.conntrack.start_retry();
        let mut to_compare = if is_retry { self.removed.clone() } else { Model::new() };
        // A client that sent before a frontend had rules is tracked without DNAT, and each packet renews that entry.
        for (front, route) in after {
            if udp(front).is_some() && (is_retry || !before.contains_key(front)) {
                to_compare.insert(*front, route.clone());
            }
        }

        let mut found = stale(before, after);
        if !to_compare.is_empty() {
            let listing = self.conntrack.list(family).await;
            // Node ports are not served on loopback.
            let local: BTreeSet<IpAddr> =
                self.conntrack.node_addresses().into_iter().filter(|address| !address.is_loopback()).collect();
            found.extend(stale_flows(&listing, &to_compare, &local));
        }
        self.conntrack.forget(family, &found).await;

        if !self.conntrack.has_failed() {
            self.removed.clear();
            return;
        }
        for (front, route) in before {
            if udp(front).is_some() && !after.contains_key(front) && self.removed.len() < CONNTRACK_REMOVED_PORTS {
                self.removed.insert(*front, PortRoute { serving: Vec::new(), ..route.clone() });
            }
        }
    }
}

fn udp(front: &Front) -> Option<(Option<IpAddr>, u16)> {
    match front {
        Front::Address(address, Protocol::Udp, port) => Some((Some(*address), *port)),
        Front::Node(Protocol::Udp, port) => Some((None, *port)),
        _ => None,
    }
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

#[cfg(test)]
mod tests {
    use super::super::model::Back;
    use super::*;
    use crate::nft::testing::{alone, sh};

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

    /// A flow leads to endpoint 1. The Service goes through `states` while `conntrack` fails, which then recovers.
    async fn flow_survives(states: &[Option<&[u8]>]) -> bool {
        sh("conntrack -F; conntrack -I -p udp -s 192.0.2.9 -d 10.96.0.5 --sport 1000 --dport 53 -t 600 \
            -r 10.244.0.1 -q 192.0.2.9 --reply-port-src 53 --reply-port-dst 1000")
        .await;
        let front = Front::Address(IpAddr::from([10, 96, 0, 5]), Protocol::Udp, 53);
        let models: Vec<Model> =
            states.iter().map(|state| Model::from_iter(state.map(|serving| (front, route(serving))))).collect();
        let mut cleaner = Cleaner::default();
        for change in models.windows(2) {
            cleaner.conntrack.substitute("false");
            cleaner.clean(Family::V4, &change[0], &change[1]).await;
            assert!(cleaner.conntrack.has_failed());
        }

        cleaner.conntrack.substitute("conntrack");
        let last = models.last().expect("a state");
        cleaner.clean(Family::V4, last, last).await;
        assert!(!cleaner.conntrack.has_failed() && cleaner.removed.is_empty());
        sh("conntrack -L -p udp").await.contains("src=10.244.0.1 ")
    }

    #[test]
    fn failed_conntrack_listing_or_deletion_is_retried() {
        alone(|| async {
            let first: Option<&[u8]> = Some(&[1]);
            let second: Option<&[u8]> = Some(&[2]);
            assert!(!flow_survives(&[None, second]).await, "a failed listing");
            assert!(!flow_survives(&[first, second]).await, "a failed deletion");
            assert!(!flow_survives(&[first, None, None]).await, "a deleted Service, and a failed retry");
            assert!(flow_survives(&[first, None, first]).await, "the endpoint came back");
        });
    }

    #[test]
    fn deletion_that_matches_nothing_is_no_failure() {
        alone(|| async {
            let mut conntrack = Conntrack::default();
            conntrack.forget(Family::V4, &[Stale { address: None, port: 53, endpoint: None }]).await;
            assert!(!conntrack.has_failed());
        });
    }
}
