//! Lists whose elements have owners: order, ambiguous elements, omitted keys.

use serde_json::json;

use super::check;

#[test]
fn the_configuration_says_the_order_of_what_it_names() {
    let order = |live: &str, config: &str, want: &str| {
        let list =
            |names: &str| json!({"list": names.split(' ').map(|name| json!({"name": name})).collect::<Vec<_>>()});
        let mut state = super::State::default();
        state.step("update user", &list(live)).expect("updated");
        state.step("apply one", &list(config)).expect("applied");
        assert_eq!(state.object.expect("an object").to_string(), list(want).to_string(), "{live} + {config}");
    };
    order("a b c", "a b c", "a b c");
    order("a b c", "c b a", "c b a");
    order("a b c d", "c a", "b c d a");
    order("a b c", "b x", "a b c x");
    order("a b c", "x b", "a x b c");
    order("a b c", "x y", "a b c x y");
    order("1 2 3 4 5", "5 1 6", "2 3 4 5 1 6");
}

#[test]
fn elements_that_look_alike_are_one_thing() {
    let set = |items: &[u8]| json!({"set": items});
    let user = r#"a Update v1 {"f:set":{".":{},"v:3":{},"v:4":{}}}"#;
    check(
        &[("update a", set(&[1, 3, 4]), ""), ("update b", set(&[1, 1, 3, 4]), "")],
        set(&[1, 1, 3, 4]),
        &[user, r#"b Update v1 {"f:set":{"v:1":{}}}"#],
    );
    check(
        &[("update a", set(&[1, 1, 3, 4]), ""), ("apply one", set(&[5]), "")],
        set(&[1, 1, 3, 4, 5]),
        &[r#"one Apply v1 {"f:set":{"v:5":{}}}"#, r#"a Update v1 {"f:set":{".":{},"v:1":{},"v:3":{},"v:4":{}}}"#],
    );
    // The manager that replaces them owns the replacement.
    check(
        &[("update a", set(&[1, 1, 3, 4]), ""), ("force one", set(&[1]), "")],
        set(&[1, 3, 4]),
        &[r#"one Apply v1 {"f:set":{"v:1":{}}}"#, r#"a Update v1 {"f:set":{".":{},"v:3":{},"v:4":{}}}"#],
    );
    let list =
        |second: serde_json::Value| json!({"list": [{"name": "a", "value": 1}, second, {"name": "b", "value": 3}]});
    check(
        &[
            ("update a", list(json!({"name": "a", "value": 2})), ""),
            ("update b", list(json!({"name": "a", "value": 3})), ""),
        ],
        list(json!({"name": "a", "value": 3})),
        &[
            r#"a Update v1 {"f:list":{".":{},"k:{\"name\":\"b\"}":{".":{},"f:name":{},"f:value":{}}}}"#,
            r#"b Update v1 {"f:list":{"k:{\"name\":\"a\"}":{}}}"#,
        ],
    );
}

#[test]
fn an_omitted_key_is_its_default() {
    check(
        &[("apply one", json!({"ports": [{"port": 80}, {"port": 80, "protocol": "UDP"}]}), "")],
        json!({"ports": [{"port": 80}, {"port": 80, "protocol": "UDP"}]}),
        &[
            r#"one Apply v1 {"f:ports":{"k:{\"port\":80,\"protocol\":\"TCP\"}":{".":{},"f:port":{}},"k:{\"port\":80,\"protocol\":\"UDP\"}":{".":{},"f:port":{},"f:protocol":{}}}}"#,
        ],
    );
    let conflict = r#"Apply failed with 1 conflict: conflict with "one": .ports[port=80,protocol="TCP"].name"#;
    check(
        &[
            ("apply one", json!({"ports": [{"port": 80, "protocol": "TCP", "name": "foo"}]}), ""),
            ("apply two", json!({"ports": [{"port": 80, "name": "bar"}]}), conflict),
        ],
        json!({"ports": [{"port": 80, "protocol": "TCP", "name": "foo"}]}),
        &[
            r#"one Apply v1 {"f:ports":{"k:{\"port\":80,\"protocol\":\"TCP\"}":{".":{},"f:name":{},"f:port":{},"f:protocol":{}}}}"#,
        ],
    );
    check(
        &[("apply one", json!({"ports": [{"protocol": "TCP", "name": "A"}]}), "")],
        json!({"ports": [{"protocol": "TCP", "name": "A"}]}),
        &[r#"one Apply v1 {"f:ports":{"k:{\"protocol\":\"TCP\"}":{".":{},"f:name":{},"f:protocol":{}}}}"#],
    );
}

#[test]
fn thousands_of_elements_take_no_longer_than_their_number() {
    let many = |first: usize| {
        let items: Vec<_> =
            (first..first + 60_000).map(|n| json!({"name": format!("n{}", n * 7919 % 100_003)})).collect();
        json!({"list": items})
    };
    let mut state = super::State::default();
    state.step("apply one", &many(0)).expect("applied");
    state.step("apply two", &many(20_000)).expect("applied");
    state.step("apply one", &many(40_000)).expect("applied");
    let found = state.object.expect("an object");
    // Twenty thousand at each end belong to one of them, the others to both or to the second.
    assert_eq!(found["list"].as_array().map(Vec::len), Some(80_000));
}
