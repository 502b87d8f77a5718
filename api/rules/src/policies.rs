//! Interprets NetworkPolicies for the controller and the agents. Pure.
//!
//! Agents do not see the pods of other nodes. A controller publishes the addresses of a policy's peer pods in
//! EndpointSlices, whose label [`PEER`] holds the digest of the peer's selectors. Always holds: a changed policy has
//! other digests, so it never uses addresses that were resolved for its earlier version.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use ring::digest;
use serde_json::json;

/// Label of an EndpointSlice: the digest of the peer whose addresses it holds.
pub const PEER: &str = "pintle.io/policy-peer";

/// Direction of traffic, relative to the pods that a policy selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

/// Pods that a policy names by their labels.
#[derive(Clone, Debug, PartialEq)]
pub struct Peer {
    /// The labels of their namespaces; `None` for the namespace of the policy.
    pub namespaces: Option<LabelSelector>,
    pub pods: LabelSelector,
    /// Named ports that must be resolved against these pods.
    pub ports: Vec<NamedPort>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedPort {
    pub protocol: String,
    pub name: String,
}

/// Ports with these numbers, both ends included.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    pub protocol: String,
    pub from: u16,
    pub to: u16,
}

/// The other end of an allowed connection.
#[derive(Clone, Debug, PartialEq)]
pub enum Party {
    Pods(Peer),
    Addresses(IPBlock),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ports {
    Every,
    Numbers(Vec<PortRange>),
    /// For ingress, resolved against the policy's own pods; for egress, against the pods of each [`Peer`].
    Named(Vec<NamedPort>),
}

/// Connections that are allowed: with any of the parties, at any of the ports.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    /// `None` allows all peers.
    pub parties: Option<Vec<Party>>,
    pub ports: Ports,
}

impl Peer {
    /// The value of the label [`PEER`].
    pub fn id(&self) -> String {
        let ports: Vec<_> = self.ports.iter().map(|port| [&port.protocol, &port.name]).collect();
        let text = json!([self.namespaces, self.pods, ports]).to_string();
        hex::encode(&digest::digest(&digest::SHA256, text.as_bytes()).as_ref()[..16])
    }

    /// Every pod of the cluster.
    fn everybody() -> Self {
        Self { namespaces: Some(LabelSelector::default()), pods: LabelSelector::default(), ports: Vec::new() }
    }
}

/// True if the policy isolates its pods in this direction, denying all traffic that it does not allow.
pub fn isolates(policy: &NetworkPolicy, direction: Direction) -> bool {
    let Some(spec) = &policy.spec else { return false };
    match (&spec.policy_types, direction) {
        (Some(types), Direction::Ingress) => types.iter().any(|one| one == "Ingress"),
        (Some(types), Direction::Egress) => types.iter().any(|one| one == "Egress"),
        (None, Direction::Ingress) => true,
        (None, Direction::Egress) => spec.egress.as_ref().is_some_and(|rules| !rules.is_empty()),
    }
}

/// The policy's allow rules for this direction.
pub fn rules(policy: &NetworkPolicy, direction: Direction) -> Vec<Rule> {
    let Some(spec) = policy.spec.as_ref().filter(|_| isolates(policy, direction)) else { return Vec::new() };
    let ingress = spec.ingress.iter().flatten().map(|rule| (&rule.from, &rule.ports));
    let egress = spec.egress.iter().flatten().map(|rule| (&rule.to, &rule.ports));
    match direction {
        Direction::Ingress => ingress.flat_map(|(peers, ports)| read(peers, ports, direction)).collect(),
        Direction::Egress => egress.flat_map(|(peers, ports)| read(peers, ports, direction)).collect(),
    }
}

/// The pods that the policy names, by their digests.
pub fn peers(policy: &NetworkPolicy) -> BTreeMap<String, Peer> {
    let rules = [Direction::Ingress, Direction::Egress].into_iter().flat_map(|direction| rules(policy, direction));
    let pods = rules.flat_map(|rule| rule.parties.into_iter().flatten()).filter_map(|party| match party {
        Party::Pods(peer) => Some((peer.id(), peer)),
        Party::Addresses(_) => None,
    });
    pods.collect()
}

/// One rule of the API as up to two: numbers and names of ports are matched in different ways.
fn read(
    peers: &Option<Vec<NetworkPolicyPeer>>,
    ports: &Option<Vec<NetworkPolicyPort>>,
    direction: Direction,
) -> Vec<Rule> {
    let peers = peers.as_deref().filter(|peers| !peers.is_empty());
    let parties = peers.map(|peers| peers.iter().map(party).collect::<Vec<_>>());
    let Some(ports) = ports.as_deref().filter(|ports| !ports.is_empty()) else {
        return vec![Rule { parties, ports: Ports::Every }];
    };
    let numbers: Vec<PortRange> = ports.iter().filter_map(range).collect();
    let mut names: Vec<NamedPort> = ports.iter().filter_map(named).collect();
    names.sort();
    names.dedup();
    let mut rules = Vec::new();
    if !numbers.is_empty() {
        rules.push(Rule { parties: parties.clone(), ports: Ports::Numbers(numbers) });
    }
    if !names.is_empty() {
        let parties = if direction == Direction::Ingress { parties } else { Some(serving(parties, &names)) };
        rules.push(Rule { parties, ports: Ports::Named(names) });
    }
    rules
}

