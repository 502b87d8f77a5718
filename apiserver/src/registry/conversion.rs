//! Converts custom resources from the storage version to the requested one, then prunes and defaults them with the
//! CRD's current schema.
//!
//! Built-in kinds pass through unchanged; the two that need conversion get it when they are encoded. Each object caches
//! the result per version of its CRD.

use std::borrow::Cow;
use std::sync::Arc;

use pintle_api::codec;
use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use pintle_api::tree;
use pintle_base::error::Chain;
use pintle_base::rng;
use pintle_crd::{Definition, conversion};
use serde_json::Value;

use super::{Registry, is_stored_form};
use crate::limits;
use crate::storage::watch_cache::{Event, Object};

impl Registry {
    /// Converts `object` to the served version `kind`.
    ///
    /// # Errors
    /// 500 if a conversion webhook fails.
    pub(crate) async fn present(&self, kind: &Arc<Kind>, object: Arc<Object>) -> Result<Arc<Object>, Status> {
        if kind.rules().is_none() {
            return Ok(object);
        }
        self.present_with(self.served().definition(kind), kind, object).await
    }

    async fn present_with(
        &self,
        definition: Option<&Arc<Definition>>,
        kind: &Arc<Kind>,
        object: Arc<Object>,
    ) -> Result<Arc<Object>, Status> {
        let mut objects = self.present_all_with(definition, kind, vec![object]).await?;
        objects.pop().ok_or_else(|| Status::internal("an object was lost in its conversion"))
    }

    /// Converts `objects` to the served version `kind`, keeping their order.
    ///
    /// # Errors
    /// As [`Registry::present`].
    pub(crate) async fn present_all(
        &self,
        kind: &Arc<Kind>,
        objects: Vec<Arc<Object>>,
    ) -> Result<Vec<Arc<Object>>, Status> {
        if kind.rules().is_none() {
            return Ok(objects);
        }
        self.present_all_with(self.served().definition(kind), kind, objects).await
    }

    async fn present_all_with(
        &self,
        definition: Option<&Arc<Definition>>,
        kind: &Arc<Kind>,
        mut objects: Vec<Arc<Object>>,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let Some(rules) = kind.rules() else { return Ok(objects) };
        let api_version = kind.api_version();
        // Objects without a cached conversion to this version.
        let mut indices = Vec::new();
        for (index, object) in objects.iter_mut().enumerate() {
            match object.presented(rules) {
                Some(known) => *object = known,
                None => indices.push(index),
            }
        }
        let mut indices = indices.as_slice();
        while !indices.is_empty() {
            let (now, later) = indices.split_at(at_once(indices.iter().map(|index| objects[*index].size())));
            let stored: Vec<_> = now.iter().map(|index| objects[*index].tree()).collect();
            let trees = stored.iter().map(|tree| Value::clone(tree)).collect();
            let trees = self.convert(definition, trees, &api_version).await?;
            for ((index, stored), mut tree) in now.iter().zip(stored).zip(trees) {
                rules.prune(&mut tree);
                rules.default(&mut tree);
                let object = &objects[*index];
                let new = match tree == *stored {
                    true => None,
                    false => {
                        let made = Object::from_tree(object.slot, &object.key, object.revision, tree);
                        Some(Arc::new(made.map_err(Status::internal)?.managed_by(&object.managers_text())))
                    }
                };
                object.present_as(rules, new.clone());
                if let Some(new) = new {
                    objects[*index] = new;
                }
            }
            indices = later;
        }
        Ok(objects)
    }

    /// Converts the objects of an event to the served version `kind`. `initial` is the CRD as the watch found it, which
    /// applies once the CRD is deleted.
    pub(crate) async fn present_event(
        &self,
        initial: Option<&Arc<Definition>>,
        kind: &Arc<Kind>,
        event: Arc<Event>,
    ) -> Result<Arc<Event>, Status> {
        let served = self.served();
        let definition = served.definition(kind).or(initial);

        let object = self.present_with(definition, kind, Arc::clone(&event.object)).await?;
        let previous = match &event.previous {
            Some(previous) => Some(self.present_with(definition, kind, Arc::clone(previous)).await?),
            None => None,
        };
        Ok(Arc::new(Event { change: event.change, revision: event.revision, object, previous }))
    }

