//! Pod updates. Only images and the deadline may change, tolerations be added, and scheduling gates be removed. A pod
//! with scheduling gates may also narrow its node selector and node affinity. Other changes need a subresource or a new
//! pod.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::container::{self, Role};
use super::{Errors, pod_annotations, security, spec};
use crate::status::{FieldError, Path};
use crate::strategy::qos_class;
use crate::tree;

const MUTABLE: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
/// Most changed fields that one message names.
const CHANGES_NAMED: usize = 10;

pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let path = spec();
    pod_annotations::update(errors, new, old);
    if tree::at(new, "/spec") == tree::at(old, "/spec") || !same_containers(errors, new, old, &path) {
        return;
    }
    active_deadline(errors, new, old, &path);
    tolerations(errors, new, old, &path);
    scheduling_gates(errors, new, old, &path);
    for role in [Role::App, Role::Init] {
        for (index, container) in tree::list(new, &format!("/spec/{}", role.key())).iter().enumerate() {
            container::image(errors, container, &path.child(role.key()).index(index));
        }
    }
    let expected = with_mutable_fields_of(old, new);
    let changes = changes(tree::at(&expected, "/spec"), tree::at(new, "/spec"));
    if !changes.is_empty() {
        errors.push(FieldError::forbidden(&path, format!("{MUTABLE}\n{}", changes.join("\n"))));
    }
    if is_gated(old) {
        node_selector(errors, new, old, &path);
        node_affinity(errors, new, old, &path);
    }
}

fn is_gated(pod: &Value) -> bool {
    !tree::list(pod, "/spec/schedulingGates").is_empty()
}

/// Admission may have confined the pod to some nodes when it was created, so labels may only be added.
fn node_selector(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let now = tree::at(new, "/spec/nodeSelector").unwrap_or(&Value::Null);
    if tree::entries(old, "/spec/nodeSelector").any(|(label, value)| now.get(label) != Some(value)) {
        let text = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.push(FieldError::invalid(&path.child("nodeSelector"), now.clone(), text));
    }
}

/// Required terms are alternatives, so another term would widen the choice of nodes. Preferences may change freely.
fn node_affinity(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    let pointer = format!("/spec/affinity/nodeAffinity/{REQUIRED}/nodeSelectorTerms");
    let path = path.child("affinity").child("nodeAffinity").child(REQUIRED).child("nodeSelectorTerms");
    let (now, before) = (tree::list(new, &pointer), tree::list(old, &pointer));
    if !before.is_empty() && now.len() != before.len() {
        let text = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.push(FieldError::invalid(&path, now.to_vec(), text));
        return;
    }
    for (index, (now, before)) in now.iter().zip(before).enumerate() {
        if !narrows(now, before) {
            let text = "only additions are allowed (no mutations or deletions)";
            errors.push(FieldError::invalid(&path.index(index), now.clone(), text));
        }
    }
}

/// Whether a term only appends requirements. An empty term matches no node, so it must stay empty.
fn narrows(new: &Value, old: &Value) -> bool {
    let lists = ["/matchExpressions", "/matchFields"].map(|list| (tree::list(new, list), tree::list(old, list)));
    if lists.iter().all(|(_, before)| before.is_empty()) {
        return lists.iter().all(|(now, _)| now.is_empty());
    }
    lists.into_iter().all(|(now, before)| {
        now.len() >= before.len() && now.iter().zip(before).all(|(now, before)| tree::same(Some(now), Some(before)))
    })
}

/// `old` with the fields that may change taken from `new`.
fn with_mutable_fields_of(old: &Value, new: &Value) -> Value {
    let mut expected = old.clone();
    for list in ["containers", "initContainers"] {
        let images: Vec<Value> = tree::list(new, &format!("/spec/{list}"))
            .iter()
            .map(|c| c.get("image").cloned().unwrap_or_default())
            .collect();
        for (container, image) in tree::list_mut(&mut expected, &format!("/spec/{list}")).iter_mut().zip(images) {
            tree::set(container, "image", image);
        }
    }
    let negative_grace = tree::int(old, "/spec/terminationGracePeriodSeconds").is_some_and(|grace| grace < 0);
    let grace_is_one = tree::int(new, "/spec/terminationGracePeriodSeconds") == Some(1);
    let Some(spec) = expected.get_mut("spec") else { return expected };
    let mut taken = vec!["activeDeadlineSeconds", "tolerations", "schedulingGates"];
    if negative_grace && grace_is_one {
        taken.push("terminationGracePeriodSeconds");
    }
    if is_gated(old) {
        taken.push("nodeSelector");
        if let Some(affinity) = tree::object(spec, "affinity") {
            let nodes = tree::at(new, "/spec/affinity/nodeAffinity").cloned().unwrap_or_default();
            tree::set(affinity, "nodeAffinity", nodes);
        }
    }
    for key in taken {
        match tree::at(new, &format!("/spec/{key}")) {
            Some(value) => tree::set(spec, key, value.clone()),
            None => drop(tree::remove(spec, key)),
        }
    }
    expected
}

