//! Converts Endpoints into the contents of EndpointSlices. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions};
use pintle_client::object::controller_reference;

use crate::endpoints::select::Port;
use crate::endpointslice::plan::{Groups, MANAGED_BY, Parent, SERVICE_NAME};
use crate::limits;

pub const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Label on Endpoints whose owner creates the slices itself.
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Annotation on Endpoints that are a leader election lock and serve no traffic.
const ELECTION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that are about the Endpoints object only.
const NOT_COPIED: [&str; 2] =
    ["endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration"];

/// True if the Endpoints are about a Service at all, and nobody else copies them.
pub fn is_wanted(endpoints: &Endpoints) -> bool {
    let meta = &endpoints.metadata;
    let skipped = meta.labels.as_ref().and_then(|labels| labels.get(SKIP)).is_some_and(|value| value == "true");
    let election = meta.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(ELECTION));
    !skipped && !election
}

pub fn parent(endpoints: &Endpoints) -> Parent {
    let name = endpoints.metadata.name.clone().unwrap_or_default();
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), name.clone());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !NOT_COPIED.contains(&key.as_str()));
    Parent {
        name,
        namespace: endpoints.metadata.namespace.clone(),
        labels,
        annotations: Some(annotations),
        owner: controller_reference(endpoints),
        room: limits::ENDPOINTS_ADDRESSES,
        always: Vec::new(),
    }
}

/// The endpoints to be in slices, and how many addresses are left out.
#[derive(Debug, Default)]
pub struct Copied {
    pub groups: Groups,
    /// The number of addresses that do not parse.
    pub invalid: usize,
    /// The invalid addresses plus all beyond the first [`limits::ENDPOINTS_ADDRESSES`] with the same ports.
    pub skipped: usize,
}

pub fn copy(endpoints: &Endpoints) -> Copied {
    let mut copy = Copied::default();
    let subsets = endpoints.subsets.as_deref().unwrap_or_default();
    let groups = if subsets.iter().map(pairs).sum::<usize>() <= limits::REPACKED_PAIRS {
        repacked(subsets)
    } else {
        subsets.iter().map(as_written).collect()
    };

    for (addresses, ports) in groups {
        copy.add(&addresses, &ports);
    }
    copy
}

/// Removes the groups whose slices would hold too many copies of the parent's metadata. Returns how many.
pub(super) fn truncate(groups: &mut Groups, parent: &Parent) -> usize {
    /// About what a map entry takes beside its text.
    const ENTRY_BYTES: usize = 100;

    let entries = parent.labels.iter().chain(parent.annotations.iter().flatten());
    let bytes: usize = entries.map(|(key, value)| key.len() + value.len() + ENTRY_BYTES).sum();
    let most = (limits::MIRRORED_METADATA_BYTES / bytes.max(1)).clamp(1, limits::MIRRORED_GROUPS);

    let removed = groups.len().saturating_sub(most);
    for _ in 0..removed {
        groups.pop_last();
    }
    removed
}

/// Addresses with their readiness, the ready ones first, and their common ports.
type Group<'a> = (Vec<(&'a EndpointAddress, bool)>, Vec<Port>);

fn addresses(subset: &EndpointSubset) -> impl Iterator<Item = (&EndpointAddress, bool)> {
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    let waiting = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
    ready.chain(waiting)
}

fn pairs(subset: &EndpointSubset) -> usize {
    addresses(subset).count() * subset.ports.as_ref().map_or(0, Vec::len)
}

fn as_written(subset: &EndpointSubset) -> Group<'_> {
    let ports: BTreeSet<Port> = subset.ports.iter().flatten().map(ported).collect();
    (addresses(subset).collect(), ports.into_iter().collect())
}

/// The identity of an address: its IP and the uid of its target.
type Identity<'a> = (&'a str, &'a str);
/// Addresses with their readiness. One that is listed as both ready and not ready for a port is not ready.
type States<'a> = BTreeMap<Identity<'a>, bool>;

