//! Decides how many pods to create and which to delete, and computes the status. Pure.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use pintle_rules::pod_view::PodView;

use super::kind::{Counts, Replicated};
use crate::limits;
use crate::runtime::pods::{self, DeletionCandidate};

/// The action of one reconcile on the number of pods.
#[derive(Debug)]
pub(super) enum Step {
    Nothing,
    Create(usize),
    Delete(Vec<Arc<PodView>>),
}

/// Compares `wanted` with the active pods of `own`. `related` are all pods of the same application, for the choice of
/// nodes to take pods from.
pub(super) fn scale(wanted: i32, own: &[Arc<PodView>], related: &[Arc<PodView>], now: Timestamp) -> Step {
    let active: Vec<&Arc<PodView>> = own.iter().filter(|pod| pod.is_active()).collect();
    let wanted = usize::try_from(wanted).unwrap_or(0);
    match active.len() {
        have if have < wanted => Step::Create((wanted - have).min(limits::POD_BURST)),
        have if have > wanted => Step::Delete(choose(active, (have - wanted).min(limits::POD_BURST), related, now)),
        _ => Step::Nothing,
    }
}

fn choose(active: Vec<&Arc<PodView>>, count: usize, related: &[Arc<PodView>], now: Timestamp) -> Vec<Arc<PodView>> {
    if count == active.len() {
        return active.into_iter().cloned().collect();
    }
    let mut on_node: HashMap<&str, usize> = HashMap::new();
    for pod in related.iter().filter(|pod| pod.is_active()) {
        *on_node.entry(node(pod)).or_default() += 1;
    }
    let mut ranked: Vec<(DeletionCandidate<'_>, &Arc<PodView>)> = active
        .into_iter()
        .map(|pod| (DeletionCandidate { pod, neighbours: on_node.get(node(pod)).copied().unwrap_or(0) }, pod))
        .collect();
    ranked.sort_by(|(a, _), (b, _)| pods::compare_for_deletion(a, b, now));
    ranked.into_iter().take(count).map(|(_, pod)| Arc::clone(pod)).collect()
}

fn node(pod: &PodView) -> &str {
    pod.node().unwrap_or_default()
}

/// Counts the pods of `owner` for its status.
pub(super) fn count<R: Replicated>(owner: &R, own: &[Arc<PodView>], now: Timestamp) -> Counts {
    let labels = owner.template().and_then(|template| template.metadata.as_ref()?.labels.clone()).unwrap_or_default();
    let of = |holds: &dyn Fn(&PodView) -> bool| {
        i32::try_from(own.iter().filter(|pod| holds(pod)).count()).unwrap_or(i32::MAX)
    };
    let carries = |pod: &PodView| has_all(pod.metadata.labels.as_ref(), &labels);
    Counts {
        replicas: of(&PodView::is_active),
        fully_labeled: of(&|pod| pod.is_active() && carries(pod)),
        ready: of(&|pod| pod.is_active() && pod.is_ready()),
        available: of(&|pod| pod.is_active() && pods::has_been_ready_for(pod, owner.min_ready_seconds(), now)),
        terminating: of(&|pod| !pod.is_finished() && pod.metadata.deletion_timestamp.is_some()),
    }
}

fn has_all(labels: Option<&BTreeMap<String, String>>, wanted: &BTreeMap<String, String>) -> bool {
    wanted.iter().all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use k8s_openapi::api::core::v1::ReplicationController;
    use serde_json::json;

    /// Pods as words: name, `@node`, and flags `P`ending, `F`ailed, `R`eady, `D`eleting.
    fn pods_of(text: &str) -> Vec<Arc<PodView>> {
        text.split_whitespace()
            .map(|word| {
                let (name, rest) = word.split_once('@').unwrap_or((word, ":R"));
                let (node, flags) = rest.split_once(':').unwrap_or((rest, "R"));
                let phase = if flags.contains('P') { "Pending" } else if flags.contains('F') { "Failed" } else { "Running" };
                let mut metadata = json!({"name": name, "uid": name, "labels": {"app": "web"}});
                if flags.contains('D') {
                    metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
                }
                let ready = if flags.contains('R') { "True" } else { "False" };
                let pod = json!({"metadata": metadata, "spec": {"nodeName": node, "containers": []}, "status": {"phase": phase,
                    "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
                Arc::new(serde_json::from_value(pod).expect("pod"))
            })
            .collect()
    }

    fn at() -> Timestamp {
        "2026-01-01T01:00:00Z".parse().expect("time")
    }

    #[track_caller]
    fn check(wanted: i32, own: &str, siblings: &str, want: &str) {
        let (own, mut related) = (pods_of(own), pods_of(siblings));
        related.extend(own.iter().cloned());
        let got = match scale(wanted, &own, &related, at()) {
            Step::Nothing => "nothing".to_owned(),
            Step::Create(count) => format!("create {count}"),
            Step::Delete(pods) => {
                let names: Vec<_> = pods.iter().filter_map(|pod| pod.metadata.name.as_deref()).collect();
                format!("delete {}", names.join(" "))
            }
        };
        assert_eq!(got, want);
    }

    #[test]
    fn active_pods_are_scaled_to_desired_replicas() {
        check(3, "a@n1", "", "create 2");
        check(2, "a@n1 b@n2", "", "nothing");
        check(0, "a@n1 b@n2", "", "delete a b");
        check(2, "a@n1 b@n2:F c@n1:D", "", "create 1");
        check(900, "", "", "create 500");
        check(-1, "a@n1", "", "delete a");
    }

    #[test]
    fn unready_pods_and_pods_on_crowded_nodes_are_deleted_first() {
        check(1, "a@n1 b@n2:P c@:P", "", "delete c b");
        check(2, "a@n1 b@n2 c@n2", "", "delete b");
        check(1, "a@n1 b@n2", "x@n2 y@n2", "delete b");
    }

    #[test]
    fn status_counts_active_and_terminating_pods() {
        let set = json!({"metadata": {}, "spec": {"selector": {}, "minReadySeconds": 3600,
            "template": {"metadata": {"labels": {"app": "web"}}}}});
        let set: ReplicaSet = serde_json::from_value(set).expect("replica set");
        let own = pods_of("a@n1 b@n2:P c@n1:RD d@n1:F");
        let counts = count(&set, &own, at());
        let want = Counts { replicas: 2, fully_labeled: 2, ready: 1, available: 1, terminating: 1 };
        assert_eq!(counts, want);
        let earlier = count(&set, &own, "2026-01-01T00:59:59Z".parse().expect("time"));
        assert_eq!(earlier.available, 0);
    }

    #[test]
    fn replication_controller_honours_min_ready_seconds() {
        for (seconds, want) in [(60, 1), (7200, 0)] {
            let owner = json!({"metadata": {}, "spec": {"minReadySeconds": seconds}});
            let owner: ReplicationController = serde_json::from_value(owner).expect("controller");
            assert_eq!(count(&owner, &pods_of("a@n1"), at()).available, want, "{seconds}");
        }
    }
}
