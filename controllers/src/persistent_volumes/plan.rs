//! Decides the next step for a PVC and for a PV. Pure.
//!
//! The messages are upstream's, because users search for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[doc(hidden)]
pub use crate::compat::persistent_volumes_plan::*;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use pintle_rules::claims::{self, Search};

/// Annotation of an in-tree PV that a CSI driver has taken over.
const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";

/// An event to record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingEvent {
    pub is_warning: bool,
    pub reason: &'static str,
    pub message: String,
}

impl PendingEvent {
    pub fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { is_warning: false, reason, message: message.into() }
    }

    pub fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self { is_warning: true, reason, message: message.into() }
    }
}

/// A PVC and the objects that its next step depends on.
pub struct Scene<'a> {
    pub claim: &'a PersistentVolumeClaim,
    pub volumes: &'a [Arc<PersistentVolume>],
    /// The claim's class, if there is one of that name.
    pub class: Option<&'a StorageClass>,
    /// The class for claims that name none.
    pub default_class: Option<&'a str>,
    /// Names of the pods that use the claim and have no node yet.
    pub consumers: &'a [String],
}

#[derive(Clone, Debug, PartialEq)]
pub enum ClaimStep {
    /// Write the missing parts of the binding to this PV.
    Bind(Arc<PersistentVolume>),
    /// It has no volume for now.
    Wait(Option<PendingEvent>),
    /// Its volume is gone for good.
    Lose(PendingEvent),
    /// Assign this default StorageClass.
    Classify(String),
    /// Request a volume from this provisioner.
    Provision(String),
}

/// The step for a claim.
pub fn claim(scene: &Scene<'_>) -> ClaimStep {
    let named = claims::volume_name(scene.claim);
    let volume = named.and_then(|name| {
        scene.volumes.iter().find(|volume| volume.metadata.name.as_deref() == Some(name)).map(Arc::clone)
    });
    if claims::annotation(&scene.claim.metadata, claims::BIND_COMPLETED).is_some() {
        return bound(scene.claim, named, volume);
    }
    let Some(name) = named else { return unbound(scene) };
    let Some(volume) = volume else { return ClaimStep::Wait(None) };
    if claims::is_reserved_for(&volume, scene.claim) {
        return ClaimStep::Bind(volume);
    }
    if volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_some()) {
        let text = format!("volume {name:?} already bound to a different claim.");
        return ClaimStep::Wait(Some(PendingEvent::warning("FailedBinding", text)));
    }
    match claims::misfit(&volume, scene.claim) {
        Some(why) => {
            let text = format!("Cannot bind to requested volume {name:?}: {why}");
            ClaimStep::Wait(Some(PendingEvent::warning("VolumeMismatch", text)))
        }
        None => ClaimStep::Bind(volume),
    }
}

fn bound(claim: &PersistentVolumeClaim, named: Option<&str>, volume: Option<Arc<PersistentVolume>>) -> ClaimStep {
    let lose = |reason, message| ClaimStep::Lose(PendingEvent::warning(reason, message));
    let Some(volume) = volume else {
        return match named {
            Some(_) => lose("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!"),
            None => {
                lose("ClaimLost", "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!")
            }
        };
    };
    let is_free = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none());
    if is_free || claims::is_reserved_for(&volume, claim) {
        return ClaimStep::Bind(volume);
    }
    lose("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
}

