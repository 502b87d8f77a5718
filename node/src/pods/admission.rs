//! Kubelet admission: decides whether this node accepts a pod bound to it. No I/O.
//!
//! The scheduler has usually checked already, but pods can bypass it, and it knows nothing of sysctls and security
//! profiles. Reasons and messages are the kubelet's, because people and controllers look for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, Taint};
use pintle_rules::placement::{HostPort, NodeQuery, host_ports, tolerates};

use super::config;
use super::plan::Verdict;
use super::security;
use crate::evictions::NodePressure;
use crate::manifests::is_static;
use crate::pod_spec::members;
use crate::pod_spec::resources::{self, Amounts, CRITICAL, Qos};
pub use crate::pod_spec::sysctls::Allowed;
use crate::pod_spec::sysctls::{Namespace, dotted, namespace};

#[doc(hidden)]
pub use crate::compat::admission::*;

/// The node state that admission checks a pod against.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// The node's allocatable resources.
    pub allocatable: Amounts,
    /// The total allocation of all other pods.
    pub others: Allocation,
    /// This node's own object, if it is known.
    pub node: Option<Arc<Node>>,
    /// Whether the kernel has AppArmor.
    pub apparmor: bool,
    /// Whether the runtime supports `supplementalGroupsPolicy: Strict`.
    pub strict_groups: bool,
    pub sysctls: Allowed,
    /// The node's pressure conditions.
    pub pressed: NodePressure,
}

impl Host {
    /// Adds what others set on the Node: labels, taints, and extended resources such as `example.com/licences`.
    pub fn with_node(mut self, node: Option<Arc<Node>>) -> Self {
        let listed = node.as_ref().and_then(|node| node.status.as_ref()).and_then(|status| status.allocatable.as_ref());
        let extended = listed.into_iter().flatten().filter(|(name, _)| is_extended(name));
        self.allocatable.add(&Amounts::of(extended.map(|(name, amount)| (name.as_str(), amount.0.as_str()))));
        self.node = node;
        self
    }
}

/// The node resources that one or more pods occupy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allocation {
    /// The requests, plus one `pods` unit per pod.
    pub amounts: Amounts,
    pub ports: Vec<HostPort>,
}

impl Allocation {
    pub fn of(pod: &Pod) -> Self {
        let mut amounts = resources::pod_requests(pod);
        amounts.add(&Amounts::of([("pods", "1")]));
        Self { amounts, ports: pod.spec.as_ref().map(host_ports).unwrap_or_default() }
    }

    pub fn add(&mut self, other: &Self) {
        self.amounts.add(&other.amounts);
        self.ports.extend_from_slice(&other.ports);
    }
}

/// Whether `name` is an extended resource: one outside the `kubernetes.io` domain.
pub fn is_extended(name: &str) -> bool {
    let domain = name.split_once('/').map(|(domain, _)| domain);
    domain.is_some_and(|domain| domain != "kubernetes.io" && !domain.ends_with(".kubernetes.io"))
}

/// Returns why the node rejects the pod, or `None` if it is admitted.
pub fn refusal(pod: &Pod, host: &Host) -> Option<Verdict> {
    oversized(pod)
        .or_else(|| pressed(pod, host))
        .or_else(|| forbidden_sysctl(pod, &host.sysctls))
        .or_else(|| other_system(pod))
        .or_else(|| strict_groups(pod, host))
        .or_else(|| apparmor(pod, host))
        .or_else(|| insufficient_resources(pod, host))
        .or_else(|| affinity_mismatch(pod, host))
        .or_else(|| taken_port(pod, host))
        .or_else(|| untolerated_taint(pod, host))
        .map(refused)
}

/// Like [`refusal`] while the agent has only its checkpoint, whose pods and Node may be outdated.
pub(super) fn refusal_without_server(pod: &Pod, host: &Host) -> Option<Verdict> {
    let mut why = oversized(pod)
        .or_else(|| forbidden_sysctl(pod, &host.sysctls))
        .or_else(|| other_system(pod))
        .or_else(|| strict_groups(pod, host))
        .or_else(|| apparmor(pod, host));

    // Only a static pod is retried, should the checkpoint turn out to be wrong.
    if is_static(pod) {
        why = why.or_else(|| affinity_mismatch(pod, host)).or_else(|| taken_port(pod, host));
        if lack(pod, host).is_some_and(|(name, _)| !is_extended(&name)) {
            why = why.or_else(|| insufficient_resources(pod, host));
        }
    }
    why.map(refused)
}

