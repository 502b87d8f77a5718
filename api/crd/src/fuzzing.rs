//! Fuzz targets: CRDs, schemas with objects, and the small languages in them. Built only for tests and with debug
//! assertions, which the fuzzer's build enables. A target panics if it finds a bug.

use jiff::Timestamp;
use pintle_api::codec::{self, FieldValidation, JSON};
use pintle_api::limits::PATTERN_BYTES_MAX;
use pintle_api::openapi::Grammar;
use pintle_api::url::Url;
use pintle_api::{defaults, kinds, pattern, table};
use serde_json::{Value, json};

use crate::jsonpath::{self, JsonPath};
use crate::schema::Schema;
use crate::{Definition, conditions, fieldpath, openapi, prepare_create, validate, warnings};

/// The name of a target, its function, and its seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

pub const TARGETS: [Target; 3] = [
    ("custom-definitions", definitions, definition_seeds),
    ("custom-schemas", schemas, schema_seeds),
    ("custom-texts", texts, text_seeds),
];

/// Decodes and validates a CRD, and checks that a valid one can be served.
fn definitions(data: &[u8]) {
    let Some(kind) = kinds::by_gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition") else { return };
    let Ok(decoded) = codec::decode(kind, Some(JSON), data, FieldValidation::Ignore) else { return };
    let mut definition = decoded.object;
    defaults::apply(kind, &mut definition);
    prepare_create(&mut definition);
    let is_valid = validate::create(&definition).is_empty();
    validate::update(&definition, &definition);
    warnings::of_definition(&definition, None);
    let taken = conditions::Taken::of("example.com", [&definition]);
    conditions::status(&definition, &taken, true, Timestamp::UNIX_EPOCH);
    let parsed = Definition::parse(&definition);
    assert!(parsed.is_ok() || !is_valid, "a valid CRD can be served: {parsed:?}");
    for kind in parsed.iter().flat_map(Definition::kinds) {
        table::row(&kind, &definition, Timestamp::UNIX_EPOCH);
        for grammar in [Grammar::V2, Grammar::V3] {
            openapi::describe(&definition, &kind, grammar);
        }
    }
}

/// `[schema, object, old object]`
fn schemas(data: &[u8]) {
    let Ok(Value::Array(mut parts)) = serde_json::from_slice(data) else { return };
    parts.resize(3, Value::Null);
    let [schema, mut object, mut old] = <[Value; 3]>::try_from(parts).unwrap_or_default();
    let Ok(schema) = Schema::compile(&schema) else { return };
    for object in [&mut object, &mut old] {
        schema.prune(object);
        let pruned = object.clone();
        assert_eq!(schema.prune(object), [""; 0], "a pruned object has no unknown fields");
        assert_eq!(*object, pruned);
        if schema.fill_defaults(object).is_err() {
            return;
        }
    }
    schema.validate(&object);
    schema.validate_update(&object, &old);
    schema.validate_embedded(&object);
    schema.validate_lists(&object);
}

/// Patterns, paths and URLs; the first byte selects which.
fn texts(data: &[u8]) {
    let Some((first, rest)) = data.split_first() else { return };
    let Ok(text) = std::str::from_utf8(rest) else { return };
    let object = json!({"a": [{"b": 1, "c": "x"}, {"b": 2}], "d": {"e": true}});
    match first {
        b'p' => drop(pattern::compile(text, PATTERN_BYTES_MAX).map(|pattern| pattern.is_match("a1-b"))),
        b'j' => {
            if let Some(values) = JsonPath::parse(text).ok().as_ref().and_then(|path| path.select(&object)) {
                values.into_iter().for_each(|value| drop(jsonpath::print(value)));
            }
        }
        b'f' => drop(fieldpath::find(&json!({"properties": {"a": {"additionalProperties": {}}}}), text, true)),
        _ => drop(Url::parse(text).and_then(|_| Url::parse_request(text))),
    }
}

fn to_bytes(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

fn rich_schema() -> Value {
    json!({"type": "object", "properties": {"spec": {"type": "object", "required": ["a"], "properties": {
        "a": {"type": "string", "maxLength": 3, "pattern": "^[a-z]+$", "default": "a"},
        "b": {"type": "integer", "minimum": 1, "maximum": 5, "multipleOf": 2, "format": "int32"},
        "c": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]},
        "d": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}}}},
        "e": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
        "f": {"type": "object", "additionalProperties": {"type": "number", "nullable": true}, "maxProperties": 2},
        "g": {"type": "string", "enum": ["x"], "not": {"enum": ["y"]}}}}}})
}

fn definition_seeds() -> Vec<Vec<u8>> {
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "foos.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "foos", "kind": "Foo", "shortNames": ["f"]},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": rich_schema()},
                "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.b", "statusReplicasPath": ".status.b"}},
                "selectableFields": [{"jsonPath": ".spec.a"}],
                "additionalPrinterColumns": [{"name": "A", "type": "string", "jsonPath": ".spec.d[?(@.k==\"x\")].k"}]}]},
    });
    vec![to_bytes(&definition)]
}

fn schema_seeds() -> Vec<Vec<u8>> {
    let object = json!({"apiVersion": "example.com/v1", "kind": "Foo", "metadata": {"name": "n"}, "spec": {"a": "abcd", "b": 3, "c": "5%",
        "d": [{"k": "1"}, {"k": "1"}], "e": {"kind": "Pod", "metadata": {"labels": {"a": "b"}}}, "f": {"x": null}, "odd": 1}});
    let old = json!({"spec": {"a": "abcd", "d": [{"k": "1"}]}});
    vec![to_bytes(&json!([rich_schema(), object, old]))]
}

fn text_seeds() -> Vec<Vec<u8>> {
    let texts = [
        r"p^[\w-]{1,3}(\.[[:alpha:]]|\Qa.\E)*$",
        r#"j.a[?(@.c=="x")].b"#,
        "j..b[0:2,1]",
        "f.a['x\\'']",
        "uhttps://u@a.b:1/c?d#e",
    ];
    texts.map(|text| text.as_bytes().to_vec()).to_vec()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_the_fuzzer_begins_with_is_read_and_what_it_found_is_mended() {
        for (name, target, seeds) in TARGETS {
            seeds().iter().for_each(|seed| target(seed));
            let found = std::fs::read_dir(format!("{}/../../tools/fuzz/corpus/{name}", env!("CARGO_MANIFEST_DIR")));
            for file in found.into_iter().flatten() {
                target(&std::fs::read(file.expect("an entry").path()).expect("read"));
            }
        }
    }

    proptest! {
        #[test]
        fn changed_bytes_never_panic(
            which in any::<prop::sample::Index>(),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        ) {
            for (_, target, seeds) in TARGETS {
                let all = seeds();
                let mut input = which.get(&all).clone();
                for (at, byte) in &changes {
                    let at = at.index(input.len());
                    input[at] = *byte;
                }
                target(&input);
            }
        }
    }
}
