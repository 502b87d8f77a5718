//! Executes a DaemonSet's plan: creates and deletes pods, writes the status, and cleans up revisions.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetStatus};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use pintle_client::Key;
use pintle_client::object::{controller_reference, reference};
use serde_json::json;

use super::plan::{self, Step};
use super::{DaemonSets, fit, hash_of, pod_hash};
use crate::history;
use crate::runtime::{Failure, Lead, ReconcileError, api, is_not_found, pods};

impl DaemonSets {
    pub(super) async fn execute(
        &self,
        key: &Key,
        set: &DaemonSet,
        step: &Step,
        hash: &str,
        lead: &Lead,
    ) -> Result<(), Failure> {
        for (pod, node) in &step.ended {
            self.record_replacement(set, pod, node);
        }
        let pods = step.create.iter().map(|node| new_pod(set, node, hash));
        let created = self.pods.create(key, set, pods, lead).await;
        let deleted = self.pods.delete(key, set, &step.delete, lead).await;
        created.and(deleted)
    }

    /// Records upstream's Event for a finished daemon pod that is replaced.
    fn record_replacement(&self, set: &DaemonSet, pod: &Pod, node: &str) {
        let (name, namespace) = (pod.metadata.name.as_deref(), pod.metadata.namespace.as_deref());
        let about = format!("{}/{} on node {node}", namespace.unwrap_or_default(), name.unwrap_or_default());
        if pods::phase(pod) == "Failed" {
            let message = format!("Found failed daemon pod {about}, will try to kill it");
            self.pods.recorder.warning(reference(set), "FailedDaemonPod", message);
        } else {
            let message = format!("Found succeeded daemon pod {about}, will try to delete it");
            self.pods.recorder.normal(reference(set), "SucceededDaemonPod", message);
        }
    }

    /// Deduplicates the revisions that hold the `present` template, because updated pods are recognized by its hash.
    pub(super) async fn merge_doubles(
        &self,
        key: &Key,
        present: &ControllerRevision,
        others: &mut Vec<Arc<ControllerRevision>>,
        own: &[Arc<Pod>],
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let doubles: Vec<_> = others.extract_if(.., |other| other.data == present.data).collect();
        let hash = hash_of(present);
        for double in doubles {
            let former = hash_of(&double);
            let stored: Api<Pod> = Api::namespaced(lead.client.clone(), &key.namespace);
            for pod in own.iter().filter(|pod| pod_hash(pod) == Some(&former)) {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                let patch = json!({"metadata": {"uid": pod.metadata.uid, "labels": {plan::HASH: hash}}});
                match stored.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                    Err(error) if !is_not_found(&error) => return Err(api(format!("relabel {name}"))(error)),
                    _ => (),
                }
            }
            history::delete(&double, lead).await?;
        }
        Ok(())
    }

    /// Writes the status if it differs.
    pub(super) async fn publish(
        &self,
        key: &Key,
        set: &DaemonSet,
        new: DaemonSetStatus,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        if plan::is_same(set.status.as_ref(), &new) {
            return Ok(());
        }
        let sets: Api<DaemonSet> = Api::namespaced(lead.client.clone(), &key.namespace);
        let changed = DaemonSet { status: Some(new), ..set.clone() };
        match sets.replace_status(&key.name, &PostParams::default(), &changed).await {
            Err(error) if !is_not_found(&error) => Err(api("write the status")(error)),
            _ => Ok(()),
        }
    }
}

/// A pod of the revision with `hash`, for the node called `node`.
fn new_pod(set: &DaemonSet, node: &str, hash: &str) -> Pod {
    let template = set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
    let mut pod = pods::from_template(&template, controller_reference(set));
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(plan::HASH.to_owned(), hash.to_owned());
    if let Some(generation) = plan::generation(set) {
        labels.insert(plan::GENERATION.to_owned(), generation);
    }
    fit::tie(&mut pod, node);
    pod
}
