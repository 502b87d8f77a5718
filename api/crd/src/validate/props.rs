//! Reads an uncompiled schema in a CRD. A keyword that is absent, null, false or empty counts as not set.

use pintle_api::tree;
use serde_json::Value;

/// Keys of a schema that hold one schema, a list of them, or a map of them.
const SINGLE: [&str; 4] = ["items", "not", "additionalProperties", "additionalItems"];
const LISTS: [&str; 4] = ["items", "allOf", "anyOf", "oneOf"];
/// Keywords that count as set whenever they are present, because they are pointers in Go.
const POINTERS: [&str; 11] = [
    "default",
    "example",
    "externalDocs",
    "items",
    "not",
    "additionalProperties",
    "additionalItems",
    "$ref",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-list-type",
    "x-kubernetes-map-type",
];
const MAPS: [&str; 4] = ["properties", "patternProperties", "definitions", "dependencies"];

/// An uncompiled schema (upstream's `JSONSchemaProps`).
#[derive(Clone, Copy)]
pub(super) struct Props<'a>(pub &'a Value);

impl<'a> Props<'a> {
    pub fn get(self, key: &str) -> Option<&'a Value> {
        self.0.get(key).filter(|value| !value.is_null())
    }

    /// Whether Go would write the field.
    pub fn is_set(self, key: &str) -> bool {
        match self.get(key) {
            None => false,
            Some(_) if POINTERS.contains(&key) => true,
            Some(Value::Bool(false)) => false,
            Some(Value::String(text)) => !text.is_empty(),
            Some(Value::Array(list)) => !list.is_empty(),
            Some(Value::Object(map)) => !map.is_empty(),
            Some(_) => true,
        }
    }

    pub fn text(self, key: &str) -> &'a str {
        self.get(key).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn flag(self, key: &str) -> bool {
        self.get(key).and_then(Value::as_bool).unwrap_or_default()
    }

    pub fn ty(self) -> &'a str {
        self.text("type")
    }

    pub fn schema(self, key: &str) -> Option<Props<'a>> {
        self.get(key).filter(|value| value.is_object()).map(Props)
    }

    pub fn list(self, key: &str) -> &'a [Value] {
        self.get(key).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
    }

    pub fn texts(self, key: &str) -> impl Iterator<Item = &'a str> {
        self.list(key).iter().filter_map(Value::as_str)
    }

    pub fn map(self, key: &str) -> impl Iterator<Item = (&'a str, Props<'a>)> {
        let entries = self.get(key).and_then(Value::as_object).into_iter().flatten();
        entries.map(|(name, value)| (name.as_str(), Props(value)))
    }

    pub fn property(self, name: &str) -> Option<Props<'a>> {
        self.get("properties")?.get(name).filter(|value| !value.is_null()).map(Props)
    }

    /// Whether this schema or one below it satisfies the predicate.
    pub fn any(self, is: &impl Fn(Props<'a>) -> bool) -> bool {
        if is(self) {
            return true;
        }
        let single = SINGLE.iter().filter_map(|key| self.schema(key));
        let lists = LISTS.iter().flat_map(|key| self.list(key)).map(Props);
        let maps = MAPS.iter().flat_map(|key| self.map(key)).map(|(_, schema)| schema);
        single.chain(lists).chain(maps).filter(|schema| schema.0.is_object()).any(|schema| schema.any(is))
    }
}

/// The schemas of a CRD's versions.
pub(super) fn schemas(crd: &Value) -> impl Iterator<Item = Props<'_>> {
    let versions = tree::list(crd, "/spec/versions").iter();
    versions.filter_map(|version| tree::at(version, "/schema/openAPIV3Schema")).map(Props)
}
