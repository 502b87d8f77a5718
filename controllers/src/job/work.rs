//! Executes a Job's plan: creates and deletes pods, and removes their finalizers.

use std::collections::HashSet;
use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams};
use pintle_client::Key;
use pintle_client::object::reference;
use pintle_rules::pod_view::PodView;
use serde_json::json;

use super::facts::{TRACKED, is_tracked, uid};
use super::plan::{Observation, Step, number};
use super::status::Counts;
use super::{Jobs, gang, template};
use crate::limits;
use crate::runtime::{Lead, ReconcileError, api, delete_same, is_not_found, is_terminating, message};

/// The result of executing a step.
pub(super) struct Done {
    pub counts: Counts,
    /// False if a pod is left that was to be deleted.
    pub complete: bool,
    pub error: Option<ReconcileError>,
}

/// Removes the tracking finalizer of `pod`; NotFound counts as success. With `unchanged`, the patch has a
/// resourceVersion precondition.
pub(super) async fn release(stored: &Api<PodView>, pod: &PodView, unchanged: bool) -> Result<(), kube::Error> {
    let mut patch = json!({"metadata": {"uid": pod.metadata.uid, "$deleteFromPrimitiveList/finalizers": [TRACKED]}});
    if unchanged {
        patch["metadata"]["resourceVersion"] = json!(pod.metadata.resource_version);
    }
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    match stored.patch(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
        Err(error) if !is_not_found(&error) => Err(error),
        _ => Ok(()),
    }
}

impl Jobs {
    pub(super) async fn execute(
        &self,
        key: &Key,
        job: &Job,
        spec: &JobSpec,
        observed: &Observation,
        step: Step,
        lead: &Lead,
    ) -> Done {
        let counts =
            Counts { active: number(observed.active.iter()), ready: observed.ready, terminating: observed.terminating };
        let (group, trouble) = match self.reconcile_group(key, job, spec, observed, &step, lead).await {
            Ok(group) => (group, None),
            Err(error) => (None, Some(error)),
        };
        let done = match step {
            Step::Create(_) if trouble.is_some() => Done { counts, complete: true, error: None },
            Step::Nothing | Step::Wait(_) => Done { counts, complete: true, error: None },
            Step::Create(indexes) => {
                let (created, error) = self.create(key, job, spec, observed, indexes, group.as_ref(), lead).await;
                Done {
                    counts: Counts { active: counts.active.saturating_add(created), ..counts },
                    complete: true,
                    error,
                }
            }
            Step::Remove(pods) => self.delete(key, job, pods, counts, false, lead).await,
            Step::End(pods) => self.delete(key, job, pods, counts, true, lead).await,
        };
        Done { error: done.error.or(trouble), ..done }
    }

    /// Creates pods in slow-start batches, which double as long as none fails: an exhausted quota costs one rejection,
    /// not hundreds.
    async fn create(
        &self,
        key: &Key,
        job: &Job,
        spec: &JobSpec,
        observed: &Observation,
        indexes: Vec<Option<i32>>,
        group: Option<&PodGroup>,
        lead: &Lead,
    ) -> (i32, Option<ReconcileError>) {
        let (mut created, mut error) = (0i32, None);
        let (mut left, mut batch) = (indexes.as_slice(), limits::SLOW_START);
        while !left.is_empty() && error.is_none() {
            let (now, later) = left.split_at(batch.min(left.len()));
            let results = join_all(now.iter().map(|index| {
                let before = index.and_then(|index| observed.unreplaced.get(&index)).map(|pod| &**pod);
                let mut pod = template::pod(job, spec, *index, before);
                if let Some(group) = group {
                    gang::join(&mut pod, group);
                }
                self.create_one(key, job, pod, lead)
            }));
            for result in results.await {
                match result {
                    Ok(new) => created = created.saturating_add(i32::from(new)),
                    Err(failure) => error = Some(failure),
                }
            }
            (left, batch) = (later, batch.saturating_mul(2));
        }
        (created, error)
    }

