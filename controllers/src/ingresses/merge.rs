//! Merges the reports of the proxies into the status of one Ingress, or one backend of Gateways. Pure.
//!
//! Invariant: the status has no counts or times, so it changes only when a problem does.

use k8s_openapi::api::networking::v1::Ingress;
use pintle_rules::ingress_status::{ConnectionFailure, Problem, Report, Route, Status, reason};

use super::problems;
use crate::limits;

/// What the proxies say about one version of an Ingress.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Observed {
    pub status: Status,
    pub are_policies_enforced: bool,
}

impl Observed {
    pub fn is_about(&self, ingress: &Ingress) -> bool {
        ingress.metadata.uid.as_deref().unwrap_or_default() == self.status.uid
            && ingress.metadata.generation.unwrap_or_default() == self.status.observed_generation
    }
}

/// Merges the `reports` of these nodes. A node that does not respond has none.
pub(super) fn observe(ingress: &Ingress, reports: &[(&str, Option<&Report>)]) -> Observed {
    let meta = &ingress.metadata;
    observe_entry(meta.uid.as_deref().unwrap_or_default(), meta.generation.unwrap_or_default(), reports)
}

/// As [`observe`], for the entry `id` of the reports.
pub(super) fn observe_entry(id: &str, generation: i64, reports: &[(&str, Option<&Report>)]) -> Observed {
    let status = Status {
        uid: id.to_owned(),
        observed_generation: generation,
        unknown: reports
            .is_empty()
            .then(|| "no ready node has an ingress-port and matches pintle.io/node-selector, if set".to_owned()),
        ..Status::default()
    };
    let mut observed = Observed { status, are_policies_enforced: false };
    let status = &mut observed.status;

    for (node, report) in reports {
        let Some(report) = report else {
            status.unknown.get_or_insert_with(|| format!("the proxy of node {node} is down, or too old to report"));
            continue;
        };
        let own = report.ingresses.as_ref().and_then(|all| all.get(&status.uid));
        let Some(own) = own.filter(|own| own.generation == status.observed_generation) else {
            status.unknown.get_or_insert_with(|| format!("the proxy of node {node} has not loaded this version"));
            continue;
        };

        observed.are_policies_enforced |= report.enforces_policies;
        if status.routes.is_empty() {
            status.routes.clone_from(&own.routes);
        }
        let failures: Vec<_> = report.failures.iter().filter(|failure| failure.ingress == status.uid).collect();
        for (route, reported) in status.routes.iter_mut().zip(&own.routes) {
            let failure =
                failures.iter().find(|failure| failure.service == route.service && failure.port == route.port);
            for problem in reported.problems.iter().cloned().chain(failure.map(|one| connection_problem(node, one))) {
                add(route, problem);
            }
        }
    }
    observed
}

fn connection_problem(node: &str, failure: &ConnectionFailure) -> Problem {
    let ConnectionFailure { service, error, .. } = failure;
    let pods = match failure.address {
        Some(address) if !failure.is_total => format!("the pod {address}"),
        _ => "any pod".to_owned(),
    };
    let message = format!("the proxy of node {node} cannot connect to {pods} of Service {service}: {error}");
    Problem { reason: reason::CONNECTION_FAILED.to_owned(), message, failing: failure.is_total }
}

/// Keeps one problem for each reason: the first that fails requests, or else the first.
fn add(route: &mut Route, problem: Problem) {
    match route.problems.iter_mut().find(|known| known.reason == problem.reason) {
        Some(known) if problem.failing && !known.failing => *known = problem,
        Some(_) => (),
        None => route.problems.push(problem),
    }
}

/// Adds the problems that the controller has `found` in the objects, and cuts the status to its limit.
pub(super) fn complete(status: &mut Status, found: Vec<problems::Problem>) {
    let has_report = !status.routes.is_empty();
    for (name, message) in found {
        let is_reported = status.all_problems().any(|(_, known)| known.reason == name && known.failing);
        let failing = match name {
            _ if is_reported => continue,
            // The proxy knows whether a request needs the Service or the Secret.
            reason::INVALID_BACKEND | reason::INVALID_CERTIFICATE => !has_report,
            reason::ANNOTATION_IGNORED | reason::AUTH_URL_NEEDS_PERMISSION => false,
            _ => true,
        };
        status.problems.push(Problem { reason: name.to_owned(), message, failing });
    }

    if status.routes.len() > limits::INGRESS_STATUS_ROUTES {
        status.omitted_routes = Some(status.routes.len() - limits::INGRESS_STATUS_ROUTES);
        status.routes.sort_by_key(|route| (!route.problems.iter().any(|one| one.failing), route.problems.is_empty()));
        status.routes.truncate(limits::INGRESS_STATUS_ROUTES);
    }
    for problem in status.routes.iter_mut().flat_map(|route| &mut route.problems).chain(&mut status.problems) {
        problem.message = problem.message.chars().take(limits::INGRESS_STATUS_MESSAGE).collect();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn report(generation: i64, failures: Value) -> Report {
        let routes = json!([{ "host": "a.org", "path": "/", "service": "web", "port": "80" }]);
        let report =
            json!({ "ingresses": { "u": { "generation": generation, "routes": routes } }, "failures": failures });
        serde_json::from_value(report).expect("report")
    }

    fn status(reports: &[(&str, Option<&Report>)]) -> Status {
        let ingress = serde_json::from_value(json!({ "metadata": { "uid": "u", "generation": 2 } })).expect("ingress");
        observe(&ingress, reports).status
    }

    #[test]
    fn missing_or_outdated_report_of_one_node_makes_the_status_unknown() {
        let (current, outdated) = (report(2, json!([])), report(1, json!([])));
        assert_eq!(status(&[("a", Some(&current))]).unknown, None);
        assert!(status(&[]).unknown.is_some());
        for other in [None, Some(&outdated)] {
            assert!(status(&[("a", Some(&current)), ("b", other)]).unknown.is_some_and(|why| why.contains("node b")));
        }
    }

    #[test]
    fn worst_node_decides_and_failures_of_other_ingresses_stay_out() {
        let failing = |uid: &str, is_total: bool| {
            report(
                2,
                json!([{ "ingress": uid, "service": "web", "port": "80", "error": "refused", "isTotal": is_total }]),
            )
        };
        let reports = [failing("other", true), failing("u", false), failing("u", true)];
        let merged = status(&[("a", Some(&reports[0])), ("b", Some(&reports[1])), ("c", Some(&reports[2]))]);
        let want = "the proxy of node c cannot connect to any pod of Service web: refused";
        assert_eq!(merged.routes[0].problems, [Problem::failing(reason::CONNECTION_FAILED, want)]);
    }

    #[test]
    fn failing_route_survives_the_size_limit() {
        let mut status = Status { routes: vec![Route::default(); 500], ..Status::default() };
        status.routes[499].problems.push(Problem::failing(reason::NO_ENDPOINTS, "none"));
        complete(&mut status, Vec::new());
        assert_eq!(status.routes.len(), limits::INGRESS_STATUS_ROUTES);
        assert!(status.worst().is_some());
    }
}