fn refused((reason, message): Why) -> Verdict {
    Verdict { reason, message, rejected: true, ..Verdict::default() }
}

/// Whether the pod's requests and host ports fit beside those of the other pods.
pub(super) fn has_room(pod: &Pod, host: &Host) -> bool {
    lack(pod, host).is_none() && taken_port(pod, host).is_none()
}

/// Whether the rejection is due to the Node's labels or taints, of which the agent's copy may be stale.
pub fn is_about_node(verdict: &Verdict) -> bool {
    [AFFINITY, TAINTS].contains(&verdict.reason.as_str())
}

type Why = (String, String);

fn oversized(pod: &Pod) -> Option<Why> {
    let text = "Pod has more containers than this node supports";
    config::is_oversized(pod).then(|| ("TooManyContainers".to_owned(), text.to_owned()))
}

/// Under node pressure only critical pods are admitted. Under memory pressure alone, so are pods that are not
/// BestEffort or that tolerate the taint.
fn pressed(pod: &Pod, host: &Host) -> Option<Why> {
    let NodePressure { memory, disk, pids } = host.pressed;
    let spec = pod.spec.as_ref()?;
    let bears = || {
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".to_owned(),
            effect: "NoSchedule".to_owned(),
            ..Taint::default()
        };
        tolerates(spec.tolerations.as_deref().unwrap_or_default(), &taint)
    };
    let is_critical = spec.priority.unwrap_or(0) >= CRITICAL || is_static(pod);
    let fits = is_critical || (!disk && !pids && (Qos::of(pod) != Qos::BestEffort || bears()));
    if fits || !(memory || disk || pids) {
        return None;
    }
    let names = [(memory, "MemoryPressure"), (disk, "DiskPressure"), (pids, "PIDPressure")];
    let names = names.into_iter().filter(|(is, _)| *is);
    let names: Vec<&str> = names.map(|(_, name)| name).collect();
    Some(("Evicted".to_owned(), format!("The node had condition: [{}]. ", names.join(" "))))
}

fn other_system(pod: &Pod) -> Option<Why> {
    const LABEL: &str = "kubernetes.io/os";
    let label = pod.metadata.labels.as_ref().and_then(|labels| labels.get(LABEL));
    if label.is_some_and(|label| label != "linux") {
        let text = format!("Failed to admit pod as the `{LABEL}` label doesn't match node label");
        return Some(("PodOSSelectorNodeLabelDoesNotMatch".to_owned(), text));
    }
    let wanted = &pod.spec.as_ref()?.os.as_ref()?.name;
    let text = "Failed to admit pod as the OS field doesn't match node OS";
    (wanted != "linux").then(|| ("PodOSNotSupported".to_owned(), text.to_owned()))
}

fn strict_groups(pod: &Pod, host: &Host) -> Option<Why> {
    let wanted = pod.spec.as_ref()?.security_context.as_ref()?.supplemental_groups_policy.as_deref();
    let text = "SupplementalGroupsPolicy=Strict is not supported in this node";
    (wanted == Some("Strict") && !host.strict_groups)
        .then(|| ("SupplementalGroupsPolicyNotSupported".to_owned(), text.to_owned()))
}

fn apparmor(pod: &Pod, host: &Host) -> Option<Why> {
    let confined = members::all(pod)
        .any(|member| security::apparmor(pod, &member).is_some_and(|profile| profile.type_ != "Unconfined"));
    let text = "Cannot enforce AppArmor: AppArmor is not enabled on the host";
    (confined && !host.apparmor).then(|| ("AppArmor".to_owned(), text.to_owned()))
}

fn insufficient_resources(pod: &Pod, host: &Host) -> Option<Why> {
    lack(pod, host).map(|(name, text)| (format!("OutOf{name}"), text))
}

