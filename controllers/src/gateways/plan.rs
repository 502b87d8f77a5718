//! Plans, from the Gateway API's objects, a Service for each Gateway, the configuration for the agents, and the
//! statuses. Pure.
//!
//! Invariants: an unchanged condition keeps its transition time, so that a status write does not cause another. Entries
//! of other controllers in a route's status are left alone.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, Time};
use pintle_api::ingress::SECRETS;
use pintle_api::ingress::budget::Budgets;
use pintle_client::{Key, ingresses};
use pintle_rules::gateways::api::{
    Address, Feature, Gateway, GatewayClass, GatewayClassStatus, GatewayStatus, HttpRoute, ListenerStatus, ParentRef,
    ParentStatus, RouteStatus,
};
use pintle_rules::gateways::{Attached, CONTROLLER, GATE, GatewayConfig, OF};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::hosts::{CONFLICT, OWNERS, Owners};
use super::listeners::{GatewayState, ListenerState};
use super::references::{Named, Problem};
use super::{budget, capacity, routes};
use crate::limits;

/// The Gateway API features that agents support, sorted.
const FEATURES: [&str; 26] = [
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
];

/// Why a Gateway has no Service, or one that leads nowhere.
const NOT_SERVED: &str = "no listener can be served";

/// The objects of the Gateway API.
pub struct World<'w> {
    pub classes: &'w [Arc<GatewayClass>],
    pub gateways: &'w [Arc<Gateway>],
    pub routes: &'w [Arc<HttpRoute>],
    pub named: Named<'w>,
    /// With the Ingresses already charged.
    pub budgets: &'w Budgets,
    pub now: Time,
}

/// The desired statuses and Services.
#[derive(Default)]
pub struct Plan {
    pub classes: Vec<(Arc<GatewayClass>, GatewayClassStatus)>,
    pub gateways: Vec<(Arc<Gateway>, GatewayStatus)>,
    pub routes: Vec<(Arc<HttpRoute>, RouteStatus)>,
    /// `None` for an invalid Gateway: its Service stays unchanged, and clients are served as before.
    pub services: BTreeMap<Key, Option<Service>>,
}

/// The Service that leads clients to a Gateway.
pub fn service_of(gateway: &Key) -> Key {
    let name = hex::encode(&Sha256::digest(gateway.to_string())[..8]);
    Key::new("kube-system", format!("pintle-gateway-{name}"))
}

/// Builds an object's conditions, reusing the transition times of its old ones.
struct Conditions<'w> {
    old: &'w [Condition],
    generation: Option<i64>,
    now: &'w Time,
    made: Vec<Condition>,
}

impl<'w> Conditions<'w> {
    fn new(old: &'w [Condition], meta: &ObjectMeta, now: &'w Time) -> Self {
        Self { old, generation: meta.generation, now, made: Vec::new() }
    }

    fn add(&mut self, type_: &str, is_true: bool, (reason, message): Problem) {
        let status = if is_true { "True" } else { "False" };
        let before = self.old.iter().find(|old| old.type_ == type_ && old.status == status);
        self.made.push(Condition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message,
            observed_generation: self.generation,
            last_transition_time: before.map_or(self.now, |old| &old.last_transition_time).clone(),
        });
    }

    /// Adds a condition that is true with `reason` if the result is `Ok`, and otherwise false with the problem.
    fn add_result(&mut self, type_: &str, reason: &'static str, result: Result<(), Problem>) {
        let is_true = result.is_ok();
        self.add(type_, is_true, result.err().unwrap_or((reason, String::new())));
    }
}