/// Groups addresses by their ports, as upstream's `RepackSubsets`. Users may spread them over several subsets, one per
/// port.
fn repacked(subsets: &[EndpointSubset]) -> Vec<Group<'_>> {
    let mut known: BTreeMap<Identity<'_>, &EndpointAddress> = BTreeMap::new();
    let mut by_port: BTreeMap<Option<Port>, States<'_>> = BTreeMap::new();
    for subset in subsets {
        let mut ports: Vec<Option<Port>> = subset.ports.iter().flatten().map(|port| Some(ported(port))).collect();
        if ports.is_empty() {
            ports.push(None); // addresses without ports are addresses, too
        }
        for (address, ready) in addresses(subset) {
            let uid = address.target_ref.as_ref().and_then(|target| target.uid.as_deref()).unwrap_or_default();
            let identity = (address.ip.as_str(), uid);
            known.entry(identity).or_insert(address);
            for port in &ports {
                let states = by_port.entry(port.clone()).or_default();
                *states.entry(identity).or_insert(true) &= ready;
            }
        }
    }
    let mut by_addresses: BTreeMap<States<'_>, Vec<Port>> = BTreeMap::new();
    for (port, states) in by_port {
        by_addresses.entry(states).or_default().extend(port);
    }
    let listed = |states: States<'_>| {
        let mut list: Vec<(&EndpointAddress, bool)> =
            states.into_iter().filter_map(|(identity, ready)| Some((*known.get(&identity)?, ready))).collect();
        list.sort_by_key(|(_, ready)| !ready);
        list
    };
    by_addresses.into_iter().map(|(states, ports)| (listed(states), ports)).collect()
}

fn ported(port: &EndpointPort) -> Port {
    Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        port: port.port,
        app_protocol: port.app_protocol.clone(),
    }
}

impl Copied {
    fn add(&mut self, addresses: &[(&EndpointAddress, bool)], ports: &[Port]) {
        let mut by_family: BTreeMap<&str, Vec<Endpoint>> = BTreeMap::new();
        let mut added = 0;
        for (address, ready) in addresses {
            if added == limits::ENDPOINTS_ADDRESSES {
                break;
            }
            let Ok(ip) = address.ip.parse::<IpAddr>() else {
                self.invalid += 1;
                continue;
            };
            let ip = ip.to_canonical();
            let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
            by_family.entry(family).or_default().push(endpoint(address, ip, *ready));
            added += 1;
        }
        self.skipped += addresses.len() - added;

        for (family, endpoints) in by_family {
            self.groups.entry((family, ports.to_vec())).or_default().extend(endpoints);
        }
    }
}

