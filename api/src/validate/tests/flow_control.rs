//! FlowSchemas and priority levels: required fields, and the fixed specs of the mandatory ones.

use serde_json::{Value, json};

use super::check;
use crate::flow_control::{self, CATCH_ALL};

const GROUP: &str = "flowcontrol.apiserver.k8s.io";

fn spec(object: &Value, change: Value) -> Value {
    let mut spec = object["spec"].clone();
    spec.as_object_mut().expect("an object").extend(change.as_object().cloned().expect("an object"));
    json!({ "metadata": object["metadata"], "spec": spec })
}

#[test]
fn what_every_cluster_has_is_valid_and_the_mandatory_is_fixed() {
    for (kind, all) in [("FlowSchema", flow_control::schemas()), ("PriorityLevelConfiguration", flow_control::levels())]
    {
        for object in all {
            check(GROUP, kind, spec(&object, json!({})), &[]);
        }
    }
    let schemas = flow_control::schemas();
    let catch_all = schemas.iter().find(|one| one["metadata"]["name"] == CATCH_ALL).expect("there");
    check(GROUP, "FlowSchema", spec(catch_all, json!({"matchingPrecedence": 9})), &["must equal the fixed value"]);
    let exempt = &flow_control::levels()[0];
    let more = json!({"exempt": {"nominalConcurrencyShares": 7, "lendablePercent": 50}});
    check(GROUP, "PriorityLevelConfiguration", spec(exempt, more), &[]);
}

#[test]
fn schemas_say_whose_and_which() {
    let schema = |rule: Value, want: &[&str]| {
        let spec = json!({"matchingPrecedence": 7, "priorityLevelConfiguration": {"name": "x"}, "rules": [rule]});
        check(GROUP, "FlowSchema", json!({"spec": spec}), want);
    };
    let who = json!([{"kind": "User", "user": {"name": "ann"}}]);
    let every = json!([{"verbs": ["*"], "nonResourceURLs": ["*"]}]);
    schema(json!({"subjects": who, "nonResourceRules": every}), &[]);
    schema(json!({"nonResourceRules": every}), &["spec.rules[0].subjects: Required value"]);
    schema(json!({"subjects": who}), &["at least one of resourceRules and nonResourceRules"]);
    schema(
        json!({"subjects": [{"kind": "User", "group": {"name": "dev"}}], "nonResourceRules": every}),
        &[
            "spec.rules[0].subjects[0].user: Required value: user is required when subject kind is 'User'",
            "spec.rules[0].subjects[0].group: Forbidden: group is forbidden when subject kind is not 'Group'",
        ],
    );
    schema(
        json!({"subjects": who, "nonResourceRules": [{"verbs": ["get", "*"], "nonResourceURLs": ["a", "/b*"]}]}),
        &["must not specify other verbs", "must start with slash", "wildcard can only do suffix matching"],
    );
    schema(
        json!({"subjects": who, "resourceRules": [{"verbs": ["fetch"], "apiGroups": [""], "resources": ["pods"]}]}),
        &["spec.rules[0].resourceRules[0].verbs: Unsupported value", "must supply at least one namespace"],
    );
}

#[test]
fn levels_have_shares_and_queues() {
    let level = |limited: Value, want: &[&str]| {
        let spec = json!({"type": "Limited", "limited": limited});
        check(GROUP, "PriorityLevelConfiguration", json!({"spec": spec}), want);
    };
    let queue = |queues: i32, hand: i32| {
        let queuing = json!({"queues": queues, "handSize": hand, "queueLengthLimit": 5});
        json!({"nominalConcurrencyShares": 1, "limitResponse": {"type": "Queue", "queuing": queuing}})
    };
    level(queue(64, 6), &[]);
    level(queue(4, 6), &["should not be greater than queues (4)"]);
    level(queue(1024, 8), &["required entropy bits of deckSize 1024 and handSize 8 should not be greater than 60"]);
    level(
        json!({"nominalConcurrencyShares": -1, "lendablePercent": 101, "limitResponse": {"type": "Queue"}}),
        &["must be a non-negative integer", "must be between 0 and 100, inclusive", "queuing: Required value"],
    );
}
