//! One page of the node table, with the resource requests of each node's pods. No I/O.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;
use pintle_api::amounts::{self, Side};
use pintle_api::quantity::Quantity;
use pintle_rules::pod_view::PodView;
use serde::Serialize;
use serde_json::json;

use crate::{limits, overview};

#[derive(Debug, Serialize)]
pub struct Window {
    total: usize,
    rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    name: String,
    is_ready: bool,
    is_cordoned: bool,
    allocatable: Load,
    /// `None` if the user may not list pods.
    requested: Option<Load>,
}

/// CPU in cores, memory in bytes, and a pod count.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Load {
    cpu: f64,
    memory: f64,
    pods: f64,
}

/// The nodes whose names contain `search`, from `offset` on.
pub fn window(nodes: &[Arc<Node>], pods: Option<&[Arc<PodView>]>, search: &str, offset: usize) -> Window {
    let name = |node: &Node| node.metadata.name.clone().unwrap_or_default();
    let found: Vec<&Arc<Node>> = nodes.iter().filter(|node| name(node).contains(search.trim())).collect();
    let shown = found.iter().skip(offset).take(limits::NODES);
    let mut requested: HashMap<String, Load> = shown.clone().map(|node| (name(node), Load::default())).collect();
    for pod in pods.unwrap_or_default() {
        let is_over =
            matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"));
        let Some(spec) = pod.spec.as_ref().filter(|_| !is_over) else { continue };
        let Some(load) = spec.node_name.as_ref().and_then(|node| requested.get_mut(node)) else { continue };
        let spec = json!({"containers": spec.containers, "initContainers": spec.init_containers, "overhead": spec.overhead, "resources": spec.resources});
        let request = amounts::asked(&json!({"spec": spec}), Side::Requests);
        let [cpu, memory] = ["cpu", "memory"].map(|name| request.get(name).map_or(0.0, |amount| amount.as_f64()));
        *load = Load { cpu: load.cpu + cpu, memory: load.memory + memory, pods: load.pods + 1.0 };
    }
    let row = |node: &&Arc<Node>| Row {
        name: name(node),
        is_ready: overview::is_ready(node),
        is_cordoned: node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)),
        allocatable: node.status.as_ref().and_then(|status| status.allocatable.as_ref()).map(load).unwrap_or_default(),
        requested: pods.and_then(|_| requested.remove(&name(node))),
    };
    Window { total: found.len(), rows: shown.map(row).collect() }
}

fn load(amounts: &BTreeMap<String, Written>) -> Load {
    let of = |name: &str| {
        amounts.get(name).and_then(|amount| amount.0.parse::<Quantity>().ok()).map_or(0.0, |amount| amount.as_f64())
    };
    Load { cpu: of("cpu"), memory: of("memory"), pods: of("pods") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_carries_the_requests_of_its_pods_that_are_not_over() {
        let node = |name: &str| Arc::new(serde_json::from_value(json!({"metadata": {"name": name}})).expect("a node"));
        let pod = |phase: &str| {
            let spec = json!({"nodeName": "w2", "containers": [{"name": "c", "resources": {"requests": {"cpu": "250m", "memory": "1Ki"}}}]});
            Arc::new(serde_json::from_value(json!({"spec": spec, "status": {"phase": phase}})).expect("a pod"))
        };
        let (nodes, pods) = (["other", "w1", "w2"].map(node), ["Running", "Pending", "Failed"].map(pod));
        let actual = window(&nodes, Some(&pods), "w", 1);
        assert_eq!((actual.total, actual.rows.len()), (2, 1));
        assert_eq!(actual.rows[0].requested, Some(Load { cpu: 0.5, memory: 2048.0, pods: 2.0 }));
        assert_eq!(window(&nodes, None, "", 0).rows[2].requested, None);
    }
}
