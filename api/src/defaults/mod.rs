//! Defaulting: the values that the API server fills in when a request omits them.
//!
//! Most defaults are rows of a table ([`rules`]). Those that depend on other fields are code beside the table: [`pod`]
//! for pods and pod templates, [`workload`], [`network`], [`other`]. Defaulting is idempotent.

mod devices;
mod network;
mod other;
mod pod;
mod quantities;
mod rules;
mod workload;

use serde_json::{Value, json};

use crate::kinds::Kind;
use crate::tree;

pub use pod::image_pull_policy;

/// Fills in the defaults of an object of `kind` and writes its quantities in canonical form.
pub fn apply(kind: &Kind, object: &mut Value) {
    if let Some(rules) = kind.rules() {
        return rules.default(object);
    }
    if let Some(schema) = kind.schema() {
        quantities::canonicalize(object, schema);
    }
    match (kind.group(), kind.kind()) {
        ("", "Pod") => pod::pod(object),
        ("", "PodTemplate") => pod::template(object, "template"),
        ("", "ReplicationController") => workload::replication_controller(object),
        ("apps", "ReplicaSet") => workload::replica_set(object),
        ("apps", "Deployment") => workload::deployment(object),
        ("apps", "DaemonSet") => workload::daemon_set(object),
        ("apps", "StatefulSet") => workload::stateful_set(object),
        ("batch", "Job") => workload::job(object),
        ("batch", "CronJob") => workload::cron_job(object),
        ("", "Service") => network::service(object),
        ("discovery.k8s.io", "EndpointSlice") => network::endpoint_slice(object),
        ("networking.k8s.io", "NetworkPolicy") => network::policy(object),
        ("", "Secret") => other::secret(object),
        ("", "Namespace") => other::namespace(object),
        ("", "Node") => other::node(object),
        ("", "LimitRange") => other::limit_range(object),
        ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => other::role_binding(object),
        ("autoscaling", "HorizontalPodAutoscaler") => other::autoscaler(kind.version(), object),
        ("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration") => other::priority_level(object),
        ("apiextensions.k8s.io", "CustomResourceDefinition") => other::custom_resource_definition(object),
        ("resource.k8s.io", "ResourceClaim") => devices::claim(object),
        ("resource.k8s.io", "ResourceClaimTemplate") => devices::claim_template(object),
        ("resource.k8s.io", "ResourceSlice") => devices::slice(object),
        (group, name) => {
            if let Some((.., table)) = other::TABLES.iter().find(|(g, k, _)| *k == name && *g == group) {
                rules::apply(object, table);
            }
        }
    }
}

/// Aligns a field with the list that dual stack added for it. An old client knows only the single field, so that wins.
/// `member` is the key of the value in the list's elements, or empty if they are strings.
fn first_of_list(holder: &mut Value, single: &str, list: &str, member: &str) {
    let first = if member.is_empty() { &holder[list][0] } else { &holder[list][0][member] };
    match (holder[single].as_str().filter(|text| !text.is_empty()), first.as_str().filter(|text| !text.is_empty())) {
        (Some(own), first) if Some(own) != first => {
            let elements = if member.is_empty() { json!([own]) } else { json!([{ member: own }]) };
            tree::set(holder, list, elements);
        }
        (None, Some(first)) => {
            let first = first.to_owned();
            tree::set(holder, single, first);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
