//! HorizontalPodAutoscalers (HPAs): target, metrics and scaling behaviour.

use std::borrow::Cow;

use serde_json::Value;

use super::{Errors, checks, resources, spec};
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::{codec, kinds, names, tree};

/// Longest period of a policy and longest window of a recommendation, in seconds.
const PERIOD_MAX: i64 = 1800;
const WINDOW_MAX: i64 = 3600;

/// Types of metrics, and the field each has.
static SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let object = as_v2(object);
    let (spec, path) = (spec_of(&object), spec());
    let min = tree::int(spec, "/minReplicas");
    let max = tree::int(spec, "/maxReplicas").unwrap_or(0);
    if let Some(min) = min.filter(|min| *min < 0) {
        errors.push(FieldError::invalid(&path.child("minReplicas"), min, "must be greater than or equal to 0"));
    }
    let needs_no_pods = |metric: &Value| matches!(tree::text(metric, "/type"), "Object" | "External");
    if min == Some(0) && !tree::list(spec, "/metrics").iter().any(needs_no_pods) {
        let text = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.push(FieldError::forbidden(&path.child("metrics"), text));
    }
    let at = path.child("maxReplicas");
    if max == 0 {
        errors.push(FieldError::required(&at, "must be set and greater than 0"));
    } else if max < 0 {
        errors.push(FieldError::invalid(&at, max, "must be greater than or equal to 1"));
    }
    if min.is_some_and(|min| max < min) {
        errors.push(FieldError::invalid(&at, max, "must be greater than or equal to `minReplicas`"));
    }
    let (target, at) = (&spec["scaleTargetRef"], path.child("scaleTargetRef"));
    reference(errors, target, &at);
    group(errors, target, is_replication_controller(target), &at);
    metrics(errors, spec);
    behavior(errors, spec);
}

pub(super) fn status(new: &Value, _: &Value, errors: &mut Errors) {
    for key in ["currentReplicas", "desiredReplicas"] {
        checks::not_negative(errors, &new["status"], key, &Path::new("status"));
    }
    for (condition, path) in checks::items(&new["status"], "conditions", &Path::new("status")) {
        checks::not_negative(errors, condition, "observedGeneration", &path);
    }
}

/// The object as it is stored. In v1, the behaviour and most metrics are in annotations.
fn as_v2(object: &Value) -> Cow<'_, Value> {
    match kinds::by_gvk("autoscaling", "v1", "HorizontalPodAutoscaler") {
        Some(v1) if object["apiVersion"] == "autoscaling/v1" => Cow::Owned(codec::to_storage(v1, object.clone())),
        _ => Cow::Borrowed(object),
    }
}

fn spec_of(object: &Value) -> &Value {
    tree::at(object, "/spec").unwrap_or(&Value::Null)
}

/// The one kind of the core group that has a scale.
fn is_replication_controller(target: &Value) -> bool {
    tree::text(target, "/kind") == "ReplicationController"
}

/// Kind and name of another object.
fn reference(errors: &mut Errors, value: &Value, path: &Path) {
    for key in ["kind", "name"] {
        if let Some(text) = checks::required(errors, value, key, path) {
            checks::invalid(errors, &path.child(key), text, names::path_segment(text));
        }
    }
}

/// Checks the `apiVersion` of a referenced object. It may omit the group only if `core` is set.
fn group(errors: &mut Errors, value: &Value, core: bool, path: &Path) {
    let version = tree::text(value, "/apiVersion");
    let complaint = match version.split('/').count() {
        1 if core => return,
        1 => "apiVersion must specify API group".to_owned(),
        2 => return,
        _ => format!("unexpected GroupVersion string: {version}"),
    };
    errors.push(FieldError::invalid(&path.child("apiVersion"), version, complaint));
}

fn metrics(errors: &mut Errors, spec_value: &Value) {
    for (index, metric) in tree::list(spec_value, "/metrics").iter().enumerate() {
        let path = spec().child("metrics").index(index);
        let kind = tree::text(metric, "/type");
        let own = SOURCES.iter().find(|(name, _)| *name == kind).map(|(_, field)| *field);
        if kind.is_empty() {
            errors.push(FieldError::required(&path.child("type"), "must specify a metric source type"));
        }
        if own.is_none() {
            let supported = ["ContainerResource", "External", "Object", "Pods", "Resource"];
            errors.push(FieldError::not_supported(&path.child("type"), kind, &supported));
        }
        let present = SOURCES.iter().filter_map(|(_, field)| Some((*field, metric.get(*field)?)));
        let present: Vec<(&str, &Value)> = present.filter(|(_, source)| source.is_object()).collect();
        if let Some((field, found)) = present.first() {
            source(errors, field, found, &path.child(field));
        }
        if let Some(own) = own.filter(|own| present.iter().all(|(field, _)| field != own)) {
            let text = "must populate information for the given metric source";
            errors.push(FieldError::required(&path.child(own), text));
        }
        if present.len() > 1 {
            for (field, _) in present.iter().filter(|(field, _)| Some(*field) != own) {
                let text = "must populate the given metric source only";
                errors.push(FieldError::forbidden(&path.child(field), text));
            }
        }
    }
}

