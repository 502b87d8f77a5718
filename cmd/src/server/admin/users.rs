//! Issues and revokes users' client certificates, and lets nodes renew expired ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_api::tokens::{account_of, bootstrap};
use pintle_apiserver::UserInfo;
use pintle_apiserver::endpoints::edge::ConnectionGuard;
use pintle_base::clock;
use pintle_cluster::errors::{conflict, internal, no_quorum, not_found};
use pintle_cluster::revocation::{self, plan::NODE_PREFIX};
use pintle_cluster::view::RENEW_UNTIL;
use pintle_common::admin_api::{Credentials, Lifetime, NewUser, UserEntry};
use pintle_common::admin_client::segment;
use pintle_common::pki::{Leaf, Subject};
use pintle_raft::CERTIFICATE_NAME_PREFIX;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::Routes;
use crate::admin::user::Revocation;
use crate::init::ADMINISTRATOR;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
/// On the bindings that `user add` has created.
const LABEL: &str = "pintle.io/user-binding";
/// Callers who revoke themselves get their response by then, because their connection is about to be closed.
const OWN_REVOCATION_TIMEOUT: Duration = Duration::from_secs(3);
const SIMILAR_USERS_SHOWN: usize = 3;
/// The name of an OIDC user may begin with the URL of its issuer.
const MAX_REVOKED_NAME_BYTES: usize = 1024;
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);
const MAX_RENEWAL_WINDOW: Duration = Duration::from_secs(30 * 86_400);

impl Routes {
    /// Nobody hands out more than they have: the bindings are created as `caller`, who must also be allowed to
    /// impersonate the user, because the certificate carries every present and future permission of that name.
    pub(super) async fn add_user(&self, caller: &UserInfo, user: NewUser) -> Result<Credentials, Status> {
        let NewUser { name, role, namespaces, lifetime } = user;
        check_name(&name)?;
        self.require(caller, "impersonate", "", "users", &name)?;
        if self.parts().shared.view().policy.revoked.get(&name).is_some_and(|until| *until >= clock::unix_millis()) {
            return Err(conflict(format!(
                "user {name:?} is revoked up to a time in the future, so a new certificate would be refused; see `pintle \
                 user list` and check the servers' clocks, or use another name"
            )));
        }

        let lifetime = Some(Duration::from_secs(lifetime.seconds)).filter(|it| !it.is_zero() && *it <= MAX_LIFETIME);
        let lifetime = lifetime.ok_or_else(|| Status::bad_request("--ttl must be from 1s to 10y"))?;
        let role_path = format!("{RBAC}/clusterroles/{}", segment(&role));
        if role.is_empty()
            || self
                .coordinator
                .call(caller, Method::GET, &role_path, &Value::Null)
                .await
                .is_err_and(|it| it.code == 404)
        {
            return Err(not_found(format!("there is no ClusterRole {role:?}; see `kubectl get clusterroles`")));
        }
        for namespace in &namespaces {
            if let Some(why) = names::dns_label(namespace).first() {
                return Err(Status::bad_request(format!("namespace {namespace:?}: {why}")));
            }
            self.coordinator
                .call(caller, Method::GET, &format!("/api/v1/namespaces/{namespace}"), &Value::Null)
                .await?;
        }
        let binding = json!({
            "metadata": {"name": format!("pintle:user:{name}:{role}"), "labels": {LABEL: "true"}},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": name}],
        });
        let scopes = namespaces.iter().map(|namespace| Some(namespace.as_str()));
        for namespace in scopes.chain(namespaces.is_empty().then_some(None)) {
            match self.coordinator.call(caller, Method::POST, &bindings_path(namespace), &binding).await {
                Err(status) if status.code != 409 => return Err(status),
                _ => (),
            }
        }
        let authority = self.parts().identity.authority();
        let subject = Subject { common_name: &name, organizations: &[], names: &[] };
        let Leaf { certificate, key } = authority.issue_for(&subject, lifetime).map_err(internal)?;
        tracing::info!(user = name, role, by = caller.name, "issued a client certificate");
        Ok(Credentials { ca: authority.certificate.clone(), certificate, key })
    }

