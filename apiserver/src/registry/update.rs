//! Update: read, change, check, and put only if nobody else wrote meanwhile.
//!
//! The first try starts from the cache; whatever it refuses is looked at again if the stored object is another version, so
//! that a stale cache never decides, and nobody is asked twice about the same. A try that loses the race starts over from
//! what it lost to; a lost claim (an address, a quota that changed) repeats only what claims.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use pintle_api::kinds::Kind;
use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::{FieldError, Status};
use pintle_api::strategy::{allows_create_on_update, allows_unconditional_update};
use pintle_api::{codec, defaults, validate, warnings};
use serde_json::Value;

use super::managers::{self, Changed, Managers, Writer};
use super::{Registry, WriteOptions, Written, check_place, invalid, metadata_path};
use super::{is_stored_form, not_found, review, stored_slot, strategy, warnings_of};
use crate::cache::{Object, layout};
use crate::contract::Review;
use crate::definitions::is_definition;
use crate::limits;
use crate::storage::{Refused, Write};
use crate::terms::Operation;

/// Makes the new object out of the old one. Called again after a lost race.
pub type Change<'a> = dyn FnMut(Old) -> BoxFuture<'static, Result<Changed, Status>> + Send + 'a;

/// What a change starts from.
#[derive(Clone)]
pub struct Old {
    /// In the served version.
    pub tree: Arc<Value>,
    pub object: Arc<Object>,
}

/// A change that takes no time worth speaking of.
pub(crate) fn at_once<'a>(
    mut change: impl FnMut(&Value) -> Result<Value, Status> + Send + 'a,
) -> impl FnMut(Old) -> BoxFuture<'static, Result<Changed, Status>> + Send + 'a {
    move |old| Box::pin(std::future::ready(change(&old.tree).map(Changed::from)))
}

/// Which part of which object is written.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub kind: &'a Arc<Kind>,
    pub namespace: &'a str,
    pub name: &'a str,
    pub subresource: &'a str,
}

/// A checked change, ready to be written.
struct Prepared<'a> {
    review: Review<'a>,
    /// `None`: as they were.
    managers: Option<String>,
    applied: bool,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Put,
    /// Nothing differs: nothing is written.
    Same,
    /// The change took the last obstacle to the object's deletion away.
    Delete,
}

