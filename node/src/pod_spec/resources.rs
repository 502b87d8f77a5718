//! A pod's requests and limits, and what follows from them: QoS class, cgroup values, OOM score.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Wire;
use pintle_api::amounts;
use pintle_api::quantity::Quantity;
use pintle_proto::cri_v1::LinuxContainerResources;
use serde_json::{Value, json};

use super::members::{self, Role};

#[doc(hidden)]
pub use crate::compat::resources::*;

/// The scheduling period of CPU quotas, microseconds.
pub(crate) const CPU_PERIOD: i64 = 100_000;
/// Smallest quota the kernel takes, microseconds.
const CPU_QUOTA_MIN: i64 = 1_000;
const SHARES_MIN: i64 = 2;
const SHARES_MAX: i64 = 262_144;
const SHARES_PER_CPU: i64 = 1024;

/// Resource quantities by name, in milli-units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Amounts(BTreeMap<String, i128>);

impl Amounts {
    /// Parses names and quantities, and skips invalid quantities.
    pub fn of<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let parse = |(name, text): (&str, &str)| {
            let quantity: Quantity = text.parse().ok()?;
            // Whole units first: milli() saturates at 9.2 PB, which a memory quantity can reach.
            let milli = if quantity.units() > i64::MAX / 1000 {
                i128::from(quantity.units()) * 1000
            } else {
                i128::from(quantity.milli())
            };
            Some((name.to_owned(), milli))
        };
        Self(entries.into_iter().filter_map(parse).collect())
    }

    fn wire(map: Option<&BTreeMap<String, Wire>>) -> Self {
        Self::of(map.into_iter().flatten().map(|(name, quantity)| (name.as_str(), quantity.0.as_str())))
    }

    pub fn limits(container: &Container) -> Self {
        Self::wire(container.resources.as_ref().and_then(|resources| resources.limits.as_ref()))
    }

    /// Returns a container's requests. A missing request defaults to the limit.
    pub fn requests(container: &Container) -> Self {
        let mut requests = Self::limits(container);
        requests.0.extend(Self::wire(container.resources.as_ref().and_then(|resources| resources.requests.as_ref())).0);
        requests
    }

    /// The limits in `spec.resources`.
    pub(crate) fn pod_level_limits(pod: &Pod) -> Self {
        Self::pod_level(pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.limits.as_ref()))
    }

    /// The requests in `spec.resources`. A missing request defaults to the limit.
    fn pod_level_requests(pod: &Pod) -> Self {
        let mut requests = Self::pod_level_limits(pod);
        requests
            .0
            .extend(Self::pod_level(pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref())).0);
        requests
    }

    fn pod_level(map: Option<&BTreeMap<String, Wire>>) -> Self {
        let mut amounts = Self::wire(map);
        amounts
            .0
            .retain(|name, milli| *milli > 0 && (name == "cpu" || name == "memory" || name.starts_with("hugepages-")));
        amounts
    }

    pub fn milli(&self, name: &str) -> Option<i128> {
        self.0.get(name).copied()
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Whole units, saturating. Rounds up as Kubernetes does, so that a limit of `512m` bytes does not become none.
    pub fn units(&self, name: &str) -> Option<i64> {
        self.milli(name).map(|milli| i64::try_from((milli + 999).div_euclid(1000)).unwrap_or(i64::MAX))
    }

    fn positive(&self, name: &str) -> Option<i128> {
        self.milli(name).filter(|milli| *milli > 0)
    }

    pub fn add(&mut self, other: &Self) {
        for (name, milli) in &other.0 {
            *self.0.entry(name.clone()).or_default() += milli;
        }
    }

    /// Raises each amount to at least that of `other`.
    pub fn raise(&mut self, other: &Self) {
        for (name, milli) in &other.0 {
            let mine = self.0.entry(name.clone()).or_default();
            *mine = (*mine).max(*milli);
        }
    }
}

/// The containers whose resources count, init containers first.
pub fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    let spec = pod.spec.as_ref();
    let init = spec.and_then(|spec| spec.init_containers.as_ref()).into_iter().flatten();
    init.chain(spec.into_iter().flat_map(|spec| &spec.containers))
}

