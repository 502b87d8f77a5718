//! Computes a Job's status, and which pods may lose their finalizer because the status accounts for them. Pure.
//!
//! Flow: [`settle`] → write the status → remove the finalizers of [`Settled::release`] → [`Settled::count`] → write the
//! status.
//!
//! Invariant: a finished pod keeps its finalizer until the stored status names its uid or index, and its uid stays
//! there until it is in the counters. So each pod is counted once, across leader changes and lost writes.

use std::collections::HashSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus, UncountedTerminatedPods};
use pintle_rules::pod_view::PodView;

use super::facts::{
    condition, has_failed, has_succeeded, index, is_indexed, is_suspended, is_tracked, stamp, uid, wanted_index,
};
use super::indexes::Indexes;
use super::plan::Observation;
use super::policy::{self, FailureAction};
use crate::limits;

/// The pod counts after a step was executed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub active: i32,
    pub ready: i32,
    pub terminating: i32,
}

/// A status in progress, which is written both before and after finalizers are removed.
#[derive(Debug)]
pub(super) struct Settled {
    pub status: JobStatus,
    /// Ended pods that the status accounts for.
    pub release: Vec<Arc<PodView>>,
    /// `Suspended` or `Resumed`, if the job became that.
    pub turned: Option<&'static str>,
    /// How the job ends, once all pods are counted and gone.
    end: Option<JobCondition>,
    /// Uids of pods with the finalizer.
    held: HashSet<String>,
}

/// Computes the status to write before finalizers are removed. `may_end` is false if deleting the pods of a finished
/// Job failed.
pub(super) fn settle(
    job: &Job,
    spec: &JobSpec,
    pods: &[Arc<PodView>],
    observed: &Observation,
    counts: Counts,
    may_end: bool,
    now: Timestamp,
) -> Settled {
    let mut status = full(job.status.clone().unwrap_or_default());
    let mut turned = None;
    if !is_suspended(spec) {
        status.start_time.get_or_insert_with(|| stamp(now));
    }
    let mut verdict = observed.verdict.clone().filter(|_| may_end);
    if observed.verdict.is_none() {
        verdict = observed.completion(spec, counts.active, now);
        if verdict.is_none() && job.metadata.deletion_timestamp.is_none() {
            turned = suspend_or_resume(&mut status, is_suspended(spec), now);
        }
    }
    (status.active, status.ready, status.terminating) =
        (Some(counts.active), Some(counts.ready), Some(counts.terminating));
    let held = pods.iter().filter(|pod| is_tracked(pod)).map(|pod| uid(&pod.metadata).to_owned()).collect();
    let mut settled = Settled { status, release: Vec::new(), turned, end: None, held };
    settled.sum_up();
    let all = settled.account(job, spec, pods, observed, verdict.as_ref());
    settled.conclude(verdict, all, now);
    // A job that ends has begun, also one whose completions became fewer while it was suspended.
    if settled.end.is_some() && spec.completions != Some(0) {
        settled.status.start_time.get_or_insert_with(|| stamp(now));
    }
    settled
}

/// Updates the `Suspended` condition, which exists only once the Job has been suspended. Returns the Event's reason if
/// it changed.
fn suspend_or_resume(status: &mut JobStatus, suspended: bool, now: Timestamp) -> Option<&'static str> {
    let shown = status.conditions.iter().flatten().find(|condition| condition.type_ == "Suspended");
    let (value, reason, message) =
        if suspended { ("True", "JobSuspended", "Job suspended") } else { ("False", "JobResumed", "Job resumed") };
    if shown.map_or(!suspended, |shown| shown.status == value) {
        return None;
    }
    put(status, condition("Suspended", value, reason, message, now));
    // The deadline counts the time of one run.
    status.start_time = (!suspended).then(|| stamp(now));
    Some(if suspended { "Suspended" } else { "Resumed" })
}

