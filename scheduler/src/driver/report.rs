//! Handles pods that found no node: requeues them, and reports the reason in their condition, their Events and their
//! PodGroup.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use kube::api::Patch;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::{reference, time_now};
use serde_json::json;

use super::Term;
use super::bind::for_all;
use crate::cycle::{Misfit, NOT_SHOWN};
use crate::framework::{CycleState, Gang, Profile};
use crate::plugins::gangs::SCHEDULED;
use crate::requests::Object;
use crate::state::PodInfo;

impl Term {
    /// Requeues an unschedulable pod that preempts nothing. Returns false if it was deleted meanwhile.
    pub(super) fn refuse(&self, pod: &PodInfo, misfit: &Misfit) -> bool {
        self.shared.with(|inner| {
            let (is_gone, now) = (inner.queue.is_gone(&pod.uid), clock::now());
            let plugins: Vec<&'static str> = misfit.rejected_by.iter().copied().collect();
            if misfit.reasons.contains_key(NOT_SHOWN) {
                inner.queue.put_back_after_error(&pod.uid, now);
            } else {
                inner.queue.put_back_unschedulable(&pod.uid, &plugins, now);
            }
            if is_gone || misfit.hopeless {
                inner.denominate_and_wake(pod, now);
            }
            !is_gone
        })
    }

    pub(super) fn put_back_after_error(&self, pod: &PodInfo) {
        self.shared.with(|inner| inner.queue.put_back_after_error(&pod.uid, clock::now()));
    }

    pub(super) async fn follow_up(&self, profile: &Profile, state: &CycleState, pod: &PodInfo) {
        for plugin in &profile.post_filter {
            plugin.follow_up(&self.client, state, pod).await;
        }
    }

    /// As [`set_condition`](Self::set_condition), with an event.
    pub(super) async fn report(&self, pod: &PodInfo, reason: &str, message: String, nomination: Option<Option<&str>>) {
        self.recorder(pod).warning(reference(&*pod.pod), "FailedScheduling", message.clone());
        self.set_condition(pod, reason, message, nomination).await;
    }

    pub(super) async fn report_all(&self, pods: &[Arc<PodInfo>], message: &str, clears_nominations: bool) {
        for_all(pods, |pod| self.report(pod, "Unschedulable", message.to_owned(), clears_nominations.then_some(None)))
            .await;
    }

    /// Sets the PodGroup's condition: its gang is scheduled, or the reason why not.
    pub(super) async fn report_group(&self, Gang { key, group, .. }: &Gang, outcome: Result<(), String>) {
        let (status, reason, message) = match outcome {
            Ok(()) => ("True", "Scheduled", "enough of its pods have a node".to_owned()),
            Err(message) => ("False", "Unschedulable", message),
        };
        let mut conditions = group.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let old = conditions.find(|old| old.type_ == SCHEDULED && old.status == status);
        if old.is_some_and(|old| old.message == message) {
            return;
        }
        let since = old.map_or_else(time_now, |old| old.last_transition_time.clone());
        let condition = json!({"type": SCHEDULED, "status": status, "reason": reason, "message": message,
            "lastTransitionTime": since, "observedGeneration": group.metadata.generation});
        let mut patch = json!({"metadata": {"uid": group.metadata.uid}, "status": {"conditions": [condition]}});
        if status == "False" {
            // Without this precondition, a late failure could overwrite the condition of a gang that has started.
            patch["metadata"]["resourceVersion"] = json!(group.metadata.resource_version);
        }
        if let Err(error) = Object::of::<PodGroup>(&self.client, key).patch_status(&Patch::Strategic(&patch)).await {
            tracing::debug!(group = %key, error = %Chain(&error), "condition not written");
        }
    }

    /// Writes the reason why the pod has no node to `PodScheduled`, and sets `nominatedNodeName` if `nomination` is
    /// `Some`. Nothing is written if the pod is up to date.
    pub(super) async fn set_condition(
        &self,
        pod: &PodInfo,
        reason: &str,
        message: String,
        nomination: Option<Option<&str>>,
    ) {
        let condition = scheduled_condition(&pod.pod, reason, message);
        let shown = pod.pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
        let nomination = nomination.filter(|nomination| *nomination != shown);
        if condition.is_none() && nomination.is_none() {
            return;
        }
        let mut status = json!({});
        if let Some(condition) = condition {
            status["conditions"] = json!([condition]);
        }
        if let Some(nomination) = nomination {
            status["nominatedNodeName"] = json!(nomination);
        }
        let patch = json!({"metadata": {"uid": pod.uid}, "status": status});
        if let Err(error) = Object::of::<Pod>(&self.client, &pod.key).patch_status(&Patch::Strategic(&patch)).await {
            tracing::debug!(pod = %pod.key, error = %Chain(&error), "condition not written");
        }
    }
}

/// The condition for a pod without a node, unless it has it already.
fn scheduled_condition(pod: &Pod, reason: &str, message: String) -> Option<PodCondition> {
    const KIND: &str = "PodScheduled";
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    let old = conditions.into_iter().flatten().find(|condition| condition.type_ == KIND);
    if old.is_some_and(|old| {
        old.status == "False"
            && old.reason.as_deref() == Some(reason)
            && old.message.as_deref() == Some(&message)
            && old.observed_generation == pod.metadata.generation
    }) {
        return None;
    }
    let transition = old.filter(|old| old.status == "False").and_then(|old| old.last_transition_time.clone());
    Some(PodCondition {
        type_: KIND.to_owned(),
        status: "False".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        observed_generation: pod.metadata.generation,
        last_transition_time: Some(transition.unwrap_or_else(time_now)),
        ..PodCondition::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_is_written_again_for_a_new_generation() {
        let mut pod = Pod::default();
        pod.metadata.generation = Some(1);
        let condition = |pod: &Pod| scheduled_condition(pod, "Unschedulable", "no room".into());
        pod.status.get_or_insert_default().conditions = condition(&pod).map(|first| vec![first]);
        assert_eq!(condition(&pod), None);
        pod.metadata.generation = Some(2);
        assert_eq!(condition(&pod).and_then(|second| second.observed_generation), Some(2));
    }
}
