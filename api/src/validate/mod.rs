//! Validation: the rules of each kind, with the field paths and messages of Kubernetes.
//!
//! Validation runs after defaulting and after names and addresses were allocated, on the tree as it would be stored.
//! Rules for metadata are the same for all kinds ([`meta`]), and [`rules`] says which others apply to a kind.
//!
//! Validation ratchets: an error that the stored object already has does not reject an update. An object that was
//! stored before a rule existed can therefore still be changed, and lose its finalizers.

mod address;
mod affinity;
mod api_service;
mod autoscaler;
mod batch;
mod certificate;
mod checks;
pub mod client_config;
mod conditions;
mod container;
mod core;
mod csi;
mod devices;
mod endpoints;
mod env;
mod errors;
mod event;
mod flow_control;
mod ingress;
mod ip;
mod meta;
mod migration;
mod mount;
mod network_policy;
mod node;
mod operating_system;
mod pod;
mod pod_annotations;
mod pod_certificate;
mod pod_group;
mod pod_status;
mod pod_update;
mod policy;
mod probe;
mod quota;
mod rbac;
mod resources;
mod review;
mod rules;
mod security;
mod service;
mod storage;
mod trust_bundle;
mod volume;
mod volume_source;
mod webhook;
mod workload;
mod workload_status;

use serde_json::Value;

pub use crate::compat::validate::*;
use crate::kinds::Kind;
use crate::status::{FieldError, Path};
use crate::{defaults, strategy};
use errors::Errors;

pub use meta::delete_options;
pub use review::access_review;

/// The result of validating a write.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Verdict {
    /// The write is rejected if there are any.
    pub errors: Vec<FieldError>,
    /// Errors that do not reject the write, because a stored object already has them.
    pub tolerated: Vec<FieldError>,
}

impl From<Vec<FieldError>> for Verdict {
    fn from(errors: Vec<FieldError>) -> Self {
        Self { errors, tolerated: Vec::new() }
    }
}

/// Validates a new object.
pub fn create(kind: &Kind, object: &Value) -> Vec<FieldError> {
    create_with(kind, object, Errors::default()).errors
}

/// Validates a new object that a controller made from the template in `owner`, and tolerates the errors of that
/// template. Otherwise a new rule would stop a stored workload from replacing its pods.
pub fn create_from_template(kind: &Kind, object: &Value, owner_kind: &Kind, owner: &Value) -> Verdict {
    let mut inherited = Errors::of_stored();
    (rules::of(owner_kind).object)(owner, &mut inherited);
    create_with(kind, object, inherited.tolerating_anywhere())
}

fn create_with(kind: &Kind, object: &Value, mut tolerant: Errors) -> Verdict {
    let mut errors = Errors::default();
    meta::object(kind, object, &mut errors);
    match kind.rules() {
        Some(rules) => errors.found.extend(rules.validate(object, None)),
        None => {
            (rules::of(kind).create)(object, &mut errors);
            (rules::of(kind).object)(object, &mut tolerant);
        }
    }
    errors.extend(tolerant.found);
    Verdict { errors: errors.found, tolerated: tolerant.tolerated }
}

/// Validates an update from `old` to `new` through `subresource`, which is empty for the object itself. `new` must
/// carry the resourceVersion it was read at.
pub fn change(kind: &Kind, subresource: &str, new: &Value, old: &Value) -> Verdict {
    let mut errors = Errors::default();
    meta::update(kind, new, old, &mut errors);
    if let Some(rules) = kind.rules() {
        errors.found.extend(rules.validate(new, Some(old)));
        return errors.found.into();
    }
    let verdict = ratcheted(kind, subresource, new, old);
    errors.extend(verdict.errors);
    Verdict { errors: errors.found, ..verdict }
}

fn ratcheted(kind: &Kind, subresource: &str, new: &Value, old: &Value) -> Verdict {
    let run = |subresource: &str, new: &Value, old: &Value, mut errors: Errors| {
        apply_rules(kind, subresource, new, old, &mut errors);
        errors
    };
    if run(subresource, new, old, Errors::default()).found.is_empty() {
        return Verdict::default();
    }
    // The stored object may also predate a default, which must not count as a change of an immutable field.
    let mut old = old.clone();
    defaults::apply(kind, &mut old);
    strategy::normalize(kind, &mut old);
    // These two reject every write to some pods, such as static ones. That is no error of the stored pod.
    let baseline = if matches!(subresource, "resize" | "ephemeralcontainers") { "" } else { subresource };
    let errors = run(subresource, new, &old, run(baseline, &old, &old, Errors::of_stored()).tolerating());
    Verdict { errors: errors.found, tolerated: errors.tolerated }
}

fn apply_rules(kind: &Kind, subresource: &str, new: &Value, old: &Value, errors: &mut Errors) {
    let rules = rules::of(kind);
    match subresource {
        "status" => return (rules.status)(new, old, errors),
        "approval" => return certificate::approval(new, old, errors),
        "ephemeralcontainers" => pod_update::ephemeral_containers(new, old, errors),
        "resize" => pod_update::resize(new, old, errors),
        _ => (rules.update)(new, old, errors),
    }
    (rules.object)(new, errors);
}

/// The errors of [`change`] for the object itself.
pub fn update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    change(kind, "", new, old).errors
}

/// The errors of [`change`] for the status subresource.
pub fn update_status(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    change(kind, "status", new, old).errors
}

/// The errors in the spec of a write to `pods/ephemeralcontainers`.
pub fn pod_ephemeral_containers(new: &Value, old: &Value) -> Vec<FieldError> {
    pod_subresource("ephemeralcontainers", new, old)
}

/// The errors in the spec of a write to `pods/resize`.
pub fn pod_resize(new: &Value, old: &Value) -> Vec<FieldError> {
    pod_subresource("resize", new, old)
}

fn pod_subresource(subresource: &str, new: &Value, old: &Value) -> Vec<FieldError> {
    let pod = crate::kinds::by_gvk("", "v1", "Pod").expect("Pod is a built-in kind");
    ratcheted(pod, subresource, new, old).errors
}

fn spec() -> Path {
    Path::new("spec")
}

#[cfg(test)]
mod tests;
