//! Issues and revokes users' client certificates, and lets nodes renew expired ones.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_base::clock;
use pintle_cluster::errors::{internal, no_quorum, not_found};
use pintle_cluster::upgrade;
use pintle_cluster::view::{RENEW_UNTIL, REVOKED};
use pintle_common::admin_api::{Credentials, Lifetime, NewUser, UserEntry};
use pintle_common::admin_client::segment;
use pintle_common::pki::{Leaf, Subject};
use serde_json::{Value, json};

use super::Routes;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
/// On the bindings that `user add` has created.
const LABEL: &str = "pintle.io/user-binding";
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);
const MAX_RENEWAL_WINDOW: Duration = Duration::from_secs(30 * 86_400);

impl Routes {
    /// Nobody hands out more than they have: the bindings are created as `caller`, who must also be allowed to
    /// impersonate the user, because the certificate carries every present and future permission of that name.
    pub(super) async fn add_user(&self, caller: &UserInfo, user: NewUser) -> Result<Credentials, Status> {
        let NewUser { name, role, namespaces, lifetime } = user;
        check_name(&name)?;
        self.require(caller, "impersonate", "", "users", &name)?;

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

    pub(super) async fn revoke_user(&self, name: &str) -> Result<(), Status> {
        check_name(name)?;
        upgrade::plan::require_confirmed(&*self.parts().shared.current().await.map_err(no_quorum)?, "revoking a user")?;
        self.parts()
            .shared
            .put(&format!("{REVOKED}{name}"), clock::unix_millis().to_string())
            .await
            .map_err(no_quorum)?;
        tracing::info!(user = name, "revoked a user's certificates");
        // As the server: callers may have revoked themselves.
        for binding in self.bindings().await?.iter().filter(|binding| binding["subjects"][0]["name"] == name) {
            let (namespace, name) = (binding["metadata"]["namespace"].as_str(), binding["metadata"]["name"].as_str());
            let path = format!("{}/{}", bindings_path(namespace), segment(name.unwrap_or_default()));
            self.coordinator.call(&UserInfo::internal(), Method::DELETE, &path, &Value::Null).await?;
        }
        Ok(())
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

fn bindings_path(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| format!("{RBAC}/clusterrolebindings"), |it| format!("{RBAC}/namespaces/{it}/rolebindings"))
}

fn timestamp(millis: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(millis).ok()?).ok()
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
