//! Authorization of metrics and logs: users see the history of what their Kubernetes permissions let them see in the
//! present. A permission within a namespace does not cover earlier namespaces with its name (ADR 82).
//!
//! Invariant: queries read only through views that apply [`Permissions`], so no query function can reveal anything
//! about other series or lines.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_api::names;
use pintle_logs::batch::{Labels, Nanos};
use pintle_metrics::series::Millis;

use crate::names::{AUDIT, CHANGES, EVENTS, NAMESPACE_UID, PODS, SERVER_JOB, UNVERIFIED};
use crate::namespaces::NamespaceId;

/// The authenticated user of a request.
pub trait Visitor: Send + Sync + 'static {
    /// Whether the user may `GET` this path of the Kubernetes API.
    fn may_get(&self, path: &str) -> bool;
}

/// The logs of all pods. The path names an impossible pod, so that rules for specific pods do not apply.
const POD_LOGS: &str = "pods/_/log";
/// An impossible namespace, in which only cluster-wide rules apply.
const ANY_NAMESPACE: &str = "_";

/// Audit events may hold Secrets, so they need a resource permission, although the API has no such resource: read-only
/// roles often get all non-resource URLs.
const AUDIT_EVENTS: &str = "/apis/audit.k8s.io/v1/events";

/// Returns the namespace that has a name now.
type Namespaces = Box<dyn Fn(&str) -> Option<NamespaceId> + Send + Sync>;

/// The permissions of one user, cached for one query. Each check returns the time from which the data is visible, or
/// `None`.
pub(crate) struct Permissions {
    visitor: Arc<dyn Visitor>,
    namespaces: Namespaces,
    has_nodes: bool,
    has_servers: bool,
    has_audit: bool,
    /// By the path of a list.
    grants: Mutex<HashMap<String, Grant>>,
    /// By namespace. A query asks for each of up to a million series.
    series: Mutex<HashMap<String, Option<Millis>>>,
}

/// The extent of a permission on a namespace's name.
#[derive(Clone)]
enum Grant {
    None,
    Namespace(NamespaceId),
    ClusterWide,
}

impl Permissions {
    pub fn new(visitor: Arc<dyn Visitor>, namespaces: Namespaces) -> Self {
        let [has_nodes, has_servers, has_audit] =
            ["/api/v1/nodes", "/metrics", AUDIT_EVENTS].map(|path| visitor.may_get(path));
        Self {
            visitor,
            namespaces,
            has_nodes,
            has_servers,
            has_audit,
            grants: Mutex::default(),
            series: Mutex::default(),
        }
    }

    pub fn stream(&self, labels: &Labels) -> Option<Nanos> {
        let label = |name| labels.get(name).map_or("", String::as_str);
        let grant = match label("job") {
            PODS => self.grant("", POD_LOGS, label("namespace")),
            UNVERIFIED => match self.grant("", POD_LOGS, label("namespace")) {
                Grant::ClusterWide => Grant::ClusterWide,
                Grant::Namespace(_) | Grant::None => Grant::None,
            },
            EVENTS => self.grant("", "events", label("namespace")),
            AUDIT if self.has_audit => Grant::ClusterWide,
            CHANGES if !label("resource").is_empty() => {
                self.grant(label("group"), label("resource"), label("namespace"))
            }
            _ => Grant::None,
        };

        match (grant, label(NAMESPACE_UID)) {
            (Grant::None, _) => None,
            (Grant::ClusterWide, _) => Some(Nanos::MIN),
            // An earlier release has stored the stream.
            (Grant::Namespace(namespace), "") => Some(namespace.lines_since()),
            (Grant::Namespace(namespace), uid) => (uid == namespace.uid).then_some(Nanos::MIN),
        }
    }

    pub fn series(&self, job: &str, namespace: &str) -> Option<Millis> {
        if job == SERVER_JOB {
            return self.has_servers.then_some(Millis::MIN);
        }
        if namespace.is_empty() {
            return self.has_nodes.then_some(Millis::MIN);
        }

        let mut known = self.series.lock();
        if let Some(since) = known.get(namespace) {
            return *since;
        }
        *known.entry(namespace.to_owned()).or_insert(self.grant("", "pods", namespace).samples_since())
    }

    pub fn rules(&self, namespace: &str) -> Option<Millis> {
        self.grant("", "configmaps", namespace).samples_since()
    }

