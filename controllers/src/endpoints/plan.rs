//! The Endpoints object a Service should have. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_api::family::Family;
use pintle_client::addresses::families;

use super::select::{Backend, HEADLESS, Port, is_headless};
use super::{MANAGED_BY, MANAGER};
use crate::limits;

/// Marks Endpoints that name only some of the backends.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// Computes the Endpoints of `service`, starting from the stored object `old` if there is one.
///
/// Returns `None` if `old` is up to date.
pub fn plan(service: &Service, backends: &[Backend], old: Option<&Endpoints>) -> Option<Endpoints> {
    // Endpoints know of one family only, and have no state for a terminating pod.
    let first = families(service)[0];
    let backends = backends.iter().filter(|backend| Family::of(backend.address) == first);
    let listed: Vec<&Backend> = backends.filter(|backend| backend.ready || !backend.terminating).collect();
    let mut groups = group(service, &listed);
    let is_truncated = truncate(&mut groups);

    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    // This label is reserved: a value that a user set on the Service is not copied.
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    let mut annotations = old.and_then(|old| old.metadata.annotations.clone()).unwrap_or_default();
    annotations.remove(OVER_CAPACITY);
    if is_truncated {
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    }
    let subsets: Vec<EndpointSubset> = groups.into_iter().map(subset).collect();
    let metadata = ObjectMeta {
        name: service.metadata.name.clone(),
        namespace: service.metadata.namespace.clone(),
        labels: Some(labels),
        annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
        ..old.map(|old| old.metadata.clone()).unwrap_or_default()
    };
    let wanted = Endpoints { metadata, subsets: Some(subsets).filter(|subsets| !subsets.is_empty()) };
    let same = old.is_some_and(|old| {
        old.subsets.as_deref().unwrap_or_default() == wanted.subsets.as_deref().unwrap_or_default()
            && old.metadata.labels.clone().unwrap_or_default() == wanted.metadata.labels.clone().unwrap_or_default()
            && old.metadata.annotations == wanted.metadata.annotations
    });
    (!same).then_some(wanted)
}

/// The contents of one subset.
struct Group<'a> {
    ports: Vec<Port>,
    ready: Vec<&'a Backend>,
    not_ready: Vec<&'a Backend>,
}

/// Groups the ports that have the same backends, as upstream's `RepackSubsets`. A pod that has none of the Service's
/// ports is in no group.
fn group<'a>(service: &Service, backends: &[&'a Backend]) -> Vec<Group<'a>> {
    let mut by_port: BTreeMap<&Port, Vec<usize>> = BTreeMap::new();
    for (at, backend) in backends.iter().enumerate() {
        for port in &backend.ports {
            by_port.entry(port).or_default().push(at);
        }
    }

    let mut by_members: BTreeMap<Vec<usize>, Vec<Port>> = BTreeMap::new();
    for (port, members) in by_port {
        by_members.entry(members).or_default().push(port.clone());
    }
    if service.spec.as_ref().and_then(|spec| spec.ports.as_ref()).is_none_or(Vec::is_empty) {
        by_members.insert((0..backends.len()).collect(), Vec::new());
    }

    let mut groups = Vec::new();
    for (members, ports) in by_members {
        let (ready, not_ready) = members.into_iter().map(|at| backends[at]).partition(|backend| backend.ready);
        groups.push(Group { ports, ready, not_ready });
    }
    groups
}

/// Removes the addresses beyond the limit, unready ones first, and the groups without any. True if there were too many.
fn truncate(groups: &mut Vec<Group<'_>>) -> bool {
    let most = limits::ENDPOINTS_ADDRESSES;
    let ready = shorten(groups.iter_mut().map(|group| &mut group.ready).collect(), most);
    let not_ready = shorten(groups.iter_mut().map(|group| &mut group.not_ready).collect(), most.saturating_sub(ready));
    groups.retain(|group| !group.ready.is_empty() || !group.not_ready.is_empty());
    ready + not_ready > most
}

/// Shortens `lists` in proportion, to `most` entries in all. Returns how many they had.
fn shorten(lists: Vec<&mut Vec<&Backend>>, most: usize) -> usize {
    let total: usize = lists.iter().map(|list| list.len()).sum();
    if total > most {
        let mut left = most;
        for list in lists {
            let kept = (list.len() * most).div_ceil(total).min(left);
            list.truncate(kept);
            left -= kept;
        }
    }
    total
}

fn subset(group: Group<'_>) -> EndpointSubset {
    EndpointSubset {
        addresses: addresses(&group.ready),
        not_ready_addresses: addresses(&group.not_ready),
        ports: Some(group.ports.into_iter().map(port).collect::<Vec<_>>()).filter(|list| !list.is_empty()),
    }
}

fn addresses(backends: &[&Backend]) -> Option<Vec<EndpointAddress>> {
    let addresses = backends.iter().map(|backend| EndpointAddress {
        ip: backend.address.to_string(),
        node_name: backend.node.clone(),
        hostname: backend.hostname.clone(),
        target_ref: Some(backend.target.clone()),
    });
    (!backends.is_empty()).then(|| addresses.collect())
}

