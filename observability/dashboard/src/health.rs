//! The health of workloads, Ingresses and TLS certificates, from the informer caches, and that of the Gateway API.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_client::reflector::{Reflected, Selection};
use pintle_client::{Key, Reflectors, ingresses};
use pintle_rules::gateways::CONTROLLER;
use pintle_rules::gateways::api::{GROUP, Gateway, HttpRoute};
use pintle_rules::ingress_status::{self, ROUTE_CONDITION};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Visitor, limits};

const DAY: i64 = 86_400;

#[derive(Default, Serialize)]
struct Tally {
    total: usize,
    /// Those with a problem, including the ones cut from `problems`.
    failing: usize,
    /// Those that cannot be judged: they have changed too recently, or their status is unknown.
    starting: usize,
    problems: Vec<Problem>,
}

impl Tally {
    fn add(&mut self, kind: &str, meta: &ObjectMeta, state: State) {
        self.total += 1;
        match state {
            State::Healthy => (),
            State::Starting | State::Unknown(_) => self.starting += 1,
            State::Failing(_) => self.failing += 1,
        }
        if let State::Unknown(text) | State::Failing(text) = state
            && self.problems.len() < limits::TROUBLES
        {
            let Key { namespace, name } = key(meta);
            self.problems.push(Problem { kind: kind.to_owned(), namespace, name, text });
        }
    }
}

#[derive(Serialize)]
struct Problem {
    /// The kind as kubectl names it.
    kind: String,
    namespace: String,
    name: String,
    text: String,
}

#[derive(Debug, PartialEq)]
enum State {
    Healthy,
    Starting,
    Unknown(String),
    Failing(String),
}

struct Reader<'a> {
    reflectors: &'a Reflectors,
    visitor: &'a dyn Visitor,
    namespace: &'a str,
}

/// Serves `health` below [`crate::API`]. A part that the visitor may not list is null.
///
/// # Errors
/// 400 for an invalid namespace.
pub fn health(reflectors: &Reflectors, visitor: &dyn Visitor, namespace: &str) -> Result<Value, Status> {
    crate::check_namespace(namespace)?;
    Ok(tallies(reflectors, visitor, namespace, None))
}

/// Internal. As [`health`], and counts Gateways, and the HTTPRoutes that pintle serves, among the Ingresses.
///
/// # Errors
/// 400 for an invalid namespace.
#[doc(hidden)]
pub async fn health_with_routes(
    reflectors: &Reflectors,
    visitor: &dyn Visitor,
    namespace: &str,
) -> Result<Value, Status> {
    crate::check_namespace(namespace)?;
    let routes = count_gateways_and_routes(visitor, namespace).await;
    Ok(tallies(reflectors, visitor, namespace, routes))
}

/// A route's conditions do not cover the address and the certificates of its Gateway, so Gateways count too.
async fn count_gateways_and_routes(visitor: &dyn Visitor, namespace: &str) -> Option<Tally> {
    let mut tally = None;
    let now = clock::unix_seconds();

    for one in list::<Gateway>(visitor, namespace, "gateways", &mut tally).await {
        tally.get_or_insert_default().add(&format!("gateways.{GROUP}"), &one.metadata, gateway(&one, now));
    }
    for route in list::<HttpRoute>(visitor, namespace, "httproutes", &mut tally).await {
        if let Some(state) = http_route(&route, now) {
            tally.get_or_insert_default().add(&format!("httproutes.{GROUP}"), &route.metadata, state);
        }
    }
    tally
}

/// Lists a resource of the Gateway API, whose CRDs are optional and so have no shared cache. Empty without the CRD or
/// the permission. An unreadable list counts in `tally` as one unknown object, so that not everything looks served.
async fn list<K: DeserializeOwned>(
    visitor: &dyn Visitor,
    namespace: &str,
    plural: &str,
    tally: &mut Option<Tally>,
) -> Vec<K> {
    #[derive(Deserialize)]
    struct List<K> {
        items: Vec<K>,
    }

    let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    let path = format!("/apis/{GROUP}/v1{scope}/{plural}");
    if !visitor.may_get(&path) {
        return Vec::new();
    }

    let request = visitor.get(format!("{path}?limit={}", limits::ROUTES));
    let list = match clock::timeout(limits::ROUTES_TIMEOUT, request).await {
        Ok(Ok(body)) => serde_json::from_slice::<List<K>>(&body).ok(),
        Ok(Err(refusal)) if refusal.code == 404 => return Vec::new(),
        _ => None,
    };
    if list.is_none() {
        tally.get_or_insert_default().add(plural, &ObjectMeta::default(), State::Starting);
    }
    list.map_or_else(Vec::new, |list| list.items)
}

