//! Decides which nodes are eligible for a DaemonSet's pods, and pins a pod to its node. Pure.
//!
//! Invariant: daemon pods tolerate the taints meant for ordinary pods (cordons, pressure), so a node in trouble keeps
//! its daemons.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Toleration,
};
use pintle_rules::placement::{NodeQuery, tolerates};
use pintle_rules::pod_view::PodView;

const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";

/// Taints that all daemon pods tolerate indefinitely.
const TOLERATED: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", NO_EXECUTE),
    ("node.kubernetes.io/unreachable", NO_EXECUTE),
    ("node.kubernetes.io/disk-pressure", NO_SCHEDULE),
    ("node.kubernetes.io/memory-pressure", NO_SCHEDULE),
    ("node.kubernetes.io/pid-pressure", NO_SCHEDULE),
    ("node.kubernetes.io/unschedulable", NO_SCHEDULE),
];
/// The taint that `hostNetwork` daemon pods also tolerate.
const NO_NETWORK: (&str, &str) = ("node.kubernetes.io/network-unavailable", NO_SCHEDULE);

/// Whether a DaemonSet should run on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    /// The node should run a pod.
    Runs,
    /// An existing pod stays, but none is created.
    Stays,
    Never,
}

/// The node requirements of one DaemonSet's pods, compiled once and matched against every node.
pub(super) struct Demand {
    node: Option<String>,
    labels: BTreeMap<String, String>,
    affinity: Option<NodeQuery>,
    tolerations: Vec<Toleration>,
}

impl Demand {
    pub fn of(template: &PodSpec) -> Self {
        let affinity = template.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
        let required = affinity.and_then(|nodes| nodes.required_during_scheduling_ignored_during_execution.as_ref());
        Self {
            node: template.node_name.clone().filter(|name| !name.is_empty()),
            labels: template.node_selector.clone().unwrap_or_default(),
            affinity: required.map(|required| NodeQuery::compile(&required.node_selector_terms)),
            tolerations: tolerations(template),
        }
    }

    pub fn fit(&self, node: &Node) -> Fit {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let none = BTreeMap::new();
        let labels = node.metadata.labels.as_ref().unwrap_or(&none);
        let wanted = self.node.as_deref().is_none_or(|only| only == name)
            && self.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.affinity.as_ref().is_none_or(|query| query.matches(name, labels));
        if !wanted {
            return Fit::Never;
        }
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
        let repelled =
            |effect: &str| taints.iter().any(|taint| taint.effect == effect && !tolerates(&self.tolerations, taint));
        match (repelled(NO_EXECUTE), repelled(NO_SCHEDULE)) {
            (true, _) => Fit::Never,
            (false, true) => Fit::Stays,
            (false, false) => Fit::Runs,
        }
    }
}

