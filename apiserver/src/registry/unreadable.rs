//! Stored objects that do not decode: the errors that they cause, and their deletion.
//!
//! Invariant: a request for such an object never gets 404, on which controllers would delete its dependents.

use std::sync::Arc;

use bytes::Bytes;
use pintle_api::codec;
use pintle_api::kinds::Kind;
use pintle_api::meta::MetaMut;
use pintle_api::status::Status;

use super::history::Action;
use super::{DeleteOptions, ListOptions, Registry, WriteOptions, not_found, stored_slot};
use crate::auth::{audit, authz};
use crate::limits;
use crate::storage::keys;
use crate::storage::transaction::{Refused, Write, status_of};
use crate::storage::watch_cache::{Interest, Object, UnreadableObject, feed};
use crate::types::{Decision, RequestInfo, UserInfo};

/// Upstream's verb for a deletion that skips admission and finalizers, because both need the object's content.
const UNSAFE_DELETE: &str = "unsafe-delete-ignore-read-errors";
const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";

/// The text of errors, warnings and Events. It omits the decoder's message, which may quote a Secret.
pub(crate) fn describe_unreadable(store_key: &str) -> String {
    format!("the stored object {store_key} cannot be decoded; an administrator can remove it with `kubectl delete`")
}

/// Fails with 500 for the first of `objects`.
pub(super) fn check_none(objects: &[UnreadableObject]) -> Result<(), Status> {
    match objects.first() {
        Some(object) => Err(Status::internal(describe_unreadable(&object.store_key))),
        None => Ok(()),
    }
}

impl Registry {
    pub(super) fn is_unreadable(&self, kind: &Kind, namespace: &str, name: &str) -> bool {
        let interest = Interest::Object(keys::local_key(namespace, name).into());
        !self.cache().unreadable_in(kind, &interest).is_empty()
    }

    /// Warnings for the objects that a list lacks, or has in an outdated version.
    pub(crate) fn unreadable_warnings(&self, kind: &Arc<Kind>, list: &ListOptions) -> Vec<String> {
        let objects = self.cache().unreadable_in(kind, &list.interest(kind));
        objects.iter().take(limits::UNREADABLE_REPORTS).map(|object| describe_unreadable(&object.store_key)).collect()
    }

    /// Fails if a namespace has an unreadable object, which the next namespace of that name would inherit.
    pub(super) fn check_namespace_readable(&self, namespace: &str) -> Result<(), Status> {
        check_none(&self.cache().unreadable(|object| object.namespace == namespace))
    }

    /// Fails if a write could bypass a quota, a LimitRange, a webhook or a policy of which no version is readable.
    pub(crate) fn check_rules_readable(&self, request: &RequestInfo) -> Result<(), Status> {
        // Deleting the unreadable object must stay possible. Reviews store nothing.
        let is_exempt =
            matches!(request.api_group.as_str(), ADMISSION_GROUP | "authentication.k8s.io" | "authorization.k8s.io");
        if !request.is_resource || is_exempt {
            return Ok(());
        }

        let can_add_usage = matches!(request.verb.as_str(), "create" | "update" | "patch")
            && matches!(request.subresource.as_str(), "" | "resize");
        let mut rules = self.cache().unreadable(|object| match keys::resource(object.store_key.as_bytes()) {
            Some(("", "resourcequotas" | "limitranges")) => can_add_usage && object.namespace == request.namespace,
            Some((group, _)) => group == ADMISSION_GROUP,
            None => false,
        });
        rules.retain(|rule| {
            keys::stored_kind(rule.slot)
                .is_some_and(|kind| self.cache().get(kind, &rule.namespace, &rule.name).is_none())
        });
        check_none(&rules)
    }

    /// Removes an object if the store confirms that it does not decode, and returns a blank object with its name.
    /// Returns `None` if it does decode.
    pub(super) async fn delete_unreadable(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        how: &DeleteOptions,
        options: &WriteOptions,
    ) -> Result<Option<Arc<Object>>, Status> {
        let store_key = keys::store_key(kind, namespace, name);
        let key = Bytes::from(store_key.clone());
        let stored = self.storage().read(key.clone()).await.map_err(|error| status_of(&error))?;
        let stored = stored.ok_or_else(|| not_found(kind, name))?;
        let decoded = feed::object(&self.cache().encryption, &stored).await.map_err(|error| Status::from(&error))?;
        if decoded.is_some() {
            return Ok(None);
        }

        // A precondition refers to a version that the caller has read, so not to this one.
        if how.uid.is_some() || how.resource_version.is_some() {
            return Err(Status::internal(describe_unreadable(&store_key)));
        }
        self.may_delete_unreadable(kind, namespace, name, &options.user)?;
        if options.dry_run {
            return blank(kind, namespace, name, stored.mod_revision).map(Some);
        }

        audit::annotate("apiserver.k8s.io/unsafe-delete-ignore-read-error", "");
        let write =
            Write { key, expected: stored.mod_revision, value: None, lease: 0, extra: &[], fence: options.fence };
        let revision = self.storage().write(write).await.map_err(|refused| match refused {
            Refused::Changed(None) => not_found(kind, name),
            Refused::Changed(Some(_)) | Refused::Claimed => {
                Status::object_modified(kind.group(), kind.resource(), name)
            }
            Refused::Failed(status) => *status,
        })?;
        tracing::info!(key = store_key, by = options.user.name, "deleted an unreadable object");

        let object = blank(kind, namespace, name, revision)?;
        self.record((kind, ""), Action::Delete, &object, options);
        Ok(Some(object))
    }

    fn may_delete_unreadable(&self, kind: &Kind, namespace: &str, name: &str, user: &UserInfo) -> Result<(), Status> {
        let info = RequestInfo {
            verb: UNSAFE_DELETE.into(),
            is_resource: true,
            api_group: kind.group().into(),
            version: kind.version().into(),
            resource: kind.resource().into(),
            namespace: namespace.into(),
            name: name.into(),
            ..RequestInfo::default()
        };
        if self.hooks().authz.authorize(user, &info) == Decision::Allow {
            return Ok(());
        }
        let reason = describe_unreadable(&keys::store_key(kind, namespace, name));
        Err(authz::forbidden(user, &authz::action_of(&info), &reason))
    }
}

fn blank(kind: &Arc<Kind>, namespace: &str, name: &str, revision: i64) -> Result<Arc<Object>, Status> {
    let stored_kind = codec::storage_kind(kind);
    let mut tree =
        serde_json::json!({"kind": kind.kind(), "apiVersion": stored_kind.api_version(), "metadata": {"name": name}});
    if kind.namespaced {
        MetaMut::of(&mut tree).set_namespace(namespace);
    }
    let object = Object::from_tree(stored_slot(kind)?, &keys::local_key(namespace, name), revision, tree);
    object.map(Arc::new).map_err(Status::internal)
}
