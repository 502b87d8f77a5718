//! `metadata` of custom resources and of embedded resources (`x-kubernetes-embedded-resource`). The schema does not
//! describe it: it is always an `ObjectMeta`.

use pintle_api::kinds;
use pintle_api::status::FieldError;
use pintle_api::tree::{self, Object};
use pintle_api::{codec, names, validate};
use serde_json::{Value, json};

use super::node::Node;
use crate::lazy_path::{Errors, LazyPath};

/// Coerces the metadata of embedded resources to `ObjectMeta`, and adds the paths of unknown fields to `unknown`.
/// Malformed metadata stays as it is, for [`check`] to report.
pub(super) fn conform(value: &mut Value, node: &Node, at: &LazyPath<'_>, unknown: &mut Vec<String>) {
    if !node.below.embedded {
        return;
    }
    match value {
        Value::Object(fields) => {
            let metadata = fields.get_mut("metadata").filter(|_| node.embedded);
            if let Some(metadata) = metadata
                && let Ok((conformed, names)) = codec::conform_metadata(metadata.clone())
            {
                unknown.extend(names.iter().map(|name| format!("{}.{name}", at.child("metadata"))));
                *metadata = conformed;
            }
            for (name, value) in fields.iter_mut() {
                if let Some(node) = node.property(name) {
                    conform(value, node, &at.child(name), unknown);
                } else if let Some(node) = node.additional() {
                    conform(value, node, &at.key(name), unknown);
                }
            }
        }
        Value::Array(items) => {
            let Some(node) = &node.items else { return };
            items.iter_mut().enumerate().for_each(|(index, item)| conform(item, node, &at.index(index), unknown));
        }
        _ => {}
    }
}

/// Validates metadata by the rules common to all kinds. The kind of an embedded resource is unknown, so its name need
/// only be a valid path segment, like that of a Role.
fn metadata_errors(metadata: Value) -> impl Iterator<Item = FieldError> {
    let name = if tree::text(&metadata, "/namespace").is_empty() { "ClusterRole" } else { "Role" };
    let kind = kinds::by_gvk("rbac.authorization.k8s.io", "v1", name);
    let errors = kind.map(|kind| validate::create(kind, &json!({"metadata": metadata}))).unwrap_or_default();
    // Errors with an index demand a qualified finalizer, which only built-in kinds need.
    errors
        .into_iter()
        .filter(|error| error.field.starts_with("metadata") && !error.field.starts_with("metadata.finalizers["))
}

/// Validates `apiVersion`, `kind` and `metadata` of the embedded resources in `value`.
pub(super) fn check(value: &Value, node: &Node, at: &LazyPath<'_>, errors: &mut Errors) {
    if !node.below.embedded || errors.is_full() {
        return;
    }
    match value {
        Value::Object(fields) => {
            if node.embedded {
                check_embedded(fields, at, errors);
            }
            for (name, value) in fields {
                if let Some(node) = node.property(name) {
                    check(value, node, &at.child(name), errors);
                } else if let Some(node) = node.additional() {
                    check(value, node, &at.key(name), errors);
                }
            }
        }
        Value::Array(items) => {
            let Some(node) = &node.items else { return };
            items.iter().enumerate().for_each(|(index, item)| check(item, node, &at.index(index), errors));
        }
        _ => {}
    }
}

pub(super) fn check_embedded(fields: &Object, at: &LazyPath<'_>, errors: &mut Errors) {
    for name in ["apiVersion", "kind"] {
        let at = at.child(name);
        match fields.get(name) {
            None => errors.required(&at, ""),
            Some(Value::String(text)) if text.is_empty() => errors.invalid(&at, "", "must not be empty"),
            Some(Value::String(text)) if name == "kind" => {
                let wrong = names::dns1035_label(&text.to_lowercase());
                if !wrong.is_empty() {
                    let detail = format!("may have mixed case, but should otherwise match: {}", wrong.join(","));
                    errors.invalid(&at, text.as_str(), detail);
                }
            }
            Some(Value::String(text)) => {
                if kinds::split_api_version(text).is_none() {
                    errors.invalid(&at, text.as_str(), format!("unexpected GroupVersion string: {text}"));
                }
            }
            Some(other) => errors.invalid(&at, other.clone(), "must be a string"),
        }
    }
    let Some(metadata) = fields.get("metadata") else { return };
    let at = at.child("metadata");
    match codec::conform_metadata(metadata.clone()) {
        Err(error) => errors.invalid(&at, metadata.clone(), error),
        Ok((mut metadata, _)) => {
            // The name may be missing: it is often derived from that of the enclosing object.
            tree::set_default(&mut metadata, "name", "fakename");
            errors.extend(metadata_errors(metadata).map(|error| {
                let below = error.field.strip_prefix("metadata").unwrap_or_default();
                FieldError { field: format!("{at}{below}"), ..error }
            }));
        }
    }
}
