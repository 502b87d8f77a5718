//! Resets a stale `DisruptionTarget` condition on pods that did not terminate.
//!
//! Pod failure policies read that condition, and it must not excuse a later failure of the pod.

use std::time::Duration;

use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found, pods};

pub struct StaleTargets {
    pods: SharedReflector<PodView>,
}

impl StaleTargets {
    pub fn new(context: &Context) -> Self {
        Self { pods: context.reflectors.of() }
    }
}

/// How long until the pod's condition is stale; `None` if it has none that can be.
pub(super) fn stale_in(pod: &PodView) -> Option<Duration> {
    if !pod.is_active() {
        return None;
    }
    let disruption = pod.condition("DisruptionTarget").filter(|condition| condition.status == "True")?;
    // The agent terminates such pods on its own schedule.
    if disruption.reason.as_deref() == Some("TerminationByKubelet") {
        return None;
    }
    let since = disruption.last_transition_time.as_ref().map_or(Duration::MAX, |at| pods::since(time_now().0, at.0));
    Some(limits::DISRUPTION_TIMEOUT.saturating_sub(since))
}

impl Controller for StaleTargets {
    const NAME: &'static str = "stale-disruption";

    fn watch(&self, intake: &Intake) {
        let intake = intake.clone();
        self.pods.on_event(move |event| {
            let pod = event.object();
            if let Some(left) = stale_in(pod).filter(|_| !event.is_deleted()) {
                intake.add_after(Key::of(&pod.metadata), left);
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        let pods = self.pods.list();
        pods.iter().filter(|pod| stale_in(pod).is_some()).map(|pod| Key::of(&pod.metadata)).collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(pod) = self.pods.get(key) else { return Ok(Outcome::Done) };
        match stale_in(&pod) {
            None => return Ok(Outcome::Done),
            Some(left) if !left.is_zero() => return Ok(Outcome::After(left)),
            Some(_) => (),
        }
        let condition = json!({"type": "DisruptionTarget", "status": "False", "reason": null, "message": null,
            "lastTransitionTime": time_now(), "observedGeneration": pod.metadata.generation});
        // The resourceVersion makes the patch fail if somebody sets the condition again.
        let patch = json!({"metadata": {"uid": pod.metadata.uid, "resourceVersion": pod.metadata.resource_version},
            "status": {"conditions": [condition]}});
        let stored: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
        match stored.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await {
            Err(error) if !is_not_found(&error) => Err(api("reset a stale DisruptionTarget condition")(error)),
            _ => Ok(Outcome::Done),
        }
    }
}
