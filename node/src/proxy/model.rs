//! The proxy's desired state: the frontends of all Service ports and their endpoints. No I/O.
//!
//! Invariants: a ClusterIP leads to its own Service, whatever others list in `externalIPs`; no Service can take over an
//! address of the cluster itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use pintle_api::family::Family;
use pintle_api::node_agent::{SLICE_CONTROLLER, SLICE_MANAGED_BY};
use pintle_client::balancers::former_addresses;
use pintle_client::ingresses;

pub use super::endpoints::{Back, Protocol};
use super::endpoints::{Reachable, Slices, ready_here};
use super::host::{Claim, Conflict, Host};
use super::settings::Settings;
use crate::balancers::is_served_by_agents;
use crate::options::SHARED_DNS_PORT;

#[doc(hidden)]
pub use crate::compat::model::*;

/// Services with one of these labels are not proxied.
const NOT_OURS: [&str; 2] = ["service.kubernetes.io/service-proxy-name", HEADLESS];
const HEADLESS: &str = "service.kubernetes.io/headless";

/// The older form of `loadBalancerSourceRanges`, a comma-separated list. It applies if the field is empty.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// A frontend: the destination at which packets for a Service port arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Front {
    /// A ClusterIP, external IP or load balancer IP.
    Address(IpAddr, Protocol, u16),
    /// A node port.
    Node(Protocol, u16),
}

/// The endpoints and options of one frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortRoute {
    pub protocol: Protocol,
    pub backs: Vec<Back>,
    /// The endpoints for traffic from pods and from this node, which `externalTrafficPolicy: Local` does not restrict.
    pub inside: Option<Vec<Back>>,
    /// The session affinity timeout in seconds.
    pub affinity: Option<u32>,
    /// Whether to SNAT, so that the endpoint's replies return through this node.
    pub masquerade: bool,
    /// Whether packets are dropped instead of rejected, because the Service has endpoints but none that this node may
    /// use. A load balancer's health check then decides.
    pub drop_empty: bool,
    /// The `loadBalancerSourceRanges`; empty allows all clients.
    pub sources: Vec<IpNet>,
    /// The serving endpoints of a UDP port. Conntrack entries for any others are stale.
    pub serving: Vec<Back>,
}

/// All frontends.
pub type Model = BTreeMap<Front, PortRoute>;

/// The data for one Service's health check node port.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HealthCheck {
    pub namespace: String,
    pub name: String,
    /// The number of ready endpoints on this node.
    pub endpoints: usize,
}

/// Builds the model, skipping malformed parts of objects. The agent serves the cluster DNS address itself, unless an
/// installed DNS server is ready.
pub fn build(services: &[Arc<Service>], slices: &[Arc<EndpointSlice>], settings: &Settings) -> Model {
    build_on(&Host::default(), services, slices, settings).0
}

/// As [`build`], on a machine whose programs have ports of their own. Also returns the conflicts with those.
pub(super) fn build_on(
    host: &Host,
    services: &[Arc<Service>],
    slices: &[Arc<EndpointSlice>],
    settings: &Settings,
) -> (Model, Vec<Conflict>) {
    let mut slices = proxied(slices);
    for slice in &mut slices {
        keep_own_endpoints(slice, &settings.node_name);
    }
    let slices = Slices::of(&slices);
    let taken = ReservedAddresses::of(services, &slices, settings, host);
    let mut conflicts = Vec::new();
    let mut model = Model::new();
    for service in in_order(services) {
        #[cfg(test)]
        assert_ne!(service.metadata.generate_name.as_deref(), Some("panic"), "injected by a test");
        let extended = with_former_addresses(service);
        let service = extended.as_ref().unwrap_or(service);
        let Some(spec) = &service.spec else { continue };
        let all = spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten());
        if let Some(cluster_ip) = of_family(all, settings.family).next() {
            let slices = slices.of_family(service, settings.family);
            conflicts.extend(add(service, spec, cluster_ip, slices, &taken, settings, &mut model));
        }
    }
    let dns = settings.dns_address.parse::<IpAddr>().ok();
    model.retain(|front, route| {
        if !matches!(front, Front::Address(address, ..) if Some(*address) == dns) {
            return true;
        }
        // The address is local, so it is also the source of this node's own queries, which then need SNAT.
        route.inside = Some(route.backs.clone());
        !route.backs.is_empty()
    });

    // A resolver that listens on all addresses has the DNS port, so queries go to the agent's second port.
    for blocked in host.blocked_dns.iter().filter(|blocked| Family::of(blocked.ip()) == settings.family) {
        let agent = Back { address: blocked.ip(), port: SHARED_DNS_PORT };
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            model.entry(Front::Address(blocked.ip(), protocol, blocked.port())).or_insert(route_to(agent, protocol));
        }
    }
    (model, conflicts)
}

