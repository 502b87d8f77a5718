//! The CronJob controller: starts Jobs on a schedule.
//!
//! Flow: events of CronJobs and their Jobs, and the time of the next run → [`CronJobs::reconcile`] → [`plan`] → delete
//! old Jobs, create a new one → status.
//!
//! Invariant: a Job's name contains its scheduled minute, so a run starts only once, whichever server leads.

mod plan;
mod schedule;

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use pintle_client::object::{controller_of, reference};
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector};

use crate::runtime::{
    Context, Controller, Deleted, Intake, Lead, Outcome, ReconcileError, Written, api, delete_same, is_already_exists,
    is_not_found, is_terminating, message, pods, update_status,
};
use plan::{Next, Note};

pub struct CronJobs {
    cron_jobs: SharedReflector<CronJob>,
    jobs: SharedReflector<Job>,
    /// Jobs by controller.
    by_owner: Index<Job>,
    written: Written,
    recorder: Recorder,
}

impl CronJobs {
    pub fn new(context: &Context) -> Self {
        Self::over(context.reflectors.of(), context.reflectors.of(), context.recorder("cronjob-controller"))
    }

    fn over(cron_jobs: SharedReflector<CronJob>, jobs: SharedReflector<Job>, recorder: Recorder) -> Self {
        Self { cron_jobs, by_owner: Index::by_controller(&jobs), jobs, written: Written::default(), recorder }
    }

    fn record_event(&self, cron_job: &CronJob, note: Note) {
        let about = reference(cron_job);
        if note.warning {
            self.recorder.warning(about, note.reason, note.message);
        } else {
            self.recorder.normal(about, note.reason, note.message);
        }
    }

    /// The [`plan::identity`] of each active Job that neither the cache nor the API knows: the cache may be behind.
    async fn missing(
        &self,
        status: &CronJobStatus,
        jobs: &[Arc<Job>],
        stored: &Api<Job>,
    ) -> Result<BTreeSet<String>, ReconcileError> {
        let mut missing = BTreeSet::new();
        for active in status.active.iter().flatten() {
            if jobs.iter().any(|job| job.metadata.uid == active.uid) {
                continue;
            }
            // A status that was restored or migrated may have entries without a name or uid.
            let found = match active.name.as_deref() {
                None | Some("") => None,
                Some(name) => stored.get_metadata_opt(name).await.map_err(api("look for an active job"))?,
            };
            if found.is_none_or(|found| active.uid.is_some() && found.metadata.uid != active.uid) {
                missing.insert(plan::identity(active).to_owned());
            }
        }
        Ok(missing)
    }

    /// Deletes `job` with its pods, and removes it from `status.active`.
    async fn delete(
        &self,
        cron_job: &CronJob,
        job: &Job,
        status: &mut CronJobStatus,
        stored: &Api<Job>,
    ) -> Result<(), ReconcileError> {
        match delete_same(stored, &job.metadata, DeleteParams::background()).await {
            Ok(Deleted::Gone | Deleted::Marked | Deleted::Replaced) => {
                status.active.iter_mut().for_each(|active| active.retain(|active| active.uid != job.metadata.uid));
                let text = format!("Deleted job {}", job.metadata.name.as_deref().unwrap_or_default());
                self.record_event(cron_job, Note::normal("SuccessfulDelete", text));
                Ok(())
            }
            Err(error) => {
                self.record_event(cron_job, Note::warning("FailedDelete", format!("Deleted job: {}", message(&error))));
                Err(api("delete a job")(error))
            }
        }
    }

    /// Deletes all active Jobs, for the concurrency policy `Replace`.
    async fn delete_active(
        &self,
        cron_job: &CronJob,
        status: &mut CronJobStatus,
        stored: &Api<Job>,
    ) -> Result<(), ReconcileError> {
        let mut result = Ok(());
        for active in status.active.clone().unwrap_or_default() {
            // The recorded uid keeps a later Job of the same name safe.
            let (Some(name), Some(uid)) = (active.name.filter(|name| !name.is_empty()), active.uid) else { continue };
            let mut job = Job::default();
            job.metadata.name = Some(name);
            job.metadata.uid = Some(uid);
            let deleted = self.delete(cron_job, &job, status, stored).await;
            result = result.and(deleted);
        }
        result
    }

    /// Creates the Job of a run, or finds it if it was created earlier but not recorded. Returns `None` if another
    /// owner's Job has the name.
    async fn start(
        &self,
        cron_job: &CronJob,
        job: &Job,
        stored: &Api<Job>,
    ) -> Result<Option<ObjectReference>, ReconcileError> {
        match stored.create(&PostParams::default(), job).await {
            Ok(job) => {
                let text = format!("Created job {}", job.metadata.name.as_deref().unwrap_or_default());
                self.record_event(cron_job, Note::normal("SuccessfulCreate", text));
                Ok(Some(reference(&job)))
            }
            Err(error) if is_already_exists(&error) => {
                let name = job.metadata.name.as_deref().unwrap_or_default();
                let job = stored.get(name).await.map_err(api("read the job of a run"))?;
                let own = controller_of(&job.metadata)
                    .is_some_and(|owner| Some(&owner.uid) == cron_job.metadata.uid.as_ref());
                Ok(own.then(|| reference(&job)))
            }
            Err(error) => {
                if !is_terminating(&error) {
                    self.record_event(
                        cron_job,
                        Note::warning("FailedCreate", format!("Error creating job: {}", message(&error))),
                    );
                }
                Err(api("create a job")(error))
            }
        }
    }