/// The pod peers among `parties`, with the named ports to resolve for them. IP blocks have no named ports.
fn serving(parties: Option<Vec<Party>>, names: &[NamedPort]) -> Vec<Party> {
    let parties = parties.unwrap_or_else(|| vec![Party::Pods(Peer::everybody())]);
    let pods = parties.into_iter().filter_map(|party| match party {
        Party::Pods(peer) => Some(Party::Pods(Peer { ports: names.to_vec(), ..peer })),
        Party::Addresses(_) => None,
    });
    pods.collect()
}

fn party(peer: &NetworkPolicyPeer) -> Party {
    match &peer.ip_block {
        Some(block) => Party::Addresses(block.clone()),
        None => Party::Pods(Peer {
            namespaces: peer.namespace_selector.clone(),
            pods: peer.pod_selector.clone().unwrap_or_default(),
            ports: Vec::new(),
        }),
    }
}

fn protocol(port: &NetworkPolicyPort) -> String {
    port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())
}

/// Ports by number; all of the protocol if none is given.
fn range(port: &NetworkPolicyPort) -> Option<PortRange> {
    let number = |number: i32| u16::try_from(number).ok();
    let (from, to) = match &port.port {
        None => (0, u16::MAX),
        Some(IntOrString::Int(from)) => (number(*from)?, port.end_port.map_or(number(*from), number)?),
        Some(IntOrString::String(_)) => return None,
    };
    (from <= to).then(|| PortRange { protocol: protocol(port), from, to })
}

fn named(port: &NetworkPolicyPort) -> Option<NamedPort> {
    let Some(IntOrString::String(name)) = &port.port else { return None };
    Some(NamedPort { protocol: protocol(port), name: name.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(spec: serde_json::Value) -> NetworkPolicy {
        serde_json::from_value(json!({ "metadata": { "name": "p", "namespace": "a" }, "spec": spec })).expect("policy")
    }

    #[test]
    fn types_that_are_not_named_follow_from_the_rules() {
        let isolated = |spec| {
            let policy = policy(spec);
            [Direction::Ingress, Direction::Egress].map(|direction| isolates(&policy, direction))
        };
        assert_eq!(isolated(json!({})), [true, false]);
        assert_eq!(isolated(json!({ "egress": [{}] })), [true, true]);
        assert_eq!(isolated(json!({ "policyTypes": ["Egress"] })), [false, true]);
        assert_eq!(isolated(json!({ "policyTypes": ["Ingress"], "egress": [{}] })), [true, false]);
    }

    #[test]
    fn an_empty_rule_allows_everybody_and_no_rule_nobody() {
        assert_eq!(rules(&policy(json!({})), Direction::Ingress), []);
        let open = Rule { parties: None, ports: Ports::Every };
        assert_eq!(rules(&policy(json!({ "ingress": [{}] })), Direction::Ingress), [open]);
    }

    #[test]
    fn ports_by_number_and_by_name_are_rules_of_their_own() {
        let ports = json!([{ "port": 80 }, { "port": 100, "endPort": 200, "protocol": "UDP" }, { "protocol": "SCTP" },
            { "port": "web" }, { "port": 300_000 }]);
        let web = NamedPort { protocol: "TCP".into(), name: "web".into() };
        let range = |protocol: &str, from, to| PortRange { protocol: protocol.into(), from, to };
        let found = rules(&policy(json!({ "ingress": [{ "ports": ports }] })), Direction::Ingress);
        let numbers = vec![range("TCP", 80, 80), range("UDP", 100, 200), range("SCTP", 0, u16::MAX)];
        let want = [Ports::Numbers(numbers), Ports::Named(vec![web.clone()])];
        assert_eq!(found, want.map(|ports| Rule { parties: None, ports }));
        // An invalid port allows nothing, least of all every port.
        assert_eq!(rules(&policy(json!({ "ingress": [{ "ports": [{ "port": 300_000 }] }] })), Direction::Ingress), []);
        // The destination pod resolves a named port.
        let found = rules(&policy(json!({ "egress": [{ "ports": [{ "port": "web" }] }] })), Direction::Egress);
        let everybody = Peer { ports: vec![web], ..Peer::everybody() };
        assert_eq!(found[0].parties, Some(vec![Party::Pods(everybody)]));
    }

    #[test]
    fn peers_are_known_by_what_they_select() {
        let of = |peer: serde_json::Value| {
            let block = json!({ "ipBlock": { "cidr": "10.0.0.0/8" } });
            let found = peers(&policy(json!({ "ingress": [{ "from": [peer, block] }] })));
            assert_eq!(found.len(), 1);
            found.into_keys().next().expect("one")
        };
        let label = |value: &str| json!({ "matchLabels": { "app": value } });
        let one = of(json!({ "podSelector": label("a") }));
        assert_eq!(one.len(), 32);
        assert_eq!(one, of(json!({ "podSelector": label("a") })));
        assert_ne!(one, of(json!({ "podSelector": label("b") })));
        assert_ne!(one, of(json!({ "podSelector": label("a"), "namespaceSelector": {} })));
    }
}
