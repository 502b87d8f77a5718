//! Explains why a Gateway or a route does not serve, from their conditions and the route's Services.

use pintle_rules::ingress_status::{Problem, ROUTE_CONDITION, Status};
use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::ingress;
use crate::inquiry::{Found, Inquiry, condition, items, names_of, quoted, text};
use crate::kind::{GATEWAY_API, Kind, ObjectRef};

/// The backends of a route that are followed.
const FOLLOWED: usize = 8;

/// The Gateway API's reasons, with what they mean and the next step.
const REASONS: [(&str, &str, &str); 7] = [
    (
        "NotAllowedByListeners",
        "the Gateway's listeners do not allow routes from this namespace, or of this kind",
        "Set allowedRoutes.namespaces.from to All or Selector in the listener.",
    ),
    (
        "NoMatchingListenerHostname",
        "none of its hostnames matches the hostname of a listener",
        "Correct the hostnames of the route or the listener.",
    ),
    (
        "NoMatchingParent",
        "the Gateway has no listener with the sectionName or port of its parentRef",
        "Correct the parentRef.",
    ),
    (
        "RefNotPermitted",
        "it refers to another namespace, where no ReferenceGrant permits that",
        "Create a ReferenceGrant in the namespace of the Service or Secret.",
    ),
    (
        "BackendNotFound",
        "a Service of its backendRefs, or its port, does not exist",
        "Correct the name, namespace or port in backendRefs.",
    ),
    ("InvalidCertificateRef", "the TLS Secret is missing or invalid", "Create the Secret, or correct certificateRefs."),
    ("PortUnavailable", "its port is taken", "Choose another port."),
];

/// The finding about the first of `conditions` that reports a problem.
fn of_conditions(what: &str, conditions: &[Value]) -> Option<Finding> {
    let is_bad = |one: &&Value| {
        (one["status"] == "False")
            != matches!(text(one, "/type"), "Conflicted" | "HostConflict" | "OverlappingTLSConfig")
            && one["status"] != "Unknown"
            && one["type"] != ROUTE_CONDITION
    };
    // `Programmed` only repeats the others.
    let bad = conditions.iter().filter(is_bad).min_by_key(|one| one["type"] == "Programmed")?;
    let (reason, message) = (text(bad, "/reason"), quoted(text(bad, "/message")));
    Some(match REASONS.iter().find(|(known, ..)| *known == reason) {
        Some((_, meaning, next)) => {
            Finding::broken(Cause::Configuration, format!("{what} does not work, because {meaning}: {message}."), *next)
        }
        None => Finding::broken(
            Cause::Configuration,
            format!("{what} does not work ({}): {message}.", quoted(reason)),
            "Change its spec accordingly.",
        ),
    })
}

pub async fn explain(inquiry: &mut Inquiry<'_>, gateway: &Value) -> Finding {
    let (me, class) = (ObjectRef::of(Kind::Gateway, gateway), text(gateway, "/spec/gatewayClassName"));
    let listeners = items(gateway, "/status/listeners");
    let routes: i64 = listeners.iter().filter_map(|listener| listener["attachedRoutes"].as_i64()).sum();
    inquiry.note(&me, format!("has the class {}, and {routes} attached routes", quoted(class)));
    let of_listener =
        |one: &Value| of_conditions(&format!("The listener {} of {me}", text(one, "/name")), items(one, "/conditions"));
    if let Some(finding) = listeners
        .iter()
        .find_map(of_listener)
        .or_else(|| of_conditions("The Gateway", items(gateway, "/status/conditions")))
    {
        return finding;
    }
    if condition(gateway, "Programmed", "True").is_some() {
        return match routes {
            0 => Finding::doubt(
                "It is programmed, but no route is attached to it.",
                "Ask why about the route: pintle why httproute/NAME",
            ),
            _ => Finding::fine("It is programmed, and has routes. Those are diagnosed on their own."),
        };
    }
    match inquiry.list(&format!("{GATEWAY_API}/gatewayclasses"), &[]).await {
        Some(classes) if classes.iter().all(|one| one["metadata"]["name"] != class) => Finding::broken(
            Cause::MissingReference,
            format!("The Gateway {} asks for the GatewayClass {}, which does not exist.", me.name, quoted(class)),
            format!("Set gatewayClassName to one of: {}. Or install that controller.", names_of(&classes)),
        ),
        _ => Finding::waiting(format!(
            "The controller of the GatewayClass {} has not programmed it. Check that it runs.",
            quoted(class)
        )),
    }
}

