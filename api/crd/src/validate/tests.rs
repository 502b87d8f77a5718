//! Tests of which CRDs are rejected, and with which messages.

use serde_json::{Value, json};

use super::*;
use crate::{prepare_create, prepare_update};

/// A CRD `widgets.example.com` with one version that has this schema.
fn definition(schema: Value) -> Value {
    let mut definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com", "resourceVersion": "1"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
            "conversion": {"strategy": "None"},
        },
    });
    prepare_create(&mut definition);
    definition
}

fn texts(errors: Vec<FieldError>) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

const SCHEMA: &str = "spec.validation.openAPIV3Schema.";

/// The errors of a schema with a property `x`, without their common prefix.
#[track_caller]
fn check(x: Value, want: &[&str]) {
    let errors = texts(create(&definition(json!({"type": "object", "properties": {"x": x}}))));
    let errors: Vec<&str> =
        errors.iter().map(|text| text.trim_start_matches(SCHEMA).trim_start_matches("properties[x].")).collect();
    assert_eq!(errors, want);
}

/// The errors of a valid CRD after `change` is applied to it.
#[track_caller]
fn check_spec(change: impl FnOnce(&mut Value), want: &[&str]) {
    let mut definition = definition(json!({"type": "object"}));
    change(&mut definition["spec"]);
    prepare_create(&mut definition);
    assert_eq!(texts(create(&definition)), want);
}

#[test]
fn schemas_are_structural() {
    check(json!({"type": "string"}), &[]);
    check(json!({}), &["type: Required value: must not be empty for specified object fields"]);
    check(json!({"type": "array"}), &["items: Required value: must be specified"]);
    let text = "anyOf[0].type: Forbidden: must be empty to be structural";
    check(json!({"type": "string", "anyOf": [{"type": "string"}]}), &[text]);
    check(json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}), &[]);
    let text = "pattern: Invalid value: \"[a\": must be a valid regular expression, but isn't: error parsing regexp: missing closing ]: `[a`";
    check(json!({"type": "string", "pattern": "[a"}), &[text]);
}

#[test]
fn what_is_restricted_is_described() {
    let errors =
        texts(create(&definition(json!({"type": "object", "allOf": [{"properties": {"a": {"minimum": 1}}}]}))));
    let text = "properties[a]: Required value: because it is defined in spec.validation.openAPIV3Schema.allOf[0].properties[a]";
    assert_eq!(errors, [format!("{SCHEMA}{text}")]);
}

#[test]
fn some_keys_are_forbidden() {
    check(
        json!({"type": "array", "items": {"type": "string"}, "uniqueItems": true}),
        &["uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic"],
    );
    check(
        json!({"type": "object", "additionalProperties": {"type": "string"}, "properties": {"a": {"type": "string"}}}),
        &["additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive"],
    );
    check(json!({"type": "string", "$ref": "#/a"}), &["$ref: Forbidden: $ref is not supported"]);
    check(
        json!({"type": "text"}),
        &[
            "type: Unsupported value: \"text\": supported values: \"array\", \"boolean\", \"integer\", \"number\", \"object\", \"string\"",
        ],
    );
}

#[test]
fn keywords_without_effect_are_rejected() {
    for (key, value) in [
        ("id", json!("a")),
        ("$schema", json!("http://json-schema.org/draft-04/schema#")),
        ("patternProperties", json!({"^a": {"type": "string"}})),
        ("dependencies", json!({"a": ["b"]})),
        ("additionalItems", json!({"type": "string"})),
        ("definitions", json!({"a": {"type": "string"}})),
    ] {
        let schema = json!({"type": "object", "properties": {"x": {"type": "object", key: value}}});
        let errors = texts(create(&definition(schema))).join("\n");
        assert!(errors.contains(key.trim_start_matches('$')) && errors.contains("is not supported"), "{key}: {errors}");
    }
}

#[test]
fn lists_need_types_and_keys() {
    let list = |more: Value| {
        let mut list = json!({"type": "array", "items": {"type": "object", "properties": {"k": {"type": "string"}}, "required": ["k"]}});
        list.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap());
        list
    };
    check(list(json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]})), &[]);
    let text = "x-kubernetes-list-map-keys: Required value: must not be empty if x-kubernetes-list-type is map";
    check(list(json!({"x-kubernetes-list-type": "map"})), &[text]);
    let text = "x-kubernetes-list-map-keys: Invalid value: [\"z\"]: entries must all be names of item properties";
    check(list(json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["z"]})), &[text]);
    let text = "items.x-kubernetes-map-type: Invalid value: null: must be atomic as item of a list with x-kubernetes-list-type=set";
    check(list(json!({"x-kubernetes-list-type": "set"})), &[text]);
    let text = "type: Invalid value: \"string\": must be array if x-kubernetes-list-type is specified";
    check(json!({"type": "string", "x-kubernetes-list-type": "set"}), &[text]);
}

