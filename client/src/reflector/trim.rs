//! Strips unneeded fields from objects before a reflector caches them. Pure.

use std::any::Any;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod};
use pintle_rules::placement::PLACEMENT;
use pintle_rules::pod_view::is_storage;

use super::Reflected;

/// Drops `managedFields`, which readers do not need and which are often half of the object, and frees spare capacity.
pub(super) fn managers<K: Reflected>(object: &mut K) {
    object.meta_mut().managed_fields = None;
    shrink(&mut object.meta_mut().owner_references);
    let Some(pod) = (object as &mut dyn Any).downcast_mut::<Pod>() else { return };
    if let Some(spec) = &mut pod.spec {
        spec.containers.shrink_to_fit();
        shrink(&mut spec.volumes);
        shrink(&mut spec.tolerations);
    }
    if let Some(status) = &mut pod.status {
        shrink(&mut status.conditions);
        shrink(&mut status.container_statuses);
        shrink(&mut status.init_container_statuses);
        shrink(&mut status.pod_ips);
        shrink(&mut status.host_ips);
    }
}

/// A decoded `Vec` has a capacity of at least four elements, and the elements in pods are large.
fn shrink<T>(list: &mut Option<Vec<T>>) {
    list.iter_mut().for_each(Vec::shrink_to_fit);
}

/// Keeps only the pod fields that describe its placement and state. With the fields that only its node needs, a decoded
/// pod takes three times the memory.
pub(super) fn for_controllers<K: Reflected>(object: &mut K) {
    managers(object);
    let Some(pod) = (object as &mut dyn Any).downcast_mut::<Pod>() else { return };
    // This annotation is for users, and often the only one. Its map alone takes a kilobyte.
    pod.metadata.annotations.take_if(|notes| notes.remove(PLACEMENT).is_some() && notes.is_empty());
    let Some(spec) = pod.spec.as_mut() else { return };
    spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()).for_each(of_container);
    spec.security_context = None;
    spec.dns_config = None;
    spec.host_aliases = None;
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(is_storage);
        volumes.shrink_to_fit();
    }
    // Without pod-level resources, these only repeat the containers' totals.
    if let Some(status) = pod.status.as_mut().filter(|_| spec.resources.is_none()) {
        (status.resources, status.allocated_resources) = (None, None);
    }
    for status in pod.status.iter_mut().flat_map(|status| status.container_statuses.iter_mut().flatten()) {
        status.volume_mounts = None;
        if spec.containers.iter().any(|container| status_matches_spec(container, status)) {
            (status.resources, status.allocated_resources) = (None, None);
        }
    }
}

/// True unless the container is being resized. Readers assume the same for a status without resources, and each of
/// these maps allocates eleven slots.
fn status_matches_spec(container: &Container, status: &ContainerStatus) -> bool {
    let resources = container.resources.as_ref();
    container.name == status.name
        && resources == status.resources.as_ref()
        && resources.and_then(|resources| resources.requests.as_ref()) == status.allocated_resources.as_ref()
}

fn of_container(container: &mut Container) {
    *container = Container {
        name: std::mem::take(&mut container.name),
        image: container.image.take(),
        ports: container.ports.take(),
        resources: container.resources.take(),
        resize_policy: container.resize_policy.take(),
        restart_policy: container.restart_policy.take(),
        restart_policy_rules: container.restart_policy_rules.take(),
        ..Container::default()
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn controllers_see_the_resources_in_a_status_during_a_resize_only() {
        let kept = |has: &str, granted: &str| {
            let status = json!({"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "resources": {"requests": {"cpu": has}}, "allocatedResources": {"cpu": granted}});
            let asking = |name, cpu| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
            let pod = json!({"spec": {"containers": [asking("b", "2"), asking("c", "1")]}, "status": {"containerStatuses": [status]}});
            let mut pod: Pod = serde_json::from_value(pod).expect("a pod");
            for_controllers(&mut pod);
            let status = pod.status.and_then(|status| status.container_statuses?.pop()).expect("a status");
            status.resources.is_some() && status.allocated_resources.is_some()
        };
        assert_eq!([kept("1", "1"), kept("2", "1"), kept("1", "2"), kept("2", "2")], [false, true, true, true]);
    }

    #[test]
    fn controllers_see_the_totals_in_a_status_only_with_pod_level_resources() {
        let kept = |resources: serde_json::Value| {
            let status = json!({"resources": {"requests": {"cpu": "1"}}, "allocatedResources": {"cpu": "1"}});
            let pod = json!({"spec": {"containers": [], "resources": resources}, "status": status});
            let mut pod: Pod = serde_json::from_value(pod).expect("a pod");
            for_controllers(&mut pod);
            pod.status.is_some_and(|status| status.resources.is_some() && status.allocated_resources.is_some())
        };
        assert_eq!([kept(json!(null)), kept(json!({"requests": {"cpu": "2"}}))], [false, true]);
    }

    #[test]
    fn controllers_see_of_a_pod_where_it_may_run_and_what_it_takes() {
        let whole = json!({"metadata": {"name": "a", "labels": {"app": "a"}, "managedFields": [{"manager": "m"}],
                "annotations": {PLACEMENT: "by lot"}},
            "spec": {"nodeName": "n", "hostNetwork": true, "tolerations": [{"key": "t"}],
                "containers": [{"name": "c", "image": "i", "env": [{"name": "A", "value": "b"}], "command": ["sh"],
                    "ports": [{"name": "http", "containerPort": 80}], "resources": {"requests": {"cpu": "1"}},
                    "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}]}],
                "initContainers": [{"name": "s", "restartPolicy": "Always", "args": ["x"]}],
                "volumes": [{"name": "tmp", "emptyDir": {}}, {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"phase": "Running", "podIP": "10.0.0.1"}});
        let left = json!({"metadata": {"name": "a", "labels": {"app": "a"}},
            "spec": {"nodeName": "n", "hostNetwork": true, "tolerations": [{"key": "t"}],
                "containers": [{"name": "c", "image": "i",
                    "ports": [{"name": "http", "containerPort": 80}], "resources": {"requests": {"cpu": "1"}}}],
                "initContainers": [{"name": "s", "restartPolicy": "Always"}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"phase": "Running", "podIP": "10.0.0.1"}});
        let pod = |value| serde_json::from_value::<Pod>(value).expect("a pod");
        let mut trimmed = pod(whole);
        for_controllers(&mut trimmed);
        assert_eq!(trimmed, pod(left));
    }
}
