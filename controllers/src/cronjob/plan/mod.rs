//! Computes a CronJob's status, which old Jobs to delete, and whether to start a new one. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use pintle_api::cron::{self, Schedule};
use pintle_client::object::controller_reference;

use super::schedule::{Missed, due, until_next};
use crate::job::end_of;

/// Annotation with the time for which a job was started.
const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// An event: whether it is a warning, its reason, its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Note {
    pub warning: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Note {
    pub fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { warning: false, reason, message: message.into() }
    }

    pub fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self { warning: true, reason, message: message.into() }
    }
}

/// The next action for a CronJob.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Next {
    /// Do nothing until the CronJob changes.
    Rest,
    Wait(Duration),
    /// Start a Job for this time, replacing the active Jobs or alongside them.
    Start {
        at: Timestamp,
        replace: bool,
    },
}

/// Brings `status` up to date with `jobs`, all that `cron_job` controls. `missing` are active ones that the API does
/// not know.
pub(super) fn follow(
    cron_job: &CronJob,
    jobs: &[Arc<Job>],
    missing: &BTreeSet<String>,
    status: &mut CronJobStatus,
    notes: &mut Vec<Note>,
) {
    let name = |meta: &ObjectMeta| meta.name.clone().unwrap_or_default();
    let active = status.active.get_or_insert_default();
    for job in jobs {
        let uid = job.metadata.uid.as_deref();
        let known = active.iter().position(|active| active.uid.as_deref() == uid);
        let Some(end) = end_of(job) else {
            if known.is_none() && cron_job.metadata.deletion_timestamp.is_none() {
                let text = format!("Saw a job that the controller did not create or forgot: {}", name(&job.metadata));
                notes.push(Note::warning("UnexpectedJob", text));
            }
            continue;
        };
        if let Some(at) = known {
            active.remove(at);
            let text = format!("Saw completed job: {}, condition: {}", name(&job.metadata), end.type_);
            notes.push(Note::normal("SawCompletedJob", text));
        }
        let completed = job.status.as_ref().and_then(|status| status.completion_time.clone());
        if end.type_ == "Complete"
            && completed.as_ref().map(|time| time.0) > status.last_successful_time.as_ref().map(|time| time.0)
        {
            status.last_successful_time = completed;
        }
    }
    active.retain(|job| {
        let is_missing = missing.contains(identity(job));
        if is_missing {
            let text = format!("Active job went missing: {}", job.name.as_deref().unwrap_or_default());
            notes.push(Note::normal("MissingJob", text));
        }
        !is_missing
    });
}

/// Identifies an entry of `status.active`: by its uid, or else by its name.
pub(super) fn identity(active: &ObjectReference) -> &str {
    active.uid.as_deref().or(active.name.as_deref()).unwrap_or_default()
}

/// Returns the oldest finished Jobs that exceed the history limits.
pub(super) fn surplus(spec: &CronJobSpec, jobs: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let limits = [("Complete", spec.successful_jobs_history_limit), ("Failed", spec.failed_jobs_history_limit)];
    let surplus = limits.into_iter().filter_map(|(kind, limit)| Some((kind, usize::try_from(limit?).unwrap_or(0))));
    let surplus = surplus.flat_map(|(kind, limit)| {
        let ended = jobs.iter().filter(|job| end_of(job).is_some_and(|end| end.type_ == kind));
        let mut ended: Vec<Arc<Job>> = ended.cloned().collect();
        // Jobs that never started come last.
        let start = |job: &Job| job.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| time.0);
        ended.sort_by_key(|job| (start(job).is_none(), start(job), job.metadata.name.clone()));
        ended.truncate(ended.len().saturating_sub(limit));
        ended
    });
    surplus.collect()
}

/// Parses the schedule with its time zone.
///
/// # Errors
/// An Event that describes the problem.
pub(super) fn schedule(spec: &CronJobSpec) -> Result<Schedule, Note> {
    let text = match spec.time_zone.as_deref().filter(|_| !spec.schedule.contains("TZ")) {
        Some(zone) => format!("TZ={zone} {}", spec.schedule),
        None => spec.schedule.clone(),
    };
    let unparseable = |error| format!("unparseable schedule: {:?} : {error}", spec.schedule);
    Schedule::parse(&text).map_err(|error| Note::warning("UnparseableSchedule", unparseable(error)))
}

