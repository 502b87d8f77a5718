//! Merges the OpenAPI v2 documents of aggregated API servers into our own.
//!
//! Pure. Invariant: existing entries never change. If two schemas of one name differ in more than their descriptions,
//! both are kept, and the new one is renamed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

type Object = Map<String, Value>;

const DEFINITIONS: &str = "#/definitions/";

/// The paths below `prefix`, and the definitions that they need.
pub fn excerpt(document: &Value, prefix: &str) -> Value {
    let all = |key: &str| document.get(key).and_then(Value::as_object).into_iter().flatten();
    let paths: Object = all("paths")
        .filter(|(path, _)| path.starts_with(prefix))
        .map(|(path, item)| (path.clone(), item.clone()))
        .collect();
    let known: BTreeMap<&String, &Value> = all("definitions").collect();
    let mut definitions = Object::new();
    let mut wanted = BTreeSet::new();
    paths.values().for_each(|item| references(item, &mut wanted));
    while let Some(name) = wanted.pop_first() {
        if let (false, Some(schema)) = (definitions.contains_key(&name), known.get(&name)) {
            references(schema, &mut wanted);
            definitions.insert(name, (*schema).clone());
        }
    }
    json!({ "paths": paths, "definitions": definitions })
}

/// Adds an [`excerpt`] to `document`.
pub(super) fn join(document: &mut Value, mut other: Value) {
    let taken = |key: &str, other: &mut Value| match other.get_mut(key).map(Value::take) {
        Some(Value::Object(taken)) => taken,
        _ => Object::new(),
    };
    let (mut paths, mut definitions) = (taken("paths", &mut other), taken("definitions", &mut other));
    let Some(own) = document.get_mut("definitions").and_then(Value::as_object_mut) else { return };
    let mut names = BTreeMap::new();
    definitions.retain(|name, schema| {
        let free = (2_u32..).map(|number| format!("{name}_v{number}"));
        let mut candidates = std::iter::once(name.clone()).chain(free);
        let found = candidates.find(|candidate| own.get(candidate).is_none_or(|known| agree(known, schema)));
        let found = found.unwrap_or_else(|| name.clone());
        let is_new = !own.contains_key(&found);
        if found != *name {
            names.insert(name.clone(), found);
        }
        is_new
    });
    for value in definitions.values_mut().chain(paths.values_mut()) {
        rename(value, &names);
    }
    for (name, schema) in definitions {
        own.entry(names.get(&name).cloned().unwrap_or(name)).or_insert(schema);
    }
    if let Some(own) = document.get_mut("paths").and_then(Value::as_object_mut) {
        for (path, item) in paths {
            own.entry(path).or_insert(item);
        }
    }
}

fn reference(value: &Object) -> Option<&str> {
    value.get("$ref")?.as_str()?.strip_prefix(DEFINITIONS)
}

fn references(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            found.extend(reference(members).map(str::to_owned));
            members.values().for_each(|member| references(member, found));
        }
        Value::Array(items) => items.iter().for_each(|item| references(item, found)),
        _ => (),
    }
}

fn rename(value: &mut Value, names: &BTreeMap<String, String>) {
    match value {
        Value::Object(members) => {
            if let Some(new) = reference(members).and_then(|name| names.get(name)) {
                members.insert("$ref".into(), format!("{DEFINITIONS}{new}").into());
            }
            members.values_mut().for_each(|member| rename(member, names));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| rename(item, names)),
        _ => (),
    }
}

/// Whether two schemas are equal apart from descriptions, which differ between releases.
fn agree(left: &Value, right: &Value) -> bool {
    let count = |members: &Object| members.iter().filter(|(key, value)| !is_prose(key, value)).count();
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => {
            let mut members = left.iter().filter(|(key, value)| !is_prose(key, value));
            count(left) == count(right)
                && members.all(|(key, value)| right.get(key).is_some_and(|other| agree(value, other)))
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| agree(left, right))
        }
        _ => left == right,
    }
}

fn is_prose(key: &str, value: &Value) -> bool {
    key == "description" && value.is_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_another_document_keeps_its_own_meaning() {
        let to = |name: &str| json!({"$ref": format!("#/definitions/{name}")});
        let other = json!({
            "paths": {"/apis/x/v1/a": {"get": to("A")}, "/apis/y/v1/b": {"get": to("B")}, "/apis/x/v1/": {}},
            "definitions": {
                "A": {"properties": {"meta": to("Meta"), "own": to("Own")}},
                "B": {}, "Own": {"type": "object"},
                "Meta": {"description": "in other words", "type": "object"},
            },
        });
        let part = excerpt(&other, "/apis/x/v1/");
        let names = |part: &Value| {
            let definitions = part["definitions"].as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
            definitions.into_iter().collect::<Vec<_>>().join(" ")
        };
        assert_eq!((part["paths"].as_object().unwrap().len(), names(&part).as_str()), (2, "A Meta Own"));
        let mut document = json!({
            "paths": {"/api/": {}},
            "definitions": {"Meta": {"description": "ours", "type": "object"}, "Own": {"type": "string"}},
        });
        join(&mut document, part);
        assert_eq!(names(&document), "A Meta Own Own_v2");
        assert_eq!(document["definitions"]["A"]["properties"], json!({"meta": to("Meta"), "own": to("Own_v2")}));
        assert_eq!(document["definitions"]["Own"], json!({"type": "string"}));
        assert_eq!(document["paths"].as_object().unwrap().len(), 3);
    }
}
