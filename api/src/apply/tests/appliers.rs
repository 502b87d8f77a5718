//! Several appliers and updaters of one object.

use serde_json::json;

use super::check;

#[test]
fn what_an_applier_no_longer_names_goes() {
    check(
        &[
            ("apply one", json!({"list": [{"name": "a"}, {"name": "b"}]}), ""),
            ("apply two", json!({"list": [{"name": "c"}]}), ""),
            ("apply one", json!({"list": [{"name": "a"}]}), ""),
        ],
        json!({"list": [{"name": "a"}, {"name": "c"}]}),
        &[
            r#"two Apply v1 {"f:list":{"k:{\"name\":\"c\"}":{".":{},"f:name":{}}}}"#,
            r#"one Apply v1 {"f:list":{"k:{\"name\":\"a\"}":{".":{},"f:name":{}}}}"#,
        ],
    );
    check(
        &[("apply one", json!({"struct": {"name": "a", "value": 1}}), ""), ("apply one", json!({}), "")],
        json!(null),
        &[],
    );
    check(
        &[
            ("apply one", json!({"map": {"a": "x", "b": "y"}, "text": "t"}), ""),
            ("apply one", json!({"map": {"b": "y"}, "text": "t"}), ""),
        ],
        json!({"map": {"b": "y"}, "text": "t"}),
        &[r#"one Apply v1 {"f:map":{"f:b":{}},"f:text":{}}"#],
    );
}

#[test]
fn what_others_own_stays() {
    check(
        &[
            ("apply one", json!({"list": [{"name": "a"}, {"name": "b"}, {"name": "c"}]}), ""),
            ("apply two", json!({"list": [{"name": "c"}, {"name": "d"}]}), ""),
            ("apply one", json!({"list": [{"name": "a"}]}), ""),
        ],
        json!({"list": [{"name": "a"}, {"name": "c"}, {"name": "d"}]}),
        &[
            r#"two Apply v1 {"f:list":{"k:{\"name\":\"c\"}":{".":{},"f:name":{}},"k:{\"name\":\"d\"}":{".":{},"f:name":{}}}}"#,
            r#"one Apply v1 {"f:list":{"k:{\"name\":\"a\"}":{".":{},"f:name":{}}}}"#,
        ],
    );
    // An updater set the field: the applier shares it, then releases it.
    check(
        &[
            ("update user", json!({"struct": {"name": "a", "value": 1}}), ""),
            ("apply one", json!({"struct": {"name": "a", "value": 1}}), ""),
            ("apply one", json!({"struct": {"name": "a"}}), ""),
        ],
        json!({"struct": {"name": "a", "value": 1}}),
        &[
            r#"one Apply v1 {"f:struct":{"f:name":{}}}"#,
            r#"user Update v1 {"f:struct":{".":{},"f:name":{},"f:value":{}}}"#,
        ],
    );
    // Only the applier owned the element; the field that an updater added keeps it.
    check(
        &[
            ("apply one", json!({"list": [{"name": "a"}, {"name": "b"}]}), ""),
            ("update user", json!({"list": [{"name": "a"}, {"name": "b", "value": 2}]}), ""),
            ("apply one", json!({"list": [{"name": "a"}]}), ""),
        ],
        json!({"list": [{"name": "a"}]}),
        &[r#"one Apply v1 {"f:list":{"k:{\"name\":\"a\"}":{".":{},"f:name":{}}}}"#],
    );
}

#[test]
fn appliers_share_what_they_agree_on_and_conflict_otherwise() {
    let item = |value: u8| json!({"list": [{"name": "a", "value": value}]});
    let fields = r#"{"f:list":{"k:{\"name\":\"a\"}":{".":{},"f:name":{},"f:value":{}}}}"#;
    let [one, two] = ["one", "two"].map(|name| format!("{name} Apply v1 {fields}"));
    check(&[("apply one", item(0), ""), ("apply two", item(0), "")], item(0), &[&two, &one]);
    let conflict = r#"Apply failed with 1 conflict: conflict with "one": .list[name="a"].value"#;
    check(&[("apply one", item(0), ""), ("apply two", item(1), conflict)], item(0), &[&one]);
    let less = r#"one Apply v1 {"f:list":{"k:{\"name\":\"a\"}":{".":{},"f:name":{}}}}"#;
    check(
        &[("apply one", item(0), ""), ("apply two", item(1), conflict), ("force two", item(1), "")],
        item(1),
        &[less, &two],
    );
}

#[test]
fn conflicts_are_reported_by_manager_and_field() {
    let text = "Apply failed with 3 conflicts: conflicts with \"one\":\n- .text\n- .map.a\nconflicts with \"user\" using v1:\n- .number";
    check(
        &[
            ("apply one", json!({"text": "a", "map": {"a": "1"}}), ""),
            ("update user", json!({"text": "a", "map": {"a": "1"}, "number": 1}), ""),
            ("apply two", json!({"text": "b", "map": {"a": "2"}, "number": 2}), text),
        ],
        json!({"text": "a", "map": {"a": "1"}, "number": 1}),
        &[r#"one Apply v1 {"f:map":{"f:a":{}},"f:text":{}}"#, r#"user Update v1 {"f:number":{}}"#],
    );
}

#[test]
fn whoever_updates_takes_without_asking() {
    check(
        &[
            ("apply one", json!({"struct": {"name": "a", "value": 1}}), ""),
            ("update user", json!({"struct": {"name": "a", "value": 2}}), ""),
            (
                "apply one",
                json!({"struct": {"name": "a", "value": 1}}),
                r#"Apply failed with 1 conflict: conflict with "user" using v1: .struct.value"#,
            ),
            ("apply one", json!({"struct": {"name": "a"}}), ""),
        ],
        json!({"struct": {"name": "a", "value": 2}}),
        &[r#"one Apply v1 {"f:struct":{"f:name":{}}}"#, r#"user Update v1 {"f:struct":{"f:value":{}}}"#],
    );
}

#[test]
fn what_is_one_thing_has_one_owner() {
    check(
        &[
            ("apply one", json!({"atomic": ["a", "b"], "whole": {"a": "1"}}), ""),
            ("update user", json!({"atomic": ["a", "b", "c"], "whole": {"a": "1"}}), ""),
            ("apply one", json!({"whole": {"b": "1"}}), ""),
        ],
        json!({"atomic": ["a", "b", "c"], "whole": {"b": "1"}}),
        &[r#"one Apply v1 {"f:whole":{}}"#, r#"user Update v1 {"f:atomic":{}}"#],
    );
}

#[test]
fn without_a_schema_maps_are_granular_and_lists_atomic() {
    check(
        &[
            ("apply one", json!({"free": {"a": {"b": 1}, "list": [1, 2]}}), ""),
            ("apply two", json!({"free": {"a": {"c": 1}}}), ""),
            ("update user", json!({"free": {"a": {"b": 1, "c": 1}, "list": [1]}}), ""),
            ("apply one", json!({"free": {}}), ""),
        ],
        json!({"free": {"a": {"c": 1}, "list": [1]}}),
        &[
            r#"two Apply v1 {"f:free":{"f:a":{".":{},"f:c":{}}}}"#,
            r#"one Apply v1 {"f:free":{}}"#,
            r#"user Update v1 {"f:free":{"f:list":{}}}"#,
        ],
    );
    // A map that becomes a string, and back.
    check(
        &[
            ("update a", json!({"free": {"x": {"y": 1}}}), ""),
            ("update b", json!({"free": {"x": "text"}}), ""),
            ("update c", json!({"free": {"x": {"z": 1}}}), ""),
        ],
        json!({"free": {"x": {"z": 1}}}),
        &[r#"a Update v1 {"f:free":{}}"#, r#"c Update v1 {"f:free":{"f:x":{".":{},"f:z":{}}}}"#],
    );
}

#[test]
fn configurations_that_do_not_fit_are_refused() {
    let cases = [
        (json!({"struct": {"nope": 1}}), ".struct.nope: field not declared in schema"),
        (json!({"number": "1"}), ".number: expected numeric (int or float), got string"),
        (json!({"struct": [1]}), ".struct: expected map, got &{[1]}"),
        (json!({"list": {"a": 1}}), ".list: expected list, got &{map[a:1]}"),
        (
            json!({"list": [{"value": 1}]}),
            ".list: element 0: associative list with keys has an element that omits all key fields [\"name\"] (and doesn't have default values for any key fields)",
        ),
        (json!({"list": [{"name": "a"}, {"name": "a"}]}), r#".list: duplicate entries for key [name="a"]"#),
        (json!({"set": [1, 1]}), ".set: duplicate entries for key [=1]"),
        (json!({"atomic": ["a", 1]}), ".atomic[1]: expected string, got &value.valueUnstructured{Value:1}"),
    ];
    for (config, want) in cases {
        let error = super::State::default().step("apply one", &config).expect_err("refused");
        assert_eq!(error, format!("failed to create typed patch object (/; /v1, Kind=): {want}"));
    }
}
