//! Selects the pods that nothing else will delete. Pure.
//!
//! As upstream's PodGC: pods of deleted nodes, terminated pods beyond a threshold, terminating pods that were never
//! scheduled, and terminating pods on an out-of-service node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pintle_base::clock::Instant;
use pintle_rules::pod_view::PodView;

pub use crate::compat::pods::pod_gc::*;
use crate::limits;

/// The taint by which an administrator declares that a node is shut down and will not come back as it was.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Since when each missing node has been missed, by this process's own clock.
#[derive(Clone, Debug, Default)]
pub struct Quarantine {
    since: BTreeMap<String, Instant>,
}

impl Quarantine {
    /// Records which nodes are missing now, and returns those whose quarantine is over.
    ///
    /// The pod cache may be ahead of the node cache, and a node may register again; both settle within the quarantine.
    pub fn step(&mut self, missing: &BTreeSet<String>, now: Instant) -> Vec<String> {
        self.since.retain(|name, _| missing.contains(name));
        for name in missing {
            self.since.entry(name.clone()).or_insert(now);
        }
        let over = |since: &Instant| now.saturating_duration_since(*since) >= limits::NODE_QUARANTINE;
        self.since.iter().filter(|(_, since)| over(since)).map(|(name, _)| name.clone()).collect()
    }
}

/// True if the pod is being deleted and has no node whose agent could confirm it.
pub(crate) fn is_terminating_unscheduled(pod: &PodView) -> bool {
    pod.metadata.deletion_timestamp.is_some() && pod.node().is_none()
}

/// True if `node` is neither ready nor expected to come back with its pods.
pub fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    !crate::node_lifecycle::plan::is_ready(node) && taints.into_iter().any(|taint| taint.key == OUT_OF_SERVICE)
}

/// The terminated pods beyond the threshold `keep`: evicted ones first, then the oldest.
pub(crate) fn over_threshold(mut ended: Vec<Arc<PodView>>, keep: usize) -> Vec<Arc<PodView>> {
    ended.retain(|pod| pod.is_finished());
    let over = ended.len().saturating_sub(keep);
    let evicted = |pod: &PodView| pod.status.as_ref().and_then(|status| status.reason.as_deref()) == Some("Evicted");
    let created = |pod: &PodView| pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    ended.sort_by_cached_key(|pod| (!evicted(pod), created(pod), pod.metadata.name.clone()));
    ended.truncate(over);
    ended
}

#[cfg(test)]
mod tests {
    use super::*;
    use pintle_base::clock;
    use serde_json::json;
    use std::time::Duration;

    #[test]
    fn missing_node_counts_as_deleted_after_quarantine_that_resets_when_seen() {
        let (start, mut quarantine) = (clock::now(), Quarantine::default());
        let mut step = |names: &[&str], seconds: u64| {
            let missing = names.iter().map(|name| (*name).to_owned()).collect();
            quarantine.step(&missing, start + Duration::from_secs(seconds)).join(",")
        };
        assert_eq!(step(&["a"], 0), "");
        assert_eq!(step(&["a", "b"], 39), "");
        assert_eq!(step(&["a", "b"], 40), "a");
        assert_eq!(step(&["b"], 60), "");
        assert_eq!(step(&["a", "b"], 79), "b");
        assert_eq!(step(&["a", "b"], 119), "a,b");
    }

    fn pod(name: &str, phase: &str, day: u8, reason: &str) -> Arc<PodView> {
        let metadata = json!({"name": name, "creationTimestamp": format!("2026-01-{day:02}T00:00:00Z")});
        let value = json!({"metadata": metadata, "status": {"phase": phase, "reason": reason}});
        Arc::new(serde_json::from_value(value).expect("pod"))
    }

    #[test]
    fn evicted_then_oldest_terminated_pods_are_deleted_first() {
        let pods = vec![
            pod("young", "Succeeded", 9, ""),
            pod("old", "Failed", 1, ""),
            pod("running", "Running", 1, ""),
            pod("evicted", "Failed", 9, "Evicted"),
        ];
        let names = |keep| {
            let list = over_threshold(pods.clone(), keep);
            list.iter().filter_map(|pod| pod.metadata.name.clone()).collect::<Vec<_>>().join(",")
        };
        assert_eq!([3, 2, 1, 0].map(names), ["", "evicted", "evicted,old", "evicted,old,young"]);
    }

    #[test]
    fn out_of_service_needs_not_ready_node_with_taint() {
        let node = |ready: &str, key: &str| -> Node {
            let taints = json!([{"key": key, "effect": "NoExecute"}]);
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            serde_json::from_value(json!({"metadata": {}, "spec": {"taints": taints}, "status": status})).expect("node")
        };
        assert!(is_out_of_service(&node("Unknown", OUT_OF_SERVICE)));
        assert!(!is_out_of_service(&node("True", OUT_OF_SERVICE)));
        assert!(!is_out_of_service(&node("Unknown", "other")));
    }
}