impl Registry {
    /// Replaces an object, or its status, by `object`.
    ///
    /// With a resourceVersion in `object` only that version is replaced; without, any. Some kinds are created if absent, by
    /// those who may create them.
    /// # Errors
    /// 409 Conflict, 404, 422 Invalid, 403 from authorization or admission; 504 if the outcome is unknown.
    pub async fn update(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        subresource: &str,
        object: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        check_place(&object, namespace, name)?;
        let target = Target { kind, namespace, name, subresource };
        let create = subresource.is_empty() && allows_create_on_update(kind);
        // Asked only of an object that is there: one that is not may be created without a version.
        let versioned = allows_unconditional_update(kind) || !Meta::of(&object).resource_version().is_empty();
        let replace = |_: &Value| match versioned {
            true => Ok(object.clone()),
            false => Err(version_missing(kind, name)),
        };
        let result = self.modify(target, &mut at_once(replace), options, limits::UPDATE_RETRIES).await;
        match result {
            Err(status) if status.code == 404 && create => {
                self.may_create(kind, namespace, name, &options.user)?;
                let mut object = object;
                if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.remove("resourceVersion");
                    metadata.remove("uid");
                }
                self.create(kind, namespace, object, options).await
            }
            other => other,
        }
    }

    /// Reads, changes and writes one object, again if others write between. For this server's own use: what it changes
    /// keeps its managers.
    ///
    /// # Errors
    /// What `change` refuses with, 404, 409 after too many lost races, and as [`Registry::update`].
    pub async fn update_with(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        subresource: &str,
        mut change: impl FnMut(&Value) -> Result<Value, Status> + Send,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let target = Target { kind, namespace, name, subresource };
        let mut change = |old: Old| -> BoxFuture<'static, Result<Changed, Status>> {
            let changed = change(&old.tree).map(|object| Changed { object, managers: Managers::Kept });
            Box::pin(std::future::ready(changed))
        };
        self.modify(target, &mut change, options, limits::UPDATE_RETRIES).await
    }

    pub(crate) async fn modify(
        &self,
        target: Target<'_>,
        change: &mut Change<'_>,
        options: &WriteOptions,
        retries: u32,
    ) -> Result<Written, Status> {
        let Target { kind, namespace, name, .. } = target;
        let mut cached = true;
        let mut old = match self.cache().get(kind, namespace, name) {
            Some(old) => old,
            None => {
                cached = false;
                self.stored(kind, namespace, name).await?.ok_or_else(|| not_found(kind, name))?
            }
        };
        for _ in 0..retries.max(1) {
            let mut prepared = match self.prepare(target, &old, change, options).await {
                Ok(prepared) => prepared,
                Err(status) if cached => {
                    // The refusal may be due to a stale cache; the store decides.
                    cached = false;
                    let stored = self.stored(kind, namespace, name).await?.ok_or_else(|| not_found(kind, name))?;
                    if stored.revision == old.revision {
                        return Err(status);
                    }
                    old = stored;
                    self.prepare(target, &old, change, options).await?
                }
                Err(status) => return Err(status),
            };
            if prepared.outcome == Outcome::Same && cached {
                // "Nothing to do" must hold for the stored object too.
                cached = false;
                let stored = self.stored(kind, namespace, name).await?.ok_or_else(|| not_found(kind, name))?;
                let known = stored.revision == old.revision;
                old = stored;
                if !known {
                    continue;
                }
            }
            if prepared.outcome == Outcome::Same && old.stale {
                // So all objects get a new key: each is replaced by itself.
                prepared.outcome = Outcome::Put;
            }
            cached = false;
            match self.write_prepared(&mut prepared, &old, options).await {
                Ok(object) => {
                    let object = self.present(kind, object?).await?;
                    return Ok(Written { object, created: false, warnings: prepared.review.warnings });
                }
                Err(Refused::Claimed) => break,
                Err(Refused::Changed(None)) => return Err(not_found(kind, name)),
                Err(Refused::Changed(Some(kv))) => {
                    old = self.met(&kv).await?;
                }
                Err(Refused::Failed(status)) => return Err(*status),
            }
        }
        Err(Status::object_modified(kind.group(), kind.resource(), name))
    }

    async fn prepare<'a>(
        &self,
        target: Target<'a>,
        old: &Arc<Object>,
        change: &mut Change<'_>,
        options: &'a WriteOptions,
    ) -> Result<Prepared<'a>, Status> {
        let Target { kind, namespace, name, subresource } = target;
        let old_tree = match is_stored_form(kind) {
            true => self.present(kind, Arc::clone(old)).await?.tree(),
            false => Arc::new(codec::from_storage(kind, (*old.tree()).clone())),
        };
        let before = Old { tree: Arc::clone(&old_tree), object: Arc::clone(old) };
        let Changed { mut object, managers } = change(before.clone()).await?;
        let applied = matches!(managers, Managers::Applied(_));
        check_place(&object, namespace, name)?;
        check_version(kind, name, &object, &old_tree)?;
        defaults::apply(kind, &mut object);
        let managers = Writer::new(target, options).update(Some(&before), &mut object, managers);
        let place = (namespace, name, subresource);
        let mut review = review(Operation::Update, kind, place, options, object, Some(Arc::clone(&old_tree)));
        self.mutate(&mut review, options).await?;
        strategy::before_update(kind, subresource, &mut review.object, &old_tree);
        self.admission().allocate(&mut review).await?;
        MetaMut::of(&mut review.object).set_resource_version(u64::try_from(old.revision).unwrap_or(0));
        let errors = validation(kind, subresource, &review.object, &old_tree);
        if !errors.is_empty() {
            return Err(invalid(kind, name, &errors));
        }
        review.warnings.extend(match subresource {
            "" => warnings_of(kind, &review.object, Some(&old_tree)),
            "status" => warnings::of_status(kind, &review.object),
            _ => Vec::new(),
        });
        self.admit(&mut review, options).await?;
        let outcome = match () {
            () if is_released(kind, &review.object) => Outcome::Delete,
            () if review.extra.is_empty()
                && same(&review.object, &old_tree)
                && managers.as_ref().is_none_or(|text| managers::same(text, &old.managers_text())) =>
            {
                Outcome::Same
            }
            () => Outcome::Put,
        };
        Ok(Prepared { review, managers, applied, outcome })
    }

    async fn write_prepared(
        &self,
        prepared: &mut Prepared<'_>,
        old: &Arc<Object>,
        options: &WriteOptions,
    ) -> Result<Result<Arc<Object>, Status>, Refused> {
        if prepared.outcome == Outcome::Same {
            return Ok(Ok(Arc::clone(old)));
        }
        for attempt in 0..limits::CLAIM_RETRIES {
            let review = &mut prepared.review;
            if attempt > 0
                && let Err(status) = self.allocate_again(review, attempt).await
            {
                return Ok(Err(status));
            }
            if let Err(status) = self.admission().charge(review).await {
                return Ok(Err(status));
            }
            match self.put(prepared, old, options).await {
                Err(Refused::Claimed) => (),
                done => return done,
            }
        }
        Err(Refused::Claimed)
    }

    async fn put(
        &self,
        prepared: &mut Prepared<'_>,
        old: &Arc<Object>,
        options: &WriteOptions,
    ) -> Result<Result<Arc<Object>, Status>, Refused> {
        let Prepared { review, managers, applied, outcome } = prepared;
        let managers = &*managers.as_deref().map_or_else(|| old.managers_text(), Cow::Borrowed);
        let (kind, mut extra) = (review.kind, review.extra.clone());
        let object = match self.to_stored(kind, &review.object).await {
            Ok(object) => object,
            Err(status) => return Ok(Err(status)),
        };
        let encoded = match (stored_slot(kind), managers::stored(&object, managers, *applied)) {
            (Ok(_), Ok(encoded)) => encoded,
            (Err(status), _) | (_, Err(status)) => return Ok(Err(status)),
        };
        if options.dry_run {
            return Ok(encoded.object(old.slot, &old.key, old.revision, &object));
        }
        let put = *outcome == Outcome::Put;
        if let (false, Some(old)) = (put, &review.old) {
            extra.extend(self.admission().released(kind, old));
        }
        let lease = match put && strategy::is_event(kind) {
            true => self.storage().event_lease().await?,
            false => 0,
        };
        let write = Write {
            key: Bytes::from(layout::store_key(kind, review.namespace, review.name)),
            expected: old.revision,
            value: put.then(|| encoded.value.clone()),
            lease,
            extra: &extra,
            fence: options.fence,
        };
        let revision = self.storage().write(write).await?;
        let written = encoded.object(old.slot, &old.key, revision, &object);
        review.written(revision);
        Ok(written)
    }
}