    /// Revokes any name, because servers keep no list of the certificates that were issued. The result says whether the
    /// name looks like a mistake.
    ///
    /// `own_connection` is that of a caller who revokes their own name.
    pub(super) async fn revoke_user(
        self: Arc<Self>,
        name: &str,
        own_connection: Option<ConnectionGuard>,
    ) -> Result<Revocation, Status> {
        check_revocable(name)?;
        let was_revoked = self.parts().shared.current().await.map_err(no_quorum)?.policy.revoked.contains_key(name);
        if let Some(connection) = &own_connection {
            connection.expect_own_revocation();
        }
        let deadline = clock::now() + OWN_REVOCATION_TIMEOUT;

        // In a task, because the revocation may close this request's connection.
        let (stored, is_stored) = oneshot::channel();
        let (finished, outcome) = oneshot::channel();
        let routes = Arc::clone(&self);
        let name = name.to_owned();
        self.group.spawn_until_stopped("user-revocation", async move {
            let revoked = routes.coordinator.revoke(&name, None).await;
            let is_revoked = revoked.is_ok();
            stored.send(revoked).ok();
            if is_revoked && let Err(Err(status)) = finished.send(routes.finish_revocation(&name, was_revoked).await) {
                tracing::warn!(error = status.message, "a revoked user's bindings are not deleted");
            }
        });

        let stopped = |_| Status::service_unavailable("the server is stopping; run this command again");
        is_stored.await.map_err(stopped)??;
        if own_connection.is_none() {
            return outcome.await.map_err(stopped)?;
        }

        let own = Revocation { was_administrator: true, ..Revocation::default() };
        match clock::timeout(deadline.saturating_duration_since(clock::now()), outcome).await {
            Ok(outcome) => Ok(Revocation { unconfirmed: outcome.map_err(stopped)??.unconfirmed, ..own }),
            Err(_) => Ok(Revocation { is_unfinished: true, ..own }),
        }
    }

    async fn finish_revocation(&self, name: &str, was_revoked: bool) -> Result<Revocation, Status> {
        let (unconfirmed, unbound) =
            tokio::join!(self.coordinator.confirm_revocations(), self.unbind(name, was_revoked));
        Ok(Revocation { unconfirmed, ..unbound.map_err(|status| revocation::unfinished(name, &status))? })
    }

    async fn unbind(&self, name: &str, was_revoked: bool) -> Result<Revocation, Status> {
        let bound = self.bound_users().await;
        let user = UserInfo { name: name.to_owned(), ..UserInfo::default() };
        let was_administrator = self.require(&user, "*", "*", "*", "").is_ok();

        for binding in self.bindings().await?.iter().filter(|binding| binding["subjects"][0]["name"] == name) {
            let collection = bindings_path(binding["metadata"]["namespace"].as_str());
            let binding = segment(binding["metadata"]["name"].as_str().unwrap_or_default());
            self.coordinator.ensure_deleted(&format!("{collection}/{binding}")).await?;
        }
        Ok(Revocation { was_administrator, ..assess(name, &bound?, was_revoked) })
    }

    pub(super) async fn list_users(&self) -> Result<Vec<UserEntry>, Status> {
        let mut users: BTreeMap<String, UserEntry> = BTreeMap::new();
        for binding in self.bindings().await? {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let scope = binding["metadata"]["namespace"].as_str().map(|namespace| format!(" in {namespace}"));
            let role = text(&binding["roleRef"]["name"]) + &scope.unwrap_or_default();
            users.entry(text(&binding["subjects"][0]["name"])).or_default().roles.push(role);
        }
        for (name, millis) in &self.parts().shared.view().policy.revoked {
            users.entry(name.clone()).or_default().revoked = timestamp(*millis);
        }
        Ok(users.into_iter().map(|(name, user)| UserEntry { name, ..user }).collect())
    }

    /// Returns the end of the window.
    pub(super) async fn allow_renewal(&self, window: Lifetime) -> Result<Option<Timestamp>, Status> {
        if Duration::from_secs(window.seconds) > MAX_RENEWAL_WINDOW {
            return Err(Status::bad_request("--for must be at most 30d"));
        }
        let until = clock::unix_millis() + window.seconds * 1000;
        self.parts().shared.put(RENEW_UNTIL, until.to_string()).await.map_err(no_quorum)?;
        Ok(timestamp(until))
    }

    /// The administrator, and the users that any binding names, whoever has created it.
    async fn bound_users(&self) -> Result<BTreeSet<String>, Status> {
        let users_of = |binding: &Value| -> Vec<String> {
            let users = binding["subjects"].as_array().into_iter().flatten().filter(|it| it["kind"] == "User");
            users.filter_map(|user| Some(user["name"].as_str()?.to_owned())).collect()
        };

        let mut users = BTreeSet::from([ADMINISTRATOR.to_owned()]);
        for resource in ["clusterrolebindings", "rolebindings"] {
            users.extend(self.coordinator.list(&format!("{RBAC}/{resource}"), "", users_of).await?.concat());
        }
        Ok(users)
    }

