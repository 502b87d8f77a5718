//! The EndpointSlices that a Service or hand-made Endpoints should have, changing as few of the existing ones as
//! possible. Pure.
//!
//! Invariant: an endpoint is in one slice per list of ports and address family; a slice holds no more than its parent
//! allows; slices that are right are not touched; a slice that is not needed any more becomes one that is.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pintle_api::family::Family;
use pintle_api::node_agent;
use pintle_client::addresses::families;
use pintle_client::object::controller_reference;

pub use crate::endpoints::select::HEADLESS;
use crate::endpoints::select::{Backend, Port, is_headless};
use crate::limits;

pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
pub const MANAGED_BY: &str = node_agent::SLICE_MANAGED_BY;
pub const MANAGER: &str = node_agent::SLICE_CONTROLLER;

/// The writes to make, in this order.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub create: Vec<EndpointSlice>,
    pub update: Vec<EndpointSlice>,
    /// Names of slices that are no longer needed.
    pub delete: Vec<String>,
}

/// The object that slices are made for, and the metadata that they share.
#[derive(Debug)]
pub struct Parent {
    pub name: String,
    pub namespace: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// `None` leaves the annotations of slices alone.
    pub annotations: Option<BTreeMap<String, String>>,
    pub owner: OwnerReference,
    /// Endpoints in one slice at most.
    pub room: usize,
    /// Address families of which there is a slice even without endpoints.
    pub always: Vec<&'static str>,
}

/// Endpoints by address family and ports.
pub type Groups = BTreeMap<(&'static str, Vec<Port>), Vec<Endpoint>>;

impl Parent {
    pub fn service(service: &Service) -> Self {
        let name = service.metadata.name.clone().unwrap_or_default();
        let mut labels = service.metadata.labels.clone().unwrap_or_default();
        // This label is reserved: a value that a user set on the Service is not copied.
        labels.remove(HEADLESS);
        if is_headless(service) {
            labels.insert(HEADLESS.to_owned(), String::new());
        }
        labels.insert(SERVICE_NAME.to_owned(), name.clone());
        labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
        Self {
            name,
            namespace: service.metadata.namespace.clone(),
            labels,
            annotations: None,
            owner: controller_reference(service),
            room: limits::SLICE_ENDPOINTS,
            always: families(service).into_iter().map(Family::name).collect(),
        }
    }

    fn owns(&self, slice: &EndpointSlice) -> bool {
        slice.metadata.owner_references.iter().flatten().any(|owner| owner.uid == self.owner.uid)
    }

    /// True if the slice looks as it should, but for its endpoints.
    fn agrees(&self, slice: &EndpointSlice) -> bool {
        let none = BTreeMap::new();
        slice.metadata.labels.as_ref().unwrap_or(&none) == &self.labels
            && self.annotations.as_ref().is_none_or(|own| slice.metadata.annotations.as_ref().unwrap_or(&none) == own)
    }

    /// `old` with these ports and endpoints.
    fn update(&self, old: &EndpointSlice, ports: &[Port], endpoints: Vec<Endpoint>) -> EndpointSlice {
        let mut slice = old.clone();
        slice.metadata.labels = Some(self.labels.clone());
        if let Some(annotations) = &self.annotations {
            slice.metadata.annotations = Some(annotations.clone()).filter(|annotations| !annotations.is_empty());
        }
        slice.ports = Some(ports.iter().map(port).collect());
        slice.endpoints = Some(endpoints);
        slice
    }

    fn create(&self, family: &str, ports: &[Port], endpoints: Vec<Endpoint>) -> EndpointSlice {
        let metadata = ObjectMeta {
            generate_name: Some(format!("{}-", self.name)),
            namespace: self.namespace.clone(),
            owner_references: Some(vec![self.owner.clone()]),
            ..ObjectMeta::default()
        };
        let blank = EndpointSlice { metadata, address_type: family.to_owned(), endpoints: None, ports: None };
        self.update(&blank, ports, endpoints)
    }
}

/// The endpoints of a Service.
pub fn groups(backends: &[Backend]) -> Groups {
    let mut groups = Groups::new();
    for backend in backends {
        let family = Family::of(backend.address).name();
        groups.entry((family, backend.ports.clone())).or_default().push(endpoint(backend));
    }
    groups
}

/// Sets the zone of each endpoint, and the topology hints of ready ones according to the Service's
/// `trafficDistribution`.
pub fn locate(groups: &mut Groups, service: &Service, zone_of: impl Fn(&str) -> Option<String>) {
    let wish = service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref());
    let (by_zone, by_node) = match wish {
        Some("PreferSameNode") => (true, true),
        Some("PreferSameZone" | "PreferClose") => (true, false),
        _ => (false, false),
    };
    for endpoint in groups.values_mut().flatten() {
        endpoint.zone = endpoint.node_name.as_deref().and_then(&zone_of);
        let is_ready = endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true);
        let (zone, node) = (&endpoint.zone, &endpoint.node_name);
        let hints = EndpointHints {
            for_zones: zone.clone().filter(|_| by_zone).map(|name| vec![ForZone { name }]),
            for_nodes: node.clone().filter(|_| by_node).map(|name| vec![ForNode { name }]),
        };
        endpoint.hints = Some(hints).filter(|hints| is_ready && *hints != EndpointHints::default());
    }
}

