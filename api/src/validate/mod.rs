//! Validation: the rules of each kind, with the field paths and messages of Kubernetes.
//!
//! Validation runs after defaulting and after names and addresses were allocated, on the tree as it would be stored.
//! Rules for metadata are the same for all kinds ([`meta`]); each family of kinds has a file; kinds without rules of
//! their own are checked for required fields by schema ([`generic`]). Nothing here looks at other objects.

mod address;
mod affinity;
mod api_service;
mod autoscaler;
mod batch;
mod certificate;
mod checks;
pub mod client_config;
mod container;
mod core;
mod env;
mod flow_control;
mod generic;
mod meta;
mod network;
mod node;
mod pod;
mod pod_group;
mod pod_update;
mod policy;
mod probe;
mod rbac;
mod resources;
mod security;
mod service;
mod storage;
mod volume;
mod webhook;
mod workload;

use serde_json::Value;

use crate::kinds::Kind;
use crate::limits;
use crate::status::{FieldError, Path};

pub use meta::delete_options;
pub use pod_update::{ephemeral_containers as pod_ephemeral_containers, resize as pod_resize};

/// The first [`limits::FIELD_ERRORS_MAX`] validation errors. A body with many invalid entries must not cause a response
/// many times its size.
#[derive(Default)]
struct Errors(Vec<FieldError>);

impl Errors {
    fn push(&mut self, error: FieldError) {
        if self.0.len() < limits::FIELD_ERRORS_MAX {
            self.0.push(error);
        }
    }

    fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        let remaining = limits::FIELD_ERRORS_MAX.saturating_sub(self.0.len());
        self.0.extend(errors.into_iter().take(remaining));
    }
}

/// The rules of one kind beyond metadata.
struct Rules {
    group: &'static str,
    kind: &'static str,
    /// Rules that hold for every stored state.
    object: fn(&Value, &mut Errors),
    /// Rules for creation only, because existing objects may predate them.
    create: fn(&Value, &mut Errors),
    /// Rules for an update, given the new and the old object.
    update: fn(&Value, &Value, &mut Errors),
    /// Rules about writes to the status subresource, new and old.
    status: fn(&Value, &Value, &mut Errors),
}

fn no_update(_: &Value, _: &Value, _: &mut Errors) {}

