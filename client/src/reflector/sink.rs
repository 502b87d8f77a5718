//! A type-erased view of a reflector, for its feed.

use std::collections::{BTreeMap, BTreeSet};

use super::pod_views::share_parts;
use super::{Changes, Quarantined, Reflected, SharedReflector};
use crate::object::Key;

/// Type-erased access to a cache.
pub(super) trait Cache: Send + Sync {
    fn len(&self) -> usize;
    fn keys(&self) -> Vec<Key>;
    fn changes(&self) -> Changes;
    /// See [`SharedReflector::covers`].
    fn covers(&self, listed: &BTreeMap<Key, u64>, version: u64) -> bool;
    /// See [`SharedReflector::renumber`].
    fn renumber(&self);
}

impl<K: Reflected> Cache for SharedReflector<K> {
    fn len(&self) -> usize {
        self.len()
    }

    fn keys(&self) -> Vec<Key> {
        self.keys()
    }

    fn changes(&self) -> Changes {
        self.changes()
    }

    fn covers(&self, listed: &BTreeMap<Key, u64>, version: u64) -> bool {
        self.covers(listed, version)
    }

    fn renumber(&self) {
        self.renumber();
    }
}

/// The kind of change to an object.
#[derive(Clone, Copy)]
pub(super) enum Change {
    /// It is part of the list that is being read.
    Listed,
    Applied,
    Deleted,
}

/// Decodes objects into a cache.
pub(super) trait Sink: Send {
    fn cache(&self) -> &dyn Cache;
    /// Returns the object's resource version.
    fn accept(&mut self, change: Change, json: &str) -> serde_json::Result<Option<String>>;
    fn decodes(&self, json: &str) -> bool;
    /// Takes an object that exists, but that the server cannot read.
    fn omit(&mut self, change: Change, key: Key);
    /// Takes the change of an object that does not decode.
    fn quarantine(&mut self, change: Change, object: Quarantined);
    /// Makes the objects of the list at `version` the content of the cache.
    fn commit_list(&mut self, version: &str);
    fn discard_list(&mut self);
}

/// The sink of `reflector`. `trim` removes the fields that no reader needs.
pub(super) fn of<K: Reflected>(reflector: SharedReflector<K>, trim: fn(&mut K)) -> Box<dyn Sink> {
    let reflector = SharedReflector { is_feed: true, ..reflector };
    Box::new(Typed { reflector, trim, listed: Vec::new(), listed_undecodable: Vec::new() })
}

struct Typed<K> {
    reflector: SharedReflector<K>,
    trim: fn(&mut K),
    listed: Vec<K>,
    listed_undecodable: Vec<Quarantined>,
}

impl<K: Reflected> Typed<K> {
    /// The cached state of `object`, unless that belongs to an earlier object of the same name.
    fn last_decoded(&self, object: &Quarantined) -> Option<K> {
        let cached = self.reflector.get(&object.key)?;
        (cached.meta().uid.as_deref().unwrap_or_default() == object.uid).then(|| K::clone(&cached))
    }

    /// Ends a quarantine. The cache must be updated first, so that the object never seems absent.
    fn release(&self, key: &Key) {
        self.reflector.inner.undecodable.remove(key);
        self.reflector.inner.advance(0);
    }
}

impl<K: Reflected> Sink for Typed<K> {
    fn cache(&self) -> &dyn Cache {
        &self.reflector
    }

    fn accept(&mut self, change: Change, json: &str) -> serde_json::Result<Option<String>> {
        let mut object: K = crate::json::decode(json)?;
        (self.trim)(&mut object);
        share_parts(&mut object, &self.reflector, self.listed.last());
        let version = object.meta().resource_version.clone();
        let quarantined = self.reflector.inner.undecodable.contains(object.meta()).then(|| Key::of(object.meta()));

        match change {
            Change::Listed => {
                self.listed.push(object);
                return Ok(version);
            }
            Change::Applied => self.reflector.apply(object),
            Change::Deleted => self.reflector.remove(object),
        }
        if let Some(key) = quarantined {
            self.release(&key);
        }
        Ok(version)
    }

    fn decodes(&self, json: &str) -> bool {
        crate::json::decode::<K>(json).is_ok()
    }

    fn omit(&mut self, change: Change, key: Key) {
        let cached = self.reflector.get(&key);
        self.quarantine(change, Quarantined::omitted(&K::kind(&()), key, cached.as_deref().map(K::meta)));
    }

    fn quarantine(&mut self, change: Change, object: Quarantined) {
        let version = object.version;
        match change {
            Change::Listed => return self.listed_undecodable.push(object),
            Change::Applied => self.reflector.inner.undecodable.insert(object),
            Change::Deleted => {
                if let Some(last) = self.last_decoded(&object) {
                    self.reflector.remove(last);
                }
                self.release(&object.key);
            }
        }
        self.reflector.inner.advance(version);
    }

    fn commit_list(&mut self, version: &str) {
        let mut objects = std::mem::take(&mut self.listed);
        let mut undecodable = BTreeSet::new();
        for object in std::mem::take(&mut self.listed_undecodable) {
            if !object.is_decoded {
                objects.extend(self.last_decoded(&object));
            }
            undecodable.insert(object.key.clone());
            self.reflector.inner.undecodable.insert(object);
        }

        self.reflector.replace(objects);
        for object in self.reflector.inner.undecodable.list() {
            if undecodable.contains(&object.key) {
                self.reflector.inner.advance(object.version);
            } else {
                self.release(&object.key);
            }
        }
        self.reflector.set_listed_at(version.parse().unwrap_or(0));
    }

    fn discard_list(&mut self) {
        self.listed = Vec::new();
        self.listed_undecodable = Vec::new();
    }
}
