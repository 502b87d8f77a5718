//! Evaluates a Job's pods, and decides which to create or delete. Pure.
//!
//! Flow: [`observe`] → [`step`] → the step is executed → [`super::status`].
//!
//! Invariants: a verdict that is in the status never changes. Failure is checked before success, as upstream does.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use pintle_rules::pod_view::PodView;

use super::backoff::{self, Backoff};
use super::facts::{
    COMPLETIONS_REACHED, condition, ended_at, failures, has_failed, has_succeeded, ignored_failures, index, is_indexed,
    is_suspended, is_terminating, is_tracked, uid, until, waits_for_end, wanted_index,
};
use super::indexes::Indexes;
use super::order::Rank;
use super::policy::{self, FailureAction};
use crate::limits;

/// The state of a Job, derived from its pods.
#[derive(Debug)]
pub(super) struct Observation {
    pub active: Vec<Arc<PodView>>,
    pub ready: i32,
    pub terminating: i32,
    /// Pods or, if indexed, indexes that succeeded, counted in the status or not.
    pub succeeded: i32,
    pub succeeded_indexes: Indexes,
    /// Present only with `backoffLimitPerIndex`.
    pub failed_indexes: Option<Indexes>,
    /// The last failed pod of each index that has no other: its successor inherits its count of failures.
    pub unreplaced: BTreeMap<i32, Arc<PodView>>,
    pub backoff: Backoff,
    /// How the job ends: `SuccessCriteriaMet` or `FailureTarget` when it is new, `Failed` if the target is in the
    /// status.
    pub verdict: Option<JobCondition>,
    /// The time until `activeDeadlineSeconds` is exceeded.
    pub deadline: Option<Duration>,
}

/// The action on the number of pods.
#[derive(Debug)]
pub(super) enum Step {
    Nothing,
    /// Wait for the backoff before replacing failed pods.
    Wait(Duration),
    /// A pod for each entry, with its completion index if the job has such.
    Create(Vec<Option<i32>>),
    /// Deletes pods that are not to count as failed.
    Remove(Vec<Arc<PodView>>),
    /// Deletes pods that still count, because the Job is finished.
    End(Vec<Arc<PodView>>),
}

pub(super) fn observe(
    job: &Job,
    spec: &JobSpec,
    pods: &[Arc<PodView>],
    before: Backoff,
    now: Timestamp,
) -> Observation {
    let empty = JobStatus::default();
    let status = job.status.as_ref().unwrap_or(&empty);
    let uncounted = status.uncounted_terminated_pods.as_ref();
    let uids = |uids: Option<&Vec<String>>| uids.into_iter().flatten().cloned().collect::<HashSet<_>>();
    let (counted_successes, counted_failures) = (
        uids(uncounted.and_then(|pods| pods.succeeded.as_ref())),
        uids(uncounted.and_then(|pods| pods.failed.as_ref())),
    );
    // A pod without the finalizer has been counted already, or must not be.
    let tracked = || pods.iter().filter(|pod| is_tracked(pod));
    let counts = |pod: &PodView| !is_indexed(spec) || wanted_index(spec, pod).is_some();
    let new = |known: &HashSet<String>, ended: &dyn Fn(&PodView) -> bool| -> Vec<&PodView> {
        let ended = tracked().filter(|pod| ended(pod) && counts(pod) && !known.contains(uid(&pod.metadata)));
        ended.map(|pod| &**pod).collect()
    };
    let successes = new(&counted_successes, &has_succeeded);
    let losses = new(&counted_failures, &|pod: &PodView| {
        has_failed(spec, pod) && !counted_successes.contains(uid(&pod.metadata))
    });
    let failed = losses.iter().filter(|pod| policy::evaluate(spec, pod) != FailureAction::Ignore).count();
    let total = |counted: Option<i32>, uncounted: usize, new: usize| {
        counted.unwrap_or(0).saturating_add(i32::try_from(uncounted + new).unwrap_or(i32::MAX))
    };
    let active: Vec<Arc<PodView>> = pods.iter().filter(|pod| pod.is_active()).cloned().collect();
    let mut observed = Observation {
        ready: number(active.iter().filter(|pod| pod.is_ready())),
        terminating: number(pods.iter().filter(|pod| is_terminating(pod))),
        active,
        succeeded: total(status.succeeded, counted_successes.len(), successes.len()),
        succeeded_indexes: Indexes::default(),
        failed_indexes: None,
        unreplaced: BTreeMap::new(),
        backoff: before.after(&successes, &losses),
        verdict: standing_verdict(status, now),
        deadline: None,
    };
    if observed.verdict.is_none() {
        let exhausted = total(status.failed, counted_failures.len(), failed) > spec.backoff_limit.unwrap_or(6);
        (observed.verdict, observed.deadline) = failure(spec, status, pods, exhausted, now);
    }
    if is_indexed(spec) {
        observed.see_indexes(spec, status, pods, now);
    }
    observed
}

