//! In-place pod resize: decides which resources of a changed spec are allocated, and which containers still need an
//! update. No I/O.
//!
//! A pod whose new size does not fit keeps the old one and reports the resize as pending; it is retried later.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::admission::{self, Host};
use super::observed::{Observed, ObservedContainer};
use crate::pod_spec::members::{self, Member};

/// Why a resize is pending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// `Deferred` if it may fit later, `Infeasible` if it never will.
    pub reason: &'static str,
    pub message: String,
}

/// The key of the pod's own `resources` in [`Sizes`]. No container can have this name.
const POD: &str = "";

/// The resources allocated to one pod, and to its containers by name.
#[derive(Clone, Debug, Default)]
pub struct Sizes(BTreeMap<String, ResourceRequirements>);

fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    lists.flatten().flatten()
}

fn of_spec(pod: &Pod) -> BTreeMap<String, ResourceRequirements> {
    let all = members::init(pod).chain(members::apps(pod));
    let containers = all.map(|container| (container.name.clone(), container.resources.clone().unwrap_or_default()));
    containers.chain([(POD.to_owned(), pod_level(pod))]).collect()
}

/// The pod's `spec.resources`.
pub fn pod_level(pod: &Pod) -> ResourceRequirements {
    pod.spec.as_ref().and_then(|spec| spec.resources.clone()).unwrap_or_default()
}

/// The pod-level resources that an earlier agent has applied. Releases that cannot resize them report no
/// `allocatedResources`.
pub fn reported_pod_level(pod: &Pod) -> ResourceRequirements {
    let reported =
        pod.status.as_ref().filter(|status| status.allocated_resources.is_some() || status.resources.is_some());
    let is_defined = pod.spec.as_ref().is_some_and(|spec| spec.resources.is_some());
    reported
        .filter(|_| is_defined)
        .map_or_else(|| pod_level(pod), |status| status.resources.clone().unwrap_or_default())
}

impl Sizes {
    /// Recovers an earlier agent's allocation from the pod's status; uses the spec for containers that have not
    /// started.
    pub fn of(pod: &Pod) -> Self {
        let mut sizes = of_spec(pod);
        sizes.insert(POD.to_owned(), reported_pod_level(pod));
        for status in statuses(pod).filter(|status| status.container_id.is_some()) {
            if let (Some(size), Some(reported)) = (sizes.get_mut(&status.name), &status.resources) {
                size.clone_from(reported);
            }
        }
        Self(sizes)
    }

    /// Whether the spec's resources differ from the allocated ones.
    pub fn differ(&self, pod: &Pod) -> bool {
        self.0 != of_spec(pod)
    }

    /// Allocates the spec's resources if they fit on the node; otherwise returns why the resize is pending.
    pub fn take(&mut self, pod: &Pod, host: &Host) -> Option<Pending> {
        let alone = Host { others: Default::default(), ..host.clone() };
        if let Some((_, message)) = admission::lack(pod, &alone) {
            return Some(Pending { reason: "Infeasible", message });
        }
        if let Some((_, message)) = admission::lack(pod, host) {
            return Some(Pending { reason: "Deferred", message });
        }
        self.0 = of_spec(pod);
        None
    }

    /// Returns the pod with the allocated resources in its spec.
    pub fn hold(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        if !self.differ(pod) {
            return Arc::clone(pod);
        }
        let mut held = Pod::clone(pod);
        if let Some(spec) = &mut held.spec {
            spec.resources = self.0.get(POD).filter(|size| **size != ResourceRequirements::default()).cloned();
            for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
                container.resources = self.0.get(&container.name).cloned();
            }
        }
        Arc::new(held)
    }
}

/// The resources that a running container has.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Given {
    pub own: ResourceRequirements,
    /// The pod's at that time. A container without a limit has the pod's.
    pod: ResourceRequirements,
}

impl Given {
    pub fn of(pod: &Pod, container: &Container) -> Self {
        Self { own: container.resources.clone().unwrap_or_default(), pod: pod_level(pod) }
    }

    /// The request and the effective limit of a resource.
    fn amounts(&self, name: &str) -> [Option<&Quantity>; 2] {
        let [request, limit, inherited] =
            [&self.own.requests, &self.own.limits, &self.pod.limits].map(|amounts| amounts.as_ref()?.get(name));
        [request, limit.or(inherited)]
    }
}

/// The pod with the resources that its running containers still have; `None` if none of them waits for a resize.
pub fn as_running(pod: &Arc<Pod>, observed: &Observed, given: &BTreeMap<String, Given>) -> Option<Arc<Pod>> {
    let mut sizes = Sizes(of_spec(pod));
    for running in observed.containers.iter().filter(|container| container.running()) {
        let waits = |spec: &Member<'_>| action(pod, spec, running, given).is_some();
        if let Some(has) = members::find(pod, &running.name).filter(waits).and(given.get(&running.id)) {
            sizes.0.extend([(running.name.clone(), has.own.clone()), (POD.to_owned(), has.pod.clone())]);
        }
    }
    sizes.differ(pod).then(|| sizes.hold(pod))
}