/// The requests of the whole pod, with its overhead: `spec.resources`, or else the total of its containers.
pub fn pod_requests(pod: &Pod) -> Amounts {
    let mut requests = total(pod, Amounts::requests);
    requests.0.extend(Amounts::pod_level_requests(pod).0);
    requests.add(&overhead(pod));
    requests
}

/// The pod's `status.allocatedResources`: its requests without the overhead.
pub(crate) fn allocated(pod: &Pod) -> Option<BTreeMap<String, Wire>> {
    wire_total(pod, amounts::Side::Requests)
}

/// The `status.resources` of a pod without `spec.resources`: the totals of its containers. For a running pod, only those
/// that its cgroup has.
pub(crate) fn status_totals(pod: &Pod, is_running: bool) -> Option<ResourceRequirements> {
    let mut requests = allocated(pod)?;
    let mut limits = wire_total(pod, amounts::Side::Limits).unwrap_or_default();
    if is_running {
        let enforced = pod_limits(pod);
        requests.retain(|name, _| name == "cpu" || name == "memory");
        limits.retain(|name, _| requests.contains_key(name) && enforced.positive(name).is_some());
    }
    Some(ResourceRequirements {
        requests: (!requests.is_empty()).then_some(requests),
        limits: (!limits.is_empty()).then_some(limits),
        ..ResourceRequirements::default()
    })
}

fn wire_total(pod: &Pod, side: amounts::Side) -> Option<BTreeMap<String, Wire>> {
    let spec = pod.spec.as_ref()?;
    if spec.resources.is_none() && containers(pod).all(|container| Amounts::requests(container).0.is_empty()) {
        return None;
    }
    let slim =
        |container: &Container| json!({ "resources": container.resources, "restartPolicy": container.restart_policy });
    let (apps, init): (Vec<_>, Vec<_>) =
        (spec.containers.iter().map(slim).collect(), spec.init_containers.iter().flatten().map(slim).collect());
    let pod = json!({ "spec": { "resources": spec.resources, "containers": apps, "initContainers": init } });
    let held = amounts::held(&pod, side);
    let totals: BTreeMap<_, _> =
        held.iter().map(|(name, amount)| (name.to_owned(), Wire(amount.to_string()))).collect();
    Some(totals).filter(|totals| !totals.is_empty())
}

/// The limits of the whole pod, with its overhead: `spec.resources`, or else the total if all containers have one.
pub(crate) fn pod_limits(pod: &Pod) -> Amounts {
    let mut limits = total(pod, Amounts::limits);
    for container in containers(pod) {
        let own = Amounts::limits(container);
        limits.0.retain(|name, _| own.positive(name).is_some());
    }
    limits.0.extend(Amounts::pod_level_limits(pod).0);
    let mut overhead = overhead(pod);
    overhead.0.retain(|name, _| limits.0.contains_key(name));
    limits.add(&overhead);
    limits
}

/// The total of the limits that the containers have, with the pod's overhead. A container without a limit adds nothing.
pub(crate) fn declared_limits(pod: &Pod) -> Amounts {
    let mut limits = total(pod, Amounts::limits);
    let mut overhead = overhead(pod);
    overhead.0.retain(|name, _| limits.positive(name).is_some());
    limits.add(&overhead);
    limits
}

/// The limits of a container; where it has none, those in the pod's `spec.resources`.
pub(crate) fn container_limits(pod: &Pod, container: &Container) -> Amounts {
    let mut limits = Amounts::pod_level_limits(pod);
    limits.0.extend(Amounts::limits(container).0.into_iter().filter(|(_, milli)| *milli > 0));
    limits
}

fn overhead(pod: &Pod) -> Amounts {
    Amounts::wire(pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref()))
}

/// The sum over the containers that run together, or the largest init container beside its sidecars.
fn total(pod: &Pod, of: fn(&Container) -> Amounts) -> Amounts {
    let mut running = Amounts::default();
    for container in members::apps(pod) {
        running.add(&of(&container));
    }
    let (mut sidecars, mut peak) = (Amounts::default(), Amounts::default());
    for container in members::init(pod) {
        let own = of(&container);
        if container.role == Role::Sidecar {
            running.add(&own);
            sidecars.add(&own);
        } else {
            let mut together = sidecars.clone();
            together.add(&own);
            peak.raise(&together);
        }
    }
    running.raise(&peak);
    running
}