    /// Does all the work except writing the status. It updates `status`, which the caller must write even after an
    /// error.
    async fn act(
        &self,
        cron_job: &CronJob,
        status: &mut CronJobStatus,
        lead: &Lead,
    ) -> Result<Outcome, ReconcileError> {
        let namespace = cron_job.metadata.namespace.as_deref().unwrap_or_default();
        let stored: Api<Job> = Api::namespaced(lead.client.clone(), namespace);
        let mut jobs = self.by_owner.get(cron_job.metadata.uid.as_deref().unwrap_or_default());
        // A Job of another namespace may name this owner, but must not push its Jobs out of the history.
        jobs.retain(|job| job.metadata.namespace == cron_job.metadata.namespace);
        for old in plan::surplus(&cron_job.spec, &jobs) {
            if old.metadata.deletion_timestamp.is_none() {
                // A Job that cannot be deleted now is found again by the next reconcile.
                let _ = self.delete(cron_job, &old, status, &stored).await;
            }
        }
        let missing = self.missing(status, &jobs, &stored).await?;
        let mut notes = Vec::new();
        plan::follow(cron_job, &jobs, &missing, status, &mut notes);
        let mut current = CronJob { status: Some(status.clone()), ..cron_job.clone() };
        let next = plan::next(&current, pods::now(), &mut notes);
        notes.into_iter().for_each(|note| self.record_event(cron_job, note));
        match next {
            Next::Rest => Ok(Outcome::Done),
            Next::Wait(wait) => Ok(Outcome::After(wait)),
            Next::Start { at, replace } => {
                if replace {
                    self.delete_active(cron_job, status, &stored).await?;
                }
                if let Some(job) = self.start(cron_job, &plan::job(cron_job, at), &stored).await? {
                    plan::started(status, job, at);
                }
                current.status = Some(status.clone());
                let wait = plan::schedule(&cron_job.spec)
                    .ok()
                    .and_then(|schedule| schedule::until_next(&current, &schedule, pods::now()));
                Ok(wait.map_or(Outcome::Done, Outcome::After))
            }
        }
    }

    async fn write(&self, cron_job: &CronJob, status: CronJobStatus, lead: &Lead) -> Result<(), ReconcileError> {
        let key = Key::of(&cron_job.metadata);
        let stored: Api<CronJob> = Api::namespaced(lead.client.clone(), &key.namespace);
        let changed = CronJob { status: Some(status), ..cron_job.clone() };
        match update_status(&stored, cron_job, &changed).await {
            Ok(stored) => self.written.note(&stored.metadata),
            Err(error) if is_not_found(&error) => (),
            Err(error) => return Err(api("write the status of a cron job")(error)),
        }
        Ok(())
    }
}

/// Normalizes a status to the form in which it is stored: no list instead of an empty one.
fn shown(mut status: CronJobStatus) -> CronJobStatus {
    status.active = status.active.filter(|active| !active.is_empty());
    status
}

/// True if the schedule or time zone changed. As upstream, the change itself starts no past run of the new
/// schedule, but any later reconcile may.
fn has_new_schedule(old: &CronJob, new: &CronJob) -> bool {
    let schedule = |job: &CronJob| (job.spec.schedule.clone(), job.spec.time_zone.clone());
    schedule(old) != schedule(new)
}

impl Controller for CronJobs {
    const NAME: &'static str = "cronjob-controller";

    fn watch(&self, intake: &Intake) {
        let sink = intake.clone();
        self.cron_jobs.on_event(move |event| {
            let key = Key::of(&event.object().metadata);
            let later = match event {
                ObjectEvent::Updated { old, new } if has_new_schedule(old, new) => {
                    let schedule = plan::schedule(&new.spec).ok();
                    schedule.and_then(|schedule| schedule::until_next(new, &schedule, pods::now()))
                }
                _ => None,
            };
            sink.add_after(key, later.unwrap_or_default());
        });
        intake.mapped(&self.jobs, |job| {
            let owner = controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob");
            owner.map(|owner| Key::new(job.metadata.namespace.as_deref().unwrap_or_default(), &owner.name))
        });
    }

    fn all(&self) -> Vec<Key> {
        self.cron_jobs.keys()
    }

    fn begin(&self) {
        self.written.clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(cron_job) = self.cron_jobs.get(key) else {
            self.written.forget(key);
            return Ok(Outcome::Done);
        };
        if self.written.is_ahead_of(&cron_job.metadata) {
            return Ok(Outcome::Done); // its event is on the way
        }
        let mut status = cron_job.status.clone().unwrap_or_default();
        let acted = self.act(&cron_job, &mut status, lead).await;
        let status = shown(status);
        if status != shown(cron_job.status.clone().unwrap_or_default()) {
            self.write(&cron_job, status, lead).await?;
        }
        acted
    }
}

#[cfg(test)]
mod tests;
