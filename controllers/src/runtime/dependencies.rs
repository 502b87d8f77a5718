//! Rules for [`Subjects::waits_for`](super::Subjects::waits_for), for controllers that release or reassign something
//! when an object of another kind is absent.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Service};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use pintle_client::reflector::Quarantined;
use pintle_client::{Key, Reflectors};
use serde_json::Value;

/// Any object of `kind` in the key's namespace.
pub(crate) fn any(kind: &'static str) -> impl Fn(&Key, &Quarantined) -> bool {
    move |key, other| other.kind == kind && other.key.namespace == key.namespace && !other.is_decoded
}

/// A Node that the server cannot read, unless its pod CIDR is cached. A pod CIDR never changes.
pub(crate) fn node_with_unknown_cidr(reflectors: &Reflectors) -> impl Fn(&Key, &Quarantined) -> bool + use<> {
    let nodes = reflectors.of::<Node>();
    let cidr = move |key: &Key| nodes.get(key)?.spec.as_ref()?.pod_cidr.clone();
    move |_, other| other.kind == "Node" && !other.is_decoded && cidr(&other.key).is_none()
}

/// A NetworkPolicy of the namespace.
pub(crate) fn policy_of_namespace(namespace: &Key, other: &Quarantined) -> bool {
    other.kind == "NetworkPolicy" && other.key.namespace == namespace.name && !other.is_decoded
}

/// A pod that may use the PVC or ResourceClaim.
pub(crate) fn user_of_claim(claim: &Key, other: &Quarantined) -> bool {
    // The claim of an ephemeral volume is named after its pod.
    other.kind == "Pod"
        && other.key.namespace == claim.namespace
        && (may_name(other, &claim.name) || claim.name.starts_with(&other.key.name))
}

/// A PV that may be bound to the PVC.
pub(crate) fn volume_of_claim(reflectors: &Reflectors) -> impl Fn(&Key, &Quarantined) -> bool + use<> {
    let claims = reflectors.of::<PersistentVolumeClaim>();
    let volume_of = move |claim: &Key| claims.get(claim)?.spec.as_ref()?.volume_name.clone();
    move |claim, other| {
        other.kind == "PersistentVolume"
            && (contains(&other.object["spec"]["claimRef"], &claim.name)
                || volume_of(claim).as_ref() == Some(&other.key.name))
    }
}

/// The PV's claim, a pod that may use it, one of its attachments, or a node to which it is attached.
pub(crate) fn user_of_volume(reflectors: &Reflectors) -> impl Fn(&Key, &Quarantined) -> bool + use<> {
    let volumes = reflectors.of::<PersistentVolume>();
    let attachments = reflectors.of::<VolumeAttachment>();
    let claim_of = move |volume: &Key| {
        let claim = volumes.get(volume)?.spec.as_ref()?.claim_ref.clone()?;
        Some(Key::new(claim.namespace?, claim.name?))
    };

    move |volume, other| match other.kind.as_str() {
        "Pod" => claim_of(volume).is_some_and(|claim| user_of_claim(&claim, other)),
        "PersistentVolumeClaim" => claim_of(volume).is_some_and(|claim| claim == other.key),
        "VolumeAttachment" => may_name(other, &volume.name),
        "Node" if !other.is_decoded => attachments.list().iter().any(|attachment| {
            attachment.spec.node_name == other.key.name
                && attachment.spec.source.persistent_volume_name.as_ref() == Some(&volume.name)
        }),
        _ => false,
    }
}

/// For a Service without an address: a Service whose address would seem free.
pub(crate) fn holder_of_address(reflectors: &Reflectors) -> impl Fn(&Key, &Quarantined) -> bool + use<> {
    let services = reflectors.of::<Service>();
    let address = move |key: &Key| {
        let service = services.get(key)?;
        service.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref()?.first()?.ip.clone()
    };

    move |service, other| {
        let held = other.object.pointer("/status/loadBalancer/ingress/0/ip").and_then(Value::as_str);
        let is_uncached = other.uid.is_empty() || (held.is_some() && held != address(&other.key).as_deref());
        other.kind == "Service" && is_uncached && address(service).is_none()
    }
}

/// True also if the object's spec is unknown.
fn may_name(other: &Quarantined, name: &str) -> bool {
    other.object["spec"].is_null() || contains(&other.object["spec"], name) || contains(&other.object["status"], name)
}

fn contains(value: &Value, text: &str) -> bool {
    match value {
        Value::Array(list) => list.iter().any(|element| contains(element, text)),
        Value::Object(map) => map.values().any(|member| contains(member, text)),
        _ => value == text,
    }
}
