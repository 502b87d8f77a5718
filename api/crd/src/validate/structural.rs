//! Whether a schema is structural: each value has exactly one type, stated outside of `allOf`, `anyOf`, `oneOf` and
//! `not`.
//!
//! Those four may only restrict values that are described elsewhere. The one exception is `x-kubernetes-int-or-string`.

use std::collections::HashMap;

use pintle_api::limits::PATTERN_BYTES_MAX;
use pintle_api::pattern::{self, PatternError};
use pintle_api::status::FieldError;
use serde_json::Value;

use super::props::Props;
use crate::lazy_path::{Errors, LazyPath};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Compiles each pattern of a schema once, because the limit on patterns counts equal ones once.
#[derive(Default)]
struct Patterns(HashMap<String, Option<PatternError>>);

impl Patterns {
    fn error_of(&mut self, text: &str) -> Option<&PatternError> {
        self.0.entry(text.to_owned()).or_insert_with(|| pattern::compile(text, PATTERN_BYTES_MAX).err()).as_ref()
    }
}

/// The violations, sorted by their text.
pub(super) fn check(schema: Props<'_>, at: &LazyPath<'_>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    node(schema, Level::Root, at, &mut Patterns::default(), &mut errors);
    complete(schema, Some(schema), at, at, &mut errors);
    errors.0.sort_by_cached_key(ToString::to_string);
    errors.0
}

fn node(s: Props<'_>, level: Level, at: &LazyPath<'_>, patterns: &mut Patterns, errors: &mut Errors) {
    if s.ty() == "array" && s.schema("items").is_none() {
        errors.required(&at.child("items"), "must be specified");
    }
    if let Some(items) = s.schema("items") {
        node(items, Level::Item, &at.child("items"), patterns, errors);
    }
    for (name, property) in s.map("properties") {
        node(property, Level::Field, &at.child("properties").key(name), patterns, errors);
    }
    let additional = at.child("additionalProperties");
    if s.get("additionalProperties").is_some() {
        if level == Level::Root {
            errors.forbidden(&additional, "must not be used at the root");
        }
        if let Some(values) = s.schema("additionalProperties") {
            node(values, Level::Field, &additional, patterns, errors);
        }
    }
    let embedded = s.flag("x-kubernetes-embedded-resource");
    if s.flag("x-kubernetes-int-or-string") {
        for key in ["x-kubernetes-preserve-unknown-fields", "x-kubernetes-embedded-resource"] {
            if s.flag(key) {
                errors.invalid(&at.child(key), true, "must be false if x-kubernetes-int-or-string is true");
            }
        }
    }
    let in_any = is_int_or_string(s.list("anyOf"));
    let in_all = s.list("allOf").first().is_some_and(|first| is_int_or_string(Props(first).list("anyOf")));
    junctors(s, in_any, in_all, at, patterns, errors);
    ty(s, level, embedded, at, errors);
    if embedded && s.get("additionalProperties").is_some() {
        errors.forbidden(&additional, "must not be used if x-kubernetes-embedded-resource is set");
    }
    if level == Level::Root && !matches!(s.ty(), "" | "object") {
        errors.invalid(&at.child("type"), s.ty(), "must be object at the root");
    }
    metadata(s, level, embedded, at, errors);
    if embedded && !s.flag("x-kubernetes-preserve-unknown-fields") && !s.is_set("properties") {
        let text =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.required(&at.child("properties"), text);
    }
}

fn ty(s: Props<'_>, level: Level, embedded: bool, at: &LazyPath<'_>, errors: &mut Errors) {
    let at = at.child("type");
    let free = s.flag("x-kubernetes-int-or-string") || s.flag("x-kubernetes-preserve-unknown-fields");
    match s.ty() {
        "" if embedded => errors.required(&at, "must be object if x-kubernetes-embedded-resource is true"),
        ty if embedded && ty != "object" => {
            errors.invalid(&at, ty, "must be object if x-kubernetes-embedded-resource is true");
        }
        "" if !free => errors.required(
            &at,
            match level {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            },
        ),
        _ => {}
    }
}

/// A schema may restrict the name in `metadata`; everything else there is the same for all objects.
fn metadata(s: Props<'_>, level: Level, embedded: bool, at: &LazyPath<'_>, errors: &mut Errors) {
    let properties = at.child("properties");
    let is_resource = level == Level::Root || embedded;
    for name in ["kind", "apiVersion"] {
        if let Some(ty) = s.property(name).map(Props::ty).filter(|ty| is_resource && *ty != "string") {
            errors.invalid(&properties.key(name).child("type"), ty, "must be string");
        }
    }
    let Some(metadata) = s.property("metadata") else { return };
    let at = properties.key("metadata");
    if is_resource && metadata.ty() != "object" {
        errors.invalid(&at.child("type"), metadata.ty(), "must be object");
    }
    let names_only = metadata.map("properties").all(|(name, _)| matches!(name, "name" | "generateName"));
    let keys = metadata.0.as_object().into_iter().flat_map(|map| map.keys());
    let mut others =
        keys.filter(|key| !matches!(key.as_str(), "type" | "default" | "properties") && metadata.is_set(key));
    if level == Level::Root && (!names_only || others.next().is_some()) {
        let text = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.forbidden(&at, text);
    }
}

