//! OpenAPI documents for custom resources, used by `kubectl explain`, client-side validation and typed clients.
//!
//! [`describe`] returns the paths and schemas of one version, which `api` merges into its documents. OpenAPI v2 cannot
//! express much of a structural schema, and kubectl rejects fields that it does not find there. The [`Grammar::V2`]
//! form is therefore looser than the schema, never stricter.

use std::sync::Arc;

use pintle_api::kinds::Kind;
use pintle_api::openapi::{Grammar, components_of, paths_of};
use pintle_api::tree::{self, Object};
use serde_json::{Map, Value, json};

use crate::lazy_path::LazyPath;
use crate::schema::Schema;
use crate::validate::structural_errors;

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
const METADATA: &str = "Standard object's metadata. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";
const LIST_METADATA: &str = "Standard list metadata. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds";
const API_VERSION: &str = "APIVersion defines the versioned schema of this representation of an object. Servers should convert recognized schemas to the latest internal value, and may reject unrecognized values. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources";
const KIND: &str = "Kind is a string value representing the REST resource this object represents. Servers may infer this from the endpoint the client submits requests to. Cannot be updated. In CamelCase. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds";
const INNER_API_VERSION: &str = "apiVersion defines the versioned schema of this representation of an object. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources";
const INNER_KIND: &str = "kind is a string value representing the type of this object. In CamelCase. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds";

/// The part of an OpenAPI document that one version of a CRD adds.
#[derive(Clone, Debug, Default)]
pub struct Description {
    pub paths: Map<String, Value>,
    pub schemas: Map<String, Value>,
}

/// Describes `kind`, a version of `crd`. Returns `None` if the CRD has no such version.
pub fn describe(crd: &Value, kind: &Arc<Kind>, grammar: Grammar) -> Option<Description> {
    let spec = crd.get("spec")?;
    let own = tree::list(spec, "/versions").iter().find(|own| tree::text(own, "/name") == kind.version())?;
    let fields = tree::list(own, "/selectableFields").iter().map(|field| tree::text(field, "/jsonPath"));
    let fields: Vec<Value> = fields.map(|path| json!({"fieldPath": path.trim_start_matches('.')})).collect();
    let marked = |mut schema: Value, name: &str| {
        let gvk = json!([{"group": kind.group(), "kind": name, "version": kind.version()}]);
        tree::set(&mut schema, "x-kubernetes-group-version-kind", gvk);
        if !fields.is_empty() {
            tree::set(&mut schema, "x-kubernetes-selectable-fields", fields.clone());
        }
        schema
    };
    let [name, list_name] = components_of(kind);
    let schema = tree::at(own, "/schema/openAPIV3Schema");
    let object = object(schema, tree::flag(spec, "/preserveUnknownFields"), grammar);
    let list = marked(list(&name, kind, grammar), kind.list_kind());
    let schemas = [(name, marked(object, kind.kind())), (list_name, list)].into_iter().collect();
    Some(Description { paths: paths_of(kind, grammar), schemas })
}

/// A reference with a description. OpenAPI v3 needs an `allOf` wrapper for that.
fn described(component: &str, text: &str, grammar: Grammar) -> Value {
    let target = grammar.reference(&format!("{META}.{component}"));
    match grammar {
        Grammar::V3 => json!({"description": text, "allOf": [target]}),
        Grammar::V2 => json!({"description": text, "$ref": target["$ref"]}),
    }
}

fn text(description: &str) -> Value {
    json!({"description": description, "type": "string"})
}

fn list(item: &str, kind: &Kind, grammar: Grammar) -> Value {
    let plural = kind.resource();
    let items = format!(
        "List of {plural}. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md"
    );
    json!({
        "description": format!("{} is a list of {}", kind.list_kind(), kind.kind()),
        "type": "object",
        "required": ["items"],
        "properties": {
            "apiVersion": text(API_VERSION),
            "items": {"description": items, "type": "array", "items": grammar.reference(item)},
            "kind": text(KIND),
            "metadata": described("ListMeta", LIST_METADATA, grammar),
        },
    })
}

