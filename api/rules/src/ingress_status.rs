//! Internal. The status of each host and path of an Ingress (ADR 72). Pure.
//!
//! Flow: each node's proxy has a [`Report`] → the leader polls the agents, and merges their reports into one [`Status`]
//! in an annotation of the Ingress → Events, the dashboard's Health and `pintle why` show that status. The backends of
//! Gateways are reported in the same way, and end in the [`ROUTE_CONDITION`] of their HTTPRoutes.
//!
//! Invariant: a status that is missing, or is about another version of the Ingress, is unknown and never fine.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::IngressBackend;
use serde::{Deserialize, Serialize};

/// Annotation of an Ingress: its [`Status`] as JSON.
pub const ANNOTATION: &str = "pintle.io/status";
/// The condition of an HTTPRoute that says whether the proxies reach its backends. If it has a message, its reason is
/// that of a [`Problem`], which is a warning while the condition is true.
pub const ROUTE_CONDITION: &str = "pintle.io/BackendsReachable";
/// The agent's path below `nodes/NAME/proxy`. The query `known=A,B` lists the digests that the caller has.
pub const PATH: &str = "/ingress-status";

/// The reasons of problems, which are also those of their Events.
pub mod reason {
    pub const INVALID_BACKEND: &str = "InvalidBackend";
    pub const NO_ENDPOINTS: &str = "NoReadyEndpoints";
    pub const INVALID_CERTIFICATE: &str = "InvalidCertificate";
    pub const INVALID_AUTHENTICATION: &str = "InvalidAuthentication";
    pub const INVALID_PATH: &str = "InvalidPath";
    pub const PATH_CONFLICT: &str = "PathConflict";
    pub const CONNECTION_FAILED: &str = "BackendConnectionFailed";
    pub const BLOCKED: &str = "BlockedByNetworkPolicy";
    pub const NOT_SERVED: &str = "AccessControlNotEnforced";
    pub const OVER_BUDGET: &str = "NamespaceBudgetExceeded";
    pub const AUTH_URL_NOT_PERMITTED: &str = "AuthUrlNotPermitted";
    /// A warning, in a cluster that does not enforce the permission yet.
    pub const AUTH_URL_NEEDS_PERMISSION: &str = "AuthUrlNeedsPermission";
    pub const ANNOTATION_IGNORED: &str = "AnnotationIgnored";
}

/// What one node's proxy knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// A hash of `ingresses`, which are the same on most nodes.
    pub digest: String,
    /// `None` in the response to a caller that has them.
    pub ingresses: Option<Arc<Ingresses>>,
    pub failures: Vec<ConnectionFailure>,
    /// Whether the agent enforces NetworkPolicies, rather than another component or none.
    pub enforces_policies: bool,
}

/// By UID. Each backend of Gateways is listed too, under its [`backend_id`], as an Ingress with a single route.
pub type Ingresses = BTreeMap<String, IngressReport>;

/// Identifies a backend of Gateways. Agents do not know the names of HTTPRoutes, so they report on backends.
pub fn backend_id(namespace: &str, service: &str, port: u16) -> String {
    format!("{namespace}/{service}:{port}")
}

/// The namespace in a [`backend_id`]; `None` for a UID.
pub fn backend_namespace(id: &str) -> Option<&str> {
    id.split_once('/').map(|(namespace, _)| namespace)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressReport {
    pub generation: i64,
    pub routes: Vec<Route>,
}

/// A backend of an Ingress with pods to which the proxy cannot connect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConnectionFailure {
    /// Its key in [`Ingresses`].
    pub ingress: String,
    pub service: String,
    pub port: String,
    /// One of the pods, and its error.
    pub address: Option<IpAddr>,
    pub error: String,
    /// Whether this holds for every pod, so that no retry helps.
    pub is_total: bool,
}

/// A host and path. The default backend has neither.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    pub host: String,
    pub path: String,
    /// Empty if the backend is not a Service.
    pub service: String,
    /// The name or number of the Service's port.
    pub port: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
}

