//! Takes the pods out of their Services at a [node shutdown](crate::shutdown), while they can still serve.

use std::sync::atomic::Ordering;

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use pintle_base::clock;
use pintle_client::SharedReflector;
use pintle_client::object::time_now;
use pintle_rules::withdrawal::Withdrawal;

use super::Context;
use crate::limits;

/// Makes all pods report that they are not ready, and returns once other nodes have had time to act on that.
pub(super) async fn withdraw_all(context: &Context, pods: &SharedReflector<Pod>) {
    context.is_shutting_down.store(true, Ordering::Release);
    let mut changes = pods.changes();
    let is_any_ready = || pods.list().iter().any(|pod| is_ready(pod));
    if !is_any_ready() {
        return;
    }

    let stored = async {
        while is_any_ready() {
            changes.changed().await;
        }
    };
    if clock::timeout(limits::SHUTDOWN_WITHDRAW_WAIT, stored).await.is_err() {
        tracing::warn!("no server has taken all pods out of their Services; some requests may fail");
    }
    clock::sleep(limits::SHUTDOWN_SETTLE).await;
}

pub(super) fn is_ready(pod: &Pod) -> bool {
    pod.status.iter().flat_map(|status| status.conditions.iter().flatten()).any(says_ready)
}

fn says_ready(condition: &PodCondition) -> bool {
    condition.type_ == "Ready" && condition.status == "True"
}

/// Marks a ready pod as withdrawn. A pod that is not ready keeps its own reason, and so is no last resort.
pub(super) fn mark(status: &mut PodStatus) {
    let Some(ready) = status.conditions.iter_mut().flatten().find(|condition| says_ready(condition)) else { return };
    "False".clone_into(&mut ready.status);
    ready.reason = Some(Withdrawal::NodeShutdown.reason().to_owned());
    ready.message = Some("The node is shutting down.".to_owned());
    ready.last_transition_time = Some(time_now());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_ready_pod_is_marked_as_withdrawn() {
        for (ready, expected) in [("True", Some(Withdrawal::NodeShutdown)), ("False", None)] {
            let pod = json!({ "status": { "conditions": [{ "type": "Ready", "status": ready }] } });
            let mut pod: Pod = serde_json::from_value(pod).expect("pod");

            mark(pod.status.as_mut().expect("status"));

            assert!(!is_ready(&pod));
            assert_eq!(Withdrawal::of(&(&pod).into()), expected);
        }
    }
}
