//! Workloads that run pods from a template, PodDisruptionBudgets and Scale.

use std::borrow::Cow;

use serde_json::{Value, json};

use super::{Errors, checks, pod, spec, storage};
use crate::names;
use crate::selector::Labels;
use crate::status::{FieldError, Path};
use crate::tree;

static EMPTY: Value = Value::Null;

fn spec_of(object: &Value) -> &Value {
    tree::at(object, "/spec").unwrap_or(&EMPTY)
}

pub(super) fn scale(object: &Value, errors: &mut Errors) {
    checks::not_negative(errors, spec_of(object), "replicas", &spec());
}

pub(super) fn replication_controller(object: &Value, errors: &mut Errors) {
    let (spec, path) = (spec_of(object), spec());
    checks::not_negative(errors, spec, "minReadySeconds", &path);
    checks::not_negative(errors, spec, "replicas", &path);
    let selector = tree::map(spec, "/selector").filter(|selector| !selector.is_empty());
    if selector.is_none() {
        errors.push(FieldError::required(&path.child("selector"), ""));
    }
    let Some(template) = tree::at(spec, "/template") else {
        errors.push(FieldError::required(&path.child("template"), ""));
        return;
    };
    if selector.is_some() {
        matches_template(errors, &Labels::from_map(selector), template, &path.child("template"));
    }
    pod_template(errors, template, &path.child("template"), "ReplicationController");
}

pub(super) fn replica_set(object: &Value, errors: &mut Errors) {
    let (spec, path) = (spec_of(object), spec());
    checks::not_negative(errors, spec, "replicas", &path);
    checks::not_negative(errors, spec, "minReadySeconds", &path);
    selected_template(errors, spec, &path, "ReplicaSet");
}

pub(super) fn deployment(object: &Value, errors: &mut Errors) {
    let (spec, path) = (spec_of(object), spec());
    checks::not_negative(errors, spec, "replicas", &path);
    selected_template(errors, spec, &path, "ReplicaSet");
    strategy(errors, spec, &path.child("strategy"));
    checks::not_negative(errors, spec, "minReadySeconds", &path);
    checks::not_negative(errors, spec, "revisionHistoryLimit", &path);
    checks::not_negative(errors, spec, "progressDeadlineSeconds", &path);
    if let Some(deadline) = tree::int(spec, "/progressDeadlineSeconds")
        && deadline <= tree::int(spec, "/minReadySeconds").unwrap_or(0)
    {
        let text = "must be greater than minReadySeconds";
        errors.push(FieldError::invalid(&path.child("progressDeadlineSeconds"), deadline, text));
    }
}

fn strategy(errors: &mut Errors, spec: &Value, path: &Path) {
    let rolling = tree::at(spec, "/strategy/rollingUpdate");
    match tree::text(spec, "/strategy/type") {
        "Recreate" if rolling.is_some() => {
            let text = "may not be specified when strategy `type` is 'Recreate'";
            errors.push(FieldError::forbidden(&path.child("rollingUpdate"), text));
        }
        "Recreate" => {}
        "RollingUpdate" => match rolling {
            None => errors
                .push(FieldError::required(&path.child("rollingUpdate"), "this should be defaulted and never be nil")),
            Some(rolling) => rolling_update(errors, rolling, &path.child("rollingUpdate")),
        },
        other => errors.push(FieldError::not_supported(path, other, &["Recreate", "RollingUpdate"])),
    }
}

fn rolling_update(errors: &mut Errors, rolling: &Value, path: &Path) {
    let (unavailable, surge) = (rolling.get("maxUnavailable"), rolling.get("maxSurge"));
    checks::count_or_percent(errors, unavailable, &path.child("maxUnavailable"));
    checks::count_or_percent(errors, surge, &path.child("maxSurge"));
    if checks::is_zero(unavailable) && checks::is_zero(surge) {
        let bad = unavailable.cloned().unwrap_or_else(|| Value::from(0));
        errors.push(FieldError::invalid(&path.child("maxUnavailable"), bad, "may not be 0 when `maxSurge` is 0"));
    }
    checks::not_above_100_percent(errors, unavailable, &path.child("maxUnavailable"));
}

/// Selector, template, and that the one selects the other. `owner` is the kind that makes the pods.
fn selected_template(errors: &mut Errors, spec: &Value, path: &Path, owner: &str) {
    let selector = tree::at(spec, "/selector");
    let selector_path = path.child("selector");
    match selector {
        None => {
            errors.push(FieldError::required(&selector_path, ""));
            // A missing selector matches nothing.
            let (path, labels) = (path.child("template.metadata.labels"), &spec["template"]["metadata"]["labels"]);
            errors.push(FieldError::invalid(&path, labels.clone(), "`selector` does not match template `labels`"));
        }
        Some(selector) => {
            checks::label_selector(errors, Some(selector), &selector_path);
            if tree::same(Some(selector), None) {
                let kind = if owner == "ReplicaSet" { "deployment".into() } else { owner.to_lowercase() };
                let text = format!("empty selector is invalid for {kind}");
                errors.push(FieldError::invalid(&selector_path, selector.clone(), text));
            }
        }
    }
    let template_path = path.child("template");
    let Some(template) = tree::at(spec, "/template") else {
        errors.push(FieldError::required(&template_path, ""));
        return;
    };
    match Labels::from_selector(selector) {
        Err(error) if selector.is_some() => {
            let bad = selector.cloned().unwrap_or_default();
            errors.push(FieldError::invalid(&selector_path, bad, format!("invalid label selector: {error}")));
        }
        Ok(labels) if selector.is_some() && !labels.is_everything() => {
            matches_template(errors, &labels, template, &template_path);
        }
        _ => {}
    }
    pod_template(errors, template, &template_path, owner);
}