/// Plans the writes that turn `old`, the slices of one manager and name, into the desired slices.
pub fn plan(parent: &Parent, groups: Groups, old: &[EndpointSlice]) -> Plan {
    let mut plan = Plan::default();
    // Ignore terminating slices, and delete those of an earlier parent with the same name.
    let there = old.iter().filter(|slice| slice.metadata.deletion_timestamp.is_none());
    let (mut unused, foreign): (Vec<_>, Vec<_>) = there.partition(|slice| parent.owns(slice));
    let mut kept: BTreeMap<&str, usize> = BTreeMap::new();
    for ((family, ports), endpoints) in groups {
        let (own, others) = unused.into_iter().partition(|slice| fits(slice, family, &ports));
        unused = others;
        *kept.entry(family).or_default() += distribute(parent, family, &ports, endpoints, own, &mut plan, &mut unused);
    }
    for family in &parent.always {
        if kept.get(family).is_none_or(|kept| *kept == 0) {
            plan.create.push(parent.create(family, &[], Vec::new()));
        }
    }
    reuse(parent, &mut plan, &mut unused);
    plan.delete.extend(unused.into_iter().chain(foreign).filter_map(|slice| slice.metadata.name.clone()));
    plan
}

/// As [`plan`], for a parent that a finalizer holds. Its slices still carry traffic, so they are kept up to date. The
/// garbage collector may be deleting or orphaning them, so none is created, and orphans are left alone.
pub(crate) fn plan_terminating(parent: &Parent, groups: Groups, mut old: Vec<EndpointSlice>) -> Plan {
    old.retain(|slice| parent.owns(slice));
    Plan { create: Vec::new(), ..plan(parent, groups, &old) }
}

/// Turns creations into updates of unused slices, so that a Service is never left without slices.
fn reuse(parent: &Parent, plan: &mut Plan, unused: &mut Vec<&EndpointSlice>) {
    for wanted in std::mem::take(&mut plan.create) {
        let Some(at) = unused.iter().position(|slice| slice.address_type == wanted.address_type) else {
            plan.create.push(wanted);
            continue;
        };
        let old = unused.remove(at);
        let slice =
            EndpointSlice { ports: wanted.ports, endpoints: wanted.endpoints, ..parent.update(old, &[], Vec::new()) };
        let same = endpoints_of(old) == endpoints_of(&slice)
            && old.ports.as_deref().unwrap_or_default() == slice.ports.as_deref().unwrap_or_default();
        if !same || !parent.agrees(old) {
            plan.update.push(slice);
        }
    }
}

