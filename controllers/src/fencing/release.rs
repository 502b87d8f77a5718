//! Releases the names and disks of a fenced node's protected pods, and tells the other pods why they stay.
//!
//! Pods are read from the API, because the cached ones lack their mounts.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use pintle_client::json::Lenient;
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, Recorder, SharedReflector};
use pintle_rules::claims::{claims_of, volume_name};
use pintle_rules::fencing::{Exemption, exemption};
use pintle_rules::pod_view::PodView;
use serde_json::{Value, json};

use crate::limits;
use crate::runtime::{Context, Lead, ReconcileError, api, delete_same, is_conflict, is_not_found};
use crate::volume_attachments::disk;

/// The condition of a pod that stays on a fenced node. `pintle why` shows its message.
const MOVABLE: &str = "pintle.io/Movable";

pub(super) struct Releaser {
    claims: SharedReflector<PersistentVolumeClaim>,
    volumes: SharedReflector<PersistentVolume>,
    recorder: Recorder,
}

impl Releaser {
    pub fn new(context: &Context, recorder: Recorder) -> Self {
        Self { claims: context.reflectors.of(), volumes: context.reflectors.of(), recorder }
    }

    /// The UIDs of the node's pods that are worth releasing. Its record decides which of them may be.
    pub async fn movable(&self, node: &str, lead: &Lead) -> Result<Vec<String>, ReconcileError> {
        let mut pods = pods_on(node, lead).await?;
        // A finished Job keeps its pods. A StatefulSet deletes a finished one, and then waits for the name.
        pods.retain(|pod| !is_finished(pod) || pod.metadata.deletion_timestamp.is_some());
        Ok(pods.iter().filter(|pod| self.exemption(pod).is_none()).filter_map(|pod| pod.uid()).collect())
    }

    /// Succeeds when none of the pods with these UIDs is left, other than for its finalizers.
    pub async fn release(&self, node: &str, uids: &BTreeSet<String>, lead: &Lead) -> Result<(), ReconcileError> {
        let is_released = |pod: &Pod| pod.metadata.uid.as_ref().is_some_and(|uid| uids.contains(uid));
        let (mut released, others): (Vec<Pod>, Vec<Pod>) =
            pods_on(node, lead).await?.into_iter().partition(is_released);

        // Disks come first, because only the pods lead to them.
        let mut result = self.release_disks(node, &released, &others, lead).await;
        if result.is_err() {
            released.retain(|pod| self.disks_of(pod).is_empty());
        }
        for batch in released.chunks(limits::FENCING_DELETIONS) {
            let deletions: Vec<_> = batch.iter().map(|pod| self.delete(pod, node, lead)).collect();
            for deleted in join_all(deletions).await {
                result = result.and(deleted);
            }
        }
        result
    }

    /// Reports the disks as unmounted, so that the attach/detach controller detaches them when their pods are gone.
    async fn release_disks(
        &self,
        name: &str,
        released: &[Pod],
        others: &[Pod],
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let mut disks: BTreeSet<String> = released.iter().flat_map(|pod| self.disks_of(pod)).collect();
        for disk in others.iter().filter(|pod| !is_finished(pod)).flat_map(|pod| self.disks_of(pod)) {
            disks.remove(&disk);
        }
        if disks.is_empty() {
            return Ok(());
        }

        let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
        let Some(Lenient(node)) = nodes.get_opt(name).await.map_err(api("read a fenced node"))? else { return Ok(()) };
        let mut in_use = node.status.and_then(|status| status.volumes_in_use).unwrap_or_default();
        in_use.retain(|disk| !disks.contains(disk));

        let metadata = json!({"resourceVersion": node.metadata.resource_version});
        let patch = Patch::Merge(json!({"metadata": metadata, "status": {"volumesInUse": in_use}}));
        let written = nodes.patch_status(name, &PatchParams::default(), &patch).await;
        written.map(drop).map_err(api("release the volumes of a fenced node"))
    }

    async fn delete(&self, pod: &Pod, node: &str, lead: &Lead) -> Result<(), ReconcileError> {
        let message = format!("Node {node} is fenced, and no longer runs the pod");
        // A Job keeps its finalizer until the pod has finished.
        if !is_finished(pod) {
            let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByFencing",
                "message": message, "lastTransitionTime": time_now()});
            patch_status(pod, json!({"phase": "Failed", "conditions": [condition]}), lead).await?;
        }

        let at_once = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
        let deleted = delete_same(&api_of(pod, lead), &pod.metadata, at_once).await;
        deleted.map_err(api(format!("delete pod {} of a fenced node", Key::of(&pod.metadata))))?;
        self.recorder.warning(reference(pod), "Fenced", message);
        Ok(())
    }

    /// Gives each pod that is left on the fenced node a condition with the reason.
    pub async fn explain_remaining(&self, node: &str, lead: &Lead) -> Result<(), ReconcileError> {
        let mut result = Ok(());
        for pod in pods_on(node, lead).await? {
            let message = match self.exemption(&pod) {
                Some(exemption) => exemption.to_string(),
                None => "it was not protected when the node was fenced".to_owned(),
            };
            let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
            let is_explained =
                conditions.iter().any(|one| one.type_ == MOVABLE && one.message.as_ref() == Some(&message));
            if is_explained || is_finished(&pod) {
                continue;
            }

            let condition = json!({"type": MOVABLE, "status": "False", "reason": "ExemptFromFencing",
                "message": message, "lastTransitionTime": time_now()});
            result = result.and(patch_status(&pod, json!({"conditions": [condition]}), lead).await);
        }
        result
    }

    fn exemption(&self, pod: &Pod) -> Option<Exemption> {
        let volumes = self.volumes_of(pod);
        exemption(pod, &volumes.iter().map(Arc::as_ref).collect::<Vec<_>>())
    }

    fn disks_of(&self, pod: &Pod) -> Vec<String> {
        self.volumes_of(pod).iter().filter_map(|volume| disk::of_persistent(volume)).collect()
    }

    fn volumes_of(&self, pod: &Pod) -> Vec<Arc<PersistentVolume>> {
        let claims = claims_of(pod).into_keys().filter_map(|key| self.claims.get(&key));
        claims.filter_map(|claim| self.volumes.get(&Key::cluster(volume_name(&claim)?))).collect()
    }
}

async fn pods_on(node: &str, lead: &Lead) -> Result<Vec<Pod>, ReconcileError> {
    let pods: Api<Lenient<Pod>> = Api::all(lead.client.clone());
    let bound = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let list = pods.list(&bound).await.map_err(api("list the pods of a node"))?;
    Ok(list.items.into_iter().map(|Lenient(pod)| pod).collect())
}

async fn patch_status(pod: &Pod, status: Value, lead: &Lead) -> Result<(), ReconcileError> {
    let patch = Patch::Strategic(json!({"metadata": {"uid": pod.metadata.uid}, "status": status}));
    match api_of(pod, lead).patch_status(&pod.name_any(), &PatchParams::default(), &patch).await {
        Err(error) if !is_not_found(&error) && !is_conflict(&error) => {
            Err(api(format!("update pod {} of a fenced node", Key::of(&pod.metadata)))(error))
        }
        _ => Ok(()),
    }
}

/// Fencing reads whole pods, because a view lacks the volumes that tie a pod to its node.
fn is_finished(pod: &Pod) -> bool {
    PodView::from(pod).is_finished()
}

fn api_of(pod: &Pod, lead: &Lead) -> Api<Lenient<Pod>> {
    Api::namespaced(lead.client.clone(), &pod.namespace().unwrap_or_default())
}
