//! Namespaces, ConfigMaps, Secrets, Leases and PriorityClasses.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::{Errors, checks, meta, spec};
use crate::meta::Meta;
use crate::names;
use crate::status::{FieldError, Path};
use crate::tokens::legacy;
use crate::tree;

/// Data of one ConfigMap or Secret, decoded.
const DATA_MAX: usize = 1024 * 1024;
const SYSTEM_PRIORITY_MIN: i64 = 1_000_000_000;

pub(super) fn namespace(object: &Value, errors: &mut Errors) {
    for finalizer in tree::list(object, "/spec/finalizers").iter().filter_map(Value::as_str) {
        let path = spec().child("finalizers");
        checks::invalid(errors, &path, finalizer, names::qualified_name(finalizer));
        meta::qualified_finalizer(errors, finalizer, &path);
    }
}

pub(super) fn namespace_status(new: &Value, _: &Value, errors: &mut Errors) {
    let (expected, when) = if Meta::of(new).is_deleting() { ("Terminating", "not empty") } else { ("Active", "empty") };
    let phase = tree::text(new, "/status/phase");
    if phase != expected {
        let text = format!("may only be '{expected}' if `deletionTimestamp` is {when}");
        errors.push(FieldError::invalid(&Path::new("status").child("Phase"), phase, text));
    }
}

pub(super) fn config_map(object: &Value, errors: &mut Errors) {
    let mut size = 0usize;
    for (key, value) in tree::entries(object, "/data") {
        let path = Path::new("data").key(key);
        checks::invalid(errors, &path, key, names::config_key(key));
        if tree::map(object, "/binaryData").is_some_and(|binary| binary.contains_key(key)) {
            errors.push(FieldError::invalid(&path, key, "duplicate of key present in binaryData"));
        }
        size += value.as_str().unwrap_or_default().len();
    }
    for (key, value) in tree::entries(object, "/binaryData") {
        let path = Path::new("binaryData").key(key);
        checks::invalid(errors, &path, key, names::config_key(key));
        size += decoded_length(value);
    }
    if size > DATA_MAX {
        errors.push(FieldError::too_long(&Path::new(""), DATA_MAX));
    }
}

/// How long base64 text is once decoded.
fn decoded_length(value: &Value) -> usize {
    let text = value.as_str().unwrap_or_default();
    text.trim_end_matches('=').len() * 3 / 4
}

pub(super) fn config_map_update(new: &Value, old: &Value, errors: &mut Errors) {
    immutable_data(new, old, &["data", "binaryData"], errors);
}

/// Once `immutable` is set, it stays and the data stays.
fn immutable_data(new: &Value, old: &Value, fields: &[&str], errors: &mut Errors) {
    if !tree::flag(old, "/immutable") {
        return;
    }
    let text = "field is immutable when `immutable` is set";
    if !tree::flag(new, "/immutable") {
        errors.push(FieldError::forbidden(&Path::new("immutable"), text));
    }
    for field in fields {
        if checks::entries_differ(new, old, &format!("/{field}")) {
            errors.push(FieldError::forbidden(&Path::new(*field), text));
        }
    }
}

pub(super) fn secret(object: &Value, errors: &mut Errors) {
    let data = Path::new("data");
    let mut size = 0usize;
    for (key, value) in tree::entries(object, "/data") {
        checks::invalid(errors, &data.key(key), key, names::config_key(key));
        size += decoded_length(value);
    }
    if size > DATA_MAX {
        errors.push(FieldError::too_long(&data, DATA_MAX));
    }
    let has = |key: &str| tree::map(object, "/data").is_some_and(|data| data.contains_key(key));
    let require = |errors: &mut Errors, key: &str| {
        if !has(key) {
            errors.push(FieldError::required(&data.key(key), ""));
        }
    };
    match tree::text(object, "/type") {
        legacy::SECRET_TYPE if Meta::of(object).annotation(legacy::ACCOUNT_NAME).unwrap_or_default().is_empty() => {
            let path = Path::new("metadata").child("annotations").key(legacy::ACCOUNT_NAME);
            errors.push(FieldError::required(&path, ""));
        }
        "kubernetes.io/dockercfg" => docker_config(errors, object, ".dockercfg", &data),
        "kubernetes.io/dockerconfigjson" => docker_config(errors, object, ".dockerconfigjson", &data),
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            errors.push(FieldError::required(&data.key("username"), ""));
            errors.push(FieldError::required(&data.key("password"), ""));
        }
        "kubernetes.io/ssh-auth" if is_blank(object, "ssh-privatekey") => {
            errors.push(FieldError::required(&data.key("ssh-privatekey"), ""));
        }
        "kubernetes.io/tls" => {
            require(errors, "tls.crt");
            require(errors, "tls.key");
        }
        _ => {}
    }
}