/// The lowest priority of critical pods, which are admitted under node pressure and are not evicted.
pub const CRITICAL: i32 = 2_000_000_000;

/// Quality-of-service class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Qos {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl Qos {
    pub const ALL: [Self; 3] = [Self::Guaranteed, Self::Burstable, Self::BestEffort];

    /// By the API server's rule, so that a pod's cgroup is that of its `status.qosClass`.
    pub fn of(pod: &Pod) -> Self {
        let containers: Vec<Value> =
            containers(pod).map(|container| json!({ "resources": container.resources })).collect();
        let whole = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
        let class =
            pintle_api::strategy::qos_class(&json!({ "spec": { "resources": whole, "containers": containers } }));
        Self::ALL.into_iter().find(|known| known.as_str() == class).unwrap_or(Self::Burstable)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }

    /// The cgroup of the class below `root`. Guaranteed pods are directly below `root`.
    pub fn cgroup(self, root: &str) -> String {
        match self {
            Self::Guaranteed => root.to_owned(),
            Self::Burstable => format!("{root}/burstable"),
            Self::BestEffort => format!("{root}/besteffort"),
        }
    }

    /// The pod's cgroup below `root`.
    pub fn cgroup_parent(self, root: &str, uid: &str) -> String {
        format!("{}/pod{uid}", self.cgroup(root))
    }

    /// Returns the `oom_score_adj` for a memory request; 1000 is killed first.
    pub(crate) fn oom_score_of(self, request: i64, node_memory: i64) -> i64 {
        match self {
            Self::Guaranteed => -997,
            Self::BestEffort => 1000,
            Self::Burstable => {
                let share = 1000_i128 * i128::from(request.max(0)) / i128::from(node_memory.max(1));
                (1000 - i64::try_from(share).unwrap_or(1000)).clamp(3, 999)
            }
        }
    }
}

/// Converts millicores to CPU shares.
pub fn shares(milli: i64) -> i64 {
    if milli <= 0 { SHARES_MIN } else { (milli.saturating_mul(SHARES_PER_CPU) / 1000).clamp(SHARES_MIN, SHARES_MAX) }
}

/// Converts the CPU request in `amounts` to CPU shares.
pub fn shares_of(amounts: &Amounts) -> i64 {
    shares(amounts.milli("cpu").map_or(0, |milli| i64::try_from(milli).unwrap_or(i64::MAX)))
}

/// The CPU quota for `limits`, in microseconds of each [`CPU_PERIOD`].
pub(crate) fn cpu_quota(limits: &Amounts) -> Option<i64> {
    let milli = i64::try_from(limits.positive("cpu")?).unwrap_or(i64::MAX);
    Some((milli.saturating_mul(CPU_PERIOD) / 1000).max(CPU_QUOTA_MIN))
}

/// Builds the CRI resources of one container.
pub fn linux(pod: &Pod, container: &Container, node_memory: i64) -> LinuxContainerResources {
    let (limits, requests) = (container_limits(pod, container), Amounts::requests(container));
    let memory = requests.units("memory").unwrap_or(0).saturating_add(spare_memory(pod));
    let priority_class = pod.spec.as_ref().and_then(|spec| spec.priority_class_name.as_deref());
    let oom_class = if priority_class == Some("system-node-critical") { Qos::Guaranteed } else { Qos::of(pod) };
    LinuxContainerResources {
        cpu_period: CPU_PERIOD,
        cpu_quota: cpu_quota(&limits).unwrap_or(0),
        cpu_shares: shares_of(&requests),
        memory_limit_in_bytes: limits.units("memory").unwrap_or(0).max(0),
        oom_score_adj: oom_class.oom_score_of(memory, node_memory),
        ..Default::default()
    }
}