fn port(port: Port) -> EndpointPort {
    EndpointPort {
        name: Some(port.name).filter(|name| !name.is_empty()),
        port: port.port,
        protocol: Some(port.protocol),
        app_protocol: port.app_protocol,
    }
}

#[cfg(test)]
mod tests {
    use super::super::select::backends_of;
    use super::super::select::testing::{pod, service};
    use super::*;
    use serde_json::json;

    #[test]
    fn ready_and_not_ready_addresses_are_separated_idempotently() {
        let service = service(json!([{"name": "http", "port": 80, "targetPort": "http"}]));
        let found = backends_of(&service, &[pod("a", "10.0.0.1", true), pod("b", "10.0.0.2", false)]);
        let made = plan(&service, &found, None).expect("must be made");
        let subsets = made.subsets.clone().expect("subsets");
        assert_eq!(subsets.len(), 1);
        assert_eq!(subsets[0].addresses.as_ref().expect("ready")[0].ip, "10.0.0.1");
        assert_eq!(subsets[0].not_ready_addresses.as_ref().expect("waiting")[0].ip, "10.0.0.2");
        assert_eq!(subsets[0].ports.as_ref().expect("ports")[0].port, 8080);
        assert_eq!(plan(&service, &found, Some(&made)), None);
    }

    #[test]
    fn service_without_backends_gets_endpoints_without_subsets() {
        let service = service(json!([{"port": 80}]));
        assert_eq!(plan(&service, &[], None).expect("made").subsets, None);
    }

    #[test]
    fn pod_without_named_target_port_is_omitted() {
        let service = service(json!([{"port": 80, "targetPort": "metrics"}]));
        let found = backends_of(&service, &[pod("a", "10.0.0.1", true)]);
        assert_eq!((found.len(), plan(&service, &found, None).expect("made").subsets), (1, None));
    }

    #[test]
    fn headless_label_follows_cluster_ip_not_service_label() {
        let label = |address: &str| {
            let mut service = service(json!([{"port": 80}]));
            service.metadata.labels.get_or_insert_default().insert(HEADLESS.to_owned(), "x".to_owned());
            service.spec.as_mut().expect("spec").cluster_ip = Some(address.to_owned());
            plan(&service, &[], None).expect("made").metadata.labels.expect("labels").get(HEADLESS).cloned()
        };
        assert_eq!(["10.96.0.9", "None"].map(label), [None, Some(String::new())]);
    }

    #[test]
    fn endpoints_over_capacity_are_truncated_and_annotated() {
        let service = service(json!([{"port": 80}]));
        let pods: Vec<_> =
            (0..1100).map(|i| pod(&format!("p{i}"), &format!("10.1.{}.{}", i / 250, i % 250 + 1), true)).collect();
        let made = plan(&service, &backends_of(&service, &pods), None).expect("made");
        assert_eq!(made.subsets.expect("subsets")[0].addresses.as_ref().map(Vec::len), Some(1000));
        assert_eq!(made.metadata.annotations.expect("marked")[OVER_CAPACITY], "truncated");
    }

    #[test]
    fn unready_and_terminating_pods_do_not_displace_ready_ones() {
        let service = service(json!([{"port": 80}]));
        let pods: Vec<_> = (0..1100).map(|i| pod("p", &format!("10.1.{}.{}", i / 250, i % 250), i >= 500)).collect();
        let mut found = backends_of(&service, &pods);
        let subset = plan(&service, &found, None).and_then(|made| made.subsets?.pop()).expect("a subset");
        assert_eq!(subset.addresses.as_ref().map(Vec::len), Some(600));
        assert_eq!(subset.not_ready_addresses.as_ref().map(Vec::len), Some(400));

        found.iter_mut().for_each(|backend| backend.terminating = !backend.ready);
        assert_eq!(plan(&service, &found, None).expect("made").metadata.annotations, None);
    }

    #[test]
    fn each_port_is_in_one_subset() {
        let service = service(json!([{"name": "a", "port": 80}, {"name": "b", "port": 81}]));
        let mut found = backends_of(&service, &[pod("a", "10.0.0.1", true), pod("b", "10.0.0.2", true)]);
        found[1].ports.pop();
        let groups = group(&service, &[&found[0], &found[1]]);
        let sizes: Vec<_> = groups.iter().map(|group| (group.ports.len(), group.ready.len())).collect();
        assert_eq!(sizes, [(1, 1), (1, 2)]);
    }

    #[test]
    fn addresses_stop_exactly_at_their_limit() {
        let service = service(json!([{"port": 80}]));
        let most = limits::ENDPOINTS_ADDRESSES;
        for size in most - 1..=most + 1 {
            let pods: Vec<_> = (0..size).map(|i| pod("p", &format!("10.1.{}.{}", i / 250, i % 250), true)).collect();
            let made = plan(&service, &backends_of(&service, &pods), None).expect("made");
            assert_eq!(made.subsets.expect("subsets")[0].addresses.as_ref().map(Vec::len), Some(size.min(most)));
            assert_eq!(made.metadata.annotations.unwrap_or_default().contains_key(OVER_CAPACITY), size > most);
        }
    }
}
