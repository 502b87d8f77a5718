//! The objects that exist, but that a cache or its indexes may lack or hold in an older state: those that do not decode,
//! those that the server cannot read, and those on which an event handler panicked. Readers must treat them as unknown,
//! not as absent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::RwLock;
use pintle_api::codec;
use pintle_base::task::Panic;
use serde_json::{Value, json};

use crate::failures::Failure;
use crate::object::Key;

/// Internal. An object whose state in the cache cannot be trusted.
pub struct Quarantined {
    pub kind: String,
    pub key: Key,
    /// Empty if neither the server nor the cache has a readable version. The object may then be outside the selection.
    pub uid: String,
    /// True if the cache has its latest state, except for the invalid fields of a Node. An index or a handler may have
    /// missed it.
    pub is_decoded: bool,
    /// As much of the object as is known. After a panic, or if the server cannot read it, that is at most its `metadata`.
    pub object: Value,
    pub(super) version: u64,
    /// `None` if the server reports the object.
    _failure: Option<Failure>,
}

impl Quarantined {
    pub(super) fn undecodable(about: &ObjectReference, json: &str, error: &str) -> Self {
        let object = codec::parse_untrusted(json.as_bytes()).unwrap_or_default();
        Self::new(about, object, Failure::undecodable(about.clone(), "its changes", error))
    }

    /// An object that is cached without the fields that do not decode.
    pub(super) fn pruned(about: &ObjectReference, json: &str, error: &str) -> Self {
        let object = codec::parse_untrusted(json.as_bytes()).unwrap_or_default();
        let failure = Failure::undecodable(about.clone(), "its invalid fields", error);
        Self { is_decoded: true, ..Self::new(about, object, failure) }
    }

    /// An object that the server cannot read, and omits from its lists.
    pub(super) fn omitted(kind: &str, key: Key, cached: Option<&ObjectMeta>) -> Self {
        Self {
            kind: kind.to_owned(),
            key,
            uid: cached.and_then(|metadata| metadata.uid.clone()).unwrap_or_default(),
            is_decoded: false,
            object: json!({"metadata": cached}),
            version: 0,
            _failure: None,
        }
    }

    pub(super) fn panicked(about: &ObjectReference, metadata: &ObjectMeta, panic: &Panic) -> Self {
        let failure = Failure::panicked("event-handler", about.clone(), panic);
        Self { is_decoded: true, ..Self::new(about, json!({"metadata": metadata}), failure) }
    }

    fn new(about: &ObjectReference, object: Value, failure: Failure) -> Self {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        Self {
            kind: text(&about.kind),
            key: Key::new(text(&about.namespace), text(&about.name)),
            uid: text(&about.uid),
            is_decoded: false,
            object,
            version: text(&about.resource_version).parse().unwrap_or(0),
            _failure: Some(failure),
        }
    }
}

/// Quarantined objects of one kind. Nearly always empty.
pub(super) struct Quarantine {
    objects: RwLock<BTreeMap<Key, Arc<Quarantined>>>,
    /// The number of objects in all quarantines that share it.
    total: Arc<AtomicUsize>,
}

impl Quarantine {
    pub fn new(total: &Arc<AtomicUsize>) -> Self {
        Self { objects: RwLock::default(), total: Arc::clone(total) }
    }

    pub fn insert(&self, object: Quarantined) {
        let mut objects = self.objects.write();
        if objects.insert(object.key.clone(), Arc::new(object)).is_none() {
            self.total.fetch_add(1, Ordering::Release);
        }
    }

    pub fn contains(&self, metadata: &ObjectMeta) -> bool {
        let objects = self.objects.read();
        !objects.is_empty() && objects.contains_key(&Key::of(metadata))
    }

    pub fn remove(&self, key: &Key) {
        if self.objects.write().remove(key).is_some() {
            self.total.fetch_sub(1, Ordering::Release);
        }
    }

    pub fn list(&self) -> Vec<Arc<Quarantined>> {
        self.objects.read().values().cloned().collect()
    }
}
