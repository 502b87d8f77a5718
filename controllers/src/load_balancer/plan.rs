//! Which addresses a load balancer has. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, PortStatus, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use pintle_api::family::Family;
use pintle_client::Key;
use pintle_client::addresses::{families, of_node};
use pintle_client::balancers::{ANNOUNCED, FORMER_ADDRESSES, former_addresses, is_announced, shares_address};

use super::pool::Pool;
#[doc(hidden)]
pub use crate::compat::load_balancer_plan::*;
use crate::limits;
use crate::node_lifecycle::plan::is_ready;

/// Upstream's label for nodes that are excluded from load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Condition type whose message lists the node addresses that this controller assigned. Without it, the address of a
/// node that was deleted or renumbered would look like one from another controller, and stay for ever.
const ON_NODES: &str = "pintle.io/NodeAddresses";

/// Condition type whose message lists the ports that a Service keeps while it has no address, as when its pod restarts.
const HELD_PORTS: &str = "pintle.io/HeldPorts";

/// The annotation of a Service with the addresses that it gets from the pool if they are free. A restore sets it.
const PREFERRED: &str = "pintle.io/preferred-addresses";

/// Words in the condition [`FORMER_ADDRESSES`]. A condition's message may have 32 KiB.
const FORMER_PORTS: usize = 512;

/// The nodes' addresses, which are the same for all Services.
#[derive(Debug, Default)]
pub struct NodeAddresses {
    /// The addresses of the nodes that clients can be sent to, by node name.
    pub workers: BTreeMap<String, Vec<String>>,
    /// The addresses of all nodes, including unready ones.
    pub known: BTreeSet<String>,
}

impl NodeAddresses {
    /// `servers` are addresses of the API: Services are served there only if the Node shares its address.
    pub fn of<'n>(nodes: impl IntoIterator<Item = &'n Node>, servers: &BTreeSet<String>) -> Self {
        Self::among(nodes, servers, is_ready)
    }

    /// As [`Self::of`], with another test in place of readiness.
    pub(super) fn among<'n>(
        nodes: impl IntoIterator<Item = &'n Node>,
        servers: &BTreeSet<String>,
        is_usable: fn(&Node) -> bool,
    ) -> Self {
        let mut field = Self::default();
        for node in nodes {
            let addresses = addresses(node);
            field.known.extend(addresses.iter().cloned());
            let is_excluded = node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED));
            let is_server = addresses.iter().any(|address| servers.contains(address));
            if is_usable(node) && !is_excluded && (!is_server || shares_address(node)) {
                field.workers.insert(node.metadata.name.clone().unwrap_or_default(), addresses);
            }
        }
        field
    }

    /// The addresses of the nodes that clients can be sent to. With `on`, only nodes with these names count.
    pub fn addresses(&self, on: Option<&BTreeSet<&str>>) -> Vec<String> {
        let workers = self.workers.iter().filter(|(name, _)| on.is_none_or(|on| on.contains(name.as_str())));
        workers.take(limits::BALANCER_ADDRESSES).flat_map(|(_, addresses)| addresses.clone()).collect()
    }
}

/// The addresses by which others reach a node; of several of a family the public one.
fn addresses(node: &Node) -> Vec<String> {
    let of = |family| of_node(node, "ExternalIP", family).or_else(|| of_node(node, "InternalIP", family));
    Family::ALL.into_iter().filter_map(of).map(|address| address.to_string()).collect()
}

/// True if the Service is of type LoadBalancer and has no `loadBalancerClass`.
pub fn is_ours(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    service.metadata.deletion_timestamp.is_none()
        && spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none())
}

pub fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default()
}

/// True if a Service that is no longer a LoadBalancer still has addresses or the condition from this controller.
pub fn is_left_over(service: &Service, field: &NodeAddresses) -> bool {
    let is_balancer = service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
    !is_balancer
        && (is_announced(service)
            || !recorded(service).is_empty()
            || !held(service).is_empty()
            || !former_addresses(service).is_empty()
            || (!ingress(service).is_empty() && !is_anothers(service, field)))
}

/// Port and protocol of each port.
fn ports(service: &Service) -> impl Iterator<Item = (i32, &str)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| (port.port, port.protocol.as_deref().unwrap_or("TCP")))
}

