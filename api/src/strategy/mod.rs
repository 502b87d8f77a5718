//! Registry strategies: how each kind's objects are prepared before validation and storage. They decide which fields a
//! request may set, when `generation` is incremented, how deletion begins, and what a subresource may change.
//!
//! Pure functions on trees. The order of a write is: decode, default, prepare (here), admission, validate, store.

mod api_service;
mod claim;
mod daemon_set;
mod deletion;
mod devices;
mod job;
mod pod;
mod pod_resources;
mod rows;
mod scale;
mod service;

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::kinds::Kind;
use crate::meta::{Meta, MetaMut};
use crate::{codec, limits, quantity, tree};

pub use api_service::local_condition;
pub use deletion::{Deletion, begin_deletion};
pub(crate) use devices::device_id;
pub use devices::{stamp_taint_rule, stamp_taints};
pub use job::select_own_pods;
pub(crate) use pod::APPARMOR_PREFIX;
pub use pod::{apparmor_fields, gated_condition, qos_class};
pub use rows::Dependents;
pub use scale::{replicas, scale_of, set_scale};

/// Whether an update without a resourceVersion overwrites whatever is there.
pub fn allows_unconditional_update(kind: &Kind) -> bool {
    rows::of(kind).unconditional
}

/// Whether an update of an object that is not there creates it.
pub fn allows_create_on_update(kind: &Kind) -> bool {
    rows::of(kind).created_on_update
}

/// Whether a delete returns the object even if it is removed immediately.
pub fn returns_deleted(kind: &Kind) -> bool {
    rows::of(kind).returned
}

/// The default handling of dependents when a delete request sets no propagation policy.
pub fn dependents(kind: &Kind) -> Dependents {
    rows::of(kind).dependents
}

/// Prepares a decoded, defaulted body for creation: sets the initial status and generation, and clears deletion
/// metadata. The registry sets name, uid and creation time.
pub fn prepare_for_create(kind: &Kind, object: &mut Value) {
    MetaMut::of(object).clear("deletionTimestamp").clear("deletionGracePeriodSeconds").clear("selfLink");
    let generation = rows::of(kind).first_generation;
    if generation > 0 {
        MetaMut::of(object).set_generation(generation);
    }
    // Nodes register with their status; that saves a round trip in which they would look dead.
    if kind.has_status() && !matches!((kind.group(), kind.kind()), ("", "Node")) {
        tree::remove(object, "status");
    }
    if kind.is("apps", "DaemonSet") {
        daemon_set::count_template(object, None);
    }
    normalize(kind, object);
    match (kind.group(), kind.kind()) {
        ("", "Pod") => {
            pod::merge_label_keys(object);
            pod_resources::default(object);
            let status = json!({"phase": "Pending", "qosClass": qos_class(object)});
            tree::set(object, "status", status);
        }
        ("", "Namespace") => {
            tree::set(object, "status", json!({"phase": "Active"}));
            namespace_finalizer(object);
            // A generated name was not known when the defaults were applied.
            let name = Meta::of(object).name().to_owned();
            if !name.is_empty() {
                MetaMut::of(object).set_label("kubernetes.io/metadata.name", &name);
            }
        }
        ("", "Service") => {
            service::normalize(object, None);
            tree::set(object, "status", json!({"loadBalancer": {}}));
        }
        ("", "PersistentVolume" | "PersistentVolumeClaim") => {
            tree::set(object, "status", json!({"phase": "Pending"}));
        }
        ("networking.k8s.io", "Ingress") => tree::set(object, "status", json!({"loadBalancer": {}})),
        _ if kind.rules().is_some() => {}
        _ if kind.has_status() && object.get("status").is_none() => {
            tree::set(object, "status", json!({}));
            codec::complete_status(kind, object);
        }
        _ => {}
    }
}

/// Brings fields into the form in which they are stored, on every write of the object itself.
pub(crate) fn normalize(kind: &Kind, object: &mut Value) {
    match (kind.group(), kind.kind()) {
        ("", "PersistentVolumeClaim") => claim::align_data_sources(object),
        ("", "ServiceAccount") => {
            let secrets = tree::list_mut(object, "/secrets").iter_mut().filter_map(Value::as_object_mut);
            secrets.for_each(|secret| secret.retain(|key, _| key == "name"));
        }
        ("discovery.k8s.io", "EndpointSlice") => {
            // Only v1beta1 could write this field.
            tree::list_mut(object, "/endpoints")
                .iter_mut()
                .for_each(|one| drop(tree::remove(one, "deprecatedTopology")));
        }
        _ => {}
    }
}

