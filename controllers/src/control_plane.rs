//! Internal. The control-plane label of a Node, and what it means for the pods there. Pure; the servers set it.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Affinity, Node, NodeSelector};
use kube::ResourceExt;
use pintle_rules::placement::NodeQuery;
use pintle_rules::pod_view::PodView;

pub const LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Annotation of a Node: a server has set [`LABEL`], and will not set it again.
pub const MARKER: &str = "pintle.io/control-plane-labelled";
const LEGACY_LABEL: &str = "node-role.kubernetes.io/master";

/// Whether the node is expected to run no workloads. A server runs them like any node, so its own label does not count.
pub(crate) fn is_dedicated(node: &Node) -> bool {
    let labels = node.labels();
    labels.contains_key(LEGACY_LABEL) || (labels.contains_key(LABEL) && !node.annotations().contains_key(MARKER))
}

/// Names a workload that fits `node` only without [`LABEL`]. DaemonSets are checked by their templates, because their
/// pods select a node by its name.
pub fn displaced_workload(node: &Node, daemon_sets: &[Arc<DaemonSet>], pods: &[Arc<PodView>]) -> Option<String> {
    for set in daemon_sets {
        let template = set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
        if template.is_some_and(|spec| excludes_label(spec.affinity.as_ref(), node)) {
            return Some(format!("DaemonSet {}/{}", set.namespace().unwrap_or_default(), set.name_any()));
        }
    }
    for pod in pods {
        let Some(spec) = &pod.spec else { continue };
        if spec.node_name == node.metadata.name && !pod.is_finished() && excludes_label(spec.affinity.as_deref(), node)
        {
            return Some(format!("pod {}/{}", pod.namespace().unwrap_or_default(), pod.name_any()));
        }
    }
    None
}

fn excludes_label(affinity: Option<&Affinity>, node: &Node) -> bool {
    let Some(selector) = affinity.and_then(required_selector) else { return false };
    let query = NodeQuery::compile(&selector.node_selector_terms);
    let mut labelled = node.labels().clone();
    labelled.insert(LABEL.to_owned(), String::new());

    let name = node.name_any();
    query.matches(&name, node.labels()) && !query.matches(&name, &labelled)
}

fn required_selector(affinity: &Affinity) -> Option<&NodeSelector> {
    affinity.node_affinity.as_ref()?.required_during_scheduling_ignored_during_execution.as_ref()
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn object<K: DeserializeOwned>(spec: Value) -> Arc<K> {
        let object = json!({"metadata": {"namespace": "ns", "name": "a"}, "spec": spec});
        Arc::new(serde_json::from_value(object).expect("an object"))
    }

    fn spec(node: &str, operator: &str) -> Value {
        let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": LABEL, "operator": operator}]}]});
        let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
        json!({"nodeName": node, "containers": [], "affinity": affinity})
    }

    #[test]
    fn workloads_that_avoid_the_control_plane_are_found() {
        let node: Arc<Node> = object(json!({}));
        let with_pod = |spec: Value| displaced_workload(&node, &[], &[object(spec)]);
        assert_eq!(with_pod(spec("a", "DoesNotExist")).as_deref(), Some("pod ns/a"));
        assert_eq!(with_pod(spec("b", "DoesNotExist")), None);
        assert_eq!(with_pod(spec("a", "Exists")), None);

        let set = object(json!({"selector": {}, "template": {"spec": spec("", "DoesNotExist")}}));
        assert_eq!(displaced_workload(&node, &[set], &[]).as_deref(), Some("DaemonSet ns/a"));
    }
}