impl Settled {
    /// Adds finished pods to the status that are not in it yet. Returns true if none is left for the next reconcile.
    fn account(
        &mut self,
        job: &Job,
        spec: &JobSpec,
        pods: &[Arc<PodView>],
        observed: &Observation,
        verdict: Option<&JobCondition>,
    ) -> bool {
        let known = job.status.as_ref().and_then(|status| status.uncounted_terminated_pods.clone()).unwrap_or_default();
        let set = |uids: Option<Vec<String>>| uids.unwrap_or_default().into_iter().collect::<HashSet<_>>();
        let (known_successes, known_failures) = (set(known.succeeded), set(known.failed));
        let completions = spec.completions.unwrap_or(0);
        let completed = job.status.as_ref().and_then(|status| status.completed_indexes.as_deref()).unwrap_or_default();
        let completed = Indexes::parse(completed, completions);
        let (mut successes, mut failures) = self.uncounted();
        let mut new_indexes = 0;
        let mut all = true;
        // All pods of a failed Job count as failed, whatever their phase.
        let lost = verdict.is_some_and(|verdict| verdict.type_ != "SuccessCriteriaMet");
        for pod in in_order(spec, pods).into_iter().filter(|pod| is_tracked(pod)) {
            let (uid, failed) = (uid(&pod.metadata), has_failed(spec, pod));
            if !is_over(job, observed, verdict, pod, failed) {
                continue;
            }
            self.release.push(Arc::clone(pod));
            let wanted = !is_indexed(spec) || wanted_index(spec, pod).is_some();
            if has_succeeded(pod) && !known_failures.contains(uid) {
                if is_indexed(spec) {
                    new_indexes += usize::from(wanted_index(spec, pod).is_some_and(|index| !completed.has(index)));
                } else if !known_successes.contains(uid) {
                    successes.push(uid.to_owned());
                }
            } else if (failed || lost)
                && wanted
                && !known_failures.contains(uid)
                // A pod keeps its first result, because the API refuses a uid that is in both lists.
                && !known_successes.contains(uid)
                && policy::evaluate(spec, pod) != FailureAction::Ignore
            {
                failures.push(uid.to_owned());
            }
            if new_indexes + successes.len() + failures.len() >= limits::UNCOUNTED_PODS {
                all = false;
                break;
            }
        }
        if is_indexed(spec) {
            // The API lets only an elastic Job's counter decrease, even if another writer has set it too high.
            let is_elastic = spec.completions == spec.parallelism;
            let least = if is_elastic { 0 } else { self.status.succeeded.unwrap_or(0) };
            self.status.succeeded = Some(observed.succeeded_indexes.len().max(least));
            self.status.completed_indexes = Some(observed.succeeded_indexes.to_string());
            self.status.failed_indexes = observed.failed_indexes.as_ref().map(ToString::to_string);
        }
        let uncounted = UncountedTerminatedPods { succeeded: Some(successes), failed: Some(failures) };
        self.status.uncounted_terminated_pods = Some(uncounted);
        all
    }

    fn uncounted(&mut self) -> (Vec<String>, Vec<String>) {
        let uncounted = self.status.uncounted_terminated_pods.take().unwrap_or_default();
        (uncounted.succeeded.unwrap_or_default(), uncounted.failed.unwrap_or_default())
    }

    /// Puts a new verdict into the status, and remembers what the job will end with; not yet if pods are left to
    /// account for.
    fn conclude(&mut self, verdict: Option<JobCondition>, all: bool, now: Timestamp) {
        let Some(verdict) = verdict else { return };
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let end = |kind: &str| condition(kind, "True", &text(&verdict.reason), &text(&verdict.message), now);
        let end = if verdict.type_ == "SuccessCriteriaMet" { end("Complete") } else { end("Failed") };
        // Made from the failure target, which is in the status.
        if verdict.type_ != "Failed" {
            put(&mut self.status, verdict);
        }
        self.end = all.then_some(end);
    }

    /// Moves the pods without finalizer from the uids to the counters.
    fn sum_up(&mut self) {
        let (successes, failures) = self.uncounted();
        let split = |uids: Vec<String>, counter: &mut Option<i32>| {
            let before = uids.len();
            let left: Vec<String> = uids.into_iter().filter(|uid| self.held.contains(uid)).collect();
            let counted = i32::try_from(before - left.len()).unwrap_or(i32::MAX);
            *counter = Some(counter.unwrap_or(0).saturating_add(counted));
            Some(left)
        };
        let succeeded = split(successes, &mut self.status.succeeded);
        let failed = split(failures, &mut self.status.failed);
        self.status.uncounted_terminated_pods = Some(UncountedTerminatedPods { succeeded, failed });
    }

