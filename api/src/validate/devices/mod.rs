//! The kinds of dynamic resource allocation, `resource.k8s.io`. Admission compiles their CEL selectors.

pub(super) mod claim;
pub(super) mod slice;

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, conditions, resources, spec};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const SELECTORS_MAX: usize = 32;
const RULE_CONDITIONS_MAX: usize = 8;
const CONFIGS_MAX: usize = 32;
const BINDING_CONDITIONS_MAX: usize = 4;
/// Of a CEL expression, of a driver's opaque parameters, and of the data in a device's status.
const TEXT_BYTES_MAX: usize = 10 * 1024;
const IDENTIFIER_BYTES_MAX: usize = 32;
const TAINT_EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];

pub(super) fn class(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    selectors(errors, spec, &path);
    for (config, path) in checks::at_most(errors, spec, "config", &path, CONFIGS_MAX) {
        opaque(errors, config, &path);
    }
    if let Some(name) = checks::string(spec, "extendedResourceName").filter(|name| !resources::is_extended(name)) {
        errors.push(FieldError::invalid(
            &path.child("extendedResourceName"),
            name,
            "must be a valid extended resource name",
        ));
    }
}

pub(super) fn taint_rule(object: &Value, errors: &mut Errors) {
    let (selector, path) = (&object["spec"]["deviceSelector"], spec().child("deviceSelector"));
    if checks::get(selector, "driver").is_some() {
        checks::driver_name(errors, selector, "driver", &path);
    }
    if checks::get(selector, "pool").is_some() {
        pool_name(errors, selector, "pool", &path);
    }
    if checks::get(selector, "device").is_some() {
        checks::required_name(errors, selector, "device", &path, names::dns_label);
    }
    taint(errors, &object["spec"]["taint"], &spec().child("taint"));
}

pub(super) fn taint_rule_status(new: &Value, _: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    let count = tree::list(new, "/status/conditions").len();
    if count > RULE_CONDITIONS_MAX {
        return errors.push(FieldError::too_many(&path.child("conditions"), count, RULE_CONDITIONS_MAX));
    }
    conditions::list(errors, &new["status"], &path);
}

fn taint(errors: &mut Errors, taint: &Value, path: &Path) {
    checks::required_name(errors, taint, "key", path, names::qualified_name);
    checks::name(errors, taint, "value", path, names::label_value);
    checks::choice(errors, taint, "effect", path, &TAINT_EFFECTS, false);
}

/// Like [`checks::at_most`], for a list whose elements differ in the string at `pointer`.
fn set<'a>(
    errors: &mut Errors,
    holder: &'a Value,
    (key, pointer): (&str, &str),
    path: &Path,
    max: usize,
) -> Vec<(&'a Value, Path)> {
    let (items, mut seen) = (checks::at_most(errors, holder, key, path, max).collect::<Vec<_>>(), HashSet::new());
    for (item, path) in items.iter().filter(|(item, _)| !seen.insert(tree::text(item, pointer))) {
        errors.push(FieldError::duplicate(path, tree::text(item, pointer)));
    }
    items
}

fn selectors(errors: &mut Errors, holder: &Value, path: &Path) {
    for (selector, path) in checks::at_most(errors, holder, "selectors", path, SELECTORS_MAX) {
        match checks::get(selector, "cel") {
            None => errors.push(FieldError::required(&path.child("cel"), "")),
            Some(cel) => checks::max_bytes(errors, cel, "expression", &path.child("cel"), TEXT_BYTES_MAX),
        }
    }
}

/// A configuration that only its driver understands.
fn opaque(errors: &mut Errors, config: &Value, path: &Path) {
    let path = path.child("opaque");
    let Some(opaque) = checks::get(config, "opaque") else { return errors.push(FieldError::required(&path, "")) };
    checks::driver_name(errors, opaque, "driver", &path);
    json_object(errors, &opaque["parameters"], &path.child("parameters"));
}

fn json_object(errors: &mut Errors, value: &Value, path: &Path) {
    match value {
        Value::Null => errors.push(FieldError::required(path, "")),
        _ if value.to_string().len() > TEXT_BYTES_MAX => errors.push(FieldError::too_long(path, TEXT_BYTES_MAX)),
        Value::Object(_) => {}
        _ => errors.push(FieldError::invalid(path, "<value omitted>", "must be a valid JSON object")),
    }
}

fn pool_name(errors: &mut Errors, holder: &Value, key: &str, path: &Path) {
    let first_error =
        |name: &str| name.split('/').map(names::dns_subdomain).find(|texts| !texts.is_empty()).unwrap_or_default();
    checks::required_name(errors, holder, key, path, first_error);
    checks::max_bytes(errors, holder, key, path, names::SUBDOMAIN_MAX);
}

/// The name of an attribute or a capacity: a C identifier, optionally after a driver's domain and a slash.
fn attribute_name(name: &str) -> Vec<String> {
    let (domain, identifier) = name.split_once('/').map_or((None, name), |(domain, rest)| (Some(domain), rest));
    let mut texts = domain.map(|domain| names::dns_subdomain(&domain.to_lowercase())).unwrap_or_default();
    if domain.is_some_and(|domain| domain.len() > names::LABEL_MAX) || identifier.len() > IDENTIFIER_BYTES_MAX {
        texts.push(format!("the domain may have {} bytes, and the name {IDENTIFIER_BYTES_MAX}", names::LABEL_MAX));
    }
    let starts_well = identifier.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !starts_well || !identifier.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        texts.push("a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_'".into());
    }
    texts
}

/// The conditions that a pod's binding waits for, and those that make it fail.
fn binding_conditions(errors: &mut Errors, device: &Value, path: &Path) {
    let (awaited, fatal) = ("bindingConditions", "bindingFailureConditions");
    for (key, other) in [(awaited, fatal), (fatal, awaited)] {
        for (condition, path) in set(errors, device, (key, ""), path, BINDING_CONDITIONS_MAX) {
            let name = tree::text(condition, "");
            checks::invalid(errors, &path, name, names::qualified_name(name));
            if key == fatal && checks::list(device, awaited).contains(condition) {
                errors.push(FieldError::invalid(&path, name, format!("{fatal} must not overlap with {awaited}")));
            }
        }
        if checks::list(device, key).is_empty() && !checks::list(device, other).is_empty() {
            errors.push(FieldError::invalid(
                &path.child(key),
                Value::Null,
                format!("{key} are required to use {other}"),
            ));
        }
    }
}
