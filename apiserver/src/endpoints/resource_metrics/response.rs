//! Converts an agent's stats summary into NodeMetrics and PodMetrics.

use pintle_api::tree;
use serde_json::{Value, json};

use super::{GROUP, VERSION};
use crate::storage::watch_cache::Object;

/// The window over which rates are averaged: the agents' sampling interval.
const WINDOW: &str = "10s";

/// Returns `None` until the node's agent has taken two samples.
pub fn node(object: &Object, summary: &Value) -> Option<Value> {
    let (usage, at) = usage(summary.get("node")?)?;
    let mut metrics = head(object, "NodeMetrics", at);
    metrics["usage"] = usage;
    Some(metrics)
}

/// Returns `None` if one of the pod's containers is too new to have metrics.
pub fn pod(object: &Object, summary: &Value) -> Option<Value> {
    let is_same = |pod: &&Value| {
        tree::text(pod, "/podRef/name") == object.name() && tree::text(pod, "/podRef/namespace") == object.namespace()
    };
    let found = tree::list(summary, "/pods").iter().find(is_same)?;
    let containers = tree::list(found, "/containers").iter();
    let containers = containers.map(|one| Some(json!({ "name": one.get("name")?, "usage": usage(one)?.0 })));
    let containers = containers.collect::<Option<Vec<Value>>>()?;
    let mut metrics = head(object, "PodMetrics", tree::text(found, "/cpu/time"));
    metrics["containers"] = containers.into();
    Some(metrics)
}

fn head(object: &Object, kind: &str, at: &str) -> Value {
    let stored = object.tree();
    let mut metadata = json!({ "name": object.name(), "creationTimestamp": at });
    if !object.namespace().is_empty() {
        metadata["namespace"] = object.namespace().into();
    }
    if let Some(labels) = tree::at(&stored, "/metadata/labels") {
        metadata["labels"] = labels.clone();
    }
    json!({
        "kind": kind, "apiVersion": format!("{GROUP}/{VERSION}"), "metadata": metadata, "timestamp": at, "window": WINDOW,
    })
}

/// Returns CPU and memory usage as quantities, and the sample time.
fn usage(of: &Value) -> Option<(Value, &str)> {
    let cpu = tree::at(of, "/cpu/usageNanoCores")?.as_u64()?;
    let memory = tree::at(of, "/memory/workingSetBytes")?.as_u64()?;
    let usage = json!({ "cpu": format!("{cpu}n"), "memory": format!("{}Ki", memory.div_ceil(1024)) });
    Some((usage, tree::text(of, "/cpu/time")))
}

#[cfg(test)]
mod tests {
    use pintle_api::kinds;

    use super::*;
    use crate::storage::keys;

    fn object(resource: &str, key: &str, tree: Value) -> Object {
        let slot = keys::slot(kinds::by_resource("", "v1", resource).expect("served")).expect("stored");
        Object::from_tree(slot, key, 1, tree).expect("an object")
    }

    #[test]
    fn resource_metrics_match_metrics_server() {
        let taken = |rate: Value| json!({"cpu": {"time": "2026-01-01T00:00:00Z", "usageNanoCores": rate}, "memory": {"workingSetBytes": 2049}});
        let container =
            |name: &str, rate: Value| pintle_api::patch::merge(taken(rate), &json!({"name": name})).expect("merged");
        let pod_of = |name: &str, containers: Value| json!({"podRef": {"name": name, "namespace": "a"}, "cpu": {"time": "2026-01-01T00:00:00Z"}, "containers": containers});
        let summary = json!({"node": taken(json!(5)), "pods": [
            pod_of("old", json!([container("c", json!(7))])),
            pod_of("new", json!([container("c", json!(7)), container("d", Value::Null)])),
        ]});
        let found = node(&object("nodes", "n1", json!({"metadata": {"name": "n1", "labels": {"a": "b"}}})), &summary);
        let found = found.expect("metrics");
        assert_eq!(
            (&found["usage"], &found["metadata"]["labels"]),
            (&json!({"cpu": "5n", "memory": "3Ki"}), &json!({"a": "b"}))
        );
        let of = |name: &str| pod(&object("pods", &format!("a/{name}"), json!({"metadata": {"name": name}})), &summary);
        let old = of("old").expect("metrics");
        assert_eq!(old["containers"], json!([{"name": "c", "usage": {"cpu": "7n", "memory": "3Ki"}}]));
        assert_eq!((&old["metadata"]["namespace"], &old["timestamp"]), (&json!("a"), &json!("2026-01-01T00:00:00Z")));
        assert_eq!((of("new"), of("gone")), (None, None));
    }
}
