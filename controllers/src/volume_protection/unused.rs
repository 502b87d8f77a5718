//! Maintains the `Unused` condition of bound PVCs. Its `lastTransitionTime` tells since when no pod has used one.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::object::time_now;
use pintle_client::reflector::Index;
use pintle_client::{Key, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found, pods};

pub(crate) struct UnusedClaims {
    claims: SharedReflector<PersistentVolumeClaim>,
    pods: SharedReflector<PodView>,
    /// The pods that have not terminated, by the keys of their PVCs.
    users: Index<PodView>,
}

impl UnusedClaims {
    pub(crate) fn new(context: &Context) -> Self {
        let all: SharedReflector<PodView> = context.reflectors.of();
        let users = Index::new(&all, |pod| {
            let is_terminated = pods::is_terminated(pod);
            pod.claims().into_keys().filter(move |_| !is_terminated).map(|claim| claim.to_string())
        });
        Self { claims: context.reflectors.of(), pods: all, users }
    }
}

impl Controller for UnusedClaims {
    const NAME: &'static str = "persistentvolumeclaim-usage";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.claims);
        intake.mapped(&self.pods, |pod| pod.claims().into_keys());
    }

    fn all(&self) -> Vec<Key> {
        self.claims.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(claim) = self.claims.get(key) else { return Ok(Outcome::Done) };
        let bound = claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"));
        let Some(known) = bound.filter(|_| claim.metadata.deletion_timestamp.is_none()) else {
            return Ok(Outcome::Done);
        };
        let is_used = self.users.get(&key.to_string()).iter().any(|pod| super::may_mount(pod, &claim, key));
        let (status, reason, message) = if is_used {
            ("False", "PodUsingPVC", "A pod is currently referencing this PVC")
        } else {
            ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC")
        };
        if known.conditions.iter().flatten().any(|condition| condition.type_ == "Unused" && condition.status == status)
        {
            return Ok(Outcome::Done);
        }
        let condition = json!({"type": "Unused", "status": status, "reason": reason, "message": message, "lastTransitionTime": time_now()});
        let metadata = json!({"resourceVersion": claim.metadata.resource_version});
        let patch = Patch::Strategic(json!({"metadata": metadata, "status": {"conditions": [condition]}}));
        let stored: Api<PersistentVolumeClaim> = super::namespaced(lead, key);
        match stored.patch_status(&key.name, &PatchParams::default(), &patch).await {
            Err(error) if !is_not_found(&error) => Err(api("write the Unused condition of a PVC")(error)),
            _ => Ok(Outcome::Done),
        }
    }
}