/// Makes a last resort of the endpoints that are not ready only because the servers had lost this node. The
/// EndpointSlice controller marks them with a hint for the node, which it gives to no other unready endpoint.
fn keep_own_endpoints(slice: &mut Arc<EndpointSlice>, node: &str) {
    let is_kept = |endpoint: &Endpoint| {
        let mut hinted = endpoint.hints.iter().flat_map(|hints| hints.for_nodes.iter().flatten());
        hinted.any(|hint| hint.name == node)
            && endpoint.conditions.as_ref().is_some_and(|state| state.ready == Some(false))
    };
    let manager = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SLICE_MANAGED_BY));
    if manager.map(String::as_str) != Some(SLICE_CONTROLLER) || !slice.endpoints.iter().flatten().any(is_kept) {
        return;
    }

    for endpoint in Arc::make_mut(slice).endpoints.iter_mut().flatten() {
        if is_kept(endpoint) {
            let state = endpoint.conditions.get_or_insert_default();
            state.serving = Some(true);
            state.terminating = Some(true);
        }
    }
}

/// Returns a copy whose status also lists the Service's [`former_addresses`]; `None` if it has none.
fn with_former_addresses(service: &Service) -> Option<Service> {
    let former = former_addresses(service);
    if former.is_empty() || service.spec.as_ref()?.type_.as_deref() != Some("LoadBalancer") {
        return None;
    }

    let mut extended = service.clone();
    let listed = extended.status.as_mut()?.load_balancer.get_or_insert_default().ingress.get_or_insert_default();
    // The entries of nodes have ports. Another controller that takes a Service over leaves the condition behind.
    if listed.iter().any(|entry| entry.ports.is_none()) {
        return None;
    }
    listed.extend(former);
    Some(extended)
}

fn of_family<'a>(texts: impl Iterator<Item = &'a String>, family: Family) -> impl Iterator<Item = IpAddr> {
    texts.filter_map(|text| text.parse().ok()).filter(move |address| Family::of(*address) == family)
}

/// Returns the health checks by node port.
pub fn health_checks(
    services: &[Arc<Service>],
    slices: &[Arc<EndpointSlice>],
    node: &str,
) -> BTreeMap<u16, HealthCheck> {
    let wanted = |service: &&Service| {
        let spec = service.spec.as_ref();
        spec.is_some_and(|spec| {
            spec.type_.as_deref() == Some("LoadBalancer") && is_local(&spec.external_traffic_policy)
        })
    };
    let slices = proxied(slices);
    let slices = Slices::of(&slices);
    let check = |service: &Service| {
        let port = service.spec.as_ref()?.health_check_node_port.and_then(|port| u16::try_from(port).ok())?;
        let check = HealthCheck {
            namespace: service.metadata.namespace.clone()?,
            name: service.metadata.name.clone()?,
            endpoints: ready_here(slices.behind(service), node),
        };
        (port > 0).then_some((port, check))
    };
    in_order(services).into_iter().filter(wanted).filter_map(check).collect()
}

/// Like kube-proxy, leaves out the slices that are labelled as headless, whatever their Service says. Also
/// leaves out other agents as DNS servers.
fn proxied(slices: &[Arc<EndpointSlice>]) -> Vec<Arc<EndpointSlice>> {
    let is_headless =
        |slice: &EndpointSlice| slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(HEADLESS));
    slices.iter().filter(|slice| !is_headless(slice) && !pintle_dataplane::dns::is_of_agents(slice)).cloned().collect()
}

/// Returns the Services to proxy, oldest first, because the older one wins a conflict.
fn in_order(services: &[Arc<Service>]) -> Vec<&Service> {
    let is_ours = |service: &&Service| {
        let labels = service.metadata.labels.as_ref();
        let external = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("ExternalName");
        !external && !NOT_OURS.iter().any(|label| labels.is_some_and(|labels| labels.contains_key(*label)))
    };
    let mut ours: Vec<&Service> = services.iter().map(|service| &**service).filter(is_ours).collect();
    let age = |service: &Service| service.metadata.creation_timestamp.as_ref().map(|time| time.0);
    ours.sort_by_key(|service| (age(service), &service.metadata.namespace, &service.metadata.name));
    ours
}

fn is_local(policy: &Option<String>) -> bool {
    policy.as_deref() == Some("Local")
}

/// Addresses that Services may not take over.
struct ReservedAddresses<'a> {
    /// The Service, cluster and pod CIDRs.
    ranges: Vec<IpNet>,
    cluster_ips: BTreeSet<IpAddr>,
    /// The endpoints of the API server.
    api: BTreeSet<IpAddr>,
    settings: &'a Settings,
    host: &'a Host,
}

