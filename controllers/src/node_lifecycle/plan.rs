//! Computes a node's conditions and taints, and when its pods are evicted. Pure.
//!
//! A node's heartbeats are its Lease and its status. After the grace period without one, its conditions become Unknown
//! and it is tainted unreachable; pods are evicted when they no longer tolerate the taint. This follows upstream's
//! node-monitor-grace-period, taint-based eviction (KEP-166) and full disruption mode.
//!
//! Invariant: durations are measured on this process's monotonic clock, from when it saw their start itself. The wall
//! clock is only written into objects, for users to read.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::LeaseSpec;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pintle_base::clock::Instant;
use pintle_rules::pod_view::PodView;

pub use crate::compat::pods::node_lifecycle::*;
use crate::limits;

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
pub const NO_EXECUTE: &str = "NoExecute";
pub const NO_SCHEDULE: &str = "NoSchedule";

/// Conditions a kubelet reports; all become Unknown when it falls silent.
const REPORTED: &[&str] = &["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// Conditions that are shown as NoSchedule taints while they are True.
const PRESSURE_TAINTS: &[(&str, &str)] = &[
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Returns a node's grace period. `grace` is the one for a node that renews its Lease every few seconds.
///
/// A Lease with a longer duration (at most [`limits::MAX_LEASE_DURATION`]) is renewed less often. For such a node, the
/// server that holds its session notices a disconnect and clears the Lease's holder; the node then has half of `grace`
/// to come back.
pub fn grace(grace: Duration, lease: Option<&LeaseSpec>) -> Duration {
    match lease {
        None => grace,
        Some(lease) if lease.holder_identity.as_deref().unwrap_or_default().is_empty() => grace / 2,
        Some(lease) => {
            let lasts =
                lease.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or_default();
            grace.max(Duration::from_secs(lasts).min(limits::MAX_LEASE_DURATION))
        }
    }
}

/// The least grace period of a node that has not posted its status yet; zero for other nodes.
pub(super) fn startup_grace(node: &Node) -> Duration {
    if status_of(node, "Ready").is_none() { limits::NODE_STARTUP_GRACE } else { Duration::ZERO }
}

/// The deprecated labels for OS and architecture that differ from their successors, with the values to set.
pub(super) fn outdated_beta_labels(node: &Node) -> BTreeMap<String, String> {
    let mut outdated = BTreeMap::new();
    for stable in ["kubernetes.io/arch", "kubernetes.io/os"] {
        let beta = format!("beta.{stable}");
        if let Some(value) = node.labels().get(stable)
            && node.labels().get(&beta) != Some(value)
        {
            outdated.insert(beta, value.clone());
        }
    }
    outdated
}

/// The conditions of a node that fell silent; `None` if they say so already.
pub fn silent_conditions(node: &Node, now: Timestamp) -> Option<Vec<NodeCondition>> {
    let old: &[NodeCondition] =
        node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let mut conditions = old.to_vec();
    for kind in REPORTED {
        let (reason, message) = if old.iter().any(|condition| condition.type_ == *kind) {
            ("NodeStatusUnknown", "Kubelet stopped posting node status.")
        } else {
            ("NodeStatusNeverUpdated", "Kubelet never posted node status.")
        };
        match conditions.iter_mut().find(|condition| condition.type_ == *kind) {
            Some(condition) if condition.status == "Unknown" => (),
            Some(condition) => {
                condition.status = "Unknown".to_owned();
                condition.reason = Some(reason.to_owned());
                condition.message = Some(message.to_owned());
                condition.last_transition_time = Some(Time(now));
            }
            None => conditions.push(NodeCondition {
                type_: (*kind).to_owned(),
                status: "Unknown".to_owned(),
                reason: Some(reason.to_owned()),
                message: Some(message.to_owned()),
                last_transition_time: Some(Time(now)),
                last_heartbeat_time: node.metadata.creation_timestamp.clone(),
            }),
        }
    }
    (conditions != old).then_some(conditions)
}

fn status_of<'a>(node: &'a Node, kind: &str) -> Option<&'a str> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == kind).map(|condition| condition.status.as_str())
}

pub fn is_ready(node: &Node) -> bool {
    status_of(node, "Ready") == Some("True")
}

