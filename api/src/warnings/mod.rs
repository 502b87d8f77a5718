//! Warnings about objects that are stored anyway. They are sent as `Warning` headers, which `kubectl` prints.
//!
//! There are two sources: the warnings of upstream's strategies, with their wording ([`ROWS`]), and features
//! ([`unenforced`]) or single fields ([`ineffective`]) that this server stores but does not implement. Pure functions on
//! trees, run after validation.
//! Invariants: a body gets at most [`limits::WARNINGS_MAX`] warnings, none longer than [`limits::WARNING_BYTES_MAX`],
//! and takes time proportional to its size.

mod ineffective;
mod network;
mod node;
mod other;
mod pod;
mod unenforced;
mod volume;

use std::fmt::Display;

use serde_json::Value;

use crate::kinds::Kind;
use crate::limits;
use crate::meta::Meta;
use crate::status::Path;
use crate::{names, tree};

pub use ineffective::drop_alpha_fields;

/// The warnings of one write.
#[derive(Default)]
struct Warnings(Vec<String>);

impl Warnings {
    fn warn(&mut self, text: impl Into<String>) {
        if self.0.len() < limits::WARNINGS_MAX {
            let mut text = text.into();
            text.truncate(text.floor_char_boundary(limits::WARNING_BYTES_MAX));
            self.0.push(text);
        }
    }

    /// Adds a warning about one field.
    fn at(&mut self, path: &Path, text: impl Display) {
        self.warn(format!("{}: {text}", path.as_str()));
    }
}

/// A write that is about to be stored. `old` is set for updates.
struct Write<'a> {
    kind: &'a Kind,
    new: &'a Value,
    old: Option<&'a Value>,
}

impl Write<'_> {
    /// Whether the template may have changed. Every kind with a template tracks that in its generation.
    fn changes_template(&self) -> bool {
        self.old.is_none_or(|old| Meta::of(old).generation() != Meta::of(self.new).generation())
    }
}

/// Upstream's warnings for one kind.
struct Row {
    group: &'static str,
    kind: &'static str,
    warn: fn(&Write<'_>, &mut Warnings),
}

const fn row(group: &'static str, kind: &'static str, warn: fn(&Write<'_>, &mut Warnings)) -> Row {
    Row { group, kind, warn }
}

const ADMISSION: &str = "admissionregistration.k8s.io";
const STORAGE: &str = "storage.k8s.io";

static ROWS: &[Row] = &[
    row("", "Pod", pod::pod),
    row("", "PodTemplate", pod::template),
    row("", "ReplicationController", pod::named_template),
    row("apps", "ReplicaSet", pod::named_template),
    row("apps", "Deployment", pod::named_template),
    row("apps", "DaemonSet", pod::template),
    row("apps", "StatefulSet", pod::stateful_set),
    row("batch", "Job", pod::job),
    row("batch", "CronJob", pod::cron_job),
    row("", "Service", network::service),
    row("", "Endpoints", network::endpoints),
    row("discovery.k8s.io", "EndpointSlice", network::endpoint_slice),
    row("networking.k8s.io", "Ingress", network::ingress),
    row("networking.k8s.io", "NetworkPolicy", network::policy),
    row("", "Node", node::node),
    row("node.k8s.io", "RuntimeClass", node::runtime_class),
    row("", "PersistentVolume", volume::persistent),
    row("", "PersistentVolumeClaim", volume::claim),
    row(STORAGE, "StorageClass", node::storage_class),
    row(STORAGE, "CSIStorageCapacity", node::storage_capacity),
    row(STORAGE, "CSIDriver", other::csi_driver),
    row("", "Secret", other::secret),
    row("", "ServiceAccount", other::service_account),
    row("", "ResourceQuota", other::quota),
    row("resource.k8s.io", "ResourceSlice", other::resource_slice),
    row(ADMISSION, "MutatingWebhookConfiguration", other::webhooks),
    row(ADMISSION, "ValidatingWebhookConfiguration", other::webhooks),
];

/// The warnings for an object that is created, or updated from `old`.
pub fn of_write(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Warnings::default();
    unenforced::warn(kind, new, &mut warnings);
    ineffective::warn(kind, new, &mut warnings);
    if let Some(row) = ROWS.iter().find(|row| kind.is(row.group, row.kind)) {
        (row.warn)(&Write { kind, new, old }, &mut warnings);
    }
    warnings.0
}

/// The warnings for a status update.
pub fn of_status(kind: &Kind, new: &Value) -> Vec<String> {
    let mut warnings = Warnings::default();
    network::status(kind, new, &mut warnings);
    warnings.0
}

/// The JSON pointer to the pod template of a kind; empty for a pod itself.
fn template_of(kind: &str) -> Option<&'static str> {
    match kind {
        "Pod" => Some(""),
        "PodTemplate" => Some("/template"),
        "CronJob" => Some("/spec/jobTemplate/spec/template"),
        "ReplicationController" | "ReplicaSet" | "Deployment" | "DaemonSet" | "StatefulSet" | "Job" => {
            Some("/spec/template")
        }
        _ => None,
    }
}

/// Warns if a name that becomes (the prefix of) a pod's hostname is not a DNS label.
fn host_name(object: &Value, used: &str, warnings: &mut Warnings) {
    let errors = names::dns_label(Meta::of(object).name());
    if !errors.is_empty() {
        let errors = errors.join(" ");
        warnings.warn(format!(
            "metadata.name: this is used in {used}, which can result in surprising behavior; a DNS label is recommended: [{errors}]"
        ));
    }
}

/// Warns about the deprecated annotations in `table`.
fn deprecated_annotations(object: &Value, path: &Path, table: &[(&str, &str)], warnings: &mut Warnings) {
    let annotations = tree::at(object, "/metadata/annotations");
    for (key, text) in table {
        if annotations.is_some_and(|annotations| annotations.get(key).is_some()) {
            warnings.at(&path.child("metadata").child("annotations").key(key), text);
        }
    }
}

#[cfg(test)]
mod tests;
