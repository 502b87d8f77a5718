//! The permissions that the administration API requires.
//!
//! Roles written for Kubernetes often grant all non-resource URLs, or all reads, because neither reaches a key there.
//! Routes that hand out keys or change the cluster therefore also need a verb that such roles lack.

use pintle_api::status::Status;
use pintle_apiserver::types::Decision;
use pintle_apiserver::{RequestInfo, UserInfo};
use pintle_cluster::backup::restorable;
use pintle_common::admin_api;

use super::{Routes, forbidden};

const VERB: &str = "administer";
const GROUP: &str = "pintle.io";

impl Routes {
    /// Authorizes `request`, whose path below [`admin_api::ROOT`] consists of `collection` and `name`.
    pub(super) fn authorize(
        &self,
        user: &UserInfo,
        request: &RequestInfo,
        collection: &str,
        name: Option<&str>,
    ) -> Result<(), Status> {
        if !needs_only_url(&request.verb, collection, name) {
            self.require(user, VERB, GROUP, collection.trim_start_matches('/'), name.unwrap_or_default())?;
        }
        if !self.allows(user, request) {
            return Err(forbidden(format!("User {:?} cannot {} path {:?}", user.name, request.verb, request.path)));
        }
        Ok(())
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
        let request = RequestInfo {
            verb: verb.into(),
            is_resource: true,
            api_group: group.into(),
            resource: resource.into(),
            name: name.into(),
            ..RequestInfo::default()
        };
        if self.allows(user, &request) {
            return Ok(());
        }
        let why = format!(
            "User {:?} cannot {verb} resource {resource:?} in API group {group:?} at the cluster scope",
            user.name
        );
        Err(Status::forbidden(group, resource, name, &why))
    }

    fn allows(&self, user: &UserInfo, request: &RequestInfo) -> bool {
        self.coordinator.api.ctx().hooks().authz.authorize(user, request) == Decision::Allow
    }
}

/// True for the routes that only report health, and for those that act with the caller's own permissions. A new route
/// is restricted unless it is listed here.
fn needs_only_url(verb: &str, collection: &str, name: Option<&str>) -> bool {
    matches!(
        (verb, collection, name),
        ("get", "" | admin_api::BACKUPS | restorable::PATH, None)
            | ("post", admin_api::USERS | admin_api::KUBEADM, None)
    )
}
