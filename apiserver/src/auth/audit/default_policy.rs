//! The built-in audit policy. Pure.
//!
//! It is code rather than a Policy, because that format can select neither by the response nor by the connection.

use crate::types::identities::{NODES_GROUP, node_name};
use crate::types::{AUTHENTICATED, MASTERS, RequestInfo, SERVERS, UserInfo};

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
    /// Another server names the user. If a client has sent the request, that server has audited it.
    Forwarded,
    Impersonation,
}

pub(super) fn select(user: &UserInfo, origin: Origin, info: &RequestInfo) -> Selection {
    let root = info.path.split('/').nth(1).unwrap_or_default();
    if HEALTH_PATHS.contains(&root) {
        return Selection::Never;
    }

    let is_component = user.in_group(MASTERS) && user.name.starts_with("system:");
    let is_wanted = match origin {
        Origin::Impersonation => true,
        // A name alone proves nothing: an administrator can issue a certificate for it.
        Origin::InProcess | Origin::Forwarded if is_component => return Selection::Never,
        _ if user.in_group(SERVERS) => is_write(info),
        _ if is_only_node(user) && is_node_routine(info) => false,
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

/// Whether the user is a node, without further groups that could give it other permissions.
fn is_only_node(user: &UserInfo) -> bool {
    node_name(user).is_some() && user.groups.iter().all(|group| group == NODES_GROUP || group == AUTHENTICATED)
}

/// What a node does all the time: reads, heartbeats, status updates, and renewing the tokens of its pods.
fn is_node_routine(info: &RequestInfo) -> bool {
    if is_write(info) {
        info.resource == "leases" || matches!(info.subresource.as_str(), "status" | "token")
    } else {
        !CONNECTIONS.contains(&info.subresource.as_str())
    }
}

/// Routes are recorded unless they are listed, so that a new one is not missed.
fn is_administration(info: &RequestInfo) -> bool {
    let Some(route) = info.path.strip_prefix("/pintle/v1/") else { return false };
    let is_query = QUERIES.iter().any(|prefix| route.starts_with(prefix));
    !is_query && (is_write(info) || !POLLED.contains(&route))
}

#[cfg(test)]
mod tests {
    use super::Origin::{Forwarded, Impersonation, InProcess, Network};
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
            (NODES_GROUP, Network, "patch", " nodes status", IfRefused),
            (NODES_GROUP, Network, "create", " nodes ", Always),
            (NODES_GROUP, Network, "get", " secrets ", IfRefused),
            (NODES_GROUP, Network, "create", " pods eviction", Always),
            (MASTERS, Forwarded, "get", " nodes proxy", Never),
            (MASTERS, Network, "get", " nodes proxy", Always),
            (MASTERS, InProcess, "create", " pods ", Never),
            (MASTERS, Network, "create", " pods ", Always),
        ] {
            let user = UserInfo { name: "system:node:some".into(), groups: vec![group.into()], ..UserInfo::default() };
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