/// `None` for a route that pintle does not serve.
fn status_of_proxies(parents: &[Value]) -> Option<Status> {
    let found =
        parents.iter().flat_map(|parent| items(parent, "/conditions")).find(|one| one["type"] == ROUTE_CONDITION)?;
    let (reason, message) = (text(found, "/reason"), text(found, "/message"));
    let mut status = Status::default();
    match text(found, "/status") {
        "True" if message.is_empty() => (),
        "True" => status.problems.push(Problem::warning(reason, message)),
        "False" => status.problems.push(Problem::failing(reason, message)),
        _ => status.unknown = Some(message.to_owned()),
    }
    Some(status)
}

pub async fn explain_route(inquiry: &mut Inquiry<'_>, kind: Kind, route: &Value) -> Finding {
    let me = ObjectRef::of(kind, route);
    let referenced = |kind: Kind, reference: &Value| {
        let namespace = reference["namespace"].as_str().unwrap_or(&me.namespace).to_owned();
        reference["kind"].as_str().is_none_or(|name| name == kind.name()).then(|| ObjectRef {
            kind,
            namespace,
            name: text(reference, "/name").to_owned(),
        })
    };
    let (parents, statuses) = (items(route, "/spec/parentRefs"), items(route, "/status/parents"));
    inquiry.note(&me, format!("names {} parents, of which {} have responded", parents.len(), statuses.len()));
    if parents.is_empty() {
        return Finding::broken(Cause::Configuration, "It names no Gateway.", "Add one to parentRefs.");
    }
    let mut worst = statuses.iter().find_map(|status| of_conditions("The route", items(status, "/conditions")));
    for gateway in parents.iter().filter_map(|parent| referenced(Kind::Gateway, parent)).take(FOLLOWED) {
        if worst.is_some() {
            break;
        }
        worst = match inquiry.find(&gateway.path()).await {
            Found::Object(found) => {
                Some(crate::follow(inquiry, Kind::Gateway, &found).await).filter(|finding| finding.verdict.is_problem())
            }
            Found::Missing => Some(Finding::broken(
                Cause::MissingReference,
                format!(
                    "Its parentRef names the Gateway {}, which does not exist in the namespace {}.",
                    quoted(&gateway.name),
                    quoted(&gateway.namespace)
                ),
                "Correct the name. If the Gateway is in another namespace, add that namespace to the parentRef.",
            )),
            Found::Unreadable => None,
        };
    }
    let mut worst = worst.unwrap_or_else(|| match statuses {
        [] => Finding::waiting("No Gateway has accepted it yet."),
        _ => Finding::fine("Its Gateway has accepted it, and its Services work."),
    });
    let reported = status_of_proxies(statuses);
    let backends: Vec<&Value> =
        items(route, "/spec/rules").iter().flat_map(|rule| items(rule, "/backendRefs")).collect();
    for backend in backends.into_iter().filter(|backend| backend["weight"] != 0).take(FOLLOWED) {
        if let Some(service) = referenced(Kind::Service, backend).filter(|_| worst.verdict != Verdict::Broken) {
            worst = worst.or_worse(ingress::of_backend(inquiry, &service, &backend["port"], reported.as_ref()).await);
        }
    }
    // A Service shows the cause behind what the proxies report.
    if let Some(reported) = reported.filter(|_| !worst.verdict.is_problem()) {
        worst = worst.or_worse(ingress::of_status(inquiry, &me, &reported).await);
    }
    inquiry.skip("what the application answers for the route's paths");
    worst
}
