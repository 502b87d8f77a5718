//! Which rules apply to which kind.

use serde_json::Value;

use super::{
    Errors, address, api_service, autoscaler, batch, certificate, core, csi, devices, endpoints, event, flow_control,
    ingress, migration, network_policy, node, pod, pod_certificate, pod_group, pod_status, pod_update, policy, quota,
    rbac, service, spec, storage, trust_bundle, webhook, workload, workload_status,
};
use crate::kinds::Kind;
use crate::status::FieldError;

/// The rules of one kind beyond metadata.
pub(super) struct Rules {
    group: &'static str,
    kind: &'static str,
    /// Rules that hold for every stored state.
    pub object: fn(&Value, &mut Errors),
    /// Rules for creation only.
    pub create: fn(&Value, &mut Errors),
    /// Rules for an update, given the new and the old object.
    pub update: fn(&Value, &Value, &mut Errors),
    /// Rules about writes to the status subresource, new and old.
    pub status: fn(&Value, &Value, &mut Errors),
}

fn nothing(_: &Value, _: &mut Errors) {}

fn no_update(_: &Value, _: &Value, _: &mut Errors) {}

fn immutable_spec(new: &Value, old: &Value, errors: &mut Errors) {
    if new["spec"] != old["spec"] {
        errors.push(FieldError::immutable(&spec(), new["spec"].clone()));
    }
}

const fn rules(group: &'static str, kind: &'static str, object: fn(&Value, &mut Errors)) -> Rules {
    Rules { group, kind, object, create: nothing, update: no_update, status: no_update }
}

impl Rules {
    const fn create(mut self, create: fn(&Value, &mut Errors)) -> Self {
        self.create = create;
        self
    }

    const fn update(mut self, update: fn(&Value, &Value, &mut Errors)) -> Self {
        self.update = update;
        self
    }

    const fn status(mut self, status: fn(&Value, &Value, &mut Errors)) -> Self {
        self.status = status;
        self
    }
}

pub(super) const RBAC: &str = "rbac.authorization.k8s.io";
const ADMISSION: &str = "admissionregistration.k8s.io";
const NETWORKING: &str = "networking.k8s.io";
const RESOURCE: &str = "resource.k8s.io";
const STORAGE: &str = "storage.k8s.io";
const FLOW_CONTROL: &str = "flowcontrol.apiserver.k8s.io";

