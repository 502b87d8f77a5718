//! Creates the PVCs of generic ephemeral volumes, which have a template instead of a claim name. They are deleted with
//! their pod.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::PostParams;
use pintle_base::error::Chain;
use pintle_client::object::controller_reference;
use pintle_client::{Key, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;

use super::plan::PendingEvent;
use super::record;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_already_exists, is_terminating,
};

pub struct EphemeralClaims {
    pods: SharedReflector<PodView>,
    claims: SharedReflector<PersistentVolumeClaim>,
    recorder: Recorder,
}

impl EphemeralClaims {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self { pods: reflectors.of(), claims: reflectors.of(), recorder: context.recorder("ephemeral_volume") }
    }

    async fn make(&self, pod: &PodView, volume: &Volume, lead: &Lead) -> Result<(), ReconcileError> {
        let Some(claim) = claim(pod, volume) else { return Ok(()) };
        let key = Key::of(&claim.metadata);
        let stored: Api<PersistentVolumeClaim> = Api::namespaced(lead.client.clone(), &key.namespace);
        let known = match self.claims.get(&key) {
            Some(known) => (*known).clone(),
            None => match stored.create(&PostParams::default(), &claim).await {
                Ok(_) => return Ok(()),
                Err(error) if is_already_exists(&error) => {
                    // NotFound is retried too, because the deletion of another's PVC does not enqueue this pod.
                    stored.get(&key.name).await.map_err(api(format!("read claim {key}")))?
                }
                Err(error) if is_terminating(&error) => return Ok(()),
                Err(error) => return Err(api(format!("create claim {key}"))(error)),
            },
        };
        if !pod.controls(&known.metadata) {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let text = format!("PVC {key} was not created for pod {}/{name} (pod is not owner)", key.namespace);
            return Err(ReconcileError::Invalid(text));
        }
        Ok(())
    }
}

/// The PVC for a volume of `pod`, if the volume has a template.
fn claim(pod: &PodView, volume: &Volume) -> Option<PersistentVolumeClaim> {
    let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
    let meta = template.metadata.clone().unwrap_or_default();
    let metadata = ObjectMeta {
        name: pod.claim_of(volume),
        namespace: pod.metadata.namespace.clone(),
        labels: meta.labels,
        annotations: meta.annotations,
        owner_references: Some(vec![controller_reference(pod)]),
        ..ObjectMeta::default()
    };
    Some(PersistentVolumeClaim { metadata, spec: Some(template.spec.clone()), status: None })
}

fn templates(pod: &PodView) -> impl Iterator<Item = &Volume> {
    pod.volumes().iter().filter(|volume| volume.ephemeral.is_some())
}

impl Controller for EphemeralClaims {
    const NAME: &'static str = "ephemeral-volume-controller";
    /// No event signals that a quota has capacity again, or that another PVC has freed the name.
    const RETRY_LONGEST: Duration = crate::limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        let keys = |pod: &PodView| templates(pod).next().map(|_| Key::of(&pod.metadata));
        intake.mapped(&self.pods, keys);
        // A PVC that is deleted by hand is created again.
        intake.mapped(&self.claims, |claim| {
            let pod = pintle_client::object::controller_of(&claim.metadata).filter(|owner| owner.kind == "Pod");
            pod.map(|pod| Key::new(claim.metadata.namespace.clone().unwrap_or_default(), &pod.name))
        });
    }

    fn all(&self) -> Vec<Key> {
        let pods = self.pods.list();
        pods.iter().filter(|pod| templates(pod).next().is_some()).map(|pod| Key::of(&pod.metadata)).collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let pod = self.pods.get(key).filter(|pod| pod.metadata.deletion_timestamp.is_none());
        let Some(pod) = pod else { return Ok(Outcome::Done) };
        for volume in templates(&pod) {
            self.make(&pod, volume, lead).await.inspect_err(|error| {
                let text = format!("ephemeral volume {}: {}", volume.name, Chain(error));
                record(&self.recorder, &*pod, PendingEvent::warning("FailedBinding", text));
            })?;
        }
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, failure, not_found};
    use serde_json::json;

    #[test]
    fn pod_owns_its_ephemeral_pvc() {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let volumes = json!([{"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}}, {"name": "other", "emptyDir": {}}]);
        let pod = json!({"metadata": {"namespace": "a", "name": "p", "uid": "u"}, "spec": {"containers": [], "volumes": volumes}});
        let pod: PodView = serde_json::from_value(pod).expect("a pod");
        let made: Vec<_> = templates(&pod).filter_map(|volume| claim(&pod, volume)).collect();
        assert_eq!(made.len(), 1);
        assert_eq!(Key::of(&made[0].metadata), Key::new("a", "p-scratch"));
        assert!(pod.controls(&made[0].metadata) && made[0].metadata.labels.is_some());
        let other: PodView = serde_json::from_value(json!({"metadata": {"uid": "other"}})).expect("a pod");
        assert!(!other.controls(&made[0].metadata));
    }

    #[tokio::test]
    async fn creation_is_retried_if_the_pvc_that_had_the_name_is_gone() {
        let controller = EphemeralClaims::new(&fake_api::context());
        let volume = json!({"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}});
        let pod = json!({"metadata": {"namespace": "a", "name": "p", "uid": "u"}, "spec": {"volumes": [volume]}});
        controller.pods.apply(serde_json::from_value(pod).expect("a pod"));
        let api = FakeApi::new(|request, _| {
            let is_create = request.starts_with("POST ");
            if is_create { failure(409, "AlreadyExists") } else { not_found("p-v") }
        });

        assert!(controller.reconcile(&Key::new("a", "p"), &api.lead).await.is_err());
    }
}