/// Without a version an update would overwrite what somebody else wrote meanwhile: a Lease would have two holders.
fn version_missing(kind: &Kind, name: &str) -> Status {
    let error = FieldError::invalid(&metadata_path("resourceVersion"), 0, "must be specified for an update");
    Status::invalid(kind.group(), kind.resource(), name, &[error])
}

/// Holds the new object against the version and identity it says it replaces.
fn check_version(kind: &Kind, name: &str, object: &Value, old: &Value) -> Result<(), Status> {
    let (new, old) = (Meta::of(object), Meta::of(old));
    if !new.uid().is_empty() && new.uid() != old.uid() {
        return Err(Status::precondition_failed(kind.group(), kind.resource(), name, "UID", new.uid(), old.uid()));
    }
    match new.resource_version() {
        "" | "0" => Ok(()),
        version if version == old.resource_version() => Ok(()),
        version if version.parse::<u64>().is_err() => {
            let error = FieldError::invalid(&metadata_path("resourceVersion"), version, "must be a whole number");
            Err(invalid(kind, name, &[error]))
        }
        _ => Err(Status::object_modified(kind.group(), kind.resource(), name)),
    }
}

/// The rules for the part of the object that is written.
fn validation(kind: &Arc<Kind>, subresource: &str, new: &Value, old: &Value) -> Vec<FieldError> {
    match subresource {
        "status" if is_definition(kind) => pintle_custom::validate::update_status(new, old),
        _ if is_definition(kind) => pintle_custom::validate::update(new, old),
        "status" => validate::update_status(kind, new, old),
        "approval" => validate::certificate_approval(kind, new, old),
        "ephemeralcontainers" => validate::pod_ephemeral_containers(new, old),
        "resize" => validate::pod_resize(new, old),
        // What a binding may change is checked where it is made, in `connect::binding`.
        "binding" => Vec::new(),
        _ => validate::update(kind, new, old),
    }
}

/// True if deletion was asked for and nothing holds the object any more.
fn is_released(kind: &Kind, object: &Value) -> bool {
    let meta = Meta::of(object);
    meta.is_deleting()
        && meta.finalizers().next().is_none()
        && meta.deletion_grace_seconds().unwrap_or(0) == 0
        && !(strategy::is_namespace(kind) && super::delete::has_namespace_finalizers(object))
}

/// Equal but for the version.
fn same(new: &Value, old: &Value) -> bool {
    same_but(&["metadata", "resourceVersion"], new, old)
}

/// Equal but for what `path` leads to.
fn same_but(path: &[&str], new: &Value, old: &Value) -> bool {
    let (Some((name, rest)), Value::Object(new), Value::Object(old)) = (path.split_first(), new, old) else {
        return new == old;
    };
    let count = |members: &serde_json::Map<String, Value>| members.len() - usize::from(members.contains_key(*name));
    let member = |(key, value): (&String, &Value)| match old.get(key) {
        _ if key == name && rest.is_empty() => true,
        Some(other) if key == name => same_but(rest, value, other),
        other => other == Some(value),
    };
    count(new) == count(old) && new.iter().all(member)
}