/// The ports of the nodes that the Service has been given. They are in its status, which tenants cannot write.
fn granted(service: &Service) -> BTreeSet<(i32, &str)> {
    let ports = ingress(service).iter().flat_map(|ingress| ingress.ports.iter().flatten());
    ports.map(|port| (port.port, port.protocol.as_str())).chain(held(service)).collect()
}

/// Whether the Service has been given this port of the nodes. Early releases gave it all, and listed none.
pub(super) fn has_port_of_nodes(service: &Service, port: i32, protocol: &str) -> bool {
    let has_all = !is_announced(service) && ingress(service).iter().any(|entry| entry.ports.is_none());
    has_all || granted(service).contains(&(port, protocol))
}

/// The ports in the condition [`HELD_PORTS`].
pub(super) fn held(service: &Service) -> BTreeSet<(i32, &str)> {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let words = conditions.filter(|one| one.type_ == HELD_PORTS).flat_map(|one| one.message.split_whitespace());
    let pairs = words.filter_map(|word| word.split_once('/'));
    pairs.filter_map(|(port, protocol)| Some((port.parse().ok()?, protocol))).collect()
}

/// The ports that belong in [`HELD_PORTS`] once the status has `entries`.
pub(super) fn to_hold<'s>(service: &'s Service, entries: &[LoadBalancerIngress]) -> BTreeSet<(i32, &'s str)> {
    if !entries.is_empty() || !is_ours(service) {
        return BTreeSet::new();
    }
    let granted = granted(service);
    ports(service).filter(|port| granted.contains(port)).collect()
}

/// Replaces the condition [`HELD_PORTS`]; removes it if there are no `ports`.
pub(super) fn record_held(conditions: &mut Vec<Condition>, ports: &BTreeSet<(i32, &str)>, now: Time) {
    let words: Vec<String> = ports.iter().map(|(port, protocol)| format!("{port}/{protocol}")).collect();
    set_condition(conditions, HELD_PORTS, "NoAddress", words.join(" "), now);
}

/// The message of the condition [`FORMER_ADDRESSES`], which does not depend on the order of `entries`.
pub(super) fn former_message(entries: &[LoadBalancerIngress]) -> String {
    let mut words = BTreeSet::new();
    for entry in entries {
        let Some(ip) = entry.ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok()) else { continue };
        for port in entry.ports.iter().flatten() {
            let Ok(number) = u16::try_from(port.port) else { continue };
            words.insert(format!("{}/{}", SocketAddr::new(ip, number), port.protocol));
        }
    }
    Vec::from_iter(words.into_iter().take(FORMER_PORTS)).join(" ")
}

/// Replaces the condition [`FORMER_ADDRESSES`]; removes it if there are no `entries`.
pub(super) fn record_former(conditions: &mut Vec<Condition>, entries: &[LoadBalancerIngress], now: Time) {
    set_condition(conditions, FORMER_ADDRESSES, "StillServed", former_message(entries), now);
}

/// Replaces a condition; removes it if `message` is empty.
fn set_condition(conditions: &mut Vec<Condition>, type_: &str, reason: &str, message: String, now: Time) {
    conditions.retain(|condition| condition.type_ != type_);
    if !message.is_empty() {
        conditions.push(Condition {
            type_: type_.to_owned(),
            status: "True".to_owned(),
            reason: reason.to_owned(),
            message,
            last_transition_time: now,
            observed_generation: None,
        });
    }
}

/// The status entries for a Service's addresses. Those of nodes are shared, so they list the Service's ports.
pub(super) fn entries(service: &Service, addresses: &[String], are_of_nodes: bool) -> Vec<LoadBalancerIngress> {
    let status = |(port, protocol): (i32, &str)| PortStatus { port, protocol: protocol.to_owned(), error: None };
    let entry = |ip: &String| LoadBalancerIngress {
        ip: Some(ip.clone()),
        ip_mode: Some("VIP".to_owned()),
        ports: are_of_nodes.then(|| ports(service).map(status).collect()),
        ..LoadBalancerIngress::default()
    };
    addresses.iter().map(entry).collect()
}

