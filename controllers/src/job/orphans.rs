//! Removes the tracking finalizer from pods that no Job will count: those of deleted or finished Jobs, and released
//! ones.
//!
//! Invariant: the pods of other controllers, and of Jobs that are managed elsewhere, are left alone.

use k8s_openapi::api::batch::v1::Job;
use kube::Api;
use pintle_client::object::controller_of;
use pintle_client::{Index, Key, SharedReflector};
use pintle_rules::pod_view::PodView;

use super::facts::{end_of, is_managed_elsewhere, is_tracked, uid};
use super::work;
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, owner_of};

pub struct Orphans {
    jobs: SharedReflector<Job>,
    pods: SharedReflector<PodView>,
    by_job: Index<PodView>,
}

impl Orphans {
    pub fn new(context: &Context) -> Self {
        Self::over(context.reflectors.of(), context.reflectors.of())
    }

    pub(super) fn over(jobs: SharedReflector<Job>, pods: SharedReflector<PodView>) -> Self {
        Self { by_job: Index::by_controller(&pods), jobs, pods }
    }

    /// True if the pod's Job exists, but is not in the cache yet. Another controller may have just created both.
    async fn has_uncached_job(&self, key: &Key, pod: &PodView, lead: &Lead) -> Result<bool, ReconcileError> {
        let Some(owner) = controller_of(&pod.metadata) else { return Ok(false) };
        if owner_of(&self.jobs, pod).is_some_and(|job| end_of(&job).is_some()) {
            return Ok(false);
        }

        let stored: Api<Job> = Api::namespaced(lead.client.clone(), &key.namespace);
        let job = stored.get_metadata_opt(&owner.name).await.map_err(api("look for a pod's job"))?;
        Ok(job.is_some_and(|job| uid(&job.metadata) == owner.uid))
    }
}

/// True if `pod` has the tracking finalizer and no Job will remove it.
fn is_stuck(jobs: &SharedReflector<Job>, pod: &PodView) -> bool {
    if !is_tracked(pod) {
        return false;
    }
    let is_job = controller_of(&pod.metadata).map(|owner| owner.kind == "Job" && owner.api_version == "batch/v1");
    is_job.unwrap_or(true)
        && owner_of(jobs, pod).is_none_or(|job| end_of(&job).is_some() && !is_managed_elsewhere(&job))
}

impl Controller for Orphans {
    const NAME: &'static str = "job-orphans";

    fn watch(&self, intake: &Intake) {
        let (jobs, sink) = (self.jobs.clone(), intake.clone());
        self.pods.on_event(move |event| {
            if !event.is_deleted() && is_stuck(&jobs, event.object()) {
                sink.add(Key::of(&event.object().metadata));
            }
        });
        let (by_job, sink) = (self.by_job.clone(), intake.clone());
        self.jobs.on_event(move |event| {
            if event.is_deleted() || end_of(event.object()).is_some() {
                let held = by_job.get(uid(&event.object().metadata)).into_iter().filter(|pod| is_tracked(pod));
                held.for_each(|pod| sink.add(Key::of(&pod.metadata)));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        let stuck = self.pods.list().into_iter().filter(|pod| is_stuck(&self.jobs, pod));
        stuck.map(|pod| Key::of(&pod.metadata)).collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        if let Some(pod) = self.pods.get(key).filter(|pod| is_stuck(&self.jobs, pod)) {
            if self.has_uncached_job(key, &pod, lead).await? {
                return Ok(Outcome::After(limits::RETRY_AWAITED));
            }
            let stored: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
            // Only patch this version: a Job may be adopting the pod, and then needs the finalizer.
            work::release(&stored, &pod, true).await.map_err(api("remove the finalizer of a pod without job"))?;
        }
        Ok(Outcome::Done)
    }
}
