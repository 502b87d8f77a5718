//! Decides whether a PVC, PV or VolumeAttributesClass is in use. Pure.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_client::Key;
use pintle_rules::pod_view::PodView;

pub use crate::compat::pods::volume_protection::*;

pub const CLAIM: &str = "kubernetes.io/pvc-protection";
pub const VOLUME: &str = "kubernetes.io/pv-protection";
pub const CLASS: &str = "kubernetes.io/vac-protection";
/// Retry delay for a PVC that is used by a pod which is not in the cache yet.
pub const AGAIN: Duration = Duration::from_secs(1);

/// The next action on an object's protection finalizer.
#[derive(Debug, PartialEq, Eq)]
pub enum Need {
    Nothing,
    Finalizer,
    /// Remove the finalizer as soon as the object is unused.
    Release,
}

pub fn need(meta: &ObjectMeta, finalizer: &str) -> Need {
    let is_held = meta.finalizers.iter().flatten().any(|name| name == finalizer);
    match (meta.deletion_timestamp.is_some(), is_held) {
        (false, false) => Need::Finalizer,
        (true, true) => Need::Release,
        _ => Need::Nothing,
    }
}

/// True if the pod blocks the deletion of the PVC. An unscheduled pod does not: it will wait for another PVC of that
/// name.
pub(crate) fn holds_claim(pod: &PodView, claim: &Key) -> bool {
    // The node has finished with a pod whose grace period is 0. Its ephemeral PVC must not wait for the pod then,
    // because the pod may be waiting for the PVC.
    let is_shut_down =
        pod.metadata.deletion_timestamp.is_some() && pod.metadata.deletion_grace_period_seconds == Some(0);
    pod.node().is_some() && pod.claims().get(claim).is_some_and(|own| !own || !is_shut_down)
}

pub fn is_bound(volume: &PersistentVolume) -> bool {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

/// The VolumeAttributesClasses that a PVC requests, has, or is being modified to.
pub fn classes_of_claim(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &str> {
    let wanted = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let status = claim.status.as_ref();
    let has = status.and_then(|status| status.current_volume_attributes_class_name.as_deref());
    let target = status
        .and_then(|status| status.modify_volume_status.as_ref())
        .and_then(|status| status.target_volume_attributes_class_name.as_deref());
    [wanted, has, target].into_iter().flatten()
}

pub fn class_of_volume(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.volume_attributes_class_name.as_deref()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn objects_get_their_finalizer_unless_they_are_being_deleted() {
        let need = |deleted: Option<&str>, finalizers: &[&str]| {
            let meta = json!({"name": "data", "deletionTimestamp": deleted, "finalizers": finalizers});
            super::need(&serde_json::from_value(meta).expect("metadata"), CLAIM)
        };
        let deleted = Some("2026-01-01T00:00:00Z");
        assert_eq!(need(None, &["other"]), Need::Finalizer);
        assert_eq!(need(None, &[CLAIM]), Need::Nothing);
        assert_eq!(need(deleted, &["other"]), Need::Nothing);
        assert_eq!(need(deleted, &["other", CLAIM]), Need::Release);
    }

    #[test]
    fn pvc_is_in_use_by_scheduled_pods() {
        let claim = Key::new("a", "data");
        let uses = |volume: Value, node: Option<&str>, grace: Option<i64>| {
            let deleted = grace.map(|_| "2026-01-01T00:00:00Z");
            let metadata = json!({"namespace": "a", "name": "data", "deletionTimestamp": deleted, "deletionGracePeriodSeconds": grace});
            let pod = json!({"metadata": metadata, "spec": {"containers": [], "nodeName": node, "volumes": [volume]}});
            super::holds_claim(&serde_json::from_value(pod).expect("pod"), &claim)
        };
        let named = |claim: &str| json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
        assert!(uses(named("data"), Some("n"), None));
        assert!(uses(named("data"), Some("n"), Some(0)));
        assert!(!uses(named("data"), None, None));
        assert!(!uses(named("other"), Some("n"), None));
        let own = || json!({"name": "v", "ephemeral": {}});
        assert!(!uses(own(), Some("n"), None), "that claim is data-v");
        let claim = Key::new("a", "data-v");
        let pod = |grace: i64| {
            json!({"metadata": {"namespace": "a", "name": "data", "deletionTimestamp": "2026-01-01T00:00:00Z",
            "deletionGracePeriodSeconds": grace}, "spec": {"containers": [], "nodeName": "n", "volumes": [own()]}})
        };
        let uses = |grace| super::holds_claim(&serde_json::from_value(pod(grace)).expect("pod"), &claim);
        assert_eq!((uses(30), uses(0)), (true, false));
    }

    #[test]
    fn pvc_uses_its_requested_current_and_target_attributes_classes() {
        let status = json!({"currentVolumeAttributesClassName": "current",
            "modifyVolumeStatus": {"status": "InProgress", "targetVolumeAttributesClassName": "target"}});
        let claim = json!({"spec": {"volumeAttributesClassName": "requested"}, "status": status});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        let mut classes: Vec<&str> = classes_of_claim(&claim).collect();
        classes.sort_unstable();
        assert_eq!(classes, ["current", "requested", "target"]);
    }
}
