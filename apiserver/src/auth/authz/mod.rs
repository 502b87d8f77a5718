//! Authorization, denying by default (I13).
//!
//! `system:masters` and peer servers may do everything. Then come the Node authorizer ([`node`]) and RBAC ([`rbac`],
//! with its matching in [`rules`]). Each can only allow, never deny. All decisions are made from memory: the RBAC index
//! is rebuilt when a role or binding changes in the watch cache.

pub(crate) mod escalation;
pub(crate) mod node;
pub(crate) mod rbac;
pub(crate) mod references;
pub mod rules;

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock;

use crate::auth::audit;
use crate::storage::lister::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, Lister, ROLE_BINDINGS, ROLES};
use crate::types::Authorize;
pub use crate::types::SERVERS;
use crate::types::{Decision, MASTERS, RequestInfo, UserInfo};
use crate::{isolation, limits};
use rbac::Index;
use rules::{Action, Rule};

/// The group of every bootstrap token.
const BOOTSTRAPPERS: &str = "system:bootstrappers";
/// Open to everybody whatever the rules say, as upstream's `--authorization-always-allow-paths` has it.
const ALWAYS_ALLOWED: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// Versions of the four kinds an index was built from.
type Versions = [u64; 4];

/// The authorizer of a server. Cheap to share.
pub struct Authorizer {
    lister: Arc<dyn Lister>,
    index: ArcSwap<(Option<Versions>, Index)>,
    building: Mutex<()>,
}

impl Authorizer {
    pub(crate) fn new(lister: Arc<dyn Lister>) -> Self {
        Self { lister, index: ArcSwap::from_pointee((None, Index::default())), building: Mutex::new(()) }
    }

    /// Decides and says why, in the words of upstream's `SubjectAccessReview.status.reason`.
    pub(crate) fn decide(&self, user: &UserInfo, action: &Action<'_>) -> Verdict {
        if user.in_group(MASTERS) || user.in_group(SERVERS) {
            return Verdict { allowed: true, reason: String::new() };
        }
        if let Some(node) = node::node_name(user)
            && node::allows(&*self.lister, node, action)
        {
            return Verdict { allowed: true, reason: String::new() };
        }
        match self.rbac().1.decide(user, action) {
            Ok(reason) => Verdict { allowed: true, reason },
            Err(walk) if walk.errors.is_empty() => Verdict { allowed: false, reason: String::new() },
            Err(walk) => Verdict { allowed: false, reason: format!("RBAC: {}", walk.errors.join(", ")) },
        }
    }

    /// All rules RBAC grants the user in `namespace`, and what could not be resolved.
    pub(crate) fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        let (rules, walk) = self.rbac().1.rules_for(user, namespace);
        (rules, walk.errors)
    }

    /// The index at the cache's present state. Rebuilt by one caller at a time; others meanwhile use the last one.
    pub(crate) fn rbac(&self) -> Arc<(Option<Versions>, Index)> {
        let now = Some(self.versions());
        let held = self.index.load_full();
        if held.0 == now {
            return held;
        }
        // The first index must be waited for; later ones may lag by the milliseconds a rebuild takes.
        let guard = if held.0.is_none() { Some(self.building.lock()) } else { self.building.try_lock() };
        let Some(_guard) = guard else { return held };
        let held = self.index.load_full();
        if held.0 == now {
            return held;
        }
        let list = |res| self.lister.list(res, None);
        let index =
            Index::build(&list(CLUSTER_ROLES), &list(ROLES), &list(CLUSTER_ROLE_BINDINGS), &list(ROLE_BINDINGS));
        let built = Arc::new((now, index));
        self.index.store(Arc::clone(&built));
        built
    }

    /// Waits until the index has every role and binding that was committed before the call.
    async fn catch_up(&self) -> Result<(), Status> {
        if !self.lister.confirm_current().await {
            return Err(Status::timeout("the current roles and bindings could not be read", 1));
        }
        let wanted = self.versions();
        let is_current = |built: Versions| built.into_iter().zip(wanted).all(|(built, wanted)| built >= wanted);
        // Waiting for the builder's lock instead would block a runtime thread for each request.
        while !self.rbac().0.is_some_and(is_current) {
            clock::sleep(limits::RBAC_INDEX_POLL).await;
        }
        Ok(())
    }

    fn versions(&self) -> Versions {
        [CLUSTER_ROLES, ROLES, CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS].map(|res| self.lister.version(res))
    }
}

/// An authorization decision with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub allowed: bool,
    pub reason: String,
}

impl Authorize for Authorizer {
    fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Decision {
        // RBAC rules come from the store, and a server that cannot read it yet must still report its health.
        if !info.is_resource && ALWAYS_ALLOWED.contains(&info.path.as_str()) {
            return Decision::Allow;
        }
        if isolation::is_enabled() && (user.in_group(node::NODES_GROUP) || user.in_group(BOOTSTRAPPERS)) {
            return Decision::Deny { reason: isolation::NO_NODES.to_owned() };
        }
        let Verdict { allowed, reason } = self.decide(user, &action_of(info));
        audit::annotate("authorization.k8s.io/decision", if allowed { "allow" } else { "forbid" });
        audit::annotate("authorization.k8s.io/reason", &reason);
        if allowed { Decision::Allow } else { Decision::Deny { reason } }
    }
}

