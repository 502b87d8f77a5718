//! Turns what the proxies report about backends into a condition of each HTTPRoute (ADR 72). Pure.
//!
//! Invariants: a route learns nothing about a Service that it may not use, and no names of another namespace's
//! policies. A new leader keeps its predecessor's condition until it has polled the proxies.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use pintle_rules::gateways::CONTROLLER;
use pintle_rules::gateways::api::{HttpRoute, ParentStatus, RouteStatus};
use pintle_rules::ingress_status::{Problem, ROUTE_CONDITION, Status, backend_id, reason};

/// The merged reports of the proxies.
#[derive(PartialEq)]
pub(crate) struct BackendStatuses {
    /// The term in which they were polled.
    pub term: u64,
    pub by_id: BTreeMap<String, Status>,
}

/// Adds the condition for each Gateway that has accepted the route and all its references. Returns its problem.
pub(super) fn add_condition(
    route: &HttpRoute,
    planned: &mut RouteStatus,
    statuses: Option<&BackendStatuses>,
    now: Time,
) -> Option<Problem> {
    if !planned.parents.iter().any(is_served) {
        return None;
    }

    let generation = route.metadata.generation;
    let old =
        route.status.parents.iter().flat_map(|parent| &parent.conditions).find(|old| old.type_ == ROUTE_CONDITION);
    let worst = worst_problem(route, statuses);
    let (status, reason, message) = match &worst {
        Ok(None) => ("True", "Reachable", ""),
        Ok(Some(one)) => (if one.failing { "False" } else { "True" }, one.reason.as_str(), one.message.as_str()),
        Err(why) => ("Unknown", "Pending", why.as_str()),
    };
    let condition = match old {
        Some(old) if statuses.is_none() && old.observed_generation == generation => old.clone(),
        _ => Condition {
            type_: ROUTE_CONDITION.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            observed_generation: generation,
            last_transition_time: old
                .filter(|old| old.status == status)
                .map_or(now, |old| old.last_transition_time.clone()),
        },
    };
    for parent in planned.parents.iter_mut().filter(|parent| is_served(parent)) {
        parent.conditions.push(condition.clone());
    }
    worst.unwrap_or_default()
}

fn is_served(parent: &ParentStatus) -> bool {
    let is_true = |name: &str| parent.conditions.iter().any(|one| one.type_ == name && one.status == "True");
    parent.controller_name == CONTROLLER && is_true("Accepted") && is_true("ResolvedRefs")
}

/// The first problem that fails requests, or else the first warning. The error says why that is unknown.
fn worst_problem(route: &HttpRoute, statuses: Option<&BackendStatuses>) -> Result<Option<Problem>, String> {
    let mut forwarding = route.spec.rules.iter().filter(|rule| !rule.backend_refs.is_empty());
    if forwarding.any(|rule| rule.backend_refs.iter().all(|one| one.weight == Some(0))) {
        let message = "all backends of a rule have the weight 0, so its requests get 500";
        return Ok(Some(Problem::failing(reason::INVALID_BACKEND, message)));
    }

    let own_namespace = route.metadata.namespace.as_deref().unwrap_or_default();
    let mut warning = None;
    let mut unknown = None;
    for backend in route.spec.rules.iter().flat_map(|rule| &rule.backend_refs).filter(|one| one.weight != Some(0)) {
        let namespace = backend.object.namespace.as_deref().unwrap_or(own_namespace);
        let id = backend_id(namespace, &backend.object.name, backend.port.unwrap_or_default());
        let Some(status) = statuses.and_then(|statuses| statuses.by_id.get(&id)) else {
            unknown.get_or_insert_with(|| format!("no proxy has reported on Service {id}"));
            continue;
        };
        unknown = unknown.or_else(|| status.unknown.clone());

        let Some(mut problem) = status.worst().map(|(_, problem)| problem.clone()) else { continue };
        if namespace != own_namespace {
            problem.message = format!("Service {id} has the problem {}", problem.reason);
        }
        if problem.failing {
            return Ok(Some(problem));
        }
        warning.get_or_insert(problem);
    }
    unknown.map_or(Ok(warning), Err)
}

#[cfg(test)]
mod tests {
    use pintle_client::object::time_now;
    use serde_json::{Value, json};

    use super::*;

    /// Its rule also has a backend that works.
    fn route(backend: Value) -> HttpRoute {
        let backends = [backend, json!({ "name": "good", "port": 80 })];
        let route = json!({ "metadata": { "namespace": "a" }, "spec": { "rules": [{ "backendRefs": backends }] } });
        serde_json::from_value(route).expect("a route")
    }

    /// Port 80 of the Services `web` is blocked, if the proxies have been polled.
    fn status(route: &HttpRoute, resolved: &str, is_polled: bool) -> RouteStatus {
        let blocked = Status { problems: vec![Problem::failing(reason::BLOCKED, "policy p")], ..Status::default() };
        let by_id = ["a/web:80", "b/web:80"].map(|id| (id.to_owned(), blocked.clone()));
        let mut statuses = BackendStatuses { term: 1, by_id: by_id.into() };
        statuses.by_id.insert("a/good:80".to_owned(), Status::default());

        let conditions =
            json!([{ "type": "Accepted", "status": "True" }, { "type": "ResolvedRefs", "status": resolved }]);
        let planned = json!({ "parents": [{ "controllerName": CONTROLLER, "conditions": conditions }] });
        let mut planned: RouteStatus = serde_json::from_value(planned).expect("a status");
        add_condition(route, &mut planned, is_polled.then_some(&statuses), time_now());
        planned
    }

    #[test]
    fn route_shows_only_the_backends_that_it_uses() {
        for (backend, want, names_policy) in [
            (json!({ "name": "web", "port": 80 }), "False", true),
            (json!({ "name": "web", "port": 80, "namespace": "b" }), "False", false),
            (json!({ "name": "web", "port": 80, "weight": 0 }), "True", false),
            (json!({ "name": "new", "port": 80 }), "Unknown", false),
        ] {
            let route = route(backend);
            let found = status(&route, "True", true).parents[0].conditions[2].clone();
            assert_eq!((found.status.as_str(), found.message.contains("policy p")), (want, names_policy));
            assert_eq!(status(&route, "False", true).parents[0].conditions.len(), 2);
        }
    }

    #[test]
    fn rule_without_any_weight_fails() {
        let mut route = route(json!({ "name": "web", "port": 80, "weight": 0 }));
        route.spec.rules[0].backend_refs.truncate(1);
        assert_eq!(status(&route, "True", true).parents[0].conditions[2].reason, reason::INVALID_BACKEND);
    }

    #[test]
    fn new_leader_keeps_the_condition_of_an_unchanged_route() {
        let mut route = route(json!({ "name": "web", "port": 80 }));
        route.status = status(&route, "True", true);
        assert_eq!(status(&route, "True", false), route.status);
        route.metadata.generation = Some(2);
        assert_eq!(status(&route, "True", false).parents[0].conditions[2].status, "Unknown");
    }
}