/// Each container's share of the memory that the pod requests beyond its containers.
fn spare_memory(pod: &Pod) -> i64 {
    let Some(whole) = Amounts::pod_level_requests(pod).units("memory") else { return 0 };
    let spare = whole.saturating_sub(total(pod, Amounts::requests).units("memory").unwrap_or(0)).max(0);
    spare / i64::try_from(containers(pod).count().max(1)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(containers: Value, init: Value) -> Pod {
        serde_json::from_value(json!({ "spec": { "containers": containers, "initContainers": init } })).expect("pod")
    }

    fn asks(name: &str, limits: Value, requests: Value) -> Value {
        json!({ "name": name, "resources": { "limits": limits, "requests": requests } })
    }

    #[test]
    fn node_critical_pod_has_the_oom_score_of_a_guaranteed_one() {
        let mut pod = pod(json!([]), json!([]));
        pod.spec.as_mut().expect("spec").priority_class_name = Some("system-node-critical".to_owned());
        assert_eq!(linux(&pod, &Container::default(), 1 << 30).oom_score_adj, -997);
    }

    #[test]
    fn classes() {
        let class = |container: Value| Qos::of(&pod(json!([container]), json!([])));
        assert_eq!(class(asks("a", json!({}), json!({}))), Qos::BestEffort);
        assert_eq!(class(asks("a", json!({ "cpu": "1", "memory": "1Gi" }), json!({}))), Qos::Guaranteed);
        assert_eq!(class(asks("a", json!({ "cpu": "1" }), json!({}))), Qos::Burstable);
        assert_eq!(class(asks("a", json!({ "cpu": "1", "memory": "1Gi" }), json!({ "cpu": "0.5" }))), Qos::Burstable);
    }

    #[test]
    fn kernel_values() {
        let pod =
            pod(json!([asks("a", json!({ "cpu": "500m", "memory": "64Mi" }), json!({ "cpu": "250m" }))]), json!([]));
        let linux = linux(&pod, containers(&pod).next().expect("one"), 1 << 30);
        assert_eq!((linux.cpu_shares, linux.cpu_quota, linux.memory_limit_in_bytes), (256, 50_000, 64 << 20));
        assert_eq!(linux.oom_score_adj, 1000 - 62);
        assert_eq!((shares(0), shares(1), shares(i64::MAX)), (2, 2, 262_144));
    }

    #[test]
    fn pod_level_resources_decide_the_class_and_limit_the_containers() {
        let mut pod = pod(json!([{ "name": "a" }, asks("b", json!({ "memory": "8Mi" }), json!({}))]), json!([]));
        let mut with = |resources: Value| {
            pod.spec.as_mut().expect("spec").resources = serde_json::from_value(resources).expect("resources");
            pod.clone()
        };
        let guaranteed = with(json!({ "limits": { "cpu": "100m", "memory": "32Mi" } }));
        assert_eq!(Qos::of(&guaranteed), Qos::Guaranteed);
        assert_eq!(pod_requests(&guaranteed), Amounts::of([("cpu", "100m"), ("memory", "32Mi")]));
        let limits = containers(&guaranteed).map(|container| linux(&guaranteed, container, 1 << 30));
        let limits: Vec<_> = limits.map(|linux| (linux.cpu_quota, linux.memory_limit_in_bytes >> 20)).collect();
        assert_eq!(limits, [(10_000, 32), (10_000, 8)]);
        let burstable = with(json!({ "requests": { "memory": "520Mi" } }));
        assert_eq!(linux(&burstable, containers(&burstable).next().expect("a"), 1 << 30).oom_score_adj, 750);
    }

    #[test]
    fn init_containers_count_by_their_peak_and_sidecars_by_sum() {
        let cpu = |name: &str, amount: &str| asks(name, json!({}), json!({ "cpu": amount }));
        let mut sidecar = cpu("s", "1");
        sidecar["restartPolicy"] = json!("Always");
        let pod = pod(json!([cpu("a", "1"), cpu("b", "1")]), json!([sidecar, cpu("i", "3")]));
        assert_eq!(pod_requests(&pod).milli("cpu"), Some(4000));
    }

    #[test]
    fn a_memory_limit_below_one_byte_is_still_a_limit() {
        let container: Container =
            serde_json::from_value(asks("a", json!({ "memory": "512m" }), json!({}))).expect("container");
        assert_eq!(linux(&Pod::default(), &container, 1 << 30).memory_limit_in_bytes, 1);
    }
}