/// Whether an entry of the data is missing or empty.
fn is_blank(object: &Value, key: &str) -> bool {
    tree::map(object, "/data").and_then(|data| data.get(key)).is_none_or(|value| decoded_length(value) == 0)
}

fn docker_config(errors: &mut Errors, object: &Value, key: &str, data: &Path) {
    let Some(encoded) = tree::map(object, "/data").and_then(|data| data.get(key)).and_then(Value::as_str) else {
        errors.push(FieldError::required(&data.key(key), ""));
        return;
    };
    let decoded = STANDARD.decode(encoded).unwrap_or_default();
    if let Err(error) = serde_json::from_slice::<Option<HashMap<String, IgnoredAny>>>(&decoded) {
        // The parser's own message may quote the content.
        let text = format!("must be a JSON object; error at line {}, column {}", error.line(), error.column());
        errors.push(FieldError::invalid(&data.key(key), "<secret contents redacted>", text));
    }
}

pub(super) fn secret_update(new: &Value, old: &Value, errors: &mut Errors) {
    checks::immutable(errors, new, old, "/type", &Path::new("type"));
    immutable_data(new, old, &["data"], errors);
}

pub(super) fn lease(object: &Value, errors: &mut Errors) {
    let path = spec();
    if let Some(seconds) = tree::int(object, "/spec/leaseDurationSeconds").filter(|seconds| *seconds <= 0) {
        errors.push(FieldError::invalid(&path.child("leaseDurationSeconds"), seconds, "must be greater than 0"));
    }
    if let Some(count) = tree::int(object, "/spec/leaseTransitions").filter(|count| *count < 0) {
        errors.push(FieldError::invalid(&path.child("leaseTransitions"), count, checks::NOT_NEGATIVE));
    }
    match checks::string(&object["spec"], "strategy") {
        Some(name) if name.contains('/') => {
            checks::invalid(errors, &path.child("strategy.strategy"), name, names::qualified_name(name))
        }
        Some(name) => checks::one_of(errors, name, &path.child("strategy.strategy"), &["OldestEmulationVersion"]),
        None if tree::some_text(object, "/spec/preferredHolder").is_some() => {
            let text = "may only be specified if `strategy` is defined";
            errors.push(FieldError::forbidden(&path.child("preferredHolder"), text));
        }
        None => {}
    }
}

pub(super) fn priority_class(object: &Value, errors: &mut Errors) {
    let name = Meta::of(object).name();
    let value = tree::int(object, "/value").unwrap_or(0);
    if name.starts_with("system-") {
        let system = matches!(
            (name, value),
            ("system-cluster-critical", 2_000_000_000) | ("system-node-critical", 2_000_001_000)
        );
        if !system {
            let text = "priority class names with 'system-' prefix are reserved for system use only. error: only system priority classes may be created";
            errors.push(FieldError::forbidden(&Path::new("metadata").child("name"), text));
        }
    } else if value > SYSTEM_PRIORITY_MIN {
        let text = format!("maximum allowed value of a user defined priority is {SYSTEM_PRIORITY_MIN}");
        errors.push(FieldError::forbidden(&Path::new("value"), text));
    }
    checks::choice(errors, object, "preemptionPolicy", &Path::default(), &["Never", "PreemptLowerPriority"], true);
}

pub(super) fn priority_class_update(new: &Value, old: &Value, errors: &mut Errors) {
    if tree::int(new, "/value") != tree::int(old, "/value") {
        errors.push(FieldError::forbidden(&Path::new("value"), "may not be changed in an update."));
    }
    checks::immutable(errors, new, old, "/preemptionPolicy", &Path::new("preemptionPolicy"));
}
