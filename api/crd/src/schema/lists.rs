//! Checks that lists of type `set` have unique values, and lists of type `map` unique keys.

use std::collections::HashMap;

use pintle_api::status::FieldError;
use serde_json::{Map, Value};

use super::node::{ListType, Node};
use crate::lazy_path::{Errors, LazyPath};

/// The duplicates anywhere in `value`.
pub(super) fn check(value: &Value, node: &Node, at: &LazyPath<'_>, errors: &mut Errors) {
    if !node.below.lists {
        return;
    }
    match value {
        Value::Object(fields) => {
            if let Some(node) = node.additional() {
                fields.iter().for_each(|(key, value)| check(value, node, &at.key(key), errors));
            }
            for (name, value) in fields {
                if let Some(node) = node.property(name) {
                    check(value, node, &at.child(name), errors);
                }
            }
        }
        Value::Array(items) => {
            match node.list {
                ListType::Atomic => {}
                ListType::Set => duplicates(items.iter().cloned(), at, errors),
                ListType::Map => keys(items, node, at, errors),
            }
            if let Some(node) = &node.items {
                items.iter().enumerate().for_each(|(index, item)| check(item, node, &at.index(index), errors));
            }
        }
        _ => {}
    }
}

fn keys(items: &[Value], node: &Node, at: &LazyPath<'_>, errors: &mut Errors) {
    if let Some((index, item)) = items.iter().enumerate().find(|(_, item)| !item.is_object() && !item.is_null()) {
        errors.invalid(&at.index(index), item.clone(), "must be an object for an array of list-type map");
        return;
    }
    let key = |item: &Value| {
        let present = node.keys().iter().filter_map(|name| Some((name.to_string(), item.get(&**name)?.clone())));
        Value::Object(present.collect::<Map<_, _>>())
    };
    duplicates(items.iter().map(key), at, errors);
}

/// Reports each duplicate value once, at its second occurrence.
fn duplicates(values: impl Iterator<Item = Value>, at: &LazyPath<'_>, errors: &mut Errors) {
    let mut seen: HashMap<String, usize> = HashMap::new();
    for (index, mut value) in values.enumerate() {
        value.sort_all_objects();
        let times = seen.entry(value.to_string()).or_default();
        *times += 1;
        if *times == 2 && !errors.is_full() {
            errors.push(FieldError::duplicate(&at.index(index).path(), value));
        }
    }
}
