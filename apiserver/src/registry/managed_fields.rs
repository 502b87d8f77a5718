//! Updates `metadata.managedFields` on every write (server-side apply).
//!
//! This runs after decoding and before the resource's strategy, so fields that the server adds later have no manager.
//! The rules are in `pintle_api::apply`.
//!
//! Invariant: objects inside the registry carry no `metadata.managedFields`. Its JSON is passed alongside, and is
//! reused unparsed if a write does not change it.

use std::sync::Arc;

pub use pintle_api::apply::same;
use pintle_api::apply::{self, KindVersions};
use pintle_api::kinds::Kind;
use pintle_api::meta::format_time;
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::tree;
use pintle_crd::Definition;
use pintle_crd::ownership::Conversions;
use serde_json::Value;

use super::finish::Encoded;
use super::update::{Old, Target};
use super::{Registry, WriteOptions, strategy};
use crate::limits;
use crate::storage::watch_cache::Object;

/// The result of a change: the new object, and how to update its `managedFields`.
pub struct Changed {
    pub object: Value,
    pub managers: Managers,
}

/// How a write updates `managedFields`.
#[derive(Clone, Debug, PartialEq)]
pub enum Managers {
    /// The writer takes ownership of the fields that it changed.
    Writer,
    /// No change: the server writes fields that have no manager, such as a binding or an eviction's condition.
    Kept,
    /// Server-side apply has already computed them.
    Applied(String),
}

impl From<Value> for Changed {
    fn from(object: Value) -> Self {
        Self { object, managers: Managers::Writer }
    }
}

/// The field manager and target of a write, owned so that it can move to another thread or be reused in a retry. Cheap
/// to clone.
#[derive(Clone)]
pub struct Writer {
    kind: Arc<Kind>,
    subresource: Arc<str>,
    manager: Arc<str>,
    webhook: Option<Arc<ConversionWebhook>>,
}

struct ConversionWebhook {
    registry: Registry,
    definition: Arc<Definition>,
    results: Conversions,
}

impl Writer {
    pub fn new(registry: &Registry, target: Target<'_>, options: &WriteOptions) -> Self {
        let definition = target.kind.rules().and_then(|_| registry.served().definition(target.kind).cloned());
        let webhook = definition.filter(|definition| definition.webhook.is_some()).map(|definition| {
            let results = Conversions::new(&definition);
            Arc::new(ConversionWebhook { registry: registry.clone(), definition, results })
        });
        let manager = options.field_manager.as_str().into();
        Self { kind: Arc::clone(target.kind), subresource: target.subresource.into(), manager, webhook }
    }

    /// Runs `work`, which calls [`Writer::apply`], until the conversion webhook has supplied all that it needs.
    ///
    /// # Errors
    /// That of `work`, or 500 if the webhook fails.
    pub async fn converting<T, F>(&self, work: impl Fn() -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        loop {
            let outcome = work().await;
            let Some(webhook) = &self.webhook else { return outcome };
            let Some(request) = webhook.results.take_missing() else { return outcome };
            let object = vec![request.object.clone()];
            let converted = webhook.registry.convert(Some(&webhook.definition), object, &request.to).await?;
            webhook.results.add(request, converted.into_iter().next().unwrap_or_default());
        }
    }

    pub fn kind(&self) -> &Arc<Kind> {
        &self.kind
    }

