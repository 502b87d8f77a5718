//! Pods: the QoS class, the fields that are derived on creation, and the restricted writes that their subresources allow.

use std::cell::Cell;
use std::collections::{HashMap, HashSet, VecDeque};

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::meta::{Meta, format_time};
use crate::quantity::Quantity;
use crate::tree;

/// Before the name of a container: the annotation that preceded `appArmorProfile`.
pub(crate) const APPARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The QoS class (`Guaranteed`, `Burstable` or `BestEffort`), from the resources of the containers or of the pod as a
/// whole.
///
/// Guaranteed: every container limits cpu and memory and requests exactly that. BestEffort: there are no requests or
/// limits.
pub fn qos_class(pod: &Value) -> &'static str {
    let whole = tree::at(pod, "/spec/resources").filter(|resources| has_cpu_or_memory(resources));
    let holders: Vec<&Value> = match whole {
        Some(_) => tree::at(pod, "/spec").into_iter().collect(),
        None => {
            let lists = ["/spec/containers", "/spec/initContainers"];
            lists.iter().flat_map(|list| tree::list(pod, list)).collect()
        }
    };
    let resources = |holder: &'_ Value| holder.get("resources").cloned().unwrap_or_default();
    if !holders.iter().any(|holder| has_cpu_or_memory(&resources(holder))) {
        return "BestEffort";
    }
    if holders.iter().all(|holder| is_guaranteed(&resources(holder))) { "Guaranteed" } else { "Burstable" }
}

fn amount(resources: &Value, list: &str, name: &str) -> Option<Quantity> {
    let value = tree::map(resources, list)?.get(name)?;
    Quantity::from_value(value).ok().filter(|quantity| !quantity.is_zero())
}

fn has_cpu_or_memory(resources: &Value) -> bool {
    ["/requests", "/limits"]
        .iter()
        .any(|list| ["cpu", "memory"].iter().any(|name| amount(resources, list, name).is_some()))
}

fn is_guaranteed(resources: &Value) -> bool {
    ["cpu", "memory"].iter().all(|name| {
        let limit = amount(resources, "/limits", name);
        let request = amount(resources, "/requests", name).or(limit);
        limit.is_some() && request == limit
    })
}

/// Adds the `SchedulingGated` condition to a pod with scheduling gates. Without it, users see a pod that is pending for
/// no reason.
pub fn gated_condition(pod: &mut Value, now: Timestamp) {
    if tree::list(pod, "/spec/schedulingGates").is_empty() {
        return;
    }
    let Some(status) = tree::object(pod, "status") else { return };
    let mut conditions = tree::list(status, "/conditions").to_vec();
    if conditions.iter().any(|condition| tree::text(condition, "/type") == "PodScheduled") {
        return;
    }
    conditions.push(json!({
        "type": "PodScheduled",
        "status": "False",
        "lastProbeTime": null,
        "lastTransitionTime": format_time(now),
        "reason": "SchedulingGated",
        "message": "Scheduling is blocked due to non-empty scheduling gates",
    }));
    tree::set(status, "conditions", conditions);
}

/// Adds the pod's own values of `matchLabelKeys` and `mismatchLabelKeys` to the selectors of its affinities and spread
/// constraints, so that later changes of its labels do not change them.
pub(super) fn merge_label_keys(pod: &mut Value) {
    if pod["spec"].get("affinity").or(pod["spec"].get("topologySpreadConstraints")).is_none() {
        return;
    }
    let labels = pod["metadata"]["labels"].clone();
    let added_bytes = Cell::new(0);
    let merge = |term: &mut Value| {
        if !term["labelSelector"].is_object() {
            return;
        }
        let mut added = Vec::new();
        for (list, operator) in [("/matchLabelKeys", "In"), ("/mismatchLabelKeys", "NotIn")] {
            for key in tree::list(term, list).iter().filter_map(Value::as_str) {
                // Each key copies a label that is not validated yet. By now the pod is too large to be stored.
                if added_bytes.get() > crate::limits::BODY_BYTES_MAX {
                    break;
                }
                let Some(value) = labels.get(key) else { continue };
                let expression = json!({"key": key, "operator": operator, "values": [value]});
                added_bytes.set(added_bytes.get() + expression.to_string().len());
                added.push(expression);
            }
        }
        if let Some(selector) = term.get_mut("labelSelector").filter(|_| !added.is_empty()) {
            let expressions = [tree::list(selector, "/matchExpressions"), &added].concat();
            tree::set(selector, "matchExpressions", expressions);
        }
    };
    tree::list_mut(pod, "/spec/topologySpreadConstraints").iter_mut().for_each(merge);
    for kind in ["podAffinity", "podAntiAffinity"] {
        let list = |name: &str| format!("/spec/affinity/{kind}/{name}DuringSchedulingIgnoredDuringExecution");
        tree::list_mut(pod, &list("required")).iter_mut().for_each(merge);
        tree::list_mut(pod, &list("preferred"))
            .iter_mut()
            .filter_map(|one| one.get_mut("podAffinityTerm"))
            .for_each(merge);
    }
}

