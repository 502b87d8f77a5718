//! Copies the status of each static pod to its mirror pod, and what only the API knows back to the static pod.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use pintle_base::clock;
use pintle_client::object::reference;
use pintle_client::{Key, SharedReflector};

use super::Context;
use super::status::is_own;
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
            // A mirror pod from the checkpoint may be older than the saved static pod.
            let is_current = bound.is_ready() && is_mirror_of(&mirror, &pod);
            if is_current && !is_over(&pod) && with_api_fields(&pod, &mirror) != *pod {
                context.static_pods.modify(&pod, |pod| *pod = with_api_fields(pod, &mirror));
            }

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

/// Returns the pod with its mirror pod's labels, priority and overhead, and with the conditions that others have set,
/// such as for readiness gates. None of these restarts a container.
fn with_api_fields(pod: &Pod, mirror: &Pod) -> Pod {
    let mut pod = pod.clone();
    pod.metadata.labels.clone_from(&mirror.metadata.labels);
    if let (Some(spec), Some(admitted)) = (&mut pod.spec, &mirror.spec) {
        spec.priority = admitted.priority.or(spec.priority);
        spec.overhead.clone_from(&admitted.overhead);
    }

    let foreign = foreign_conditions(mirror);
    if foreign != foreign_conditions(&pod) {
        let conditions = pod.status.get_or_insert_default().conditions.get_or_insert_default();
        conditions.retain(is_own);
        conditions.extend(foreign);
    }
    pod
}

fn foreign_conditions(pod: &Pod) -> Vec<PodCondition> {
    let all = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    // The worker may overwrite another's `DisruptionTarget`, and the two would then undo each other for ever.
    all.filter(|condition| !is_own(condition) && condition.type_ != "DisruptionTarget").cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pods::dispatch::tests::{DEADLINE, Recording};

    #[tokio::test(start_paused = true)]
    async fn readiness_gate_priority_and_overhead_follow_the_mirror_pod() {
        let agent = Recording::start();
        let annotations = json!({ "kubernetes.io/config.mirror": "a" });
        let mut object = json!({
            "metadata": { "name": "a", "namespace": "ns", "uid": "a", "annotations": annotations },
            "spec": { "containers": [{ "name": "c", "image": "x" }], "readinessGates": [{ "conditionType": "lb" }] },
        });
        let store = &agent.context.static_pods.pods;
        store.apply(serde_json::from_value(object.clone()).expect("a pod"));
        let bound = agent.world.pods.clone();
        agent.world.group.spawn_until_stopped("mirrors", run(Arc::clone(&agent.context), bound.clone()));

        object["metadata"]["uid"] = json!("mirror");
        object["spec"]["priority"] = json!(7);
        object["spec"]["overhead"] = json!({ "cpu": "10m" });
        for (version, value) in [("1", "False"), ("2", "True"), ("3", "False")] {
            object["metadata"]["resourceVersion"] = json!(version);
            object["status"] = json!({ "conditions": [{ "type": "lb", "status": value }] });
            bound.replace(vec![serde_json::from_value(object.clone()).expect("a pod")]);
            clock::sleep(DEADLINE).await;

            let pod = store.get(&Key::new("ns", "a")).expect("stored");
            let conditions = pod.status.clone().and_then(|status| status.conditions).expect("reported");
            assert!(conditions.iter().any(|it| it.type_ == "Ready" && it.status == value), "{conditions:?}");
            assert_eq!(json!(pod.spec), object["spec"]);
        }
    }
}