/// Fills in the resources of running containers that `given` lacks, from the pod's status or else its spec.
pub fn adopt(given: &mut BTreeMap<String, Given>, pod: &Pod, observed: &Observed) {
    given.retain(|id, _| observed.containers.iter().any(|container| container.id == *id));
    for running in observed.containers.iter().filter(|container| container.running()) {
        if given.contains_key(&running.id) {
            continue;
        }
        let is_same =
            |status: &&ContainerStatus| status.container_id.as_deref().is_some_and(|id| id.ends_with(&running.id));
        let reported = statuses(pod).find(is_same).and_then(|status| status.resources.clone());
        let own = reported.or_else(|| members::find(pod, &running.name)?.resources.clone()).unwrap_or_default();
        given.insert(running.id.clone(), Given { own, pod: reported_pod_level(pod) });
    }
}

/// How a running container is resized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResizeAction {
    InPlace,
    Restart,
}

/// Returns the resize action that a running container needs, if any. `given` holds the current resources by container
/// id.
pub fn action(
    pod: &Pod,
    container: &Container,
    current: &ObservedContainer,
    given: &BTreeMap<String, Given>,
) -> Option<ResizeAction> {
    let (has, wants) = (given.get(&current.id)?, Given::of(pod, container));
    let changed = |name: &str| has.amounts(name) != wants.amounts(name);
    if !["cpu", "memory"].into_iter().any(changed) {
        return None;
    }
    let mut policies = container.resize_policy.iter().flatten();
    let restart = policies.any(|policy| policy.restart_policy == "RestartContainer" && changed(&policy.resource_name));
    Some(if restart { ResizeAction::Restart } else { ResizeAction::InPlace })
}

#[cfg(test)]
mod tests {
    use super::super::admission::Allocation;
    use super::super::observed::State;
    use super::*;
    use crate::pod_spec::resources::Amounts;
    use serde_json::{Value, json};

    fn pod(cpu: &str, status: Value) -> Arc<Pod> {
        let resources = json!({ "requests": { "cpu": cpu } });
        let policy = json!([{ "resourceName": "memory", "restartPolicy": "RestartContainer" }]);
        let container = json!({ "name": "a", "resources": resources, "resizePolicy": policy });
        let pod = json!({ "metadata": { "name": "p" }, "spec": { "containers": [container] }, "status": status });
        Arc::new(serde_json::from_value(pod).expect("pod"))
    }

    fn reported(cpu: &str) -> Value {
        json!({ "containerStatuses": [{ "name": "a", "containerID": "containerd://a0", "restartCount": 0, "image": "",
            "imageID": "", "ready": true, "resources": { "requests": { "cpu": cpu } } }] })
    }

    fn requested(pod: &Pod) -> String {
        let resources = members::find(pod, "a").and_then(|container| container.resources.clone());
        resources.and_then(|size| size.requests).map(|requests| requests["cpu"].0.clone()).unwrap_or_default()
    }

    #[test]
    fn a_size_that_does_not_fit_leaves_the_old_one() {
        let host = Host {
            allocatable: Amounts::of([("cpu", "2"), ("pods", "10")]),
            others: Allocation { amounts: Amounts::of([("cpu", "1")]), ports: Vec::new() },
            ..Host::default()
        };
        for (cpu, reason) in [("1", None), ("1500m", Some("Deferred")), ("3", Some("Infeasible"))] {
            let mut sizes = Sizes::of(&pod("500m", json!({})));
            let pod = pod(cpu, json!({}));
            assert!(sizes.differ(&pod));
            assert_eq!(sizes.take(&pod, &host).map(|pending| pending.reason), reason, "{cpu}");
            assert_eq!(requested(&sizes.hold(&pod)), if reason.is_none() { cpu } else { "500m" });
        }
        let later = Sizes::of(&pod("3", reported("500m")));
        assert_eq!(requested(&later.hold(&pod("3", reported("500m")))), "500m", "the next agent knows it from the API");
    }

    #[test]
    fn containers_are_resized_in_place_or_started_again() {
        let running = ObservedContainer {
            id: "a0".into(),
            name: "a".into(),
            state: State::Running,
            ..ObservedContainer::default()
        };
        let observed = Observed { containers: vec![running.clone()], ..Observed::default() };
        let mut given = BTreeMap::new();
        let of =
            |pod: &Pod, given: &BTreeMap<_, _>| action(pod, &members::find(pod, "a").expect("there"), &running, given);
        adopt(&mut given, &pod("1", reported("500m")), &observed);
        assert_eq!(of(&pod("500m", json!({})), &given), None);
        assert_eq!(of(&pod("1", json!({})), &given), Some(ResizeAction::InPlace));
        let mut larger = Pod::clone(&pod("500m", json!({})));
        let size = json!({ "requests": { "cpu": "500m" }, "limits": { "memory": "1Gi" } });
        larger.spec.as_mut().expect("spec").containers[0].resources = serde_json::from_value(size).expect("size");
        assert_eq!(of(&larger, &given), Some(ResizeAction::Restart));
        let mut limited = Pod::clone(&pod("500m", json!({})));
        limited.spec.as_mut().expect("spec").resources =
            serde_json::from_value(json!({ "limits": { "cpu": "1" } })).expect("size");
        assert_eq!(of(&limited, &given), Some(ResizeAction::InPlace), "it inherits the pod's limit");
        adopt(&mut given, &larger, &Observed::default());
        assert!(given.is_empty(), "what is gone is forgotten");
    }
}