/// The schema of one object. It lists all fields or none, because kubectl treats a list of fields as complete.
fn object(schema: Option<&Value>, preserves: bool, grammar: Grammar) -> Value {
    let structural =
        |schema: &&Value| Schema::compile(schema).is_ok() && structural_errors(schema, &LazyPath::OBJECT).is_empty();
    let Some(schema) = schema.filter(structural) else { return json!({"type": "object"}) };
    let preserves_unknown = preserves || tree::flag(schema, "/x-kubernetes-preserve-unknown-fields");
    if grammar == Grammar::V2 && preserves_unknown {
        return json!({"type": "object"});
    }
    let mut schema = convert(schema, grammar);
    if let Some(properties) = tree::object(&mut schema, "properties") {
        tree::set(properties, "metadata", described("ObjectMeta", METADATA, grammar));
        tree::set(properties, "apiVersion", text(API_VERSION));
        tree::set(properties, "kind", text(KIND));
    }
    schema
}

/// Converts a schema and its children to the given OpenAPI version.
fn convert(schema: &Value, grammar: Grammar) -> Value {
    let Some(fields) = schema.as_object() else { return schema.clone() };
    let mut out = fields.clone();
    if grammar == Grammar::V2 {
        simplify(&mut out);
    } else if tree::flag(schema, "/x-kubernetes-int-or-string") {
        int_or_string(&mut out);
    }
    for key in ["items", "additionalProperties"] {
        if let Some(inner) = out.get_mut(key).filter(|inner| inner.is_object()) {
            *inner = convert(inner, grammar);
        }
    }
    for property in
        out.get_mut("properties").and_then(Value::as_object_mut).into_iter().flat_map(|map| map.values_mut())
    {
        *property = convert(property, grammar);
    }
    let preserves_unknown = grammar == Grammar::V2 && tree::flag(schema, "/x-kubernetes-preserve-unknown-fields");
    if tree::flag(schema, "/x-kubernetes-embedded-resource") && !preserves_unknown {
        embed(&mut out, grammar);
    }
    Value::Object(out)
}

/// Spells out int-or-string as `anyOf`, unless the schema already does.
fn int_or_string(schema: &mut Object) {
    let both = json!([{"type": "integer"}, {"type": "string"}]);
    let first = schema.get("allOf").and_then(|all| all.get(0)).and_then(|first| first.get("anyOf"));
    if schema.get("anyOf") == Some(&both) || first == Some(&both) {
        return;
    }
    if !schema.contains_key("anyOf") {
        schema.insert("anyOf".to_owned(), both);
    } else if let Some(all) = schema.entry("allOf").or_insert_with(|| json!([])).as_array_mut() {
        all.insert(0, json!({"anyOf": both}));
    }
}

/// Removes what OpenAPI v2 cannot express, and what would make kubectl reject valid objects.
fn simplify(schema: &mut Object) {
    let flag = |schema: &Object, key: &str| schema.get(key).and_then(Value::as_bool).unwrap_or_default();
    for key in ["allOf", "oneOf", "anyOf", "not"] {
        schema.shift_remove(key);
    }
    let preserves_unknown = flag(schema, "x-kubernetes-preserve-unknown-fields");
    let nullable = schema.shift_remove("nullable") == Some(Value::Bool(true));
    if nullable {
        schema.shift_remove("type");
    }
    if nullable || preserves_unknown {
        schema.shift_remove("items");
        schema.shift_remove("properties");
    }
    let ty = schema.get("type").and_then(Value::as_str);
    if ty == Some("array") && !schema.contains_key("items") || preserves_unknown && ty == Some("object") {
        schema.shift_remove("type");
    }
    // A nullable field has no type in v2, so it cannot be required.
    let is_nullable = |value: &Value| tree::flag(value, "/nullable");
    let free = schema.get("additionalProperties").is_some_and(is_nullable);
    let properties = schema.get("properties").cloned().unwrap_or_default();
    let needed = |name: &Value| !name.as_str().and_then(|name| properties.get(name)).is_some_and(is_nullable);
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        required.retain(|name| !free && needed(name));
        if required.is_empty() {
            schema.shift_remove("required");
        }
    }
}

/// Adds `apiVersion`, `kind` and `metadata` to the schema of an embedded resource.
fn embed(schema: &mut Object, grammar: Grammar) {
    let properties = schema.entry("properties").or_insert_with(|| json!({}));
    tree::set(properties, "apiVersion", text(INNER_API_VERSION));
    tree::set(properties, "kind", text(INNER_KIND));
    tree::set(properties, "metadata", described("ObjectMeta", METADATA, grammar));
    if let Some(required) = schema.entry("required").or_insert_with(|| json!([])).as_array_mut() {
        for name in ["kind", "apiVersion"] {
            if !required.iter().any(|known| known == name) {
                required.push(name.into());
            }
        }
    }
}
