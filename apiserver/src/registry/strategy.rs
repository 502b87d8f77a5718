//! The parts of the create and update strategies that need server state: UID, timestamps and the requesting user. The
//! rest is in `pintle_api::strategy`.

use jiff::Timestamp;
use pintle_api::kinds::Kind;
use pintle_api::meta::{MetaMut, format_time};
use pintle_api::{strategy, tree};
use pintle_base::{clock, rng};
use serde_json::{Value, json};

use crate::registry::crd::is_crd;
use crate::types::UserInfo;

const SIGNING_REQUEST: (&str, &str) = ("certificates.k8s.io", "CertificateSigningRequest");

pub fn is_event(kind: &Kind) -> bool {
    kind.kind() == "Event" && matches!(kind.group(), "" | "events.k8s.io")
}

pub fn is_pod(kind: &Kind) -> bool {
    kind.kind() == "Pod" && kind.group().is_empty()
}

pub fn is_namespace(kind: &Kind) -> bool {
    kind.kind() == "Namespace" && kind.group().is_empty()
}

fn is_slice(kind: &Kind) -> bool {
    kind.is("resource.k8s.io", "ResourceSlice")
}

fn is_taint_rule(kind: &Kind) -> bool {
    kind.is("resource.k8s.io", "DeviceTaintRule")
}

/// The wall-clock time now, as objects carry it.
pub fn now() -> Timestamp {
    Timestamp::try_from(clock::wall()).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Returns true for a Job that defaulting will give the labels of its template.
pub fn inherits_labels(kind: &Kind, object: &Value) -> bool {
    kind.is("batch", "Job") && tree::map(object, "/metadata/labels").is_none_or(|labels| labels.is_empty())
}

/// Removes inherited labels that admission left alone. [`before_create`] copies them again, with the generated ones.
pub fn clear_inherited_labels(job: &mut Value) {
    if tree::map(job, "/metadata/labels") == tree::map(job, "/spec/template/metadata/labels") {
        MetaMut::of(job).clear("labels");
    }
}

/// Clears the system-populated metadata of a new object before admission sees it.
pub fn before_admission(kind: &Kind, namespace: &str, object: &mut Value) {
    let mut meta = MetaMut::of(object);
    for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        meta.clear(field);
    }
    set_scope(kind, namespace, object);
}

fn set_scope(kind: &Kind, namespace: &str, object: &mut Value) {
    if kind.namespaced {
        MetaMut::of(object).set_namespace(namespace);
    } else {
        MetaMut::of(object).clear("namespace");
    }
}

/// Prepares a new object for storage after mutating admission, like upstream's `BeforeCreate`. Returns warnings.
pub fn before_create(kind: &Kind, namespace: &str, object: &mut Value, user: &UserInfo) -> Vec<String> {
    strategy::prepare_for_create(kind, object);
    let mut meta = MetaMut::of(object);
    meta.clear("managedFields").clear("resourceVersion").set_uid(&rng::uuid()).set_creation_timestamp(now());
    set_scope(kind, namespace, object);
    if (kind.group(), kind.kind()) == ("batch", "Job") {
        strategy::select_own_pods(object);
    }
    if (kind.group(), kind.kind()) == SIGNING_REQUEST {
        sign_request(object, user);
    }
    if is_pod(kind) {
        strategy::gated_condition(object, now());
    }
    if kind.is("apiregistration.k8s.io", "APIService") {
        strategy::local_condition(object, now());
    }
    if is_crd(kind) {
        pintle_crd::prepare_create(object);
    }
    if is_slice(kind) {
        strategy::stamp_taints(object, now());
    }
    if is_taint_rule(kind) {
        strategy::stamp_taint_rule(object, None, now());
    }
    if kind.is("", "PersistentVolume") {
        object["status"]["lastPhaseTransitionTime"] = format_time(now()).into();
    }
    if is_pod(kind) { strategy::apparmor_fields(object) } else { Vec::new() }
}

/// Sets the `Terminating` condition of a CRD.
pub fn mark_crd_terminating(definition: &mut Value, now: Timestamp) {
    let Some(status) = tree::object(definition, "status") else { return };
    let mut conditions = tree::list(status, "/conditions").to_vec();
    conditions.retain(|condition| tree::text(condition, "/type") != "Terminating");
    conditions.push(json!({
        "type": "Terminating", "status": "True", "lastTransitionTime": format_time(now), "reason": "InstanceDeletionPending",
        "message": "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
    }));
    tree::set(status, "conditions", conditions);
}

/// Sets the requester's identity in a CertificateSigningRequest, so that it cannot be forged.
fn sign_request(object: &mut Value, user: &UserInfo) {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    spec.insert("username".into(), json!(user.name));
    spec.insert("groups".into(), json!(user.groups));
    for (field, value, empty) in
        [("uid", json!(user.uid), user.uid.is_empty()), ("extra", json!(user.extra), user.extra.is_empty())]
    {
        if empty {
            spec.shift_remove(field);
        } else {
            spec.insert(field.into(), value);
        }
    }
}

/// Prepares an update of `old` through `subresource` (empty for the main resource), like upstream's `BeforeUpdate`.
pub fn before_update(kind: &Kind, subresource: &str, object: &mut Value, old: &Value) {
    MetaMut::of(object).clear("managedFields");
    set_scope(kind, tree::text(old, "/metadata/namespace"), object);
    match subresource {
        // A scale changes the spec, so it is an update of the main resource.
        "" | "scale" => {
            if is_slice(kind) {
                strategy::stamp_taints(object, now());
            }
            if is_taint_rule(kind) {
                strategy::stamp_taint_rule(object, Some(old), now());
            }
            strategy::prepare_for_update(kind, object, old);
            if is_crd(kind) {
                pintle_crd::prepare_update(object, old);
            }
        }
        _ => strategy::prepare_for_subresource(kind, subresource, object, old),
    }
}
