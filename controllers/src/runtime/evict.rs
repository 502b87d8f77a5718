//! Evicts a pod without regard to its PodDisruptionBudget, as `NoExecute` taints do.

use kube::api::{DeleteParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use pintle_client::object::time_now;
use pintle_rules::pod_view::PodView;
use serde_json::json;

use super::{Lead, ReconcileError, api, delete_same, is_conflict, is_not_found};

/// Deletes the pod after setting its `DisruptionTarget` condition, which tells pod failure policies that this was not
/// the pod's fault.
pub(crate) async fn evict(pod: &PodView, reason: &str, message: &str, lead: &Lead) -> Result<(), ReconcileError> {
    let pods: Api<PodView> = Api::namespaced(lead.client.clone(), &pod.namespace().unwrap_or_default());
    let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": reason, "message": message,
        "lastTransitionTime": time_now(), "observedGeneration": pod.metadata.generation});
    let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}});
    match pods.patch_status(&pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch)).await {
        // Gone, or another pod of the name.
        Err(error) if is_not_found(&error) || is_conflict(&error) => return Ok(()),
        Err(error) => return Err(api("mark a pod that is evicted")(error)),
        Ok(_) => (),
    }
    delete_same(&pods, &pod.metadata, DeleteParams::default()).await.map(drop).map_err(api("evict a pod"))
}