fn endpoint(address: &EndpointAddress, ip: IpAddr, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![ip.to_string()],
        conditions: Some(EndpointConditions { ready: Some(ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpointslice::plan::{Plan, plan};
    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use serde_json::{Value, json};

    fn endpoints(metadata: Value, subsets: Value) -> Endpoints {
        let mut object = json!({"metadata": {"name": "web", "namespace": "ns", "uid": "e"}, "subsets": subsets});
        for (key, value) in metadata.as_object().expect("metadata") {
            object["metadata"][key] = value.clone();
        }
        serde_json::from_value(object).expect("endpoints")
    }

    fn slices(endpoints: &Endpoints, old: &[EndpointSlice]) -> Plan {
        plan(&parent(endpoints), copy(endpoints).groups, old)
    }

    #[test]
    fn addresses_are_mirrored_with_ports_and_readiness_and_updated() {
        let subsets = json!([{"addresses": [{"ip": "10.1.2.3"}, {"ip": "fd00::1"}], "notReadyAddresses": [{"ip": "10.1.2.4"}],
            "ports": [{"name": "http", "port": 80}]}]);
        let note = json!({"labels": {"a": "b"}, "annotations": {"note": "x", NOT_COPIED[1]: "{}"}});
        let first = endpoints(note, subsets);
        let mut made = slices(&first, &[]).create;
        assert_eq!(made.iter().map(|slice| slice.address_type.as_str()).collect::<Vec<_>>(), ["IPv4", "IPv6"]);
        let ready = |slice: &EndpointSlice| {
            let list = slice.endpoints.iter().flatten();
            list.map(|endpoint| endpoint.conditions.as_ref().and_then(|found| found.ready)).collect::<Vec<_>>()
        };
        assert_eq!(ready(&made[0]), [Some(true), Some(false)]);
        let meta = &made[0].metadata;
        assert_eq!(meta.annotations, Some([("note".to_owned(), "x".to_owned())].into()));
        assert_eq!(
            meta.labels.as_ref().map(|labels| (labels["a"].as_str(), labels[SERVICE_NAME].as_str())),
            Some(("b", "web"))
        );
        for (index, slice) in made.iter_mut().enumerate() {
            slice.metadata.name = Some(format!("web-{index}"));
        }
        assert_eq!(slices(&first, &made), Plan::default());
        let next = endpoints(json!({}), json!([{"addresses": [{"ip": "10.1.2.9"}], "ports": [{"port": 81}]}]));
        let change = slices(&next, &made);
        assert_eq!((change.create.len(), change.update.len(), change.delete), (0, 1, vec!["web-1".to_owned()]));
    }

    #[test]
    fn skipped_addresses_are_counted() {
        let many: Vec<Value> = (0..1002).map(|i| json!({"ip": format!("10.0.{}.{}", i / 250, i % 250 + 1)})).collect();
        let copy = copy(&endpoints(json!({}), json!([{"addresses": many}, {"addresses": [{"ip": "10.0.0"}]}])));
        assert_eq!((copy.skipped, copy.invalid), (3, 1));
    }

    /// Facts of upstream's way to pack subsets.
    #[test]
    fn subsets_are_merged_by_address() {
        let of = |ready: &[&str], waiting: &[&str], ports: &[i32]| {
            let list = |list: &[&str]| list.iter().map(|ip| json!({ "ip": ip })).collect::<Vec<_>>();
            let ports: Vec<Value> =
                ports.iter().map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
            json!({"addresses": list(ready), "notReadyAddresses": list(waiting), "ports": ports})
        };
        let check = |subsets: Value, want: &str| {
            let copy = copy(&endpoints(json!({}), subsets));
            let shown = copy.groups.iter().map(|((_, ports), list)| {
                let ready = |one: &Endpoint| one.conditions.as_ref().and_then(|all| all.ready) == Some(true);
                let mark = |one: &Endpoint| format!("{}{}", one.addresses[0], if ready(one) { "" } else { "!" });
                let ports: Vec<String> = ports.iter().map(|port| port.port.to_string()).collect();
                format!("{}:{}", list.iter().map(mark).collect::<Vec<_>>().join(","), ports.join(","))
            });
            assert_eq!(shown.collect::<Vec<_>>().join(" "), want);
        };
        check(json!([of(&["1.1.1.1"], &[], &[1]), of(&["1.1.1.1"], &[], &[2])]), "1.1.1.1:1,2");
        check(json!([of(&["1.1.1.1"], &[], &[1]), of(&["1.1.1.2"], &[], &[1])]), "1.1.1.1,1.1.1.2:1");
        check(json!([of(&["1.1.1.1"], &[], &[1]), of(&[], &["1.1.1.1"], &[1])]), "1.1.1.1!:1");
        check(json!([of(&["1.1.1.1"], &[], &[1]), of(&[], &["1.1.1.1"], &[2])]), "1.1.1.1:1 1.1.1.1!:2");
        check(
            json!([of(&["1.1.1.1", "1.1.1.2"], &[], &[1]), of(&["1.1.1.2"], &[], &[2])]),
            "1.1.1.1,1.1.1.2:1 1.1.1.2:2",
        );
        check(json!([of(&["::ffff:1.1.1.1"], &[], &[])]), "1.1.1.1:");
    }

    #[test]
    fn leader_election_and_skip_mirror_endpoints_are_not_mirrored() {
        let wanted = |metadata: Value| is_wanted(&endpoints(metadata, json!([])));
        assert!(wanted(json!({})));
        assert!(!wanted(json!({"labels": {SKIP: "true"}})));
        assert!(!wanted(json!({"annotations": {ELECTION: "{}"}})));
    }

    #[test]
    fn mirroring_keeps_hostname_node_target_ref_port_name_and_protocol() {
        let address = json!({"ip": "10.1.2.3", "hostname": "db", "nodeName": "w1", "targetRef": {"name": "p"}});
        let port = json!({"name": "dns", "port": 53, "protocol": "UDP", "appProtocol": "example.com/dns"});
        let made = slices(&endpoints(json!({}), json!([{"addresses": [address], "ports": [port]}])), &[]).create;
        let slice = serde_json::to_value(&made[0]).expect("JSON");
        assert_eq!((&slice["ports"][0], &slice["endpoints"][0]["addresses"][0]), (&port, &address["ip"]));
        for field in ["hostname", "nodeName", "targetRef"] {
            assert_eq!(slice["endpoints"][0][field], address[field], "{field}");
        }
    }

    #[test]
    fn subsets_with_too_many_pairs_are_not_merged() {
        let port_counts = |count: usize| {
            let addresses: Vec<Value> = (0..1000).map(|n| json!({"ip": format!("fd00::{n}")})).collect();
            let subset = |first: usize| {
                let ports: Vec<Value> = (first..first + count).map(|port| json!({"port": port})).collect();
                json!({"addresses": addresses, "ports": ports})
            };
            let copied = copy(&endpoints(json!({}), json!([subset(1), subset(30_000)])));
            assert!(copied.groups.values().all(|endpoints| endpoints.len() == 1000));
            copied.groups.keys().map(|(_, ports)| ports.len()).collect::<Vec<_>>()
        };

        assert_eq!(port_counts(2), [4]);
        assert_eq!(port_counts(20_000), [20_000, 20_000]);
    }

    #[test]
    fn large_metadata_is_copied_into_few_slices() {
        let subset = |port: usize| json!({"addresses": [{"ip": format!("fd00::{port}")}], "ports": [{"port": port}]});
        let subsets: Vec<Value> = (1..=500).map(subset).collect();
        let removed = |annotation: String| {
            let endpoints = endpoints(json!({"annotations": {"note": annotation}}), json!(subsets));
            truncate(&mut copy(&endpoints).groups, &parent(&endpoints))
        };

        assert_eq!(removed("short".to_owned()), 0);
        assert!((400..500).contains(&removed("x".repeat(250_000))));
    }

    #[test]
    fn groups_and_metadata_stop_exactly_at_their_limits() {
        let subset = |port: usize| json!({"addresses": [{"ip": format!("fd00::{port}")}], "ports": [{"port": port}]});
        let removed = |groups: usize, metadata_bytes: usize| {
            let endpoints = endpoints(json!({}), (1..=groups).map(subset).collect());
            let mut parent = parent(&endpoints);
            // The key and the entry itself count 101 bytes.
            parent.labels = [("a".to_owned(), "x".repeat(metadata_bytes - 101))].into();
            truncate(&mut copy(&endpoints).groups, &parent)
        };

        let most = limits::MIRRORED_GROUPS;
        assert_eq!([most - 1, most, most + 1].map(|groups| removed(groups, 200)), [0, 0, 1]);
        let most = limits::MIRRORED_METADATA_BYTES / 128;
        assert_eq!([most - 1, most, most + 1].map(|bytes| removed(128, bytes)), [0, 0, 1]);
    }
}
