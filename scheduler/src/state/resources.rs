//! Amounts of resources: what pods request and nodes have.
//!
//! Invariant: the requests of a pod are upstream's, and so are added up before they are rounded.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use pintle_api::quantity::Quantity;

use crate::limits;

/// Amounts of resources: CPU in millicores, everything else in units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub milli_cpu: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    /// Pods a node may run; not used for requests.
    pub pods: i64,
    /// Extended and huge-page resources.
    pub others: BTreeMap<String, i64>,
}

impl Resources {
    /// Reads a resource list; amounts that are no quantity count as nothing, as validation refuses them.
    pub fn read(list: Option<&BTreeMap<String, Text>>) -> Self {
        Self::rounded(&parse(list))
    }

    fn rounded(list: &List<'_>) -> Self {
        let mut resources = Self::default();
        for (name, quantity) in list {
            match *name {
                "cpu" => resources.milli_cpu = quantity.milli(),
                "memory" => resources.memory = quantity.units(),
                "ephemeral-storage" => resources.ephemeral_storage = quantity.units(),
                "pods" => resources.pods = quantity.units(),
                other => drop(resources.others.insert(other.to_owned(), quantity.units())),
            }
        }
        resources
    }

    /// Sums the requests of a pod's containers, with defaults for missing ones, and the overhead. Pod-level requests
    /// are ignored.
    pub fn estimated_for_containers(pod: &Pod) -> Self {
        Self::rounded(&Demand { whole: List::new(), ..Demand::of(pod) }.total(&minimum()))
    }

    /// The amount of an extended or huge-page resource.
    pub fn other(&self, name: &str) -> i64 {
        self.others.get(name).copied().unwrap_or(0)
    }

    pub fn add(&mut self, other: &Self) {
        self.change(other, i64::saturating_add);
    }

    pub fn subtract(&mut self, other: &Self) {
        self.change(other, i64::saturating_sub);
    }

    /// Whether [`add`](Self::add) may have overflowed.
    pub(crate) fn is_saturated(&self) -> bool {
        let fixed = [self.milli_cpu, self.memory, self.ephemeral_storage];
        fixed.iter().chain(self.others.values()).any(|amount| *amount == i64::MAX)
    }

    /// Raises each amount to at least that of `other`.
    pub fn raise(&mut self, other: &Self) {
        self.change(other, i64::max);
    }

    fn change(&mut self, other: &Self, change: impl Fn(i64, i64) -> i64) {
        self.milli_cpu = change(self.milli_cpu, other.milli_cpu);
        self.memory = change(self.memory, other.memory);
        self.ephemeral_storage = change(self.ephemeral_storage, other.ephemeral_storage);
        for (name, amount) in &other.others {
            let own = self.others.entry(name.clone()).or_default();
            *own = change(*own, *amount);
        }
    }
}

/// Returns a pod's effective requests: the sum of its containers, or more if an init container needs more, including
/// sidecars and overhead.
///
/// Also returns its CPU (millicores) and memory with a default for containers without requests, so that such pods do
/// not look free in scoring.
pub fn requests(pod: &Pod) -> (Resources, (i64, i64)) {
    let demand = Demand::of(pod);
    let requested = demand.total(&List::new());
    let mut minimum = minimum();
    if !demand.whole.is_empty() {
        minimum.retain(|name, _| !requested.contains_key(name));
    }
    let estimate = Resources::rounded(&demand.total(&minimum));
    (Resources::rounded(&requested), (estimate.milli_cpu, estimate.memory))
}

/// Exact amounts. One that is missing differs from one that is zero.
type List<'a> = BTreeMap<&'a str, Quantity>;

fn parse(list: Option<&BTreeMap<String, Text>>) -> List<'_> {
    list.into_iter().flatten().map(|(name, text)| (name.as_str(), text.0.parse().unwrap_or_default())).collect()
}