fn tallies(reflectors: &Reflectors, visitor: &dyn Visitor, namespace: &str, routes: Option<Tally>) -> Value {
    let (reader, now) = (Reader { reflectors, visitor, namespace }, clock::unix_seconds());
    let (mut workloads, mut ingresses, mut certificates) = (None, routes, None);
    reader.count(&mut workloads, Selection::all(), |one| deployment(one, now));
    reader.count(&mut workloads, Selection::all(), |set: &StatefulSet| {
        let wanted = set.spec.as_ref().and_then(|spec| spec.replicas);
        replicas(
            set.status.as_ref().and_then(|status| status.ready_replicas),
            wanted,
            is_recent(&set.metadata.creation_timestamp, now),
        )
    });
    reader.count(&mut workloads, Selection::all(), |set: &DaemonSet| {
        let [ready, wanted] =
            set.status.as_ref().map_or([0, 0], |status| [status.number_ready, status.desired_number_scheduled]);
        replicas(Some(ready), Some(wanted), is_recent(&set.metadata.creation_timestamp, now))
    });
    reader.count(&mut workloads, Selection::all(), |one| job(one, now));
    let served = std::cell::LazyCell::new(|| reader.served());
    let classes = reflectors.selected::<IngressClass>(Selection::all());
    reader.count(&mut ingresses, Selection::all(), |one: &Ingress| {
        if !classes.is_ready() || ingresses::is_ours(one, &classes) {
            own_ingress(one, now)
        } else {
            foreign_ingress(one, &served, now)
        }
    });
    reader.count(&mut certificates, Selection::fields("type=kubernetes.io/tls"), |one| certificate(one, now));
    json!({"workloads": workloads, "ingresses": ingresses, "certificates": certificates})
}

impl Reader<'_> {
    fn list<K: Reflected>(&self, selection: Selection) -> Option<Vec<Arc<K>>> {
        let cache = Some(self.reflectors.selected::<K>(selection)).filter(|cache| cache.is_ready())?;
        Some(if self.namespace.is_empty() { cache.list() } else { cache.in_namespace(self.namespace) })
    }

    fn count<K: Reflected>(&self, tally: &mut Option<Tally>, selection: Selection, state: impl Fn(&K) -> State) {
        let path = K::url_path(&(), Some(self.namespace).filter(|namespace| !namespace.is_empty()));
        let Some(objects) = self.visitor.may_get(&path).then(|| self.list::<K>(selection)).flatten() else { return };
        let (tally, kind) = (tally.get_or_insert_default(), format!("{}.{}", K::plural(&()), K::group(&())));
        for object in objects {
            tally.add(kind.trim_end_matches('.'), object.meta(), state(&object));
        }
    }

    /// The Services that have a ready endpoint, or need none.
    fn served(&self) -> HashSet<Key> {
        let slices = self.list::<EndpointSlice>(Selection::all()).unwrap_or_default();
        let with_endpoints = slices.iter().filter_map(|slice| {
            slice
                .endpoints
                .iter()
                .flatten()
                .find(|one| one.conditions.as_ref().is_none_or(|it| it.ready != Some(false)))?;
            let service = slice.metadata.labels.as_ref()?.get("kubernetes.io/service-name")?;
            Some(Key::new(slice.metadata.namespace.as_deref()?, service))
        });
        let services = self.list::<Service>(Selection::all()).unwrap_or_default();
        let external = services.iter().filter(|one| one.spec.as_ref().is_some_and(|spec| spec.external_name.is_some()));
        with_endpoints.chain(external.map(|service| key(&service.metadata))).collect()
    }
}

fn key(meta: &ObjectMeta) -> Key {
    Key::new(meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default())
}

fn is_recent(time: &Option<Time>, now: i64) -> bool {
    time.as_ref().is_some_and(|time| now - time.0.as_second() < limits::STARTING_SECONDS)
}

fn replicas(ready: Option<i32>, wanted: Option<i32>, is_starting: bool) -> State {
    match (ready.unwrap_or(0), wanted.unwrap_or(0)) {
        (ready, wanted) if ready >= wanted => State::Healthy,
        _ if is_starting => State::Starting,
        (ready, wanted) => State::Failing(format!("{ready} of {wanted} ready")),
    }
}

