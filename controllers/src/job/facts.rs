//! Accessors and predicates for Jobs and their pods.
//!
//! Anybody may have written the annotations, so a value that is not a number counts as absent.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use pintle_rules::pod_view::{ContainerStatusView, PodView};

/// The finalizer that holds a pod until it is counted in its Job's status.
pub(crate) const TRACKED: &str = "batch.kubernetes.io/job-tracking";
/// Annotation and label with the completion index.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// How often earlier pods of the same index failed, and how often that was ignored.
pub(super) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
pub(super) const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// The name by which `managedBy` means this controller.
const MANAGER: &str = "kubernetes.io/job-controller";

/// The reason in conditions and Events for a Job that has all its completions.
pub(super) const COMPLETIONS_REACHED: &str = "CompletionsReached";

/// True if another controller runs the job.
pub(crate) fn is_managed_elsewhere(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_some_and(|manager| manager != MANAGER)
}

/// The condition `Complete` or `Failed` if the job has ended.
pub(crate) fn end_of(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| matches!(&*condition.type_, "Complete" | "Failed") && condition.status == "True")
}

pub(super) fn condition(kind: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> JobCondition {
    JobCondition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()).filter(|reason| !reason.is_empty()),
        message: Some(message.to_owned()).filter(|message| !message.is_empty()),
        last_probe_time: Some(stamp(now)),
        last_transition_time: Some(stamp(now)),
    }
}

/// `now` as the API stores it, in whole seconds.
pub(super) fn stamp(now: Timestamp) -> Time {
    Time(Timestamp::from_second(now.as_second()).unwrap_or(now))
}

pub(super) fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

pub(super) fn is_suspended(spec: &JobSpec) -> bool {
    spec.suspend == Some(true)
}

/// True if a pod is replaced only once it has finished, not as soon as it is terminating.
pub(super) fn waits_for_end(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

pub(super) fn uid(meta: &ObjectMeta) -> &str {
    meta.uid.as_deref().unwrap_or_default()
}

pub(crate) fn is_tracked(pod: &PodView) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == TRACKED)
}

pub(super) fn is_terminating(pod: &PodView) -> bool {
    !pod.is_finished() && pod.metadata.deletion_timestamp.is_some()
}

pub(super) fn has_succeeded(pod: &PodView) -> bool {
    pod.phase() == "Succeeded"
}

/// True if the pod counts as failed. A terminating pod does too, unless the Job waits for pods to finish.
pub(super) fn has_failed(spec: &JobSpec, pod: &PodView) -> bool {
    pod.phase() == "Failed"
        || (!waits_for_end(spec) && pod.metadata.deletion_timestamp.is_some() && !has_succeeded(pod))
}

/// The completion index of `pod`, if it has a valid one.
pub(super) fn index(pod: &PodView) -> Option<i32> {
    number(pod, INDEX)
}

/// The completion index of `pod`, if the job still wants it.
pub(super) fn wanted_index(spec: &JobSpec, pod: &PodView) -> Option<i32> {
    index(pod).filter(|index| *index < spec.completions.unwrap_or(0))
}

/// How often earlier pods of the index failed and counted.
pub(super) fn failures(pod: &PodView) -> i32 {
    number(pod, FAILURES).unwrap_or(0)
}

pub(super) fn ignored_failures(pod: &PodView) -> i32 {
    number(pod, IGNORED_FAILURES).unwrap_or(0)
}

fn number(pod: &PodView, annotation: &str) -> Option<i32> {
    pod.metadata.annotations.as_ref()?.get(annotation)?.parse().ok().filter(|number| *number >= 0)
}

/// The time at which the pod ended: that of its last container, or else when it became unready, was deleted, or was
/// created.
pub(super) fn ended_at(pod: &PodView) -> Timestamp {
    let not_ready = || {
        let ready = pod.condition("Ready").filter(|ready| ready.status == "False")?;
        ready.last_transition_time.as_ref().map(|time| time.0)
    };
    let deleted = || {
        let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
        pod.metadata.deletion_timestamp.as_ref()?.0.checked_sub(SignedDuration::from_secs(grace)).ok()
    };
    let made = || pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    containers_ended_at(pod).or_else(not_ready).or_else(deleted).or_else(made).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Sidecars end after the others, so they count too.
fn containers_ended_at(pod: &PodView) -> Option<Timestamp> {
    let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
    let is_sidecar = |status: &&ContainerStatusView| {
        spec.init_containers.iter().any(|init| init.name == status.name && init.is_sidecar())
    };
    let sidecars = status.init_container_statuses.iter().flatten().filter(is_sidecar);
    let ends = status.container_statuses.iter().flatten().chain(sidecars).map(|container| {
        let ended = container.state.as_ref()?.terminated.as_ref()?;
        ended.finished_at.as_ref().map(|time| time.0)
    });
    ends.collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// The time from `now` until `seconds` after `start`; zero if that is over.
pub(crate) fn until(start: Timestamp, seconds: i64, now: Timestamp) -> Duration {
    let left = SignedDuration::from_secs(seconds).saturating_sub(now.duration_since(start));
    Duration::try_from(left).unwrap_or(Duration::ZERO)
}