    /// Counts the pods whose finalizer was removed. Returns the Job's terminal condition, if it has finished.
    pub fn count(&mut self, released: &HashSet<String>, now: Timestamp) -> Option<JobCondition> {
        self.held.retain(|uid| !released.contains(uid));
        self.sum_up();
        let (successes, failures) = self.uncounted();
        let counted = successes.is_empty() && failures.is_empty();
        let uncounted = UncountedTerminatedPods { succeeded: Some(successes), failed: Some(failures) };
        self.status.uncounted_terminated_pods = Some(uncounted);
        if !counted || released.len() < self.release.len() || self.status.terminating.unwrap_or(0) > 0 {
            return None;
        }
        let end = self.end.take()?;
        put(&mut self.status, end.clone());
        if end.type_ == "Complete" {
            // Another leader's clock may have been ahead.
            self.status.completion_time = self.status.start_time.clone().max(Some(stamp(now)));
        }
        Some(end)
    }
}

/// Replaces the condition of the same type, or appends it.
fn put(status: &mut JobStatus, new: JobCondition) {
    let conditions = status.conditions.get_or_insert_default();
    match conditions.iter_mut().find(|shown| shown.type_ == new.type_) {
        Some(shown) => *shown = new,
        None => conditions.push(new),
    }
}

/// By index, so that they are completed in order.
fn in_order<'a>(spec: &JobSpec, pods: &'a [Arc<PodView>]) -> Vec<&'a Arc<PodView>> {
    let mut pods: Vec<&Arc<PodView>> = pods.iter().collect();
    if is_indexed(spec) {
        pods.sort_by_key(|pod| index(pod));
    }
    pods
}

/// True if `pod` no longer needs its finalizer. The last failed pod of an index keeps it until it has a successor.
fn is_over(job: &Job, observed: &Observation, verdict: Option<&JobCondition>, pod: &PodView, failed: bool) -> bool {
    if job.metadata.deletion_timestamp.is_some() || verdict.is_some() || has_succeeded(pod) {
        return true;
    }
    let stays = || {
        index(pod)
            .and_then(|index| observed.unreplaced.get(&index))
            .is_some_and(|last| last.metadata.uid == pod.metadata.uid)
    };
    failed && !stays()
}

/// `status` with the zeros and empty lists that its stored form leaves out.
fn full(mut status: JobStatus) -> JobStatus {
    let counters =
        [&mut status.active, &mut status.ready, &mut status.terminating, &mut status.succeeded, &mut status.failed];
    for counter in counters {
        counter.get_or_insert(0);
    }
    status.completed_indexes.get_or_insert_default();
    status.conditions.get_or_insert_default();
    let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
    uncounted.succeeded.get_or_insert_default();
    uncounted.failed.get_or_insert_default();
    status
}

/// Returns `status` in its stored form: without empty lists, and with zeros only where upstream shows them.
pub(super) fn shown(mut status: JobStatus) -> JobStatus {
    for counter in [&mut status.active, &mut status.succeeded, &mut status.failed] {
        *counter = counter.filter(|count| *count != 0);
    }
    status.completed_indexes = status.completed_indexes.filter(|text| !text.is_empty());
    status.conditions = status.conditions.filter(|conditions| !conditions.is_empty());
    status.uncounted_terminated_pods = status.uncounted_terminated_pods.map(|pods| UncountedTerminatedPods {
        succeeded: pods.succeeded.filter(|uids| !uids.is_empty()),
        failed: pods.failed.filter(|uids| !uids.is_empty()),
    });
    status
}

/// True if `job` has `status` already.
pub(super) fn is_same(job: &Job, status: &JobStatus) -> bool {
    full(job.status.clone().unwrap_or_default()) == full(status.clone())
}
