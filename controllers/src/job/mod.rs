//! The Job controller: runs pods until enough of them have succeeded, or the Job has failed.
//!
//! Flow: events of Jobs and pods → [`Jobs::reconcile`] → [`plan::observe`] → [`plan::step`] → create or delete pods →
//! [`status::settle`] → write the status → remove the finalizers of finished pods → write the counters. [`orphans`]
//! removes the finalizers of pods without a Job. A Job that requests a [`gang`] gets its PodGroup from [`groups`],
//! between the plan and the pods.
//!
//! Invariants: a Job is reconciled only when the caches show everything done for it before, in this term and earlier
//! ones. Each pod is counted once ([`status`]).

mod backoff;
mod facts;
mod gang;
mod groups;
mod indexes;
mod order;
mod orphans;
mod plan;
mod policy;
mod status;
mod template;
mod work;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use kube::Api;
use parking_lot::Mutex;
use pintle_client::object::reference;
use pintle_client::{Key, LabelQuery, ObjectEvent, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::selector::InvalidOperator;

pub(crate) use facts::{end_of, until};
pub use orphans::Orphans;

use crate::limits;
use crate::runtime::{
    Context, Controller, Expectations, Intake, Lead, Outcome, OwnedPods, PodOwner, ReconcileError, Written, api,
    is_not_found, owner_of, pods, update_status,
};
use backoff::Backoff;
use plan::Step;

impl PodOwner for Job {
    const FINALIZERS: &'static [&'static str] = &[facts::TRACKED];

    fn min_ready_seconds(&self) -> i32 {
        0
    }

    fn selector(&self) -> Result<LabelQuery, InvalidOperator> {
        LabelQuery::compile(self.spec.as_ref().and_then(|spec| spec.selector.as_ref()))
    }
}

pub struct Jobs {
    owned: OwnedPods<Job>,
    groups: SharedReflector<PodGroup>,
    /// Expectations for removed finalizers that the cache still shows.
    releases: Arc<Expectations>,
    written: Written,
    memory: Mutex<HashMap<Key, Memory>>,
    intake: OnceLock<Intake>,
}

/// The in-memory state of one Job.
struct Memory {
    uid: Option<String>,
    backoff: Backoff,
}

impl Jobs {
    pub fn new(context: &Context) -> Self {
        Self::over(OwnedPods::new(context, Self::NAME), context.reflectors.of())
    }

    fn over(owned: OwnedPods<Job>, groups: SharedReflector<PodGroup>) -> Self {
        Self {
            owned,
            groups,
            releases: Arc::default(),
            written: Written::default(),
            memory: Mutex::default(),
            intake: OnceLock::new(),
        }
    }

    /// True if the caches show everything that was done for `job`.
    async fn is_seen(&self, key: &Key, job: &Job, lead: &Lead) -> bool {
        let seen = [self.owned.trust_cache(key, lead).await, self.releases.satisfied(key)];
        seen == [true; 2] && !self.written.is_ahead_of(&job.metadata)
    }

    fn forget(&self, key: &Key) {
        self.owned.forget(key);
        self.releases.forget(key);
        self.written.forget(key);
        self.memory.lock().remove(key);
    }

    /// The backoff for the pods that the status accounts for.
    fn backoff(&self, key: &Key, job: &Job, pods: &[Arc<PodView>]) -> Backoff {
        let recover = || Memory { uid: job.metadata.uid.clone(), backoff: Backoff::recover(job, pods) };
        self.memory.lock().entry(key.clone()).or_insert_with(recover).backoff
    }

    /// Writes `status`, and replaces `job` with the stored result. Returns false if the Job is gone.
    async fn write(&self, key: &Key, job: &mut Job, status: &JobStatus, lead: &Lead) -> Result<bool, ReconcileError> {
        let changed = Job { status: Some(status::shown(status.clone())), ..job.clone() };
        let jobs: Api<Job> = Api::namespaced(lead.client.clone(), &key.namespace);
        match update_status(&jobs, job, &changed).await {
            Ok(stored) => {
                self.written.note(&stored.metadata);
                *job = stored;
                Ok(true)
            }
            Err(error) if is_not_found(&error) => Ok(false),
            Err(error) => Err(api("write the status of a job")(error)),
        }
    }

