//! The PV controller: binds PVCs to PVs, triggers provisioning, and reclaims PVs whose PVC is gone.
//!
//! [`plan`] makes the decisions. [`local`] provisions the built-in class; other classes need external provisioners.
//! [`ephemeral`] creates the PVCs of generic ephemeral volumes. [`deleted`] keeps local volumes for a restore.
//!
//! Invariants: the PV names its PVC before the PVC names its PV. Each write carries the resourceVersion that was
//! evaluated. A PV is released only after the API has confirmed that its PVC is gone.

pub(crate) mod deleted;
pub mod ephemeral;
pub mod local;
pub mod plan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_api::quantity::Quantity;
use pintle_client::object::reference;
use pintle_client::reflector::Reflected;
use pintle_client::{Index, Key, Recorder, SharedReflector};
use pintle_rules::claims::{self, BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONER, class_of_claim, class_of_volume};
use pintle_rules::pod_view::PodView;
use serde_json::{Value, json};

use self::plan::{ClaimStep, PendingEvent, Scene, VolumeStep};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, pods};

const COMPONENT: &str = "persistentvolume-controller";
/// Annotation of an expanded PV whose file system has not grown yet.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// Binds each PVC to a PV.
pub struct Claims {
    claims: SharedReflector<PersistentVolumeClaim>,
    volumes: SharedReflector<PersistentVolume>,
    classes: SharedReflector<StorageClass>,
    pods: SharedReflector<PodView>,
    recorder: Recorder,
}

impl Claims {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        let (claims, volumes, classes, pods) = (reflectors.of(), reflectors.of(), reflectors.of(), reflectors.of());
        Self { claims, volumes, classes, pods, recorder: context.recorder(COMPONENT) }
    }

    fn step(&self, claim: &PersistentVolumeClaim) -> ClaimStep {
        let class = self.classes.get(&Key::cluster(class_of_claim(claim)));
        let default = default_class(&self.classes);
        let key = Key::of(&claim.metadata);
        let waiting = self.pods.in_namespace(&key.namespace).into_iter();
        let waiting = waiting.filter(|pod| pod.is_active() && pod.node().is_none() && pod.claims().contains_key(&key));
        let consumers: Vec<String> = waiting.filter_map(|pod| pod.metadata.name.clone()).collect();
        plan::claim(&Scene {
            claim,
            volumes: &self.volumes.list(),
            class: class.as_deref(),
            default_class: default.as_deref(),
            consumers: &consumers,
        })
    }

    fn record_event(&self, claim: &PersistentVolumeClaim, event: PendingEvent) {
        record(&self.recorder, claim, event);
    }
}

fn record<K: kube::Resource<DynamicType = ()>>(recorder: &Recorder, about: &K, event: PendingEvent) {
    match event.is_warning {
        true => recorder.warning(reference(about), event.reason, event.message),
        false => recorder.normal(reference(about), event.reason, event.message),
    }
}

/// The newest class that says it is the default.
fn default_class(classes: &SharedReflector<StorageClass>) -> Option<String> {
    let is_default = |class: &StorageClass| {
        DEFAULT_CLASS.iter().any(|name| claims::annotation(&class.metadata, name) == Some("true"))
    };
    let classes = classes.list().into_iter().filter(|class| is_default(class));
    // Of two classes with the same age, take the first by name, as admission does.
    let newest = classes.rev().max_by_key(|class| class.metadata.creation_timestamp.as_ref().map(|time| time.0));
    newest.and_then(|class| class.metadata.name.clone())
}

/// The uid and resourceVersion that make a patch fail if the object has changed.
fn preconditions(meta: &ObjectMeta) -> Value {
    json!({"uid": meta.uid, "resourceVersion": meta.resource_version})
}

async fn patch<K: Reflected>(
    stored: &Api<K>,
    meta: &ObjectMeta,
    what: &str,
    change: Value,
) -> Result<K, ReconcileError> {
    let name = meta.name.as_deref().unwrap_or_default();
    let patched = stored.patch(name, &PatchParams::default(), &Patch::Merge(change)).await;
    patched.map_err(api(format!("{what} {name}")))
}

async fn patch_status<K: Reflected>(stored: &Api<K>, meta: &ObjectMeta, status: Value) -> Result<(), ReconcileError> {
    let (name, change) =
        (meta.name.as_deref().unwrap_or_default(), json!({"metadata": {"uid": meta.uid}, "status": status}));
    let patched = stored.patch_status(name, &PatchParams::default(), &Patch::Merge(change)).await;
    patched.map(drop).map_err(api(format!("write the status of {name}")))
}

