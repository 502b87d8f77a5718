//! Builds the nftables table for NetworkPolicies, one per IP family. No I/O.
//!
//! The chain `forward` sends packets from and to isolated pods to the chain for their set of policies (maps `egress`
//! and `ingress`). There each allowed connection has a rule that returns, and everything else is dropped. Packets
//! between a pod and its own node pass other hooks and are always allowed, as Kubernetes specifies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy};
use pintle_api::family::Family;
use pintle_client::LabelQuery;
use pintle_rules::policies::{self, Direction, NamedPort, PEER, Party, PortRange, Ports, Rule};

use crate::nft::{self, Content, Shape, Table, digest};
use crate::options::BRIDGE;
use crate::pod_spec::{is_over, members};

/// The name of the table.
pub const TABLE: &str = "pintle-policies";

/// Returns the rules that every forwarded packet passes. Replies on allowed connections are accepted.
fn forward(family: Family) -> Vec<String> {
    let ip = nft::header(family);
    let mut rules = vec!["ct state established,related accept".to_owned()];
    if family == Family::V6 {
        // Pods on one bridge need neighbour discovery, as they need ARP.
        rules.push("icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept".to_owned());
        // Every pod has a link-local address, even without dual stack. No policy covers it, so it would bypass them
        // all.
        rules.push(format!("iifname {BRIDGE} ip6 saddr fe80::/10 drop"));
        rules.push(format!("iifname {BRIDGE} ip6 daddr fe80::/10 drop"));
    }
    rules.push(format!("{ip} saddr . {ip} daddr @selves accept"));
    rules.push(format!("{ip} saddr vmap @egress"));
    rules.push(format!("{ip} daddr vmap @ingress"));
    rules
}

/// A pod of this node, and its addresses.
pub type LocalPod = (Arc<Pod>, Vec<IpAddr>);

/// A transaction that replaces the whole table.
pub fn complete(family: Family, content: &Content) -> String {
    let (table, address) = (Table(family, TABLE), nft::address_type(family));
    let mut text = table.emptied();
    text += &format!("add set {table} selves {{ type {address} . {address} ; }}\n");
    for map in ["egress", "ingress"] {
        text += &format!("add map {table} {map} {{ type {address} : verdict ; }}\n");
    }
    text += &format!("add chain {table} forward {{ type filter hook forward priority filter ; }}\n");
    nft::add_rules(table, "forward", &forward(family), &mut text);
    text + &content.create(table)
}

/// Returns the expected shape of the table with this content.
pub fn shape(family: Family, content: &Content) -> Shape {
    let mut shape = Shape { chains: [("forward".to_owned(), forward(family).len())].into(), ..Shape::default() };
    content.add_to(&mut shape);
    shape
}

/// Builds the desired content of the table. `slices` have the addresses of the policies' peers; `pods` have only their
/// addresses in `family`.
pub fn build(
    family: Family,
    policies: &[Arc<NetworkPolicy>],
    slices: &[Arc<EndpointSlice>],
    pods: &[LocalPod],
) -> Content {
    let mut content = Content::default();
    if policies.is_empty() {
        return content;
    }
    let mut builder = Builder { family, peers: peers(family, slices), content: &mut content };
    let selectors: Vec<(&NetworkPolicy, LabelQuery)> =
        policies.iter().map(|policy| (&**policy, selector(policy))).collect();
    for direction in [Direction::Ingress, Direction::Egress] {
        // Pods with the same policies share a chain.
        let mut groups: BTreeMap<Vec<&str>, (Vec<&NetworkPolicy>, Vec<&LocalPod>)> = BTreeMap::new();
        for pod in pods.iter().filter(|(pod, addresses)| !addresses.is_empty() && is_own(pod)) {
            let selects = |(policy, selector): &&(&NetworkPolicy, LabelQuery)| {
                policy.metadata.namespace == pod.0.metadata.namespace
                    && selector.matches(pod.0.metadata.labels.as_ref())
                    && policies::isolates(policy, direction)
            };
            let over: Vec<&NetworkPolicy> = selectors.iter().filter(selects).map(|(policy, _)| *policy).collect();
            let mut names: Vec<&str> = over.iter().filter_map(|policy| policy.metadata.name.as_deref()).collect();
            if names.is_empty() {
                continue;
            }
            names.sort_unstable();
            names.push(pod.0.metadata.namespace.as_deref().unwrap_or_default());
            groups.entry(names).or_insert_with(|| (over, Vec::new())).1.push(pod);
        }
        for (names, (over, pods)) in groups {
            builder.isolate(direction, &names, &over, &pods);
        }
    }
    content
}

