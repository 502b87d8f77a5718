//! Validates the keywords of a schema and their combinations: Kubernetes extensions, list map keys and rules.

use std::collections::HashSet;

use pintle_api::status::FieldError;
use serde_json::Value;

use super::Leniency;
use super::props::Props;
use super::rule_form;
use crate::lazy_path::{Errors, LazyPath};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

pub(super) fn is_type(word: &str) -> bool {
    TYPES.contains(&word)
}

/// The constraints that a schema inherits from the schemas around it.
#[derive(Clone, Copy)]
struct Context<'a> {
    /// Why no defaults are allowed here.
    no_defaults: Option<&'a str>,
    /// Below `metadata`, `kind` or `apiVersion` of an object.
    in_metadata: bool,
    is_root: bool,
}

/// Checks a schema and everything below it.
pub(super) struct OpenApi<'a, 'e> {
    pub errors: &'e mut Errors,
    pub leniency: &'a Leniency,
}

impl<'a> OpenApi<'a, '_> {
    pub fn root(&mut self, schema: Props<'a>, at: &LazyPath<'_>) {
        self.schema(schema, Context { no_defaults: None, in_metadata: false, is_root: true }, at);
    }

    fn schema(&mut self, s: Props<'a>, context: Context<'_>, at: &LazyPath<'_>) {
        self.standard(s, context, at);
        if s.flag("uniqueItems") {
            let text = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            self.errors.forbidden(&at.child("uniqueItems"), text);
        }
        self.children(s, context, at);
        if s.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
            self.errors.invalid(&at.child("x-kubernetes-preserve-unknown-fields"), false, "must be true or undefined");
        }
        self.map_type(s, at);
        self.list_type(s, at);
        self.list_keys(s, at);
        if self.leniency.map_keys {
            map_and_set_items(s, at, self.errors);
        }
        self.rules(s, at);
    }

    fn standard(&mut self, s: Props<'_>, context: Context<'_>, at: &LazyPath<'_>) {
        let errors = &mut *self.errors;
        if self.leniency.valid_types && !s.ty().is_empty() && !TYPES.contains(&s.ty()) {
            errors.push(FieldError::not_supported(&at.child("type").path(), s.ty(), &TYPES));
        }
        if let Some(reason) = context.no_defaults.filter(|_| s.get("default").is_some()) {
            errors.forbidden(&at.child("default"), format!("must not be set {reason}"));
        }
        let unsupported = [
            ("id", "id is not supported"),
            ("additionalItems", "additionalItems is not supported"),
            ("patternProperties", "patternProperties is not supported"),
            ("definitions", "definitions is not supported"),
            ("dependencies", "dependencies is not supported"),
            ("$ref", "$ref is not supported"),
        ];
        for (key, text) in unsupported.into_iter().filter(|(key, _)| s.is_set(key)) {
            errors.forbidden(&at.child(key), text);
        }
        if s.ty() == "null" {
            errors.forbidden(&at.child("type"), "type cannot be set to null, use nullable as an alternative");
        }
        if !s.list("items").is_empty() {
            errors.forbidden(&at.child("items"), "items must be a schema object and not an array");
        }
        if context.in_metadata && s.flag("x-kubernetes-embedded-resource") {
            let text = "must not be used inside of resource meta";
            errors.forbidden(&at.child("x-kubernetes-embedded-resource"), text);
        }
    }

    fn children(&mut self, s: Props<'a>, context: Context<'_>, at: &LazyPath<'_>) {
        let inner = Context { is_root: false, ..context };
        if let Some(additional) = s.get("additionalProperties") {
            let at = at.child("additionalProperties");
            if s.is_set("properties") && additional != &Value::Bool(true) {
                self.errors.forbidden(&at, "additionalProperties and properties are mutual exclusive");
            }
            let reason = "inside additionalProperties applying to object metadata";
            let inner = if context.in_metadata { Context { no_defaults: Some(reason), ..inner } } else { inner };
            if let Some(values) = s.schema("additionalProperties") {
                self.schema(values, inner, &at);
            }
        }
        for (name, property) in s.map("properties") {
            let mut inner = inner;
            let reason = format!("in top-level {name}");
            let is_metadata = matches!(name, "metadata" | "kind" | "apiVersion");
            if is_metadata && (context.is_root || s.flag("x-kubernetes-embedded-resource")) {
                inner.in_metadata = true;
                if context.is_root {
                    inner.no_defaults = Some(&reason);
                }
            }
            self.schema(property, inner, &at.child("properties").key(name));
        }
        if let Some(not) = s.schema("not") {
            self.schema(not, inner, &at.child("not"));
        }
        for key in ["allOf", "oneOf", "anyOf"] {
            for (index, part) in s.list(key).iter().enumerate() {
                self.schema(Props(part), inner, &at.child(key).index(index));
            }
        }
        for key in ["definitions", "dependencies"] {
            for (name, part) in s.map(key).filter(|(_, part)| part.0.is_object()) {
                self.schema(part, inner, &at.child(key).key(name));
            }
        }
        self.items(s, inner, at);
    }

    fn items(&mut self, s: Props<'a>, inner: Context<'_>, at: &LazyPath<'_>) {
        let at = at.child("items");
        if let Some(items) = s.schema("items") {
            self.schema(items, inner, &at);
        }
        for (index, items) in s.list("items").iter().enumerate() {
            self.schema(Props(items), inner, &at.index(index));
        }
    }

    fn map_type(&mut self, s: Props<'_>, at: &LazyPath<'_>) {
        let Some(ty) = s.get("x-kubernetes-map-type").and_then(Value::as_str) else { return };
        self.needs_type(s, "object", "x-kubernetes-map-type", at);
        if !matches!(ty, "atomic" | "granular") {
            let path = at.child("x-kubernetes-map-type").path();
            self.errors.push(FieldError::not_supported(&path, ty, &["atomic", "granular"]));
        }
    }

    fn needs_type(&mut self, s: Props<'_>, want: &str, because: &str, at: &LazyPath<'_>) {
        let (at, text) = (at.child("type"), format!("must be {want} if {because} is specified"));
        match s.ty() {
            "" => self.errors.required(&at, text),
            ty if ty != want => self.errors.invalid(&at, ty, text),
            _ => {}
        }
    }

    fn list_type(&mut self, s: Props<'_>, at: &LazyPath<'_>) {
        let Some(ty) = s.get("x-kubernetes-list-type").and_then(Value::as_str) else { return };
        if s.ty() != "array" {
            self.needs_type(s, "array", "x-kubernetes-list-type", at);
        } else if let Some(key) =
            s.schema("items").filter(|_| self.leniency.atomic_sets && ty == "set").and_then(not_atomic)
        {
            let bad =
                s.schema("items").and_then(|items| items.get("x-kubernetes-list-type")).cloned().unwrap_or_default();
            let text = "must be atomic as item of a list with x-kubernetes-list-type=set";
            self.errors.invalid(&at.child("items").child(key), bad, text);
        }
        if !matches!(ty, "atomic" | "set" | "map") {
            let path = at.child("x-kubernetes-list-type").path();
            self.errors.push(FieldError::not_supported(&path, ty, &["atomic", "set", "map"]));
        }
    }

    fn list_keys(&mut self, s: Props<'_>, at: &LazyPath<'_>) {
        let (type_at, keys_at) = (at.child("x-kubernetes-list-type"), at.child("x-kubernetes-list-map-keys"));
        let ty = s.get("x-kubernetes-list-type").and_then(Value::as_str);
        let keys = s.list("x-kubernetes-list-map-keys");
        let text = "must be map if x-kubernetes-list-map-keys is non-empty";
        match ty {
            None if !keys.is_empty() => self.errors.required(&type_at, text),
            Some(ty) if !keys.is_empty() && ty != "map" => self.errors.invalid(&type_at, ty, text),
            _ => {}
        }
        if ty != Some("map") {
            return;
        }
        if keys.is_empty() {
            self.errors.required(&keys_at, "must not be empty if x-kubernetes-list-type is map");
        }
        let items_at = at.child("items");
        let Some(items) = s.schema("items") else {
            match s.get("items") {
                None => self.errors.required(&items_at, "must have a schema if x-kubernetes-list-type is map"),
                Some(other) => {
                    let text = "must only have a single schema if x-kubernetes-list-type is map";
                    self.errors.invalid(&items_at, other.clone(), text);
                }
            }
            return;
        };
        if items.ty() != "object" {
            let text = "must be object if parent array's x-kubernetes-list-type is map";
            return self.errors.invalid(&items_at.child("type"), items.ty(), text);
        }
        let mut seen = HashSet::new();
        for key in s.texts("x-kubernetes-list-map-keys") {
            match items.property(key) {
                None => self.errors.invalid(&keys_at, keys.to_vec(), "entries must all be names of item properties"),
                Some(property) if matches!(property.ty(), "array" | "object") => {
                    let text = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                    let properties = items_at.child("properties");
                    self.errors.invalid(&properties.key(key).child("type"), items.ty(), text);
                }
                Some(_) => {}
            }
            if !seen.insert(key) {
                self.errors.invalid(&keys_at, keys.to_vec(), "must not contain duplicate entries");
            }
        }
    }

    /// Checks the form of the rules. Their expressions are compiled later.
    fn rules(&mut self, s: Props<'_>, at: &LazyPath<'_>) {
        let at = at.child("x-kubernetes-validations");
        for (index, rule) in s.list("x-kubernetes-validations").iter().enumerate() {
            rule_form::check_form(s, Props(rule), &at.index(index), self.errors);
        }
    }
}

