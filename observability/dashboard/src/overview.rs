//! The overview's counts, and the unready pods grouped by cause. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pintle_client::object::controller_of;
use pintle_rules::pod_view::PodView;
use serde::Serialize;

use crate::limits;

#[derive(Debug, Default, Serialize)]
pub struct Pods<'a> {
    total: usize,
    ready: usize,
    succeeded: usize,
    /// Not ready, and nothing has failed.
    starting: usize,
    /// The number of groups, including those cut from `troubles`.
    groups: usize,
    troubles: Vec<Trouble<'a>>,
}

/// Pods of one owner that are not ready for the same reason.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Trouble<'a> {
    namespace: &'a str,
    /// The name of the group's first pod.
    pod: &'a str,
    reason: &'a str,
    count: usize,
    is_starting: bool,
}

#[derive(Debug, Serialize)]
pub struct Nodes {
    total: usize,
    ready: usize,
    /// The names of the first unready nodes.
    unready: Vec<String>,
}

pub fn pods(all: &[Arc<PodView>]) -> serde_json::Value {
    let mut pods = Pods { total: all.len(), ..Pods::default() };
    let mut groups = BTreeMap::new();
    for pod in all {
        let (namespace, name) =
            (pod.metadata.namespace.as_deref().unwrap_or_default(), pod.metadata.name.as_deref().unwrap_or_default());
        match state(pod) {
            "Ready" => pods.ready += 1,
            "Succeeded" => pods.succeeded += 1,
            reason => {
                let is_starting = ["Pending", "ContainerCreating", "PodInitializing", "Terminating"].contains(&reason);
                pods.starting += usize::from(is_starting);
                let owner = controller_of(&pod.metadata).map_or(name, |owner| &owner.uid);
                let trouble = Trouble { namespace, pod: name, reason, count: 0, is_starting };
                groups.entry((namespace, owner, reason)).or_insert(trouble).count += 1;
            }
        }
    }
    pods.groups = groups.len();
    pods.troubles = groups.into_values().collect();
    pods.troubles.sort_by_key(|one| (one.is_starting, std::cmp::Reverse(one.count), one.namespace, one.pod));
    pods.troubles.truncate(limits::TROUBLES);
    serde_json::json!(pods)
}

/// The pod's state in one word, much as `kubectl get pods` has it.
fn state(pod: &PodView) -> &str {
    let Some(status) = &pod.status else { return "Pending" };
    let condition = |kind: &str| status.conditions.iter().flatten().find(|one| one.type_ == kind);
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let mut reasons = containers.filter_map(|one| {
        let state = one.state.as_ref()?;
        let failed = state.terminated.as_ref().filter(|ended| ended.exit_code != 0);
        state.waiting.as_ref().map(|waiting| &waiting.reason).or(failed.map(|ended| &ended.reason))?.as_deref()
    });
    match status.phase.as_deref() {
        _ if pod.metadata.deletion_timestamp.is_some() => "Terminating",
        Some("Succeeded") => "Succeeded",
        _ if condition("Ready").is_some_and(|ready| ready.status == "True") => "Ready",
        phase => {
            let unscheduled =
                condition("PodScheduled").filter(|one| one.status == "False").and_then(|one| one.reason.as_deref());
            let plain = if phase == Some("Running") { "NotReady" } else { phase.unwrap_or("Pending") };
            status.reason.as_deref().or(unscheduled).or_else(|| reasons.next()).unwrap_or(plain)
        }
    }
}

pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|one| one.type_ == "Ready" && one.status == "True")
}

pub fn nodes(all: &[Arc<Node>]) -> Nodes {
    let unready = all.iter().filter(|node| !is_ready(node));
    let names = unready.clone().take(limits::TROUBLES).filter_map(|node| node.metadata.name.clone());
    Nodes { total: all.len(), ready: all.len() - unready.count(), unready: names.collect() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, owner: &str, status: &Value) -> Arc<PodView> {
        let owner = json!({"apiVersion": "v1", "kind": "K", "name": owner, "uid": owner, "controller": true});
        let pod = json!({"metadata": {"namespace": "a", "name": name, "ownerReferences": [owner]}, "status": status});
        Arc::new(serde_json::from_value(pod).expect("a pod"))
    }

    #[test]
    fn pods_of_one_owner_and_reason_are_one_trouble_and_failures_come_first() {
        let stuck = json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]});
        let mut all = vec![
            pod("ready", "x", &json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})),
            pod("x1", "x", &stuck),
            pod("x2", "x", &stuck),
        ];
        all.extend(
            (0..300)
                .map(|number| pod(&format!("new{number}"), &(number / 2).to_string(), &json!({"phase": "Pending"}))),
        );
        let actual = pods(&all);
        assert_eq!([&actual["total"], &actual["ready"], &actual["starting"], &actual["groups"]], [303, 1, 300, 151]);
        assert_eq!(
            actual["troubles"][0],
            json!({"namespace": "a", "pod": "x1", "reason": "Unschedulable", "count": 2, "isStarting": false})
        );
        assert_eq!(actual["troubles"].as_array().map(Vec::len), Some(limits::TROUBLES));
    }
}
