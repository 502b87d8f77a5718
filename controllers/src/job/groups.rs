//! Reconciles a Job's Workload and PodGroup with the desired state from [`super::gang`], before pods are created or
//! deleted.
//!
//! A group's size is immutable, so a group that is still waiting is replaced under the same name, and its pods stay.
//!
//! Invariants: a pod is created only after the API server has returned its group; the cache is only used to skip work.
//! Objects that the Job does not control are neither used nor deleted.

use std::fmt::Debug;

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::scheduling::v1alpha2::{PodGroup, Workload};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::{Api, Resource, ResourceExt};
use pintle_client::Key;
use pintle_client::object::{controller_of, reference};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Jobs;
use super::facts::uid;
use super::gang::{self, BadAnnotation, DesiredGroup, GANG};
use super::plan::{Observation, Step};
use crate::runtime::{Lead, ReconcileError, api, is_not_found, message};

/// A Workload or a PodGroup.
trait Part: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned {}
impl Part for Workload {}
impl Part for PodGroup {}

/// The job that controls `group`.
pub(super) fn job_of(group: &PodGroup) -> Option<Key> {
    let owner = controller_of(&group.metadata).filter(|owner| owner.kind == "Job")?;
    Some(Key::new(group.metadata.namespace.as_deref()?, &owner.name))
}

impl Jobs {
    /// Returns the group for the pods that `step` creates. After an error no pod may be created.
    pub(super) async fn reconcile_group(
        &self,
        key: &Key,
        job: &Job,
        spec: &JobSpec,
        observed: &Observation,
        step: &Step,
        lead: &Lead,
    ) -> Result<Option<PodGroup>, ReconcileError> {
        let requested = gang::requested_size(job, spec).unwrap_or_else(|BadAnnotation| {
            if matches!(step, Step::Create(_)) {
                let text =
                    format!("Annotation {GANG} is not \"true\", \"false\" or a positive number: pods start one by one");
                self.owned.recorder.warning(reference(job), "InvalidGang", text);
            }
            None
        });
        let Some(desired) = gang::desired(job, spec, observed, requested) else { return Ok(None) };
        let name = gang::group_name(job);
        let acts = matches!(step, Step::Create(_)) || matches!(step, Step::Remove(pods) if !pods.is_empty());
        if !acts && desired.is_met_by(self.groups.get(&Key::new(&key.namespace, &name)).as_deref()) {
            return Ok(None);
        }
        let groups: Api<PodGroup> = Api::namespaced(lead.client.clone(), &key.namespace);
        let group = self.find(&groups, job, &name, |group| desired.is_met_by(Some(group))).await?;
        let (None, DesiredGroup::Size(size)) = (&group, desired) else { return Ok(group) };

        let workloads: Api<Workload> = Api::namespaced(lead.client.clone(), &key.namespace);
        let wanted = gang::workload(job, size);
        let workload = match self.find(&workloads, job, &wanted.name_any(), |found| is_like(found, &wanted)).await? {
            Some(workload) => workload,
            None => self.make(&workloads, job, &wanted).await?,
        };
        self.make(&groups, job, &gang::group(job, &workload, size)).await.map(Some)
    }

    /// Reads the object with this name. If `fits` rejects it, it is deleted, unless it has changed meanwhile: it may
    /// have started.
    async fn find<K: Part>(
        &self,
        stored: &Api<K>,
        job: &Job,
        name: &str,
        fits: impl Fn(&K) -> bool,
    ) -> Result<Option<K>, ReconcileError> {
        let kind = K::kind(&());
        let found = stored.get_opt(name).await.map_err(api(format!("read {kind} {name}")))?;
        let Some(found) = found else { return Ok(None) };
        let meta = found.meta();
        if controller_of(meta).is_none_or(|owner| owner.uid != uid(&job.metadata)) {
            let text = format!("{kind} {name} exists and is not controlled by this job");
            self.owned.recorder.warning(reference(job), "FailedCreate", text.clone());
            return Err(ReconcileError::Invalid(text));
        }
        if meta.deletion_timestamp.is_none() && fits(&found) {
            return Ok(Some(found));
        }
        match stored.delete(name, &if_unchanged(meta)).await {
            Err(error) if !is_not_found(&error) => Err(api(format!("delete {kind} {name}"))(error)),
            _ => Ok(None),
        }
    }

    async fn make<K: Part>(&self, stored: &Api<K>, job: &Job, object: &K) -> Result<K, ReconcileError> {
        let (kind, name) = (K::kind(&()), object.name_any());
        match stored.create(&PostParams::default(), object).await {
            Ok(made) => {
                let text = format!("Created {kind} {name} for Job {}", job.name_any());
                self.owned.recorder.normal(reference(job), &format!("{kind}Created"), text);
                Ok(made)
            }
            Err(error) => {
                let text = format!("Error creating {kind} {name}: {}", message(&error));
                self.owned.recorder.warning(reference(job), "FailedCreate", text);
                Err(api(format!("create {kind} {name}"))(error))
            }
        }
    }
}

/// Only the policies are compared: admission may have added to the rest.
fn is_like(found: &Workload, wanted: &Workload) -> bool {
    let [found, wanted] =
        [found, wanted].map(|one| one.spec.pod_group_templates.first().map(|template| &template.scheduling_policy));
    found == wanted
}

fn if_unchanged(meta: &ObjectMeta) -> DeleteParams {
    let same = Preconditions { uid: meta.uid.clone(), resource_version: meta.resource_version.clone() };
    DeleteParams { preconditions: Some(same), ..DeleteParams::default() }
}
