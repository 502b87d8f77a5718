//! Selects the endpoints of a Service port that traffic on this node may go to. No I/O.
//!
//! The rules are kube-proxy's. Ready endpoints are used; if there are none, terminating endpoints that are still
//! serving. Topology hints keep traffic on the node or in its zone if every ready endpoint has a hint and at least one
//! hint names this node or zone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use pintle_api::family::Family;
use pintle_client::addresses::families;

use crate::limits;
use crate::reachability::Unreachable;

/// Transport of a service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    pub fn parse(text: Option<&str>) -> Option<Self> {
        match text.unwrap_or("TCP") {
            "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// An endpoint's address and port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Back {
    pub address: IpAddr,
    pub port: u16,
}

/// EndpointSlices, indexed by the namespace and name of their Service and by IP family.
pub struct Slices<'a>(BTreeMap<(&'a str, &'a str, Family), Vec<&'a EndpointSlice>>);

impl<'a> Slices<'a> {
    pub fn of(slices: &'a [Arc<EndpointSlice>]) -> Self {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for slice in slices {
            let Some(family) = Family::named(&slice.address_type) else { continue };
            let name = slice.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/service-name"));
            if let (Some(namespace), Some(name)) = (slice.metadata.namespace.as_deref(), name) {
                all.entry((namespace, name.as_str(), family)).or_default().push(&**slice);
            }
        }
        Self(all)
    }

    /// Returns the IPv4 slices of a Service, or its IPv6 slices if it has none.
    pub fn named<'b>(&'b self, namespace: &'b str, name: &'b str) -> &'b [&'a EndpointSlice] {
        Family::ALL
            .into_iter()
            .find_map(|family| self.0.get(&(namespace, name, family)))
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    /// Returns the slices of the Service's primary IP family, which list each of its pods once.
    pub fn behind<'b>(&'b self, service: &'b Service) -> &'b [&'a EndpointSlice] {
        self.of_family(service, families(service)[0])
    }

    pub fn of_family<'b>(&'b self, service: &'b Service, family: Family) -> &'b [&'a EndpointSlice] {
        let [namespace, name] =
            [&service.metadata.namespace, &service.metadata.name].map(|part| part.as_deref().unwrap_or_default());
        self.0.get(&(namespace, name, family)).map(Vec::as_slice).unwrap_or_default()
    }
}

/// The endpoints of one service port as this node may use them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reachable {
    /// The endpoints for traffic policy `Cluster`.
    pub cluster: Vec<Back>,
    /// The endpoints for traffic policy `Local`.
    pub local: Vec<Back>,
    /// All serving endpoints, selected or not. Existing connections to them are kept.
    pub serving: Vec<Back>,
}

impl Reachable {
    pub fn of(port: &ServicePort, slices: &[&EndpointSlice], node: &str, zone: &str) -> Self {
        Self::select(&seen(port, slices), node, zone)
    }

    /// Internal. As [`of`](Self::of), as if the `unreachable` endpoints did not exist, unless no others are usable. So
    /// traffic leaves its zone if the hinted endpoints are all unreachable.
    ///
    /// An unreachable endpoint that is not ready is never kept, because the servers and the probes agree about it.
    #[doc(hidden)]
    pub fn avoiding(
        port: &ServicePort,
        slices: &[&EndpointSlice],
        node: &str,
        zone: &str,
        unreachable: &Unreachable,
    ) -> Self {
        let mut seen = seen(port, slices);
        let all = Self::select(&seen, node, zone);
        if unreachable.addresses.is_empty() {
            return all;
        }

        let is_usable = |state: &EndpointState<'_>| state.is_ready() || state.is_terminating();
        let has_others = seen.iter().any(|(back, state)| is_usable(state) && !unreachable.contains(back.address));
        seen.retain(|back, state| !unreachable.contains(back.address) || (!has_others && state.is_ready()));
        // Other nodes are no alternative for a local traffic policy.
        Self { local: all.local, ..Self::select(&seen, node, zone) }
    }

    fn select(seen: &BTreeMap<Back, EndpointState<'_>>, node: &str, zone: &str) -> Self {
        let backs = |wanted: &dyn Fn(&EndpointState<'_>) -> bool| -> Vec<Back> {
            let found = seen.iter().filter(|(_, seen)| wanted(seen)).map(|(back, _)| *back);
            found.take(limits::ENDPOINTS_PER_PORT).collect()
        };
        let local = |seen: &EndpointState<'_>| seen.0.node_name.as_deref() == Some(node);
        let or_ending = |ready: Vec<Back>, here: &dyn Fn(&EndpointState<'_>) -> bool| match ready.is_empty() {
            true => backs(&|seen| seen.is_terminating() && here(seen)),
            false => ready,
        };
        let ready: Vec<&EndpointState<'_>> = seen.values().filter(|seen| seen.is_ready()).collect();
        let near = preference(&ready, node, zone);
        Self {
            cluster: or_ending(backs(&|seen| seen.is_ready() && near.is_none_or(|near| near.holds(seen))), &|_| true),
            local: or_ending(backs(&|seen| seen.is_ready() && local(seen)), &local),
            serving: backs(&|seen| seen.is_serving()),
        }
    }
}