static RULES: &[Rules] = &[
    rules("", "Pod", pod::object).create(pod::create_only).update(pod_update::update).status(pod_status::update),
    rules("", "PodTemplate", pod::pod_template),
    rules("", "Node", node::object).update(node::update).status(node::status),
    rules("node.k8s.io", "RuntimeClass", node::runtime_class).update(node::runtime_class_update),
    rules("", "Namespace", core::namespace).status(core::namespace_status),
    rules("", "Service", service::object).update(service::update).status(service::status),
    rules("", "Endpoints", endpoints::endpoints),
    rules("discovery.k8s.io", "EndpointSlice", endpoints::endpoint_slice).update(endpoints::endpoint_slice_update),
    rules(NETWORKING, "Ingress", ingress::object).create(ingress::create).status(ingress::status),
    rules(NETWORKING, "IngressClass", ingress::class).update(ingress::class_update),
    rules(NETWORKING, "NetworkPolicy", network_policy::object),
    rules(NETWORKING, "ServiceCIDR", nothing).create(address::service_cidr).update(address::service_cidr_update),
    rules(NETWORKING, "IPAddress", address::ip_address).update(address::ip_address_update),
    rules("", "ConfigMap", core::config_map).update(core::config_map_update),
    rules("", "Secret", core::secret).update(core::secret_update),
    rules("", "ServiceAccount", nothing),
    rules("", "Event", event::core),
    rules("events.k8s.io", "Event", event::object).create(event::create).update(event::update),
    rules("", "LimitRange", quota::limit_range),
    rules("", "ResourceQuota", quota::resource_quota)
        .update(quota::resource_quota_update)
        .status(quota::resource_quota_status),
    rules("coordination.k8s.io", "Lease", core::lease),
    rules("scheduling.k8s.io", "PriorityClass", core::priority_class).update(core::priority_class_update),
    rules("scheduling.k8s.io", "PodGroup", pod_group::group).update(pod_group::update).status(pod_group::status),
    rules("scheduling.k8s.io", "Workload", pod_group::workload).update(pod_group::update),
    rules("", "ReplicationController", workload::replication_controller).status(workload_status::counts),
    rules("apps", "ReplicaSet", workload::replica_set)
        .update(workload::selector_update)
        .status(workload_status::counts),
    rules("apps", "Deployment", workload::deployment).update(workload::selector_update).status(workload_status::counts),
    rules("apps", "DaemonSet", workload::daemon_set).update(workload::selector_update).status(workload_status::counts),
    rules("apps", "StatefulSet", workload::stateful_set)
        .create(workload::new_stateful_set)
        .update(workload::stateful_set_update)
        .status(workload_status::counts),
    rules("apps", "ControllerRevision", workload::controller_revision).update(workload::controller_revision_update),
    rules("batch", "Job", batch::job).update(batch::job_update).status(batch::job_status),
    rules("batch", "CronJob", batch::cron_job).create(batch::new_cron_job).update(batch::cron_job_update),
    rules("policy", "PodDisruptionBudget", workload::disruption_budget).status(workload_status::disruption_budget),
    rules("autoscaling", "HorizontalPodAutoscaler", autoscaler::object).status(autoscaler::status),
    rules(RBAC, "Role", rbac::role),
    rules(RBAC, "ClusterRole", rbac::cluster_role),
    rules(RBAC, "RoleBinding", rbac::role_binding).update(rbac::binding_update),
    rules(RBAC, "ClusterRoleBinding", rbac::cluster_role_binding).update(rbac::binding_update),
    rules("", "PersistentVolume", storage::volume).update(storage::volume_update),
    rules("", "PersistentVolumeClaim", storage::claim).update(storage::claim_update).status(storage::claim_status),
    rules(STORAGE, "StorageClass", csi::class).update(csi::class_update),
    rules(STORAGE, "VolumeAttributesClass", csi::attributes_class).update(csi::attributes_class_update),
    rules(STORAGE, "VolumeAttachment", csi::attachment).update(immutable_spec).status(csi::attachment_status),
    rules(STORAGE, "CSINode", csi::node).update(csi::node_update),
    rules(STORAGE, "CSIDriver", csi::driver).update(csi::driver_update),
    rules(STORAGE, "CSIStorageCapacity", csi::capacity).update(csi::capacity_update),
    rules(RESOURCE, "DeviceClass", devices::class),
    rules(RESOURCE, "DeviceTaintRule", devices::taint_rule).status(devices::taint_rule_status),
    rules(RESOURCE, "ResourceClaim", devices::claim::object).update(immutable_spec).status(devices::claim::status),
    rules(RESOURCE, "ResourceClaimTemplate", devices::claim::template).update(immutable_spec),
    rules(RESOURCE, "ResourceSlice", devices::slice::object).update(devices::slice::update),
    rules("autoscaling", "Scale", workload::scale),
    rules(ADMISSION, "MutatingAdmissionPolicy", policy::mutating),
    rules(ADMISSION, "MutatingAdmissionPolicyBinding", policy::mutating_binding),
    rules(ADMISSION, "ValidatingAdmissionPolicy", policy::validating).status(policy::status),
    rules(ADMISSION, "ValidatingAdmissionPolicyBinding", policy::validating_binding),
    rules(ADMISSION, "MutatingWebhookConfiguration", webhook::configuration),
    rules(ADMISSION, "ValidatingWebhookConfiguration", webhook::configuration),
    rules(FLOW_CONTROL, "FlowSchema", flow_control::schema).status(flow_control::status),
    rules(FLOW_CONTROL, "PriorityLevelConfiguration", flow_control::level).status(flow_control::status),
    rules("certificates.k8s.io", "CertificateSigningRequest", certificate::object).status(certificate::status),
    rules("certificates.k8s.io", "ClusterTrustBundle", trust_bundle::object).update(trust_bundle::update),
    rules("certificates.k8s.io", "PodCertificateRequest", nothing)
        .create(pod_certificate::request)
        .update(immutable_spec)
        .status(pod_certificate::status),
    rules("storagemigration.k8s.io", "StorageVersionMigration", migration::object)
        .update(immutable_spec)
        .status(migration::status),
    rules("apiregistration.k8s.io", "APIService", api_service::object).status(api_service::status),
];

static NONE: Rules = rules("", "", nothing);

pub(super) fn of(kind: &Kind) -> &'static Rules {
    RULES.iter().find(|rules| kind.is(rules.group, rules.kind)).unwrap_or(&NONE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::KINDS;

    #[test]
    fn every_stored_kind_has_rules() {
        // CRDs are validated by their own crate.
        for kind in KINDS.iter().filter(|kind| kind.is_stored() && kind.group() != "apiextensions.k8s.io") {
            assert!(!std::ptr::eq(of(kind), &NONE), "{kind}");
        }
    }
}