fn unbound(scene: &Scene<'_>) -> ClaimStep {
    let waits = scene.class.is_some_and(claims::waits_for_consumer);
    let search = if waits { Search::Promised } else { Search::Anywhere };
    if let Some(volume) = best_volume(scene, search) {
        return ClaimStep::Bind(Arc::clone(volume));
    }
    if let Some(class) = scene.default_class
        && claims::has_no_class(scene.claim)
    {
        return ClaimStep::Classify(class.to_owned());
    }
    // External provisioners fill volumes themselves, or report that they cannot.
    let cannot_fill = match scene.class {
        Some(class) if class.provisioner == claims::LOCAL_PROVISIONER => claims::clone_source(scene.claim).is_none(),
        Some(class) => class.provisioner == claims::NO_PROVISIONER,
        None => claims::class_of_claim(scene.claim).is_empty(),
    };
    if cannot_fill && let Some(event) = unfilled(scene.claim) {
        return ClaimStep::Wait(Some(event));
    }
    if waits && claims::annotation(&scene.claim.metadata, claims::SELECTED_NODE).is_none() {
        return ClaimStep::Wait(Some(match scene.consumers {
            [] => {
                PendingEvent::normal("WaitForFirstConsumer", "waiting for first consumer to be created before binding")
            }
            [pod] => PendingEvent::normal("WaitForPodScheduled", format!("waiting for pod {pod} to be scheduled")),
            pods => PendingEvent::normal(
                "WaitForPodScheduled",
                format!("waiting for pods {} to be scheduled", pods.join(",")),
            ),
        }));
    }
    let failed = |text| ClaimStep::Wait(Some(PendingEvent::warning("ProvisioningFailed", text)));
    match (claims::class_of_claim(scene.claim), scene.class) {
        ("", _) => {
            let text = "no persistent volumes available for this claim and no storage class is set";
            ClaimStep::Wait(Some(PendingEvent::normal("FailedBinding", text)))
        }
        (name, None) => failed(format!("storageclass.storage.k8s.io {name:?} not found")),
        (_, Some(class)) if class.provisioner == claims::NO_PROVISIONER => {
            failed(format!("no volume plugin matched name: {}", class.provisioner))
        }
        (_, Some(class)) => ClaimStep::Provision(class.provisioner.clone()),
    }
}

/// The PV that is reserved for the PVC, or else the smallest match among those with the fewest access modes. That
/// saves versatile PVs for the PVCs that need them.
fn best_volume<'a>(scene: &Scene<'a>, search: Search<'_>) -> Option<&'a Arc<PersistentVolume>> {
    let wanted = scene.claim.spec.as_ref()?;
    let mut groups: BTreeMap<usize, Vec<&'a Arc<PersistentVolume>>> = BTreeMap::new();
    for volume in scene.volumes {
        let is_reserved = claims::is_reserved_for(volume, scene.claim);
        let Some(spec) = volume.spec.as_ref().filter(|spec| is_reserved || spec.claim_ref.is_none()) else { continue };

        let modes = spec.access_modes.as_deref().unwrap_or_default();
        let has_modes = wanted.access_modes.iter().flatten().all(|mode| modes.contains(mode));
        let attributes = spec.volume_attributes_class_name.as_deref().unwrap_or_default();
        let has_attributes = attributes == wanted.volume_attributes_class_name.as_deref().unwrap_or_default();
        if has_modes && has_attributes {
            groups.entry(if is_reserved { 0 } else { modes.len() }).or_default().push(volume);
        }
    }
    groups.into_values().find_map(|group| claims::best(scene.claim, group, search, &BTreeSet::new()))
}