fn matches_template(errors: &mut Errors, selector: &Labels, template: &Value, path: &Path) {
    if !selector.matches(template) {
        let labels = tree::at(template, "/metadata/labels").cloned().unwrap_or_else(|| serde_json::json!({}));
        let path = path.child("metadata").child("labels");
        errors.push(FieldError::invalid(&path, labels, "`selector` does not match template `labels`"));
    }
}

/// A template whose pods are kept running: they restart always and have no deadline.
fn pod_template(errors: &mut Errors, template: &Value, path: &Path, owner: &str) {
    pod::template(errors, Some(template), path);
    let policy = tree::text(template, "/spec/restartPolicy");
    if !matches!(policy, "Always" | "") {
        let path = path.child("spec").child("restartPolicy");
        errors.push(FieldError::not_supported(&path, policy, &["Always"]));
    }
    if tree::at(template, "/spec/activeDeadlineSeconds").is_some() {
        let path = path.child("spec").child("activeDeadlineSeconds");
        let text = format!("activeDeadlineSeconds in {owner} is not Supported");
        errors.push(FieldError::forbidden(&path, text));
    }
}

pub(super) fn daemon_set(object: &Value, errors: &mut Errors) {
    let (spec, path) = (spec_of(object), spec());
    selected_template(errors, spec, &path, "DaemonSet");
    checks::not_negative(errors, spec, "minReadySeconds", &path);
    checks::not_negative(errors, spec, "revisionHistoryLimit", &path);
    let path = path.child("updateStrategy");
    match tree::text(spec, "/updateStrategy/type") {
        "OnDelete" => {}
        "RollingUpdate" => {
            let rolling = tree::at(spec, "/updateStrategy/rollingUpdate").unwrap_or(&EMPTY);
            let path = path.child("rollingUpdate");
            let (unavailable, surge) = (rolling.get("maxUnavailable"), rolling.get("maxSurge"));
            checks::count_or_percent(errors, unavailable, &path.child("maxUnavailable"));
            checks::count_or_percent(errors, surge, &path.child("maxSurge"));
            checks::not_above_100_percent(errors, unavailable, &path.child("maxUnavailable"));
            checks::not_above_100_percent(errors, surge, &path.child("maxSurge"));
            match (checks::is_zero(unavailable), checks::is_zero(surge)) {
                (true, true) => {
                    errors.push(FieldError::required(&path.child("maxUnavailable"), "cannot be 0 when maxSurge is 0"));
                }
                (false, false) => {
                    let bad = surge.cloned().unwrap_or_default();
                    let text = "may not be set when maxUnavailable is non-zero";
                    errors.push(FieldError::invalid(&path.child("maxSurge"), bad, text));
                }
                _ => {}
            }
        }
        other => {
            errors.push(FieldError::not_supported(&path, other, &["RollingUpdate", "OnDelete"]));
        }
    }
}

pub(super) fn stateful_set(object: &Value, errors: &mut Errors) {
    let (spec, path) = (spec_of(object), spec());
    checks::choice(errors, spec, "podManagementPolicy", &path, &["OrderedReady", "Parallel"], false);
    let strategy_path = path.child("updateStrategy");
    let rolling = tree::at(spec, "/updateStrategy/rollingUpdate");
    match tree::text(spec, "/updateStrategy/type") {
        "" => errors.push(FieldError::required(&strategy_path, "")),
        "OnDelete" if rolling.is_some() => {
            let text = format!("only allowed for updateStrategy '{}'", "RollingUpdate");
            let bad = rolling.cloned().unwrap_or_default();
            errors.push(FieldError::invalid(&strategy_path.child("rollingUpdate"), bad, text));
        }
        "OnDelete" => {}
        "RollingUpdate" => {
            if let Some(rolling) = rolling {
                let path = strategy_path.child("rollingUpdate");
                checks::not_negative(errors, rolling, "partition", &path);
                let (unavailable, path) = (checks::get(rolling, "maxUnavailable"), path.child("maxUnavailable"));
                checks::count_or_percent(errors, unavailable, &path);
                checks::not_above_100_percent(errors, unavailable, &path);
                if let Some(zero) = unavailable.filter(|_| checks::is_zero(unavailable)) {
                    errors.push(FieldError::invalid(&path, zero.clone(), "cannot be 0"));
                }
            }
        }
        other => {
            let text = "must be 'RollingUpdate' or 'OnDelete'";
            errors.push(FieldError::invalid(&strategy_path, other, text));
        }
    }
    if let Some(policy) = tree::at(spec, "/persistentVolumeClaimRetentionPolicy") {
        let path = path.child("persistentVolumeClaimRetentionPolicy");
        for key in ["whenDeleted", "whenScaled"] {
            checks::choice(errors, policy, key, &path, &["Retain", "Delete"], false);
        }
    }
    checks::not_negative(errors, spec, "replicas", &path);
    checks::not_negative(errors, spec, "minReadySeconds", &path);
    if let Some(ordinals) = tree::at(spec, "/ordinals") {
        checks::not_negative(errors, ordinals, "start", &path.child("ordinals"));
    }
    selected_template(errors, &with_completed_template(spec), &path, "StatefulSet");
}