/// Whether the pod has its own addresses: it is not on the host network and has not terminated.
fn is_own(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_network) != Some(true) && !is_over(pod)
}

fn selector(policy: &NetworkPolicy) -> LabelQuery {
    let selector = policy.spec.as_ref().and_then(|spec| spec.pod_selector.as_ref());
    match selector {
        // The API server rejects selectors that do not compile. A missing selector matches all pods.
        Some(selector) => LabelQuery::compile(Some(selector)).unwrap_or_else(|_| LabelQuery::nothing()),
        None => LabelQuery::everything(),
    }
}

/// EndpointSlices by the namespace of their policy and the digest of the peer selector.
type Peers<'a> = BTreeMap<(&'a str, &'a str), Vec<&'a EndpointSlice>>;

fn peers(family: Family, slices: &[Arc<EndpointSlice>]) -> Peers<'_> {
    let mut peers = Peers::new();
    for slice in slices.iter().filter(|slice| slice.address_type == family.name()) {
        let peer = slice.metadata.labels.as_ref().and_then(|labels| labels.get(PEER));
        if let (Some(namespace), Some(peer)) = (slice.metadata.namespace.as_deref(), peer) {
            peers.entry((namespace, peer)).or_default().push(slice);
        }
    }
    peers
}

struct Builder<'a> {
    family: Family,
    peers: Peers<'a>,
    content: &'a mut Content,
}