fn deployment(deployment: &Deployment, now: i64) -> State {
    let status = deployment.status.as_ref();
    let condition = |kind: &str| status?.conditions.iter().flatten().find(|one| one.type_ == kind);
    let is_starting = condition("ReplicaFailure").is_none()
        && condition("Progressing").is_none_or(|one| is_recent(&one.last_update_time, now));
    match replicas(
        status.and_then(|status| status.ready_replicas),
        deployment.spec.as_ref().and_then(|spec| spec.replicas),
        is_starting,
    ) {
        State::Healthy | State::Starting if condition("Progressing").is_some_and(|one| one.status == "False") => {
            State::Failing("rollout stuck".to_owned())
        }
        state => state,
    }
}

/// A failed Job stays until somebody deletes it, so it counts for a day.
fn job(job: &Job, now: i64) -> State {
    let mut conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let failed = conditions
        .find(|one| one.type_ == "Failed" && one.status == "True")
        .and_then(|one| one.last_transition_time.as_ref());
    if failed.is_some_and(|time| now - time.0.as_second() < DAY) {
        State::Failing("failed".to_owned())
    } else {
        State::Healthy
    }
}

/// Reads the status that the proxies report.
fn own_ingress(ingress: &Ingress, now: i64) -> State {
    let meta = &ingress.metadata;
    let status = ingress_status::Status::read(
        ingresses::annotation(ingress, ingress_status::ANNOTATION),
        meta.uid.as_deref().unwrap_or_default(),
        meta.generation.unwrap_or_default(),
    );
    let state = match (status.worst().filter(|(_, problem)| problem.failing), &status.unknown) {
        (Some((Some(route), problem)), _) => State::Failing(format!("{}: {}", route.name(), problem.message)),
        (Some((None, problem)), _) => State::Failing(problem.message.clone()),
        (None, _) if !has_address(ingress) => State::Failing("no address".to_owned()),
        (None, Some(why)) => State::Unknown(format!("unknown: {why}")),
        (None, None) => return State::Healthy,
    };
    if is_recent(&meta.creation_timestamp, now) { State::Starting } else { state }
}

/// Reads the standard conditions, whichever controller writes them.
fn gateway(gateway: &Gateway, now: i64) -> State {
    let status = &gateway.status;
    let of_listeners = status.listeners.iter().flat_map(|listener| &listener.conditions);
    let conditions = of_listeners.chain(&status.conditions);
    // `Programmed` comes last, because it may only repeat the others.
    let failed = ["Accepted", "ResolvedRefs", "Programmed"]
        .into_iter()
        .find_map(|kind| conditions.clone().find(|one| one.type_ == kind && one.status == "False"));
    let is_programmed = status.conditions.iter().any(|one| one.type_ == "Programmed" && one.status == "True");

    let state = match failed {
        Some(failed) => State::Failing(failed.message.clone()),
        None if is_programmed => return State::Healthy,
        None => State::Unknown("unknown: no controller has reported".to_owned()),
    };
    if is_recent(&gateway.metadata.creation_timestamp, now) { State::Starting } else { state }
}

/// `None` if the route names no Gateway that pintle serves.
fn http_route(route: &HttpRoute, now: i64) -> Option<State> {
    let parents = route.status.parents.iter().filter(|parent| parent.controller_name == CONTROLLER);
    let conditions: Vec<_> = parents.flat_map(|parent| &parent.conditions).collect();
    let failed = conditions.iter().find(|one| one.status == "False" || one.type_ == "HostConflict");
    let state = match (failed, conditions.iter().find(|one| one.type_ == ROUTE_CONDITION)) {
        (Some(failed), _) => State::Failing(failed.message.clone()),
        (None, Some(reported)) if reported.status == "True" => return Some(State::Healthy),
        (None, Some(reported)) => State::Unknown(format!("unknown: {}", reported.message)),
        (None, None) if conditions.is_empty() => return None,
        (None, None) => State::Unknown("unknown: the proxies have not reported".to_owned()),
    };
    Some(if is_recent(&route.metadata.creation_timestamp, now) { State::Starting } else { state })
}

fn has_address(ingress: &Ingress) -> bool {
    let addresses = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    addresses.is_some_and(|addresses| !addresses.is_empty())
}

/// Another controller reports only an address.
fn foreign_ingress(ingress: &Ingress, served: &HashSet<Key>, now: i64) -> State {
    let Some(spec) = &ingress.spec else { return State::Healthy };
    let paths = spec.rules.iter().flatten().filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths);
    let mut services =
        paths.map(|path| &path.backend).chain(&spec.default_backend).filter_map(|backend| backend.service.as_ref());
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let problem = match services.find(|service| !served.contains(&Key::new(namespace, &service.name))) {
        Some(service) => format!("no ready pod behind {}", service.name),
        None if !has_address(ingress) => "no address".to_owned(),
        None => return State::Healthy,
    };
    if is_recent(&ingress.metadata.creation_timestamp, now) { State::Starting } else { State::Failing(problem) }
}