/// The request as rules see it.
pub(crate) fn action_of(info: &RequestInfo) -> Action<'_> {
    if !info.is_resource {
        return Action { verb: &info.verb, path: Some(&info.path), ..Action::default() };
    }
    Action {
        verb: &info.verb,
        group: &info.api_group,
        version: &info.version,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: &info.namespace,
        name: &info.name,
        path: None,
        field_selector: &info.field_selector,
    }
}

/// Formats upstream's Forbidden message, without its prefix.
pub(crate) fn refusal(user: &UserInfo, action: &Action<'_>, reason: &str) -> String {
    let mut text = match action.path {
        Some(path) => format!("User {:?} cannot {} path {:?}", user.name, action.verb, path),
        None => {
            let resource = match action.subresource {
                "" => action.resource.to_owned(),
                subresource => format!("{}/{subresource}", action.resource),
            };
            let scope = match action.namespace {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace {namespace:?}"),
            };
            let (name, verb, group) = (&user.name, action.verb, action.group);
            format!("User {name:?} cannot {verb} resource {resource:?} in API group {group:?} {scope}")
        }
    };
    if !reason.is_empty() {
        text.push_str(": ");
        text.push_str(reason);
    }
    text
}

/// Builds the 403 status for a denied action.
pub(crate) fn forbidden(user: &UserInfo, action: &Action<'_>, reason: &str) -> Status {
    Status::forbidden(action.group, action.resource, action.name, &refusal(user, action, reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use futures::FutureExt;
    use serde_json::json;

    fn user(name: &str, groups: &[&str]) -> UserInfo {
        let groups = groups.iter().map(|group| (*group).to_owned()).collect();
        UserInfo { name: name.into(), groups, ..UserInfo::default() }
    }

    fn info(verb: &str, resource: &str, namespace: &str) -> RequestInfo {
        RequestInfo {
            verb: verb.into(),
            is_resource: true,
            resource: resource.into(),
            namespace: namespace.into(),
            ..RequestInfo::default()
        }
    }

    #[test]
    fn only_masters_and_servers_are_authorized_without_bindings() {
        let authorizer = Authorizer::new(Arc::new(FakeLister::default()));
        let ask = info("get", "pods", "default");
        assert_eq!(
            authorizer.authorize(&user("ann", &["system:authenticated"]), &ask),
            Decision::Deny { reason: String::new() }
        );
        assert_eq!(authorizer.authorize(&user("root", &[MASTERS]), &ask), Decision::Allow);
        assert_eq!(authorizer.authorize(&user("s1", &[SERVERS]), &ask), Decision::Allow);
        assert_eq!(
            authorizer.authorize(&UserInfo::anonymous(), &RequestInfo::default()),
            Decision::Deny { reason: String::new() }
        );
        let health = |path: &str| RequestInfo { verb: "get".into(), path: path.into(), ..RequestInfo::default() };
        for (path, open) in [("/readyz", true), ("/livez", true), ("/readyz/../metrics", false), ("/metrics", false)] {
            let decision = authorizer.authorize(&UserInfo::anonymous(), &health(path));
            assert_eq!(decision == Decision::Allow, open, "{path} before any rule is known");
        }
    }

    #[test]
    fn new_binding_takes_effect_once_cached() {
        let lister = Arc::new(FakeLister::default());
        let authorizer = Authorizer::new(lister.clone());
        let ask = info("list", "pods", "default");
        let ann = user("ann", &[]);
        assert_ne!(authorizer.authorize(&ann, &ask), Decision::Allow);
        lister.put(CLUSTER_ROLES, json!({"metadata": {"name": "r"}, "rules": [{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]}]}));
        lister.put(
            CLUSTER_ROLE_BINDINGS,
            json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
            "subjects": [{"kind": "User", "name": "ann"}]}),
        );
        assert_eq!(authorizer.authorize(&ann, &ask), Decision::Allow);
    }

    #[test]
    fn forbidden_messages_match_upstream() {
        let ask = info("list", "pods", "default");
        assert_eq!(
            refusal(&user("x", &[]), &action_of(&ask), ""),
            r#"User "x" cannot list resource "pods" in API group "" in the namespace "default""#
        );
        let ask = RequestInfo { subresource: "log".into(), ..info("get", "pods", "") };
        assert_eq!(
            refusal(&user("x", &[]), &action_of(&ask), "because"),
            r#"User "x" cannot get resource "pods/log" in API group "" at the cluster scope: because"#
        );
        let ask = RequestInfo { verb: "get".into(), path: "/metrics".into(), ..RequestInfo::default() };
        assert_eq!(refusal(&user("x", &[]), &action_of(&ask), ""), r#"User "x" cannot get path "/metrics""#);
    }

    #[tokio::test(start_paused = true)]
    async fn catching_up_waits_for_concurrent_index_rebuild() {
        let lister = Arc::new(FakeLister::default());
        let authorizer = Authorizer::new(lister.clone());
        authorizer.catch_up().await.expect("first index");
        lister.put(ROLES, json!({"metadata": {"namespace": "a", "name": "new"}}));
        {
            let _rebuilding = authorizer.building.lock();
            assert!(authorizer.catch_up().now_or_never().is_none());
        }

        authorizer.catch_up().await.expect("second index");
        assert!(authorizer.index.load().1.role("Role", "a", "new").is_some());
    }
}