impl Builder<'_> {
    /// Restricts `pods` to the connections that one of the policies in `over` allows. `names` are the policies' names.
    fn isolate(&mut self, direction: Direction, names: &[&str], over: &[&NetworkPolicy], pods: &[&LocalPod]) {
        let (map, prefix) = match direction {
            Direction::Ingress => ("ingress", "to"),
            Direction::Egress => ("egress", "from"),
        };
        let chain = format!("{prefix}-{}", digest(names));
        for address in pods.iter().flat_map(|(_, addresses)| addresses) {
            self.content.elements.insert((map.to_owned(), address.to_string()), format!("jump {chain}"));
            self.content.elements.insert(("selves".to_owned(), format!("{address} . {address}")), String::new());
        }
        let mut rules = Vec::new();
        for policy in over {
            let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
            for rule in policies::rules(policy, direction) {
                rules.extend(self.allow(direction, namespace, &chain, &rule, pods));
            }
        }
        rules.push("drop".to_owned());
        self.content.chains.insert(chain, rules);
    }

    /// Returns the nftables rules that admit what `rule` allows.
    fn allow(
        &mut self,
        direction: Direction,
        namespace: &str,
        chain: &str,
        rule: &Rule,
        pods: &[&LocalPod],
    ) -> Vec<String> {
        let other =
            format!("{} {}", nft::header(self.family), if direction == Direction::Ingress { "saddr" } else { "daddr" });
        let ports = match &rule.ports {
            Ports::Every => vec![String::new()],
            Ports::Numbers(ranges) => numbers(ranges),
            Ports::Named(names) if direction == Direction::Ingress => vec![self.own_ports(chain, names, pods)],
            // For egress, each peer's set includes the ports.
            Ports::Named(_) => vec![String::new()],
        };
        let by_name = matches!(rule.ports, Ports::Named(_)) && direction == Direction::Egress;
        let parties = match &rule.parties {
            None => vec![String::new()],
            Some(parties) => {
                let matched = parties.iter().filter_map(|party| match party {
                    Party::Pods(peer) if by_name => Some(self.served(namespace, &peer.id())),
                    Party::Pods(peer) => Some(format!("{other} @{} ", self.addresses(namespace, &peer.id()))),
                    Party::Addresses(block) => block_of(self.family, &other, block),
                });
                matched.collect()
            }
        };
        parties.iter().flat_map(|party| ports.iter().map(move |ports| format!("{party}{ports}return"))).collect()
    }

    /// The set with the addresses of these pods.
    fn addresses(&mut self, namespace: &str, peer: &str) -> String {
        let name = format!("pods-{}", digest(&[namespace, peer]));
        if self.content.sets.insert(name.clone(), self.family.choose("type ipv4_addr ;", "type ipv6_addr ;")).is_none()
        {
            let slices = self.peers.get(&(namespace, peer)).into_iter().flatten();
            for address in slices.flat_map(|slice| addresses_of(slice)) {
                self.content.elements.insert((name.clone(), address.to_string()), String::new());
            }
        }
        name
    }

    /// Declares a set of addresses with protocol and port, and matches packets to them.
    fn places(&mut self, name: &str) -> String {
        let declaration = self
            .family
            .choose("type ipv4_addr . inet_proto . inet_service ;", "type ipv6_addr . inet_proto . inet_service ;");
        self.content.sets.insert(name.to_owned(), declaration);
        format!("{} daddr . meta l4proto . th dport @{name} ", nft::header(self.family))
    }

    /// Matches the named ports of peer pods.
    fn served(&mut self, namespace: &str, peer: &str) -> String {
        let name = format!("served-{}", digest(&[namespace, peer]));
        for slice in self.peers.get(&(namespace, peer)).into_iter().flatten() {
            let ports = slice.ports.iter().flatten().filter_map(|port| Some((port.protocol.as_deref()?, port.port?)));
            for (protocol, port) in ports {
                for address in addresses_of(slice) {
                    let key = format!("{address} . {} . {port}", protocol.to_lowercase());
                    self.content.elements.insert((name.clone(), key), String::new());
                }
            }
        }
        self.places(&name)
    }

    /// Matches the named ports of this node's pods.
    fn own_ports(&mut self, chain: &str, names: &[NamedPort], pods: &[&LocalPod]) -> String {
        let mut parts = vec![chain];
        parts.extend(names.iter().flat_map(|port| [port.protocol.as_str(), port.name.as_str()]));
        let name = format!("own-{}", digest(&parts));
        for (pod, addresses) in pods {
            for port in names.iter().filter_map(|port| Some((port.protocol.to_lowercase(), number(pod, port)?))) {
                for address in addresses {
                    let key = format!("{address} . {} . {}", port.0, port.1);
                    self.content.elements.insert((name.clone(), key), String::new());
                }
            }
        }
        self.places(&name)
    }
}

fn addresses_of(slice: &EndpointSlice) -> impl Iterator<Item = IpAddr> {
    slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses).filter_map(|address| address.parse().ok())
}

/// The number of a pod's port.
fn number(pod: &Pod, wanted: &NamedPort) -> Option<i32> {
    let is_wanted = |name: Option<&str>, protocol: Option<&str>| {
        name == Some(&wanted.name) && protocol.unwrap_or("TCP") == wanted.protocol
    };
    members::all(pod).find_map(|container| {
        let mut ports = container.ports.iter().flatten();
        let port = ports.find(|port| is_wanted(port.name.as_deref(), port.protocol.as_deref()));
        port.map(|port| port.container_port)
    })
}