/// Whether pods may be evicted from a lost node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// Start evicting.
    Start,
    /// Continue if eviction has begun, but do not start it.
    Hold,
    /// Evict nothing: no node is ready, so the fault is more likely the control plane's, and no node could take the
    /// pods.
    Stop,
}

/// The key of the taint for a node that is not ready or unreachable.
fn lost(node: &Node) -> Option<&'static str> {
    match status_of(node, "Ready") {
        Some("False") => Some(NOT_READY),
        Some("Unknown") => Some(UNREACHABLE),
        _ => None,
    }
}

pub(super) fn is_evicted(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    taints.iter().any(is_lost_node_taint)
}

/// True for the `NoExecute` taints of a node that is not ready or unreachable.
pub(super) fn is_lost_node_taint(taint: &Taint) -> bool {
    taint.effect == NO_EXECUTE && [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
}

/// True if the node is lost and has no `NoExecute` taint for that yet.
pub fn awaits_eviction(node: &Node) -> bool {
    lost(node).is_some() && !is_evicted(node)
}

/// The taints that the node should have, or `None` if it has them. Taints set by others stay, in their order.
pub fn taints(node: &Node, eviction: Eviction, now: Timestamp) -> Option<Vec<Taint>> {
    let evicts = match eviction {
        Eviction::Start => true,
        Eviction::Hold => is_evicted(node),
        Eviction::Stop => false,
    };
    let mut wanted: Vec<(&str, &str)> = Vec::new();
    match lost(node) {
        Some(key) if evicts => wanted.extend([(key, NO_SCHEDULE), (key, NO_EXECUTE)]),
        Some(key) => wanted.push((key, NO_SCHEDULE)),
        None if is_ready(node) => (),
        None => wanted.push((NOT_READY, NO_SCHEDULE)),
    }
    let pressures = PRESSURE_TAINTS.iter().filter(|(condition, _)| status_of(node, condition) == Some("True"));
    wanted.extend(pressures.map(|(_, taint)| (*taint, NO_SCHEDULE)));
    let spec = node.spec.as_ref();
    if spec.and_then(|spec| spec.unschedulable) == Some(true) {
        wanted.push((UNSCHEDULABLE, NO_SCHEDULE));
    }
    let old: &[Taint] = spec.and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let ours = |taint: &Taint| {
        let key = taint.key.as_str();
        let is_condition = [NOT_READY, UNREACHABLE, UNSCHEDULABLE].contains(&key)
            || PRESSURE_TAINTS.iter().any(|(_, ours)| *ours == key);
        (is_condition && taint.effect == NO_SCHEDULE) || is_lost_node_taint(taint)
    };
    let is = |taint: &Taint, (key, effect): (&str, &str)| taint.key == key && taint.effect == effect;
    let mut taints: Vec<Taint> =
        old.iter().filter(|taint| !ours(taint) || wanted.iter().any(|want| is(taint, *want))).cloned().collect();
    for (key, effect) in wanted {
        if !taints.iter().any(|taint| is(taint, (key, effect))) {
            let time_added = (effect == NO_EXECUTE).then_some(Time(now));
            taints.push(Taint { key: key.to_owned(), effect: effect.to_owned(), value: None, time_added });
        }
    }
    (taints != old).then_some(taints)
}

/// How long a pod may stay on a node with `NoExecute` taints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stay {
    Forever,
    For(Duration),
}

/// How long `pod` may stay on a node with `taints`.
pub(crate) fn tolerated_stay(pod: &PodView, taints: &[Taint]) -> Stay {
    let tolerations: &[Toleration] = pod.spec.as_ref().map_or(&[], |spec| &spec.tolerations);
    let mut shortest: Option<Duration> = None;
    for taint in taints.iter().filter(|taint| taint.effect == NO_EXECUTE) {
        // The first match counts, as upstream. One without a time tolerates forever.
        let seconds = match tolerations.iter().find(|toleration| tolerates(toleration, taint)) {
            Some(toleration) => toleration.toleration_seconds,
            None => Some(0),
        };
        let limit = seconds.map(|seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)));
        shortest = match (shortest, limit) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
    }
    shortest.map_or(Stay::Forever, Stay::For)
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let effect = toleration.effect.as_deref().unwrap_or("");
    let key = toleration.key.as_deref().unwrap_or("");
    if !effect.is_empty() && effect != taint.effect {
        return false;
    }
    match toleration.operator.as_deref().unwrap_or("Equal") {
        "Exists" => key.is_empty() || key == taint.key,
        _ => key == taint.key && toleration.value.as_deref().unwrap_or("") == taint.value.as_deref().unwrap_or(""),
    }
}

