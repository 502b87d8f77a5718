//! Copies the status of each static pod to its mirror pod.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pintle_base::clock;
use pintle_client::object::reference;
use pintle_client::{Key, SharedReflector};

use super::Context;
use super::statuses::PodId;
use crate::limits;
use crate::manifests::mirrors::is_mirror_of;
use crate::pod_spec::is_over;

/// Runs until dropped.
pub(crate) async fn run(context: Arc<Context>, bound: SharedReflector<Pod>) {
    let mut own_changes = context.static_pods.pods.changes();
    let mut bound_changes = bound.changes();
    // What others add to a status remains a difference, so a status is posted once for each state of the mirror pod.
    let mut posted: BTreeMap<PodId, (PodStatus, Option<PodStatus>)> = BTreeMap::new();
    loop {
        let mut earlier = std::mem::take(&mut posted);
        for pod in context.static_pods.pods.list() {
            let Some(mirror) = bound.get(&Key::of(&pod.metadata)) else { continue };
            let Some(status) = status_for(&mirror, &pod) else { continue };
            let id = PodId::of(&mirror);

            let denial = context.statuses.take_denial(&id);
            if let Some(message) = &denial {
                let text = format!("The pod's status was not stored, will retry: {message}");
                context.recorder.warning(reference(pod.as_ref()), "FailedStatusUpdate", text);
            }
            let is_due = earlier.remove(&id).is_none_or(|(sent, seen)| {
                sent != status || (seen != mirror.status && mirror.status.as_ref() != Some(&status))
            });
            if is_due || denial.is_some() {
                context.statuses.post(id.clone(), status.clone());
            }
            posted.insert(id, (status, mirror.status.clone()));
        }

        tokio::select! {
            () = own_changes.changed() => (),
            () = bound_changes.changed() => clock::sleep(limits::PROXY_SETTLE).await,
            () = clock::sleep(limits::STATUS_DENIED_RETRY) => (),
        }
    }
}

/// `None` if the mirror pod is about to be deleted, or the pod's worker has not reported yet.
fn status_for(mirror: &Pod, pod: &Pod) -> Option<PodStatus> {
    if !is_mirror_of(mirror, pod) || pod.metadata.deletion_timestamp.is_some() || (is_over(mirror) && !is_over(pod)) {
        return None;
    }
    let status = pod.status.clone().filter(|status| status.start_time.is_some())?;
    // The class is immutable, and admission may have given the mirror pod other resources.
    let qos_class = mirror.status.as_ref().and_then(|status| status.qos_class.clone());
    Some(PodStatus { qos_class, ..status })
}