/// Gives a container the AppArmor profile of its annotation, unless it has or inherits that profile. Returns a
/// deprecation warning for each annotation that was needed.
pub fn apparmor_fields(pod: &mut Value) -> Vec<String> {
    let mut warnings = Vec::new();
    if !tree::entries(pod, "/metadata/annotations").any(|(key, _)| key.starts_with(APPARMOR_PREFIX))
        || pod["spec"]["os"]["name"] == "windows"
    {
        return warnings;
    }
    let (metadata, inherited) =
        (json!({"metadata": pod["metadata"]}), pod["spec"]["securityContext"]["appArmorProfile"].clone());
    let mut seen = HashSet::new();
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in tree::list_mut(pod, list) {
            let key = format!("{APPARMOR_PREFIX}{}", tree::text(container, "/name"));
            // Validation refuses a repeated name. Until then, each repetition would copy the annotation.
            if !seen.insert(key.clone()) {
                continue;
            }
            let profile = match Meta::of(&metadata).annotation(&key).unwrap_or_default() {
                "unconfined" => json!({"type": "Unconfined"}),
                "runtime/default" => json!({"type": "RuntimeDefault"}),
                other => match other.strip_prefix("localhost/").filter(|name| !name.is_empty() && name.trim() == *name)
                {
                    Some(name) => json!({"type": "Localhost", "localhostProfile": name}),
                    None => continue,
                },
            };
            if profile != inherited
                && let Some(context) = tree::object(container, "securityContext")
                && tree::at(context, "/appArmorProfile").is_none()
            {
                tree::set(context, "appArmorProfile", profile);
                let advice = r#"deprecated since v1.30; use the "appArmorProfile" field instead"#;
                warnings.push(format!("metadata.annotations[{key}]: {advice}"));
            }
        }
    }
    warnings.truncate(crate::limits::WARNINGS_MAX);
    warnings
}

/// Preserves fields across a status write: the QoS class, the pod's ResourceClaims, and `observedGeneration` of the
/// status and of each condition, if the write omits them.
pub(super) fn keep_status(new: &mut Value, old: &Value) {
    let Some(status) = new.get_mut("status").filter(|status| status.is_object()) else { return };
    if let Some(class) = tree::some_text(old, "/status/qosClass") {
        tree::set_default(status, "qosClass", class);
    }
    let Some(before) = old.get("status") else { return };
    for key in ["resourceClaimStatuses", "extendedResourceClaimStatus"] {
        if let Some(value) = before.get(key) {
            tree::set_default(status, key, value.clone());
        }
    }
    if tree::list(status, "/resourceClaimStatuses").is_empty() {
        tree::remove(status, "resourceClaimStatuses");
    }
    keep_observed(status, before);
    let mut known: HashMap<&str, VecDeque<&Value>> = HashMap::new();
    for condition in tree::list(before, "/conditions") {
        known.entry(tree::text(condition, "/type")).or_default().push_back(condition);
    }
    for condition in tree::list_mut(status, "/conditions") {
        if let Some(before) = known.get_mut(tree::text(condition, "/type")).and_then(VecDeque::pop_front) {
            keep_observed(condition, before);
        }
    }
}

fn keep_observed(new: &mut Value, old: &Value) {
    let observed = |value: &Value| tree::int(value, "/observedGeneration").filter(|generation| *generation != 0);
    if let (None, Some(generation)) = (observed(new), observed(old)) {
        tree::set(new, "observedGeneration", generation);
    }
}

/// Takes only the pod's `resources`, and the containers' `resources` and `resizePolicy`, from `new`.
pub(super) fn resized_only(new: &mut Value, old: &Value) {
    let updated = new.clone();
    super::take_from_old(new, old, &[]);
    if let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut) {
        match tree::at(&updated, "/spec/resources") {
            Some(wanted) => spec.insert("resources".to_owned(), wanted.clone()),
            None => spec.shift_remove("resources"),
        };
    }
    for list in ["/spec/containers", "/spec/initContainers"] {
        let wanted: HashMap<&str, &Value> =
            tree::list(&updated, list).iter().map(|container| (tree::text(container, "/name"), container)).collect();
        for container in tree::list_mut(new, list) {
            let Some(source) = wanted.get(tree::text(container, "/name")) else { continue };
            for key in ["resources", "resizePolicy"] {
                if let Some(value) = source.get(key) {
                    tree::set(container, key, value.clone());
                }
            }
        }
    }
}