/// A node's last heartbeat.
#[derive(Debug)]
struct Heartbeat {
    /// Changes with each heartbeat.
    mark: String,
    since: Instant,
    /// The mark has changed while this process was watching, which proves that the node is alive.
    alive: bool,
    /// A grace period has ended since. Restarting the timers does not undo that.
    expired: bool,
}

/// The time of each node's last heartbeat, by this process's own clock.
#[derive(Debug, Default)]
pub struct Memory {
    heard: BTreeMap<String, Heartbeat>,
    /// Only for the methods of earlier releases, in `compat`.
    pub(crate) leaving: BTreeMap<String, HashMap<String, Instant>>,
}

impl Memory {
    /// Records the heartbeat fingerprint `mark` of node `name`, and returns when it last changed.
    pub fn note(&mut self, name: &str, mark: String, now: Instant) -> Instant {
        let first = || Heartbeat { mark: mark.clone(), since: now, alive: false, expired: false };
        let heard = self.heard.entry(name.to_owned()).or_insert_with(first);
        if heard.mark != mark {
            *heard = Heartbeat { mark, since: now, alive: true, expired: false };
        }
        heard.since
    }

    /// Records a heartbeat of `name` as it arrives. Returns true if no reconcile is needed: the node already had one in
    /// this term, less than `grace` ago.
    pub fn hear(&mut self, name: &str, mark: String, now: Instant, grace: Duration) -> bool {
        let before = self.heard.insert(name.to_owned(), Heartbeat { mark, since: now, alive: true, expired: false });
        before.is_some_and(|before| {
            before.alive && !before.expired && now.saturating_duration_since(before.since) < grace
        })
    }

    /// True if this process has seen a heartbeat of `name` in this term. Earlier ones prove nothing.
    pub fn has_heard(&self, name: &str) -> bool {
        self.heard.get(name).is_some_and(|heard| heard.alive)
    }

    /// Records whether `name` is silent now. Returns true if it has been since its last heartbeat.
    pub(super) fn record_silence(&mut self, name: &str, is_silent: bool) -> bool {
        let Some(heard) = self.heard.get_mut(name) else { return is_silent };
        heard.expired |= is_silent;
        heard.expired
    }

    /// Every node gets its full grace again.
    pub fn restart(&mut self, now: Instant) {
        self.heard.values_mut().for_each(|heard| heard.since = now);
        self.leaving.clear();
    }

    pub fn forget(&mut self, name: &str) {
        self.heard.remove(name);
        self.leaving.remove(name);
    }
}

/// Counts ready nodes incrementally, so that reconciling one node never scans all.
#[derive(Debug, Default)]
pub struct Census {
    nodes: HashMap<String, bool>,
    ready: usize,
}

impl Census {
    /// Records whether `name` is ready, or `None` if it is gone. Returns true if the cluster entered or left full
    /// disruption.
    pub fn set(&mut self, name: &str, ready: Option<bool>) -> bool {
        let before = self.is_disrupted();
        let old = match ready {
            Some(ready) => self.nodes.insert(name.to_owned(), ready),
            None => self.nodes.remove(name),
        };
        self.ready = self.ready + usize::from(ready == Some(true)) - usize::from(old == Some(true));
        before != self.is_disrupted()
    }

    /// True if there are nodes and none is ready.
    pub fn is_disrupted(&self) -> bool {
        self.ready == 0 && !self.nodes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("time")
    }

    fn node(ready: &str) -> Node {
        serde_json::from_value(json!({"metadata": {"name": "n"}, "status": {"conditions": [
            {"type": "Ready", "status": ready}, {"type": "DiskPressure", "status": "False"}]}}))
        .expect("node")
    }

