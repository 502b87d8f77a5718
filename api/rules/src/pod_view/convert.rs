//! Conversions between a view and the `Pod` of `k8s-openapi`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::decode::{compact, is_storage};
use super::{ContainerStatusView, ContainerView, PodView, SpecView, StatusView};

impl From<&Pod> for PodView {
    fn from(pod: &Pod) -> Self {
        compact(Self {
            metadata: ObjectMeta { managed_fields: None, self_link: None, ..pod.metadata.clone() },
            spec: pod.spec.as_ref().map(spec_view),
            status: pod.status.as_ref().map(status_view),
        })
    }
}

impl PodView {
    /// A `Pod` with only the fields of this view. It is for reading: writing it would remove the others.
    pub fn to_partial_pod(&self) -> Pod {
        Pod {
            metadata: self.metadata.clone(),
            spec: self.spec.as_ref().map(partial_spec),
            status: self.status.as_ref().map(partial_status),
        }
    }
}

fn spec_view(spec: &PodSpec) -> SpecView {
    SpecView {
        active_deadline_seconds: spec.active_deadline_seconds,
        host_network: spec.host_network,
        host_users: spec.host_users,
        hostname: spec.hostname.clone(),
        node_name: spec.node_name.clone(),
        overhead: spec.overhead.clone(),
        preemption_policy: spec.preemption_policy.clone(),
        priority: spec.priority,
        resource_claims: spec.resource_claims.clone(),
        scheduler_name: spec.scheduler_name.clone(),
        scheduling_gates: spec.scheduling_gates.clone(),
        scheduling_group: spec.scheduling_group.clone(),
        subdomain: spec.subdomain.clone(),
        affinity: spec.affinity.clone().map(Arc::new),
        containers: spec.containers.iter().map(container_view).collect(),
        init_containers: spec.init_containers.iter().flatten().map(container_view).collect(),
        node_selector: spec.node_selector.clone().map(Arc::new),
        resources: spec.resources.clone().map(Box::new),
        tolerations: spec.tolerations.iter().flatten().cloned().collect(),
        topology_spread_constraints: spec.topology_spread_constraints.iter().flatten().cloned().collect(),
        volumes: spec.volumes.iter().flatten().filter(|volume| is_storage(volume)).cloned().collect(),
    }
}

fn partial_spec(spec: &SpecView) -> PodSpec {
    PodSpec {
        active_deadline_seconds: spec.active_deadline_seconds,
        host_network: spec.host_network,
        host_users: spec.host_users,
        hostname: spec.hostname.clone(),
        node_name: spec.node_name.clone(),
        overhead: spec.overhead.clone(),
        preemption_policy: spec.preemption_policy.clone(),
        priority: spec.priority,
        resource_claims: spec.resource_claims.clone(),
        scheduler_name: spec.scheduler_name.clone(),
        scheduling_gates: spec.scheduling_gates.clone(),
        scheduling_group: spec.scheduling_group.clone(),
        subdomain: spec.subdomain.clone(),
        affinity: spec.affinity.as_deref().cloned(),
        containers: spec.containers.iter().map(partial_container).collect(),
        init_containers: unless_empty(spec.init_containers.iter().map(partial_container).collect()),
        node_selector: spec.node_selector.as_deref().cloned(),
        resources: spec.resources.as_deref().cloned(),
        tolerations: unless_empty(spec.tolerations.to_vec()),
        topology_spread_constraints: unless_empty(spec.topology_spread_constraints.to_vec()),
        volumes: unless_empty(spec.volumes.to_vec()),
        ..PodSpec::default()
    }
}

fn container_view(container: &Container) -> ContainerView {
    ContainerView {
        name: container.name.clone(),
        image: container.image.clone(),
        resources: container.resources.clone(),
        restart_policy: container.restart_policy.clone(),
        restart_policy_rules: container.restart_policy_rules.clone(),
        ports: container.ports.as_deref().map(Box::from),
    }
}

fn partial_container(container: &ContainerView) -> Container {
    Container {
        name: container.name.clone(),
        image: container.image.clone(),
        resources: container.resources.clone(),
        restart_policy: container.restart_policy.clone(),
        restart_policy_rules: container.restart_policy_rules.clone(),
        ports: container.ports.as_deref().map(Vec::from),
        ..Container::default()
    }
}

fn status_view(status: &PodStatus) -> StatusView {
    let containers =
        |statuses: &Option<Vec<ContainerStatus>>| Some(statuses.as_ref()?.iter().map(container_status_view).collect());
    StatusView {
        allocated_resources: status.allocated_resources.clone(),
        conditions: status.conditions.clone(),
        nominated_node_name: status.nominated_node_name.clone(),
        phase: status.phase.clone(),
        pod_ip: status.pod_ip.clone(),
        pod_ips: status.pod_ips.clone(),
        qos_class: status.qos_class.clone(),
        reason: status.reason.clone(),
        resource_claim_statuses: status.resource_claim_statuses.clone(),
        start_time: status.start_time.clone(),
        container_statuses: containers(&status.container_statuses),
        ephemeral_container_statuses: containers(&status.ephemeral_container_statuses),
        init_container_statuses: containers(&status.init_container_statuses),
        extended_resource_claim_status: status.extended_resource_claim_status.clone().map(Box::new),
        resources: status.resources.clone().map(Box::new),
    }
}

fn partial_status(status: &StatusView) -> PodStatus {
    let containers = |statuses: &Option<Vec<ContainerStatusView>>| {
        Some(statuses.as_ref()?.iter().map(partial_container_status).collect())
    };
    PodStatus {
        allocated_resources: status.allocated_resources.clone(),
        conditions: status.conditions.clone(),
        nominated_node_name: status.nominated_node_name.clone(),
        phase: status.phase.clone(),
        pod_ip: status.pod_ip.clone(),
        pod_ips: status.pod_ips.clone(),
        qos_class: status.qos_class.clone(),
        reason: status.reason.clone(),
        resource_claim_statuses: status.resource_claim_statuses.clone(),
        start_time: status.start_time.clone(),
        container_statuses: containers(&status.container_statuses),
        ephemeral_container_statuses: containers(&status.ephemeral_container_statuses),
        init_container_statuses: containers(&status.init_container_statuses),
        extended_resource_claim_status: status.extended_resource_claim_status.as_deref().cloned(),
        resources: status.resources.as_deref().cloned(),
        ..PodStatus::default()
    }
}

fn container_status_view(status: &ContainerStatus) -> ContainerStatusView {
    ContainerStatusView {
        name: status.name.clone(),
        allocated_resources: status.allocated_resources.clone(),
        ready: status.ready,
        restart_count: status.restart_count,
        last_state: status.last_state.clone().map(Box::new),
        resources: status.resources.clone().map(Box::new),
        state: status.state.clone().map(Box::new),
    }
}

fn partial_container_status(status: &ContainerStatusView) -> ContainerStatus {
    ContainerStatus {
        name: status.name.clone(),
        allocated_resources: status.allocated_resources.clone(),
        ready: status.ready,
        restart_count: status.restart_count,
        last_state: status.last_state.as_deref().cloned(),
        resources: status.resources.as_deref().cloned(),
        state: status.state.as_deref().cloned(),
        ..ContainerStatus::default()
    }
}

fn unless_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    if list.is_empty() { None } else { Some(list) }
}
