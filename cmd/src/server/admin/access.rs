//! The permissions that the administration API requires, as resources of the API group `pintle.io`.
//!
//! Roles written for Kubernetes often grant all non-resource URLs, or all ordinary verbs, because neither reaches a key
//! there. Routes that hand out keys or change the cluster therefore need a verb that such roles lack.

use pintle_api::status::Status;
use pintle_api::tokens::bootstrap;
use pintle_apiserver::types::Decision;
use pintle_apiserver::{RequestInfo, UserInfo};
use pintle_cluster::backup::restorable;
use pintle_cluster::verify::service as verification;
use pintle_common::admin_api;

use super::Routes;

const ADMINISTER: &str = "administer";
const GROUP: &str = "pintle.io";

impl Routes {
    /// Authorizes `request`, whose path below [`admin_api::ROOT`] consists of `collection` and `name`.
    pub(super) async fn authorize(
        &self,
        user: &UserInfo,
        request: &RequestInfo,
        collection: &str,
        name: Option<&str>,
    ) -> Result<(), Status> {
        let permission = permission(&request.verb, collection, name);
        // Roles for earlier releases name these routes by their URL.
        let url_suffices = permission.api_group == GROUP && permission.verb != ADMINISTER;
        if url_suffices && self.allows(user, request) {
            // A webhook's denial of the resource counts nevertheless.
            let verdict = self.coordinator.api.ctx().hooks().authz.verdict(user, &permission).await;
            if !verdict.denied {
                return Ok(());
            }
        }
        self.check(user, &permission)
    }

    /// Requires a permission at the cluster scope.
    pub(super) fn require(
        &self,
        user: &UserInfo,
        verb: &str,
        group: &str,
        resource: &str,
        name: &str,
    ) -> Result<(), Status> {
        self.check(user, &cluster_scoped(verb, group, resource, name))
    }

    fn check(&self, user: &UserInfo, permission: &RequestInfo) -> Result<(), Status> {
        if self.allows(user, permission) {
            return Ok(());
        }

        let RequestInfo { verb, api_group, resource, namespace, name, .. } = permission;
        let scope = if namespace.is_empty() {
            "at the cluster scope".to_owned()
        } else {
            format!("in the namespace {namespace:?}")
        };
        let why =
            format!("User {:?} cannot {verb} resource {resource:?} in API group {api_group:?} {scope}", user.name);
        Err(Status::forbidden(api_group, resource, name, &why))
    }

    fn allows(&self, user: &UserInfo, request: &RequestInfo) -> bool {
        self.coordinator.api.ctx().hooks().authz.authorize(user, request) == Decision::Allow
    }
}

/// The permission that a route needs. A new route needs [`ADMINISTER`] unless it is listed here.
fn permission(method: &str, collection: &str, name: Option<&str>) -> RequestInfo {
    let own_resource = collection.trim_start_matches('/');
    let (verb, resource) = match (method, collection, name) {
        ("get", "", None) => ("get", "status"),
        ("get", admin_api::BACKUPS | restorable::PATH, None) => ("list", "backups"),
        // These create objects with the caller's own permissions.
        ("post", admin_api::USERS | admin_api::KUBEADM, None) => ("create", own_resource),
        // Each of these yields the CA key.
        ("post", admin_api::MEMBERS | admin_api::TOKENS | admin_api::BACKUP_SECRET, None) => (ADMINISTER, "keys"),
        ("post", admin_api::CERTIFICATE, None) => (ADMINISTER, "rotations"),
        ("post", verification::ROUTE, None) => (ADMINISTER, "backups"),
        ("delete", admin_api::TOKENS, Some(id)) => {
            let secret = cluster_scoped("delete", "", "secrets", &format!("{}{id}", bootstrap::NAME_PREFIX));
            return RequestInfo { namespace: bootstrap::NAMESPACE.to_owned(), ..secret };
        }
        _ => (ADMINISTER, own_resource),
    };
    cluster_scoped(verb, GROUP, resource, name.unwrap_or_default())
}

fn cluster_scoped(verb: &str, group: &str, resource: &str, name: &str) -> RequestInfo {
    RequestInfo {
        verb: verb.into(),
        is_resource: true,
        api_group: group.into(),
        resource: resource.into(),
        name: name.into(),
        ..RequestInfo::default()
    }
}
