//! Attaches routes to listeners, and explains why a route is not attached. Pure.

use std::sync::Arc;

use pintle_rules::gateways::api::{BackendRef, Filter, GROUP, HttpRoute, ObjectRef, ParentRef};
use pintle_rules::gateways::{Route, common};
use pintle_rules::selector::LabelQuery;

use super::listeners::{GatewayState, ListenerState};
use super::references::{Named, Problem};

/// The filters that agents know.
const FILTERS: [&str; 4] = ["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite"];
/// The supported match types for paths and values. Regular expressions are not supported.
const COMPARED: [&str; 2] = ["Exact", "PathPrefix"];

/// Returns the route in the form that agents read, and whether all its references resolve.
pub fn resolve(route: &HttpRoute, named: &Named<'_>) -> (Route, Result<(), Problem>) {
    let (namespace, mut found) = (route.metadata.namespace.as_deref().unwrap_or_default(), Ok(()));
    let mut rules = route.spec.rules.clone();
    for backend in rules.iter_mut().flat_map(|rule| &mut rule.backend_refs) {
        let object = match named.backend(namespace, &backend.object, backend.port) {
            Ok(key) => ObjectRef { namespace: Some(key.namespace), name: key.name, ..ObjectRef::default() },
            Err(problem) => {
                found = found.and(Err(problem));
                ObjectRef::default()
            }
        };
        *backend = BackendRef { object, ..std::mem::take(backend) };
    }
    (Route { rules }, found)
}

/// Checks that agents support everything that a route uses.
///
/// # Errors
/// The first unsupported feature.
pub fn check(route: &HttpRoute) -> Result<(), Problem> {
    let unsupported = |what: String| Err(("UnsupportedValue", what));
    for rule in &route.spec.rules {
        let filters = rule.filters.iter().chain(rule.backend_refs.iter().flat_map(|backend| &backend.filters));
        if let Some(Filter { type_, .. }) = filters.into_iter().find(|filter| !FILTERS.contains(&filter.type_.as_str()))
        {
            return unsupported(format!("filters of type {type_} are not supported"));
        }
        // A redirect for one of several backends would need a choice first.
        let of_backends = rule.backend_refs.iter().flat_map(|backend| &backend.filters);
        if let Some(filter) = of_backends.into_iter().find(|filter| !filter.type_.ends_with("HeaderModifier")) {
            return unsupported(format!("filters of type {} are not supported for one backend alone", filter.type_));
        }
        for one in &rule.matches {
            let values = one.headers.iter().chain(&one.query_params).map(|value| &value.type_);
            let types = values.chain(one.path.iter().map(|path| &path.type_)).flatten();
            if let Some(type_) = types.into_iter().find(|type_| !COMPARED.contains(&type_.as_str())) {
                return unsupported(format!("matches of type {type_} are not supported"));
            }
        }
    }
    Ok(())
}

/// True if a route names a Gateway there.
pub fn names_gateway(parent: &ParentRef) -> bool {
    let ObjectRef { group, kind, .. } = &parent.object;
    group.as_deref().is_none_or(|group| group == GROUP) && kind.as_deref().is_none_or(|kind| kind == "Gateway")
}

/// The listeners of a Gateway that take a route, with the hosts that they have in common.
///
/// # Errors
/// Why there is none.
pub fn attach(
    route: &HttpRoute,
    parent: &ParentRef,
    state: &GatewayState<'_>,
    named: &Named<'_>,
) -> Result<Vec<(usize, Vec<String>)>, Problem> {
    let is_meant = |listener_state: &&ListenerState<'_>| {
        parent.section_name.as_deref().is_none_or(|name| name == listener_state.listener.name)
            && parent.port.is_none_or(|port| port == listener_state.listener.port)
    };
    let numbered = |(number, listener_state)| {
        Some((number, listener_state))
            .filter(|(_, listener_state): &(usize, &ListenerState<'_>)| is_meant(listener_state))
    };
    let mut listener_states: Vec<(usize, &ListenerState<'_>)> =
        state.listener_states.iter().enumerate().filter_map(numbered).collect();
    let nobody = |reason, what: &str| Err((reason, format!("Gateway {} {what}", state.key)));
    if listener_states.is_empty() {
        return nobody("NoMatchingParent", "has no listener of this name and port");
    }
    listener_states
        .retain(|(_, listener_state)| listener_state.takes_http() && is_allowed(route, listener_state, state, named));
    if listener_states.is_empty() {
        return nobody("NotAllowedByListeners", "has no listener that takes HTTPRoutes of this namespace");
    }
    let shared = |listener_state: &ListenerState<'_>| -> Vec<String> {
        let hosts = route.spec.hostnames.iter().map(|host| host.to_ascii_lowercase());
        let all = route.spec.hostnames.is_empty().then(String::new);
        hosts.chain(all).filter_map(|host| common(&listener_state.host, &host).map(str::to_owned)).collect()
    };
    let attached = listener_states.into_iter().map(|(number, listener_state)| (number, shared(listener_state)));
    let attached: Vec<_> = attached.filter(|(_, hosts)| !hosts.is_empty()).collect();
    if attached.is_empty() {
        return nobody("NoMatchingListenerHostname", "has no listener for one of the route's hosts");
    }
    Ok(attached)
}

/// Whether a listener takes routes of the namespace.
fn is_allowed(
    route: &HttpRoute,
    listener_state: &ListenerState<'_>,
    state: &GatewayState<'_>,
    named: &Named<'_>,
) -> bool {
    let namespace = route.metadata.namespace.as_deref().unwrap_or_default();
    let from = &listener_state.listener.allowed_routes.namespaces;
    match from.from.as_deref() {
        Some("All") => true,
        None | Some("Same") => namespace == state.key.namespace,
        Some("Selector") => {
            let selects = LabelQuery::compile(from.selector.as_ref()).ok();
            let found: Option<Arc<_>> = (named.namespace)(namespace);
            let labels = found.as_ref().and_then(|found| found.metadata.labels.as_ref());
            selects.is_some_and(|selects| found.is_some() && selects.matches(labels))
        }
        Some(_) => false,
    }
}