const AFFINITY: &str = "NodeAffinity";
const TAINTS: &str = "TaintToleration";

fn failed(rule: &str, why: &str) -> Option<Why> {
    Some((rule.to_owned(), format!("Predicate {rule} failed: {why}")))
}

/// Rejects a pod whose node selector or required node affinity does not match.
fn affinity_mismatch(pod: &Pod, host: &Host) -> Option<Why> {
    let (spec, node) = (pod.spec.as_ref()?, host.node.as_ref()?);
    let none = BTreeMap::new();
    let (name, labels) = (node.metadata.name.as_deref()?, node.metadata.labels.as_ref().unwrap_or(&none));
    let selected = spec.node_selector.iter().flatten().all(|(key, value)| labels.get(key) == Some(value));
    if selected && required(spec).is_none_or(|query| query.matches(name, labels)) {
        return None;
    }
    failed(AFFINITY, "node(s) didn't match Pod's node affinity/selector")
}

fn required(spec: &PodSpec) -> Option<NodeQuery> {
    let nodes = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = nodes.required_during_scheduling_ignored_during_execution.as_ref()?;
    Some(NodeQuery::compile(&required.node_selector_terms))
}

fn taken_port(pod: &Pod, host: &Host) -> Option<Why> {
    let ports = host_ports(pod.spec.as_ref()?);
    let is_taken = ports.iter().any(|port| host.others.ports.iter().any(|taken| port.conflicts_with(taken)));
    is_taken.then(|| failed("NodePorts", "node(s) didn't have free ports for the requested pod ports")).flatten()
}

/// Rejects a pod that does not tolerate a `NoExecute` taint.
fn untolerated_taint(pod: &Pod, host: &Host) -> Option<Why> {
    let taints = host.node.as_ref()?.spec.as_ref()?.taints.as_ref()?;
    let tolerations = pod.spec.as_ref()?.tolerations.as_deref().unwrap_or_default();
    let is_repelled = taints.iter().any(|taint| taint.effect == "NoExecute" && !tolerates(tolerations, taint));
    is_repelled.then(|| failed(TAINTS, "node(s) had taints that the pod didn't tolerate")).flatten()
}

/// Returns the first resource whose request does not fit, and the message for it.
pub fn lack(pod: &Pod, host: &Host) -> Option<(String, String)> {
    const FIRST: [&str; 4] = ["pods", "cpu", "memory", "ephemeral-storage"];
    let claims = Allocation::of(pod).amounts;
    let others = claims.names().filter(|name| !FIRST.contains(name));
    let lacking = FIRST.into_iter().chain(others).find_map(|name| {
        let requested = claims.milli(name).filter(|milli| *milli > 0)?;
        // An extended resource that the node lacks is accounted elsewhere, for example at cluster level.
        let capacity = match host.allocatable.milli(name) {
            None if is_extended(name) => return None,
            capacity => capacity.unwrap_or(0),
        };
        let used = host.others.amounts.milli(name).unwrap_or(0);
        (requested + used > capacity).then_some((name, requested, used, capacity))
    });
    let (name, requested, used, capacity) = lacking?;
    // Millicores for CPU, whole units for everything else.
    let shown = |milli: i128| if name == "cpu" { milli } else { milli / 1000 };
    let text = format!(
        "Node didn't have enough resource: {name}, requested: {}, used: {}, capacity: {}",
        shown(requested),
        shown(used),
        shown(capacity)
    );
    Some((name.to_owned(), text))
}

