//! PVC, PV and VolumeAttributesClass protection: removes the finalizer of a deleted object once it is unused.
//!
//! Admission adds the finalizer; objects that were stored without one get it here. [`plan`] decides what is in use.
//!
//! Invariants: the finalizer is removed only from the version that was evaluated. Before that, a PVC's pods are listed
//! from the API, because the cache may not have a pod that was just created.

pub mod plan;
mod unused;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use kube::Api;
use kube::api::ListParams;
use kube::core::NamespaceResourceScope;
use pintle_client::json::Lenient;
use pintle_client::reflector::Reflected;
use pintle_client::{Key, SharedReflector};
use pintle_rules::pod_view::PodView;

use self::plan::Need;
pub(crate) use self::unused::UnusedClaims;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, add_finalizer, api, remove_finalizer,
};

/// Protects PVCs that pods use.
pub struct Claims {
    claims: SharedReflector<PersistentVolumeClaim>,
    pods: SharedReflector<PodView>,
}

impl Claims {
    pub fn new(context: &Context) -> Self {
        Self { claims: context.reflectors.of(), pods: context.reflectors.of() }
    }
}

impl Controller for Claims {
    const NAME: &'static str = "persistentvolumeclaim-protection";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.claims);
        intake.mapped(&self.pods, |pod| pod.claims().into_keys().collect::<Vec<_>>());
    }

    fn all(&self) -> Vec<Key> {
        self.claims.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(claim) = self.claims.get(key) else { return Ok(Outcome::Done) };
        match plan::need(&claim.metadata, plan::CLAIM) {
            Need::Nothing => return Ok(Outcome::Done),
            Need::Finalizer => {
                return add_finalizer(namespaced(lead, key), &*claim, plan::CLAIM).await.map(|()| Outcome::Done);
            }
            Need::Release => (),
        }
        if self.pods.in_namespace(&key.namespace).iter().any(|pod| protects(pod, &claim, key)) {
            return Ok(Outcome::Done);
        }
        let pods: Api<Lenient<PodView>> = namespaced(lead, key);
        let pods = pods.list(&ListParams::default()).await.map_err(api("list the pods of a claim"))?;
        if pods.items.iter().any(|Lenient(pod)| protects(pod, &claim, key)) {
            return Ok(Outcome::After(plan::AGAIN));
        }
        remove_finalizer(namespaced(lead, key), &*claim, plan::CLAIM).await.map(|()| Outcome::Done)
    }
}

fn protects(pod: &PodView, claim: &PersistentVolumeClaim, key: &Key) -> bool {
    plan::holds_claim(pod, key) && may_mount(pod, claim, key)
}

/// A pod never mounts another's PVC that merely has the name of its ephemeral volume.
fn may_mount(pod: &PodView, claim: &PersistentVolumeClaim, key: &Key) -> bool {
    let volumes = pod.volumes().iter();
    let is_named = volumes
        .filter_map(|volume| volume.persistent_volume_claim.as_ref())
        .any(|source| source.claim_name == key.name);
    is_named || pod.controls(&claim.metadata)
}

fn namespaced<K: Reflected + kube::Resource<Scope = NamespaceResourceScope>>(lead: &Lead, key: &Key) -> Api<K> {
    Api::namespaced(lead.client.clone(), &key.namespace)
}

/// Protects PVs that are bound to a PVC.
pub struct Volumes {
    volumes: SharedReflector<PersistentVolume>,
}

impl Volumes {
    pub fn new(context: &Context) -> Self {
        Self { volumes: context.reflectors.of() }
    }
}

impl Controller for Volumes {
    const NAME: &'static str = "persistentvolume-protection";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.volumes);
    }

    fn all(&self) -> Vec<Key> {
        self.volumes.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(volume) = self.volumes.get(key) else { return Ok(Outcome::Done) };
        let stored = Api::all(lead.client.clone());
        match plan::need(&volume.metadata, plan::VOLUME) {
            Need::Finalizer => add_finalizer(stored, &*volume, plan::VOLUME).await?,
            Need::Release if !plan::is_bound(&volume) => remove_finalizer(stored, &*volume, plan::VOLUME).await?,
            Need::Release | Need::Nothing => (),
        }
        Ok(Outcome::Done)
    }
}

