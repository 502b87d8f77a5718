//! Tracks the stored objects whose values do not decode, so that they are not taken for absent.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::Interest;
use crate::storage::keys::{self, Slot};

/// A stored object of which only the key is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnreadableObject {
    pub store_key: String,
    pub slot: Slot,
    pub namespace: String,
    pub name: String,
}

impl UnreadableObject {
    /// `None` if the key is not that of an API object.
    fn at(store_key: &[u8]) -> Option<Self> {
        let (slot, local) = keys::split(store_key)?;
        let (namespace, name) = local.split_once('/').unwrap_or(("", local));
        let store_key = String::from_utf8_lossy(store_key).into_owned();
        Some(Self { store_key, slot, namespace: namespace.into(), name: name.into() })
    }

    /// Whether the key alone shows that the object is part of `interest`.
    pub fn is_in(&self, interest: &Interest) -> bool {
        match interest {
            Interest::All => true,
            Interest::Namespace(namespace) => self.namespace == **namespace,
            Interest::Object(key) => keys::local_key(&self.namespace, &self.name) == **key,
            Interest::Node(_) => false,
        }
    }
}

/// Cheap to clone; clones are the same set.
#[derive(Clone, Default)]
pub(super) struct Unreadable(Arc<RwLock<Entries>>);

#[derive(Default)]
struct Entries {
    by_key: BTreeMap<Box<[u8]>, UnreadableObject>,
    /// Keys that were overwritten or deleted. They stay until the cache has that change, or a repaired object would be
    /// absent for a moment.
    resolved: Vec<Box<[u8]>>,
}

impl Unreadable {
    pub(super) fn insert(&self, key: &[u8]) {
        let Some(object) = UnreadableObject::at(key) else { return };
        let mut entries = self.0.write();
        entries.resolved.retain(|resolved| **resolved != *key);
        entries.by_key.insert(key.into(), object);
    }

    /// Marks `key` for [`Self::remove_resolved`].
    pub(super) fn resolve(&self, key: &[u8]) {
        let mut entries = self.0.write();
        if entries.by_key.contains_key(key) {
            entries.resolved.push(key.into());
        }
    }

    pub(super) fn remove_resolved(&self) {
        let mut entries = self.0.write();
        while let Some(key) = entries.resolved.pop() {
            entries.by_key.remove(&key);
        }
    }

    pub(super) fn clear(&self) {
        *self.0.write() = Entries::default();
    }

    pub(super) fn select(&self, is_wanted: impl Fn(&UnreadableObject) -> bool) -> Vec<UnreadableObject> {
        self.0.read().by_key.values().filter(|object| is_wanted(object)).cloned().collect()
    }
}