    fn keys(node: &Node) -> String {
        let taints = taints(node, Eviction::Start, at(0)).unwrap_or_default();
        taints.iter().map(|taint| format!("{}:{}", taint.key, taint.effect)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn taints_follow_conditions() {
        assert_eq!(keys(&node("True")), "");
        assert_eq!(
            keys(&node("False")),
            "node.kubernetes.io/not-ready:NoSchedule node.kubernetes.io/not-ready:NoExecute"
        );
        assert_eq!(
            keys(&node("Unknown")),
            "node.kubernetes.io/unreachable:NoSchedule node.kubernetes.io/unreachable:NoExecute"
        );
    }

    #[test]
    fn ready_node_loses_lifecycle_taints_and_keeps_others() {
        let mut node = node("True");
        node.spec = Some(
            serde_json::from_value(json!({"taints": [{"key": "mine", "effect": "NoSchedule"},
                {"key": NOT_READY, "effect": "NoSchedule"}]}))
            .expect("spec"),
        );
        let left = taints(&node, Eviction::Start, at(0)).expect("changes");
        assert_eq!(left.iter().map(|taint| taint.key.as_str()).collect::<Vec<_>>(), ["mine"]);
        node.spec.as_mut().expect("spec").taints = Some(left);
        assert_eq!(taints(&node, Eviction::Start, at(0)), None);
    }

    #[test]
    fn missed_heartbeats_set_conditions_to_unknown_once() {
        let mut node = node("True");
        let conditions = silent_conditions(&node, at(9)).expect("changes");
        assert!(conditions.iter().all(|condition| condition.status == "Unknown"));
        assert_eq!(conditions.len(), 4);
        node.status.as_mut().expect("status").conditions = Some(conditions);
        assert_eq!(silent_conditions(&node, at(10)), None);
    }

    #[test]
    fn pods_are_evicted_after_toleration_seconds() {
        let taint = Taint {
            key: UNREACHABLE.to_owned(),
            effect: NO_EXECUTE.to_owned(),
            time_added: Some(Time(at(100))),
            value: None,
        };
        let pod = |tolerations: serde_json::Value| -> PodView {
            serde_json::from_value(
                json!({"metadata": {"name": "p"}, "spec": {"containers": [], "tolerations": tolerations}}),
            )
            .expect("pod")
        };
        let taints = [taint];
        assert_eq!(tolerated_stay(&pod(json!([])), &taints), Stay::For(Duration::ZERO));
        let some = json!([{"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30}]);
        assert_eq!(tolerated_stay(&pod(some), &taints), Stay::For(Duration::from_secs(30)));
        assert_eq!(tolerated_stay(&pod(json!([{"operator": "Exists"}])), &taints), Stay::Forever);
        assert_eq!(tolerated_stay(&pod(json!([])), &[]), Stay::Forever);
    }

    #[test]
    fn longer_lease_duration_extends_grace_period_up_to_a_limit() {
        let second = Duration::from_secs;
        let lease = |holder: &str, lasts| LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: Some(lasts),
            ..LeaseSpec::default()
        };
        for (lease, want) in [
            (None, 8),
            (Some(lease("n", 4)), 8),
            (Some(lease("n", 40)), 40),
            (Some(lease("n", -1)), 8),
            (Some(lease("n", i32::MAX)), 60),
            (Some(lease("", 40)), 4),
        ] {
            assert_eq!(grace(second(8), lease.as_ref()), second(want), "{lease:?}");
        }
    }

    #[test]
    fn grace_period_counts_from_last_observed_heartbeat() {
        let (start, mut memory) = (pintle_base::clock::now(), Memory::default());
        let after = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(memory.note("n", "1".into(), after(10)), after(10));
        assert_eq!(memory.note("n", "1".into(), after(15)), after(10));
        assert!(!memory.has_heard("n"), "it may have said that to somebody else, long ago");
        assert_eq!(memory.note("n", "2".into(), after(16)), after(16));
        assert!(memory.has_heard("n"));
        memory.restart(after(20));
        assert_eq!(memory.note("n", "2".into(), after(25)), after(20));
    }

    #[test]
    fn toleration_timer_runs_while_tainted_and_restarts_with_next_taint() {
        let (start, mut memory) = (pintle_base::clock::now(), Memory::default());
        let after = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(memory.leaving("n", &["a"], after(1)), [after(1)]);
        assert_eq!(memory.leaving("n", &["a", "b"], after(2)), [after(1), after(2)]);
        memory.staying("n");
        assert_eq!(memory.leaving("n", &["a"], after(3)), [after(3)]);
        memory.restart(after(4));
        assert_eq!(memory.leaving("n", &["a"], after(5)), [after(5)]);
    }

    #[test]
    fn full_disruption_sets_no_noexecute_taints() {
        let mut node = node("Unknown");
        let left = taints(&node, Eviction::Stop, at(0)).expect("changes");
        assert_eq!(left.iter().map(|taint| taint.effect.as_str()).collect::<Vec<_>>(), [NO_SCHEDULE]);
        let full = taints(&node, Eviction::Start, at(0));
        node.spec = Some(k8s_openapi::api::core::v1::NodeSpec { taints: full, ..Default::default() });
        assert_eq!(
            taints(&node, Eviction::Stop, at(0)).map(|taints| taints.len()),
            Some(1),
            "a taint that was there goes"
        );
    }

    #[test]
    fn rate_limit_delays_new_noexecute_taints_and_keeps_existing_ones() {
        let effects = |node: &Node| {
            let taints = taints(node, Eviction::Hold, at(0));
            let taints = taints.or_else(|| node.spec.clone()?.taints).unwrap_or_default();
            taints.iter().map(|taint| format!("{}:{}", taint.key, taint.effect)).collect::<Vec<_>>().join(" ")
        };
        let mut lost = node("Unknown");
        assert!(awaits_eviction(&lost));
        assert_eq!(effects(&lost), "node.kubernetes.io/unreachable:NoSchedule");
        let full = taints(&lost, Eviction::Start, at(0));
        lost.spec = Some(k8s_openapi::api::core::v1::NodeSpec { taints: full, ..Default::default() });
        assert!(!awaits_eviction(&lost));
        assert_eq!(taints(&lost, Eviction::Hold, at(0)), None);
        let mut speaks = node("False");
        speaks.spec = lost.spec.clone();
        assert!(!awaits_eviction(&speaks), "one reason for another needs no turn");
        let want = "node.kubernetes.io/not-ready:NoSchedule node.kubernetes.io/not-ready:NoExecute";
        assert_eq!(effects(&speaks), want);
        assert!(!awaits_eviction(&node("True")));
    }

    #[test]
    fn full_disruption_lasts_while_no_node_is_ready() {
        let mut census = Census::default();
        let mut step = |name: &str, ready| (census.set(name, ready), census.is_disrupted());
        assert_eq!(step("a", Some(true)), (false, false));
        assert_eq!(step("b", Some(true)), (false, false));
        assert_eq!(step("a", Some(false)), (false, false));
        assert_eq!(step("b", Some(false)), (true, true));
        assert_eq!(step("a", None), (false, true));
        assert_eq!(step("b", Some(true)), (true, false));
        assert_eq!(step("b", Some(true)), (false, false));
        assert_eq!(step("b", None), (false, false));
    }

    #[test]
    fn first_matching_toleration_counts() {
        let taints = [Taint { key: "k".to_owned(), effect: NO_EXECUTE.to_owned(), ..Taint::default() }];
        let forever = json!({"key": "k", "operator": "Exists"});
        let briefly = json!({"operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": 2});
        let stay_with = |tolerations: serde_json::Value| {
            let pod = json!({"spec": {"containers": [], "tolerations": tolerations}});
            tolerated_stay(&serde_json::from_value(pod).expect("pod"), &taints)
        };

        assert_eq!(stay_with(json!([forever, briefly])), Stay::Forever);
        assert_eq!(stay_with(json!([briefly, forever])), Stay::For(Duration::from_secs(2)));
    }

    #[test]
    fn condition_taint_with_another_effect_belongs_to_the_user() {
        let mut node = node("True");
        let taint = Taint { key: UNSCHEDULABLE.to_owned(), effect: NO_EXECUTE.to_owned(), ..Taint::default() };
        node.spec.get_or_insert_default().taints = Some(vec![taint]);
        assert_eq!(taints(&node, Eviction::Start, at(0)), None);
    }

    #[test]
    fn beta_labels_follow_stable_labels() {
        let mut node = node("True");
        node.labels_mut().insert("kubernetes.io/os".to_owned(), "linux".to_owned());
        let outdated = outdated_beta_labels(&node);
        assert_eq!(json!(outdated), json!({"beta.kubernetes.io/os": "linux"}));

        node.labels_mut().extend(outdated);
        assert!(outdated_beta_labels(&node).is_empty());
    }
}