const fn rules(group: &'static str, kind: &'static str, object: fn(&Value, &mut Errors)) -> Rules {
    Rules { group, kind, object, create: generic::nothing, update: no_update, status: no_update }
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

const RBAC: &str = "rbac.authorization.k8s.io";
const ADMISSION: &str = "admissionregistration.k8s.io";
const FLOW_CONTROL: &str = "flowcontrol.apiserver.k8s.io";

static RULES: &[Rules] = &[
    rules("", "Pod", pod::object).create(pod::create_only).update(pod_update::update).status(pod_update::status),
    rules("", "PodTemplate", pod::pod_template),
    rules("", "Node", node::object).update(node::update),
    rules("", "Namespace", core::namespace),
    rules("", "Service", service::object).update(service::update).status(service::status),
    rules("", "Endpoints", network::endpoints),
    rules("discovery.k8s.io", "EndpointSlice", network::endpoint_slice).update(network::endpoint_slice_update),
    rules("networking.k8s.io", "Ingress", network::ingress)
        .create(network::new_ingress)
        .update(network::ingress_update),
    rules("networking.k8s.io", "IngressClass", network::ingress_class).update(network::ingress_class_update),
    rules("networking.k8s.io", "NetworkPolicy", network::policy),
    rules("networking.k8s.io", "ServiceCIDR", generic::nothing)
        .create(address::service_cidr)
        .update(address::service_cidr_update),
    rules("networking.k8s.io", "IPAddress", generic::nothing)
        .create(address::ip_address)
        .update(address::ip_address_update),
    rules("", "ConfigMap", core::config_map).update(core::config_map_update),
    rules("", "Secret", core::secret).update(core::secret_update),
    rules("", "ServiceAccount", generic::nothing),
    rules("", "Event", core::event),
    rules("events.k8s.io", "Event", core::event),
    rules("", "LimitRange", core::limit_range),
    rules("", "ResourceQuota", core::resource_quota),
    rules("coordination.k8s.io", "Lease", core::lease),
    rules("scheduling.k8s.io", "PriorityClass", core::priority_class).update(core::priority_class_update),
    rules("scheduling.k8s.io", "PodGroup", pod_group::group).update(pod_group::update).status(pod_group::status),
    rules("scheduling.k8s.io", "Workload", pod_group::workload).update(pod_group::update),
    rules("", "ReplicationController", workload::replication_controller).status(workload::replica_status),
    rules("apps", "ReplicaSet", workload::replica_set)
        .update(workload::selector_update)
        .status(workload::replica_status),
    rules("apps", "Deployment", workload::deployment)
        .update(workload::selector_update)
        .status(workload::deployment_status),
    rules("apps", "DaemonSet", workload::daemon_set).update(workload::selector_update),
    rules("apps", "StatefulSet", workload::stateful_set)
        .create(workload::new_stateful_set)
        .update(workload::stateful_set_update),
    rules("apps", "ControllerRevision", generic::nothing).update(workload::controller_revision_update),
    rules("batch", "Job", batch::job).create(batch::own_pods).update(batch::job_update).status(batch::job_status),
    rules("batch", "CronJob", batch::cron_job).create(batch::new_cron_job).update(batch::cron_job_update),
    rules("policy", "PodDisruptionBudget", workload::disruption_budget),
    rules("autoscaling", "HorizontalPodAutoscaler", autoscaler::object)
        .create(autoscaler::create)
        .update(autoscaler::update),
    rules(RBAC, "Role", rbac::role),
    rules(RBAC, "ClusterRole", rbac::cluster_role),
    rules(RBAC, "RoleBinding", rbac::role_binding).update(rbac::binding_update),
    rules(RBAC, "ClusterRoleBinding", rbac::cluster_role_binding).update(rbac::binding_update),
    rules("", "PersistentVolume", storage::volume).update(storage::volume_update),
    rules("", "PersistentVolumeClaim", storage::claim).update(storage::claim_update),
    rules("storage.k8s.io", "StorageClass", storage::class).update(storage::class_update),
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
    rules("apiregistration.k8s.io", "APIService", api_service::object).status(api_service::status),
];

fn of(kind: &Kind) -> Option<&'static Rules> {
    RULES.iter().find(|rules| rules.group == kind.group() && rules.kind == kind.kind())
}

/// Validates a new object.
pub fn create(kind: &Kind, object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    meta::object(kind, object, &mut errors);
    if let Some(rules) = kind.rules() {
        errors.0.extend(rules.validate(object, None));
        return errors.0;
    }
    if let Some(rules) = of(kind) {
        (rules.create)(object, &mut errors);
    }
    rules_of(kind, object, &mut errors);
    errors.0
}

/// Validates an update from `old` to `new`. `new` must carry the resourceVersion it was read at.
pub fn update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    meta::update(kind, new, old, &mut errors);
    if let Some(rules) = kind.rules() {
        errors.0.extend(rules.validate(new, Some(old)));
        return errors.0;
    }
    if let Some(rules) = of(kind) {
        (rules.update)(new, old, &mut errors);
    }
    // An existing pod may keep values that newer rules reject. The update rules check only its mutable fields.
    if (kind.group(), kind.kind()) != ("", "Pod") {
        rules_of(kind, new, &mut errors);
    }
    errors.0
}

/// Validates a write to the status subresource.
pub fn update_status(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    meta::update(kind, new, old, &mut errors);
    if let Some(rules) = kind.rules() {
        errors.0.extend(rules.validate(new, Some(old)));
        return errors.0;
    }
    if let Some(rules) = of(kind) {
        (rules.status)(new, old, &mut errors);
    }
    errors.0
}

/// Validates a write to the approval subresource of a CertificateSigningRequest.
pub fn certificate_approval(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    meta::update(kind, new, old, &mut errors);
    certificate::approval(new, old, &mut errors);
    errors.0
}

fn rules_of(kind: &Kind, object: &Value, errors: &mut Errors) {
    match of(kind) {
        Some(rules) => (rules.object)(object, errors),
        None => generic::required(kind, object, errors),
    }
}

fn spec() -> Path {
    Path::new("spec")
}

#[cfg(test)]
mod tests;