impl Route {
    pub fn new(host: &str, path: &str, backend: &IngressBackend) -> Self {
        let service = backend.service.as_ref();
        let port = service.and_then(|service| service.port.as_ref());
        let port = port.and_then(|port| port.number.map(|number| number.to_string()).or_else(|| port.name.clone()));
        Self {
            host: host.to_owned(),
            path: format!("{path:.200}"),
            service: service.map(|service| service.name.clone()).unwrap_or_default(),
            port: port.unwrap_or_default(),
            problems: Vec::new(),
        }
    }

    /// The host and path, for messages.
    pub fn name(&self) -> String {
        match (self.host.as_str(), self.path.as_str()) {
            ("", "") => "the default backend".to_owned(),
            ("", path) => format!("*{path}"),
            (host, path) => format!("{host}{path}"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    pub reason: String,
    pub message: String,
    /// Whether requests fail. Otherwise it is a warning.
    pub failing: bool,
}

impl Problem {
    pub fn failing(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into(), failing: true }
    }

    pub fn warning(reason: &str, message: impl Into<String>) -> Self {
        Self { failing: false, ..Self::failing(reason, message) }
    }
}

/// The status of an Ingress on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// A copy of the manifest has the annotation too, but another UID.
    pub uid: String,
    pub observed_generation: i64,
    /// Why there may be more problems than those listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
    /// The problems of the whole Ingress.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    pub routes: Vec<Route>,
    /// The number of routes that did not fit. Those with problems are kept first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub omitted_routes: Option<usize>,
}

impl Status {
    /// Reads the annotation of the Ingress with this UID and generation.
    pub fn read(annotation: Option<&str>, uid: &str, generation: i64) -> Self {
        let unknown = |why: &str| Self { unknown: Some(why.to_owned()), ..Self::default() };
        match annotation.map(serde_json::from_str::<Self>) {
            Some(Ok(status)) if status.uid == uid && status.observed_generation == generation => status,
            Some(Ok(_)) => unknown("its status is that of an earlier version"),
            Some(Err(_)) => unknown("its status cannot be read"),
            None => unknown("it has no status yet"),
        }
    }

    /// All problems, each with its route unless it concerns the whole Ingress.
    pub fn all_problems(&self) -> impl Iterator<Item = (Option<&Route>, &Problem)> {
        let of_routes = self.routes.iter().flat_map(|route| route.problems.iter().map(move |one| (Some(route), one)));
        self.problems.iter().map(|problem| (None, problem)).chain(of_routes)
    }

    /// The first problem that fails requests, or else the first warning.
    pub fn worst(&self) -> Option<(Option<&Route>, &Problem)> {
        self.all_problems().min_by_key(|(_, problem)| !problem.failing)
    }
}

/// Says why the Service `name` cannot be a backend at `port`, which is a name or a number.
pub fn backend_problem(name: &str, port: &str, service: Option<&Service>) -> Option<String> {
    const LISTED_PORTS: usize = 8;

    if name.is_empty() {
        return Some("a backend is a resource, and only Services are supported".to_owned());
    }
    let Some(service) = service else { return Some(format!("Service {name} does not exist")) };
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return Some(format!("Service {name} has the type ExternalName, which is not supported"));
    }
    let ports = || spec.ports.iter().flatten();
    if ports().any(|one| one.name.as_deref() == Some(port) || one.port.to_string() == port) {
        return None;
    }
    let has: Vec<String> = ports().take(LISTED_PORTS).map(|one| one.port.to_string()).collect();
    Some(format!("Service {name} has no port {port} (it has {})", has.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_outdated_or_copied_status_is_unknown() {
        let text = r#"{"uid": "u", "observedGeneration": 2, "addedLater": 1}"#;
        assert_eq!(Status::read(Some(text), "u", 2).unknown, None);
        for (annotation, uid, generation) in
            [(None, "u", 2), (Some("{"), "u", 2), (Some(text), "v", 2), (Some(text), "u", 3)]
        {
            assert!(Status::read(annotation, uid, generation).unknown.is_some(), "{annotation:?} {uid} {generation}");
        }
    }
}
