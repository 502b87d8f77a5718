//! The last version this process wrote of each object, so that nothing is decided by a cache that does not show it yet.

use std::collections::HashMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use pintle_client::Key;
use pintle_client::object::resource_version;

/// Uids and versions by key.
#[derive(Default)]
pub struct Written(Mutex<HashMap<Key, (Option<String>, u64)>>);

impl Written {
    /// Records the metadata that a write returned.
    pub fn note(&self, meta: &ObjectMeta) {
        self.0.lock().insert(Key::of(meta), (meta.uid.clone(), resource_version(meta)));
    }

    /// True if the cache, which shows `meta`, is older than the last write of the same object.
    pub fn is_ahead_of(&self, meta: &ObjectMeta) -> bool {
        let (key, mut versions) = (Key::of(meta), self.0.lock());
        let ahead =
            versions.get(&key).is_some_and(|(uid, version)| *uid == meta.uid && resource_version(meta) < *version);
        if !ahead {
            versions.remove(&key);
        }
        ahead
    }

    pub fn forget(&self, key: &Key) {
        self.0.lock().remove(key);
    }

    /// Another term begins: its caches have caught up.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_stale_until_it_shows_last_write_or_recreated_object() {
        let meta = |uid: &str, version: &str| ObjectMeta {
            namespace: Some("ns".into()),
            name: Some("a".into()),
            uid: Some(uid.into()),
            resource_version: Some(version.into()),
            ..ObjectMeta::default()
        };
        let written = Written::default();
        assert!(!written.is_ahead_of(&meta("1", "5")));
        written.note(&meta("1", "7"));
        assert!(written.is_ahead_of(&meta("1", "5")));
        assert!(!written.is_ahead_of(&meta("1", "7")));
        assert!(!written.is_ahead_of(&meta("1", "5")), "it was caught up with");
        written.note(&meta("1", "9"));
        assert!(!written.is_ahead_of(&meta("2", "8")), "another object has the name");
    }
}
