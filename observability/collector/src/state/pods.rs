//! The metrics of pods. Each further one is a series per pod or container.

use pintle_client::object::controller_of;
use pintle_client::pod_view::{ContainerStatusView, PodView};

use super::{Add, amounts, condition_states, owner, text};

pub(super) fn pod(pod: &PodView, add: Add<'_>) {
    let Some(spec) = &pod.spec else { return };
    let (node, creator) = (("node", text(&spec.node_name)), controller_of(&pod.metadata));
    let info = [
        node,
        ("host_network", if spec.host_network == Some(true) { "true" } else { "false" }),
        ("created_by_kind", creator.map_or("", |owner| &owner.kind)),
        ("created_by_name", creator.map_or("", |owner| &owner.name)),
    ];
    add("kube_pod_info", &info, 1.0);
    owner("kube_pod_owner", &pod.metadata, add);
    for container in spec.containers.iter() {
        let labels = [("container", container.name.as_str()), node];
        add("kube_pod_container_info", &[labels[0], ("image", text(&container.image))], 1.0);
        let Some(resources) = &container.resources else { continue };
        amounts("kube_pod_container_resource_requests", &labels, &resources.requests, add);
        amounts("kube_pod_container_resource_limits", &labels, &resources.limits, add);
    }
    let Some(status) = &pod.status else { return };
    add("kube_pod_status_phase", &[("phase", text(&status.phase))], 1.0);
    status.qos_class.iter().for_each(|class| add("kube_pod_status_qos_class", &[("qos_class", class)], 1.0));
    if let Some(ready) = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready") {
        for (state, value) in condition_states(&ready.status) {
            add("kube_pod_status_ready", &[("condition", state)], value);
        }
    }
    let reasons = status.conditions.iter().flatten().filter_map(|condition| condition.reason.as_deref());
    for reason in reasons.filter(|reason| *reason == "SchedulingGated").chain(status.reason.as_deref()) {
        add("kube_pod_status_reason", &[("reason", reason)], 1.0);
    }
    status.container_statuses.iter().flatten().for_each(|status| container(status, add));
}

fn container(status: &ContainerStatusView, add: Add<'_>) {
    let container = ("container", status.name.as_str());
    add("kube_pod_container_status_restarts_total", &[container], status.restart_count.into());
    add("kube_pod_container_status_ready", &[container], status.ready.into());
    let Some(state) = &status.state else { return };
    let current = match (&state.running, &state.terminated) {
        (Some(_), _) => "kube_pod_container_status_running",
        (_, Some(_)) => "kube_pod_container_status_terminated",
        _ => "kube_pod_container_status_waiting",
    };
    add(current, &[container], 1.0);
    let waiting = state.waiting.as_ref().and_then(|waiting| waiting.reason.as_deref());
    let ended = status.last_state.as_ref().and_then(|state| state.terminated.as_ref()?.reason.as_deref());
    for (name, reason) in [
        ("kube_pod_container_status_waiting_reason", waiting),
        ("kube_pod_container_status_last_terminated_reason", ended),
    ] {
        reason.into_iter().for_each(|reason| add(name, &[container, ("reason", reason)], 1.0));
    }
}