fn claims_in(lead: &Lead, claim: &PersistentVolumeClaim) -> Api<PersistentVolumeClaim> {
    Api::namespaced(lead.client.clone(), claim.metadata.namespace.as_deref().unwrap_or_default())
}

fn phase_of(claim: &PersistentVolumeClaim) -> &str {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

/// Writes the missing parts of a binding: first on the PV, then on the PVC.
async fn bind(lead: &Lead, claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), ReconcileError> {
    let spec = volume.spec.clone().unwrap_or_default();
    let bound_uid = spec.claim_ref.as_ref().and_then(|reference| reference.uid.as_ref());
    let mut written = None;
    if bound_uid.is_none() || bound_uid != claim.metadata.uid.as_ref() {
        let mut metadata = preconditions(&volume.metadata);
        if !claims::is_reserved_for(volume, claim) {
            metadata["annotations"] = json!({BOUND_BY_CONTROLLER: "yes"});
        }
        let change = json!({"metadata": metadata, "spec": {"claimRef": reference(claim)}});
        let volumes: Api<PersistentVolume> = Api::all(lead.client.clone());
        written = Some(patch(&volumes, &volume.metadata, "bind volume", change).await?);
    }
    let volume = written.as_ref().unwrap_or(volume);
    // The phase protects the PV from deletion, so it is set before a pod can use the PVC.
    if !claims::is_bound(claim) && !crate::volume_protection::plan::is_bound(volume) {
        write_phase(volume, "Bound", None, lead).await?;
    }

    let stored = claims_in(lead, claim);
    if !claims::is_bound(claim) {
        let mut metadata = preconditions(&claim.metadata);
        metadata["annotations"] = json!({BIND_COMPLETED: "yes"});
        if claims::volume_name(claim).is_none() {
            metadata["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
        }
        let change = json!({"metadata": metadata, "spec": {"volumeName": volume.metadata.name}});
        patch(&stored, &claim.metadata, "bind claim", change).await?;
    }

    if phase_of(claim) != "Bound" {
        let mut status = json!({"phase": "Bound", "accessModes": spec.access_modes, "capacity": spec.capacity});
        if let Some(size) = claims::annotation(&volume.metadata, PRE_RESIZE_CAPACITY)
            && size.parse::<Quantity>().is_ok()
        {
            status["capacity"]["storage"] = json!(size);
        }
        if phase_of(claim) == "Pending" {
            status["currentVolumeAttributesClassName"] = json!(spec.volume_attributes_class_name);
        }
        patch_status(&stored, &claim.metadata, status).await?;
    } else if claim.status.as_ref().is_some_and(|status| status.access_modes != spec.access_modes) {
        patch_status(&stored, &claim.metadata, json!({"accessModes": spec.access_modes})).await?;
    }
    Ok(())
}

async fn write_phase(
    volume: &PersistentVolume,
    phase: &str,
    message: Option<&str>,
    lead: &Lead,
) -> Result<(), ReconcileError> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let at = pods::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let status = json!({"phase": phase, "message": message, "lastPhaseTransitionTime": at});
    // Provisioners delete a released PV, so the phase must not land on one that was bound again.
    let change = Patch::Merge(json!({"metadata": preconditions(&volume.metadata), "status": status}));

    let stored: Api<PersistentVolume> = Api::all(lead.client.clone());
    let written = stored.patch_status(name, &PatchParams::default(), &change).await;
    written.map(drop).map_err(api(format!("write the status of {name}")))
}

impl Controller for Claims {
    const NAME: &'static str = "persistentvolume-binder";
    /// Two workers could choose the same PV for two PVCs; the second would hit a conflict and start over.
    const WORKERS: usize = 1;
    /// No event signals that admission accepts a write again.
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        intake.every(&self.claims);
        // A PVC can name a PV that does not name it, such as one that was restored after the PVC became Lost.
        let by_volume = Index::new(&self.claims, |claim| claims::volume_name(claim).map(str::to_owned));
        intake.mapped(&self.volumes, move |volume| {
            let naming = by_volume.get(volume.metadata.name.as_deref().unwrap_or_default());
            naming.into_iter().map(|claim| Key::of(&claim.metadata))
        });
        let claims = self.claims.clone();
        intake.mapped(&self.volumes, move |volume| {
            match volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) {
                Some(claim) => {
                    let name = |part: &Option<String>| part.clone().unwrap_or_default();
                    vec![Key::new(name(&claim.namespace), name(&claim.name))]
                }
                None => open(&claims, |claim| class_of_claim(claim) == class_of_volume(volume)),
            }
        });
        let claims = self.claims.clone();
        intake.mapped(&self.classes, move |class| {
            let name = class.metadata.name.as_deref().unwrap_or_default();
            open(&claims, |claim| claims::has_no_class(claim) || class_of_claim(claim) == name)
        });
    }

    fn all(&self) -> Vec<Key> {
        self.claims.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(claim) = self.claims.get(key) else { return Ok(Outcome::Done) };
        let stored = claims_in(lead, &claim);
        let none = |phase| {
            json!({"phase": phase, "accessModes": null, "capacity": null,
            "currentVolumeAttributesClassName": null})
        };
        match self.step(&claim) {
            ClaimStep::Bind(volume) => bind(lead, &claim, &volume).await?,
            ClaimStep::Wait(event) => {
                event.into_iter().for_each(|event| self.record_event(&claim, event));
                if phase_of(&claim) != "Pending" {
                    patch_status(&stored, &claim.metadata, none("Pending")).await?;
                }
                if claims::data_source(&claim).is_some() {
                    return Ok(Outcome::After(limits::EVENT_REFRESH));
                }
            }
            ClaimStep::Lose(event) if phase_of(&claim) != "Lost" => {
                patch_status(&stored, &claim.metadata, none("Lost")).await?;
                self.record_event(&claim, event);
            }
            ClaimStep::Lose(_) => (),
            ClaimStep::Classify(class) => {
                let change = json!({"metadata": preconditions(&claim.metadata), "spec": {"storageClassName": class}});
                patch(&stored, &claim.metadata, "give the default class to claim", change).await?;
            }
            ClaimStep::Provision(provisioner) => {
                if claims::annotation(&claim.metadata, PROVISIONER[0]) != Some(&provisioner) {
                    let mut metadata = preconditions(&claim.metadata);
                    metadata["annotations"] = PROVISIONER.iter().map(|name| (*name, provisioner.as_str())).collect();
                    patch(&stored, &claim.metadata, "name the provisioner of claim", json!({"metadata": metadata}))
                        .await?;
                }
                if provisioner != local::PROVISIONER {
                    let text = format!(
                        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
                    );
                    self.record_event(&claim, PendingEvent::normal("ExternalProvisioning", text));
                }
            }
        }
        Ok(Outcome::Done)
    }
}