    /// Internal. Converts a custom resource whose version is no longer served to the preferred one that is. Returns
    /// `None` if its version is served, or no other is.
    ///
    /// # Errors
    /// As [`Registry::present`].
    #[doc(hidden)]
    pub async fn to_served_version(&self, resource: &str, object: &Value) -> Result<Option<Value>, Status> {
        let Some((group, version)) = tree::text(object, "/apiVersion").split_once('/') else { return Ok(None) };
        let kinds = self.kinds();
        if kinds.by_resource(group, version, resource).is_some() {
            return Ok(None);
        }
        let Some(kind) = kinds.custom().find(|kind| kind.group() == group && kind.resource() == resource) else {
            return Ok(None);
        };

        let served = self.served();
        let mut converted = self.convert(served.definition(kind), vec![object.clone()], &kind.api_version()).await?;
        converted.pop().map(Some).ok_or_else(|| Status::internal("an object was lost in its conversion"))
    }

    /// Whether a custom resource was stored before its CRD's storage version changed.
    pub(super) fn has_old_storage_version(&self, kind: &Arc<Kind>, stored: &Object) -> bool {
        let served = self.served();
        let storage = served.definition(kind).and_then(|definition| definition.storage());
        storage.is_some_and(|storage| !conversion::is_at(&stored.tree(), &format!("{}/{}", kind.group(), storage.name)))
    }

    /// The stored form of an object of `kind`.
    ///
    /// # Errors
    /// As [`Registry::present`].
    pub(super) async fn to_stored<'o>(&self, kind: &Arc<Kind>, object: &'o Value) -> Result<Cow<'o, Value>, Status> {
        if kind.rules().is_none() {
            return Ok(match is_stored_form(kind) {
                true => Cow::Borrowed(object),
                false => Cow::Owned(codec::to_storage(kind, object.clone())),
            });
        }
        let served = self.served();
        let definition = served.definition(kind);
        let Some(storage) = definition.and_then(|definition| definition.storage()) else {
            return Ok(Cow::Borrowed(object));
        };
        let api_version = format!("{}/{}", kind.group(), storage.name);
        if conversion::is_at(object, &api_version) {
            return Ok(Cow::Borrowed(object));
        }
        let mut converted = self.convert(definition, vec![object.clone()], &api_version).await?;
        converted.pop().map(Cow::Owned).ok_or_else(|| Status::internal("an object was lost in its conversion"))
    }

    /// Converts objects to `api_version` with the CRD's conversion webhook, or without one by changing only
    /// `apiVersion`.
    pub(crate) async fn convert(
        &self,
        definition: Option<&Arc<Definition>>,
        mut objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, Status> {
        let Some((definition, webhook)) = definition.and_then(|one| Some((one, one.webhook.as_ref()?))) else {
            objects.iter_mut().for_each(|object| conversion::rename(object, api_version));
            return Ok(objects);
        };
        let indices: Vec<usize> =
            (0..objects.len()).filter(|at| !conversion::is_at(&objects[*at], api_version)).collect();
        if indices.is_empty() {
            return Ok(objects);
        }
        let originals: Vec<Value> = indices.iter().map(|at| objects[*at].take()).collect();
        let failed = |why: String| {
            let kind = &definition.accepted.kind;
            let from = originals.first().map(|first| tree::text(first, "/apiVersion")).unwrap_or_default();
            Status::internal(format!("conversion webhook for {from}, Kind={kind} failed: {why}"))
        };
        let request = conversion::request(webhook, originals.clone(), api_version, &rng::uuid()).map_err(failed)?;
        let config = webhook.get("clientConfig").unwrap_or(&Value::Null);
        let called = self.hooks().webhooks.call(config, &request, limits::CONVERSION_TIMEOUT).await;
        let response = called.map_err(|error| failed(Chain(&error).to_string()))?;
        for (at, object) in indices.into_iter().zip(conversion::accept(&request, &originals, response).map_err(failed)?)
        {
            objects[at] = object;
        }
        Ok(objects)
    }
}

/// Returns how many of the leading objects fit into one conversion call; at least one.
fn at_once(sizes: impl Iterator<Item = usize>) -> usize {
    let together = sizes.scan(0, |sum: &mut usize, size| {
        *sum = sum.saturating_add(size);
        Some(*sum)
    });
    together.take_while(|sum| *sum <= limits::CONVERSION_BYTES).count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_batches_fit_webhook_response_limit() {
        let most = limits::CONVERSION_BYTES;
        for (sizes, want) in
            [(&[][..], 1), (&[1, 2, 3], 3), (&[most, 1], 1), (&[most + 1, 1], 1), (&[most / 2, most / 2, 1], 2)]
        {
            assert_eq!(at_once(sizes.iter().copied()), want, "{sizes:?}");
        }
    }
}