#[test]
fn defaults_are_valid_and_pruned() {
    check(json!({"type": "integer", "default": 1}), &[]);
    let text = "default: Invalid value: \"string\": spec.validation.openAPIV3Schema.properties[x].default in body must be of type integer: \"string\"";
    let errors =
        texts(create(&definition(json!({"type": "object", "properties": {"x": {"type": "integer", "default": "a"}}}))));
    assert_eq!(errors.len(), 1, "{errors:?} {text}");
    assert!(errors[0].contains("must be of type integer: \"string\""), "{errors:?}");
    let text = "default: Invalid value: {\"a\":1}: must not have unknown fields";
    check(json!({"type": "object", "default": {"a": 1}}), &[text]);
}

#[test]
fn names_versions_and_group_are_checked() {
    check_spec(|_| (), &[]);
    check_spec(
        |spec| spec["group"] = "example".into(),
        &[
            "metadata.name: Invalid value: \"widgets.example.com\": must be spec.names.plural+\".\"+spec.group",
            "spec.group: Invalid value: \"example\": should be a domain with at least one dot",
        ],
    );
    check_spec(|spec| spec["scope"] = "".into(), &["spec.scope: Required value"]);
    check_spec(
        |spec| spec["names"]["listKind"] = "Widget".into(),
        &["spec.names.listKind: Invalid value: \"Widget\": kind and listKind may not be the same"],
    );
    check_spec(
        |spec| spec["versions"][0]["schema"] = Value::Null,
        &["spec.versions[0].schema.openAPIV3Schema: Required value"],
    );
    check_spec(
        |spec| spec["preserveUnknownFields"] = true.into(),
        &[
            "spec.preserveUnknownFields: Invalid value: true: cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
        ],
    );
}

#[test]
fn what_versions_serve_is_checked() {
    check_spec(
        |spec| {
            spec["versions"][0]["additionalPrinterColumns"] = json!([{"name": "A", "type": "text", "jsonPath": "spec"}])
        },
        &[
            "spec.additionalPrinterColumns[0].type: Invalid value: \"text\": must be one of boolean,date,integer,number,string",
            "spec.additionalPrinterColumns[0].JSONPath: Invalid value: \"spec\": must be a simple json path starting with .",
        ],
    );
    check_spec(
        |spec| spec["versions"][0]["subresources"] = json!({"scale": {"specReplicasPath": ".a.b"}}),
        &[
            "spec.subresources.scale.specReplicasPath: Invalid value: \".a.b\": should be a json path under .spec",
            "spec.subresources.scale.statusReplicasPath: Required value",
        ],
    );
    check_spec(
        |spec| spec["versions"][0]["selectableFields"] = json!([{"jsonPath": ".spec.x"}]),
        &[
            "spec.selectableFields[0].jsonPath: Invalid value: \".spec.x\": is an invalid path: does not refer to a valid field",
        ],
    );
}

#[test]
fn a_version_without_a_name_is_reported_once() {
    let mut definition = definition(json!({"type": "object"}));
    definition["spec"]["versions"][0]["name"] = "".into();
    let fields: Vec<String> = create(&definition).into_iter().map(|error| error.field).collect();
    assert_eq!(fields.iter().filter(|field| field.starts_with("spec.version")).count(), 1, "{fields:?}");
}

