//! The parsed APIServices: which group versions are routed to other servers, and the discovery order of all.

use std::collections::HashMap;
use std::sync::Arc;

use pintle_api::tree;
use serde_json::Value;

use super::GROUP;
use super::priorities::{self, Priority};
use crate::types::RequestInfo;
use crate::webhook::Target;

/// A group version that an APIService routes to an aggregated server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// Name of the APIService.
    pub name: String,
    pub group: String,
    pub version: String,
    /// The server, or the error in the APIService's spec.
    pub target: Result<Target, String>,
    /// The `Available` condition, as the leader last set it.
    pub is_available: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Registrations {
    /// The cache version of the APIServices that this was built from.
    pub version: u64,
    pub routes: Vec<Arc<Route>>,
    /// By name of the APIService.
    priorities: HashMap<String, Priority>,
}

impl Registrations {
    pub fn of(version: u64, services: &[Arc<Value>]) -> Self {
        let number = |service: &Value, key: &str| tree::int(service, &format!("/spec/{key}")).unwrap_or(0);
        let priority = |service: &Value| (number(service, "groupPriorityMinimum"), number(service, "versionPriority"));
        let name = |service: &Value| tree::text(service, "/metadata/name").to_owned();
        Self {
            version,
            routes: services.iter().filter_map(|service| route(service)).map(Arc::new).collect(),
            priorities: services.iter().map(|service| (name(service), priority(service))).collect(),
        }
    }

    pub fn route(&self, group: &str, version: &str) -> Option<&Arc<Route>> {
        self.routes.iter().find(|route| (route.group.as_str(), route.version.as_str()) == (group, version))
    }

    pub fn named(&self, name: &str) -> Option<&Arc<Route>> {
        self.routes.iter().find(|route| route.name == name)
    }

    /// Returns the route for a request to a resource, or to a version's discovery or OpenAPI document.
    pub fn route_of(&self, info: &RequestInfo) -> Option<Arc<Route>> {
        if self.routes.is_empty() {
            return None;
        }
        if info.is_resource {
            return self.route(&info.api_group, &info.version).cloned();
        }
        let parts: Vec<&str> = info.path.split('/').filter(|part| !part.is_empty()).collect();
        match parts[..] {
            ["apis", group, version] | ["openapi", "v3", "apis", group, version] => self.route(group, version).cloned(),
            _ => None,
        }
    }

    /// Returns each APIService with its availability. Local ones are always available.
    pub fn availability(&self) -> impl Iterator<Item = (&str, bool)> {
        self.priorities.keys().map(|name| (name.as_str(), self.named(name).is_none_or(|route| route.is_available)))
    }

    /// Returns the APIService's priority, or the default if it does not exist yet.
    pub fn priority(&self, group: &str, version: &str) -> Priority {
        let said = self.priorities.get(&format!("{version}.{group}")).copied();
        said.unwrap_or_else(|| priorities::of(group, version))
    }
}

fn route(service: &Value) -> Option<Route> {
    let spec = service.get("spec")?;
    let (group, version) = (tree::text(spec, "/group"), tree::text(spec, "/version"));
    if !spec["service"].is_object() || matches!(group, "" | GROUP) {
        return None;
    }
    let mut conditions = tree::list(service, "/status/conditions").iter();
    Some(Route {
        name: tree::text(service, "/metadata/name").to_owned(),
        group: group.to_owned(),
        version: version.to_owned(),
        target: Target::of_api_service(spec),
        is_available: conditions.any(|one| one["type"] == "Available" && one["status"] == "True"),
    })
}

#[cfg(test)]
mod tests {
    use http::Method;
    use pintle_api::kinds::Kinds;
    use serde_json::json;

    use super::*;
    use crate::protocol::request::{Query, resolve};

    #[test]
    fn apiservice_claims_its_version_but_never_core_group() {
        let service = |group: &str| {
            Arc::new(json!({"metadata": {"name": format!("v1.{group}")}, "spec": {"group": group, "version": "v1",
                "service": {"namespace": "a", "name": "api", "port": 443}}}))
        };
        let services = ["", GROUP, "x.example.com"].map(service);
        let registrations = Registrations::of(1, &services);
        for (path, claimed) in [
            ("/apis/x.example.com/v1", true),
            ("/apis/x.example.com/v1/namespaces/a/things/b/exec", true),
            ("/openapi/v3/apis/x.example.com/v1", true),
            ("/apis/x.example.com", false),
            ("/apis/x.example.com/v2/things", false),
            ("/api/v1/pods", false),
            ("/apis/apiregistration.k8s.io/v1/apiservices", false),
        ] {
            let info = resolve(Kinds::built_in(), &Method::GET, path, &Query::default()).expect("resolved");
            assert_eq!(registrations.route_of(&info).is_some(), claimed, "{path}");
        }
    }
}