pub(super) fn number<T>(items: impl Iterator<Item = T>) -> i32 {
    i32::try_from(items.count()).unwrap_or(i32::MAX)
}

/// The verdict that an earlier reconcile wrote to the status.
fn standing_verdict(status: &JobStatus, now: Timestamp) -> Option<JobCondition> {
    let find = |kind: &str| {
        let mut conditions = status.conditions.iter().flatten();
        conditions.find(|condition| condition.type_ == kind && condition.status == "True")
    };
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    find("SuccessCriteriaMet").cloned().or_else(|| {
        let target = find("FailureTarget")?;
        Some(condition("Failed", "True", &text(&target.reason), &text(&target.message), now))
    })
}

/// Whether the job has failed, and if not, when it will by its deadline.
fn failure(
    spec: &JobSpec,
    status: &JobStatus,
    pods: &[Arc<PodView>],
    exhausted: bool,
    now: Timestamp,
) -> (Option<JobCondition>, Option<Duration>) {
    let target = |reason: &str, message: &str| Some(condition("FailureTarget", "True", reason, message, now));
    // The exit code of a pod that was deleted for a suspension or as surplus must not fail the Job.
    let was_removed = |pod: &PodView| !is_tracked(pod) && pod.metadata.deletion_timestamp.is_some();
    let mut evaluated = pods.iter().filter(|pod| has_failed(spec, pod) && !was_removed(pod));
    let fatal = evaluated.find_map(|pod| match policy::evaluate(spec, pod) {
        FailureAction::FailJob(why) => Some(why),
        _ => None,
    });
    if let Some(why) = fatal {
        return (target("PodFailurePolicy", &why), None);
    }
    if exhausted || restarts_too_often(spec, pods) {
        return (target("BackoffLimitExceeded", "Job has reached the specified backoff limit"), None);
    }
    let Some(seconds) = spec.active_deadline_seconds.filter(|_| !is_suspended(spec)) else { return (None, None) };
    let left = until(status.start_time.as_ref().map_or(now, |start| start.0), seconds, now);
    if left.is_zero() {
        return (target("DeadlineExceeded", "Job was active longer than specified deadline"), None);
    }
    (None, Some(left))
}

/// Containers that are restarted in their pods count towards the same limit.
fn restarts_too_often(spec: &JobSpec, pods: &[Arc<PodView>]) -> bool {
    if spec.template.spec.as_ref().and_then(|pod| pod.restart_policy.as_deref()) != Some("OnFailure") {
        return false;
    }
    let living = pods.iter().filter(|pod| matches!(pod.phase(), "Running" | "Pending"));
    let statuses = living.filter_map(|pod| pod.status.as_ref()).flat_map(|status| {
        let inits = status.init_container_statuses.iter().flatten();
        inits.chain(status.container_statuses.iter().flatten())
    });
    let restarts = statuses.fold(0i32, |sum, container| sum.saturating_add(container.restart_count));
    restarts >= spec.backoff_limit.unwrap_or(6).max(1)
}

