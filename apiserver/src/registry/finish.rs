//! Encodes an object, writes it to the store, and builds the response object.

use std::sync::Arc;

use bytes::Bytes;
use pintle_api::codec::RESERVED_KEY;
use pintle_api::limits::{BODY_BYTES_MAX, VALUES_MAX};
use pintle_api::meta::Meta;
use pintle_api::status::Status;
use serde_json::Value;

use super::Registry;
use crate::limits;
use crate::storage::transaction::{Refused, Write};
use crate::storage::watch_cache::outline::{Outline, are_managers_too_deep};
use crate::storage::watch_cache::{Draft, Object, Slot, Text, Unversioned};

// A client must be able to send back what it has read.
const _: () = assert!(limits::OBJECT_BYTES + limits::TERMINATING_BYTES < BODY_BYTES_MAX);
const _: () = assert!(limits::OBJECT_VALUES + limits::TERMINATING_VALUES < VALUES_MAX);

/// An object encoded for writing. Every object that this server stores passes here.
pub struct Encoded<'m> {
    /// The bytes to store.
    pub value: Bytes,
    text: Text,
    managers: &'m str,
}

impl<'m> Encoded<'m> {
    /// Encodes `object`, which replaces `old`.
    ///
    /// # Errors
    /// 413 if the object is too large, including its `managedFields`. 422 if it could not be read back.
    pub fn of(object: &Value, managers: &'m str, old: Option<&Object>) -> Result<Self, Status> {
        let encoded = Self::unchecked(object, managers)?;
        let outline = Outline::of(&encoded.value);

        let size = Size { bytes: encoded.value.len(), values: outline.values };
        check_size(size, object, old)?;
        check_decodable(&outline, managers, old)?;
        Ok(encoded)
    }

    /// Encodes `object` when a delete marks it as terminating, or an update removes its last finalizer. No size may
    /// prevent that: the first adds a few fields, and the second stores nothing.
    ///
    /// # Errors
    /// 422 if it could not be read back.
    pub fn for_deletion(object: &Value, managers: &'m str, old: &Object) -> Result<Self, Status> {
        let encoded = Self::unchecked(object, managers)?;
        check_decodable(&Outline::of(&encoded.value), managers, Some(old))?;
        Ok(encoded)
    }

    fn unchecked(object: &Value, managers: &'m str) -> Result<Self, Status> {
        let text = Text::of(object).map_err(Status::internal)?;
        Ok(Self { value: text.managed(managers).into(), text, managers })
    }

    /// Returns the draft of the object at the local `key`, which was encoded from `tree`.
    pub(super) fn draft(self, slot: Slot, key: &str, tree: &Value) -> Result<Arc<Draft>, Status> {
        let object = Unversioned::new(slot, key, self.text, self.managers, tree).map_err(Status::internal)?;
        Ok(Draft::new(self.value, object))
    }
}

#[derive(Clone, Copy)]
struct Size {
    bytes: usize,
    values: usize,
}

fn check_size(size: Size, object: &Value, old: Option<&Object>) -> Result<(), Status> {
    let mut limit = Size { bytes: limits::OBJECT_BYTES, values: limits::OBJECT_VALUES };
    if size.bytes <= limit.bytes && size.values <= limit.values {
        return Ok(());
    }

    if let Some(old) = old {
        if Meta::of(object).is_deleting() {
            limit.bytes += limits::TERMINATING_BYTES;
            limit.values += limits::TERMINATING_VALUES;
        }
        // An import or an earlier release may have stored more. Such an object stays writable, but cannot grow.
        let stored = Encoded::unchecked(&old.tree(), &old.managers_text())?.value;
        limit.bytes = limit.bytes.max(stored.len());
        limit.values = limit.values.max(Outline::of(&stored).values);
    }

    if size.bytes > limit.bytes {
        return Err(Status::too_large(limit.bytes));
    }
    if size.values > limit.values {
        let message = format!("the object has {} fields and list items; the limit is {}", size.values, limit.values);
        return Err(Status::too_large_because(message));
    }
    Ok(())
}

/// Checks the final bytes, because patches, defaults, conversion and `managedFields` all add to what a request had.
fn check_decodable(outline: &Outline, managers: &str, old: Option<&Object>) -> Result<(), Status> {
    let refusal = |message: String| Status { message: message.clone(), ..Status::unprocessable(message) };
    let Outline { depth, has_reserved_key, .. } = *outline;
    if has_reserved_key {
        return Err(refusal(format!("the key {RESERVED_KEY:?} is reserved; use another one")));
    }
    if depth <= limits::OBJECT_DEPTH {
        return Ok(());
    }

    // Earlier releases stored deeper objects. They must stay writable, or their finalizers could never be removed.
    let was_as_deep = old.is_some_and(|old| Outline::of(&old.text(false)).depth >= depth);
    if was_as_deep && !are_managers_too_deep(managers) {
        return Ok(());
    }
    Err(refusal(format!(
        "the object is nested {depth} levels deep, including metadata.managedFields; the limit is {}",
        limits::OBJECT_DEPTH
    )))
}

impl Registry {
    /// Does `write`, which stores `draft` or deletes its key, and returns the draft at the revision of the write.
    pub(super) async fn write_draft(&self, write: Write<'_>, draft: &Arc<Draft>) -> Result<Arc<Object>, Refused> {
        let pending = write.value.as_ref().and_then(|_| self.cache().announce(write.key.clone(), draft));
        let revision = self.storage().write(write).await?;
        if let Some(pending) = pending {
            pending.committed();
        }
        Ok(draft.at(revision))
    }
}