/// Protects VolumeAttributesClasses that a PVC or PV has or is changing to.
pub struct Classes {
    classes: SharedReflector<VolumeAttributesClass>,
    claims: SharedReflector<PersistentVolumeClaim>,
    volumes: SharedReflector<PersistentVolume>,
}

impl Classes {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self { classes: reflectors.of(), claims: reflectors.of(), volumes: reflectors.of() }
    }
}

impl Controller for Classes {
    const NAME: &'static str = "volumeattributesclass-protection";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.classes);
        intake.mapped(&self.claims, |claim| plan::classes_of_claim(claim).map(Key::cluster).collect::<Vec<_>>());
        intake.mapped(&self.volumes, |volume| plan::class_of_volume(volume).map(Key::cluster));
    }

    fn all(&self) -> Vec<Key> {
        self.classes.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(class) = self.classes.get(key) else { return Ok(Outcome::Done) };
        let name = key.name.as_str();
        let is_used = || {
            self.claims.list().iter().any(|claim| plan::classes_of_claim(claim).any(|used| used == name))
                || self.volumes.list().iter().any(|volume| plan::class_of_volume(volume) == Some(name))
        };
        let stored = Api::all(lead.client.clone());
        match plan::need(&class.metadata, plan::CLASS) {
            Need::Finalizer => add_finalizer(stored, &*class, plan::CLASS).await?,
            Need::Release if !is_used() => remove_finalizer(stored, &*class, plan::CLASS).await?,
            Need::Release | Need::Nothing => (),
        }
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi};

    #[tokio::test]
    async fn undecodable_pod_protects_only_its_own_pvc() {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "used"}});
        let pod = json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": {"nodeName": "n", "volumes": [volume]},
            "status": {"startTime": "-001-12-31T23:00:00Z"}});
        let api = FakeApi::new(move |_, _| (200, json!({"items": [pod]})));
        let controller = Claims::new(&fake_api::context());

        for name in ["used", "unused"] {
            let claim = json!({"metadata": {"namespace": "ns", "name": name, "finalizers": [plan::CLAIM],
                "deletionTimestamp": "2026-01-01T00:00:00Z"}});
            controller.claims.apply(serde_json::from_value(claim).expect("a PVC"));
            controller.reconcile(&Key::new("ns", name), &api.lead).await.expect("reconciled");
        }
        assert_eq!(api.take_writes(), ["PATCH /api/v1/namespaces/ns/persistentvolumeclaims/unused"]);
    }

    #[tokio::test]
    async fn pvc_stays_unused_for_terminated_pods_and_ephemeral_volumes_of_its_name() {
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-v"}});
        let ephemeral = json!({"name": "v", "ephemeral": {}});
        let cases = [(&named, None, 1), (&named, Some("2026-01-01T00:00:00Z"), 0), (&ephemeral, None, 0)];
        for (volume, deleted, writes) in cases {
            let context = fake_api::context();
            let controller = UnusedClaims::new(&context);
            let claim = json!({"metadata": {"namespace": "ns", "name": "p-v"},
                "status": {"phase": "Bound", "conditions": [{"type": "Unused", "status": "True"}]}});
            context.reflectors.of::<PersistentVolumeClaim>().apply(serde_json::from_value(claim).expect("a PVC"));
            let pod = json!({"metadata": {"namespace": "ns", "name": "p", "deletionTimestamp": deleted},
                "spec": {"volumes": [volume]}});
            context.reflectors.of::<PodView>().apply(serde_json::from_value(pod).expect("a pod"));

            let api = FakeApi::new(|_, _| fake_api::ok());
            controller.reconcile(&Key::new("ns", "p-v"), &api.lead).await.expect("reconciled");
            assert_eq!(api.take_writes().len(), writes, "{volume} {deleted:?}");
        }
    }
}
