//! The event handlers that trigger a recount of a quota: for changes that the API server does not charge.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota};
use pintle_api::quota::Resource;
use pintle_base::clock;
use pintle_client::{Key, ObjectEvent, SharedReflector};
use pintle_rules::pod_view::PodView;

use super::ResourceQuotas;
use crate::limits;
use crate::runtime::Intake;

const PODS: Resource<'static> = Resource { group: "", name: "pods" };
const CLAIMS: Resource<'static> = Resource { group: "", name: "persistentvolumeclaims" };
const SERVICES: Resource<'static> = Resource { group: "", name: "services" };

pub(super) fn watch(controller: &ResourceQuotas, intake: &Intake) {
    let sender = intake.clone();
    controller.quotas.on_event(move |event| {
        // Charges change the status all the time.
        let charged = matches!(event, ObjectEvent::Updated { old, new } if old.spec == new.spec);
        if !charged {
            sender.add(Key::of(&event.object().metadata));
        }
    });
    let again = Again { quotas: controller.quotas.clone(), intake: intake.clone() };
    let of_pods = again.clone();
    controller.pods.on_event(move |event| {
        if pod_matters(event) {
            of_pods.count(PODS, event.object().metadata.namespace.as_deref());
        }
    });
    let of_services = again.clone();
    controller.services.on_event(move |event| {
        // Its type and its ports decide how many load balancers and node ports it uses.
        if event.is_deleted() || matches!(event, ObjectEvent::Updated { old, new } if old.spec != new.spec) {
            of_services.count(SERVICES, event.object().metadata.namespace.as_deref());
        }
    });
    let of_claims = again.clone();
    controller.claims.on_event(move |event| {
        if claim_matters(event) {
            of_claims.count(CLAIMS, event.object().metadata.namespace.as_deref());
        }
    });
    let of_lists = again.clone();
    let last_list = Arc::clone(&controller.last_list);
    controller.departures.on_list(move |resource| {
        *last_list.lock() = Some(clock::now());
        of_lists.enqueue(Resource { group: &resource.group, name: &resource.plural }, of_lists.quotas.list());
    });
    controller.departures.on_departure(move |resource, namespace| {
        again.count(Resource { group: &resource.group, name: &resource.plural }, Some(namespace));
    });
}

/// Enqueues quotas for a recount.
#[derive(Clone)]
struct Again {
    quotas: SharedReflector<ResourceQuota>,
    intake: Intake,
}

impl Again {
    fn count(&self, resource: Resource<'_>, namespace: Option<&str>) {
        let Some(namespace) = namespace.filter(|namespace| !namespace.is_empty()) else { return };
        self.enqueue(resource, self.quotas.in_namespace(namespace));
    }

    /// Enqueues those of `quotas` that limit `resource`.
    fn enqueue(&self, resource: Resource<'_>, quotas: Vec<Arc<ResourceQuota>>) {
        for quota in quotas {
            let hard = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
            if hard.into_iter().flatten().any(|(name, _)| resource.is_limited_by(name)) {
                self.intake.add_after(Key::of(&quota.metadata), pause(&quota));
            }
        }
    }
}

/// The batching delay of a quota. It grows with the pods, because a recount lists all pods of the namespace.
fn pause(quota: &ResourceQuota) -> Duration {
    let used = quota.status.as_ref().and_then(|status| status.used.as_ref()?.get("pods"));
    let pods = used.and_then(|pods| pods.0.parse().ok()).unwrap_or(0);
    limits::ENDPOINTS_PAUSE.saturating_mul(pods).min(limits::ENDPOINTS_PAUSE_MAX)
}

/// True if a pod that was charged has ended, is about to, or has another size than it asked for.
fn pod_matters(event: &ObjectEvent<PodView>) -> bool {
    let ObjectEvent::Updated { old, new } = event else { return event.is_deleted() };
    let ended = |pod: &PodView| {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        matches!(phase, Some("Succeeded" | "Failed"))
    };
    let deadline = |pod: &PodView| pod.spec.as_ref().is_some_and(|spec| spec.active_deadline_seconds.is_some());
    ended(old) != ended(new)
        || old.metadata.deletion_timestamp != new.metadata.deletion_timestamp
        || deadline(old) != deadline(new)
        || sizes(old) != sizes(new)
}

/// The actual and the allocated resources of the pod and of each container.
fn sizes(pod: &PodView) -> Vec<impl PartialEq> {
    let Some(status) = &pod.status else { return Vec::new() };
    let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();

    let mut sizes = vec![(&status.resources, &status.allocated_resources)];
    sizes.extend(containers.map(|container| (&container.resources, &container.allocated_resources)));
    sizes
}

/// True if a PVC may have another size or VolumeAttributesClass than it was charged for. Both are in spec and status.
fn claim_matters(event: &ObjectEvent<PersistentVolumeClaim>) -> bool {
    let ObjectEvent::Updated { old, new } = event else { return event.is_deleted() };
    old.spec != new.spec || old.status != new.status
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(actual_cpu: &str) -> Arc<PodView> {
        let spec = json!({"containers": [{"name": "c"}], "resources": {"requests": {"cpu": "1"}}});
        let status = json!({"resources": {"requests": {"cpu": actual_cpu}}});
        let pod = json!({"metadata": {"name": "p"}, "spec": spec, "status": status});
        Arc::new(serde_json::from_value(pod).expect("a pod"))
    }

    #[test]
    fn finished_pod_level_resize_triggers_a_recount() {
        assert!(pod_matters(&ObjectEvent::Updated { old: pod("3"), new: pod("1") }));
        assert!(!pod_matters(&ObjectEvent::Updated { old: pod("1"), new: pod("1") }));
    }
}