/// Removes repeated owner references, and returns a warning if there were any.
pub fn drop_duplicate_owners(object: &mut Value) -> Option<String> {
    let owners =
        object.get_mut("metadata")?.get_mut("ownerReferences")?.as_array_mut().filter(|list| list.len() > 1)?;
    let (mut seen, mut uids) = (HashSet::new(), Vec::new());
    owners.retain(|owner| {
        let is_first = seen.insert(owner.to_string());
        uids.extend((!is_first).then(|| tree::text(owner, "/uid").to_owned()));
        is_first
    });
    let mut uids = Some(uids).filter(|uids| !uids.is_empty())?.join(", ");
    uids.truncate(uids.floor_char_boundary(limits::WARNING_BYTES_MAX));
    Some(format!(
        ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may \
         reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {uids}"
    ))
}

/// Adds the `kubernetes` finalizer, so that the namespace controller empties a namespace before it is removed.
fn namespace_finalizer(object: &mut Value) {
    let present = tree::list(object, "/spec/finalizers").iter().any(|finalizer| finalizer == "kubernetes");
    if present {
        return;
    }
    let mut finalizers = tree::list(object, "/spec/finalizers").to_vec();
    finalizers.push(json!("kubernetes"));
    if let Some(spec) = tree::object(object, "spec") {
        tree::set(spec, "finalizers", finalizers);
    }
}

/// Prepares a body as an update of `old`: keeps the old status, increments the generation if the desired state changed,
/// and copies server-set fields that the request omitted.
pub fn prepare_for_update(kind: &Kind, new: &mut Value, old: &Value) {
    keep_server_metadata(new, old);
    if kind.has_status() {
        keep(new, old, "status");
    }
    normalize(kind, new);
    match (kind.group(), kind.kind()) {
        ("", "Pod") => pod_resources::keep(new, old),
        ("", "Service") => service::normalize(new, Some(old)),
        // Finalizers of namespaces have a subresource of their own.
        ("", "Namespace") => keep(new, old, "spec"),
        ("certificates.k8s.io", "CertificateSigningRequest") => keep(new, old, "spec"),
        ("apps", "DaemonSet") => daemon_set::count_template(new, Some(old)),
        _ => {}
    }
    bump_generation(kind, new, old);
}

/// Copies immutable metadata from `old` where the request omitted it.
fn keep_server_metadata(new: &mut Value, old: &Value) {
    let Some(metadata) = tree::object(new, "metadata") else { return };
    for key in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generateName"] {
        if let Some(value) = old.get("metadata").and_then(|old| old.get(key))
            && metadata.get(key).is_none_or(|value| value.is_null() || value == "")
        {
            tree::set(metadata, key, value.clone());
        }
    }
    tree::remove(metadata, "selfLink");
}

/// Takes the top-level field `key` from `old`.
fn keep(new: &mut Value, old: &Value, key: &str) {
    match old.get(key) {
        Some(value) => tree::set(new, key, value.clone()),
        None => drop(tree::remove(new, key)),
    }
}

/// Increments the generation if the desired state changed. Controllers compare it with `observedGeneration`, so writes
/// by controllers, schedulers and nodes must not change it.
fn bump_generation(kind: &Kind, new: &mut Value, old: &Value) {
    let fields = rows::of(kind).counted;
    let changed = match kind.rules() {
        Some(_) => !same_but_for_metadata(new, old),
        None => fields.iter().any(|field| !is_same_state(kind, tree::at(new, field), tree::at(old, field))),
    };
    // For some kinds, the client chooses the first generation.
    set_generation(new, Meta::of(old).generation().saturating_add(i64::from(changed)));
}

/// In a workload, another notation of a quantity is no change.
fn is_same_state(kind: &Kind, new: Option<&Value>, old: Option<&Value>) -> bool {
    let normalized = |field: Option<&Value>| field.cloned().map(quantity::normalized);
    tree::same(new, old) || (kind.group() == "apps" && tree::same(normalized(new).as_ref(), normalized(old).as_ref()))
}

/// For a custom resource, everything but metadata counts as desired state. Its status was already copied from `old`.
fn same_but_for_metadata(new: &Value, old: &Value) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else { return new == old };
    let fields = |object: &serde_json::Map<String, Value>| object.keys().filter(|key| *key != "metadata").count();
    fields(new) == fields(old) && new.iter().all(|(key, value)| key == "metadata" || old.get(key) == Some(value))
}

fn set_generation(object: &mut Value, generation: i64) {
    let mut meta = MetaMut::of(object);
    if generation == 0 {
        meta.clear("generation");
    } else {
        meta.set_generation(generation);
    }
}

/// The subresources through which a user changes the desired state. The system writes the others (binding, finalize,
/// status), and they do not change the generation.
const SPEC_SUBRESOURCES: [&str; 2] = ["ephemeralcontainers", "resize"];