    fn announce(&self, job: &Job, end: &JobCondition) {
        if end.type_ == "Complete" {
            let wanted = job.spec.as_ref().and_then(|spec| spec.completions).unwrap_or(i32::MAX);
            if job.status.as_ref().and_then(|status| status.succeeded).unwrap_or(0) > wanted {
                let message = "Too many succeeded pods running after completion count reached";
                self.owned.recorder.warning(reference(job), "TooManySucceededPods", message);
            }
            self.owned.recorder.normal(reference(job), "Completed", "Job completed");
        } else {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            self.owned.recorder.warning(reference(job), &text(&end.reason), text(&end.message));
        }
    }
}

/// Observes a finalizer removal for both the Job that controls the pod and the one that controlled it before.
fn on_release(jobs: &SharedReflector<Job>, releases: &Expectations, intake: &Intake, event: &ObjectEvent<PodView>) {
    let (pod, old) = match event {
        ObjectEvent::Updated { old, new } => (new, Some(old)),
        ObjectEvent::Added(pod) | ObjectEvent::Deleted(pod) => (pod, None),
    };
    let free = event.is_deleted() || !facts::is_tracked(pod);
    for job in [Some(pod), old].into_iter().flatten().filter_map(|pod| owner_of(jobs, pod)) {
        let key = Key::of(&job.metadata);
        if releases.observe(&key, facts::uid(&pod.metadata), free) {
            intake.add(key);
        }
    }
}

impl Controller for Jobs {
    const NAME: &'static str = "job-controller";
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        self.intake.get_or_init(|| intake.clone());
        self.owned.watch(intake);
        intake.mapped(&self.groups, groups::job_of);
        let (jobs, releases, intake) = (self.owned.owners.clone(), Arc::clone(&self.releases), intake.clone());
        self.owned.all.on_event(move |event| on_release(&jobs, &releases, &intake, event));
    }

    fn all(&self) -> Vec<Key> {
        self.owned.owners.keys()
    }

    fn begin(&self) {
        self.owned.begin();
        self.releases.clear();
        self.written.clear();
        self.memory.lock().clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let job = self.owned.owners.get(key).filter(|job| !facts::is_managed_elsewhere(job) && end_of(job).is_none());
        let Some((job, spec)) = job.as_ref().and_then(|job| Some((job, job.spec.as_ref()?))) else {
            self.forget(key);
            return Ok(Outcome::Done);
        };
        let is_recreated = self.memory.lock().get(key).is_some_and(|memory| memory.uid != job.metadata.uid);
        if is_recreated {
            self.forget(key);
        }
        if !self.is_seen(key, job, lead).await {
            return Ok(Outcome::After(limits::EXPECTATION + Duration::from_secs(1)));
        }
        let pods = self.owned.claim(job, |_| true, lead).await?;

        let now = pods::now();
        let observed = plan::observe(job, spec, &pods, self.backoff(key, job, &pods), now);
        // The deadline also holds while writes fail, such as those of pods beyond a quota.
        if let (Some(left), Some(intake)) = (observed.deadline, self.intake.get()) {
            intake.add_after(key.clone(), left);
        }
        let step = plan::step(job, spec, &observed, &pods, now);
        let wait = if let Step::Wait(wait) = &step { Some(*wait) } else { None };
        let done = self.execute(key, job, spec, &observed, step, lead).await;

        let mut settled = status::settle(job, spec, &pods, &observed, done.counts, done.complete, now);
        let mut stored = Job::clone(job);
        if !status::is_same(&stored, &settled.status) {
            if !self.write(key, &mut stored, &settled.status, lead).await? {
                return Ok(Outcome::Done);
            }
            self.memory.lock().insert(key.clone(), Memory { uid: job.metadata.uid.clone(), backoff: observed.backoff });
            if let Some(turned) = settled.turned {
                self.owned.recorder.normal(reference(&stored), turned, format!("Job {}", turned.to_lowercase()));
            }
        }
        let (released, trouble) = self.release(key, &settled.release, lead).await;
        let end = settled.count(&released, now);
        if !status::is_same(&stored, &settled.status)
            && self.write(key, &mut stored, &settled.status, lead).await?
            && let Some(end) = end
        {
            self.announce(&stored, &end);
        }
        match trouble.or(done.error) {
            Some(error) => Err(error),
            None => Ok(observed.deadline.into_iter().chain(wait).min().map_or(Outcome::Done, Outcome::After)),
        }
    }
}

#[cfg(test)]
mod tests;
