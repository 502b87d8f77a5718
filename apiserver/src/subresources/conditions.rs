//! Sets a condition in an object's status.

use pintle_api::meta::format_time;
use serde_json::{Value, json};

use crate::storage::lister::{items, text};

/// Sets a condition of `object.status`; its transition time moves only if its status does.
pub(crate) fn set_condition(object: &mut Value, mut condition: Value, now: i64) {
    let kind = text(&condition, "/type").to_owned();
    let old = items(object, "/status/conditions").find(|old| text(old, "/type") == kind).cloned();
    let unchanged = old.as_ref().filter(|old| text(old, "/status") == text(&condition, "/status"));
    let since = unchanged.map(|old| text(old, "/lastTransitionTime").to_owned()).filter(|since| !since.is_empty());
    let now = jiff::Timestamp::from_second(now).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    condition["lastTransitionTime"] = since.unwrap_or_else(|| format_time(now)).into();
    if !object["status"].is_object() {
        object["status"] = json!({});
    }
    if !object["status"]["conditions"].is_array() {
        object["status"]["conditions"] = json!([]);
    }
    if let Some(conditions) = object["status"]["conditions"].as_array_mut() {
        match conditions.iter_mut().find(|old| text(old, "/type") == kind) {
            Some(old) => *old = condition,
            None => conditions.push(condition),
        }
    }
}
