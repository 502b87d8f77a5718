//! ResourceClaims, ResourceSlices and DeviceTaintRules.

use std::collections::HashSet;

use jiff::Timestamp;
use serde_json::Value;

use crate::meta::format_time;
use crate::tree;

/// What identifies a device in the allocation and in the status of a claim.
pub(crate) fn device_id(device: &Value) -> [&str; 4] {
    ["/driver", "/pool", "/device", "/shareID"].map(|field| tree::text(device, field))
}

/// Removes what drivers reported about devices that the write deallocates. The scheduler need not know that field.
pub(super) fn drop_deallocated(new: &mut Value, old: &Value) {
    let allocated =
        |claim| tree::list(claim, "/status/allocation/devices/results").iter().map(device_id).collect::<HashSet<_>>();
    let (before, now) = (allocated(old), allocated(new));
    let is_kept = |device: &&Value| now.contains(&device_id(device)) || !before.contains(&device_id(device));
    let devices: Vec<Value> = tree::list(new, "/status/devices").iter().filter(is_kept).cloned().collect();
    let Some(status) = new.get_mut("status") else { return };
    match devices.is_empty() {
        true => drop(tree::remove(status, "devices")),
        false => tree::set(status, "devices", devices),
    }
}

/// Sets `timeAdded` of the device taints of a ResourceSlice that have none.
pub fn stamp_taints(slice: &mut Value, now: Timestamp) {
    for device in tree::list_mut(slice, "/spec/devices") {
        for taint in tree::list_mut(device, "/taints") {
            tree::set_default(taint, "timeAdded", format_time(now));
        }
    }
}

/// Sets `timeAdded` of a DeviceTaintRule that has none, or whose effect changes: tolerations count from that time.
pub fn stamp_taint_rule(rule: &mut Value, old: Option<&Value>, now: Timestamp) {
    let Some(taint) = rule.get_mut("spec").and_then(|spec| tree::object(spec, "taint")) else { return };
    let before = old.map(|old| &old["spec"]["taint"]);
    if before.is_some_and(|before| before["effect"] != taint["effect"] && before["timeAdded"] == taint["timeAdded"]) {
        tree::remove(taint, "timeAdded");
    }
    tree::set_default(taint, "timeAdded", format_time(now));
}