fn requested(resources: Option<&ResourceRequirements>) -> List<'_> {
    parse(resources.and_then(|resources| resources.requests.as_ref()))
}

fn minimum() -> List<'static> {
    let cpu = Quantity::from_milli(limits::DEFAULT_MILLI_CPU);
    List::from([("cpu", cpu), ("memory", Quantity::from_units(limits::DEFAULT_MEMORY))])
}

fn merge<'a>(list: &mut List<'a>, other: &List<'a>, both: fn(Quantity, Quantity) -> Quantity) {
    for (name, amount) in other {
        list.entry(name).and_modify(|own| *own = both(*own, *amount)).or_insert(*amount);
    }
}

/// The parts of a pod that request something.
#[derive(Default)]
struct Demand<'a> {
    /// Init containers, each with whether it stays as a sidecar.
    steps: Vec<(List<'a>, bool)>,
    containers: Vec<List<'a>>,
    /// Pod-level requests, which replace those of the containers.
    whole: List<'a>,
    overhead: List<'a>,
}

impl<'a> Demand<'a> {
    fn of(pod: &'a Pod) -> Self {
        let Some(spec) = &pod.spec else { return Self::default() };
        let status = pod.status.as_ref();
        let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
        let pending = conditions.find(|condition| condition.type_ == "PodResizePending");
        let is_refused = pending.is_some_and(|condition| condition.reason.as_deref() == Some("Infeasible"));
        // During a resize, a pod takes the maximum of its requested, allocated and actual resources. An infeasible
        // request does not count.
        let resized = |request: List<'a>, has: Option<&'a ResourceRequirements>, granted| {
            let Some(has) = has else { return request };
            let mut list = if is_refused { List::new() } else { request };
            merge(&mut list, &requested(Some(has)), Quantity::max);
            merge(&mut list, &parse(granted), Quantity::max);
            list
        };
        let lists = status.into_iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
        let states: BTreeMap<&str, _> = lists.flatten().flatten().map(|state| (state.name.as_str(), state)).collect();
        let running = |container: &'a Container| match states.get(container.name.as_str()) {
            Some(state) => {
                let request = requested(container.resources.as_ref());
                resized(request, state.resources.as_ref(), state.allocated_resources.as_ref())
            }
            None => requested(container.resources.as_ref()),
        };
        let step = |container: &'a Container| match container.restart_policy.as_deref() {
            Some("Always") => (running(container), true),
            _ => (requested(container.resources.as_ref()), false),
        };
        let mut whole = requested(spec.resources.as_ref());
        whole.retain(|name, _| matches!(*name, "cpu" | "memory") || name.starts_with("hugepages-"));
        if let Some(status) = status.filter(|_| !whole.is_empty()) {
            let now = resized(whole.clone(), status.resources.as_ref(), status.allocated_resources.as_ref());
            whole.iter_mut().for_each(|(name, amount)| *amount = now.get(name).copied().unwrap_or_default());
        }
        Self {
            steps: spec.init_containers.iter().flatten().map(step).collect(),
            containers: spec.containers.iter().map(running).collect(),
            whole,
            overhead: parse(spec.overhead.as_ref()),
        }
    }

    /// Init containers run one after the other, each beside the sidecars started before it; then all containers at
    /// once. A container gets of `minimum` what it does not name.
    fn total(&self, minimum: &List<'a>) -> List<'a> {
        let filled = |list: &List<'a>| {
            let mut list = list.clone();
            merge(&mut list, minimum, |own, _| own);
            list
        };
        let (mut running, mut highest) = (List::new(), List::new());
        for (step, is_sidecar) in &self.steps {
            let mut now = filled(step);
            if *is_sidecar {
                merge(&mut running, &now, Quantity::plus);
                continue;
            }
            // Of the other resources the sidecars take no more now than in the end.
            now.iter_mut().for_each(|(name, own)| *own = own.plus(running.get(name).copied().unwrap_or_default()));
            merge(&mut highest, &now, Quantity::max);
        }
        self.containers.iter().for_each(|container| merge(&mut running, &filled(container), Quantity::plus));
        merge(&mut running, &highest, Quantity::max);
        running.extend(&self.whole);
        merge(&mut running, &self.overhead, Quantity::plus);
        running
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const MIB: i64 = 1024 * 1024;

    fn container(cpu: &str, sidecar: bool) -> Value {
        let mut value = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        if sidecar {
            value["restartPolicy"] = json!("Always");
        }
        value
    }

    fn of(spec: Value, status: Value) -> (Resources, (i64, i64)) {
        requests(&serde_json::from_value(json!({"spec": spec, "status": status})).expect("pod"))
    }

    #[track_caller]
    fn check(init: &[Value], containers: &[Value], mut spec: Value, milli: i64) {
        (spec["initContainers"], spec["containers"]) = (json!(init), json!(containers));
        assert_eq!(of(spec, json!({})).0.milli_cpu, milli);
    }

    #[test]
    fn start_up_steps_sidecars_and_overhead_count_as_they_run() {
        let (a, b) = (container("100m", false), container("200m", false));
        check(&[], &[a.clone(), b.clone()], json!({}), 300);
        check(&[container("1", false)], std::slice::from_ref(&a), json!({}), 1000);
        check(&[container("50m", true), container("1", false)], std::slice::from_ref(&a), json!({}), 1050);
        check(&[container("1", false), container("50m", true)], std::slice::from_ref(&a), json!({}), 1000);
        check(&[container("50m", true)], &[a.clone(), b], json!({}), 350);
        check(&[], std::slice::from_ref(&a), json!({"overhead": {"cpu": "10m"}}), 110);
        check(&[], &[a], json!({"resources": {"requests": {"cpu": "2"}}}), 2000);
    }

    #[test]
    fn amounts_are_rounded_after_they_are_added() {
        let half = json!({"name": "a", "resources": {"requests": {"memory": "1500m"}}});
        assert_eq!(of(json!({"containers": [half, half]}), json!({})).0.memory, 3);
    }

    #[test]
    fn containers_without_requests_are_estimated() {
        let bare = json!({"name": "a"});
        assert_eq!(of(json!({"containers": [bare, bare]}), json!({})), (Resources::default(), (200, 400 * MIB)));
        assert_eq!(of(json!({"containers": [container("0", false)]}), json!({})).1, (0, 200 * MIB));
        // Beside requests of the whole pod, only a resource that nobody names is estimated.
        let whole = |list| json!({"containers": [bare, container("1", false)], "resources": {"requests": list}});
        assert_eq!(of(whole(json!({"memory": "1Mi"})), json!({})).1, (1000, MIB));
        assert_eq!(of(whole(json!({"cpu": "2"})), json!({})).1, (2000, 400 * MIB));
    }

    #[test]
    fn a_pod_that_is_resized_takes_the_most_of_old_and_new_unless_the_new_is_refused() {
        let refused = json!([{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]);
        for (requested, granted, has, conditions, milli) in [
            ("1", "1", "2", json!([]), 2000),
            ("1", "3", "2", json!([]), 3000),
            ("9", "1", "2", json!([]), 9000),
            ("9", "1", "2", refused, 2000),
        ] {
            let (has, granted) = (json!({"requests": {"cpu": has}}), json!({"cpu": granted}));
            let state = json!({"name": "c", "resources": has, "allocatedResources": granted});
            let status = json!({"conditions": conditions, "containerStatuses": [state]});
            assert_eq!(of(json!({"containers": [container(requested, false)]}), status).0.milli_cpu, milli);
            let status = json!({"conditions": conditions, "resources": has, "allocatedResources": granted});
            let whole = json!({"containers": [], "resources": {"requests": {"cpu": requested}}});
            assert_eq!(of(whole, status).0.milli_cpu, milli);
        }
    }
}
