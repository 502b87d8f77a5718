//! Tracks the disk space that terminated pods still hold. The eviction manager requests it, and pod workers free it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// How much of a terminated pod is removed. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    Nothing,
    Volumes,
    /// Dead containers have writable layers, and keep their images in use.
    Containers,
    Logs,
}

struct Progress {
    requested: Release,
    attempted: Release,
    wake: Arc<Notify>,
}

/// The pods of which nothing runs or will run again, by uid. The API may not show that yet.
#[derive(Default)]
pub(crate) struct TerminatedPods(Mutex<BTreeMap<String, Progress>>);

impl TerminatedPods {
    /// Adds the pod if it is new, and returns how much its worker should remove.
    pub(super) fn register(&self, uid: &str, wake: &Arc<Notify>) -> Release {
        let new = Progress { requested: Release::Volumes, attempted: Release::Nothing, wake: Arc::clone(wake) };
        self.0.lock().entry(uid.to_owned()).or_insert(new).requested
    }

    /// Records a finished attempt. A failed one counts too, because eviction must not wait for its retries.
    pub(super) fn attempted(&self, uid: &str, level: Release) {
        if let Some(progress) = self.0.lock().get_mut(uid) {
            progress.attempted = level;
        }
    }

    pub(super) fn forget(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    /// Requests `level` from all pods. Returns those for which the request is new.
    pub(crate) fn request(&self, level: Release) -> Vec<String> {
        let mut uids = Vec::new();
        for (uid, progress) in self.0.lock().iter_mut().filter(|(_, progress)| progress.requested < level) {
            progress.requested = level;
            progress.wake.notify_one();
            uids.push(uid.clone());
        }
        uids
    }

    pub(crate) fn contains(&self, uid: &str) -> bool {
        self.0.lock().contains_key(uid)
    }

    pub(crate) fn is_releasing(&self, uid: &str) -> bool {
        self.0.lock().get(uid).is_some_and(|progress| progress.attempted < progress.requested)
    }
}