fn certificate(secret: &Secret, now: i64) -> State {
    let validity = || {
        let (_, pem) = x509_parser::pem::parse_x509_pem(&secret.data.as_ref()?.get("tls.crt")?.0).ok()?;
        let validity = pem.parse_x509().ok()?.validity().clone();
        Some((validity.not_before.timestamp(), validity.not_after.timestamp()))
    };
    match validity() {
        None => State::Failing("no valid certificate".to_owned()),
        Some((_, end)) if end <= now => State::Failing("expired".to_owned()),
        // Issuers renew after two thirds of the lifetime.
        Some((start, end)) if end - now < (end.saturating_sub(start) / 6).min(14 * DAY) => {
            State::Failing(format!("expires within {} days", (end - now) / DAY + 1))
        }
        Some(_) => State::Healthy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ingress_is_served_only_if_its_status_says_so() {
        let state = |status: Value| {
            let ingress = json!({"metadata": {"uid": "u", "annotations": {ingress_status::ANNOTATION: status.to_string()}},
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
            own_ingress(&serde_json::from_value(ingress).expect("an Ingress"), 0)
        };
        let route = json!({"host": "a.org", "path": "/", "problems": [{"message": "blocked", "failing": true}]});
        assert_eq!(state(json!({"uid": "u"})), State::Healthy);
        assert_eq!(state(json!({"uid": "u", "routes": [route]})), State::Failing("a.org/: blocked".to_owned()));
        assert!(matches!(state(json!({"uid": "former"})), State::Unknown(_)));
    }

    #[test]
    fn route_is_served_only_if_the_proxies_reach_its_backends() {
        let state = |controller: &str, status: &str| {
            let conditions = json!([{"type": ROUTE_CONDITION, "status": status, "message": "blocked"}]);
            let route = json!({"status": {"parents": [{"controllerName": controller, "conditions": conditions}]}});
            http_route(&serde_json::from_value(route).expect("a route"), 0)
        };
        assert_eq!(state(CONTROLLER, "True"), Some(State::Healthy));
        assert_eq!(state(CONTROLLER, "False"), Some(State::Failing("blocked".to_owned())));
        assert!(matches!(state(CONTROLLER, "Unknown"), Some(State::Unknown(_))));
        assert_eq!(state("example.org/other", "False"), None);
    }

    #[test]
    fn gateway_without_an_address_or_a_certificate_is_failing() {
        let state = |programmed: &str, resolved: &str| {
            let listener = json!({"conditions": [{"type": "Conflicted", "status": "False"},
                {"type": "ResolvedRefs", "status": resolved, "message": "no certificate"}]});
            let conditions = json!([{"type": "Programmed", "status": programmed, "message": "no address"}]);
            let object = json!({"status": {"conditions": conditions, "listeners": [listener]}});
            gateway(&serde_json::from_value(object).expect("a Gateway"), 0)
        };
        assert_eq!(state("True", "True"), State::Healthy);
        assert_eq!(state("False", "True"), State::Failing("no address".to_owned()));
        assert_eq!(state("True", "False"), State::Failing("no certificate".to_owned()));
        assert!(matches!(state("Unknown", "True"), State::Unknown(_)));
    }

    #[test]
    fn route_that_has_lost_a_host_is_failing() {
        let conditions = json!([{"type": "HostConflict", "status": "True", "message": "lost"}]);
        let route = json!({"status": {"parents": [{"controllerName": CONTROLLER, "conditions": conditions}]}});
        let state = http_route(&serde_json::from_value(route).expect("a route"), 0);
        assert_eq!(state, Some(State::Failing("lost".to_owned())));
    }

    #[test]
    fn a_deployment_without_pods_fails_at_once_if_they_are_refused() {
        let state = |conditions: Value, now| {
            let object =
                json!({"spec": {"replicas": 3, "selector": {}, "template": {}}, "status": {"conditions": conditions}});
            deployment(&serde_json::from_value(object).expect("a Deployment"), now)
        };
        let progress = json!({"type": "Progressing", "status": "True", "lastUpdateTime": "1970-01-01T00:00:00Z"});
        let failing = || State::Failing("0 of 3 ready".to_owned());
        assert_eq!([state(json!([progress]), 5), state(json!([progress]), 500)], [State::Starting, failing()]);
        assert_eq!(state(json!([progress, {"type": "ReplicaFailure", "status": "True"}]), 5), failing());
    }
}
