//! Decides which namespace owns a host at a Gateway that takes routes of several namespaces (ADR 45). Pure.
//!
//! Invariant: a host stays with its namespace as long as one of its routes names it. The owners are recorded on the
//! Gateway's Service, which tenants cannot write, so editing an older route takes nothing over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pintle_api::ingress::hosts::{OWNERSHIP, Ownership, SHARED_WITH, shares_with};
use pintle_rules::gateways::api::HttpRoute;
use pintle_rules::gateways::common;

use super::listeners::GatewayState;
use super::references::{Named, Problem};
use super::routes;
use crate::limits;

/// Annotation on a Gateway's Service: a JSON object with the namespace of each host.
pub const OWNERS: &str = "pintle.io/host-owners";
/// The type and reason of the condition of a route that has lost hosts.
pub const CONFLICT: &str = "HostConflict";

/// The hosts that a route has at each listener, by the listener's index.
type Attachments = Vec<(usize, Vec<String>)>;

/// The owners of the hosts of one Gateway.
pub struct Owners {
    /// The Gateway's namespace.
    trusted: String,
    namespaces: BTreeMap<String, String>,
    /// The values of [`SHARED_WITH`] on the owner's routes, by host.
    shared_with: BTreeMap<String, Vec<String>>,
}

impl Owners {
    /// `None` unless the Gateway asks for host ownership. `all` are the routes, oldest first, and `recorded` is the last
    /// [`Self::record`].
    pub fn of(
        state: &GatewayState<'_>,
        all: &[&Arc<HttpRoute>],
        recorded: Option<&str>,
        named: &Named<'_>,
    ) -> Option<Self> {
        let policy = state.gateway.metadata.annotations.as_ref()?.get(OWNERSHIP)?;
        if Ownership::of(Some(policy.as_str())) == Ownership::Off {
            return None;
        }
        let mut claims: Vec<(String, &HttpRoute)> = Vec::new();
        for route in all {
            let route: &HttpRoute = route;
            claims.extend(claimed(route, state, named).into_iter().map(|host| (host, route)));
        }
        let recorded: BTreeMap<String, String> =
            recorded.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        // The stable sort keeps the other claims in the order of age.
        claims.sort_by_key(|(host, route)| recorded.get(host).is_none_or(|owner| owner != namespace_of(route)));
        let mut owners =
            Self { trusted: state.key.namespace.clone(), namespaces: BTreeMap::new(), shared_with: BTreeMap::new() };
        let mut bytes = 0;
        for (host, route) in claims {
            let namespace = namespace_of(route);
            if !owners.namespaces.contains_key(&host) {
                let size = host.len() + namespace.len() + r#""":"","#.len();
                let is_recorded = recorded.get(&host).is_some_and(|owner| owner == namespace);
                if bytes + size > limits::GATEWAY_OWNERS_BYTES || !(is_recorded || owners.is_free(&host, namespace)) {
                    continue;
                }
                bytes += size;
                owners.namespaces.insert(host.clone(), namespace.to_owned());
            }
            if owners.namespaces[&host] == namespace {
                let list = route.metadata.annotations.as_ref().and_then(|all| all.get(SHARED_WITH));
                owners.shared_with.entry(host).or_default().extend(list.cloned());
            }
        }
        Some(owners)
    }

    /// The value of [`OWNERS`].
    pub fn record(&self) -> String {
        serde_json::json!(self.namespaces).to_string()
    }

    /// Removes the hosts that `route` may not use from `attached`, and returns why if there were any.
    pub fn restrict(&self, route: &HttpRoute, attached: &mut Attachments) -> Option<Problem> {
        let namespace = namespace_of(route);
        if route.spec.hostnames.is_empty() {
            if namespace == self.trusted {
                return None;
            }
            attached.clear();
            return Some((CONFLICT, "the hosts of this Gateway have owners, so the route must set hostnames".into()));
        }
        let mut lost: BTreeSet<String> = BTreeSet::new();
        for (_, hosts) in attached.iter_mut() {
            lost.extend(hosts.extract_if(.., |host| !self.is_open(host, namespace)));
        }
        attached.retain(|(_, hosts)| !hosts.is_empty());
        let host: &String = lost.first()?;
        let why = match self.namespaces.contains_key(host) || !self.is_free(host, namespace) {
            true => format!("it or an overlapping host belongs to another namespace, which can set {SHARED_WITH}"),
            false => "the Gateway has too many hosts".to_owned(),
        };
        Some((CONFLICT, format!("{} of its hosts get no requests, such as {host}: {why}", lost.len())))
    }

    /// Whether `host` has an owner that lets `namespace` use it.
    fn is_open(&self, host: &str, namespace: &str) -> bool {
        let mut lists = self.shared_with.get(host).into_iter().flatten();
        self.namespaces.get(host).is_some_and(|owner| owner == namespace)
            || lists.any(|list| shares_with(Some(list.as_str()), namespace))
    }

    /// Whether all hosts above and below `host` are open to `namespace`.
    fn is_free(&self, host: &str, namespace: &str) -> bool {
        self.namespaces.keys().all(|owned| common(owned, host).is_none() || self.is_open(owned, namespace))
    }
}

/// The hosts that a route names and that the Gateway's listeners take from it.
fn claimed(route: &HttpRoute, state: &GatewayState<'_>, named: &Named<'_>) -> BTreeSet<String> {
    if route.spec.hostnames.is_empty() {
        return BTreeSet::new();
    }
    let parents = route.spec.parent_refs.iter().filter(|parent| {
        routes::names_gateway(parent)
            && parent.object.name == state.key.name
            && parent.object.namespace.as_deref().unwrap_or(namespace_of(route)) == state.key.namespace
    });
    let attached = parents.flat_map(|parent| routes::attach(route, parent, state, named).unwrap_or_default());
    attached.flat_map(|(_, hosts)| hosts).collect()
}

fn namespace_of(route: &HttpRoute) -> &str {
    route.metadata.namespace.as_deref().unwrap_or_default()
}