/// The Event for a PVC whose data source pintle cannot copy; `None` if it has no data source.
pub(super) fn unfilled(claim: &PersistentVolumeClaim) -> Option<PendingEvent> {
    let (kind, name) = claims::data_source(claim)?;
    let text = format!(
        "pintle cannot fill a volume from the data source {kind} {name:?}: use a StorageClass whose CSI driver \
         supports it, or set spec.volumeName to a PersistentVolume that has the data"
    );
    Some(PendingEvent::warning("ProvisioningFailed", text))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeStep {
    /// Set this phase, and record the Event if there is one.
    Phase(&'static str, Option<PendingEvent>),
    /// Unbind it: it was reserved for a PVC that has another PV.
    Unbind,
    Nothing,
}

/// The step for a PV. `claim` is the PVC that it is bound to, if that still exists.
pub fn volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> VolumeStep {
    let Some(spec) = &volume.spec else { return VolumeStep::Nothing };
    let bound_uid =
        spec.claim_ref.as_ref().and_then(|reference| reference.uid.as_deref()).filter(|uid| !uid.is_empty());
    if bound_uid.is_none() {
        return VolumeStep::Phase("Available", None);
    }
    let Some(claim) = claim else { return released(volume) };
    match claims::volume_name(claim) {
        None => VolumeStep::Nothing, // the PVC's reconcile completes the binding
        Some(name) if volume.metadata.name.as_deref() == Some(name) => VolumeStep::Phase("Bound", None),
        Some(_) if is_provisioned(volume) && policy(volume) == "Delete" => released(volume),
        Some(_) => VolumeStep::Unbind,
    }
}

fn is_provisioned(volume: &PersistentVolume) -> bool {
    claims::annotation(&volume.metadata, claims::PROVISIONED_BY).is_some()
}

fn policy(volume: &PersistentVolume) -> &str {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or("Retain")
}

/// The step for a released PV. Its provisioner or CSI driver deletes it; any other PV must be deleted by hand.
fn released(volume: &PersistentVolume) -> VolumeStep {
    let failed = |reason, text: &str| VolumeStep::Phase("Failed", Some(PendingEvent::warning(reason, text)));
    match policy(volume) {
        _ if claims::annotation(&volume.metadata, MIGRATED_TO).is_some() => VolumeStep::Phase("Released", None),
        "Delete" if !is_provisioned(volume) && volume.spec.as_ref().is_none_or(|spec| spec.csi.is_none()) => {
            let name = volume.metadata.name.as_deref().unwrap_or_default();
            let text =
                format!("error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched");
            failed("VolumeFailedDelete", &text)
        }
        "Recycle" => failed("VolumeFailedRecycle", "No recycler plugin found for the volume!"),
        _ => VolumeStep::Phase("Released", None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn merged(base: Value, more: Value) -> Value {
        pintle_api::patch::merge(base, &more).expect("merged")
    }

    fn volume_of(more: Value) -> Arc<PersistentVolume> {
        let base = json!({"metadata": {"name": "v"}, "status": {"phase": "Available"},
            "spec": {"capacity": {"storage": "5Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"}});
        Arc::new(serde_json::from_value(merged(base, more)).expect("a volume"))
    }

    fn claim_of(more: Value) -> PersistentVolumeClaim {
        let base = json!({"metadata": {"namespace": "a", "name": "data", "uid": "u"}, "spec": {"storageClassName": "c",
            "resources": {"requests": {"storage": "5Gi"}}, "accessModes": ["ReadWriteOnce"]}});
        serde_json::from_value(merged(base, more)).expect("a claim")
    }

    /// The step in a word or two.
    fn step(claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>], mode: Option<&str>) -> String {
        let class = mode.map(|mode| StorageClass {
            provisioner: "p".to_owned(),
            volume_binding_mode: Some(mode.to_owned()),
            ..StorageClass::default()
        });
        let scene = Scene { claim, volumes, class: class.as_ref(), default_class: Some("std"), consumers: &[] };
        match super::claim(&scene) {
            ClaimStep::Bind(volume) => format!("bind {}", volume.metadata.name.as_deref().unwrap_or_default()),
            ClaimStep::Wait(event) => format!("wait {}", event.map_or("", |event| event.reason)),
            ClaimStep::Lose(event) => format!("lose {}", event.reason),
            ClaimStep::Classify(name) => format!("classify {name}"),
            ClaimStep::Provision(name) => format!("provision {name}"),
        }
    }

    #[test]
    fn new_pvc_is_bound_provisioned_or_left_pending() {
        let (free, later, now) = ([volume_of(json!({}))], Some("WaitForFirstConsumer"), Some("Immediate"));
        let claim = claim_of(json!({}));
        assert_eq!(step(&claim, &free, now), "bind v");
        assert_eq!(step(&claim, &free, later), "wait WaitForFirstConsumer");
        assert_eq!(step(&claim, &[], now), "provision p");
        assert_eq!(step(&claim, &[], None), "wait ProvisioningFailed");
        let placed = claim_of(json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n"}}}));
        assert_eq!(step(&placed, &free, later), "provision p");
        assert_eq!(step(&claim_of(json!({"spec": {"storageClassName": null}})), &[], None), "classify std");
        assert_eq!(step(&claim_of(json!({"spec": {"storageClassName": ""}})), &[], None), "wait FailedBinding");
    }

    #[test]
    fn pvc_with_data_source_never_gets_an_empty_volume() {
        let free = [volume_of(json!({}))];
        let reserved = [volume_of(json!({"spec": {"claimRef": {"namespace": "a", "name": "data"}}}))];
        for field in ["dataSource", "dataSourceRef"] {
            let source = json!({"spec": {field: {"kind": "PersistentVolumeClaim", "name": "original"}}});
            let pvc = claim_of(source.clone());
            let snapshot = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "original"});
            let snapshot = claim_of(json!({"spec": {field: snapshot}}));
            let step_with = |pvc: &PersistentVolumeClaim, provisioner: &str| {
                let class = StorageClass { provisioner: provisioner.to_owned(), ..StorageClass::default() };
                claim(&Scene { claim: pvc, volumes: &free, class: Some(&class), default_class: None, consumers: &[] })
            };
            for (pvc, provisioner) in [(&snapshot, claims::LOCAL_PROVISIONER), (&pvc, claims::NO_PROVISIONER)] {
                let ClaimStep::Wait(Some(event)) = step_with(pvc, provisioner) else { panic!("{field} {provisioner}") };
                assert!(event.is_warning && event.message.contains("\"original\""), "{event:?}");
            }
            assert!(matches!(step_with(&pvc, claims::LOCAL_PROVISIONER), ClaimStep::Provision(_)), "it is cloned");
            assert_eq!(step(&pvc, &free, Some("Immediate")), "provision p");
            assert_eq!(step(&pvc, &reserved, Some("Immediate")), "bind v");
            assert_eq!(step(&claim_of(merged(source, json!({"spec": {"volumeName": "v"}}))), &free, None), "bind v");
        }
    }

    #[test]
    fn pvc_with_volume_name_binds_only_to_that_volume() {
        let claim = claim_of(json!({"spec": {"volumeName": "v"}}));
        let kept = |uid: &str| json!({"spec": {"claimRef": {"namespace": "a", "name": "data", "uid": uid}}});
        assert_eq!(step(&claim, &[], None), "wait ");
        assert_eq!(step(&claim, &[volume_of(json!({}))], None), "bind v");
        assert_eq!(step(&claim, &[volume_of(kept("u"))], None), "bind v");
        assert_eq!(step(&claim, &[volume_of(kept("other"))], None), "wait FailedBinding");
        assert_eq!(
            step(&claim, &[volume_of(json!({"spec": {"capacity": {"storage": "1Gi"}}}))], None),
            "wait VolumeMismatch"
        );
    }

    #[test]
    fn bound_pvc_reports_lost_volume() {
        let annotations = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}});
        let nameless = claim_of(annotations.clone());
        let claim = claim_of(merged(annotations, json!({"spec": {"volumeName": "v"}})));
        let of_another = json!({"spec": {"claimRef": {"namespace": "a", "name": "data", "uid": "other"}}});
        assert_eq!(step(&nameless, &[volume_of(json!({}))], None), "lose ClaimLost");
        assert_eq!(step(&claim, &[], None), "lose ClaimLost");
        assert_eq!(step(&claim, &[volume_of(of_another)], None), "lose ClaimMisbound");
        assert_eq!(step(&claim, &[volume_of(json!({}))], None), "bind v");
    }

    #[test]
    fn volume_phase_follows_its_pvc() {
        let kept = json!({"spec": {"claimRef": {"namespace": "a", "name": "data", "uid": "u"}}});
        let phase =
            |volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>| match super::volume(volume, claim) {
                VolumeStep::Phase(phase, _) => phase,
                VolumeStep::Unbind => "unbind",
                VolumeStep::Nothing => "nothing",
            };
        let made = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "p"}}, "spec": {"persistentVolumeReclaimPolicy": "Delete"}});
        let (volume, made) = (volume_of(kept.clone()), volume_of(merged(kept.clone(), made)));
        let (mine, elsewhere) =
            (claim_of(json!({"spec": {"volumeName": "v"}})), claim_of(json!({"spec": {"volumeName": "w"}})));
        assert_eq!(phase(&volume_of(json!({})), None), "Available");
        assert_eq!(phase(&volume, Some(&claim_of(json!({})))), "nothing");
        assert_eq!(phase(&volume, Some(&mine)), "Bound");
        assert_eq!((phase(&volume, Some(&elsewhere)), phase(&made, Some(&elsewhere))), ("unbind", "Released"));
        assert_eq!((phase(&volume, None), phase(&made, None)), ("Released", "Released"));
        let csi =
            json!({"spec": {"persistentVolumeReclaimPolicy": "Delete", "csi": {"driver": "d", "volumeHandle": "h"}}});
        assert_eq!(phase(&volume_of(merged(kept.clone(), csi)), None), "Released");
        let manual = volume_of(merged(kept, json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})));
        assert_eq!(phase(&manual, None), "Failed");
    }
}
