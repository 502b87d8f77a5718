//! Pods: the QoS class, and the restricted writes that their subresources allow.

use std::collections::{HashMap, VecDeque};

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::meta::format_time;
use crate::quantity::Quantity;
use crate::tree;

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

/// Preserves fields across a status write: the QoS class always, and `observedGeneration` of the status and of each
/// condition if the write omits it.
pub(super) fn keep_status(new: &mut Value, old: &Value) {
    let Some(status) = new.get_mut("status").filter(|status| status.is_object()) else { return };
    if let Some(class) = tree::some_text(old, "/status/qosClass") {
        tree::set(status, "qosClass", class);
    }
    let Some(before) = old.get("status") else { return };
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

/// Takes only the containers' `resources` and `resizePolicy` from `new`.
pub(super) fn resized_only(new: &mut Value, old: &Value) {
    let updated = new.clone();
    super::take_from_old(new, old, &[]);
    // Taken over so that validation rejects a change, which would otherwise be dropped in silence.
    if let (Some(spec), Some(wanted)) = (new.get_mut("spec"), tree::at(&updated, "/spec/resources")) {
        tree::set(spec, "resources", wanted.clone());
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