/// The keys of the unbound PVCs for which `concerned` holds.
fn open(
    claims: &SharedReflector<PersistentVolumeClaim>,
    concerned: impl Fn(&PersistentVolumeClaim) -> bool,
) -> Vec<Key> {
    let open = claims.list().into_iter().filter(|claim| !claims::is_bound(claim) && concerned(claim));
    open.map(|claim| Key::of(&claim.metadata)).collect()
}

/// Maintains the phase of each PV: Available, Bound, Released or Failed.
pub struct Volumes {
    claims: SharedReflector<PersistentVolumeClaim>,
    volumes: SharedReflector<PersistentVolume>,
    recorder: Recorder,
}

impl Volumes {
    pub fn new(context: &Context) -> Self {
        Self {
            claims: context.reflectors.of(),
            volumes: context.reflectors.of(),
            recorder: context.recorder(COMPONENT),
        }
    }

    /// The PVC that the PV names, if its uid still matches. A cache miss is checked against the API, since the cache
    /// may lag.
    async fn claim_of(
        &self,
        volume: &PersistentVolume,
        lead: &Lead,
    ) -> Result<Option<PersistentVolumeClaim>, ReconcileError> {
        let Some(claim_ref) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return Ok(None) };
        let (namespace, name) =
            (claim_ref.namespace.clone().unwrap_or_default(), claim_ref.name.clone().unwrap_or_default());
        let is_same = |claim: &PersistentVolumeClaim| claim.metadata.uid == claim_ref.uid;
        if let Some(claim) = self.claims.get(&Key::new(&namespace, &name)).filter(|claim| is_same(claim)) {
            return Ok(Some((*claim).clone()));
        }
        read_claim(volume, lead).await
    }
}