#[derive(Clone, Copy)]
struct EndpointState<'a>(&'a Endpoint);

impl<'a> EndpointState<'a> {
    fn is_ready(&self) -> bool {
        self.0.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false)
    }

    fn is_serving(&self) -> bool {
        self.0.conditions.as_ref().and_then(|conditions| conditions.serving) != Some(false)
    }

    fn is_terminating(&self) -> bool {
        self.is_serving() && self.0.conditions.as_ref().and_then(|conditions| conditions.terminating) == Some(true)
    }

    fn nodes(&self) -> Vec<&'a str> {
        let hints = self.0.hints.as_ref().and_then(|hints| hints.for_nodes.as_ref());
        hints.into_iter().flatten().map(|node| node.name.as_str()).collect()
    }

    fn zones(&self) -> Vec<&'a str> {
        let hints = self.0.hints.as_ref().and_then(|hints| hints.for_zones.as_ref());
        hints.into_iter().flatten().map(|zone| zone.name.as_str()).collect()
    }
}

fn seen<'a>(port: &ServicePort, slices: &[&'a EndpointSlice]) -> BTreeMap<Back, EndpointState<'a>> {
    let mut found = BTreeMap::<Back, EndpointState<'a>>::new();
    for slice in slices {
        let number = slice.ports.iter().flatten().find(|other| {
            other.name.as_deref().unwrap_or_default() == port.name.as_deref().unwrap_or_default()
                && Protocol::parse(other.protocol.as_deref()) == Protocol::parse(port.protocol.as_deref())
        });
        let Some(number) = number.and_then(|other| other.port).and_then(|number| u16::try_from(number).ok()) else {
            continue;
        };
        for endpoint in slice.endpoints.iter().flatten() {
            let address = endpoint.addresses.first().and_then(|address| address.parse::<IpAddr>().ok());
            let Some(address) = address.filter(|address| Family::of(*address).name() == slice.address_type) else {
                continue;
            };
            let (back, new) = (Back { address, port: number }, EndpointState(endpoint));
            // An endpoint that moves from one slice to another is in both for a moment.
            if found.get(&back).is_none_or(|old| !old.is_ready() && new.is_ready()) {
                found.insert(back, new);
            }
        }
    }
    found
}

/// A topology hint: the node or zone whose clients an endpoint is meant for.
#[derive(Clone, Copy)]
enum Hint<'a> {
    Node(&'a str),
    Zone(&'a str),
}

impl Hint<'_> {
    fn holds(self, seen: &EndpointState<'_>) -> bool {
        match self {
            Self::Node(name) => seen.nodes().contains(&name),
            Self::Zone(name) => seen.zones().contains(&name),
        }
    }
}

/// Returns the narrowest hint that applies to this node, or `None` if hints are missing or leave this node out.
fn preference<'a>(ready: &[&EndpointState<'_>], node: &'a str, zone: &'a str) -> Option<Hint<'a>> {
    let hinted = |near: Hint<'_>| {
        let all = ready.iter().all(|seen| match near {
            Hint::Node(_) => !seen.nodes().is_empty(),
            Hint::Zone(_) => !seen.zones().is_empty(),
        });
        all && ready.iter().any(|seen| near.holds(seen))
    };
    [Hint::Node(node), Hint::Zone(zone)].into_iter().find(|near| hinted(*near))
}

