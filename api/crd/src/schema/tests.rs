//! Tests of pruning, defaulting, validation and ratcheting.

use serde_json::{Value, json};

use super::*;

/// A schema of an object with one property `x`.
fn with(x: Value) -> Schema {
    Schema::compile(&json!({"type": "object", "properties": {"x": x}})).expect("a schema")
}

#[track_caller]
fn check(x: Value, value: Value, want: &[&str]) {
    let errors: Vec<String> = with(x).validate(&json!({"x": value})).iter().map(ToString::to_string).collect();
    assert_eq!(errors, want);
}

#[test]
fn types_are_checked() {
    let text = "x: Invalid value: \"integer\": x in body must be of type string: \"integer\"";
    check(json!({"type": "string"}), json!(5), &[text]);
    check(json!({"type": "integer"}), json!(5.0), &[]);
    check(json!({"type": "number"}), json!(5), &[]);
    let text = "x: Invalid value: \"number\": x in body must be of type integer: \"number\"";
    let range = "<nil>: Invalid value: \"\": Checked value must be of type integer (default format) in x";
    check(json!({"type": "integer"}), json!(5.5), &[text, range]);
    let text = "x: Invalid value: \"null\": x in body must be of type object: \"null\"";
    check(json!({"type": "object"}), json!(null), &[text]);
    check(json!({"type": "object", "nullable": true}), json!(null), &[]);
    check(json!({"x-kubernetes-int-or-string": true}), json!("25%"), &[]);
    let text = "x: Invalid value: \"boolean\": x in body must be of type integer,string: \"boolean\"";
    check(json!({"x-kubernetes-int-or-string": true}), json!(true), &[text]);
}

#[test]
fn texts_have_length_pattern_and_format() {
    let rules = json!({"type": "string", "maxLength": 3, "minLength": 2, "pattern": "^a"});
    check(rules.clone(), json!("abé"), &[]);
    check(rules.clone(), json!("abcd"), &["x: Too long: may not be more than 3 bytes"]);
    check(rules.clone(), json!("a"), &["x: Invalid value: \"a\": x in body should be at least 2 chars long"]);
    check(rules, json!("bc"), &["x: Invalid value: \"bc\": x in body should match '^a'"]);
    let text = "x: Invalid value: \"no\": x in body must be of type date-time: \"no\"";
    check(json!({"type": "string", "format": "date-time"}), json!("no"), &[text]);
    check(json!({"type": "string", "format": "unheard-of"}), json!("no"), &[]);
}

#[test]
fn numbers_have_limits() {
    let rules = json!({"type": "integer", "minimum": 1, "maximum": 10, "exclusiveMaximum": true, "multipleOf": 2});
    check(rules.clone(), json!(4), &[]);
    check(rules.clone(), json!(3), &["x: Invalid value: 3: x in body should be a multiple of 2"]);
    check(rules.clone(), json!(0), &["x: Invalid value: 0: x in body should be greater than or equal to 1"]);
    check(rules, json!(10), &["x: Invalid value: 10: x in body should be less than 10"]);
    let text = "<nil>: Invalid value: \"\": Checked value must be of type integer with format int32 in x";
    check(json!({"type": "integer", "format": "int32"}), json!(1u64 << 40), &[text]);
}

#[test]
fn lists_and_maps_have_sizes_and_items() {
    let list = json!({"type": "array", "maxItems": 1, "items": {"type": "string"}});
    check(list.clone(), json!(["a", "b"]), &["x: Too many: 2: must have at most 1 item"]);
    check(list, json!([1]), &["x[0]: Invalid value: \"integer\": x[0] in body must be of type string: \"integer\""]);
    let map = json!({"type": "object", "minProperties": 1, "additionalProperties": {"type": "string"}});
    check(map.clone(), json!({}), &["x: Invalid value: 0: x in body should have at least 1 properties"]);
    check(map, json!({"a": 1}), &["x.a: Invalid value: \"integer\": x.a in body must be of type string: \"integer\""]);
    check(json!({"type": "object", "required": ["a"]}), json!({}), &["x.a: Required value"]);
    let values = json!({"type": "string", "enum": ["a", "b"]});
    check(values, json!("c"), &["x: Unsupported value: \"c\": supported values: \"a\", \"b\""]);
    let numbers = json!({"type": "number", "enum": [1, 2.5]});
    check(numbers.clone(), json!(1.5), &[]);
    check(numbers, json!(2), &["x: Unsupported value: 2: supported values: \"1\", \"2.5\""]);
}