impl Observation {
    fn see_indexes(&mut self, spec: &JobSpec, status: &JobStatus, pods: &[Arc<PodView>], now: Timestamp) {
        let completions = spec.completions.unwrap_or(0);
        // An index keeps its first result, because the API refuses one that is both completed and failed. A deleted pod
        // counts as failed at once, but may still succeed.
        let of = |holds: &dyn Fn(&PodView) -> bool, except: &Indexes| -> Indexes {
            let pods = pods.iter().filter(|pod| is_tracked(pod) && holds(pod));
            pods.filter_map(|pod| wanted_index(spec, pod)).filter(|index| !except.has(*index)).collect()
        };
        let earlier = |text: &Option<String>| Indexes::parse(text.as_deref().unwrap_or_default(), completions);
        let failed_earlier = earlier(&status.failed_indexes);
        self.succeeded_indexes = earlier(&status.completed_indexes).union(&of(&has_succeeded, &failed_earlier));
        self.succeeded = self.succeeded_indexes.len();
        let target = |reason: &str, message: &str| Some(condition("FailureTarget", "True", reason, message, now));
        if let Some(limit) = spec.backoff_limit_per_index {
            let failed = failed_earlier.union(&of(&|pod| is_lost(spec, pod, limit), &self.succeeded_indexes));
            let hopeless = if spec.max_failed_indexes.is_some_and(|most| failed.len() > most) {
                let message = "Job has exceeded the specified maximal number of failed indexes";
                target("MaxFailedIndexesExceeded", message)
            } else if !failed.is_empty() && failed.len().saturating_add(self.succeeded) >= completions {
                target("FailedIndexes", "Job has failed indexes")
            } else {
                None
            };
            self.verdict = self.verdict.take().or(hopeless);
            self.unreplaced = unreplaced(spec, pods, &self.active, &self.succeeded_indexes.union(&failed));
            self.failed_indexes = Some(failed);
        }
        if self.verdict.is_none()
            && let Some(why) = policy::is_success(spec, &self.succeeded_indexes)
        {
            self.verdict = Some(condition("SuccessCriteriaMet", "True", "SuccessPolicy", &why, now));
        }
    }

    /// The condition of a job that has all its successes, if nothing runs any more of `active` pods.
    pub fn completion(&self, spec: &JobSpec, active: i32, now: Timestamp) -> Option<JobCondition> {
        let enough = spec.completions.map_or(self.succeeded > 0, |wanted| self.succeeded >= wanted);
        let message = "Reached expected number of succeeded pods";
        (enough && active == 0).then(|| condition("SuccessCriteriaMet", "True", COMPLETIONS_REACHED, message, now))
    }
}

/// True if `pod` failed and its index gets no other pod.
fn is_lost(spec: &JobSpec, pod: &PodView, limit: i32) -> bool {
    has_failed(spec, pod)
        && match policy::evaluate(spec, pod) {
            FailureAction::FailIndex => true,
            FailureAction::Ignore => false,
            FailureAction::Count | FailureAction::FailJob(_) => failures(pod) >= limit,
        }
}

fn unreplaced(
    spec: &JobSpec,
    pods: &[Arc<PodView>],
    active: &[Arc<PodView>],
    over: &Indexes,
) -> BTreeMap<i32, Arc<PodView>> {
    let over = over.union(&active.iter().filter_map(|pod| index(pod)).collect());
    let mut last: BTreeMap<i32, Arc<PodView>> = BTreeMap::new();
    let rank = |pod: &PodView| (failures(pod).saturating_add(ignored_failures(pod)), ended_at(pod));
    for pod in pods.iter().filter(|pod| is_tracked(pod) && has_failed(spec, pod)) {
        let Some(index) = wanted_index(spec, pod).filter(|index| !over.has(*index)) else { continue };
        let other = last.get(&index);
        if other.is_none_or(|other| rank(other) <= rank(pod)) {
            last.insert(index, Arc::clone(pod));
        }
    }
    last
}

