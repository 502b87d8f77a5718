//! Object metrics with the names of kube-state-metrics, computed from the controllers' informer caches.
//!
//! Unlike in kube-state-metrics, a phase, state or condition has a series only for its current state, which halves the series
//! per pod.

mod cluster;
mod pods;
mod workloads;

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use pintle_base::task;
use pintle_client::failures::Failure;
use pintle_client::object::{controller_of, reference};
use pintle_client::reflector::Reflected;
use pintle_client::{Reflectors, SharedReflector};

/// Receives a sample: metric name, labels and value.
pub(crate) type Add<'a> = &'a mut dyn FnMut(&str, &[(&str, &str)], f64);

pub(crate) struct Objects {
    kinds: Vec<Box<dyn Kind>>,
    /// The objects that caused a panic in the last scrape.
    failures: Mutex<Vec<Failure>>,
}

trait Kind: Send + Sync {
    fn is_ready(&self) -> bool;
    fn each(&self, add: Add<'_>, failures: &mut Vec<Failure>);
}

/// The cache of one kind, the label that names an object, and the function that emits its metrics.
struct Table<K>(SharedReflector<K>, &'static str, fn(&K, Add<'_>));

impl<K: Reflected> Kind for Table<K> {
    fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    fn each(&self, add: Add<'_>, failures: &mut Vec<Failure>) {
        for object in self.0.list() {
            let own = [(self.1, text(&object.meta().name)), ("namespace", text(&object.meta().namespace))];
            let own = if own[1].1.is_empty() { &own[..1] } else { &own[..] };
            let emit = || self.2(&object, &mut |name, labels, value| add(name, &[own, labels].concat(), value));
            if let Err(panic) = task::catch(emit) {
                failures.push(Failure::panicked("collector", reference(&*object), &panic));
            }
        }
    }
}

impl Objects {
    pub fn new(all: &Reflectors) -> Self {
        let kinds: Vec<Box<dyn Kind>> = vec![
            Box::new(Table(all.of(), "pod", pods::pod)),
            Box::new(Table(all.of(), "node", cluster::node)),
            Box::new(Table(all.of(), "namespace", cluster::namespace)),
            Box::new(Table(all.of(), "persistentvolumeclaim", cluster::claim)),
            Box::new(Table(all.of(), "persistentvolume", cluster::volume)),
            Box::new(Table(all.of(), "resourcequota", cluster::quota)),
            Box::new(Table(all.of(), "service", cluster::service)),
            Box::new(Table(all.of(), "ingress", cluster::ingress)),
            Box::new(Table(all.of(), "deployment", workloads::deployment)),
            Box::new(Table(all.of(), "replicaset", workloads::replica_set)),
            Box::new(Table(all.of(), "statefulset", workloads::stateful_set)),
            Box::new(Table(all.of(), "daemonset", workloads::daemon_set)),
            Box::new(Table(all.of(), "job_name", workloads::job)),
            Box::new(Table(all.of(), "cronjob", workloads::cron_job)),
            Box::new(Table(all.of(), "horizontalpodautoscaler", workloads::autoscaler)),
            Box::new(Table(all.of(), "poddisruptionbudget", workloads::disruption_budget)),
        ];
        Self { kinds, failures: Mutex::default() }
    }

    /// Whether all caches have synced. Before that, it would look as if every object were gone.
    pub fn are_ready(&self) -> bool {
        self.kinds.iter().all(|kind| kind.is_ready())
    }

    pub fn each(&self, add: Add<'_>) {
        let mut failures = Vec::new();
        self.kinds.iter().for_each(|kind| kind.each(add, &mut failures));
        *self.failures.lock() = failures;
    }
}

fn owner(name: &str, meta: &ObjectMeta, add: Add<'_>) {
    let labels = controller_of(meta).into_iter().flat_map(|owner| {
        [("owner_kind", owner.kind.as_str()), ("owner_name", &owner.name), ("owner_is_controller", "true")]
    });
    add(name, &labels.collect::<Vec<_>>(), 1.0);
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

/// The label values and samples of a condition. The series for `true` always exists, because alerts compare it with 0.
fn condition_states(status: &str) -> impl Iterator<Item = (&'static str, f64)> {
    let other = match status {
        "True" => None,
        "False" => Some(("false", 1.0)),
        _ => Some(("unknown", 1.0)),
    };
    [("true", other.is_none().into())].into_iter().chain(other)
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
        let status =
            json!({"phase": "Running", "reason": "NodeLost", "conditions": [{"type": "Ready", "status": "False"}]});
        let object = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": {"nodeName": "w1", "containers": [container]}, "status": status});
        pods.replace(vec![serde_json::from_value(object).expect("a pod")]);
        let mut found = Vec::new();
        let add: Add<'_> = &mut |name, labels, value| {
            found.push(format!("{name}{} {value}", labels.iter().copied().collect::<Labels>()).replace('"', ""));
        };
        Table(pods, "pod", pods::pod).each(add, &mut Vec::new());
        let want = [
            "kube_pod_info{host_network=false, namespace=a, node=w1, pod=p} 1",
            "kube_pod_owner{namespace=a, pod=p} 1",
            "kube_pod_container_info{container=c, namespace=a, pod=p} 1",
            "kube_pod_container_resource_requests{container=c, namespace=a, node=w1, pod=p, resource=cpu, unit=core} 0.25",
            "kube_pod_container_resource_requests{container=c, namespace=a, node=w1, pod=p, resource=ephemeral_storage, unit=byte} 1024",
            "kube_pod_status_phase{namespace=a, phase=Running, pod=p} 1",
            "kube_pod_status_ready{condition=true, namespace=a, pod=p} 0",
            "kube_pod_status_ready{condition=false, namespace=a, pod=p} 1",
            "kube_pod_status_reason{namespace=a, pod=p, reason=NodeLost} 1",
        ];
        assert_eq!(found, want);
    }
}