/// Checks one metric's source and target value.
fn source(errors: &mut Errors, field: &str, value: &Value, path: &Path) {
    if field == "object" {
        let (described, at) =
            (tree::at(value, "/describedObject").unwrap_or(&Value::Null), path.child("describedObject"));
        reference(errors, described, &at);
        group(errors, described, true, &at);
    }
    match field {
        "resource" | "containerResource" => resource(errors, field, value, path),
        _ => {
            let at = path.child("metric").child("name");
            match tree::some_text(value, "/metric/name") {
                None => errors.push(FieldError::required(&at, "must specify a metric name")),
                Some(name) => checks::invalid(errors, &at, name, names::path_segment(name)),
            }
        }
    }
    let at = path.child("target");
    let aim = tree::at(value, "/target").unwrap_or(&Value::Null);
    target(errors, aim, &at);
    let has = |key: &str| aim.get(key).is_some_and(|value| !value.is_null());
    let (first, second, missing, both) = match field {
        "object" => ("value", "averageValue", "must set either a target value or averageValue", None),
        "external" => (
            "value",
            "averageValue",
            "must set either a target value for metric or a per-pod target",
            Some(("value", "may not set both a target value for metric and a per-pod target")),
        ),
        "pods" => ("averageValue", "averageValue", "must specify a positive target averageValue", None),
        _ => (
            "averageValue",
            "averageUtilization",
            "must set either a target raw value or a target utilization",
            Some(("averageValue", "may not set both a target raw value and a target utilization")),
        ),
    };
    if !has(first) && !has(second) {
        errors.push(FieldError::required(&at.child(second), missing));
    }
    if let Some((key, text)) = both.filter(|_| has(first) && has(second)) {
        errors.push(FieldError::forbidden(&at.child(key), text));
    }
}

fn resource(errors: &mut Errors, field: &str, value: &Value, path: &Path) {
    match tree::some_text(value, "/name") {
        None => errors.push(FieldError::required(&path.child("name"), "must specify a resource name")),
        Some(name) if field == "containerResource" => resources::container_name(errors, name, &path.child("name")),
        Some(_) => {}
    }
    if field == "containerResource" {
        match tree::some_text(value, "/container") {
            None => errors.push(FieldError::required(&path.child("container"), "must specify a container")),
            Some(name) => checks::invalid(errors, &path.child("container"), name, names::dns_label(name)),
        }
    }
}

fn target(errors: &mut Errors, target: &Value, path: &Path) {
    let kind = tree::text(target, "/type");
    if kind.is_empty() {
        errors.push(FieldError::required(&path.child("type"), "must specify a metric target type"));
    }
    if !["Utilization", "Value", "AverageValue"].contains(&kind) {
        let text = "must be either Utilization, Value, or AverageValue";
        errors.push(FieldError::invalid(&path.child("type"), kind, text));
    }
    for key in ["value", "averageValue"] {
        let Some(value) = target.get(key).filter(|value| !value.is_null()) else { continue };
        match Quantity::from_value(value) {
            Err(error) => errors.push(FieldError::invalid(&path.child(key), value.clone(), error.to_string())),
            Ok(amount) if amount.is_zero() || amount.is_negative() => {
                errors.push(FieldError::invalid(&path.child(key), amount.to_string(), "must be positive"));
            }
            Ok(_) => {}
        }
    }
    if let Some(percent) = tree::int(target, "/averageUtilization").filter(|percent| *percent < 1) {
        errors.push(FieldError::invalid(&path.child("averageUtilization"), percent, "must be greater than 0"));
    }
}

fn behavior(errors: &mut Errors, spec_value: &Value) {
    for direction in ["scaleUp", "scaleDown"] {
        if let Some(rules) = tree::at(spec_value, &format!("/behavior/{direction}")) {
            scaling_rules(errors, rules, &spec().child("behavior").child(direction));
        }
    }
}

fn scaling_rules(errors: &mut Errors, rules: &Value, path: &Path) {
    let at = path.child("stabilizationWindowSeconds");
    match tree::int(rules, "/stabilizationWindowSeconds").unwrap_or(0) {
        window if window < 0 => {
            errors.push(FieldError::invalid(&at, window, "must be greater than or equal to zero"));
        }
        window if window > WINDOW_MAX => {
            errors.push(FieldError::invalid(&at, window, format!("must be less than or equal to {WINDOW_MAX}")));
        }
        _ => {}
    }
    checks::choice(errors, rules, "selectPolicy", path, &["Disabled", "Max", "Min"], true);
    let policies = tree::list(rules, "/policies");
    if policies.is_empty() {
        errors.push(FieldError::required(&path.child("policies"), "must specify at least one Policy"));
    }
    for (index, policy) in policies.iter().enumerate() {
        let path = path.child("policies").index(index);
        let kind = tree::text(policy, "/type");
        if !["Percent", "Pods"].contains(&kind) {
            errors.push(FieldError::not_supported(&path.child("type"), kind, &["Percent", "Pods"]));
        }
        for key in ["value", "periodSeconds"] {
            let number = tree::int(policy, &format!("/{key}")).unwrap_or(0);
            if number <= 0 {
                errors.push(FieldError::invalid(&path.child(key), number, "must be greater than zero"));
            }
            if key == "periodSeconds" && number > PERIOD_MAX {
                let text = format!("must be less than or equal to {PERIOD_MAX}");
                errors.push(FieldError::invalid(&path.child(key), number, text));
            }
        }
    }
    if let Some(tolerance) = tree::at(rules, "/tolerance") {
        checks::quantity(errors, tolerance, &path.child("tolerance"));
    }
}