#[test]
fn webhooks_are_complete() {
    let webhook = |client: Value| json!({"strategy": "Webhook", "webhook": {"clientConfig": client, "conversionReviewVersions": ["v1"]}});
    check_spec(|spec| spec["conversion"] = webhook(json!({"url": "https://a.b/c"})), &[]);
    let at = "spec.conversion.webhookClientConfig";
    let text = format!(
        "{at}.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: https://host[/path]"
    );
    check_spec(|spec| spec["conversion"] = webhook(json!({"url": "http://a.b/c"})), &[&text]);
    check_spec(|spec| spec["conversion"] = webhook(json!({"url": "HTTPS://a.b/c"})), &[]);
    let text = format!(
        "{at}.url: Required value: url must be a valid URL: parse \"https://a.b/%z\": invalid URL escape \"%z\"; desired format: https://host[/path]"
    );
    check_spec(|spec| spec["conversion"] = webhook(json!({"url": "https://a.b/%z"})), &[&text]);
    let path = format!("{at}.service.path: Invalid value: \"a//b\": ");
    let texts = ["must start with a '/'", "segment[0] may not be empty", "segment[1] may not be empty"];
    let texts = texts.map(|text| format!("{path}{text}"));
    let service = json!({"service": {"namespace": "n", "name": "s", "path": "a//b"}});
    check_spec(|spec| spec["conversion"] = webhook(service), &texts.each_ref().map(String::as_str));
    let text = format!("{at}: Required value: exactly one of url or service is required");
    check_spec(|spec| spec["conversion"] = webhook(json!({})), &[&text]);
}

#[test]
fn updates_keep_names_and_stored_versions() {
    let old = definition(json!({"type": "object"}));
    let mut new = old.clone();
    new["spec"]["versions"][0]["name"] = "v2".into();
    new["spec"]["names"]["plural"] = "gadgets".into();
    prepare_update(&mut new, &old);
    let errors = texts(update(&new, &old));
    assert_eq!(errors.len(), 2, "{errors:?}");
    assert_eq!(errors[0], "spec.names.plural: Invalid value: \"gadgets\": field is immutable");
    assert!(
        errors[1].starts_with("status.storedVersions[0]: Invalid value: \"v1\": missing from spec.versions;"),
        "{errors:?}"
    );
}

#[test]
fn updates_may_keep_old_faults() {
    let schema = |keys: Value| {
        json!({"type": "object", "properties": {"l": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": keys,
            "items": {"type": "object", "properties": {"k": {"type": "string"}}}}}})
    };
    let old = definition(schema(json!(["k"])));
    assert_eq!(create(&old).len(), 1, "the key needs a default or must be required");
    assert_eq!(texts(update(&old, &old)), [""; 0]);
}

#[test]
fn protected_groups_need_an_approval() {
    let mut definition = definition(json!({"type": "object"}));
    definition["metadata"]["name"] = "widgets.x.k8s.io".into();
    definition["spec"]["group"] = "x.k8s.io".into();
    let errors = texts(create(&definition));
    assert!(
        errors[0].starts_with("metadata.annotations[api-approved.kubernetes.io]: Required value: protected groups"),
        "{errors:?}"
    );
    definition["metadata"]["annotations"] =
        json!({"api-approved.kubernetes.io": "https://github.com/kubernetes/x/pull/1"});
    assert_eq!(texts(create(&definition)), [""; 0]);
}

#[test]
fn rules_compile_and_cost_little() {
    let rules = |schema: Value, rule: &str| {
        let mut schema = schema;
        schema["x-kubernetes-validations"] = json!([{"rule": rule}]);
        schema
    };
    let text = json!({"type": "string", "maxLength": 10});
    check(rules(text.clone(), "self.startsWith('a')"), &[]);
    let errors =
        texts(create(&definition(json!({"type": "object", "properties": {"x": rules(text.clone(), "self.a")}}))));
    assert!(
        errors[0].contains("x-kubernetes-validations[0].rule: Invalid value: {\"Rule\":\"self.a\"")
            && errors.len() == 1,
        "{errors:?}"
    );
    let errors = texts(create(&definition(json!({"type": "object", "properties": {"x": rules(text, "1")}}))));
    assert!(errors[0].ends_with("cel expression must evaluate to a bool"), "{errors:?}");
    let list = json!({"type": "array", "items": {"type": "string"}});
    let errors = texts(create(&definition(
        json!({"type": "object", "properties": {"x": rules(list, "self.all(a, self.all(b, a == b))")}}),
    )));
    assert!(
        errors[0].contains("Forbidden: estimated rule cost exceeds budget by factor of more than 100x"),
        "{errors:?}"
    );
    let inner = json!({"type": "array", "maxItems": 2, "items": rules(json!({"type": "integer"}), "self == oldSelf")});
    check(
        inner,
        &[
            "items.x-kubernetes-validations[0].rule: Invalid value: \"self == oldSelf\": oldSelf cannot be used on the uncorrelatable portion of the schema within spec.validation.openAPIV3Schema.properties[x]",
        ],
    );
}
