//! Object metrics with the names of kube-state-metrics, computed from the controllers' informer caches.
//!
//! Unlike in kube-state-metrics, a phase or condition has a series only for its current state, which halves the series
//! per pod.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolumeClaim, Pod, ResourceQuota};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_client::object::controller_of;
use pintle_client::reflector::Reflected;
use pintle_client::{Reflectors, SharedReflector};

/// Receives a sample: metric name, labels and value.
pub(crate) type Add<'a> = &'a mut dyn FnMut(&str, &[(&str, &str)], f64);

pub(crate) struct Objects(Vec<Box<dyn Kind>>);

trait Kind: Send + Sync {
    fn is_ready(&self) -> bool;
    fn each(&self, add: Add<'_>);
}

/// The cache of one kind, the label that names an object, and the function that emits its metrics.
struct Table<K>(SharedReflector<K>, &'static str, fn(&K, Add<'_>));

impl<K: Reflected> Kind for Table<K> {
    fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    fn each(&self, add: Add<'_>) {
        for object in self.0.list() {
            let own = [(self.1, text(&object.meta().name)), ("namespace", text(&object.meta().namespace))];
            let own = if own[1].1.is_empty() { &own[..1] } else { &own[..] };
            self.2(&object, &mut |name, labels, value| add(name, &[own, labels].concat(), value));
        }
    }
}

impl Objects {
    pub fn new(all: &Reflectors) -> Self {
        Self(vec![
            Box::new(Table(all.of(), "pod", pod)),
            Box::new(Table(all.of(), "node", node)),
            Box::new(Table(all.of(), "namespace", namespace)),
            Box::new(Table(all.of(), "deployment", deployment)),
            Box::new(Table(all.of(), "replicaset", replica_set)),
            Box::new(Table(all.of(), "statefulset", stateful_set)),
            Box::new(Table(all.of(), "daemonset", daemon_set)),
            Box::new(Table(all.of(), "job_name", job)),
            Box::new(Table(all.of(), "persistentvolumeclaim", claim)),
            Box::new(Table(all.of(), "resourcequota", quota)),
        ])
    }

    /// Whether all caches have synced. Before that, it would look as if every object were gone.
    pub fn are_ready(&self) -> bool {
        self.0.iter().all(|kind| kind.is_ready())
    }

    pub fn each(&self, add: Add<'_>) {
        self.0.iter().for_each(|kind| kind.each(add));
    }
}

fn pod(pod: &Pod, add: Add<'_>) {
    let Some(spec) = &pod.spec else { return };
    let node = ("node", text(&spec.node_name));
    add(
        "kube_pod_info",
        &[node, ("host_network", if spec.host_network == Some(true) { "true" } else { "false" })],
        1.0,
    );
    owner("kube_pod_owner", &pod.metadata, add);
    for container in &spec.containers {
        let Some(resources) = &container.resources else { continue };
        let labels = [("container", container.name.as_str()), node];
        amounts("kube_pod_container_resource_requests", &labels, &resources.requests, add);
        amounts("kube_pod_container_resource_limits", &labels, &resources.limits, add);
    }
    let Some(status) = &pod.status else { return };
    add("kube_pod_status_phase", &[("phase", text(&status.phase))], 1.0);
    if let Some(ready) = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready") {
        add("kube_pod_status_ready", &[("condition", &ready.status.to_lowercase())], 1.0);
    }
    for status in status.container_statuses.iter().flatten() {
        let container = ("container", status.name.as_str());
        add("kube_pod_container_status_restarts_total", &[container], status.restart_count.into());
        let waiting = status.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.as_deref());
        let ended = status.last_state.as_ref().and_then(|state| state.terminated.as_ref()?.reason.as_deref());
        for (name, reason) in [
            ("kube_pod_container_status_waiting_reason", waiting),
            ("kube_pod_container_status_last_terminated_reason", ended),
        ] {
            reason.into_iter().for_each(|reason| add(name, &[container, ("reason", reason)], 1.0));
        }
    }
}

fn node(node: &Node, add: Add<'_>) {
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    add("kube_node_spec_unschedulable", &[], is_cordoned.into());
    let Some(status) = &node.status else { return };
    let info = status.node_info.iter().flat_map(|info| {
        [
            ("kubelet_version", info.kubelet_version.as_str()),
            ("kernel_version", &info.kernel_version),
            ("os_image", &info.os_image),
        ]
    });
    add("kube_node_info", &info.collect::<Vec<_>>(), 1.0);
    amounts("kube_node_status_capacity", &[], &status.capacity, add);
    amounts("kube_node_status_allocatable", &[], &status.allocatable, add);
    for condition in status.conditions.iter().flatten() {
        let labels = [("condition", condition.type_.as_str()), ("status", &condition.status.to_lowercase())];
        add("kube_node_status_condition", &labels, 1.0);
    }
}

fn namespace(namespace: &Namespace, add: Add<'_>) {
    namespace
        .status
        .iter()
        .for_each(|status| add("kube_namespace_status_phase", &[("phase", text(&status.phase))], 1.0));
}

