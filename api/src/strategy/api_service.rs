//! Local APIServices, which have no Service. This server handles their requests itself, so they are always available.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::meta::format_time;
use crate::tree;

const AVAILABLE: &str = "Available";
const LOCAL: [(&str, &str); 3] =
    [("status", "True"), ("reason", "Local"), ("message", "Local APIServices are always available")];

/// Marks a local APIService as available. Returns false if it already was, or is not local.
pub fn local_condition(service: &mut Value, now: Timestamp) -> bool {
    if tree::at(service, "/spec/service").is_some_and(Value::is_object) {
        return false;
    }
    let Some(status) = tree::object(service, "status") else { return false };
    let mut conditions = tree::list(status, "/conditions").to_vec();
    let is_current = |one: &Value| LOCAL.iter().all(|(key, value)| one[*key] == *value);
    let old = conditions.iter().position(|one| one["type"] == AVAILABLE);
    if old.is_some_and(|at| is_current(&conditions[at])) {
        return false;
    }
    let mut condition = json!({ "type": AVAILABLE, "lastTransitionTime": format_time(now) });
    LOCAL.iter().for_each(|(key, value)| tree::set(&mut condition, key, *value));
    match old {
        Some(at) => conditions[at] = condition,
        None => conditions.push(condition),
    }
    tree::set(status, "conditions", conditions);
    true
}
