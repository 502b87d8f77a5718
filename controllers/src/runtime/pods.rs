//! Pod predicates and helpers that the controllers share.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pintle_base::clock;
use pintle_rules::pod_view::{ContainerStatusView, PodView};

pub use crate::compat::pods::runtime::*;

/// The annotation by which users rank pods for deletion.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The wall-clock time now.
pub fn now() -> Timestamp {
    let millis = i64::try_from(clock::unix_millis()).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(millis).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// `a - b`, zero if that is negative.
pub fn since(a: Timestamp, b: Timestamp) -> Duration {
    Duration::try_from(a.duration_since(b)).unwrap_or(Duration::ZERO)
}

/// True if no container of the pod runs or will run.
pub(crate) fn is_terminated(pod: &PodView) -> bool {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    let is_stopped = |container: &ContainerStatusView| {
        container.state.as_ref().is_some_and(|state| state.terminated.is_some() || state.waiting.is_some())
    };
    pod.is_finished() || (pod.metadata.deletion_timestamp.is_some() && lists.flatten().flatten().all(is_stopped))
}

/// True if the pod has been ready for `min_ready_seconds`.
pub(crate) fn has_been_ready_for(pod: &PodView, min_ready_seconds: i32, now: Timestamp) -> bool {
    if !pod.is_ready() {
        return false;
    }
    let wanted = Duration::from_secs(u64::try_from(min_ready_seconds).unwrap_or(0));
    wanted.is_zero() || pod.ready_since().is_some_and(|at| since(now, at) >= wanted)
}

/// How long until the first of `pods` that is ready, and not yet for `min_ready_seconds`, is available.
pub(crate) fn until_next_available<'a>(
    pods: impl IntoIterator<Item = &'a Arc<PodView>>,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Option<Duration> {
    let wanted = Duration::from_secs(u64::try_from(min_ready_seconds).unwrap_or(0));
    let ready = pods.into_iter().filter_map(|pod| pod.ready_since()).map(|at| since(now, at));
    // Add a second, because stored times are truncated to seconds.
    ready.filter(|ready| *ready < wanted).map(|ready| wanted - ready + Duration::from_secs(1)).min()
}

/// A number of pods, or a percentage of `whole` rounded up or down; 0 for what is neither.
pub(crate) fn share(value: &IntOrString, whole: i32, up: bool) -> i32 {
    let share = match value {
        IntOrString::Int(number) => i64::from(*number),
        IntOrString::String(text) => {
            let percent: i64 = text.strip_suffix('%').and_then(|number| number.parse().ok()).unwrap_or(0);
            let hundredfold = percent.saturating_mul(i64::from(whole));
            if up { hundredfold.saturating_add(99) / 100 } else { hundredfold / 100 }
        }
    };
    i32::try_from(share.max(0)).unwrap_or(i32::MAX)
}

/// Builds a pod from `template`, controlled by `owner`. The server generates its name from the owner's.
pub fn from_template(template: &PodTemplateSpec, owner: OwnerReference) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", owner.name)),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// A pod with the number of its relatives on the same node.
#[derive(Clone, Copy)]
pub(crate) struct DeletionCandidate<'a> {
    pub pod: &'a PodView,
    pub neighbours: usize,
}

/// Orders pods so that those to delete first come first: unassigned, pending, not ready, cheap, crowded, recently
/// ready, restarting, young.
pub(crate) fn compare_for_deletion(a: &DeletionCandidate<'_>, b: &DeletionCandidate<'_>, now: Timestamp) -> Ordering {
    let step = a.pod.node().is_some().cmp(&b.pod.node().is_some());
    step.then_with(|| phase_rank(a.pod).cmp(&phase_rank(b.pod)))
        .then_with(|| a.pod.is_ready().cmp(&b.pod.is_ready()))
        .then_with(|| deletion_cost(a.pod).cmp(&deletion_cost(b.pod)))
        .then_with(|| b.neighbours.cmp(&a.neighbours))
        .then_with(|| age_bucket(a.pod.ready_since(), now).cmp(&age_bucket(b.pod.ready_since(), now)))
        .then_with(|| restarts(b.pod).cmp(&restarts(a.pod)))
        .then_with(|| sidecar_restarts(b.pod).cmp(&sidecar_restarts(a.pod)))
        .then_with(|| age_bucket(created(a.pod), now).cmp(&age_bucket(created(b.pod), now)))
        .then_with(|| a.pod.metadata.uid.cmp(&b.pod.metadata.uid))
}