    /// False if nothing is created any more, because the namespace is being deleted.
    async fn create_one(&self, key: &Key, job: &Job, pod: Pod, lead: &Lead) -> Result<bool, ReconcileError> {
        match self.owned.send_create(key, &pod, lead).await {
            Ok(created) => {
                let name = created.metadata.name.unwrap_or_default();
                self.owned.recorder.normal(reference(job), "SuccessfulCreate", format!("Created pod: {name}"));
                Ok(true)
            }
            Err(error) if is_terminating(&error) => Ok(false),
            Err(error) => {
                let text = format!("Error creating: {}", message(&error));
                self.owned.recorder.warning(reference(job), "FailedCreate", text);
                Err(api("create a pod")(error))
            }
        }
    }

    /// Deletes `pods`. Those that are to `count` keep the finalizer until the status holds them.
    async fn delete(
        &self,
        key: &Key,
        job: &Job,
        pods: Vec<Arc<PodView>>,
        mut counts: Counts,
        count: bool,
        lead: &Lead,
    ) -> Done {
        let stored: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
        // All of them are expected before the first is sent: none may be chosen again meanwhile.
        pods.iter().for_each(|pod| self.owned.expect_deletion(key, pod));
        let results = join_all(pods.iter().map(|pod| self.delete_one(key, job, &stored, pod, count))).await;
        let (mut complete, mut error) = (true, None);
        for (pod, result) in pods.iter().zip(results) {
            match result {
                Ok(()) => {
                    counts.active -= 1;
                    counts.terminating += 1;
                    counts.ready -= i32::from(pod.is_ready());
                }
                Err(failure) => (complete, error) = (false, Some(failure)),
            }
        }
        Done { counts, complete, error }
    }

    async fn delete_one(
        &self,
        key: &Key,
        job: &Job,
        stored: &Api<PodView>,
        pod: &PodView,
        count: bool,
    ) -> Result<(), ReconcileError> {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let deleted = async {
            if !count {
                self.release_one(key, stored, pod).await?;
            }
            delete_same(stored, &pod.metadata, DeleteParams::default()).await
        };
        match deleted.await {
            Ok(_) => {
                self.await_what_is_not_shown(key, pod);
                self.owned.recorder.normal(reference(job), "SuccessfulDelete", format!("Deleted pod: {name}"));
                Ok(())
            }
            Err(error) => {
                self.owned.forget_deletion(key, pod);
                self.owned.recorder.warning(
                    reference(job),
                    "FailedDelete",
                    format!("Error deleting: {}", message(&error)),
                );
                Err(api(format!("delete pod {name}"))(error))
            }
        }
    }

    /// Removes the finalizers of `pods`. Returns the uids for which that succeeded, and an error if any failed.
    pub(super) async fn release(
        &self,
        key: &Key,
        pods: &[Arc<PodView>],
        lead: &Lead,
    ) -> (HashSet<String>, Option<ReconcileError>) {
        let stored: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
        let results = join_all(pods.iter().map(|pod| self.release_one(key, &stored, pod))).await;
        let (mut free, mut trouble) = (HashSet::new(), None);
        for (pod, result) in pods.iter().zip(results) {
            match result {
                Ok(()) => drop(free.insert(uid(&pod.metadata).to_owned())),
                Err(error) => trouble = Some(api("remove the finalizer of a pod")(error)),
            }
        }
        (free, trouble)
    }

    async fn release_one(&self, key: &Key, stored: &Api<PodView>, pod: &PodView) -> Result<(), kube::Error> {
        if !is_tracked(pod) {
            return Ok(());
        }
        self.releases.deleting(key, uid(&pod.metadata));
        let released = release(stored, pod, false).await;
        match &released {
            Ok(()) => self.await_what_is_not_shown(key, pod),
            Err(_) => self.releases.not_deleted(key, uid(&pod.metadata)),
        }
        released
    }

    /// Drops the expectations for changes that the cache already shows, since no further event will satisfy them.
    fn await_what_is_not_shown(&self, key: &Key, pod: &PodView) {
        let shown = self.owned.all.get(&Key::of(&pod.metadata)).filter(|shown| shown.metadata.uid == pod.metadata.uid);
        if shown.as_ref().is_none_or(|shown| shown.metadata.deletion_timestamp.is_some()) {
            self.owned.forget_deletion(key, pod);
        }
        if shown.is_none_or(|shown| !is_tracked(&shown)) {
            self.releases.not_deleted(key, uid(&pod.metadata));
        }
    }
}
