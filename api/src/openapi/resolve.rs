//! Schemas of kinds with all references resolved, for type checking.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::{Grammar, schemas};
use crate::kinds::{self, Kind};

const REFERENCE: &str = "#/components/schemas/";

/// The schema of a built-in kind. Takes some milliseconds.
pub fn schema_of(kind: &Arc<Kind>) -> Option<Value> {
    let components = schemas::components(&[kind], Grammar::V3, &Map::new());
    Some(resolve(&schemas::reference(Grammar::V3, &kind.schema()?.openapi_name()), &components, &mut Vec::new()))
}

/// Resolves the schema of a custom kind, which refers to that of metadata. Takes some milliseconds.
pub fn resolved(schema: &Value) -> Value {
    let scale: Vec<_> = kinds::by_gvk("autoscaling", "v1", "Scale").into_iter().collect();
    resolve(schema, &schemas::components(&scale, Grammar::V3, &Map::new()), &mut Vec::new())
}

/// `above` holds the references that lead here. A recursive reference becomes an untyped object.
fn resolve(schema: &Value, components: &Map<String, Value>, above: &mut Vec<String>) -> Value {
    let reference = |schema: &Value| Some(schema.get("$ref")?.as_str()?.strip_prefix(REFERENCE)?.to_owned());
    // A reference with a description is wrapped in `allOf`.
    let wrapped = || schema.get("allOf")?.as_array()?.iter().find_map(reference);
    if let Some(name) = reference(schema).or_else(wrapped) {
        let Some(target) = components.get(&name).filter(|_| !above.contains(&name)) else {
            return json!({"type": "object"});
        };
        above.push(name);
        let found = resolve(target, components, above);
        above.pop();
        return found;
    }
    let Some(mut schema) = schema.as_object().cloned() else { return schema.clone() };
    // Quantities, and numbers or percentages.
    if schema.contains_key("oneOf") && !schema.contains_key("type") {
        schema.insert("x-kubernetes-int-or-string".to_owned(), true.into());
    }
    for key in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(key) {
            *inner = resolve(inner, components, above);
        }
    }
    for property in schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut) {
        *property = resolve(property, components, above);
    }
    schema.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::by_gvk;

    #[test]
    fn schemas_are_whole_and_end() {
        let schema = |group: &str, kind: &str| schema_of(by_gvk(group, "v1", kind).expect("a kind")).expect("a schema");
        let deployment = schema("apps", "Deployment");
        let at = |pointer: &str| deployment.pointer(pointer).cloned().unwrap_or_default();
        assert_eq!(at("/properties/spec/properties/replicas/type"), "integer");
        assert_eq!(at("/properties/metadata/properties/labels/additionalProperties/type"), "string");
        let surge = "/properties/spec/properties/strategy/properties/rollingUpdate/properties/maxSurge";
        assert_eq!(at(&format!("{surge}/x-kubernetes-int-or-string")), true);
        assert!(!deployment.to_string().contains("$ref"));
        assert!(schema("apiextensions.k8s.io", "CustomResourceDefinition").to_string().len() < 1_000_000);
        let metadata = resolved(
            &json!({"allOf": [{"$ref": format!("{REFERENCE}io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")}]}),
        );
        assert_eq!(metadata["properties"]["name"]["type"], "string");
    }
}