/// Reads the PVC that the PV is bound to from the API. Returns `None` if the PV is unbound, or that PVC is gone.
async fn read_claim(volume: &PersistentVolume, lead: &Lead) -> Result<Option<PersistentVolumeClaim>, ReconcileError> {
    let Some(claim_ref) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return Ok(None) };
    if claim_ref.uid.as_deref().unwrap_or_default().is_empty() {
        return Ok(None);
    }

    let namespace = claim_ref.namespace.as_deref().unwrap_or_default();
    let name = claim_ref.name.as_deref().unwrap_or_default();
    if namespace.is_empty() || name.is_empty() {
        let text = "cannot look up the volume's PVC: set namespace and name in spec.claimRef, or remove it";
        return Err(ReconcileError::Invalid(text.to_owned()));
    }

    let stored: Api<PersistentVolumeClaim> = Api::namespaced(lead.client.clone(), namespace);
    let found = stored.get_opt(name).await.map_err(api(format!("read claim {namespace}/{name}")))?;
    Ok(found.filter(|claim| claim.metadata.uid == claim_ref.uid))
}

impl Controller for Volumes {
    const NAME: &'static str = "persistentvolume-phases";
    /// No event signals that admission accepts a write again.
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        intake.every(&self.volumes);
        let volumes = self.volumes.clone();
        intake.mapped(&self.claims, move |claim| {
            let named = claims::volume_name(claim).map(Key::cluster);
            // Also the PVs that are pre-bound to the PVC while it names another PV, or none.
            let kept = volumes.list().into_iter().filter(|volume| claims::is_reserved_for(volume, claim));
            kept.map(|volume| Key::of(&volume.metadata)).chain(named).collect::<Vec<_>>()
        });
    }

    fn all(&self) -> Vec<Key> {
        self.volumes.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(volume) = self.volumes.get(key) else { return Ok(Outcome::Done) };
        let stored: Api<PersistentVolume> = Api::all(lead.client.clone());
        let claim = self.claim_of(&volume, lead).await?;
        let before = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
        match plan::volume(&volume, claim.as_ref()) {
            // Keep the phase Failed visible while others retry.
            VolumeStep::Phase("Released", _) if before == "Failed" => (),
            // Watchers see the release before the failure to reclaim, as upstream.
            VolumeStep::Phase("Failed", _) if !matches!(before, "Released" | "Failed") => {
                write_phase(&volume, "Released", None, lead).await?;
            }
            VolumeStep::Phase(phase, event) if before != phase => {
                let message = event.as_ref().map(|event| event.message.as_str());
                write_phase(&volume, phase, message, lead).await?;
                event.into_iter().for_each(|event| record(&self.recorder, &*volume, event));
            }
            VolumeStep::Phase(..) | VolumeStep::Nothing => (),
            VolumeStep::Unbind => {
                let mut metadata = preconditions(&volume.metadata);
                // A `claimRef` that a user set stays; only its uid is cleared.
                let spec = match claims::annotation(&volume.metadata, BOUND_BY_CONTROLLER) {
                    Some(_) => {
                        metadata["annotations"] = json!({BOUND_BY_CONTROLLER: null});
                        json!({"claimRef": null})
                    }
                    None => json!({"claimRef": {"uid": null}}),
                };
                patch(&stored, &volume.metadata, "unbind volume", json!({"metadata": metadata, "spec": spec})).await?;
            }
        }

        let Some(claim) = claim else { return Ok(Outcome::Done) };
        if let Some([on_volume, on_claim]) = mode_mismatch(&volume, &claim) {
            record(&self.recorder, &*volume, on_volume);
            record(&self.recorder, &claim, on_claim);
        }
        // A cache that has not seen the PVC may never deliver its deletion.
        let cached = self.claims.get(&Key::of(&claim.metadata));
        let is_cached = cached.is_some_and(|cached| cached.metadata.uid == claim.metadata.uid);
        Ok(if is_cached { Outcome::Done } else { Outcome::After(limits::RETRY_AWAITED) })
    }
}

/// The Events for a PV and for the PVC that it is reserved for, if their volume modes prevent the binding.
fn mode_mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<[PendingEvent; 2]> {
    let has_block = volume.spec.as_ref()?.volume_mode.as_deref() == Some("Block");
    let wants_block = claim.spec.as_ref()?.volume_mode.as_deref() == Some("Block");
    if has_block == wants_block || claims::volume_name(claim).is_some() {
        return None;
    }

    let pairs = [
        format!("PersistentVolume to requested PersistentVolumeClaim {:?}", claim.metadata.name.as_ref()?),
        format!("PersistentVolume {:?} to requested PersistentVolumeClaim", volume.metadata.name.as_ref()?),
    ];
    let texts = pairs.map(|pair| format!("Cannot bind {pair} due to incompatible volumeMode."));
    Some(texts.map(|text| PendingEvent::warning("VolumeMismatch", text)))
}
