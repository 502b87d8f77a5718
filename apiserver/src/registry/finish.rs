//! Encodes an object, writes it to the store, and builds the response object.

use std::sync::Arc;

use bytes::Bytes;
use pintle_api::codec::RESERVED_KEY;
use pintle_api::status::Status;
use serde_json::Value;

use super::Registry;
use crate::limits;
use crate::storage::transaction::{Refused, Write};
use crate::storage::watch_cache::outline::{Outline, are_managers_too_deep};
use crate::storage::watch_cache::{Draft, Object, Slot, Text, Unversioned};

/// An object encoded for writing.
pub struct Encoded<'m> {
    /// The bytes to store.
    pub value: Bytes,
    text: Text,
    managers: &'m str,
}

impl<'m> Encoded<'m> {
    /// Encodes `object`, which replaces `old`. Every object that this server stores passes here.
    ///
    /// # Errors
    /// 413 if the object is too large, including its `managedFields`. 422 if it could not be read back.
    pub fn of(object: &Value, managers: &'m str, old: Option<&Object>) -> Result<Self, Status> {
        let text = Text::of(object).map_err(Status::internal)?;
        let value = text.managed(managers);
        if value.len() > limits::OBJECT_BYTES {
            return Err(Status::too_large(limits::OBJECT_BYTES));
        }
        check_decodable(&value, managers, old)?;
        Ok(Self { value: value.into(), text, managers })
    }

    /// Returns the draft of the object at the local `key`, which was encoded from `tree`.
    pub(super) fn draft(self, slot: Slot, key: &str, tree: &Value) -> Result<Arc<Draft>, Status> {
        let object = Unversioned::new(slot, key, self.text, self.managers, tree).map_err(Status::internal)?;
        Ok(Draft::new(self.value, object))
    }
}

/// Checks the final bytes, because patches, defaults, conversion and `managedFields` all add to what a request had.
fn check_decodable(value: &[u8], managers: &str, old: Option<&Object>) -> Result<(), Status> {
    let refusal = |message: String| Status { message: message.clone(), ..Status::unprocessable(message) };
    let Outline { depth, has_reserved_key } = Outline::of(value);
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
