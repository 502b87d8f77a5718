//! Executes a DaemonSet's plan: creates and deletes pods, writes the status, and cleans up revisions.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetStatus};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::Key;
use pintle_client::object::{controller_reference, reference};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use super::plan::{self, Step};
use super::{DaemonSets, fit, hash_of, pod_hash};
use crate::history;
use crate::runtime::{Failure, Lead, ReconcileError, api, is_not_found, pods, update_status};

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
    fn record_replacement(&self, set: &DaemonSet, pod: &PodView, node: &str) {
        let (name, namespace) = (pod.metadata.name.as_deref(), pod.metadata.namespace.as_deref());
        let about = format!("{}/{} on node {node}", namespace.unwrap_or_default(), name.unwrap_or_default());
        if pod.phase() == "Failed" {
            let message = format!("Found failed daemon pod {about}, will try to kill it");
            self.pods.recorder.warning(reference(set), "FailedDaemonPod", message);
        } else {
            let message = format!("Found succeeded daemon pod {about}, will try to delete it");
            self.pods.recorder.normal(reference(set), "SucceededDaemonPod", message);
        }
    }

    /// Deduplicates the revisions that hold the `present` template, because updated pods are recognized by its hash.
    ///
    /// Returns false if pods were relabelled: they look outdated until the cache shows that, which requeues the set.
    pub(super) async fn merge_doubles(
        &self,
        key: &Key,
        present: &ControllerRevision,
        others: &mut Vec<Arc<ControllerRevision>>,
        own: &[Arc<PodView>],
        lead: &Lead,
    ) -> Result<bool, ReconcileError> {
        let doubles: Vec<_> = others.extract_if(.., |other| other.data == present.data).collect();
        let hash = hash_of(present);
        let mut is_merged = true;
        for double in doubles {
            let former = hash_of(&double);
            let stored: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
            for pod in own.iter().filter(|pod| former != hash && pod_hash(pod) == Some(&former)) {
                is_merged = false;
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                let patch = json!({"metadata": {"uid": pod.metadata.uid, "labels": {plan::HASH: hash}}});
                match stored.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                    Err(error) if !is_not_found(&error) => return Err(api(format!("relabel {name}"))(error)),
                    _ => (),
                }
            }
            if is_merged {
                history::delete(&double, lead).await?;
            }
        }
        Ok(is_merged)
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
        match update_status(&sets, set, &changed).await {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake_api::{self, FakeApi};

    #[tokio::test]
    async fn duplicate_revision_stays_until_the_cache_shows_its_pods_relabelled() {
        let object = |name: &str, hash: &str| {
            let metadata = json!({"name": name, "namespace": "ns", "uid": name, "labels": {(plan::HASH): hash}});
            json!({"metadata": metadata, "revision": 1})
        };
        let response = object("x", "new");
        let server = FakeApi::new(move |_, _| (200, response.clone()));
        let controller = DaemonSets::new(&fake_api::context());
        let present: ControllerRevision = serde_json::from_value(object("present", "new")).expect("revision");
        let double: ControllerRevision = serde_json::from_value(object("double", "old")).expect("revision");
        let key = Key::new("ns", "d");

        for (hash, write) in [
            ("old", "PATCH /api/v1/namespaces/ns/pods/p"),
            ("new", "DELETE /apis/apps/v1/namespaces/ns/controllerrevisions/double"),
        ] {
            let own: [Arc<PodView>; 1] = [Arc::new(serde_json::from_value(object("p", hash)).expect("pod"))];
            let mut others = vec![Arc::new(double.clone())];
            let is_merged = controller.merge_doubles(&key, &present, &mut others, &own, &server.lead).await;
            assert_eq!(is_merged.expect("written"), hash == "new");
            assert_eq!(server.take_writes(), [write]);
        }
    }
}