/// Counts the ready endpoints on this node, regardless of port.
pub fn ready_here(slices: &[&EndpointSlice], node: &str) -> usize {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let here =
        endpoints.filter(|endpoint| endpoint.node_name.as_deref() == Some(node) && EndpointState(endpoint).is_ready());
    here.filter_map(|endpoint| endpoint.addresses.first()).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// `10.244.0.N` on `node`, in the states named by `flags`, with hints like `node:n1` and `zone:a`.
    fn endpoint(last: u8, node: &str, flags: &str) -> Value {
        let has = |flag: &str| flags.split(' ').any(|other| other == flag);
        let hints = |kind: &str| -> Vec<Value> {
            let names = flags.split(' ').filter_map(|flag| flag.strip_prefix(kind)?.strip_prefix(':'));
            names.map(|name| json!({ "name": name })).collect()
        };
        json!({ "addresses": [format!("10.244.0.{last}")], "nodeName": node,
            "conditions": { "ready": has("ready"), "serving": has("ready") || has("serving"), "terminating": has("ending") },
            "hints": { "forNodes": hints("node"), "forZones": hints("zone") } })
    }

    #[track_caller]
    fn check(endpoints: &[(u8, &str, &str)], cluster: &[u8], local: &[u8]) {
        let endpoints: Vec<Value> = endpoints.iter().map(|(last, node, flags)| endpoint(*last, node, flags)).collect();
        let slice = json!({ "metadata": {}, "addressType": "IPv4", "ports": [{ "port": 80 }], "endpoints": endpoints });
        let slice: EndpointSlice = serde_json::from_value(slice).expect("slice");
        let found = Reachable::of(&ServicePort { port: 80, ..ServicePort::default() }, &[&slice], "n1", "a");
        let lasts = |backs: &[Back]| -> Vec<u8> {
            let text = |back: &Back| back.address.to_string();
            backs.iter().filter_map(|back| text(back).rsplit('.').next()?.parse().ok()).collect()
        };
        assert_eq!((lasts(&found.cluster), lasts(&found.local)), (cluster.to_vec(), local.to_vec()));
    }

    #[test]
    fn ready_endpoints_serve_and_ending_ones_only_in_need() {
        check(&[(1, "n1", "ready"), (2, "n2", "ready"), (3, "n1", "serving ending")], &[1, 2], &[1]);
        check(&[(2, "n2", "ready"), (3, "n1", "serving ending")], &[2], &[3]);
        check(&[(2, "n2", "serving ending"), (3, "n1", "ending")], &[2], &[]);
        check(&[(1, "n1", "serving"), (2, "n1", "")], &[], &[]);
    }

    #[test]
    fn unreachable_endpoint_is_used_only_if_it_is_the_last_and_ready() {
        let address = |last: u8| IpAddr::from([10, 244, 0, last]);
        let unreachable = Unreachable { addresses: [address(1)].into() };
        let used = |first: &str, second: &str| {
            let slice = json!({ "metadata": {}, "addressType": "IPv4", "ports": [{ "port": 80 }],
                "endpoints": [endpoint(1, "n2", first), endpoint(2, "n3", second)] });
            let slice: EndpointSlice = serde_json::from_value(slice).expect("slice");
            let found = Reachable::avoiding(&ServicePort::default(), &[&slice], "n1", "a", &unreachable);
            Vec::from_iter(found.cluster.iter().map(|back| back.address))
        };
        assert_eq!(used("ready zone:a", "ready zone:b"), [address(2)]);
        assert_eq!(used("ready", "serving ending"), [address(2)]);
        assert_eq!(used("ready", ""), [address(1)]);
        assert!(used("serving ending", "").is_empty());
    }

    #[test]
    fn local_traffic_policy_keeps_an_avoided_endpoint() {
        let unreachable = Unreachable { addresses: [IpAddr::from([10, 244, 0, 1])].into() };
        let slice = json!({ "metadata": {}, "addressType": "IPv4", "ports": [{ "port": 80 }],
            "endpoints": [endpoint(1, "n1", "ready"), endpoint(2, "n2", "ready")] });
        let slice: EndpointSlice = serde_json::from_value(slice).expect("slice");
        let found = Reachable::avoiding(&ServicePort::default(), &[&slice], "n1", "a", &unreachable);
        assert_eq!((found.local.len(), found.cluster.len()), (1, 1));
    }

    #[test]
    fn hints_keep_traffic_near_if_all_have_them() {
        check(&[(1, "n1", "ready zone:a"), (2, "n2", "ready zone:b")], &[1], &[1]);
        check(&[(1, "n1", "ready zone:a"), (2, "n2", "ready")], &[1, 2], &[1]);
        check(&[(1, "n3", "ready zone:c"), (2, "n2", "ready zone:b")], &[1, 2], &[]);
        let both = "ready zone:a node:n1";
        check(&[(1, "n1", both), (2, "n2", "ready zone:a node:n2")], &[1], &[1]);
        check(&[(1, "n3", "ready zone:a node:n3"), (2, "n2", "ready zone:b node:n2")], &[1], &[]);
        check(&[(1, "n1", both), (2, "n2", "serving ending zone:a")], &[1], &[1]);
        check(&[(3, "n2", "serving ending zone:b")], &[3], &[]);
    }

    #[test]
    fn an_endpoint_that_moves_between_slices_is_ready_if_either_says_so() {
        let slice = |flags: &str| -> EndpointSlice {
            let slice = json!({ "metadata": {}, "addressType": "IPv4", "ports": [{ "port": 80 }],
                "endpoints": [endpoint(1, "n1", flags), endpoint(2, "n2", flags)] });
            serde_json::from_value(slice).expect("slice")
        };
        let (old, new) = (slice(""), slice("ready"));
        for slices in [[&old, &new], [&new, &old]] {
            let found = Reachable::of(&ServicePort { port: 80, ..ServicePort::default() }, &slices, "n1", "");
            assert_eq!((found.cluster.len(), found.local.len()), (2, 1));
            assert_eq!(ready_here(&slices, "n1"), 1);
        }
    }

    #[test]
    fn endpoints_stop_exactly_at_their_limit() {
        let most = limits::ENDPOINTS_PER_PORT;
        for size in most - 1..=most + 1 {
            let endpoint =
                |index: usize| json!({ "addresses": [format!("10.244.{}.{}", index / 250, index % 250 + 1)] });
            let endpoints: Value = (0..size).map(endpoint).collect();
            let slice =
                json!({ "metadata": {}, "addressType": "IPv4", "ports": [{ "port": 80 }], "endpoints": endpoints });
            let slice: EndpointSlice = serde_json::from_value(slice).expect("slice");
            assert_eq!(Reachable::of(&ServicePort::default(), &[&slice], "n1", "a").cluster.len(), size.min(most));
        }
    }
}