pub fn plan(world: &World<'_>) -> Plan {
    let mut plan = Plan::default();
    let ours = world.classes.iter().filter(|class| class.spec.controller_name == CONTROLLER);
    let mut accepted = BTreeSet::new();
    for class in ours {
        let parameters = match class.spec.parameters_ref {
            None => Ok(()),
            Some(_) => Err(("InvalidParameters", "classes of pintle have no parameters".to_owned())),
        };
        if parameters.is_ok() {
            accepted.insert(class.metadata.name.as_deref().unwrap_or_default());
        } else {
            // A mistake in a class must not cost its Gateways their addresses: their Services stay as they are.
            let its = world
                .gateways
                .iter()
                .filter(|gateway| class.metadata.name.as_ref() == Some(&gateway.spec.gateway_class_name));
            plan.services.extend(its.map(|gateway| (service_of(&Key::of(&gateway.metadata)), None)));
        }
        let mut conditions = Conditions::new(&class.status.conditions, &class.metadata, &world.now);
        conditions.add_result("Accepted", "Accepted", parameters);
        let supported_features = FEATURES.map(|name| Feature { name: name.to_owned() });
        let status = GatewayClassStatus { conditions: conditions.made, supported_features: supported_features.into() };
        plan.classes.push((Arc::clone(class), status));
    }
    let served = |gateway: &&Arc<Gateway>| {
        accepted.contains(gateway.spec.gateway_class_name.as_str()) && gateway.metadata.deletion_timestamp.is_none()
    };
    let served: Vec<_> = world.gateways.iter().filter(served).collect();
    let mut states: Vec<GatewayState<'_>> =
        served.iter().map(|gateway| GatewayState::new(gateway, &world.named)).collect();
    let mut budgets = world.budgets.clone();
    budget::charge_gateways(&mut states, &mut budgets);
    let mut all: Vec<_> = world.routes.iter().collect();
    all.sort_by_cached_key(|route| {
        (route.metadata.creation_timestamp.as_ref().map(|time| time.0), Key::of(&route.metadata))
    });
    let owners: Vec<Option<Owners>> = states.iter().map(|state| host_owners(state, &all, &world.named)).collect();

    let mut routing = attach_all(world, &all, &owners, &mut states, budgets.clone(), &Excess::new());
    let excess = routing.excess();
    if !excess.is_empty() {
        routing = attach_all(world, &all, &owners, &mut states, budgets, &excess);
    }
    plan.routes = routing.statuses;

    for (((gateway, state), gate), owners) in served.into_iter().zip(&states).zip(routing.configs).zip(owners) {
        let key = service_of(&state.key);
        let given = (world.named.service)(&key);
        let mut wanted = service(&key, state, &gate, given.as_deref(), world);
        if let (Ok(service), Some(owners)) = (&mut wanted, owners) {
            service.metadata.annotations.get_or_insert_default().insert(OWNERS.to_owned(), owners.record());
        }
        let status = status(state, given.as_deref(), &gate, &wanted, &world.now);
        plan.services.insert(key, wanted.ok());
        plan.gateways.push((Arc::clone(gateway), status));
    }
    plan
}

fn host_owners(state: &GatewayState<'_>, all: &[&Arc<HttpRoute>], named: &Named<'_>) -> Option<Owners> {
    let given = (named.service)(&service_of(&state.key));
    let recorded = given.as_ref().and_then(|given| given.metadata.annotations.as_ref()?.get(OWNERS));
    Owners::of(state, all, recorded.map(String::as_str), named)
}

/// The routes that do not fit, each with the index of the Gateway.
type Excess = BTreeSet<(usize, Key)>;

/// The result of attaching all routes.
struct Routing {
    /// Each route's status for the Gateways of this controller that it names.
    statuses: Vec<(Arc<HttpRoute>, RouteStatus)>,
    /// One for each Gateway.
    configs: Vec<GatewayConfig>,
    /// The keys of the routes in each of `configs`.
    keys: Vec<Vec<Key>>,
}

impl Routing {
    fn excess(&self) -> Excess {
        let mut excess = Excess::new();
        for (number, (config, keys)) in self.configs.iter().zip(&self.keys).enumerate() {
            excess.extend(capacity::excess(config, keys).into_iter().map(|key| (number, key.clone())));
        }
        excess
    }
}