/// `anyOf: [{type: integer}, {type: string}]`
fn is_int_or_string(list: &[Value]) -> bool {
    let only = |schema: &Value, ty: &str| {
        Props(schema).ty() == ty
            && schema.as_object().is_some_and(|map| map.keys().filter(|key| Props(schema).is_set(key)).count() == 1)
    };
    matches!(list, [first, second] if only(first, "integer") && only(second, "string"))
}

fn junctors(
    s: Props<'_>,
    skip_any: bool,
    skip_first_all: bool,
    at: &LazyPath<'_>,
    patterns: &mut Patterns,
    errors: &mut Errors,
) {
    for (key, list) in [("anyOf", s.list("anyOf")), ("allOf", s.list("allOf")), ("oneOf", s.list("oneOf"))] {
        for (index, part) in list.iter().enumerate().filter(|_| !(skip_any && key == "anyOf")) {
            let skip = key == "allOf" && index == 0 && skip_first_all;
            nested(Props(part), skip, &at.child(key).index(index), patterns, errors);
        }
    }
    if let Some(not) = s.schema("not") {
        nested(not, false, &at.child("not"), patterns, errors);
    }
    let own = s.text("pattern");
    if let Some(error) = patterns.error_of(own) {
        errors.invalid(&at.child("pattern"), own, format!("must be a valid regular expression, but isn't: {error}"));
    }
}

/// The keywords that are forbidden below `allOf` and the like, with upstream's messages.
const FORBIDDEN: &[(&str, &str)] = &[
    ("type", "must be empty to be structural"),
    ("additionalProperties", "must be undefined to be structural"),
    ("default", "must be undefined to be structural"),
    ("title", "must be empty to be structural"),
    ("description", "must be empty to be structural"),
    ("nullable", "must be false to be structural"),
    ("x-kubernetes-preserve-unknown-fields", "must be false to be structural"),
    ("x-kubernetes-embedded-resource", "must be false to be structural"),
    ("x-kubernetes-int-or-string", "must be false to be structural"),
    ("x-kubernetes-list-map-keys", "must be empty to be structural"),
    ("x-kubernetes-list-type", "must be undefined to be structural"),
    ("x-kubernetes-map-type", "must be undefined to be structural"),
    ("x-kubernetes-validations", "must be empty to be structural"),
];

fn nested(s: Props<'_>, skip_any: bool, at: &LazyPath<'_>, patterns: &mut Patterns, errors: &mut Errors) {
    junctors(s, skip_any, false, at, patterns, errors);
    if let Some(items) = s.schema("items") {
        nested(items, false, &at.child("items"), patterns, errors);
    }
    for (name, property) in s.map("properties") {
        nested(property, false, &at.child("properties").key(name), patterns, errors);
    }
    let closed = s.get("additionalProperties") == Some(&Value::Bool(false));
    for (key, text) in FORBIDDEN.iter().filter(|(key, _)| s.is_set(key) && !(closed && *key == "additionalProperties"))
    {
        errors.forbidden(&at.child(key), *text);
    }
    if s.property("metadata").is_some() {
        errors.forbidden(&at.child("properties").key("metadata"), "must not be specified in a nested context");
    }
}

/// Every field that a nested schema restricts must be described by the schema around it (`s`, at `here`).
fn complete(v: Props<'_>, s: Option<Props<'_>>, here: &LazyPath<'_>, there: &LazyPath<'_>, errors: &mut Errors) {
    if let Some(not) = v.schema("not") {
        complete_nested(not, s, here, &there.child("not"), errors);
    }
    for key in ["allOf", "anyOf", "oneOf"] {
        for (index, part) in v.list(key).iter().enumerate() {
            complete_nested(Props(part), s, here, &there.child(key).index(index), errors);
        }
    }
}

fn complete_nested(v: Props<'_>, s: Option<Props<'_>>, here: &LazyPath<'_>, there: &LazyPath<'_>, errors: &mut Errors) {
    let Some(s) = s else {
        errors.required(here, format!("because it is defined in {there}"));
        return;
    };
    complete(v, Some(s), here, there, errors);
    if let Some(items) = v.schema("items") {
        complete_nested(items, s.schema("items"), &here.child("items"), &there.child("items"), errors);
    }
    for (name, property) in v.map("properties") {
        let (here, there) = (here.child("properties"), there.child("properties"));
        complete_nested(property, s.property(name), &here.key(name), &there.key(name), errors);
    }
}