    async fn bindings(&self) -> Result<Vec<Value>, Status> {
        let mut all = Vec::new();
        for resource in ["clusterrolebindings", "rolebindings"] {
            let path = format!("{RBAC}/{resource}?labelSelector={}", segment(LABEL));
            let mut list = self.coordinator.call(&UserInfo::internal(), Method::GET, &path, &Value::Null).await?;
            all.append(list["items"].as_array_mut().unwrap_or(&mut Vec::new()));
        }
        Ok(all)
    }
}

/// Compares a revoked name with the `bound` users.
fn assess(name: &str, bound: &BTreeSet<String>, was_revoked: bool) -> Revocation {
    if bound.contains(name) {
        return Revocation::default();
    }

    // The first revocation has deleted the user's bindings, so a second one must not mistake ann1 for ann2.
    let is_similar = |user: &&String| {
        let (user, name) = (user.to_lowercase(), name.to_lowercase());
        user == name || (!was_revoked && is_near(&user, &name))
    };
    let revocable = bound.iter().filter(|user| !user.starts_with("system:"));
    let similar: Vec<String> = revocable.filter(is_similar).take(SIMILAR_USERS_SHOWN).cloned().collect();
    Revocation { is_unknown: !was_revoked || !similar.is_empty(), similar, ..Revocation::default() }
}

/// Whether `name` is `user` with a typing error, or without its prefix or domain.
fn is_near(user: &str, name: &str) -> bool {
    let errors = if name.chars().count() < 6 { 1 } else { 2 };
    strsim::damerau_levenshtein(user, name) <= errors || user.split(['@', ':', '#']).any(|part| part == name)
}

fn bindings_path(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| format!("{RBAC}/clusterrolebindings"), |it| format!("{RBAC}/namespaces/{it}/rolebindings"))
}

fn timestamp(millis: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(millis).ok()?).ok()
}

/// Any name that a certificate or an OIDC token may have, except those that another command revokes.
fn check_revocable(name: &str) -> Result<(), Status> {
    let command = if let Some(node) = name.strip_prefix(NODE_PREFIX) {
        format!("pintle node remove {node}")
    } else if let Some(server) = name.strip_prefix(CERTIFICATE_NAME_PREFIX) {
        format!("pintle member remove {server}")
    } else if let Some(id) = name.strip_prefix(bootstrap::USER_PREFIX) {
        format!("pintle token revoke {id}")
    } else if let Some((namespace, account)) = account_of(name) {
        format!("kubectl -n {namespace} delete serviceaccount {account}")
    } else if name.is_empty() || name.len() > MAX_REVOKED_NAME_BYTES || name.contains(char::is_control) {
        return Err(Status::bad_request(format!(
            "a user's name has 1 to {MAX_REVOKED_NAME_BYTES} bytes, and no control characters"
        )));
    } else {
        return Ok(());
    };
    Err(Status::bad_request(format!("{name:?} is not a user; revoke it with `{command}`")))
}

/// Servers, nodes and controllers have names that begin with `system:`.
fn check_name(name: &str) -> Result<(), Status> {
    let is_valid =
        !name.is_empty() && name.len() <= 128 && !name.contains(|c: char| c.is_control() || "/%".contains(c));
    if is_valid && !name.starts_with("system:") {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "user {name:?}: a name has 1 to 128 bytes, no / or %, and does not begin with system:"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(name: &str, was_revoked: bool, is_unknown: bool, similar: &[&str]) {
        let bound = ["ann", "bob1", "oidc:carol@example.com", "system:kube-proxy"].map(str::to_owned).into();
        let revocation = assess(name, &bound, was_revoked);
        assert_eq!(revocation.is_unknown, is_unknown);
        assert_eq!(revocation.similar, similar);
    }

    #[test]
    fn unknown_user_is_reported_with_similar_names() {
        check("ann", false, false, &[]);
        check("Ann", false, true, &["ann"]);
        check("nan", false, true, &["ann"]);
        check("carol", false, true, &["oidc:carol@example.com"]);
        check("kube-proxy", false, true, &[]);
        check("dave", false, true, &[]);
    }

    #[test]
    fn repeated_revocation_succeeds_unless_only_the_case_differs() {
        check("bob2", true, false, &[]);
        check("Ann", true, true, &["ann"]);
    }
}