#[test]
fn each_keyword_tells_good_values_from_bad_ones() {
    let outside = json!([{"maximum": 1}, {"minimum": 9}]);
    let inside = json!([{"minimum": 1}, {"maximum": 9}]);
    for (schema, good, bad) in [
        (json!({"type": "integer", "minimum": 1, "exclusiveMinimum": true}), json!(2), json!(1)),
        (json!({"type": "array", "minItems": 1, "items": {"type": "integer"}}), json!([1]), json!([])),
        (json!({"type": "object", "maxProperties": 1}), json!({"a": 1}), json!({"a": 1, "b": 2})),
        (json!({"type": "integer", "anyOf": outside}), json!(10), json!(5)),
        (json!({"type": "integer", "allOf": inside}), json!(5), json!(10)),
    ] {
        let is_valid = |x: Value| with(schema.clone()).validate(&json!({"x": x})).is_empty();
        assert_eq!((is_valid(good), is_valid(bad)), (true, false), "{schema}");
    }
}

#[test]
fn alternatives_name_the_nearest() {
    let one = json!({"type": "object", "properties": {"a": {"type": "string"}, "b": {"type": "string"}},
        "oneOf": [{"required": ["a"]}, {"required": ["b"]}]});
    check(one.clone(), json!({"a": "1"}), &[]);
    let text =
        "<nil>: Invalid value: \"\": \"x\" must validate one and only one schema (oneOf). Found 2 valid alternatives";
    check(one.clone(), json!({"a": "1", "b": "1"}), &[text]);
    let text = "<nil>: Invalid value: \"\": \"x\" must validate one and only one schema (oneOf). Found none valid";
    check(one, json!({}), &[text, "x.a: Required value"]);
    let not = json!({"type": "string", "not": {"enum": ["a"]}});
    check(not, json!("a"), &["<nil>: Invalid value: \"\": \"x\" must not validate the schema (not)"]);
}

#[track_caller]
fn prune(schema: Value, mut object: Value, want: Value, unknown: &[&str]) {
    assert_eq!(Schema::compile(&schema).expect("a schema").prune(&mut object), unknown);
    assert_eq!(object, want);
}

#[test]
fn unknown_fields_go_and_are_named() {
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": {"a": {"type": "string"},
            "list": {"type": "array", "items": {"type": "object", "properties": {"k": {"type": "string"}}}}}},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"inner": {"type": "object"}}},
        "map": {"type": "object", "additionalProperties": {"type": "object", "properties": {"v": {"type": "string"}}}}}});
    prune(
        schema,
        json!({"kind": "A", "apiVersion": "b.c/v1", "metadata": {"name": "n"}, "other": 1,
            "spec": {"a": "1", "b": 2, "list": [{"k": "1", "l": 1}]},
            "free": {"x": {"y": 1}, "inner": {"gone": 1}}, "map": {"one": {"v": "1", "w": 1}}}),
        json!({"kind": "A", "apiVersion": "b.c/v1", "metadata": {"name": "n"},
            "spec": {"a": "1", "list": [{"k": "1"}]}, "free": {"x": {"y": 1}, "inner": {}}, "map": {"one": {"v": "1"}}}),
        &["free.inner.gone", "map.one.w", "other", "spec.b", "spec.list[0].l"],
    );
}