impl<'a> ReservedAddresses<'a> {
    fn of(services: &[Arc<Service>], slices: &Slices<'_>, settings: &'a Settings, host: &'a Host) -> Self {
        let texts = [&settings.service_cidr, &settings.cluster_cidr, &settings.pod_cidr];
        let dns = settings.dns_address.parse::<IpAddr>().ok();
        let specs = services.iter().filter_map(|service| service.spec.as_ref());
        let cluster_ips = specs.flat_map(|spec| spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten()));
        let api = slices.named("default", "kubernetes").iter().flat_map(|slice| slice.endpoints.iter().flatten());
        Self {
            ranges: texts.into_iter().filter_map(|text| text.parse().ok()).collect(),
            cluster_ips: cluster_ips.filter_map(|ip| ip.parse().ok()).chain(dns).collect(),
            api: api.flat_map(|endpoint| &endpoint.addresses).filter_map(|ip| ip.parse().ok()).collect(),
            settings,
            host,
        }
    }

    fn by_cluster(&self, address: &IpAddr) -> bool {
        self.cluster_ips.contains(address) || self.ranges.iter().any(|range| range.contains(address))
    }

    fn by_node(&self, address: &IpAddr) -> bool {
        self.by_this_node(address) || self.settings.nodes.contains(address)
    }

    fn by_this_node(&self, address: &IpAddr) -> bool {
        self.settings.node_ip.as_ref() == Some(address) || self.host.node_addresses.contains(address)
    }

    fn is_on_server(&self) -> bool {
        let mut servers = self.api.iter().chain(&self.settings.servers);
        servers.any(|server| self.by_this_node(server) || self.host.local_addresses.contains(server))
    }

    fn by_server(&self, address: &IpAddr) -> bool {
        self.api.contains(address) || self.settings.servers.contains(address)
    }

    /// Anyone who can write Services chooses `externalIPs`, so node addresses are barred too.
    fn bars_external_ip(&self, address: &IpAddr) -> bool {
        self.by_node(address) || self.by_cluster(address) || self.by_server(address)
    }

    /// A load balancer controller chooses these, and some use node addresses, so those are allowed.
    fn bars_ingress(&self, address: &IpAddr) -> bool {
        if self.by_this_node(address) {
            return self.by_cluster(address) || (self.by_server(address) && !self.host.is_shared());
        }
        self.by_cluster(address) || self.by_server(address)
    }
}

fn add(
    service: &Service,
    spec: &ServiceSpec,
    cluster_ip: IpAddr,
    slices: &[&EndpointSlice],
    taken: &ReservedAddresses<'_>,
    settings: &Settings,
    model: &mut Model,
) -> Vec<Conflict> {
    let is_of_agents = is_served_by_agents(service);
    let mut conflicts = if is_of_agents { taken.host.ingress_conflicts(service) } else { Vec::new() };
    let affinity = affinity(spec);
    let external = of_family(spec.external_ips.iter().flatten(), settings.family);
    let external: Vec<IpAddr> = external.filter(|ip| !taken.bars_external_ip(ip)).collect();
    let balancers: Vec<IpAddr> =
        of_family(balancers(service), settings.family).filter(|ip| !taken.bars_ingress(ip)).collect();
    let allowed = source_ranges(service, spec, settings.family);
    for port in spec.ports.iter().flatten() {
        let (Some(protocol), Ok(number)) = (Protocol::parse(port.protocol.as_deref()), u16::try_from(port.port)) else {
            continue;
        };
        let mut found = Reachable::avoiding(port, slices, &settings.node_name, &settings.zone, &taken.host.unreachable);
        if is_of_agents {
            let listens =
                |back: &Back| !taken.host.ingress_errors.contains_key(&SocketAddr::new(back.address, back.port));
            found.local.retain(listens);
            found.cluster.retain(listens);
        }
        if is_of_agents && service.metadata.name.as_deref() == Some(ingresses::SERVICE) && !allowed.is_empty() {
            restrict_agents(&found.local, &allowed, taken, model);
        }
        // On its way to another node's agent, a pod's connection would be masqueraded.
        let for_pods = if is_of_agents && !found.local.is_empty() { &found.local } else { &found.cluster };
        let anywhere = !found.cluster.is_empty();
        let route = |local: bool| PortRoute {
            protocol,
            backs: if local { found.local.clone() } else { found.cluster.clone() },
            inside: None,
            affinity,
            masquerade: false,
            drop_empty: local && anywhere,
            sources: Vec::new(),
            serving: if protocol == Protocol::Udp { found.serving.clone() } else { Vec::new() },
        };
        let local = is_local(&spec.external_traffic_policy);
        let outside =
            PortRoute { masquerade: !local, inside: (local || is_of_agents).then(|| for_pods.clone()), ..route(local) };
        let mut serve = |front, route| {
            let is_on_host = match &front {
                Front::Node(..) => true,
                Front::Address(address, ..) if external.contains(address) => {
                    taken.host.local_addresses.contains(address)
                }
                Front::Address(address, ..) => taken.by_this_node(address),
            };
            if is_on_host
                && let Some(conflict) = taken.host.conflict(&Claim { service, slices, front }, taken.is_on_server())
            {
                let is_served = conflict.is_served;
                conflicts.push(conflict);
                if !is_served {
                    return;
                }
            }
            model.entry(front).or_insert(route);
        };
        serve(Front::Address(cluster_ip, protocol, number), route(is_local(&spec.internal_traffic_policy)));
        for address in &external {
            serve(Front::Address(*address, protocol, number), outside.clone());
        }
        for address in balancers.iter().filter(|address| !taken.by_node(address) || is_granted(service, address, port))
        {
            if taken.host.leaves_to_peer(address, protocol, number) {
                continue;
            }
            let sources = with_own(&allowed, settings.node_ip, *address);
            serve(Front::Address(*address, protocol, number), PortRoute { sources, ..outside.clone() });
        }
        // A pod's connection would arrive at another node with this node's address, so it is translated here.
        for address in of_family(self::balancers(service), settings.family) {
            if is_granted(service, &address, port)
                && taken.host.is_shared_by_peer(&address, taken.by_server(&address), protocol, number)
            {
                let peer = Back { address, port: number };
                let mut route = pass_through(peer, protocol, &allowed, taken.host);
                route.inside = Some(for_pods.clone());
                route.affinity = affinity;
                route.serving.extend(&outside.serving);
                serve(Front::Address(address, protocol, number), route);
            }
        }
        if let Some(node_port) = port.node_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0) {
            serve(Front::Node(protocol, node_port), outside);
        }
    }
    conflicts
}