/// The extension that should make the items of a set atomic, if it does not.
fn not_atomic(items: Props<'_>) -> Option<&'static str> {
    match items.ty() {
        "array" if !matches!(items.text("x-kubernetes-list-type"), "" | "atomic") => Some("x-kubernetes-list-type"),
        "object" if items.text("x-kubernetes-map-type") != "atomic" => Some("x-kubernetes-map-type"),
        _ => None,
    }
}

/// Whether a list of type `set` has items that are not atomic.
pub(super) fn has_open_set(s: Props<'_>) -> bool {
    s.text("x-kubernetes-list-type") == "set" && s.schema("items").and_then(not_atomic).is_some()
}

/// Items of sets and map lists may not be nullable. Map keys must be required or have a default, and may not be
/// nullable.
pub(super) fn map_and_set_items(s: Props<'_>, at: &LazyPath<'_>, errors: &mut Errors) {
    let ty = s.text("x-kubernetes-list-type");
    let Some(items) = s.schema("items").filter(|_| matches!(ty, "set" | "map")) else { return };
    let at = at.child("items");
    if items.flag("nullable") {
        errors.forbidden(&at.child("nullable"), format!("cannot be nullable when x-kubernetes-list-type is {ty}"));
    }
    if ty == "set" {
        return;
    }
    let required: HashSet<&str> = items.texts("required").collect();
    for key in s.texts("x-kubernetes-list-map-keys") {
        let Some(property) = items.property(key) else { continue };
        let properties = at.child("properties");
        let at = properties.key(key);
        if property.get("default").is_none() && !required.contains(key) {
            let text =
                "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.required(&at.child("default"), text);
        }
        if property.flag("nullable") {
            let text = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.forbidden(&at.child("nullable"), text);
        }
    }
}