#[test]
fn embedded_objects_keep_their_metadata() {
    let schema = json!({"type": "object", "properties": {"template": {"type": "object", "x-kubernetes-embedded-resource": true,
        "properties": {"spec": {"type": "object"}}}}});
    let object =
        |metadata: Value| json!({"template": {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {}}});
    prune(
        schema.clone(),
        object(json!({"name": "n", "odd": 1})),
        object(json!({"name": "n"})),
        &["template.metadata.odd"],
    );
    let schema = Schema::compile(&schema).unwrap();
    assert_eq!(schema.validate_embedded(&object(json!(null))), []);
    let errors = schema.validate_embedded(&object(json!({"labels": 1})));
    assert!(
        errors[0].to_string().starts_with("template.metadata: Invalid value: {\"labels\":1}: json: cannot unmarshal"),
        "{errors:?}"
    );
    let errors = schema.validate_embedded(&json!({"template": {"metadata": {"name": "a/b"}}}));
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let name = "template.metadata.name: Invalid value: \"a/b\": may not contain '/'";
    assert_eq!(errors, ["template.apiVersion: Required value", "template.kind: Required value", name]);
}

#[test]
fn defaults_fill_gaps_and_nulls() {
    let schema = Schema::compile(&json!({"type": "object", "properties": {
        "a": {"type": "object", "default": {}, "properties": {"b": {"type": "integer", "default": 1}}},
        "n": {"type": "string", "nullable": true, "default": "x"}, "s": {"type": "string"}, "d": {"type": "string", "default": "d"},
        "list": {"type": "array", "items": {"type": "string", "default": "i"}}}}))
    .unwrap();
    let mut object = json!({"n": null, "s": null, "d": null, "list": [null, "k"]});
    schema.prune(&mut object);
    schema.fill_defaults(&mut object).unwrap();
    assert_eq!(object, json!({"a": {"b": 1}, "n": null, "d": "d", "list": ["i", "k"]}));
}

#[test]
fn defaults_cannot_grow_without_bound() {
    let big: Vec<Value> = (0..1000).map(Value::from).collect();
    let schema = json!({"type": "object", "properties": {"l": {"type": "array", "items": {"type": "object", "properties": {
        "d": {"type": "array", "items": {"type": "integer"}, "default": big}}}}}});
    let schema = Schema::compile(&schema).unwrap();
    let mut object = json!({"l": vec![json!({}); 1000]});
    assert_eq!((schema.fill_defaults(&mut object), schema.is_filled(&object)), (Err(TooManyDefaults), false));
    let mut object = json!({"l": [{}]});
    assert_eq!((schema.fill_defaults(&mut object), schema.is_filled(&object)), (Ok(()), true));
}

#[test]
fn a_status_of_others_may_be_missing_whatever_its_default_is() {
    let schema = Schema::compile(&json!({"type": "object", "properties": {
        "status": {"type": "object", "default": {"phase": "Pending"}, "properties": {
            "phase": {"type": "string"}, "ready": {"type": "boolean", "default": false}}},
        "spec": {"type": "object", "properties": {"status": {"type": "string", "default": "x"}}}}}))
    .unwrap();
    for (object, is_filled) in [
        (json!({}), true),
        (json!({"status": {"phase": "Ready"}}), false),
        (json!({"status": {"ready": true}}), true),
        (json!({"spec": {}}), false),
    ] {
        assert_eq!(schema.is_filled_but_status(&object), is_filled, "{object}");
        assert_eq!(schema.is_filled(&object), is_filled && object.get("status").is_some(), "{object}");
    }
}

#[test]
fn lists_have_no_duplicates() {
    let schema = Schema::compile(&json!({"type": "object", "properties": {
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
        "map": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object"}}}}))
    .unwrap();
    let errors = schema.validate_lists(&json!({"set": ["a", "b", "a", "a"], "map": [{"k": 1}, {"k": 1, "v": 2}]}));
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    assert_eq!(errors, ["set[2]: Duplicate value: \"a\"", "map[1]: Duplicate value: {\"k\":1}"]);
}

#[test]
fn unchanged_parts_of_an_update_may_stay_wrong() {
    let schema = Schema::compile(&json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "a": {"type": "string", "maxLength": 1}, "b": {"type": "string", "maxLength": 1},
        "plain": {"type": "array", "items": {"type": "string", "maxLength": 1}},
        "keyed": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "string", "maxLength": 1}}}}}}}}))
    .unwrap();
    let old = json!({"spec": {"a": "old", "b": "b", "plain": ["old"], "keyed": [{"k": "1", "v": "old"}, {"k": "2", "v": "x"}]}});
    let new = json!({"spec": {"a": "old", "b": "new", "plain": ["old", "x"], "keyed": [{"k": "2", "v": "new"}, {"k": "1", "v": "old"}]}});
    let fields: Vec<String> = schema.validate_update(&new, &old).into_iter().map(|error| error.field).collect();
    assert_eq!(fields, ["spec.b", "spec.keyed[0].v", "spec.plain[0]"]);
    assert!(schema.validate_update(&old, &old).is_empty());
}