fn forbidden_sysctl(pod: &Pod, allowed: &Allowed) -> Option<Why> {
    let spec = pod.spec.as_ref()?;
    let forbidden = spec.security_context.as_ref()?.sysctls.iter().flatten().find_map(|sysctl| {
        let name = dotted(&sysctl.name);
        if !allowed.holds(&name) {
            return Some(format!("{name:?} not allowlisted"));
        }
        let shared = match namespace(&name)? {
            Namespace::Ipc => spec.host_ipc.filter(|shared| *shared).map(|_| "IPC"),
            Namespace::Net => spec.host_network.filter(|shared| *shared).map(|_| "Net"),
        };
        shared.map(|shared| format!("{name:?} not allowed with host {shared} enabled"))
    })?;
    Some(("SysctlForbidden".to_owned(), format!("forbidden sysctl: {forbidden}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(spec: &Value) -> Pod {
        let mut whole = json!({ "containers": [{ "name": "a" }] });
        whole.as_object_mut().expect("object").extend(spec.as_object().expect("object").clone());
        serde_json::from_value(json!({ "spec": whole })).expect("pod")
    }

    fn host() -> Host {
        Host { allocatable: Amounts::of([("cpu", "2"), ("memory", "1Gi"), ("pods", "3")]), ..Host::default() }
    }

    fn taken<const N: usize>(amounts: [(&str, &str); N]) -> Allocation {
        Allocation { amounts: Amounts::of(amounts), ports: Vec::new() }
    }

    fn sysctl(name: &str) -> Value {
        json!({ "securityContext": { "sysctls": [{ "name": name, "value": "1" }] } })
    }

    #[test]
    fn reasons() {
        let security = |value: Value| json!({ "securityContext": value });
        let asks = |name: &str, amount: &str| json!({ "containers": [{ "name": "a", "resources": { "requests": { name: amount } } }] });
        // (spec, reason and message)
        let table = [
            (json!({}), None),
            (json!({ "os": { "name": "linux" } }), None),
            (
                json!({ "os": { "name": "windows" } }),
                Some(("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS")),
            ),
            (security(json!({ "supplementalGroupsPolicy": "Merge" })), None),
            (
                security(json!({ "supplementalGroupsPolicy": "Strict" })),
                Some((
                    "SupplementalGroupsPolicyNotSupported",
                    "SupplementalGroupsPolicy=Strict is not supported in this node",
                )),
            ),
            (security(json!({ "appArmorProfile": { "type": "Unconfined" } })), None),
            (
                security(json!({ "appArmorProfile": { "type": "RuntimeDefault" } })),
                Some(("AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host")),
            ),
            (sysctl("net.ipv4.tcp_syncookies"), None),
            (sysctl("net/ipv4/tcp_syncookies"), None),
            (
                sysctl("net.core.somaxconn"),
                Some(("SysctlForbidden", "forbidden sysctl: \"net.core.somaxconn\" not allowlisted")),
            ),
            (asks("cpu", "1500m"), None),
            (
                asks("cpu", "1600m"),
                Some(("OutOfcpu", "Node didn't have enough resource: cpu, requested: 1600, used: 500, capacity: 2000")),
            ),
            (
                asks("memory", "2Gi"),
                Some((
                    "OutOfmemory",
                    "Node didn't have enough resource: memory, requested: 2147483648, used: 0, capacity: 1073741824",
                )),
            ),
            (asks("example.com/absent", "1"), None),
        ];
        let host = Host { others: taken([("cpu", "500m"), ("pods", "2")]), ..host() };
        for (spec, want) in table {
            let found = refusal(&pod(&spec), &host).map(|verdict| (verdict.reason, verdict.message));
            let want = want.map(|(reason, text)| (reason.to_owned(), text.to_owned()));
            assert_eq!(found, want, "{spec}");
        }
        let full = Host { others: taken([("pods", "3")]), ..host };
        assert_eq!(refusal(&pod(&json!({})), &full).map(|verdict| verdict.reason).as_deref(), Some("OutOfpods"));
    }

    #[test]
    fn what_an_administrator_added_to_the_node_counts() {
        let asks = json!({ "containers": [{ "name": "a", "resources": { "limits": { "example.com/gold": "2" } } }] });
        let node = |amount: &str| -> Node {
            let allocatable = json!({ "example.com/gold": amount, "cpu": "64" });
            serde_json::from_value(json!({ "metadata": {}, "status": { "allocatable": allocatable } })).expect("node")
        };
        for (amount, used, fits) in [("2", "0", true), ("1", "0", false), ("3", "2", false), ("4", "2", true)] {
            let others = taken([("example.com/gold", used)]);
            let host = Host { others, ..host() }.with_node(Some(Arc::new(node(amount))));
            assert_eq!(refusal(&pod(&asks), &host).is_none(), fits, "{amount} there, {used} used");
            assert_eq!(host.allocatable.units("cpu"), Some(2), "the agent knows its own CPUs");
        }
    }

    #[test]
    fn pods_for_other_nodes_and_for_ports_that_are_taken_are_refused() {
        let node = json!({ "metadata": { "name": "n1", "labels": { "zone": "a" } },
            "spec": { "taints": [{ "key": "down", "effect": "NoExecute" }, { "key": "full", "effect": "NoSchedule" }] } });
        let tolerant = |mut spec: Value| {
            spec["tolerations"] = json!([{ "key": "down", "operator": "Exists" }]);
            pod(&spec)
        };
        let port = |port: u16, ip: &str| {
            tolerant(
                json!({ "containers": [{ "name": "a", "ports": [{ "containerPort": 80, "hostPort": port, "hostIP": ip }] }] }),
            )
        };
        let host = Host { others: Allocation::of(&port(8080, "10.0.0.1")), ..host() };
        let host = host.with_node(Some(Arc::new(serde_json::from_value(node).expect("node"))));
        let zones = |values: Value| {
            let terms = json!([{ "matchExpressions": [{ "key": "zone", "operator": "In", "values": values }] }]);
            let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } });
            tolerant(json!({ "affinity": { "nodeAffinity": required } }))
        };
        for (pod, want) in [
            (tolerant(json!({ "nodeSelector": { "zone": "a" } })), None),
            (tolerant(json!({ "nodeSelector": { "zone": "b" } })), Some("NodeAffinity")),
            (zones(json!(["a", "b"])), None),
            (zones(json!(["b"])), Some("NodeAffinity")),
            (port(8080, "10.0.0.2"), None),
            (port(8081, "10.0.0.1"), None),
            (port(8080, ""), Some("NodePorts")),
            (pod(&json!({})), Some("TaintToleration")),
        ] {
            let verdict = refusal(&pod, &host);
            assert_eq!(verdict.as_ref().map(|verdict| verdict.reason.as_str()), want, "{:?}", pod.spec);
            let text = verdict.map(|verdict| verdict.message).unwrap_or_default();
            assert!(want.is_none_or(|rule| text.starts_with(&format!("Predicate {rule} failed: node(s) "))), "{text}");
        }
    }

    #[test]
    fn settings_that_an_administrator_allows() {
        let allowed = Allowed::new(["net.core.somaxconn".into(), "kernel.msg*".into()]).expect("namespaced");
        let host = Host { sysctls: allowed, ..host() };
        for (name, fits) in
            [("net.core.somaxconn", true), ("kernel.msgmax", true), ("net.core.rmem", false), ("vm.swappiness", false)]
        {
            assert_eq!(refusal(&pod(&sysctl(name)), &host).is_none(), fits, "{name}");
        }
        let mut shared = sysctl("kernel.msgmax");
        shared["hostIPC"] = json!(true);
        let text = refusal(&pod(&shared), &host).expect("refused").message;
        assert!(text.ends_with("\"kernel.msgmax\" not allowed with host IPC enabled"), "{text}");
        assert!(Allowed::new(["vm.swappiness".to_owned()]).is_err() && Allowed::new(["*".to_owned()]).is_err());
    }

    #[test]
    fn static_pod_is_admitted_under_pressure() {
        let host = Host { pressed: NodePressure { memory: true, disk: true, pids: true }, ..host() };
        let mut pod = pod(&json!({}));
        assert!(pressed(&pod, &host).is_some());

        pod.metadata.annotations = Some([("kubernetes.io/config.mirror".to_owned(), "hash".to_owned())].into());
        assert!(pressed(&pod, &host).is_none());
    }

    #[test]
    fn pods_stop_exactly_at_the_default_limit() {
        let most = crate::limits::MAX_PODS;
        for count in most - 1..=most + 1 {
            let allocatable = Amounts::of([("pods", most.to_string().as_str())]);
            let host = Host { allocatable, others: taken([("pods", (count - 1).to_string().as_str())]), ..host() };
            let reason = refusal(&pod(&json!({})), &host).map(|verdict| verdict.reason);
            assert_eq!(reason.as_deref(), (count > most).then_some("OutOfpods"), "{count}");
        }
    }
}