/// Distributes the endpoints of one group: each stays where it is, new ones fill slices that change anyway, then new
/// slices.
///
/// Returns how many slices the group has then. Slices without endpoints go to `unused`.
fn distribute<'a>(
    parent: &Parent,
    family: &str,
    ports: &[Port],
    endpoints: Vec<Endpoint>,
    old: Vec<&'a EndpointSlice>,
    plan: &mut Plan,
    unused: &mut Vec<&'a EndpointSlice>,
) -> usize {
    let mut wanted: BTreeMap<String, Endpoint> =
        endpoints.into_iter().map(|endpoint| (identity(&endpoint), endpoint)).collect();
    let mut kept: Vec<(&EndpointSlice, Vec<Endpoint>)> = Vec::new();
    for slice in old {
        let mut seen = BTreeSet::new();
        let stay = endpoints_of(slice).iter().map(identity).filter(|id| seen.insert(id.clone()));
        let stay: Vec<Endpoint> = stay.filter_map(|id| wanted.remove(&id)).collect();
        kept.push((slice, stay));
    }
    let mut new: Vec<Endpoint> = wanted.into_values().collect();
    // Fill what changes anyway first, then what has room, so that few objects are written.
    kept.sort_by_key(|(slice, stay)| *stay == endpoints_of(slice));
    for (slice, stay) in &mut kept {
        let changed = *stay != endpoints_of(slice);
        let free = parent.room.saturating_sub(stay.len());
        if !new.is_empty() && free > 0 && (changed || new.len() <= free) {
            stay.extend(new.drain(..free.min(new.len())));
        }
    }
    let mut count = 0;
    for (slice, endpoints) in kept {
        if endpoints.is_empty() {
            unused.push(slice);
            continue;
        }
        count += 1;
        if endpoints != endpoints_of(slice) || !parent.agrees(slice) {
            plan.update.push(parent.update(slice, ports, endpoints));
        }
    }
    let chunks = new.chunks(parent.room).map(|chunk| parent.create(family, ports, chunk.to_vec()));
    let before = plan.create.len();
    plan.create.extend(chunks);
    count + plan.create.len() - before
}

fn fits(slice: &EndpointSlice, family: &str, ports: &[Port]) -> bool {
    slice.address_type == family
        && slice.ports.as_deref().unwrap_or_default().iter().map(ported).eq(ports.iter().cloned())
}

fn endpoints_of(slice: &EndpointSlice) -> &[Endpoint] {
    slice.endpoints.as_deref().unwrap_or_default()
}

fn ported(port: &EndpointPort) -> Port {
    Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        port: port.port.unwrap_or(0),
        app_protocol: port.app_protocol.clone(),
    }
}

fn port(port: &Port) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()),
        protocol: Some(port.protocol.clone()),
        port: Some(port.port),
        app_protocol: port.app_protocol.clone(),
    }
}

fn endpoint(backend: &Backend) -> Endpoint {
    Endpoint {
        addresses: vec![backend.address.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(backend.ready),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: backend.hostname.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.target.clone()),
        ..Endpoint::default()
    }
}