/// The fields that differ, as lines.
fn changes(old: Option<&Value>, new: Option<&Value>) -> Vec<String> {
    let empty = Value::Null;
    let (old, new) = (old.unwrap_or(&empty), new.unwrap_or(&empty));
    let keys =
        |value: &Value| value.as_object().map(|object| object.keys().cloned().collect::<Vec<_>>()).unwrap_or_default();
    let mut all = keys(old);
    all.extend(keys(new).into_iter().filter(|key| old.get(key).is_none()));
    all.into_iter()
        .filter(|key| !tree::same_field(old, new, key))
        .take(CHANGES_NAMED)
        .map(|key| {
            let show = |value: Option<&Value>| value.cloned().unwrap_or_default();
            format!("  {key}: {} -> {}", show(old.get(&key)), show(new.get(&key)))
        })
        .collect()
}

fn same_containers(errors: &mut Errors, new: &Value, old: &Value, path: &Path) -> bool {
    let mut same = true;
    for role in [Role::App, Role::Init] {
        let pointer = format!("/spec/{}", role.key());
        if tree::list(new, &pointer).len() != tree::list(old, &pointer).len() {
            same = false;
            errors.push(FieldError::forbidden(&path.child(role.key()), "pod updates may not add or remove containers"));
        }
    }
    same
}

fn active_deadline(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let path = path.child("activeDeadlineSeconds");
    match (tree::int(new, "/spec/activeDeadlineSeconds"), tree::int(old, "/spec/activeDeadlineSeconds")) {
        (Some(now), Some(before)) if now > before => {
            errors.push(FieldError::invalid(&path, now, "must be less than or equal to previous value"));
        }
        (None, Some(before)) => {
            errors.push(FieldError::invalid(&path, before, "must not update from a positive integer to nil value"));
        }
        _ => {}
    }
}

/// Tolerations may be added; of an existing one only the seconds may change.
fn tolerations(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let identity = |toleration: &Value| -> [String; 4] {
        ["/key", "/operator", "/value", "/effect"].map(|field| tree::text(toleration, field).to_owned())
    };
    let now: HashSet<[String; 4]> = tree::list(new, "/spec/tolerations").iter().map(identity).collect();
    if tree::list(old, "/spec/tolerations").iter().any(|before| !now.contains(&identity(before))) {
        let text = "existing toleration can not be modified except its tolerationSeconds";
        errors.push(FieldError::forbidden(&path.child("tolerations"), text));
    }
}

fn scheduling_gates(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let before: HashSet<&str> =
        tree::list(old, "/spec/schedulingGates").iter().map(|gate| tree::text(gate, "/name")).collect();
    let now = tree::list(new, "/spec/schedulingGates").iter().map(|gate| tree::text(gate, "/name"));
    for (index, name) in now.enumerate().filter(|(_, name)| !before.contains(name)) {
        let text = format!("only deletion is allowed, but found new scheduling gate '{name}'");
        errors.push(FieldError::forbidden(&path.child("schedulingGates").index(index).child("name"), text));
    }
}

fn by_name(containers: &[Value]) -> HashMap<&str, &Value> {
    containers.iter().map(|container| (tree::text(container, "/name"), container)).collect()
}