/// Prepares a body written to a subresource as an update of `old`, taking only the subresource's own fields from it.
/// For `scale` see [`set_scale`].
pub fn prepare_for_subresource(kind: &Kind, subresource: &str, new: &mut Value, old: &Value) {
    keep_server_metadata(new, old);
    match (kind.group(), kind.kind(), subresource) {
        (_, _, "status") => status_only(kind, new, old),
        ("", "Namespace", "finalize") => {
            let finalizers = tree::list(new, "/spec/finalizers").to_vec();
            take_from_old(new, old, &[]);
            if let Some(spec) = tree::object(new, "spec") {
                tree::set(spec, "finalizers", finalizers);
            }
        }
        ("", "Pod", "ephemeralcontainers") => spec_fields_only(new, old, &["ephemeralContainers"]),
        ("", "Pod", "resize") => {
            pod::resized_only(new, old);
            pod_resources::keep(new, old);
            pod_resources::default(new);
        }
        ("certificates.k8s.io", "CertificateSigningRequest", "approval") => {
            let conditions = tree::list(new, "/status/conditions").to_vec();
            take_from_old(new, old, &[]);
            if let Some(status) = tree::object(new, "status") {
                tree::set(status, "conditions", conditions);
            }
        }
        _ => {}
    }
    if SPEC_SUBRESOURCES.contains(&subresource) {
        // Labels select a pod's Services and NetworkPolicies, which the permission to resize or debug does not cover.
        keep_metadata(new, old, rows::METADATA);
        bump_generation(kind, new, old);
    } else {
        set_generation(new, Meta::of(old).generation());
    }
}

/// Resets everything but metadata and status to `old`, and also the metadata that the kind protects from status writes.
fn status_only(kind: &Kind, new: &mut Value, old: &Value) {
    take_from_old(new, old, &["status"]);
    keep_metadata(new, old, rows::of(kind).kept_by_status);
    match (kind.group(), kind.kind()) {
        ("", "Pod") => pod::keep_status(new, old),
        ("resource.k8s.io", "ResourceClaim") => devices::drop_deallocated(new, old),
        ("certificates.k8s.io", "CertificateSigningRequest") => VERDICTS.into_iter().for_each(|verdict| {
            keep_conditions(new, old, verdict);
        }),
        _ => {}
    }
}

/// Takes these members of `metadata` from `old`.
fn keep_metadata(new: &mut Value, old: &Value, keys: &[&str]) {
    let Some(metadata) = new.get_mut("metadata") else { return };
    for key in keys {
        keep(metadata, &old["metadata"], key);
    }
}

/// The conditions that decide a CertificateSigningRequest. Approvers set them, signers must not.
pub(crate) const APPROVED: &str = "Approved";
pub(crate) const DENIED: &str = "Denied";
pub(crate) const VERDICTS: [&str; 2] = [APPROVED, DENIED];

/// Copies the conditions of one type from `old`, unless their number changed, which validation rejects.
fn keep_conditions(new: &mut Value, old: &Value, condition: &str) {
    let is_it = |one: &Value| tree::text(one, "/type") == condition;
    let kept: Vec<&Value> = tree::list(old, "/status/conditions").iter().filter(|one| is_it(one)).collect();
    let mut targets: Vec<&mut Value> =
        tree::list_mut(new, "/status/conditions").iter_mut().filter(|one| is_it(one)).collect();
    if targets.len() == kept.len() {
        targets.iter_mut().zip(kept).for_each(|(target, one)| target.clone_from(one));
    }
}

/// Makes all top-level fields but metadata and `except` those of `old`.
fn take_from_old(new: &mut Value, old: &Value, except: &[&str]) {
    let (Some(fields), Some(before)) = (new.as_object_mut(), old.as_object()) else { return };
    let free = |key: &str| key == "metadata" || except.contains(&key);
    fields.retain(|key, _| free(key) || before.contains_key(key));
    for (key, value) in before.iter().filter(|(key, _)| !free(key)) {
        fields.insert(key.clone(), value.clone());
    }
}

fn spec_fields_only(new: &mut Value, old: &Value, keys: &[&str]) {
    let taken: Vec<Option<Value>> = keys.iter().map(|key| tree::at(new, &format!("/spec/{key}")).cloned()).collect();
    take_from_old(new, old, &[]);
    let Some(spec) = new.get_mut("spec") else { return };
    for (key, value) in keys.iter().zip(taken) {
        match value {
            Some(value) => tree::set(spec, key, value),
            None => drop(tree::remove(spec, key)),
        }
    }
}

#[cfg(test)]
mod tests;