#[test]
fn no_schema_is_too_deep() {
    let deep = (0..200).fold(json!({"type": "string"}), |inner, _| json!({"type": "array", "items": inner}));
    assert_eq!(Schema::compile(&deep).unwrap_err(), CompileError::TooDeep);
    let node = json!({"type": "object", "$ref": "x"});
    assert_eq!(Schema::compile(&node).unwrap_err().to_string(), "OpenAPIV3Schema '$ref' is not supported");
}

/// The errors that the rules on `x` report when it is updated from `old`.
#[track_caller]
fn check_rule(schema: Value, x: Value, old: Option<Value>, want: &[&str]) {
    let (object, old) = (json!({"x": x}), old.map(|old| json!({"x": old})));
    let errors = with(schema).validate_rules(&object, old.as_ref());
    assert_eq!(errors.iter().map(ToString::to_string).collect::<Vec<_>>(), want);
}

#[test]
fn rules_are_asked() {
    let number = |rule: Value| json!({"type": "integer", "x-kubernetes-validations": [rule]});
    check_rule(number(json!({"rule": "self > 1"})), json!(2), None, &[]);
    check_rule(number(json!({"rule": "self > 1"})), json!(1), None, &["x: Invalid value: 1: failed rule: self > 1"]);
    let message = json!({"rule": "self > 1", "message": "too few", "messageExpression": "'is ' + string(self)"});
    check_rule(number(message), json!(1), None, &["x: Invalid value: 1: is 1"]);
    let reason = json!({"rule": "self > 1", "message": "no", "reason": "FieldValueForbidden"});
    check_rule(number(reason), json!(1), None, &["x: Forbidden: no"]);
    let object = json!({"type": "object", "properties": {"a": {"type": "string"}},
        "x-kubernetes-validations": [{"rule": "self.a == 'b'", "message": "no", "fieldPath": ".a"}]});
    check_rule(object, json!({"a": "c"}), None, &["x.a: Invalid value: no"]);
    let text = "x: Invalid value: \"integer\": division by zero evaluating rule: 1 / self > 0";
    check_rule(number(json!({"rule": "1 / self > 0"})), json!(0), None, &[text]);
}

#[test]
fn rules_about_changes_need_an_old_value() {
    let rule = |more: Value| {
        let mut rule = json!({"rule": "self == oldSelf", "message": "fixed"});
        rule.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap());
        json!({"type": "integer", "x-kubernetes-validations": [rule]})
    };
    check_rule(rule(json!({})), json!(1), None, &[]);
    check_rule(rule(json!({})), json!(1), Some(json!(1)), &[]);
    check_rule(rule(json!({})), json!(1), Some(json!(2)), &["x: Invalid value: 1: fixed"]);
    let new = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "oldSelf.hasValue() || self == 0", "message": "begins at 0",
        "optionalOldSelf": true}]});
    check_rule(new.clone(), json!(1), None, &["x: Invalid value: 1: begins at 0"]);
    check_rule(new, json!(1), Some(json!(0)), &[]);
}

#[test]
fn what_an_update_leaves_as_it_was_breaks_no_rule() {
    let rule = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 1"}]});
    check_rule(rule.clone(), json!(1), Some(json!(1)), &[]);
    check_rule(rule.clone(), json!(0), Some(json!(1)), &["x: Invalid value: 0: failed rule: self > 1"]);
    let list = json!({"type": "array", "items": rule});
    check_rule(list.clone(), json!([1]), Some(json!([1])), &[]);
    check_rule(list, json!([1, 2]), Some(json!([1])), &["x[0]: Invalid value: 1: failed rule: self > 1"]);
}