/// Returns one match per protocol. Overlapping ranges are merged, because nft rejects them.
fn numbers(ranges: &[PortRange]) -> Vec<String> {
    let mut by_protocol: BTreeMap<String, Vec<(u16, u16)>> = BTreeMap::new();
    for range in ranges.iter().collect::<BTreeSet<_>>() {
        let ranges = by_protocol.entry(range.protocol.to_lowercase()).or_default();
        match ranges.last_mut() {
            Some((_, to)) if range.from <= *to => *to = range.to.max(*to),
            _ => ranges.push((range.from, range.to)),
        }
    }
    let written = by_protocol.into_iter().map(|(protocol, ranges)| {
        if ranges == [(0, u16::MAX)] {
            return format!("meta l4proto {protocol} ");
        }
        let ranges: Vec<String> = ranges
            .into_iter()
            .map(|(from, to)| if from == to { from.to_string() } else { format!("{from}-{to}") })
            .collect();
        format!("meta l4proto {protocol} th dport {{ {} }} ", ranges.join(", "))
    });
    written.collect()
}

/// Matches a network but for its exceptions; `None` if it is of another family.
fn block_of(family: Family, other: &str, block: &IPBlock) -> Option<String> {
    let network: IpNet = family.part(&block.cidr)?.parse().ok()?;
    let mut text = if network.prefix_len() == 0 { String::new() } else { format!("{other} {} ", network.trunc()) };
    let except: Vec<IpNet> =
        block.except.iter().flatten().filter_map(|network| family.part(network)?.parse().ok()).collect();
    let except: Vec<String> = IpNet::aggregate(&except).iter().map(ToString::to_string).collect();
    if !except.is_empty() {
        text += &format!("{other} != {{ {} }} ", except.join(", "));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::nft::testing::loaded;

    fn policy(name: &str, spec: Value) -> Arc<NetworkPolicy> {
        let meta = json!({ "name": name, "namespace": "a" });
        Arc::new(serde_json::from_value(json!({ "metadata": meta, "spec": spec })).expect("policy"))
    }

    fn pod(name: &str, last: u8) -> LocalPod {
        let pod = json!({ "metadata": { "name": name, "namespace": "a", "uid": name, "labels": { "app": name } },
            "spec": { "containers": [{ "name": "c", "ports": [{ "name": "web", "containerPort": 8080 }] }] } });
        (Arc::new(serde_json::from_value(pod).expect("pod")), vec![IpAddr::from([10, 244, 0, last])])
    }

    /// The slices that the controller would make for the peers of these policies: each has the same address.
    fn slices(policies: &[Arc<NetworkPolicy>], address: &str) -> Vec<Arc<EndpointSlice>> {
        let ids = policies.iter().flat_map(|policy| policies::peers(policy));
        let slice = |(id, peer): (String, policies::Peer)| {
            let ports: Vec<Value> = peer
                .ports
                .iter()
                .map(|port| json!({ "name": port.name, "protocol": port.protocol, "port": 9090 }))
                .collect();
            let slice = json!({ "metadata": { "name": id, "namespace": "a", "labels": { PEER: id } }, "addressType": "IPv4",
                "ports": ports, "endpoints": [{ "addresses": [address] }] });
            Arc::new(serde_json::from_value(slice).expect("slice"))
        };
        ids.map(slice).collect()
    }

    /// The rules of the one chain that follows from a policy with this spec.
    #[track_caller]
    fn check(spec: Value, want: &[&str]) {
        let policies = [policy("p", spec)];
        let content = build(Family::V4, &policies, &slices(&policies, "10.244.9.9"), &[pod("x", 5)]);
        let rules: Vec<String> = content.chains.values().flatten().cloned().collect();
        // Names of sets are digests.
        let plain = |rule: &String| {
            let words: Vec<&str> = rule
                .split(' ')
                .map(|word| word.split_once('-').filter(|_| word.starts_with('@')).map_or(word, |(name, _)| name))
                .collect();
            words.join(" ")
        };
        assert_eq!(rules.iter().map(plain).collect::<Vec<_>>(), want);
        if let Some(table) = loaded(TABLE, &[complete(Family::V4, &content)]) {
            assert!(table.contains("10.244.0.5 : jump "), "{table}");
        }
    }

    #[test]
    fn rules_let_through_what_a_policy_allows() {
        check(json!({}), &["drop"]);
        check(json!({ "ingress": [{}] }), &["return", "drop"]);
        check(json!({ "policyTypes": ["Egress"] }), &["drop"]);
        let ports = json!([{ "port": 90, "endPort": 95 }, { "port": 80 }, { "port": 92, "endPort": 99 }, { "protocol": "UDP" }]);
        check(
            json!({ "ingress": [{ "from": [{ "podSelector": {} }], "ports": ports }] }),
            &[
                "ip saddr @pods meta l4proto tcp th dport { 80, 90-99 } return",
                "ip saddr @pods meta l4proto udp return",
                "drop",
            ],
        );
        let blocks = json!([{ "ipBlock": { "cidr": "10.0.0.0/8", "except": ["10.1.0.0/16", "10.1.2.0/24"] } },
            { "ipBlock": { "cidr": "fd00::/8" } }, { "ipBlock": { "cidr": "0.0.0.0/0" } }]);
        check(
            json!({ "policyTypes": ["Egress"], "egress": [{ "to": blocks }] }),
            &["ip daddr 10.0.0.0/8 ip daddr != { 10.1.0.0/16 } return", "return", "drop"],
        );
        let named = json!([{ "port": "web" }]);
        check(
            json!({ "ingress": [{ "from": [{ "podSelector": {} }], "ports": named }] }),
            &["ip saddr @pods ip daddr . meta l4proto . th dport @own return", "drop"],
        );
        check(
            json!({ "policyTypes": ["Egress"], "egress": [{ "ports": named }] }),
            &["ip daddr . meta l4proto . th dport @served return", "drop"],
        );
    }

    #[test]
    fn only_pods_that_a_policy_selects_are_isolated() {
        let some = policy("p", json!({ "podSelector": { "matchLabels": { "app": "x" } } }));
        let mut done = pod("x", 7);
        Arc::make_mut(&mut done.0).status.get_or_insert_default().phase = Some("Succeeded".to_owned());
        let mut elsewhere = pod("x", 8);
        Arc::make_mut(&mut elsewhere.0).metadata.namespace = Some("b".to_owned());
        let content = build(Family::V4, &[some], &[], &[pod("x", 5), pod("y", 6), done, elsewhere]);
        let isolated: Vec<&String> =
            content.elements.keys().filter(|(map, _)| map == "ingress").map(|(_, key)| key).collect();
        assert_eq!(isolated, ["10.244.0.5"]);
        assert_eq!(build(Family::V4, &[], &[], &[pod("x", 5)]), Content::default());
    }

    #[test]
    fn the_kernel_takes_every_step_and_ends_where_a_complete_load_ends() {
        let from = |label: &str| json!([{ "from": [{ "podSelector": { "matchLabels": { "app": label } } }] }]);
        let steps = [
            vec![policy("p", json!({}))],
            vec![policy("p", json!({ "ingress": from("x") }))],
            vec![
                policy("p", json!({ "ingress": from("x") })),
                policy("q", json!({ "ingress": from("y"), "egress": [{}] })),
            ],
            vec![policy("q", json!({ "policyTypes": ["Egress"], "egress": [{ "ports": [{ "port": "web" }] }] }))],
        ];
        let contents: Vec<Content> = steps
            .iter()
            .map(|policies| build(Family::V4, policies, &slices(policies, "10.244.9.9"), &[pod("x", 5), pod("y", 6)]))
            .collect();
        let mut texts = vec![complete(Family::V4, &contents[0])];
        texts.extend(contents.windows(2).map(|pair| pair[0].difference(TABLE, &pair[1])));
        let sorted = |text: Option<String>| {
            text.map(|text| {
                let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
                lines.sort();
                lines
            })
        };
        assert_eq!(sorted(loaded(TABLE, &texts)), sorted(loaded(TABLE, &[complete(Family::V4, &contents[3])])));
    }
}
