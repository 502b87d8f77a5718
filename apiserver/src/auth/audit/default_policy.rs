//! The built-in audit policy. Pure.
//!
//! It is code rather than a Policy, because that format can select neither by the response nor by the connection.

use crate::types::{MASTERS, RequestInfo, SERVERS, UserInfo};

const NODES: &str = "system:nodes";
const HEALTH_PATHS: [&str; 3] = ["healthz", "livez", "readyz"];
/// The subresources that reach into a pod or node, whatever the verb.
const CONNECTIONS: [&str; 5] = ["exec", "attach", "portforward", "proxy", "log"];
/// The routes below `/pintle/v1/` that dashboards poll. Queries are reads even with `POST`.
const QUERIES: [&str; 2] = ["prometheus/", "loki/"];
const POLLED: [&str; 5] = ["overview", "nodes", "members", "alerts", "warm"];

/// When a request is recorded, at the level `Metadata`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    Always,
    /// If the response is 401 or 403.
    IfRefused,
    Never,
}

/// How a request's user was established.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    InProcess,
    Network,
    Impersonation,
}

pub(super) fn select(user: &UserInfo, origin: Origin, info: &RequestInfo) -> Selection {
    let root = info.path.split('/').nth(1).unwrap_or_default();
    if HEALTH_PATHS.contains(&root) {
        return Selection::Never;
    }

    let is_wanted = match origin {
        Origin::Impersonation => true,
        // A name alone proves nothing: an administrator can issue a certificate for it.
        Origin::InProcess if user.in_group(MASTERS) && user.name.starts_with("system:") => return Selection::Never,
        _ if user.in_group(SERVERS) => is_write(info),
        _ if user.in_group(NODES) && !user.in_group(MASTERS) => is_node_registration(info),
        _ if info.is_resource => is_sensitive(info) || (is_write(info) && !is_routine_write(info)),
        _ => is_administration(info),
    };
    if is_wanted { Selection::Always } else { Selection::IfRefused }
}

/// Whether a request without impersonation is recorded only if it is refused, whoever makes it.
pub(super) fn is_routine_read(info: &RequestInfo) -> bool {
    info.is_resource && !is_write(info) && !is_sensitive(info)
}

fn is_write(info: &RequestInfo) -> bool {
    !matches!(info.verb.as_str(), "get" | "list" | "watch" | "head")
}

fn is_sensitive(info: &RequestInfo) -> bool {
    let is_secret = info.api_group.is_empty() && info.resource == "secrets";
    is_secret || info.api_group == "pintle.io" || CONNECTIONS.contains(&info.subresource.as_str())
}

/// Leader election, Events, and reviews, which store nothing.
fn is_routine_write(info: &RequestInfo) -> bool {
    match (info.api_group.as_str(), info.resource.as_str()) {
        ("coordination.k8s.io", "leases") => matches!(info.verb.as_str(), "update" | "patch"),
        ("" | "events.k8s.io", "events") => !info.verb.starts_with("delete"),
        (group, _) => matches!(group, "authentication.k8s.io" | "authorization.k8s.io"),
    }
}

/// A node adds itself, a mirror pod or a request for a certificate.
fn is_node_registration(info: &RequestInfo) -> bool {
    info.verb == "create" && matches!(info.resource.as_str(), "nodes" | "pods" | "certificatesigningrequests")
}

/// Routes are recorded unless they are listed, so that a new one is not missed.
fn is_administration(info: &RequestInfo) -> bool {
    let Some(route) = info.path.strip_prefix("/pintle/v1/") else { return false };
    let is_query = QUERIES.iter().any(|prefix| route.starts_with(prefix));
    !is_query && (is_write(info) || !POLLED.contains(&route))
}

#[cfg(test)]
mod tests {
    use super::Origin::{Impersonation, InProcess, Network};
    use super::Selection::{Always, IfRefused, Never};
    use super::*;

    #[test]
    fn decisions_of_users_are_recorded_and_routine_is_not() {
        for (group, origin, verb, target, want) in [
            ("dev", Network, "patch", "apps deployments status", Always),
            ("dev", Network, "watch", " secrets ", Always),
            ("dev", Network, "get", " pods exec", Always),
            ("dev", Network, "list", " pods ", IfRefused),
            ("dev", Impersonation, "list", " pods ", Always),
            ("dev", Network, "update", "coordination.k8s.io leases ", IfRefused),
            ("dev", Network, "deletecollection", " events ", Always),
            ("dev", Network, "get", "/pintle/v1/key", Always),
            ("dev", Network, "post", "/pintle/v1/prometheus/api/v1/query", IfRefused),
            ("dev", Network, "get", "/readyz/etcd", Never),
            (NODES, Network, "patch", " nodes status", IfRefused),
            (NODES, Network, "create", " nodes ", Always),
            (MASTERS, InProcess, "create", " pods ", Never),
            (MASTERS, Network, "create", " pods ", Always),
        ] {
            let user = UserInfo { name: "system:some".into(), groups: vec![group.into()], ..UserInfo::default() };
            let mut info = RequestInfo { verb: verb.into(), path: target.into(), ..RequestInfo::default() };
            if let [api_group, resource, subresource] = target.split(' ').collect::<Vec<_>>()[..] {
                info.is_resource = true;
                info.api_group = api_group.into();
                info.resource = resource.into();
                info.subresource = subresource.into();
            }
            assert_eq!(select(&user, origin, &info), want, "{group} {origin:?} {verb} {target}");
        }
    }
}