/// The Service that had one of these ports first, and the port. Age decides only while neither has been given the port,
/// because an old Service can be edited.
pub fn rival<'s>(service: &Service, others: impl IntoIterator<Item = &'s Service>) -> Option<(Key, String)> {
    let age = |service: &Service| {
        let created = service.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (created, service.metadata.namespace.clone(), service.metadata.name.clone())
    };
    let (own, own_granted): (BTreeSet<_>, _) = (ports(service).collect(), granted(service));
    others.into_iter().filter(|other| is_ours(other)).find_map(|other| {
        let (granted, is_older) = (granted(other), age(other) < age(service));
        let loses = |port: &(i32, &str)| match (granted.contains(port), own_granted.contains(port)) {
            (theirs, ours) if theirs == ours => is_older,
            (theirs, _) => theirs,
        };
        let (port, protocol) = ports(other).find(|port| own.contains(port) && loses(port))?;
        Some((Key::of(&other.metadata), format!("{port}/{protocol}")))
    })
}

/// The names of the nodes with pods that serve.
pub fn serving<'s>(slices: impl IntoIterator<Item = &'s EndpointSlice>) -> BTreeSet<&'s str> {
    let endpoints = slices.into_iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready =
        endpoints.filter(|one| one.conditions.as_ref().is_none_or(|conditions| conditions.ready != Some(false)));
    ready.filter_map(|one| one.node_name.as_deref()).collect()
}

/// As [`serving`], and the nodes whose pods are only a last resort: those are serving, or have a hint for their node.
pub(super) fn still_serving<'s>(slices: impl IntoIterator<Item = &'s EndpointSlice>) -> BTreeSet<&'s str> {
    let endpoints = slices.into_iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let usable = endpoints.filter(|one| {
        one.conditions.as_ref().is_none_or(|state| state.ready != Some(false) || state.serving == Some(true))
            || one.hints.as_ref().is_some_and(|hints| hints.for_nodes.is_some())
    });
    usable.filter_map(|one| one.node_name.as_deref()).collect()
}

/// The addresses that a Service has.
pub fn has(service: &Service) -> Vec<String> {
    ingress(service).iter().filter_map(|ingress| ingress.ip.clone()).collect()
}

/// True if another controller has given the Service its addresses.
pub fn is_anothers(service: &Service, field: &NodeAddresses) -> bool {
    let recorded = recorded(service);
    let is_known = |ingress: &LoadBalancerIngress| {
        ingress.ip.as_ref().is_some_and(|ip| field.known.contains(ip) || recorded.contains(&ip.as_str()))
    };
    !is_announced(service) && !ingress(service).iter().all(is_known)
}

/// The addresses in the condition [`ON_NODES`].
pub(super) fn recorded(service: &Service) -> Vec<&str> {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.filter(|one| one.type_ == ON_NODES).flat_map(|one| one.message.split_whitespace()).collect()
}

/// Replaces the condition [`ON_NODES`]; removes it if there are no `entries`.
pub(super) fn record(conditions: &mut Vec<Condition>, entries: &[LoadBalancerIngress], now: Time) {
    let addresses: Vec<&str> = entries.iter().filter_map(|entry| entry.ip.as_deref()).collect();
    set_condition(conditions, ON_NODES, "Assigned", addresses.join(" "), now);
}

/// The Service's conditions, with the one about its announced address added or removed.
pub fn conditions(service: &Service, announced: bool, now: Time) -> Vec<Condition> {
    let old = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let mut conditions: Vec<Condition> = old.filter(|condition| condition.type_ != ANNOUNCED).cloned().collect();
    if announced {
        conditions.push(Condition {
            type_: ANNOUNCED.to_owned(),
            status: "True".to_owned(),
            reason: "FromPool".to_owned(),
            message: "The workers announce this address on their network".to_owned(),
            last_transition_time: now,
            observed_generation: service.metadata.generation,
        });
    }
    conditions
}

/// Addresses that Services other than `key` have, or were `given`.
pub fn taken<'s>(
    services: impl IntoIterator<Item = &'s Service>,
    key: &Key,
    given: &BTreeMap<Key, Vec<IpAddr>>,
) -> BTreeSet<IpAddr> {
    let others = services.into_iter().filter(|service| Key::of(&service.metadata) != *key);
    let shown = others.flat_map(has).filter_map(|address| address.parse().ok());
    shown.chain(given.iter().filter(|(other, _)| *other != key).flat_map(|(_, addresses)| addresses.clone())).collect()
}

