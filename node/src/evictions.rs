//! The state that the eviction manager shares with pod workers: pressure conditions and pending evictions.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// The node's pressure conditions: each is set while its resource is short, and for a while afterwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodePressure {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

/// A request to evict a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// The reason and the message go into the pod's status.
    pub reason: &'static str,
    pub message: String,
    /// The cap on the pod's termination grace period, in seconds.
    pub grace: i64,
}

/// Pending evictions by pod uid. Pod workers take them from here.
#[derive(Debug, Default)]
pub struct Evictions(Mutex<BTreeMap<String, Eviction>>);

impl Evictions {
    pub fn request(&self, uid: &str, eviction: Eviction) {
        self.0.lock().insert(uid.to_owned(), eviction);
    }

    pub fn take(&self, uid: &str) -> Option<Eviction> {
        self.0.lock().remove(uid)
    }

    /// Returns the grace period of the pod's pending eviction.
    pub(crate) fn grace(&self, uid: &str) -> Option<Duration> {
        self.0.lock().get(uid).map(|eviction| Duration::from_secs(u64::try_from(eviction.grace).unwrap_or_default()))
    }

    /// Returns the uids of the pods whose worker has not yet taken the eviction.
    pub fn waiting(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }
}