/// The identity of an endpoint, which does not change with its conditions.
fn identity(endpoint: &Endpoint) -> String {
    let uid = endpoint.target_ref.as_ref().and_then(|target| target.uid.as_deref()).unwrap_or_default();
    format!("{}/{uid}", endpoint.addresses.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoints::select::backends_of;
    use crate::endpoints::select::testing::{pod, service};
    use pintle_rules::pod_view::PodView;
    use serde_json::json;

    fn slices_for(service: &Service, pods: &[PodView], old: &[EndpointSlice]) -> Plan {
        plan(&Parent::service(service), groups(&backends_of(service, pods)), old)
    }

    /// The slices that the API would hold after a first plan.
    fn named(mut plan: Plan) -> Vec<EndpointSlice> {
        for (index, slice) in plan.create.iter_mut().enumerate() {
            slice.metadata.name = Some(format!("web-{index}"));
        }
        plan.create
    }

    #[test]
    fn up_to_date_slices_are_not_written() {
        let service = service(json!([{"name": "http", "port": 80, "targetPort": "http"}]));
        let pods = [pod("a", "10.0.0.1", true), pod("b", "10.0.0.2", false)];
        let slices = named(slices_for(&service, &pods, &[]));
        assert_eq!(slices.len(), 1);
        assert_eq!(endpoints_of(&slices[0]).len(), 2);
        assert_eq!(slices_for(&service, &pods, &slices), Plan::default());
    }

    #[test]
    fn pod_readiness_change_updates_only_its_slice() {
        let service = service(json!([{"name": "http", "port": 80}]));
        let mut pods: Vec<_> = (0..150).map(|i| pod(&format!("p{i}"), &format!("10.0.0.{}", i + 1), true)).collect();
        let slices = named(slices_for(&service, &pods, &[]));
        assert_eq!(slices.iter().map(|slice| endpoints_of(slice).len()).collect::<Vec<_>>(), [100, 50]);
        pods[3] = pod("p3", "10.0.0.4", false);
        let change = slices_for(&service, &pods, &slices);
        assert_eq!((change.create.len(), change.update.len(), change.delete.len()), (0, 1, 0));
    }

    #[test]
    fn service_without_pods_has_placeholder_slice_that_is_reused() {
        let service = service(json!([{"name": "http", "port": 80}]));
        let empty = named(slices_for(&service, &[], &[]));
        assert_eq!((empty.len(), endpoints_of(&empty[0]).len(), empty[0].address_type.as_str()), (1, 0, "IPv4"));
        assert_eq!(slices_for(&service, &[], &empty), Plan::default(), "it stays");
        let pods = [pod("a", "10.0.0.1", true)];
        let first = slices_for(&service, &pods, &empty);
        assert_eq!((first.create.len(), first.update.len(), first.delete.len()), (0, 1, 0));
        assert_eq!(first.update[0].metadata.name.as_deref(), Some("web-0"));
        let last = slices_for(&service, &[], &first.update);
        assert_eq!((last.create.len(), last.delete.len(), endpoints_of(&last.update[0]).len()), (0, 0, 0));
        assert_eq!(slices_for(&service, &[], &last.update), Plan::default());
    }

    #[test]
    fn traffic_distribution_sets_topology_hints() {
        let hints = |wish: Option<&str>, zone: Option<&str>, ready: bool| {
            let mut service = service(json!([{"port": 80}]));
            service.spec.as_mut().expect("spec").traffic_distribution = wish.map(str::to_owned);
            let mut groups = groups(&backends_of(&service, &[pod("a", "10.0.0.1", ready)]));
            locate(&mut groups, &service, |node| {
                assert!(!node.is_empty());
                zone.map(str::to_owned)
            });
            let endpoint = groups.into_values().flatten().next().expect("an endpoint");
            assert_eq!(endpoint.zone.as_deref(), zone);
            let hints = endpoint.hints?;
            Some((hints.for_zones.map_or(0, |all| all.len()), hints.for_nodes.map_or(0, |all| all.len())))
        };
        for (wish, zone, ready, expected) in [
            (None, Some("z"), true, None),
            (Some("PreferClose"), Some("z"), true, Some((1, 0))),
            (Some("PreferSameZone"), Some("z"), false, None),
            (Some("PreferSameZone"), None, true, None),
            (Some("PreferSameNode"), Some("z"), true, Some((1, 1))),
            (Some("PreferSameNode"), None, true, Some((0, 1))),
        ] {
            assert_eq!(hints(wish, zone, ready), expected, "{wish:?} {zone:?} {ready}");
        }
    }

    #[test]
    fn slices_of_previous_service_with_same_name_are_not_adopted() {
        let service = service(json!([{"port": 80}]));
        let mut old = named(slices_for(&service, &[], &[]));
        old[0].metadata.owner_references.as_mut().expect("owner")[0].uid = "earlier".to_owned();
        let change = slices_for(&service, &[], &old);
        assert_eq!((change.create.len(), change.delete), (1, vec!["web-0".to_owned()]));
    }

    #[test]
    fn slices_inherit_service_labels_except_reserved_ones() {
        let headless = |address: &str| {
            let mut service = service(json!([{"port": 80}]));
            service.metadata.labels.get_or_insert_default().insert(HEADLESS.to_owned(), "x".to_owned());
            service.spec.as_mut().expect("spec").cluster_ip = Some(address.to_owned());
            let labels = Parent::service(&service).labels;
            assert_eq!((labels["app"].as_str(), labels[SERVICE_NAME].as_str()), ("web", "web"));
            labels.get(HEADLESS).cloned()
        };
        assert_eq!(["10.96.0.9", "None"].map(headless), [None, Some(String::new())]);
    }

    #[test]
    fn slices_of_terminating_service_are_updated_but_not_replaced() {
        let service = service(json!([{"port": 80}]));
        let parent = Parent::service(&service);
        let mut old = named(slices_for(&service, &[pod("a", "10.0.0.1", true)], &[]));
        assert_eq!(plan_terminating(&parent, Groups::new(), old.clone()).update.len(), 1);

        old[0].metadata.owner_references = None;
        assert_eq!(plan_terminating(&parent, Groups::new(), old), Plan::default());
    }
}
