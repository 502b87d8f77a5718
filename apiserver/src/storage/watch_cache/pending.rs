//! Passes the objects that this server writes to its watch cache, which would otherwise decode them again from the
//! store's event. The response, the cache and its watchers then share one [`Object`].
//!
//! Invariants: a draft is used only for an event with exactly its bytes. An entry is removed by the next event of its
//! key, by the failure of its write, or by a refill of the cache.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use super::object::{Object, Unversioned};

/// An object that is being written, and so has no revision yet.
pub(crate) struct Draft {
    /// The stored value, before encryption.
    value: Bytes,
    object: Unversioned,
    written: OnceLock<Arc<Object>>,
}

impl Draft {
    pub fn new(value: Bytes, object: Unversioned) -> Arc<Self> {
        Arc::new(Self { value, object, written: OnceLock::new() })
    }

    pub fn value(&self) -> Bytes {
        self.value.clone()
    }

    pub(super) fn is_stored_as(&self, value: &[u8]) -> bool {
        self.value == value
    }

    /// The object at `revision`. The writer and the cache get the same one.
    pub fn at(&self, revision: i64) -> Arc<Object> {
        let make = || Arc::new(self.object.at(revision));
        let written = self.written.get_or_init(make);
        // Another write may have stored the same bytes.
        if written.revision == revision { Arc::clone(written) } else { make() }
    }
}

/// The latest draft of each store key whose event has not reached the cache.
#[derive(Default)]
pub(super) struct Pending(Mutex<HashMap<Bytes, Arc<Draft>>>);

impl Pending {
    pub fn add(&self, key: Bytes, draft: &Arc<Draft>) -> PendingWrite<'_> {
        self.0.lock().insert(key.clone(), Arc::clone(draft));
        PendingWrite { pending: self, key, draft: Some(Arc::clone(draft)) }
    }

    pub fn take(&self, key: &[u8]) -> Option<Arc<Draft>> {
        self.0.lock().remove(key)
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Withdraws a draft when dropped, unless its write has committed.
pub(crate) struct PendingWrite<'a> {
    pending: &'a Pending,
    key: Bytes,
    draft: Option<Arc<Draft>>,
}

impl PendingWrite<'_> {
    pub fn committed(mut self) {
        self.draft = None;
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let Some(draft) = &self.draft else { return };
        let mut drafts = self.pending.0.lock();
        if drafts.get(&self.key).is_some_and(|latest| Arc::ptr_eq(latest, draft)) {
            drafts.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::text::Text;
    use super::*;
    use crate::storage::keys;

    const KEY: Bytes = Bytes::from_static(b"/registry/pods/a/b");

    fn draft(label: &str) -> Arc<Draft> {
        let tree = json!({"kind": "Pod", "apiVersion": "v1",
            "metadata": {"name": "b", "namespace": "a", "labels": {"l": label}}, "spec": {"nodeName": "n"}});
        let (text, managers) = (Text::of(&tree).expect("JSON"), r#"[{"manager":"m"}]"#);
        let (slot, key) = keys::split(b"/registry/pods/a/b").expect("a pod's key");
        Draft::new(
            text.managed(managers).into(),
            Unversioned::new(slot, key, text, managers, &tree).expect("an object"),
        )
    }

    #[test]
    fn draft_equals_decoded_object() {
        let draft = draft("x");
        let written = draft.at(7);
        let decoded = Object::decode(written.slot, &written.key, 7, &draft.value).expect("an object");
        assert_eq!(written.text(true), decoded.text(true));
        assert_eq!((written.label("l"), written.node()), (Some("x"), Some("n")));
        assert!(Arc::ptr_eq(&written, &draft.at(7)));
        assert_eq!(draft.at(8).tree()["metadata"]["resourceVersion"], "8");
    }

    #[test]
    fn only_failed_write_withdraws_its_own_draft() {
        let (pending, first, second) = (Pending::default(), draft("1"), draft("2"));
        drop(pending.add(KEY, &first));
        assert!(pending.take(&KEY).is_none());

        let failed = pending.add(KEY, &first);
        pending.add(KEY, &second).committed();
        drop(failed);
        assert!(pending.take(&KEY).is_some_and(|draft| draft.is_stored_as(&second.value)));
        assert!(pending.take(&KEY).is_none());
    }
}