/// The spec with the template as the controller completes it for each pod. PVCs from `volumeClaimTemplates` replace
/// volumes of the same name, and hostname and subdomain come from the pod and the set's Service.
fn with_completed_template(spec: &Value) -> Cow<'_, Value> {
    let claims = tree::list(spec, "/volumeClaimTemplates");
    let named = ["hostname", "subdomain"].iter().any(|key| tree::at(spec, &format!("/template/spec/{key}")).is_some());
    if claims.is_empty() && !named {
        return Cow::Borrowed(spec);
    }
    let mut spec = spec.clone();
    let mut seen = std::collections::HashSet::new();
    let names = claims.iter().map(|claim| tree::text(claim, "/metadata/name"));
    let names: Vec<&str> = names.filter(|name| seen.insert(*name)).collect();
    if let Some(pod) = spec.pointer_mut("/template/spec").filter(|pod| pod.is_object()) {
        let claim = |name: &&str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let mut volumes: Vec<Value> = names.iter().map(claim).collect();
        let others = tree::list(pod, "/volumes").iter().filter(|volume| !seen.contains(tree::text(volume, "/name")));
        volumes.extend(others.cloned());
        tree::set(pod, "volumes", volumes);
        tree::remove(pod, "hostname");
        tree::remove(pod, "subdomain");
    }
    Cow::Owned(spec)
}

/// Checks immutable fields on creation only, so that existing sets with invalid ones can still be updated.
pub(super) fn new_stateful_set(object: &Value, errors: &mut Errors) {
    let path = spec();
    // The name is part of the pods' hostnames.
    checks::name(errors, &object["metadata"], "name", &Path::new("metadata"), names::dns_label);
    for (index, claim) in tree::list(object, "/spec/volumeClaimTemplates").iter().enumerate() {
        let path = path.child("volumeClaimTemplates").index(index).child("spec");
        storage::claim_spec(errors, tree::at(claim, "/spec").unwrap_or(&EMPTY), &path);
    }
    if let Some(name) = tree::some_text(object, "/spec/serviceName") {
        checks::invalid(errors, &path.child("serviceName"), name, names::dns_label(name));
    }
}

/// The selector identifies a controller's pods, and is immutable.
pub(super) fn selector_update(new: &Value, old: &Value, errors: &mut Errors) {
    checks::immutable(errors, new, old, "/spec/selector", &spec().child("selector"));
}

pub(super) fn stateful_set_update(new: &Value, old: &Value, errors: &mut Errors) {
    for key in ["selector", "volumeClaimTemplates", "serviceName", "podManagementPolicy"] {
        checks::immutable(errors, new, old, &format!("/spec/{key}"), &spec().child(key));
    }
}

pub(super) fn controller_revision(object: &Value, errors: &mut Errors) {
    checks::not_negative(errors, object, "revision", &Path::default());
    if !object["data"].is_object() {
        errors.push(FieldError::required(&Path::new("data"), "data is mandatory, and must be a valid JSON object"));
    }
}

pub(super) fn controller_revision_update(new: &Value, old: &Value, errors: &mut Errors) {
    checks::immutable(errors, new, old, "/data", &Path::new("data"));
}

pub(super) fn disruption_budget(object: &Value, errors: &mut Errors) {
    let (spec, path) = (spec_of(object), spec());
    let (min, max) = (tree::at(spec, "/minAvailable"), tree::at(spec, "/maxUnavailable"));
    if min.is_some() && max.is_some() {
        let text = "minAvailable and maxUnavailable cannot be both set";
        errors.push(FieldError::invalid(&path, spec.clone(), text));
    }
    for (key, value) in [("minAvailable", min), ("maxUnavailable", max)] {
        checks::count_or_percent(errors, value, &path.child(key));
        checks::not_above_100_percent(errors, value, &path.child(key));
    }
    checks::label_selector(errors, tree::at(spec, "/selector"), &path.child("selector"));
    checks::choice(errors, spec, "unhealthyPodEvictionPolicy", &path, &["AlwaysAllow", "IfHealthyBudget"], true);
}
