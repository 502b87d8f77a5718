//! Deletes Jobs `ttlSecondsAfterFinished` after they finish.
//!
//! Invariant: the expiry is confirmed by a read from the API, not the cache, because the TTL may have been extended.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::Api;
use kube::api::DeleteParams;
use pintle_client::{Key, SharedReflector};

use crate::job::{end_of, until};
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, pods};

pub struct EndedJobs {
    jobs: SharedReflector<Job>,
}

impl EndedJobs {
    pub fn new(context: &Context) -> Self {
        Self { jobs: context.reflectors.of() }
    }
}

/// The remaining TTL of `job`, or `None` if it has no running TTL.
fn left(job: &Job, now: Timestamp) -> Option<Duration> {
    let seconds =
        job.spec.as_ref()?.ttl_seconds_after_finished.filter(|_| job.metadata.deletion_timestamp.is_none())?;
    let ended = end_of(job)?.last_transition_time.as_ref()?.0;
    Some(until(ended, i64::from(seconds), now))
}

impl Controller for EndedJobs {
    const NAME: &'static str = "ttl-after-finished-controller";

    fn watch(&self, intake: &Intake) {
        let sink = intake.clone();
        self.jobs.on_event(move |event| {
            if !event.is_deleted() && left(event.object(), pods::now()).is_some() {
                sink.add(Key::of(&event.object().metadata));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.jobs.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let wait = |job: &Job| left(job, pods::now()).filter(|left| !left.is_zero());
        let Some(cached) = self.jobs.get(key).filter(|job| left(job, pods::now()).is_some()) else {
            return Ok(Outcome::Done);
        };
        if let Some(left) = wait(&cached) {
            return Ok(Outcome::After(left));
        }
        let stored: Api<Job> = Api::namespaced(lead.client.clone(), &key.namespace);
        let fresh = stored.get_opt(&key.name).await.map_err(api("read a finished job"))?;
        let Some(fresh) = fresh.filter(|job| left(job, pods::now()).is_some()) else { return Ok(Outcome::Done) };
        if let Some(left) = wait(&fresh) {
            return Ok(Outcome::After(left));
        }
        let deleted = delete_same(&stored, &fresh.metadata, DeleteParams::foreground()).await;
        deleted.map(|_| Outcome::Done).map_err(api("delete an expired job"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[track_caller]
    fn check(spec: Value, condition: &str, deleted: Option<&str>, want: Option<u64>) {
        let condition = json!({"type": condition, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let job =
            json!({"metadata": {"deletionTimestamp": deleted}, "spec": spec, "status": {"conditions": [condition]}});
        let job: Job = serde_json::from_value(job).expect("job");
        let now = "2026-01-01T00:01:00Z".parse().expect("time");
        assert_eq!(left(&job, now).map(|left| left.as_secs()), want);
    }

    #[test]
    fn only_finished_jobs_with_ttl_are_deleted() {
        let ttl = |seconds: i32| json!({"template": {}, "ttlSecondsAfterFinished": seconds});
        check(ttl(100), "Complete", None, Some(40));
        check(ttl(60), "Failed", None, Some(0));
        check(ttl(0), "Failed", None, Some(0));
        check(ttl(0), "Suspended", None, None);
        check(ttl(0), "Complete", Some("2026-01-01T00:00:00Z"), None);
        check(json!({"template": {}}), "Complete", None, None);
    }
}