fn deployment(deployment: &Deployment, add: Add<'_>) {
    let (Some(spec), Some(status)) = (&deployment.spec, &deployment.status) else { return };
    let rows = [
        ("kube_deployment_spec_replicas", spec.replicas),
        ("kube_deployment_status_replicas", status.replicas),
        ("kube_deployment_status_replicas_available", status.available_replicas),
        ("kube_deployment_status_replicas_unavailable", status.unavailable_replicas),
        ("kube_deployment_status_replicas_updated", status.updated_replicas),
    ];
    counts(&rows, add);
}

fn replica_set(set: &ReplicaSet, add: Add<'_>) {
    owner("kube_replicaset_owner", &set.metadata, add);
}

fn stateful_set(set: &StatefulSet, add: Add<'_>) {
    let (Some(spec), Some(status)) = (&set.spec, &set.status) else { return };
    counts(
        &[
            ("kube_statefulset_replicas", spec.replicas),
            ("kube_statefulset_status_replicas_ready", status.ready_replicas),
        ],
        add,
    );
}

fn daemon_set(set: &DaemonSet, add: Add<'_>) {
    let Some(status) = &set.status else { return };
    add("kube_daemonset_status_desired_number_scheduled", &[], status.desired_number_scheduled.into());
    add("kube_daemonset_status_number_ready", &[], status.number_ready.into());
}

fn job(job: &Job, add: Add<'_>) {
    owner("kube_job_owner", &job.metadata, add);
    let Some(status) = &job.status else { return };
    let rows = [
        ("kube_job_status_active", status.active),
        ("kube_job_status_succeeded", status.succeeded),
        ("kube_job_status_failed", status.failed),
    ];
    counts(&rows, add);
}

fn claim(claim: &PersistentVolumeClaim, add: Add<'_>) {
    let Some(status) = &claim.status else { return };
    add("kube_persistentvolumeclaim_status_phase", &[("phase", text(&status.phase))], 1.0);
}

fn quota(quota: &ResourceQuota, add: Add<'_>) {
    for (kind, list) in quota.status.iter().flat_map(|status| [("hard", &status.hard), ("used", &status.used)]) {
        for (resource, amount) in list.iter().flatten() {
            add("kube_resourcequota", &[("resource", resource), ("type", kind)], number(amount));
        }
    }
}

fn owner(name: &str, meta: &ObjectMeta, add: Add<'_>) {
    let labels = controller_of(meta).into_iter().flat_map(|owner| {
        [("owner_kind", owner.kind.as_str()), ("owner_name", &owner.name), ("owner_is_controller", "true")]
    });
    add(name, &labels.collect::<Vec<_>>(), 1.0);
}

fn counts(rows: &[(&str, Option<i32>)], add: Add<'_>) {
    rows.iter().for_each(|(name, count)| add(name, &[], count.unwrap_or(0).into()));
}

fn amounts(name: &str, labels: &[(&str, &str)], list: &Option<BTreeMap<String, Quantity>>, add: Add<'_>) {
    for (resource, amount) in list.iter().flatten() {
        let is_bytes = resource == "memory" || resource.ends_with("storage") || resource.starts_with("hugepages-");
        let unit = if resource == "cpu" {
            "core"
        } else if is_bytes {
            "byte"
        } else {
            "integer"
        };
        let resource = resource.replace(|one: char| !one.is_ascii_alphanumeric(), "_");
        add(name, &[labels, &[("resource", &resource), ("unit", unit)]].concat(), number(amount));
    }
}

fn number(amount: &Quantity) -> f64 {
    amount.0.parse::<pintle_api::quantity::Quantity>().map_or(f64::NAN, |amount| amount.as_f64())
}

fn text(field: &Option<String>) -> &str {
    field.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use pintle_metrics::series::Labels;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_has_the_names_labels_and_units_of_kube_state_metrics() {
        let pods = SharedReflector::detached();
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "250m", "ephemeral-storage": "1Ki"}}});
        let object = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": {"nodeName": "w1", "containers": [container]}, "status": {"phase": "Running"}});
        pods.replace(vec![serde_json::from_value(object).expect("a pod")]);
        let mut found = Vec::new();
        Table(pods, "pod", pod).each(&mut |name, labels, value| {
            found.push(format!("{name}{} {value}", labels.iter().copied().collect::<Labels>()).replace('"', ""));
        });
        let want = [
            "kube_pod_info{host_network=false, namespace=a, node=w1, pod=p} 1",
            "kube_pod_owner{namespace=a, pod=p} 1",
            "kube_pod_container_resource_requests{container=c, namespace=a, node=w1, pod=p, resource=cpu, unit=core} 0.25",
            "kube_pod_container_resource_requests{container=c, namespace=a, node=w1, pod=p, resource=ephemeral_storage, unit=byte} 1024",
            "kube_pod_status_phase{namespace=a, phase=Running, pod=p} 1",
        ];
        assert_eq!(found, want);
    }
}