fn phase_rank(pod: &PodView) -> u8 {
    match pod.phase() {
        "Pending" => 0,
        "Unknown" => 1,
        _ => 2,
    }
}

fn deletion_cost(pod: &PodView) -> i32 {
    let annotations = pod.metadata.annotations.as_ref();
    annotations.and_then(|annotations| annotations.get(DELETION_COST)).and_then(|cost| cost.parse().ok()).unwrap_or(0)
}

fn created(pod: &PodView) -> Option<Timestamp> {
    pod.metadata.creation_timestamp.as_ref().map(|time| time.0)
}

/// Ages by powers of two, so that among pods of about the same age the choice is spread (by uid) and not always the
/// same.
fn age_bucket(at: Option<Timestamp>, now: Timestamp) -> u32 {
    at.map_or(0, |at| {
        u64::try_from(since(now, at).as_nanos()).unwrap_or(u64::MAX).checked_ilog2().map_or(0, |log| log + 1)
    })
}

pub(crate) fn restarts(pod: &PodView) -> i32 {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    statuses.into_iter().flatten().map(|status| status.restart_count).max().unwrap_or(0)
}

pub(crate) fn sidecar_restarts(pod: &PodView) -> i32 {
    let Some(spec) = &pod.spec else { return 0 };
    let is_sidecar = |name: &str| spec.init_containers.iter().any(|one| one.name == name && one.is_sidecar());
    let statuses = pod.status.as_ref().and_then(|status| status.init_container_statuses.as_ref());
    let sidecars = statuses.into_iter().flatten().filter(|status| is_sidecar(&status.name));
    sidecars.map(|status| status.restart_count).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(name: &str, node: &str, phase: &str, ready: bool, extra: Value) -> PodView {
        let mut value = json!({
            "metadata": {"name": name, "uid": name, "annotations": {}},
            "spec": {"nodeName": node, "containers": []},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": if ready {"True"} else {"False"},
                "lastTransitionTime": "2026-01-01T00:00:00Z"}]},
        });
        for (path, change) in extra.as_object().expect("object") {
            *value.pointer_mut(path).unwrap_or_else(|| panic!("{path}")) = change.clone();
        }
        serde_json::from_value(value).expect("pod")
    }

    #[test]
    fn least_valuable_pods_are_deleted_first() {
        let now: Timestamp = "2026-01-01T01:00:00Z".parse().expect("time");
        let cost = json!({"/metadata/annotations": {DELETION_COST: "-5"}});
        let late = json!({"/status/conditions/0/lastTransitionTime": "2026-01-01T00:59:59Z"});
        let pods = [
            (pod("old", "n1", "Running", true, json!({})), 0),
            (pod("late", "n1", "Running", true, late), 0),
            (pod("crowded", "n1", "Running", true, json!({})), 2),
            (pod("cheap", "n1", "Running", true, cost), 0),
            (pod("unready", "n1", "Running", false, json!({})), 0),
            (pod("pending", "n1", "Pending", false, json!({})), 0),
            (pod("unassigned", "", "Pending", false, json!({})), 0),
        ];
        let mut ranked: Vec<_> =
            pods.iter().map(|(pod, neighbours)| DeletionCandidate { pod, neighbours: *neighbours }).collect();
        ranked.sort_by(|a, b| compare_for_deletion(a, b, now));
        let names: Vec<_> = ranked.iter().filter_map(|ranked| ranked.pod.metadata.name.as_deref()).collect();
        assert_eq!(names, ["unassigned", "pending", "unready", "cheap", "crowded", "late", "old"]);
    }

    #[test]
    fn pod_is_available_after_min_ready_seconds() {
        let at = |text: &str| text.parse::<Timestamp>().expect("time");
        let pod = pod("a", "n", "Running", true, json!({}));
        assert!(has_been_ready_for(&pod, 0, at("2026-01-01T00:00:00Z")));
        assert!(!has_been_ready_for(&pod, 10, at("2026-01-01T00:00:09Z")));
        assert!(has_been_ready_for(&pod, 10, at("2026-01-01T00:00:10Z")));
    }
}
