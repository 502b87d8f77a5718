//! Tracks store keys whose values do not decode. The API treats them as absent, so an alert has to name them.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

/// Cheap to clone; clones are the same set.
#[derive(Clone, Default)]
pub(super) struct Unreadable(Arc<Mutex<BTreeSet<Box<[u8]>>>>);

impl Unreadable {
    pub(super) fn set(&self, key: &[u8], is_unreadable: bool) {
        match is_unreadable {
            true => self.0.lock().insert(key.into()),
            false => self.0.lock().remove(key),
        };
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.0.lock().iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }
}
