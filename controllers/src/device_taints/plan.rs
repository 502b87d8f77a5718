//! Decides when a `NoExecute` device taint evicts the pods of a claim, and what a DeviceTaintRule reports. Pure.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaint, ResourceClaim};
use pintle_rules::device_taints::tolerates;

pub(super) const NO_EXECUTE: &str = "NoExecute";

pub(super) fn devices(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let allocation = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
    allocation.and_then(|allocation| allocation.devices.as_ref()?.results.as_deref()).unwrap_or_default()
}

/// When `taint` evicts the users of `device`; `None` if it never does. `known_since` stands in for a missing `timeAdded`.
pub(super) fn eviction_time(
    device: &DeviceRequestAllocationResult,
    taint: &DeviceTaint,
    known_since: Timestamp,
) -> Option<Timestamp> {
    if taint.effect != NO_EXECUTE {
        return None;
    }
    let tolerations = device.tolerations.iter().flatten().filter(|toleration| tolerates(toleration, taint));
    // One toleration without a limit tolerates the taint forever.
    let limits = tolerations.map(|toleration| toleration.toleration_seconds).collect::<Option<Vec<_>>>()?;
    let seconds = limits.into_iter().min().unwrap_or(0).max(0);
    taint.time_added.as_ref().map_or(known_since, |time| time.0).checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// Whether evictions are in progress, the reason and the message, for a rule that affects this many pods.
pub(super) fn progress(effect: &str, pods: usize) -> (bool, &'static str, String) {
    match (effect, pods) {
        (NO_EXECUTE, 0) => (false, "Completed", "No pod needs to be evicted.".to_owned()),
        (NO_EXECUTE, 1) => (true, "PodsPendingEviction", "1 pod needs to be evicted.".to_owned()),
        (NO_EXECUTE, _) => (true, "PodsPendingEviction", format!("{pods} pods need to be evicted.")),
        ("None", 1) => (false, "NoEffect", "1 pod would be evicted if the effect was NoExecute.".to_owned()),
        ("None", _) => (false, "NoEffect", format!("{pods} pods would be evicted if the effect was NoExecute.")),
        _ => (false, "OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn toleration_delays_eviction_from_taint_time_added() {
        let after = |effect: &str, tolerations: Value| {
            let taint = from_value(json!({"key": "hot", "effect": effect, "timeAdded": "1970-01-01T00:01:40Z"}));
            let device = from_value(json!({"tolerations": tolerations})).expect("result");
            eviction_time(&device, &taint.expect("taint"), Timestamp::UNIX_EPOCH).map(Timestamp::as_second)
        };
        let lasting = |seconds: i64| json!({"operator": "Exists", "tolerationSeconds": seconds});
        assert_eq!(after(NO_EXECUTE, json!([])), Some(100));
        assert_eq!(after(NO_EXECUTE, json!([{"key": "cold", "operator": "Exists"}])), Some(100));
        assert_eq!(after(NO_EXECUTE, json!([lasting(60), lasting(30)])), Some(130));
        assert_eq!(after(NO_EXECUTE, json!([lasting(-5)])), Some(100));
        assert_eq!(after(NO_EXECUTE, json!([lasting(i64::MAX)])), None);
        assert_eq!(after(NO_EXECUTE, json!([lasting(30), {"operator": "Exists"}])), None);
        assert_eq!(after("NoSchedule", json!([])), None);
    }
}