/// Applies source ranges to outside clients that connect directly to the ingress port, which a firewall must leave open.
fn restrict_agents(agents: &[Back], allowed: &[IpNet], taken: &ReservedAddresses<'_>, model: &mut Model) {
    let nodes = taken.settings.nodes.iter().filter(|node| Family::of(**node) == taken.settings.family);
    let mut clients: Vec<IpNet> = nodes.map(|node| IpNet::from(*node)).collect();
    clients.extend(taken.ranges.iter().chain(allowed));

    for agent in agents {
        let route = pass_through(*agent, Protocol::Tcp, &clients, taken.host);
        model.insert(Front::Address(agent.address, Protocol::Tcp, agent.port), route);
    }
}

/// A route that keeps the destination, and drops clients that are neither `allowed` nor this machine.
fn pass_through(peer: Back, protocol: Protocol, allowed: &[IpNet], host: &Host) -> PortRoute {
    if allowed.is_empty() {
        return route_to(peer, protocol);
    }
    let own = host.local_addresses.iter().filter(|own| Family::of(**own) == Family::of(peer.address));
    let sources: Vec<IpNet> = own.map(|own| IpNet::from(*own)).chain(allowed.iter().copied()).collect();
    PortRoute { sources: IpNet::aggregate(&sources), ..route_to(peer, protocol) }
}

fn route_to(back: Back, protocol: Protocol) -> PortRoute {
    PortRoute {
        protocol,
        backs: vec![back],
        inside: None,
        affinity: None,
        masquerade: false,
        drop_empty: false,
        sources: Vec::new(),
        serving: if protocol == Protocol::Udp { vec![back] } else { Vec::new() },
    }
}

fn affinity(spec: &ServiceSpec) -> Option<u32> {
    (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let config = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
        config
            .and_then(|client| client.timeout_seconds)
            .and_then(|seconds| u32::try_from(seconds).ok())
            .unwrap_or(10_800)
            .clamp(1, 86_400)
    })
}

/// Whether the status lists `port` for `address`, or no ports at all. Services share the nodes' addresses, so a port
/// that was just added may belong to another one.
fn is_granted(service: &Service, address: &IpAddr, port: &ServicePort) -> bool {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = status.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
    let ingress = ingress.filter(|ingress| ingress.ip.as_ref().is_some_and(|ip| ip.parse() == Ok(*address)));
    let mut granted = ingress.flat_map(|ingress| ingress.ports.iter().flatten()).peekable();
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    granted.peek().is_none() || granted.any(|one| one.port == port.port && one.protocol == protocol)
}

/// Returns the load balancer IPs with `ipMode: VIP`. Traffic for a `Proxy` one must reach the load balancer itself.
fn balancers(service: &Service) -> impl Iterator<Item = &String> {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = status.and_then(|balancer| balancer.ingress.as_ref());
    let passes_on = |ingress: &&LoadBalancerIngress| ingress.ip_mode.as_deref() != Some("Proxy");
    ingress.into_iter().flatten().filter(passes_on).filter_map(|ingress| ingress.ip.as_ref())
}