pub(super) fn step(job: &Job, spec: &JobSpec, observed: &Observation, pods: &[Arc<PodView>], now: Timestamp) -> Step {
    if observed.verdict.is_some() {
        return Step::End(observed.active.clone());
    }
    if job.metadata.deletion_timestamp.is_some() {
        return Step::Nothing;
    }
    if is_suspended(spec) {
        return Step::Remove(observed.active.clone());
    }
    let (active, parallelism) = (number(observed.active.iter()), spec.parallelism.unwrap_or(1));
    let wanted = match spec.completions {
        // After the first success the others may end, and no new ones begin.
        None if observed.succeeded > 0 => active,
        None => parallelism,
        Some(completions) => completions.saturating_sub(observed.succeeded).min(parallelism).max(0),
    };
    let mut surplus = surplus(spec, &observed.active, usize::try_from(active - wanted).unwrap_or(0));
    if !surplus.is_empty() {
        surplus.truncate(limits::POD_BURST);
        return Step::Remove(surplus);
    }
    let ending = if waits_for_end(spec) { observed.terminating } else { 0 };
    let missing =
        usize::try_from(wanted.saturating_sub(active).saturating_sub(ending)).unwrap_or(0).min(limits::POD_BURST);
    if missing == 0 {
        return Step::Nothing;
    }
    if spec.backoff_limit_per_index.is_some() {
        return after_failures_of_index(free_indexes(spec, observed, pods, missing), observed, now);
    }
    let wait = observed.backoff.remaining(now);
    if !wait.is_zero() {
        return Step::Wait(wait);
    }
    if !is_indexed(spec) {
        return Step::Create(vec![None; missing]);
    }
    Step::Create(free_indexes(spec, observed, pods, missing).into_iter().map(Some).collect())
}

/// Applies the backoff of each index separately.
fn after_failures_of_index(indexes: Vec<i32>, observed: &Observation, now: Timestamp) -> Step {
    let wait = |index: &i32| {
        observed.unreplaced.get(index).map_or(Duration::ZERO, |pod| {
            let failures = failures(pod).saturating_add(ignored_failures(pod)).saturating_add(1);
            backoff::remaining(u32::try_from(failures).unwrap_or(0), ended_at(pod), now)
        })
    };
    let (ready, waiting): (Vec<i32>, Vec<i32>) = indexes.into_iter().partition(|index| wait(index).is_zero());
    match waiting.iter().map(wait).min() {
        Some(shortest) if ready.is_empty() => Step::Wait(shortest),
        _ => Step::Create(ready.into_iter().map(Some).collect()),
    }
}

fn free_indexes(spec: &JobSpec, observed: &Observation, pods: &[Arc<PodView>], count: usize) -> Vec<i32> {
    let ending = pods.iter().filter(|pod| waits_for_end(spec) && is_terminating(pod));
    let busy = observed.active.iter().chain(ending).filter_map(|pod| index(pod)).collect();
    let mut taken = observed.succeeded_indexes.union(&busy);
    if let Some(failed) = &observed.failed_indexes {
        taken = taken.union(failed);
    }
    taken.free(count, spec.completions.unwrap_or(0))
}

/// Chooses at least `count` active pods to delete, the least valuable first. In an indexed Job, pods without a valid
/// and unique index come first.
fn surplus(spec: &JobSpec, active: &[Arc<PodView>], count: usize) -> Vec<Arc<PodView>> {
    let mut ranked: Vec<&Arc<PodView>> = active.iter().collect();
    if count > 0 || is_indexed(spec) {
        ranked.sort_by_cached_key(|pod| Rank::of(pod));
    }
    let mut surplus = Vec::new();
    if is_indexed(spec) {
        let mut seen = HashSet::new();
        // From the most valuable on, the first pod of an index stays.
        let (stay, go): (Vec<_>, Vec<_>) =
            ranked.into_iter().rev().partition(|pod| wanted_index(spec, pod).is_some_and(|index| seen.insert(index)));
        surplus.extend(go.into_iter().rev().cloned());
        ranked = stay.into_iter().rev().collect();
    }
    let more = count.saturating_sub(surplus.len());
    surplus.extend(ranked.into_iter().take(more).cloned());
    surplus
}