/// A write to `pods/ephemeralcontainers`: containers may be added, but not changed or removed.
pub(super) fn ephemeral_containers(new: &Value, old: &Value, errors: &mut Errors) {
    if pod_annotations::is_mirror(old) {
        return errors.push(FieldError::forbidden(&Path::new(""), "static pods do not support ephemeral containers"));
    }
    let path = spec().child("ephemeralContainers");
    let now = by_name(tree::list(new, "/spec/ephemeralContainers"));
    for before in tree::list(old, "/spec/ephemeralContainers") {
        let name = tree::text(before, "/name");
        match now.get(name) {
            None => {
                let text = format!("existing ephemeral containers {name:?} may not be removed\n");
                errors.push(FieldError::forbidden(&path, text));
            }
            Some(container) if !tree::same(Some(container), Some(before)) => {
                let text = format!("existing ephemeral containers {name:?} may not be changed\n");
                errors.push(FieldError::forbidden(&path, text));
            }
            Some(_) => {}
        }
    }
    // Only added containers are checked: stored ones may be older than these rules, and cannot change.
    let stored = by_name(tree::list(old, "/spec/ephemeralContainers"));
    for (index, container) in tree::list(new, "/spec/ephemeralContainers").iter().enumerate() {
        if stored.contains_key(tree::text(container, "/name")) {
            continue;
        }
        let path = path.index(index);
        security::proc_mount(errors, &new["spec"], container, &path);
        for key in ["restartPolicy", "restartPolicyRules"] {
            if !tree::same(container.get(key), None) {
                errors.push(FieldError::forbidden(&path.child(key), "cannot be set for an Ephemeral Container"));
            }
        }
    }
}

/// A write to `pods/resize`: only amounts of cpu and memory may differ, none may be removed, and the QoS
/// class must stay, because it decides the pod's cgroup.
pub(super) fn resize(new: &Value, old: &Value, errors: &mut Errors) {
    if pod_annotations::is_mirror(old) {
        return errors.push(FieldError::forbidden(&spec(), "static pods cannot be resized"));
    }
    if qos_class(new) != qos_class(old) {
        let text = "Pod QOS Class may not change as a result of resizing";
        errors.push(FieldError::invalid(&spec(), qos_class(old), text));
    }
    let whole = spec().child("resources");
    if tree::at(old, "/spec/resources").is_some() && tree::at(new, "/spec/resources").is_none() {
        errors.push(FieldError::forbidden(&whole, "pod-level resources cannot be removed"));
    } else {
        keeps_amounts(errors, &new["spec"], &old["spec"], &spec(), "pod-level resource");
    }
    for role in [Role::App, Role::Init] {
        let list = format!("/spec/{}", role.key());
        for (index, (now, before)) in tree::list(new, &list).iter().zip(tree::list(old, &list)).enumerate() {
            resized_container(errors, now, before, role, &spec().child(role.key()).index(index));
        }
    }
    if !tree::same(without_cpu_and_memory(new).get("spec"), without_cpu_and_memory(old).get("spec")) {
        errors.push(FieldError::forbidden(&spec(), "only cpu and memory resources are mutable"));
    }
}

/// `new` and `old` are a container or a pod's spec.
fn keeps_amounts(errors: &mut Errors, new: &Value, old: &Value, path: &Path, what: &str) {
    for amounts in ["requests", "limits"] {
        let pointer = format!("/resources/{amounts}");
        let now = tree::at(new, &pointer).unwrap_or(&Value::Null);
        if tree::entries(old, &pointer).any(|(name, _)| now.get(name).is_none()) {
            let text = format!("{what} {amounts} cannot be removed");
            errors.push(FieldError::forbidden(&path.child("resources").child(amounts), text));
        }
    }
}

fn resized_container(errors: &mut Errors, new: &Value, old: &Value, role: Role, path: &Path) {
    keeps_amounts(errors, new, old, path, "resource");
    let restarts = tree::list(new, "/resizePolicy")
        .iter()
        .any(|policy| tree::text(policy, "/restartPolicy") == "RestartContainer");
    if container::runs_once(new, role) && restarts && !tree::same(Some(new), Some(old)) {
        let text = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
        errors.push(FieldError::forbidden(path, text));
    }
}

fn without_cpu_and_memory(pod: &Value) -> Value {
    let strip = |owner: &mut Value| {
        for pointer in ["/resources/requests", "/resources/limits"] {
            if let Some(amounts) = owner.pointer_mut(pointer).and_then(Value::as_object_mut) {
                amounts.retain(|name, _| name != "cpu" && name != "memory");
            }
        }
    };
    let mut pod = pod.clone();
    for list in ["/spec/containers", "/spec/initContainers"] {
        tree::list_mut(&mut pod, list).iter_mut().for_each(strip);
    }
    pod.get_mut("spec").into_iter().for_each(strip);
    pod
}