/// The addresses in the annotation [`PREFERRED`] of a Service that has none yet.
fn preferred(service: &Service) -> Vec<IpAddr> {
    let annotation = service.metadata.annotations.as_ref().and_then(|annotations| annotations.get(PREFERRED));
    let Some(list) = annotation.filter(|_| is_ours(service) && ingress(service).is_empty()) else { return Vec::new() };
    list.split(',').take(Family::ALL.len()).filter_map(|address| address.trim().parse().ok()).collect()
}

/// As [`from_pool`]. A Service without an address takes those that it prefers, and spares those that `others` do.
pub(super) fn from_pool_by_preference<'s>(
    service: &Service,
    given: &[IpAddr],
    pool: &Pool,
    taken: &BTreeSet<IpAddr>,
    others: impl IntoIterator<Item = &'s Service>,
) -> Vec<Result<IpAddr, String>> {
    if !given.is_empty() || !ingress(service).is_empty() {
        return from_pool(service, given, pool, taken);
    }

    let own = preferred(service);
    let mut avoided = taken.clone();
    avoided.extend(others.into_iter().flat_map(preferred).filter(|address| !own.contains(address)));
    let chosen = from_pool(service, &own, pool, &avoided);
    // A preference is no reservation.
    if chosen.iter().all(Result::is_ok) { chosen } else { from_pool(service, &own, pool, taken) }
}

