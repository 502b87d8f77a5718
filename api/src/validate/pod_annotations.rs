//! Annotations of pods that Kubernetes interprets. Most are older forms of fields.

use serde_json::Value;

use super::{Errors, affinity, checks, container};
use crate::codec::parse_untrusted;
use crate::meta::Meta;
use crate::status::{FieldError, Path};
use crate::strategy::APPARMOR_PREFIX;
use crate::tree;

const MIRROR: &str = "kubernetes.io/config.mirror";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
const LOCALHOST: &str = "localhost/";

/// Whether the pod represents a kubelet's static pod.
pub(super) fn is_mirror(pod: &Value) -> bool {
    Meta::of(pod).annotation(MIRROR).is_some()
}

/// The annotations of a pod or a template, which are at `path`.
pub(super) fn values(errors: &mut Errors, pod: &Value, path: &Path) {
    let mut containers = None;
    for (key, value) in tree::entries(pod, "/metadata/annotations") {
        let value = value.as_str().unwrap_or_default();
        let mut reject = |text: &str| errors.push(FieldError::invalid(&path.key(key), value, text));
        match key {
            MIRROR if tree::text(pod, "/spec/nodeName").is_empty() => {
                reject("must set spec.nodeName if mirror pod annotation is set");
            }
            DELETION_COST if !is_deletion_cost(value) => reject("must be a 32bit integer"),
            TOLERATIONS if !value.is_empty() => {
                match parse_untrusted(value.as_bytes()).and_then(serde_json::from_value::<Vec<Value>>) {
                    Ok(tolerations) => affinity::toleration_list(errors, &tolerations, &path.child(key)),
                    Err(error) => errors.push(FieldError::invalid(path, key, error.to_string())),
                }
            }
            _ if key == SECCOMP || key.starts_with(SECCOMP_PREFIX) => seccomp(errors, value, &path.child(key)),
            _ => {
                let Some(name) = key.strip_prefix(APPARMOR_PREFIX) else { continue };
                if !matches!(value, "" | "runtime/default" | "unconfined") && !value.starts_with(LOCALHOST) {
                    reject(&format!("invalid AppArmor profile name: {value:?}"));
                }
                if !containers.get_or_insert_with(|| container::by_name(&pod["spec"])).contains_key(name) {
                    errors.push(FieldError::invalid(&path.key(key), name, "container not found"));
                }
            }
        }
    }
}

fn is_deletion_cost(value: &str) -> bool {
    value.parse::<i32>().is_ok() && (value == "0" || !value.starts_with(['0', '+']))
}

fn seccomp(errors: &mut Errors, value: &str, path: &Path) {
    match value.strip_prefix(LOCALHOST) {
        Some(file) => checks::local_path(errors, file, path),
        None if matches!(value, "runtime/default" | "docker/default" | "unconfined") => {}
        None => errors.push(FieldError::invalid(path, value, "must be a valid seccomp profile")),
    }
}

/// A seccomp or AppArmor profile that is given as an annotation and as a field must be the same in both.
pub(super) fn match_fields(errors: &mut Errors, pod: &Value, path: &Path) {
    let (meta, spec) = (Meta::of(pod), &pod["spec"]);
    if tree::map(pod, "/metadata/annotations").is_none() {
        return;
    }
    let mut compare = |what: &str, annotation: Option<&str>, profile: Option<&Value>, path: Path| {
        let (Some(annotation), Some(profile)) = (annotation, profile) else { return };
        let (key, part) = match (tree::text(profile, "/type"), annotation.strip_prefix(LOCALHOST)) {
            ("Unconfined", _) if annotation == "unconfined" => return,
            ("RuntimeDefault", _) if matches!(annotation, "runtime/default" | "docker/default") => return,
            ("Localhost", Some(name)) if Some(name) == checks::string(profile, "localhostProfile") => return,
            ("Localhost", Some(_)) => ("localhostProfile", "profile"),
            _ => ("type", "type"),
        };
        errors
            .push(FieldError::forbidden(&path.child(key), format!("{what} {part} in annotation and field must match")));
    };
    let (seccomp, apparmor) = ("/securityContext/seccompProfile", "/securityContext/appArmorProfile");
    let at = |path: &Path, key| path.child("securityContext").child(key);
    compare("seccomp", meta.annotation(SECCOMP), tree::at(spec, seccomp), at(path, "seccompProfile"));
    for (container, path) in container::all(spec, path) {
        let annotation = |prefix| meta.annotation(&format!("{prefix}{}", tree::text(container, "/name")));
        compare("seccomp", annotation(SECCOMP_PREFIX), tree::at(container, seccomp), at(&path, "seccompProfile"));
        let profile = tree::at(container, apparmor).or_else(|| tree::at(spec, apparmor));
        compare("apparmor", annotation(APPARMOR_PREFIX), profile, at(&path, "appArmorProfile"));
    }
}

/// The annotations that confine a pod, or mark it as a mirror pod, cannot change.
pub(super) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::new("metadata").child("annotations");
    let what = |key: &str| match key {
        MIRROR => Some("mirror pod annotation"),
        _ => key.starts_with(APPARMOR_PREFIX).then_some("AppArmor annotations"),
    };
    for (key, value) in tree::entries(old, "/metadata/annotations") {
        if let Some(what) = what(key).filter(|_| Meta::of(new).annotation(key) != value.as_str()) {
            errors.push(FieldError::forbidden(&path.key(key), format!("may not remove or update {what}")));
        }
    }
    for (key, _) in tree::entries(new, "/metadata/annotations") {
        if let Some(what) = what(key).filter(|_| Meta::of(old).annotation(key).is_none()) {
            errors.push(FieldError::forbidden(&path.key(key), format!("may not add {what}")));
        }
    }
}