    fn with<T>(&self, work: impl FnOnce(&apply::Writer<'_>) -> T) -> T {
        let (api_version, now) = (self.kind.api_version(), format_time(strategy::now()));
        let writer = apply::Writer {
            manager: &self.manager,
            api_version: &api_version,
            subresource: &self.subresource,
            now: &now,
        };
        work(&writer)
    }

    /// Applies a configuration to an object, or creates one from it. Call it inside [`Writer::converting`].
    ///
    /// # Errors
    /// 409 with one cause per conflicting field, unless `force`. 400 or 500 if the configuration does not fit the kind.
    pub fn apply(&self, old: Option<&Old>, config: &Value, force: bool) -> Result<Changed, Status> {
        let (live, managers) = old.map(|old| (&*old.tree, old.object.managers_text())).unzip();
        let managers = managers.as_deref().unwrap_or_default();
        let applied = self.with(|writer| match (&self.webhook, self.kind.rules()) {
            (Some(webhook), _) => webhook.results.apply(&self.kind, live, config, managers, writer, force),
            (None, Some(rules)) => rules.apply(&self.kind, live, config, managers, writer, force),
            (None, None) => apply::apply(&KindVersions::of(&self.kind, writer), live, config, managers, writer, force),
        })?;
        let object = applied.object.or_else(|| live.cloned()).unwrap_or_default();
        Ok(Changed { object, managers: Managers::Applied(applied.managed) })
    }

    /// Removes the `managedFields` that the client sent from `object`, and returns the updated ones. `old` is the
    /// previous object with the text of its `managedFields`.
    pub async fn update(&self, old: Option<(&Value, &str)>, object: &mut Value, managers: Managers) -> String {
        let sent = object.get_mut("metadata").and_then(|metadata| tree::remove(metadata, "managedFields"));
        let (live, before) = old.unzip();
        let before = before.unwrap_or_default();
        match managers {
            Managers::Kept => return before.to_owned(),
            Managers::Applied(text) => return text,
            Managers::Writer => (),
        }
        // A write to a subresource cannot set `managedFields`.
        let sent = sent.filter(|_| self.subresource.is_empty());
        if sent.as_ref().is_some_and(is_reset) {
            // A newly created object gets its first manager even after a reset.
            return if live.is_none() { self.written(None, object, "").await } else { String::new() };
        }
        // Clients that are unaware of `managedFields` send none, or invalid ones. That must not clear them.
        let sent = sent.as_ref().map(apply::text_of).filter(|text| text != before);
        let sent = sent.and_then(|text| apply::Managers::check(&text).ok().map(apply::Managers::text));
        let sent = sent.filter(|text| !text.is_empty());
        self.written(live, object, sent.as_deref().unwrap_or(before)).await
    }

    async fn written(&self, live: Option<&Value>, object: &Value, managers: &str) -> String {
        let update = |webhook: Option<&ConversionWebhook>| {
            self.with(|writer| match (webhook, self.kind.rules()) {
                (Some(webhook), _) => webhook.results.update(&self.kind, live, object, managers, writer),
                (None, Some(rules)) => rules.update(&self.kind, live, object, managers, writer),
                (None, None) => apply::update(&KindVersions::of(&self.kind, writer), live, object, managers, writer),
            })
        };
        // A write in the storage version must not depend on the webhook, or its outage would block finalizers.
        let converted = self.converting(|| std::future::ready(Ok(update(self.webhook.as_deref())))).await;
        let result = converted.unwrap_or_else(|status| {
            tracing::warn!(kind = %self.kind, error = status.message, "updating managedFields without conversion");
            update(None)
        });
        match result {
            Ok(changed) => changed.unwrap_or_else(|| managers.to_owned()),
            Err(error) => {
                tracing::debug!(kind = %self.kind, %error, "cannot update managedFields, dropping them");
                String::new()
            }
        }
    }
}

/// Refuses a manager's name that is too long, unless the `stored` text has it already. Validation never sees these
/// entries, because [`Writer::update`] removes them.
pub(super) fn check_sent(target: Target<'_>, object: &Value, stored: &str) -> Result<(), Status> {
    // A write to a subresource ignores them.
    if !target.subresource.is_empty() {
        return Ok(());
    }

    for (index, entry) in tree::list(object, "/metadata/managedFields").iter().enumerate() {
        let is_too_long = tree::text(entry, "/manager").len() > limits::FIELD_MANAGER_BYTES;
        if is_too_long && !stored.contains(&entry["manager"].to_string()) {
            let path = Path::new("metadata").child("managedFields").index(index).child("manager");
            let error = FieldError::too_long(&path, limits::FIELD_MANAGER_BYTES);
            let name = tree::text(object, "/metadata/name");
            return Err(Status::invalid(target.kind.group(), target.kind.kind(), name, &[error]));
        }
    }
    Ok(())
}

/// Encodes the object for the store. Drops `managedFields` if they make it too large, except for an apply.
///
/// # Errors
/// 413 if the object is still too large, 422 if it could not be read back.
pub fn stored<'m>(
    object: &Value,
    managers: &'m str,
    applied: bool,
    old: Option<&Object>,
) -> Result<Encoded<'m>, Status> {
    match Encoded::of(object, managers, old) {
        Err(status) if status.code == 413 && !applied && !managers.is_empty() => Encoded::of(object, "", old),
        result => result,
    }
}

/// Returns true for an empty list or a single empty entry, which resets `managedFields`.
fn is_reset(sent: &Value) -> bool {
    match sent.as_array().map(Vec::as_slice) {
        Some([]) => true,
        Some([only]) => only.as_object().is_some_and(|entry| entry.is_empty()),
        _ => false,
    }
}
