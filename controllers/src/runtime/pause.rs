//! Keeps the controllers that create pods and other objects out of a namespace while it is restored.
//!
//! The restore in `pintle-cluster` creates the Namespace with the annotation [`PAUSED_UNTIL`], and removes that when all
//! objects are written. The state is in the API, so it outlasts the leader and the restoring server.
//!
//! Invariant: a pause ends by itself, and never holds up the deletion of its namespace.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_client::{Key, ObjectEvent, SharedReflector};

use super::{Intake, pods};
use crate::limits;

/// The annotation of a Namespace with the time at which its pause ends.
pub(crate) const PAUSED_UNTIL: &str = "pintle.io/paused-until";

/// The end of the namespace's pause, if it is paused at `now`.
pub(crate) fn paused_until(namespace: &Namespace, now: Timestamp) -> Option<Timestamp> {
    if namespace.metadata.deletion_timestamp.is_some() {
        return None;
    }

    let until: Timestamp = namespace.metadata.annotations.as_ref()?.get(PAUSED_UNTIL)?.parse().ok()?;
    let left = until.duration_since(now);
    (left.is_positive() && left.unsigned_abs() <= limits::LONGEST_PAUSE).then_some(until)
}

/// The keys of one controller that wait for the end of a pause.
pub(super) struct PausedKeys {
    namespaces: SharedReflector<Namespace>,
    /// Since when each key has waited.
    waiting: Arc<Mutex<HashMap<Key, Instant>>>,
}

impl PausedKeys {
    /// Puts the keys back into `intake` when their namespace's annotation changes.
    pub(super) fn new(namespaces: SharedReflector<Namespace>, intake: &Intake) -> Self {
        let waiting: Arc<Mutex<HashMap<Key, Instant>>> = Arc::default();

        let (keys, intake) = (Arc::clone(&waiting), intake.clone());
        namespaces.on_event(move |event| {
            let is_paused = paused_until(event.object(), pods::now()).is_some();
            if is_paused && !matches!(event, ObjectEvent::Deleted(_)) {
                return;
            }
            let name = event.object().metadata.name.as_deref().unwrap_or_default();
            let released: Vec<Key> =
                keys.lock().extract_if(|key, _| namespace_of(key) == name).map(|(key, _)| key).collect();
            released.into_iter().for_each(|key| intake.add(key));
        });
        Self { namespaces, waiting }
    }

    /// Returns since when `key` has waited, or `None` if it may be reconciled.
    pub(super) fn waits_since(&self, key: &Key) -> Option<Instant> {
        if self.is_paused(key) {
            let since = *self.waiting.lock().entry(key.clone()).or_insert_with(clock::now);
            // The pause may have ended before the event handler could see the key.
            if self.is_paused(key) {
                return Some(since);
            }
        }
        self.waiting.lock().remove(key);
        None
    }

    fn is_paused(&self, key: &Key) -> bool {
        let namespace = self.namespaces.get(&Key::cluster(namespace_of(key)));
        namespace.is_some_and(|namespace| paused_until(&namespace, pods::now()).is_some())
    }
}

/// A key without a namespace is that of a Namespace.
fn namespace_of(key: &Key) -> &str {
    if key.namespace.is_empty() { &key.name } else { &key.namespace }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use serde_json::json;

    use super::*;

    fn namespace(until: &str) -> Namespace {
        let metadata = json!({"name": "shop", "annotations": {PAUSED_UNTIL: until}});
        serde_json::from_value(json!({"metadata": metadata})).expect("a namespace")
    }

    fn paused_for(minutes: i64) -> Namespace {
        namespace(&(pods::now() + SignedDuration::from_mins(minutes)).to_string())
    }

    #[test]
    fn pause_expires_and_does_not_hold_up_a_deletion() {
        let is_paused = |namespace: &Namespace| paused_until(namespace, pods::now()).is_some();
        assert!(is_paused(&paused_for(60)));
        assert!(!is_paused(&paused_for(-1)));
        assert!(!is_paused(&namespace("9000-01-01T00:00:00Z")));
        assert!(!is_paused(&namespace("soon")));

        let mut terminating = paused_for(60);
        terminating.metadata.deletion_timestamp = Some(pintle_client::object::time_now());
        assert!(!is_paused(&terminating));
    }

    #[tokio::test]
    async fn keys_wait_only_in_the_paused_namespace_and_are_queued_when_it_resumes() {
        let namespaces = SharedReflector::<Namespace>::detached();
        let intake = Intake::default();
        let keys = PausedKeys::new(namespaces.clone(), &intake);
        namespaces.apply(paused_for(60));

        assert!(keys.waits_since(&Key::new("shop", "web")).is_some());
        assert!(keys.waits_since(&Key::new("other", "shop")).is_none());
        assert!(intake.take_recent().is_empty());

        namespaces.apply(namespace(""));
        assert_eq!(intake.take_recent(), [Key::new("shop", "web")]);
        assert!(keys.waits_since(&Key::new("shop", "web")).is_none());
    }
}
