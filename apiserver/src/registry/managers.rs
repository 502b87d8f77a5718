//! Who manages which fields of an object, kept right by every write.
//!
//! Between the decoded body and the object's strategy: what the server adds later belongs to nobody. The rules are
//! `pintle_api::apply`'s. Always holds: trees on their way through the registry carry no `metadata.managedFields`; their text
//! goes beside them, and is the old one, unread, where a write changed nothing of it.

use std::sync::Arc;

pub use pintle_api::apply::same;
use pintle_api::apply::{self, KindVersions};
use pintle_api::kinds::Kind;
use pintle_api::meta::format_time;
use pintle_api::status::Status;
use pintle_api::tree;
use serde_json::Value;

use super::finish::Encoded;
use super::update::{Old, Target};
use super::{WriteOptions, strategy};

/// What a change makes of an object.
pub struct Changed {
    pub object: Value,
    pub managers: Managers,
}

/// What becomes of an object's managers.
#[derive(Clone, Debug, PartialEq)]
pub enum Managers {
    /// Whoever writes owns what it changed.
    Writer,
    /// Nothing: the server writes what belongs to nobody (a binding, a condition of an eviction).
    Kept,
    /// An apply has worked it out.
    Applied(String),
}

impl From<Value> for Changed {
    fn from(object: Value) -> Self {
        Self { object, managers: Managers::Writer }
    }
}

/// Who writes what, kept by changes that are made elsewhere or again. Cheap to clone.
#[derive(Clone)]
pub struct Writer {
    kind: Arc<Kind>,
    subresource: Arc<str>,
    manager: Arc<str>,
}

impl Writer {
    pub fn new(target: Target<'_>, options: &WriteOptions) -> Self {
        let manager = options.field_manager.as_str().into();
        Self { kind: Arc::clone(target.kind), subresource: target.subresource.into(), manager }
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

    /// Applies a configuration to an object, or to none.
    ///
    /// # Errors
    /// 409 with a cause per field that others hold otherwise, unless `force`; 400 and 500 if it does not fit the kind.
    pub fn apply(&self, old: Option<&Old>, config: &Value, force: bool) -> Result<Changed, Status> {
        let (live, managers) = old.map(|old| (&*old.tree, old.object.managers_text())).unzip();
        let managers = managers.as_deref().unwrap_or_default();
        let applied = self.with(|writer| match self.kind.rules() {
            Some(rules) => rules.apply(&self.kind, live, config, managers, writer, force),
            None => apply::apply(&KindVersions::of(&self.kind, writer), live, config, managers, writer, force),
        })?;
        let object = applied.object.or_else(|| live.cloned()).unwrap_or_default();
        Ok(Changed { object, managers: Managers::Applied(applied.managed) })
    }

    /// Takes what a client sent as managers off `object`, and returns them as they are now. `None`: as they were.
    pub fn update(&self, old: Option<&Old>, object: &mut Value, managers: Managers) -> Option<String> {
        let sent = object.get_mut("metadata").and_then(|metadata| tree::remove(metadata, "managedFields"));
        match managers {
            Managers::Kept => return None,
            Managers::Applied(text) => return Some(text),
            Managers::Writer => (),
        }
        let before = old.map(|old| old.object.managers_text());
        let before = before.as_deref().unwrap_or_default();
        // A subresource does not set them.
        let sent = sent.filter(|_| self.subresource.is_empty());
        if sent.as_ref().is_some_and(is_reset) {
            // An object that is created has a first owner all the same.
            let kept = old.is_none().then(|| self.written(None, object, "")).flatten();
            return Some(kept.unwrap_or_default());
        }
        // Clients that know nothing of managers send none, or broken ones; that must not take them away.
        let sent = sent.as_ref().map(apply::text_of).filter(|text| text != before);
        let sent = sent.and_then(|text| apply::Managers::check(&text).ok().map(apply::Managers::text));
        let sent = sent.filter(|text| !text.is_empty());
        let written = self.written(old, object, sent.as_deref().unwrap_or(before));
        written.or(sent)
    }

    fn written(&self, old: Option<&Old>, object: &Value, managers: &str) -> Option<String> {
        let live = old.map(|old| &*old.tree);
        let result = self.with(|writer| match self.kind.rules() {
            Some(rules) => rules.update(&self.kind, live, object, managers, writer),
            None => apply::update(&KindVersions::of(&self.kind, writer), live, object, managers, writer),
        });
        result.unwrap_or_else(|error| {
            tracing::debug!(kind = %self.kind, %error, "fields of an object have no managers");
            Some(String::new())
        })
    }
}

/// The text to store. Managers are left out of an object that is too large with them, unless an apply needs them.
///
/// # Errors
/// 413 for an object that is too large without them.
pub fn stored<'m>(object: &Value, managers: &'m str, applied: bool) -> Result<Encoded<'m>, Status> {
    match Encoded::of(object, managers) {
        Err(status) if status.code == 413 && !applied && !managers.is_empty() => Encoded::of(object, ""),
        result => result,
    }
}

/// An empty list, or one with an empty entry, makes an object forget its managers.
fn is_reset(sent: &Value) -> bool {
    match sent.as_array().map(Vec::as_slice) {
        Some([]) => true,
        Some([only]) => only.as_object().is_some_and(|entry| entry.is_empty()),
        _ => false,
    }
}
