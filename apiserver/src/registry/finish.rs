//! Encodes an object for the store, and builds the response object once it is written.

use std::sync::Arc;

use bytes::Bytes;
use pintle_api::status::Status;
use serde_json::Value;

use crate::limits;
use crate::storage::watch_cache::{Object, Slot, Text};

/// An object encoded for writing.
pub struct Encoded<'m> {
    /// The bytes to store.
    pub value: Bytes,
    text: Text,
    managers: &'m str,
}

impl<'m> Encoded<'m> {
    /// # Errors
    /// 413 if the object is too large, including its `managedFields`.
    pub fn of(object: &Value, managers: &'m str) -> Result<Self, Status> {
        let text = Text::of(object).map_err(Status::internal)?;
        let value = text.managed(managers);
        if value.len() > limits::OBJECT_BYTES {
            return Err(Status::too_large(limits::OBJECT_BYTES));
        }
        Ok(Self { value: value.into(), text, managers })
    }

    /// Builds the written object, which was encoded from `tree`, at `revision`. Revision 0 (a dry-run create) sets no
    /// resourceVersion.
    pub fn object(&self, slot: Slot, key: &str, revision: i64, tree: &Value) -> Result<Arc<Object>, Status> {
        let object = Object::written(slot, key, revision, &self.text, tree).map_err(Status::internal)?;
        Ok(Arc::new(object.managed_by(self.managers)))
    }
}
