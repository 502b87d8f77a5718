//! Which pods fencing leaves alone: those that could not start on another node, and those that opt out.

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, PersistentVolume, Pod, PodSpec, Taint};

use crate::claims::{annotation, local_node};
use crate::object::controller_of;
use crate::placement::tolerates;

/// Annotation of a pod: `disabled` opts out. `enabled` overrides its tolerations, and declares its hostPaths shared.
const CHOICE: &str = "pintle.io/fencing";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Why a pod is neither stopped nor moved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exemption {
    #[error("it has the annotation pintle.io/fencing: disabled")]
    OptedOut,
    #[error("it is a static pod")]
    Static,
    #[error("it belongs to a DaemonSet")]
    Daemon,
    #[error("it has no controller that would replace it")]
    Bare,
    #[error("its volume {0} is local to the node")]
    LocalVolume(String),
    #[error("its node selector or affinity allows no other node")]
    Pinned,
    #[error("it tolerates an unreachable node without a time limit")]
    Tolerates,
}

/// Whether this is the UID that an agent gives a static pod: a hash, whereas the API server assigns UUIDs.
pub fn is_static(uid: &str) -> bool {
    !uid.contains('-')
}

/// Returns a warning if the pod's annotation has a value without a meaning.
pub fn unknown_choice(pod: &Pod) -> Option<String> {
    let value = annotation(&pod.metadata, CHOICE).filter(|value| !matches!(*value, "enabled" | "disabled"))?;
    Some(format!("The annotation {CHOICE}: {value:?} is ignored; use \"enabled\" or \"disabled\""))
}

/// Returns why the pod is exempt, or `None` if it is protected. `volumes` are the PVs of its PVCs.
pub fn exemption(pod: &Pod, volumes: &[&PersistentVolume]) -> Option<Exemption> {
    let choice = annotation(&pod.metadata, CHOICE);
    if choice == Some("disabled") {
        return Some(Exemption::OptedOut);
    }
    if annotation(&pod.metadata, "kubernetes.io/config.mirror").is_some() {
        return Some(Exemption::Static);
    }
    match controller_of(&pod.metadata) {
        None => return Some(Exemption::Bare),
        Some(owner) if owner.kind == "DaemonSet" => return Some(Exemption::Daemon),
        Some(_) => (),
    }

    let spec = pod.spec.as_ref()?;
    let node = spec.node_name.as_deref().unwrap_or_default();
    let has_opted_in = choice == Some("enabled");
    if let Some(volume) = volumes.iter().find(|volume| is_local(volume, node, has_opted_in)) {
        return Some(Exemption::LocalVolume(volume.metadata.name.clone().unwrap_or_default()));
    }
    if is_pinned(spec, node) {
        return Some(Exemption::Pinned);
    }
    if has_opted_in {
        return None;
    }
    if let Some(name) = writable_host_path(spec) {
        return Some(Exemption::LocalVolume(name.to_owned()));
    }
    stays_on_unreachable_node(spec).then_some(Exemption::Tolerates)
}

fn is_local(volume: &PersistentVolume, node: &str, are_host_paths_shared: bool) -> bool {
    let Some(spec) = &volume.spec else { return false };
    let required = spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
    let is_on_host = spec.host_path.is_some() || spec.local.is_some();
    local_node(volume).is_some()
        || required.is_some_and(|selector| selects_only(selector, node))
        || (is_on_host && !are_host_paths_shared)
}

fn is_pinned(spec: &PodSpec, node: &str) -> bool {
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    spec.node_selector.as_ref().is_some_and(|labels| labels.contains_key(HOSTNAME))
        || required.is_some_and(|selector| selects_only(selector, node))
}

/// CSI drivers for local disks have topology keys of their own, whose value is the node's name.
fn selects_only(selector: &NodeSelector, node: &str) -> bool {
    let [term] = selector.node_selector_terms.as_slice() else { return false };
    let names_node = |requirement: &NodeSelectorRequirement| match requirement.values.as_deref() {
        Some([value]) => requirement.operator == "In" && (requirement.key == HOSTNAME || value == node),
        _ => false,
    };
    term.match_expressions.iter().chain(&term.match_fields).flatten().any(names_node)
}

fn writable_host_path(spec: &PodSpec) -> Option<&str> {
    let is_host_path =
        |name: &str| spec.volumes.iter().flatten().any(|volume| volume.name == name && volume.host_path.is_some());
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    mounts.find(|mount| mount.read_only != Some(true) && is_host_path(&mount.name)).map(|mount| mount.name.as_str())
}

fn stays_on_unreachable_node(spec: &PodSpec) -> bool {
    let taint = Taint { key: "node.kubernetes.io/unreachable".into(), effect: "NoExecute".into(), ..Taint::default() };
    let mut tolerations = spec.tolerations.iter().flatten();
    let first = tolerations.find(|toleration| tolerates(std::slice::from_ref(*toleration), &taint));
    first.is_some_and(|toleration| toleration.toleration_seconds.is_none())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(owner: &str, choice: &str, mut spec: Value, volume: Value, want: Option<Exemption>) {
        spec["nodeName"] = json!("n1");
        spec["containers"] = json!([{"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]);
        let owner =
            json!({"apiVersion": "v1", "kind": owner, "name": "o", "uid": "o", "controller": !owner.is_empty()});
        let pod = json!({"metadata": {"ownerReferences": [owner], "annotations": {CHOICE: choice}}, "spec": spec});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let volume = json!({"metadata": {"name": "pv"}, "spec": volume});
        let volume: PersistentVolume = serde_json::from_value(volume).expect("a PV");
        assert_eq!(exemption(&pod, &[&volume]), want);
    }

    #[test]
    fn only_pods_that_can_start_elsewhere_are_protected() {
        let none = || json!({});
        let local = |name: &str| Some(Exemption::LocalVolume(name.to_owned()));
        let host_path = || json!({"volumes": [{"name": "data", "hostPath": {"path": "/srv"}}]});
        let within = |value: &str| {
            let term = json!({"matchExpressions": [{"key": "topology", "operator": "In", "values": [value]}]});
            json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}})
        };

        check("StatefulSet", "", none(), within("zone-a"), None);
        check("StatefulSet", "enabled", none(), within("n1"), local("pv"));
        check("StatefulSet", "disabled", none(), none(), Some(Exemption::OptedOut));
        check("ReplicaSet", "", host_path(), none(), local("data"));
        check("ReplicaSet", "enabled", host_path(), none(), None);
        check("ReplicaSet", "", json!({"nodeSelector": {HOSTNAME: "n1"}}), none(), Some(Exemption::Pinned));
        check("Job", "", json!({"tolerations": [{"operator": "Exists"}]}), none(), Some(Exemption::Tolerates));
        check("DaemonSet", "enabled", none(), none(), Some(Exemption::Daemon));
        check("", "", none(), none(), Some(Exemption::Bare));
    }

    #[test]
    fn misspelled_choice_gets_a_warning() {
        for (value, want) in [("enabled", false), ("disabled", false), ("false", true), ("Disabled", true)] {
            let pod: Pod =
                serde_json::from_value(json!({"metadata": {"annotations": {CHOICE: value}}})).expect("a pod");
            assert_eq!(unknown_choice(&pod).is_some(), want, "{value}");
        }
    }
}
