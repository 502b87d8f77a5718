//! Pruning: removes fields that the schema does not name, and nulls that it does not allow.

use pintle_api::tree::Object;
use serde_json::Value;

use super::node::Node;
use crate::lazy_path::LazyPath;
use crate::limits::UNKNOWN_FIELDS_MAX;

const TYPE_AND_METADATA: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Paths of removed fields, as `fieldValidation` reports them.
#[derive(Default)]
pub(super) struct Removed(pub Vec<String>);

impl Removed {
    fn add(&mut self, at: &LazyPath<'_>, name: &str) {
        if self.0.len() < UNKNOWN_FIELDS_MAX {
            self.0.push(at.child(name).to_string());
        }
    }
}

/// Prunes a whole object; its type and metadata stay.
pub(super) fn object(value: &mut Value, node: &Node, removed: &mut Removed) {
    prune(value, Some(node), true, &LazyPath::OBJECT, removed);
}

/// Prunes a value. `is_resource` marks an object with type and metadata, which the schema need not name.
pub(super) fn prune(
    value: &mut Value,
    node: Option<&Node>,
    is_resource: bool,
    at: &LazyPath<'_>,
    removed: &mut Removed,
) {
    if let Some(node) = node.filter(|node| node.preserve) {
        return preserved(value, node, is_resource, at, removed);
    }
    match value {
        Value::Object(fields) => match node {
            Some(node) => prune_fields(fields, node, is_resource, at, removed),
            None => {
                fields.keys().for_each(|name| removed.add(at, name));
                fields.clear();
            }
        },
        Value::Array(items) => {
            let inner = node.and_then(|node| node.items.as_deref());
            for (index, item) in items.iter_mut().enumerate() {
                prune(item, inner, is_embedded(inner), &at.index(index), removed);
            }
        }
        _ => {}
    }
}

/// Keeps unknown fields, but resumes pruning below the fields that the schema describes.
fn preserved(value: &mut Value, node: &Node, is_resource: bool, at: &LazyPath<'_>, removed: &mut Removed) {
    match value {
        Value::Object(fields) => described(fields, node, is_resource, at, removed),
        Value::Array(items) => {
            let Some(inner) = &node.items else { return };
            for (index, item) in items.iter_mut().enumerate() {
                preserved(item, inner, inner.embedded, &at.index(index), removed);
            }
        }
        _ => {}
    }
}

fn is_embedded(node: Option<&Node>) -> bool {
    node.is_some_and(|node| node.embedded)
}

fn prune_fields(fields: &mut Object, node: &Node, is_resource: bool, at: &LazyPath<'_>, removed: &mut Removed) {
    if !node.has_additional() {
        let is_root = matches!(at, LazyPath::Root(""));
        fields.retain(|name, _| {
            let special = TYPE_AND_METADATA.contains(&name.as_str());
            let known = is_resource && special || node.property(name).is_some();
            if !(known || special && is_root) {
                removed.add(at, name);
            }
            known
        });
    }
    described(fields, node, is_resource, at, removed);
}

/// Goes into the fields that the schema describes.
fn described(fields: &mut Object, node: &Node, is_resource: bool, at: &LazyPath<'_>, removed: &mut Removed) {
    for (name, value) in fields.iter_mut() {
        if is_resource && TYPE_AND_METADATA.contains(&name.as_str()) || !value.is_object() && !value.is_array() {
            continue;
        }
        let inner = node.property(name);
        if inner.is_some() || node.has_additional() {
            let inner = inner.or_else(|| node.additional());
            prune(value, inner, is_embedded(inner), &at.child(name), removed);
        }
    }
}

/// Removes nulls that the schema does not allow and has no default for.
pub(super) fn nulls(value: &mut Value, node: Option<&Node>) {
    match value {
        Value::Object(fields) => {
            let inner = |name: &str| node.and_then(|node| node.property(name).or_else(|| node.additional()));
            fields.retain(|name, value| {
                !value.is_null() || inner(name).is_none_or(|inner| inner.nullable || inner.default_value().is_some())
            });
            for (name, value) in fields.iter_mut() {
                nulls(value, inner(name));
            }
        }
        Value::Array(items) => {
            let inner = node.and_then(|node| node.items.as_deref());
            items.iter_mut().for_each(|item| nulls(item, inner));
        }
        _ => {}
    }
}
