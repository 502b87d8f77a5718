//! The state that the eviction manager shares with pod workers: pressure conditions and pending evictions.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// The reason of an eviction in a graceful node shutdown.
pub(crate) const NODE_SHUTDOWN: &str = "Terminated";
/// The reason of an eviction that makes room for a critical pod.
pub(crate) const PREEMPTING: &str = "Preempting";
/// The message of the victim's condition `DisruptionTarget`.
pub(crate) const PREEMPTED_CONDITION: &str = "Pod was preempted by Kubelet to accommodate a critical pod.";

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

/// What an eviction is due to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Node,
    /// The pod exceeds its own limits. That is not a disruption, because a replacement would exceed them too.
    PodLimit,
}

/// Pending evictions by pod uid. Pod workers take them from here.
#[derive(Debug, Default)]
pub struct Evictions(Mutex<BTreeMap<String, (Eviction, Cause)>>);

impl Evictions {
    pub fn request(&self, uid: &str, eviction: Eviction) {
        self.request_with_cause(uid, eviction, Cause::Node);
    }

    pub(crate) fn request_with_cause(&self, uid: &str, eviction: Eviction, cause: Cause) {
        self.0.lock().insert(uid.to_owned(), (eviction, cause));
    }

    pub fn take(&self, uid: &str) -> Option<Eviction> {
        self.take_with_cause(uid).map(|(eviction, _)| eviction)
    }

    pub(crate) fn take_with_cause(&self, uid: &str) -> Option<(Eviction, Cause)> {
        self.0.lock().remove(uid)
    }

    /// Returns the grace period of the pod's pending eviction.
    pub(crate) fn grace(&self, uid: &str) -> Option<Duration> {
        self.0
            .lock()
            .get(uid)
            .map(|(eviction, _)| Duration::from_secs(u64::try_from(eviction.grace).unwrap_or_default()))
    }

    /// Returns the uids of the pods whose worker has not yet taken the eviction.
    pub fn waiting(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }
}