/// Attaches `all` routes except `excess` in order, replacing those that `states` have.
fn attach_all(
    world: &World<'_>,
    all: &[&Arc<HttpRoute>],
    owners: &[Option<Owners>],
    states: &mut [GatewayState<'_>],
    mut budgets: Budgets,
    excess: &Excess,
) -> Routing {
    for listener in states.iter_mut().flat_map(|state| &mut state.listener_states) {
        listener.attached.clear();
    }

    let mut configs = vec![GatewayConfig::default(); states.len()];
    let mut keys = vec![Vec::new(); states.len()];
    let by_key: HashMap<Key, usize> = states.iter().enumerate().map(|(at, state)| (state.key.clone(), at)).collect();
    let mut statuses = Vec::new();
    for &route in all {
        let namespace = route.metadata.namespace.as_deref().unwrap_or_default();
        let parents = route.spec.parent_refs.iter().filter(|parent| routes::names_gateway(parent));
        let state = |parent: &ParentRef| {
            let namespace = parent.object.namespace.as_deref().unwrap_or(namespace);
            by_key.get(&Key::new(namespace, parent.object.name.as_str())).copied()
        };
        let parents: Vec<_> = parents.filter_map(|parent| Some((parent, state(parent)?))).collect();
        let is_ours = |parent: &&ParentStatus| parent.controller_name == CONTROLLER;
        let (old, others): (Vec<&ParentStatus>, Vec<_>) = route.status.parents.iter().partition(is_ours);
        if parents.is_empty() && old.is_empty() {
            continue;
        }
        let (resolved, found) = routes::resolve(route, &world.named);
        let can = routes::check(route);
        let mut status: Vec<ParentStatus> = others.into_iter().cloned().collect();
        // The route's index in each Gateway's configuration.
        let mut at = HashMap::new();
        for (parent, number) in parents {
            let mut attached = can.clone().and_then(|()| routes::attach(route, parent, &states[number], &world.named));
            let conflict = match (&owners[number], &mut attached) {
                (Some(owners), Ok(attached)) => owners.restrict(route, attached),
                _ => None,
            };
            if let Some(conflict) = &conflict
                && attached.as_ref().is_ok_and(Vec::is_empty)
            {
                attached = Err(conflict.clone());
            }
            if let Ok(listeners) = &attached
                && let Err(problem) = budget::charge_route(namespace, &resolved, listeners, &mut budgets)
            {
                attached = Err(problem);
            }
            // After the charge, so that the budget admits no route that `excess` has not considered.
            if attached.is_ok() && excess.contains(&(number, Key::of(&route.metadata))) {
                attached = Err(capacity::problem(&states[number].key));
            }
            let before = old.iter().find(|one| one.parent_ref == *parent).map_or(&[][..], |one| &one.conditions);
            let mut conditions = Conditions::new(before, &route.metadata, &world.now);
            conditions.add_result("Accepted", "Accepted", attached.as_ref().map(drop).map_err(Clone::clone));
            conditions.add_result("ResolvedRefs", "ResolvedRefs", found.clone());
            if let Some(conflict) = conflict {
                conditions.add(CONFLICT, true, conflict);
            }
            for (listener_state, hosts) in attached.unwrap_or_default() {
                let gate = &mut configs[number];
                let index = *at.entry(number).or_insert_with(|| {
                    keys[number].push(Key::of(&route.metadata));
                    gate.routes.push(resolved.clone());
                    gate.routes.len() - 1
                });
                let attached = &mut states[number].listener_states[listener_state].attached;
                // A route may name a Gateway twice.
                if attached.iter().all(|one| one.route != index) {
                    attached.push(Attached { route: index, hosts });
                }
            }
            status.push(ParentStatus {
                parent_ref: parent.clone(),
                controller_name: CONTROLLER.to_owned(),
                conditions: conditions.made,
            });
        }
        statuses.push((Arc::clone(route), RouteStatus { parents: status }));
    }

    for (config, state) in configs.iter_mut().zip(states) {
        let served = state.listener_states.iter().filter(|listener| listener.is_served());
        config.listeners = served.map(ListenerState::for_agents).collect();
    }
    Routing { statuses, configs, keys }
}

/// The address that a Gateway asks for.
///
/// # Errors
/// If no agent can have such an address.
fn address(gateway: &Gateway) -> Result<Option<&str>, Problem> {
    let wished = &gateway.spec.addresses;
    if let Some(other) = wished.iter().filter_map(|one| one.type_.as_deref()).find(|type_| *type_ != "IPAddress") {
        return Err(("UnsupportedAddress", format!("addresses of type {other} are not supported, only IPAddress")));
    }
    if wished.len() > 1 {
        return Err(("UnsupportedAddress", "a Gateway has one address".to_owned()));
    }
    Ok(wished.first().map(|one| one.value.as_str()).filter(|value| !value.is_empty()))
}

/// Whether agents can serve the Gateway at all.
fn can_serve(gateway: &Gateway) -> Result<(), Problem> {
    if gateway.spec.infrastructure.parameters_ref.is_some() {
        return Err(("InvalidParameters", "Gateways of pintle have no parameters".to_owned()));
    }
    address(gateway).map(drop)
}

/// The Service as it should be.
///
/// # Errors
/// Why there can be none.
fn service(
    key: &Key,
    state: &GatewayState<'_>,
    gate: &GatewayConfig,
    given: Option<&Service>,
    world: &World<'_>,
) -> Result<Service, Problem> {
    can_serve(state.gateway)?;
    let mut ports: BTreeSet<u16> = gate.listeners.iter().map(|listener| listener.port).collect();
    if ports.is_empty() {
        // No listener can be served any more, perhaps because a certificate was removed. Keep the old ports.
        let old = given.and_then(|given| given.spec.as_ref()).into_iter().flat_map(|spec| spec.ports.iter().flatten());
        ports.extend(old.filter_map(|port| u16::try_from(port.port).ok()));
    }
    if ports.is_empty() {
        return Err(("Invalid", NOT_SERVED.to_owned()));
    }
    let text = gate
        .encode()
        .ok_or_else(|| ("Invalid", "its listeners are too many or too long for one Gateway".to_owned()))?;
    let ports: Vec<Value> =
        ports.iter().map(|port| json!({ "name": format!("port-{port}"), "port": port, "protocol": "TCP" })).collect();
    let secrets: BTreeSet<&Key> =
        state.listener_states.iter().flat_map(|listener_state| listener_state.certificates.iter().flatten()).collect();
    // The hash changes whenever a certificate does.
    let mut hasher = DefaultHasher::new();
    for secret in &secrets {
        (secret, (world.named.secret)(secret).and_then(|found| found.metadata.resource_version.clone()))
            .hash(&mut hasher);
    }
    let secrets: Vec<String> = secrets.into_iter().map(Key::to_string).collect();
    let mut spec = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local",
        "ipFamilyPolicy": "PreferDualStack", "allocateLoadBalancerNodePorts": false, "ports": ports,
    });
    if let Ok(Some(address)) = address(state.gateway) {
        spec["loadBalancerIP"] = address.into();
    }
    let service = json!({
        "metadata": {
            "name": key.name, "namespace": key.namespace, "labels": { "app.kubernetes.io/managed-by": "pintle" },
            "annotations": {
                GATE: text, OF: state.key.to_string(), SECRETS: secrets.join(","),
                ingresses::CERTIFICATES: format!("{:016x}", hasher.finish()),
            },
        },
        "spec": spec,
    });
    serde_json::from_value(service).map_err(|error| ("Invalid", error.to_string()))
}