/// Returns an address or an error message for each IP family of a Service. It takes the requested address, else the one
/// it was `given` or has, else the first free one. A `PreferDualStack` Service gets only the families that the pool
/// has.
pub fn from_pool(
    service: &Service,
    given: &[IpAddr],
    pool: &Pool,
    taken: &BTreeSet<IpAddr>,
) -> Vec<Result<IpAddr, String>> {
    let spec = service.spec.as_ref();
    let mut families = families(service);
    if spec.and_then(|spec| spec.ip_family_policy.as_deref()) == Some("PreferDualStack") && families.len() > 1 {
        families.retain(|family| pool.has(*family));
    }
    let wished = spec.and_then(|spec| spec.load_balancer_ip.as_deref()).filter(|ip| !ip.is_empty());
    let wished = match wished.map(|text| (text, text.parse().ok().filter(|address| pool.holds(*address)))) {
        Some((text, None)) => return vec![Err(format!("loadBalancerIP {text} is not in load-balancer-pool"))],
        Some((text, Some(address))) if taken.contains(&address) => {
            return vec![Err(format!("loadBalancerIP {text} is taken by another Service"))];
        }
        Some((text, Some(address))) if !families.contains(&Family::of(address)) => {
            return vec![Err(format!("loadBalancerIP {text} is of none of the Service's ipFamilies"))];
        }
        other => other.and_then(|(_, address)| address),
    };
    let shown = has(service).into_iter().filter_map(|address| address.parse().ok());
    let mut own: Vec<IpAddr> = wished.into_iter().chain(given.iter().copied()).chain(shown).collect();
    own.retain(|address| pool.holds(*address) && !taken.contains(address));
    let choose = |family| {
        let held = own.iter().copied().find(|address| Family::of(*address) == family);
        held.or_else(|| pool.free(family, taken)).ok_or_else(|| match pool.has(family) {
            true => format!("all {family} addresses of load-balancer-pool are taken"),
            false => format!("load-balancer-pool has no {family} addresses"),
        })
    };
    families.into_iter().map(choose).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn node(name: &str, ready: &str, labels: Value) -> Node {
        let address = json!({"type": "InternalIP", "address": format!("10.0.0.{}", &name[1..])});
        let node = json!({"metadata": {"name": name, "labels": labels},
            "status": {"addresses": [address], "conditions": [{"type": "Ready", "status": ready}]}});
        serde_json::from_value(node).expect("a node")
    }

    fn service(name: &str, port: i32, ingress: Value) -> Service {
        let service = json!({"metadata": {"namespace": "a", "name": name, "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"type": "LoadBalancer", "ports": [{"port": port}]}, "status": {"loadBalancer": {"ingress": ingress}}});
        serde_json::from_value(service).expect("a service")
    }

    #[test]
    fn load_balancer_has_addresses_of_ready_nodes() {
        let nodes = [
            node("w1", "True", json!({})),
            node("w2", "False", json!({})),
            node("w3", "True", json!({EXCLUDED: ""})),
            node("w4", "True", json!({})),
        ];
        let field = NodeAddresses::of(&nodes, &BTreeSet::from(["10.0.0.4".to_owned()]));
        assert_eq!(field.addresses(None), ["10.0.0.1"]);
        assert_eq!(field.addresses(Some(&BTreeSet::from(["w2"]))), [""; 0]);
        let is_anothers = |ingress: Value| super::is_anothers(&service("web", 80, ingress), &field);
        assert!(!is_anothers(json!([])));
        assert!(!is_anothers(json!([{"ip": "10.0.0.2"}])), "that worker is lost");
        let mut inside = service("web", 80, json!([{"ip": "10.0.0.1"}]));
        assert!(!is_left_over(&inside, &field));
        inside.spec.as_mut().expect("spec").type_ = Some("ClusterIP".to_owned());
        assert!(is_left_over(&inside, &field));
        assert!(is_anothers(json!([{"ip": "192.0.2.7"}])) && is_anothers(json!([{"hostname": "lb.example.com"}])));
    }

    #[test]
    fn service_with_load_balancer_class_is_ignored() {
        let mut service = service("web", 80, json!([]));
        assert!(is_ours(&service));
        service.spec.as_mut().expect("spec").load_balancer_class = Some("example.com/other".to_owned());
        assert!(!is_ours(&service));
    }

    #[test]
    fn older_service_wins_port_conflict() {
        let (first, second) = (service("a", 80, json!([])), service("b", 80, json!([])));
        assert_eq!(rival(&second, [&first, &second]), Some((Key::new("a", "a"), "80/TCP".to_owned())));
        assert_eq!(rival(&first, [&first, &second]), None);
        assert_eq!(rival(&service("c", 81, json!([])), [&first, &second]), None);
    }

    #[test]
    fn editing_older_service_does_not_steal_a_port() {
        let served = |name, port| {
            let entries = entries(&service(name, port, json!([])), &["10.0.0.1".to_owned()], true);
            service(name, port, json!(entries))
        };
        let (mut older, holder) = (served("a", 81), served("b", 80));
        older.spec.clone_from(&holder.spec);
        assert_eq!(rival(&holder, [&older, &holder]), None);
        assert_eq!(rival(&older, [&older, &holder]), Some((Key::new("a", "b"), "80/TCP".to_owned())));
    }

    #[test]
    fn each_service_keeps_its_own_address() {
        let pool = Pool::new(&["192.0.2.1-192.0.2.2".to_owned()], &[]).expect("a pool");
        let (new, old) = (service("new", 80, json!([])), service("old", 80, json!([{"ip": "192.0.2.1"}])));
        let none = BTreeMap::new();
        let of = |service: &Service, given: &BTreeMap<Key, Vec<IpAddr>>| {
            let taken = taken([&new, &old], &Key::of(&service.metadata), given);
            from_pool(service, &[], &pool, &taken).remove(0).map(|address| address.to_string())
        };
        assert_eq!(of(&old, &none), Ok("192.0.2.1".to_owned()));
        assert_eq!(of(&new, &none), Ok("192.0.2.2".to_owned()));
        let given = BTreeMap::from([(Key::new("a", "third"), vec![IpAddr::from([192, 0, 2, 2])])]);
        assert!(of(&new, &given).expect_err("full").contains("taken"));
        let wishes = |address: &str| {
            let mut service = new.clone();
            service.spec.as_mut().expect("spec").load_balancer_ip = Some(address.to_owned());
            of(&service, &none)
        };
        assert_eq!(wishes("192.0.2.2"), Ok("192.0.2.2".to_owned()));
        assert!(wishes("192.0.2.1").is_err() && wishes("192.0.2.3").is_err() && wishes("x").is_err());
    }

    #[test]
    fn preferred_address_is_taken_if_free_and_spared_while_there_is_another() {
        let pool = Pool::new(&["192.0.2.1-192.0.2.2".to_owned()], &[]).expect("a pool");
        let [first, second] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let preferring = |address: IpAddr| {
            let mut service = service("restored", 80, json!([]));
            service.metadata.annotations = Some([(PREFERRED.to_owned(), address.to_string())].into());
            service
        };
        let choose = |service: &Service, taken: &[IpAddr], others: &[Service]| {
            from_pool_by_preference(service, &[], &pool, &taken.iter().copied().collect(), others).remove(0)
        };

        assert_eq!(choose(&preferring(second), &[], &[]), Ok(second));
        assert_eq!(choose(&preferring(second), &[second], &[]), Ok(first));

        let new = service("new", 80, json!([]));
        assert_eq!(choose(&new, &[], &[preferring(first)]), Ok(second));
        assert_eq!(choose(&new, &[second], &[preferring(first)]), Ok(first));
        let holder = service("holder", 80, json!([{"ip": "192.0.2.1"}]));
        assert_eq!(choose(&holder, &[], &[preferring(first)]), Ok(first));
    }

    #[test]
    fn condition_is_added_and_removed_without_affecting_others() {
        let now = || Time(Default::default());
        let mut service = service("a", 80, json!([{"ip": "192.0.2.1"}]));
        let status = service.status.get_or_insert_default();
        status.conditions = Some(vec![Condition {
            type_: "Other".into(),
            status: "True".into(),
            reason: "R".into(),
            message: String::new(),
            last_transition_time: now(),
            observed_generation: None,
        }]);
        let announced = conditions(&service, true, now());
        assert_eq!(announced.len(), 2);
        service.status.get_or_insert_default().conditions = Some(announced);
        assert!(is_announced(&service) && !is_anothers(&service, &NodeAddresses::default()));
        assert_eq!(conditions(&service, false, now()).len(), 1);
    }

    #[test]
    fn service_gets_one_address_per_ip_family() {
        let given = |policy: &str, ranges: &str| {
            let spec = json!({"ipFamilyPolicy": policy, "ipFamilies": ["IPv6", "IPv4"]});
            let service = serde_json::from_value(json!({"metadata": {}, "spec": spec})).expect("a service");
            let pool = Pool::new(&ranges.split(' ').map(str::to_owned).collect::<Vec<_>>(), &[]).expect("a pool");
            format!("{:?}", from_pool(&service, &[], &pool, &BTreeSet::new()))
        };
        assert_eq!(given("PreferDualStack", "192.0.2.0/24 fd00::/64"), "[Ok(fd00::1), Ok(192.0.2.1)]");
        assert_eq!(given("PreferDualStack", "192.0.2.0/24"), "[Ok(192.0.2.1)]");
        assert!(given("RequireDualStack", "192.0.2.0/24").ends_with("has no IPv6 addresses\"), Ok(192.0.2.1)]"));
    }

    #[test]
    fn old_address_of_renumbered_node_is_not_treated_as_foreign() {
        let assigned = service("web", 80, json!([{"ip": "10.0.0.1"}]));
        for (address, is_foreign) in [("10.0.0.1", false), ("192.0.2.7", true)] {
            let mut service = service("web", 80, json!([{"ip": address}]));
            let conditions = service.status.get_or_insert_default().conditions.get_or_insert_default();
            record(conditions, ingress(&assigned), Time(Default::default()));
            assert_eq!(is_anothers(&service, &NodeAddresses::default()), is_foreign);
        }
    }

    #[test]
    fn service_keeps_its_ports_while_it_has_no_address() {
        let older = service("a", 80, json!([]));
        let served = service("b", 80, json!(entries(&older, &["10.0.0.1".to_owned()], true)));
        let mut holder = service("b", 80, json!([]));
        let conditions = holder.status.get_or_insert_default().conditions.get_or_insert_default();
        record_held(conditions, &to_hold(&served, &[]), Time(Default::default()));

        assert_eq!(rival(&holder, [&older, &holder]), None);
        assert_eq!(rival(&older, [&older, &holder]), Some((Key::new("a", "b"), "80/TCP".to_owned())));
        assert_eq!(to_hold(&holder, &[]), held(&holder));

        holder.spec = service("b", 81, json!([])).spec;
        assert!(to_hold(&holder, &[]).is_empty());
    }

    #[test]
    fn unready_pod_with_a_hint_for_its_node_still_serves() {
        let unready = json!({"ready": false, "serving": false});
        let slice = json!({"metadata": {}, "addressType": "IPv4", "endpoints": [
            {"addresses": ["10.244.1.2"], "nodeName": "w1", "conditions": unready, "hints": {"forNodes": [{"name": "w1"}]}},
            {"addresses": ["10.244.2.2"], "nodeName": "w2", "conditions": unready}]});
        let slice: EndpointSlice = serde_json::from_value(slice).expect("a slice");
        assert_eq!(still_serving([&slice]), BTreeSet::from(["w1"]));
    }
}