/// Decides the next action for `cron_job`, whose status must be up to date.
pub(super) fn next(cron_job: &CronJob, now: Timestamp, notes: &mut Vec<Note>) -> Next {
    let spec = &cron_job.spec;
    if cron_job.metadata.deletion_timestamp.is_some() {
        return Next::Rest;
    }
    if let Some(zone) = spec.time_zone.as_deref().filter(|zone| cron::time_zone(zone).is_none()) {
        let text = format!("invalid timeZone: {zone:?}: unknown time zone {zone}");
        notes.push(Note::warning("UnknownTimeZone", text));
        return Next::Rest;
    }
    if spec.suspend == Some(true) {
        return Next::Rest;
    }
    if spec.schedule.contains("TZ") {
        let text = format!(
            "CRON_TZ or TZ used in schedule {:?} is not officially supported, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            spec.schedule
        );
        notes.push(Note::warning("UnsupportedSchedule", text));
    }
    let (schedule, due) = match schedule(spec) {
        Err(note) => {
            notes.push(note);
            return Next::Rest;
        }
        Ok(schedule) => match due(cron_job, &schedule, now, true) {
            Ok(due) => (schedule, due),
            Err(error) => {
                notes.push(Note::warning("InvalidSchedule", format!("invalid schedule: {} : {error}", spec.schedule)));
                return Next::Rest;
            }
        },
    };
    let wait = until_next(cron_job, &schedule, now).map_or(Next::Rest, Next::Wait);
    let Some(at) = due.latest else { return wait };
    if due.missed == Missed::Many {
        let text = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        notes.push(Note::warning("TooManyMissedTimes", text));
    }
    if spec.starting_deadline_seconds.is_some_and(|seconds| at.as_second().saturating_add(seconds) < now.as_second()) {
        let text = format!("Missed scheduled time to start a job: {}", at.strftime("%a, %d %b %Y %H:%M:%S +0000"));
        notes.push(Note::warning("MissSchedule", text));
        return wait;
    }
    let status = cron_job.status.as_ref();
    let active = status.and_then(|status| status.active.as_deref()).unwrap_or_default();
    let name = job_name(cron_job, at);
    if active.iter().any(|job| job.name.as_ref() == Some(&name))
        || status.and_then(|status| status.last_schedule_time.as_ref()).is_some_and(|last| last.0 == at)
    {
        return wait;
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => {
            let text = "Not starting job because prior execution is running and concurrency policy is Forbid";
            notes.push(Note::normal("JobAlreadyActive", text));
            wait
        }
        policy => Next::Start { at, replace: policy == Some("Replace") },
    }
}

/// The name depends only on the scheduled time, so that no run starts twice.
fn job_name(cron_job: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", cron_job.metadata.name.as_deref().unwrap_or_default(), at.as_second().div_euclid(60))
}

/// The job of the run at `at`.
pub(super) fn job(cron_job: &CronJob, at: Timestamp) -> Job {
    let spec = &cron_job.spec;
    let template = spec.job_template.metadata.clone().unwrap_or_default();
    let zone = spec.time_zone.as_deref().and_then(cron::time_zone).unwrap_or(jiff::tz::TimeZone::UTC);
    let time = at.to_zoned(zone);
    let format = if time.offset().seconds() == 0 { "%Y-%m-%dT%H:%M:%SZ" } else { "%Y-%m-%dT%H:%M:%S%:z" };
    let mut annotations = template.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED_AT.to_owned(), time.strftime(format).to_string());
    let metadata = ObjectMeta {
        name: Some(job_name(cron_job, at)),
        namespace: cron_job.metadata.namespace.clone(),
        labels: template.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![controller_reference(cron_job)]),
        ..ObjectMeta::default()
    };
    Job { metadata, spec: spec.job_template.spec.clone(), status: None }
}

/// Records in `status` that `job` was started for `at`.
pub(super) fn started(status: &mut CronJobStatus, job: ObjectReference, at: Timestamp) {
    status.active.get_or_insert_default().push(job);
    status.last_schedule_time = Some(Time(at));
}

#[cfg(test)]
mod tests;