fn status(
    state: &GatewayState<'_>,
    given: Option<&Service>,
    gate: &GatewayConfig,
    wanted: &Result<Service, Problem>,
    now: &Time,
) -> GatewayStatus {
    let (gateway, old) = (state.gateway, &state.gateway.status);
    let addresses = given.map(addresses_of).unwrap_or_default();
    let is_accepted =
        |listener_state: &ListenerState<'_>| listener_state.accepted.is_ok() && listener_state.conflict.is_none();
    let mut conditions = Conditions::new(&old.conditions, &gateway.metadata, now);
    let all_accepted = state.listener_states.iter().all(is_accepted);
    match can_serve(gateway) {
        Err(problem) => conditions.add("Accepted", false, problem),
        Ok(()) if all_accepted => conditions.add("Accepted", true, ("Accepted", String::new())),
        Ok(()) => {
            let message = "some listeners cannot be served, see their conditions".to_owned();
            conditions.add("Accepted", state.listener_states.iter().any(is_accepted), ("ListenersNotValid", message));
        }
    }
    let programmed = match (wanted, address(gateway)) {
        (Err((_, message)), _) => Err(("Invalid", message.clone())),
        _ if gate.listeners.is_empty() => Err(("Invalid", NOT_SERVED.to_owned())),
        (Ok(_), Ok(Some(wished))) if !addresses.iter().any(|one| one == wished) => {
            Err(("AddressNotUsable", format!("{wished} is not given to it")))
        }
        (Ok(_), _) if addresses.is_empty() => Err(("AddressNotAssigned", "it has no address yet".to_owned())),
        _ => Ok(()),
    };
    conditions.add_result("Programmed", "Programmed", programmed);
    let listeners = state.listener_states.iter().map(|listener_state| {
        let before = old.listeners.iter().find(|old| old.name == listener_state.listener.name);
        let before = before.map_or(&[][..], |old| &old.conditions);
        let mut conditions = Conditions::new(before, &gateway.metadata, now);
        let accepted =
            listener_state.accepted.clone().and_then(|()| listener_state.conflict.clone().map_or(Ok(()), Err));
        conditions.add_result("Accepted", "Accepted", accepted);
        let programmed = match listener_state.is_served() && !gate.listeners.is_empty() && wanted.is_ok() {
            true => Ok(()),
            false => Err(("Invalid", "no agent serves it".to_owned())),
        };
        conditions.add_result("Programmed", "Programmed", programmed);
        conditions.add_result("ResolvedRefs", "ResolvedRefs", listener_state.resolved.clone());
        let conflict = listener_state.conflict.clone();
        conditions.add("Conflicted", conflict.is_some(), conflict.unwrap_or(("NoConflicts", String::new())));
        ListenerStatus {
            name: listener_state.listener.name.clone(),
            supported_kinds: listener_state.kinds.clone(),
            attached_routes: i32::try_from(listener_state.attached.len()).unwrap_or(i32::MAX),
            conditions: conditions.made,
        }
    });
    let listeners = listeners.collect();
    let addresses = addresses.into_iter().map(|value| Address { type_: Some(kind_of(&value).to_owned()), value });
    let addresses = addresses.take(limits::GATEWAY_ADDRESSES).collect();
    GatewayStatus { addresses, conditions: conditions.made, listeners }
}

/// Where clients reach a Service.
fn addresses_of(service: &Service) -> Vec<String> {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let given = status.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
    given.filter_map(|one| one.ip.clone().or_else(|| one.hostname.clone())).collect()
}

fn kind_of(address: &str) -> &'static str {
    if address.parse::<std::net::IpAddr>().is_ok() { "IPAddress" } else { "Hostname" }
}