    fn grant(&self, group: &str, resource: &str, namespace: &str) -> Grant {
        // Permissions do not depend on the version of a resource.
        let root = if group.is_empty() { "/api/v1".to_owned() } else { format!("/apis/{group}/v1") };
        let within = |namespace| format!("{root}/namespaces/{namespace}/{resource}");

        let everywhere = if resource == POD_LOGS { within(ANY_NAMESPACE) } else { format!("{root}/{resource}") };
        let cluster_wide = self.check(everywhere, || Grant::ClusterWide);
        // Nodes write this label, and it becomes part of a path.
        if !names::dns_label(namespace).is_empty() {
            return cluster_wide;
        }

        match cluster_wide {
            // Unlike a list, no request returns the logs of all namespaces, so a webhook can withhold those of one.
            Grant::ClusterWide if resource == POD_LOGS => self.check(within(namespace), || Grant::ClusterWide),
            Grant::ClusterWide => Grant::ClusterWide,
            // The namespace is read after the permission, so that a new tenant never gets the UID of the last.
            _ => self.check(within(namespace), || (self.namespaces)(namespace).map_or(Grant::None, Grant::Namespace)),
        }
    }

    fn check(&self, path: String, granted: impl FnOnce() -> Grant) -> Grant {
        let decide = |path: &String| if self.visitor.may_get(path) { granted() } else { Grant::None };
        self.grants.lock().entry(path).or_insert_with_key(decide).clone()
    }
}

impl Grant {
    fn samples_since(&self) -> Option<Millis> {
        match self {
            Self::None => None,
            Self::Namespace(namespace) => Some(namespace.samples_since()),
            Self::ClusterWide => Some(Millis::MIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// May get the paths with this prefix.
    struct Reader(&'static str);

    impl Visitor for Reader {
        fn may_get(&self, path: &str) -> bool {
            path.starts_with(self.0)
        }
    }

    fn permissions(prefix: &'static str) -> Permissions {
        Permissions::new(Arc::new(Reader(prefix)), Box::new(|_| Some(NamespaceId { uid: "new".into(), created: 7 })))
    }

    fn labels(job: &str, namespace: &str, uid: &str) -> Labels {
        [("job", job), ("namespace", namespace), (NAMESPACE_UID, uid)]
            .map(|(name, value)| (name.into(), value.into()))
            .into()
    }

    #[test]
    fn a_tenant_sees_their_namespace_alone() {
        let permissions = permissions("/api/v1/namespaces/own/pods");
        for (job, namespace, series, stream) in [
            ("pods", "own", true, true),
            ("pods", "other", false, false),
            ("pods", "own/pods/x", false, false),
            ("pods", "", false, false),
            ("unverified", "own", true, false),
            ("events", "own", true, false),
            ("audit", "own", true, false),
            ("changes", "own", true, false),
            ("apiserver", "own", false, false),
        ] {
            assert_eq!(permissions.series(job, namespace).is_some(), series, "{job} {namespace}");
            assert_eq!(permissions.stream(&labels(job, namespace, "new")).is_some(), stream, "{job} {namespace}");
        }
    }

    #[test]
    fn denial_of_a_namespace_holds_for_a_cluster_wide_reader_of_logs() {
        struct Operator;

        impl Visitor for Operator {
            fn may_get(&self, path: &str) -> bool {
                !path.contains("/namespaces/denied/")
            }
        }

        let permissions = Permissions::new(Arc::new(Operator), Box::new(|_| None));
        for job in [PODS, UNVERIFIED] {
            assert_eq!(permissions.stream(&labels(job, "denied", "old")), None, "{job}");
            assert_eq!(permissions.stream(&labels(job, "other", "old")), Some(Nanos::MIN), "{job}");
        }
    }

    #[test]
    fn only_cluster_wide_readers_see_earlier_namespaces() {
        let tenant = permissions("/api/v1/namespaces/own/");
        let administrator = permissions("/");
        for (uid, since) in [("new", Some(Nanos::MIN)), ("old", None), ("", Some(8_000_000_000))] {
            assert_eq!(tenant.stream(&labels("pods", "own", uid)), since, "{uid}");
            assert_eq!(administrator.stream(&labels("pods", "own", uid)), Some(Nanos::MIN), "{uid}");
        }
        assert_eq!(tenant.series("kubelet", "own"), Some(12_000));
        assert_eq!(administrator.series("kubelet", "own"), Some(Millis::MIN));
    }
}