/// The tolerations of a daemon pod: its template's, and those that all of them have.
fn tolerations(template: &PodSpec) -> Vec<Toleration> {
    let mut all = template.tolerations.clone().unwrap_or_default();
    let network = (template.host_network == Some(true)).then_some(NO_NETWORK);
    for (key, effect) in TOLERATED.into_iter().chain(network) {
        let toleration = Toleration {
            key: Some(key.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        };
        // A toleration without a time limit replaces the same one with `tolerationSeconds`.
        let same = all.iter_mut().find(|one| Toleration { toleration_seconds: None, ..(*one).clone() } == toleration);
        match same {
            Some(same) => *same = toleration,
            None => all.push(toleration),
        }
    }
    all
}

/// Pins `pod` to `node` by node affinity, so that the scheduler binds it there and nowhere else.
pub(super) fn tie(pod: &mut Pod, node: &str) {
    let spec = pod.spec.get_or_insert_default();
    spec.tolerations = Some(tolerations(spec));
    let named = NodeSelectorRequirement {
        key: "metadata.name".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm { match_fields: Some(vec![named]), match_expressions: None };
    let affinity: &mut Affinity = spec.affinity.get_or_insert_default();
    let nodes: &mut NodeAffinity = affinity.node_affinity.get_or_insert_default();
    // The node already matches the template's affinity, so its name can replace those terms.
    nodes.required_during_scheduling_ignored_during_execution = Some(NodeSelector { node_selector_terms: vec![term] });
}

/// The node a pod is on, or is made for.
pub(super) fn node_of(pod: &PodView) -> Option<&str> {
    if let Some(name) = pod.node() {
        return Some(name);
    }
    let nodes = pod.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &nodes.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let mut fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    let named = fields.find(|field| field.key == "metadata.name" && field.operator == "In")?;
    match named.values.as_deref()? {
        [name] => Some(name),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// A template that wants Linux nodes, on a node with `labels` and `taints` (`key:effect`).
    #[track_caller]
    fn check(template: Value, os: &str, taints: &str, want: Fit) {
        let mut spec = json!({"containers": [], "nodeSelector": {"os": "linux"}});
        spec.as_object_mut().expect("object").extend(template.as_object().cloned().expect("object"));
        let spec: PodSpec = serde_json::from_value(spec).expect("spec");
        let taints = taints.split_whitespace().filter_map(|taint| taint.rsplit_once(':'));
        let taints: Vec<Value> = taints.map(|(key, effect)| json!({"key": key, "effect": effect})).collect();
        let node = json!({"metadata": {"name": "n1", "labels": {"os": os}}, "spec": {"taints": taints}});
        let node: Node = serde_json::from_value(node).expect("node");
        assert_eq!(Demand::of(&spec).fit(&node), want);
    }

    #[test]
    fn daemon_pods_respect_node_selection_and_taints() {
        check(json!({}), "linux", "", Fit::Runs);
        check(json!({}), "plan9", "", Fit::Never);
        check(json!({"nodeName": "n2"}), "linux", "", Fit::Never);
        check(json!({}), "linux", "gpu:NoSchedule", Fit::Stays);
        check(json!({}), "linux", "gpu:NoExecute", Fit::Never);
        check(json!({}), "linux", "gpu:PreferNoSchedule", Fit::Runs);
        check(json!({"tolerations": [{"key": "gpu", "operator": "Exists"}]}), "linux", "gpu:NoExecute", Fit::Runs);
        let by_name = |name: &str| {
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]});
            json!({"affinity": {"nodeAffinity":
                {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}})
        };
        check(by_name("n1"), "linux", "", Fit::Runs);
        check(by_name("n2"), "linux", "", Fit::Never);
    }

    #[test]
    fn unhealthy_node_keeps_its_daemon_pods() {
        let trouble = "node.kubernetes.io/unschedulable:NoSchedule node.kubernetes.io/not-ready:NoExecute";
        check(json!({}), "linux", trouble, Fit::Runs);
        let no_network = "node.kubernetes.io/network-unavailable:NoSchedule";
        check(json!({}), "linux", no_network, Fit::Stays);
        check(json!({"hostNetwork": true}), "linux", no_network, Fit::Runs);
    }

    #[test]
    fn pod_is_pinned_to_its_node_by_name() {
        let term = json!({"matchExpressions": [{"key": "os", "operator": "In", "values": ["linux"]}]});
        let short = json!({"key": TOLERATED[0].0, "operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": 5});
        let spec = json!({"containers": [], "tolerations": [short], "affinity": {"nodeAffinity":
            {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}});
        let mut pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("pod");
        assert_eq!(node_of(&PodView::from(&pod)), None);
        tie(&mut pod, "n1");
        assert_eq!(node_of(&PodView::from(&pod)), Some("n1"));
        let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_ref()).expect("tolerations");
        assert_eq!(tolerations.len(), TOLERATED.len());
        assert!(tolerations.iter().all(|toleration| toleration.toleration_seconds.is_none()));
        pod.spec.as_mut().expect("spec").node_name = Some("n2".to_owned());
        assert_eq!(node_of(&PodView::from(&pod)), Some("n2"));
    }
}
