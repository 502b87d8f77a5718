//! The objects of one kind, ordered by their local keys. Unlike a map, it holds no second copy of each key.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use super::object::Object;

#[derive(Default)]
pub(super) struct ByKey(BTreeSet<Entry>);

impl ByKey {
    pub fn get(&self, key: &str) -> Option<&Arc<Object>> {
        self.0.get(key).map(|entry| &entry.0)
    }

    /// Adds `object`, in place of one with the same key.
    pub fn insert(&mut self, object: Arc<Object>) {
        self.0.replace(Entry(object));
    }

    pub fn remove(&mut self, key: &str) -> Option<Arc<Object>> {
        self.0.take(key).map(|entry| entry.0)
    }

    pub fn range(&self, keys: (Bound<&str>, Bound<&str>)) -> impl DoubleEndedIterator<Item = &Arc<Object>> + use<'_> {
        self.0.range::<str, _>(keys).map(|entry| &entry.0)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// An object that compares as its key.
struct Entry(Arc<Object>);

impl Borrow<str> for Entry {
    fn borrow(&self) -> &str {
        &self.0.key
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key.cmp(&other.0.key)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.0.key == other.0.key
    }
}

impl Eq for Entry {}