/// Returns the `loadBalancerSourceRanges` in `family`; empty allows all clients.
fn source_ranges(service: &Service, spec: &ServiceSpec, family: Family) -> Vec<IpNet> {
    let field = spec.load_balancer_source_ranges.as_deref().unwrap_or_default();
    let annotation = service.metadata.annotations.as_ref().and_then(|all| all.get(SOURCE_RANGES));
    let annotated = annotation.filter(|_| field.is_empty()).into_iter().flat_map(|list| list.split(','));
    let texts = field.iter().map(String::as_str).chain(annotated);
    let all = texts.filter_map(|text| text.trim().parse::<IpNet>().ok()).map(|range| range.trunc());
    let (ranges, others): (Vec<IpNet>, Vec<IpNet>) = all.partition(|range| Family::of(range.addr()) == family);
    if ranges.is_empty() && !others.is_empty() {
        // Ranges for one family only must not open all of the other. No client has this address.
        return vec![family.address(0).into()];
    }
    match ranges.iter().any(|range| range.prefix_len() == 0) {
        true => Vec::new(),
        false => IpNet::aggregate(&ranges),
    }
}

/// If the node is an allowed client, also allows the load balancer address: the node's own traffic has that source
/// while it holds the address.
fn with_own(allowed: &[IpNet], node: Option<IpAddr>, balancer: IpAddr) -> Vec<IpNet> {
    let mut all = allowed.to_vec();
    if node.is_some_and(|node| allowed.iter().any(|range| range.contains(&node))) {
        all.push(balancer.into());
    }
    IpNet::aggregate(&all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn service(spec: Value) -> Arc<Service> {
        named("web", json!({}), spec, Value::Null)
    }

    fn named(name: &str, labels: Value, spec: Value, ingress: Value) -> Arc<Service> {
        let service = json!({ "metadata": { "name": name, "namespace": "ns", "labels": labels }, "spec": spec,
            "status": { "loadBalancer": { "ingress": ingress } } });
        Arc::new(serde_json::from_value(service).expect("service"))
    }

    fn slice(endpoints: Value) -> Arc<EndpointSlice> {
        let slice = json!({ "metadata": { "name": "web-1", "namespace": "ns", "labels": { "kubernetes.io/service-name": "web" } },
            "addressType": "IPv4", "ports": [{ "name": "http", "port": 8080 }], "endpoints": endpoints });
        Arc::new(serde_json::from_value(slice).expect("slice"))
    }

    fn on(node: &str) -> Settings {
        Settings {
            node_name: node.into(),
            dns_address: "10.96.0.10".into(),
            service_cidr: "10.96.0.0/16".into(),
            cluster_cidr: "10.244.0.0/16".into(),
            node_ip: "192.168.0.1".parse().ok(),
            servers: ["192.168.1.1".parse().expect("address")].into(),
            nodes: ["192.168.0.2".parse().expect("address")].into(),
            ..Settings::default()
        }
    }

    fn shown(model: &Model) -> Vec<String> {
        let list = |backs: &[Back]| {
            let backs: Vec<String> = backs.iter().map(|back| format!("{}:{}", back.address, back.port)).collect();
            format!("[{}]", backs.join(" "))
        };
        let line = |(front, route): (&Front, &PortRoute)| {
            let front = match front {
                Front::Address(address, protocol, port) => format!("{address}:{port}/{}", protocol.name()),
                Front::Node(protocol, port) => format!("node:{port}/{}", protocol.name()),
            };
            let inside = route.inside.as_ref().map(|backs| format!(" inside {}", list(backs))).unwrap_or_default();
            let masquerade = if route.masquerade { " masquerade" } else { "" };
            let drops = if route.drop_empty && route.backs.is_empty() { " drop" } else { "" };
            let sources: String = route.sources.iter().map(|range| format!(" from {range}")).collect();
            format!("{front} -> {}{inside}{masquerade}{drops}{sources}", list(&route.backs))
        };
        model.iter().map(line).collect()
    }

    fn http(policy: &str) -> Value {
        json!({ "clusterIP": "10.96.0.5", "type": "LoadBalancer", "externalTrafficPolicy": policy,
            "ports": [{ "name": "http", "port": 80, "nodePort": 30080 }] })
    }

    #[test]
    fn a_service_has_its_address_and_a_port_of_every_node() {
        let endpoints = json!([{ "addresses": ["10.244.0.2"], "conditions": { "ready": true }, "nodeName": "n1" }]);
        let model = build(&[service(http("Cluster"))], &[slice(endpoints)], &on("n1"));
        assert_eq!(
            shown(&model),
            ["10.96.0.5:80/tcp -> [10.244.0.2:8080]", "node:30080/tcp -> [10.244.0.2:8080] masquerade"]
        );
    }

    #[test]
    fn a_headless_slice_gets_no_traffic() {
        let mut slice = slice(json!([{ "addresses": ["10.244.0.2"], "conditions": { "ready": true } }]));
        Arc::make_mut(&mut slice).metadata.labels.get_or_insert_default().insert(HEADLESS.into(), String::new());
        let model = build(&[service(http("Cluster"))], &[slice], &on("n1"));
        assert_eq!(shown(&model)[0], "10.96.0.5:80/tcp -> []");
    }

    #[test]
    fn a_local_policy_binds_clients_from_outside_only() {
        let endpoints = json!([{ "addresses": ["10.244.0.2"], "nodeName": "n1" }, { "addresses": ["10.244.1.2"], "nodeName": "n2" }]);
        let port = |endpoints: &Value, node| {
            shown(&build(&[service(http("Local"))], &[slice(endpoints.clone())], &on(node))).remove(1)
        };
        let both = "inside [10.244.0.2:8080 10.244.1.2:8080]";
        assert_eq!(port(&endpoints, "n2"), format!("node:30080/tcp -> [10.244.1.2:8080] {both}"));
        assert_eq!(port(&endpoints, "n3"), format!("node:30080/tcp -> [] {both} drop"));
        assert_eq!(port(&json!([]), "n3"), "node:30080/tcp -> [] inside []", "refused: there are no endpoints at all");
        let mut spec = http("Cluster");
        spec["internalTrafficPolicy"] = json!("Local");
        let inner =
            |endpoints: Value, node| shown(&build(&[service(spec.clone())], &[slice(endpoints)], &on(node))).remove(0);
        assert_eq!(inner(endpoints.clone(), "n1"), "10.96.0.5:80/tcp -> [10.244.0.2:8080]");
        assert_eq!(inner(endpoints, "n3"), "10.96.0.5:80/tcp -> [] drop");
        assert_eq!(inner(json!([]), "n3"), "10.96.0.5:80/tcp -> []");
    }

    #[test]
    fn what_has_no_address_or_is_anothers_is_left_out() {
        for spec in [
            json!({ "clusterIP": "None", "ports": [{ "port": 80 }] }),
            json!({ "clusterIP": "10.96.0.10", "ports": [{ "port": 53 }] }),
            json!({ "type": "ExternalName", "externalName": "x" }),
            json!({ "clusterIP": "nonsense", "ports": [{ "port": 80 }] }),
            json!({ "clusterIP": "10.96.0.7", "ports": [{ "port": 99999 }, { "port": 1, "protocol": "ICMP" }] }),
        ] {
            assert!(build(&[service(spec.clone())], &[], &on("n1")).is_empty(), "{spec}");
        }
        for label in NOT_OURS {
            let service = named("web", json!({ label: "" }), http("Cluster"), Value::Null);
            assert!(build(&[service], &[], &on("n1")).is_empty(), "{label}");
        }
    }

    #[test]
    fn a_port_of_a_node_is_served_only_once_it_is_granted() {
        let is_served = |address: &str, port: u16, protocol: &str| {
            let ingress = json!([{ "ip": address, "ports": [{ "port": port, "protocol": protocol }] }]);
            let model = build(&[named("web", json!({}), http("Cluster"), ingress)], &[], &on("n1"));
            model.contains_key(&Front::Address(address.parse().expect("address"), Protocol::Tcp, 80))
        };
        assert!(is_served("192.168.0.1", 80, "TCP") && is_served("192.0.2.1", 81, "TCP"));
        assert!(!is_served("192.168.0.1", 81, "TCP") && !is_served("192.168.0.1", 80, "UDP"));
    }

    #[test]
    fn a_former_address_of_a_node_is_still_served() {
        let is_served = |former: &str, ingress: Value| {
            let condition = json!({ "type": pintle_client::balancers::FORMER_ADDRESSES, "status": "True",
                "reason": "R", "message": former, "lastTransitionTime": "2026-01-01T00:00:00Z" });
            let mut service = named("web", json!({}), http("Cluster"), ingress);
            Arc::make_mut(&mut service).status.get_or_insert_default().conditions =
                Some(vec![serde_json::from_value(condition).expect("condition")]);
            build(&[service], &[], &on("n1")).contains_key(&Front::Address([192, 168, 0, 1].into(), Protocol::Tcp, 80))
        };
        assert!(is_served("nonsense [fd00::1]:80/TCP 192.168.0.1:80/TCP", json!([])));
        assert!(!is_served("192.168.0.1:81/TCP", json!([])));
        assert!(!is_served("192.168.0.1:80/TCP", json!([{ "ip": "192.0.2.1" }])), "another controller's");
    }

    #[test]
    fn only_a_returning_node_keeps_udp_flows_to_its_unready_pod() {
        let backs_and_serving = |node: &str, manager: &str| {
            let mut spec = http("Local");
            spec["ports"][0]["protocol"] = json!("UDP");
            let mut slice = slice(json!([{ "addresses": ["10.244.1.2"], "nodeName": "n2" },
                { "addresses": ["10.244.0.2"], "nodeName": "n1", "conditions": { "ready": false, "serving": false },
                    "hints": { "forNodes": [{ "name": "n1" }] } }]));
            let changed = Arc::make_mut(&mut slice);
            changed.ports.get_or_insert_default()[0].protocol = Some("UDP".to_owned());
            changed.metadata.labels.get_or_insert_default().insert(SLICE_MANAGED_BY.to_owned(), manager.to_owned());

            let model = build(&[service(spec)], &[slice], &on(node));
            let route = &model[&Front::Node(Protocol::Udp, 30080)];
            (route.backs.len(), route.serving.len())
        };
        assert_eq!(backs_and_serving("n1", SLICE_CONTROLLER), (1, 2));
        assert_eq!(backs_and_serving("n3", SLICE_CONTROLLER), (0, 1));
        assert_eq!(backs_and_serving("n1", "another"), (0, 1));
    }

    #[test]
    fn no_service_takes_over_an_address_of_the_cluster() {
        let api = json!({ "metadata": { "name": "kubernetes", "namespace": "default", "labels": { "kubernetes.io/service-name": "kubernetes" } },
            "addressType": "IPv4", "ports": [{ "port": 6443 }], "endpoints": [{ "addresses": ["192.168.1.2"] }] });
        let api: Arc<EndpointSlice> = Arc::new(serde_json::from_value(api).expect("slice"));
        let victim = named("a", json!({}), json!({ "clusterIP": "10.97.0.5", "ports": [{ "port": 80 }] }), Value::Null);
        for (address, external, ingress) in [
            ("192.0.2.1", true, true),
            ("10.96.0.10", false, false),  // DNS
            ("10.96.77.1", false, false),  // a ClusterIP that nobody has yet
            ("10.97.0.5", false, false),   // one that a Service has, outside this agent's configured range
            ("10.244.3.4", false, false),  // a pod
            ("192.168.0.1", false, true),  // this node
            ("192.168.0.2", false, true),  // another node
            ("192.168.1.1", false, false), // a server from this agent's configuration
            ("192.168.1.2", false, false), // a server from the `kubernetes` endpoints
        ] {
            let mut spec = http("Cluster");
            let fronts = |services: &[Arc<Service>]| {
                let model = build(services, &[Arc::clone(&api)], &on("n1"));
                let wanted = Front::Address(address.parse().expect("address"), Protocol::Tcp, 80);
                let own = address == "10.97.0.5";
                (model.contains_key(&wanted) && !own, model.len())
            };
            let balanced = named("web", json!({}), spec.clone(), json!([{ "ip": address }]));
            assert_eq!(fronts(&[Arc::clone(&victim), balanced]).0, ingress, "{address} as ingress");
            spec["externalIPs"] = json!([address]);
            let (front, count) = fronts(&[Arc::clone(&victim), service(spec)]);
            assert_eq!((front, count), (external, 3 + usize::from(external)), "{address} as external IP");
        }
    }

    #[test]
    fn an_address_that_two_services_name_is_the_older_ones() {
        let claims = |name: &str, ip: &str, time: &str| {
            let service = json!({ "metadata": { "name": name, "namespace": "ns", "creationTimestamp": time },
                "spec": { "clusterIP": ip, "externalIPs": ["192.0.2.1"], "ports": [{ "name": "http", "port": 80 }] } });
            Arc::new(serde_json::from_value::<Service>(service).expect("service"))
        };
        let (old, new) =
            (claims("web", "10.96.0.5", "2026-01-01T00:00:00Z"), claims("a", "10.96.0.4", "2026-01-02T00:00:00Z"));
        let endpoints = slice(json!([{ "addresses": ["10.244.0.2"] }]));
        for services in [[old.clone(), new.clone()], [new, old]] {
            let model = build(&services, &[Arc::clone(&endpoints)], &on("n1"));
            assert_eq!(shown(&model)[2], "192.0.2.1:80/tcp -> [10.244.0.2:8080] masquerade");
        }
    }

    #[test]
    fn a_load_balancer_may_be_a_proxy_and_may_have_chosen_clients() {
        let line = |ranges: Value, mode: &str, ip: &str| {
            let mut spec = http("Cluster");
            spec["loadBalancerSourceRanges"] = ranges;
            let service = named("web", json!({}), spec, json!([{ "ip": ip, "ipMode": mode }]));
            shown(&build(&[service], &[], &on("n1")))
                .into_iter()
                .find(|line| line.starts_with("192.0.2.1"))
                .unwrap_or_default()
        };
        let ip = "192.0.2.1";
        assert_eq!(line(json!([]), "VIP", ip), "192.0.2.1:80/tcp -> [] masquerade");
        assert_eq!(line(json!([]), "Proxy", ip), "");
        let two = json!(["203.0.113.0/25", " 203.0.113.128/25 ", "203.0.113.7/32", "2001:db8::/32"]);
        assert_eq!(line(two, "VIP", ip), "192.0.2.1:80/tcp -> [] masquerade from 203.0.113.0/24");
        assert_eq!(line(json!(["203.0.113.0/25", "0.0.0.0/0"]), "VIP", ip), "192.0.2.1:80/tcp -> [] masquerade");
        let own = "192.0.2.1:80/tcp -> [] masquerade from 192.0.2.1/32 from 192.168.0.0/24";
        assert_eq!(line(json!(["192.168.0.0/24"]), "VIP", ip), own);
    }

    #[test]
    fn source_ranges_come_from_the_field_or_else_from_the_annotation() {
        for (field, annotation, want) in [
            (json!([]), "", "[]"),
            (json!([]), "192.0.2.0/24, 203.0.113.0/24", "[192.0.2.0/24, 203.0.113.0/24]"),
            (json!(["198.51.100.0/24"]), "192.0.2.0/24", "[198.51.100.0/24]"),
            (json!(["2001:db8::/32"]), "", "[0.0.0.0/32]"),
        ] {
            let service = json!({ "metadata": { "annotations": { SOURCE_RANGES: annotation } },
                "spec": { "loadBalancerSourceRanges": field } });
            let service: Service = serde_json::from_value(service).expect("service");
            let ranges = source_ranges(&service, service.spec.as_ref().expect("spec"), Family::V4);
            assert_eq!(format!("{ranges:?}"), want, "{field} {annotation}");
        }
    }

    #[test]
    fn load_balancers_are_told_of_pods_on_this_node() {
        let endpoints = json!([{ "addresses": ["10.244.0.2"], "nodeName": "n1" }, { "addresses": ["10.244.1.2"], "nodeName": "n2" },
            { "addresses": ["10.244.0.3"], "nodeName": "n1", "conditions": { "ready": false } }]);
        let checks = |policy: &str| {
            let mut spec = http(policy);
            spec["healthCheckNodePort"] = json!(32000);
            health_checks(&[service(spec)], &[slice(endpoints.clone())], "n1")
        };
        let check = HealthCheck { namespace: "ns".into(), name: "web".into(), endpoints: 1 };
        assert_eq!(checks("Local"), BTreeMap::from([(32000, check)]));
        assert!(checks("Cluster").is_empty());
    }

    #[test]
    fn each_family_has_its_own_addresses_endpoints_and_clients() {
        let spec = json!({ "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5", "fd00:96::5"], "type": "LoadBalancer",
            "loadBalancerSourceRanges": ["192.0.2.0/24"], "ports": [{ "name": "http", "port": 80 }] });
        let services = [named("web", json!({}), spec, json!([{ "ip": "2001:db8::1" }]))];
        let mut slices = ["10.244.0.2", "fd00:244::2"].map(|address| slice(json!([{ "addresses": [address] }])));
        Arc::make_mut(&mut slices[1]).address_type = "IPv6".to_owned();
        let of = |family| shown(&build(&services, &slices, &on("n1").of(family)));
        assert_eq!(of(Family::V4), ["10.96.0.5:80/tcp -> [10.244.0.2:8080]"]);
        assert_eq!(
            of(Family::V6),
            [
                "2001:db8::1:80/tcp -> [fd00:244::2:8080] masquerade from ::/128",
                "fd00:96::5:80/tcp -> [fd00:244::2:8080]"
            ]
        );
    }

    #[test]
    fn the_dns_address_is_proxied_only_to_an_installed_server_that_is_ready() {
        let mut dns =
            Service::clone(&service(json!({ "clusterIP": "10.96.0.10", "ports": [{ "name": "http", "port": 53 }] })));
        dns.metadata.namespace = Some("kube-system".into());
        let fronts = |is_ready: bool, manager: &str| {
            let endpoint =
                json!({ "addresses": ["10.244.1.5"], "conditions": { "ready": is_ready, "serving": is_ready } });
            let mut slice = EndpointSlice::clone(&slice(json!([endpoint])));
            slice.metadata.namespace.clone_from(&dns.metadata.namespace);
            slice
                .metadata
                .labels
                .get_or_insert_default()
                .insert("endpointslice.kubernetes.io/managed-by".into(), manager.into());
            build(&[Arc::new(dns.clone())], &[Arc::new(slice)], &on("w1")).len()
        };
        assert_eq!(
            [fronts(true, "k8s"), fronts(false, "k8s"), fronts(true, pintle_api::node_agent::DNS_MANAGER)],
            [1, 0, 0]
        );
    }
}
