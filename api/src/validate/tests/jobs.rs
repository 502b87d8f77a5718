//! Jobs: indexes, policies and status updates.

use serde_json::{Value, json};

use super::{check, compare, kind, update_status, with};

fn indexed(more: Value) -> Value {
    let mut spec = json!({"completionMode": "Indexed", "completions": 5, "parallelism": 5});
    spec.as_object_mut().expect("object").extend(more.as_object().cloned().expect("object"));
    json!({"spec": spec})
}

#[test]
fn indexes_have_bounds() {
    let job = |change: Value, want: &[&str]| check("batch", "Job", change, want);
    job(indexed(json!({"backoffLimitPerIndex": 1, "maxFailedIndexes": 5})), &[]);
    job(indexed(json!({"completions": null})), &["spec.completions: Required value: when completion mode is Indexed"]);
    job(
        indexed(json!({"maxFailedIndexes": 1})),
        &["spec.backoffLimitPerIndex: Required value: when maxFailedIndexes is specified"],
    );
    job(
        indexed(json!({"backoffLimitPerIndex": 1, "maxFailedIndexes": 6})),
        &["spec.maxFailedIndexes: Invalid value: 6: must be less than or equal to completions"],
    );
    job(json!({"spec": {"backoffLimitPerIndex": 1}}), &["requires indexed completion mode"]);
    job(
        indexed(json!({"completions": 200_000, "parallelism": 20_000, "backoffLimitPerIndex": 1})),
        &[
            "spec.parallelism: Invalid value: 20000: must be less than or equal to 10000 when completions are above 100000",
            "spec.maxFailedIndexes: Required value",
        ],
    );
    job(indexed(json!({"completions": 200_000, "parallelism": 20_000})), &[]);
    let mut long = indexed(json!({"completions": 11}));
    long["metadata"] = json!({"name": "n".repeat(61)});
    job(long, &["will not able to create pod with invalid DNS label"]);
}

#[test]
fn a_manager_is_named_by_its_domain() {
    let managed = |by: &str| json!({"spec": {"managedBy": by}});
    check("batch", "Job", managed("acme.io/jobs"), &[]);
    check(
        "batch",
        "Job",
        managed("jobs"),
        &["spec.managedBy: Invalid value: \"jobs\": must be a domain-prefixed path"],
    );
    check("batch", "Job", managed(&format!("acme.io/{}", "x".repeat(60))), &["spec.managedBy: Too long"]);
    check("batch", "Job", managed("acme.io/a b"), &["spec.managedBy: Invalid value: \"a b\": Invalid path"]);
}

#[test]
fn rules_about_failed_pods() {
    let rules = |rules: Value, want: &[&str]| {
        let spec = json!({"podReplacementPolicy": "Failed", "podFailurePolicy": {"rules": rules}});
        check("batch", "Job", json!({"spec": spec}), want);
    };
    let codes = |operator: &str, values: &[i32]| json!([{"action": "FailJob", "onExitCodes": {"operator": operator, "values": values}}]);
    rules(codes("In", &[1, 2]), &[]);
    rules(
        codes("In", &[0]),
        &["spec.podFailurePolicy.rules[0].onExitCodes.values[0]: Invalid value: 0: must not be 0 for the In operator"],
    );
    rules(
        codes("NotIn", &[2, 1, 1]),
        &["values[2]: Duplicate value: 1", "values: Invalid value: [2,1,1]: must be ordered"],
    );
    rules(codes("NotIn", &[]), &["at least one value is required"]);
    rules(codes("", &[1]), &["onExitCodes.operator: Required value: valid values: [\"In\" \"NotIn\"]"]);
    rules(
        json!([{"action": "FailIndex", "onPodConditions": [{"type": "A", "status": "True"}]}]),
        &["requires the backoffLimitPerIndex to be set"],
    );
    rules(
        json!([{"action": "Ignore"}]),
        &["rules[0]: Invalid value: specifying one of OnExitCodes and OnPodConditions is required"],
    );
    rules(
        json!([{"action": "Retry", "onPodConditions": [{"type": "A", "status": "Maybe"}]}]),
        &[
            "Unsupported value: \"Retry\": supported values: \"Count\", \"FailIndex\", \"FailJob\", \"Ignore\"",
            "status: Unsupported value",
        ],
    );
    let other = json!([{"action": "Count", "onExitCodes": {"containerName": "x", "operator": "In", "values": [1]}}]);
    rules(
        other,
        &[
            "containerName: Invalid value: \"x\": must be one of the container or initContainer names in the pod template",
        ],
    );
    let both = json!({"spec": {"podReplacementPolicy": "TerminatingOrFailed", "podFailurePolicy": {"rules": codes("In", &[1])}}});
    check(
        "batch",
        "Job",
        both,
        &["spec.podReplacementPolicy: Unsupported value: \"TerminatingOrFailed\": supported values: \"Failed\""],
    );
}

#[test]
fn rules_about_success() {
    let rules =
        |rules: Value, want: &[&str]| check("batch", "Job", indexed(json!({"successPolicy": {"rules": rules}})), want);
    rules(json!([{"succeededIndexes": "0,2-4", "succeededCount": 4}, {"succeededCount": 5}]), &[]);
    rules(json!([]), &["spec.successPolicy.rules: Required value: at least one rules must be specified"]);
    rules(json!([{}]), &["rules[0]: Required value: at least one of succeededCount or succeededIndexes"]);
    rules(json!([{"succeededCount": 6}]), &["must be less than or equal to 5 (the number of specified completions)"]);
    rules(
        json!([{"succeededIndexes": "1", "succeededCount": 2}]),
        &["must be less than or equal to 1 (the number of indexes"],
    );
    for (indexes, why) in [
        ("5", "too large index: \"5\""),
        ("3-1", "non-increasing order, previous: 3, current: 1"),
        ("1-3,2", "non-increasing order, previous: 3, current: 2"),
        ("x", "cannot convert string to integer for index: \"x\""),
        ("1-2-3", "at most two parts separated by '-'"),
    ] {
        rules(json!([{"succeededIndexes": indexes}]), &[why]);
    }
    check(
        "batch",
        "Job",
        json!({"spec": {"successPolicy": {"rules": [{"succeededCount": 1}]}}}),
        &["requires indexed completion mode"],
    );
}

#[test]
fn a_status_goes_only_forward() {
    let of = kind("batch", "Job");
    let condition = |kind: &str| json!({"type": kind, "status": "True"});
    let started = json!({"startTime": "2026-01-01T00:00:00Z"});
    let done = json!({"startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:01:00Z", "succeeded": 1,
        "conditions": [condition("SuccessCriteriaMet"), condition("Complete")]});
    let step = |spec: Value, old: &Value, new: Value, want: &[&str]| {
        let object = |status: &Value| with(of, &json!({"spec": spec, "status": status}));
        compare(update_status(of, &object(&new), &object(old)), want);
    };
    let plain = || json!({});
    step(plain(), &started, done.clone(), &[]);
    step(
        plain(),
        &done,
        started.clone(),
        &[
            "cannot disable the terminal Complete=True condition",
            "cannot disable the SuccessCriteriaMet=True condition",
            "cannot decrease the succeeded counter",
        ],
    );
    step(
        plain(),
        &started,
        json!({"startTime": "2026-01-01T00:00:01Z"}),
        &["field is immutable for unsuspended job once set"],
    );
    step(json!({"suspend": true}), &started, json!({}), &[]);
    step(
        plain(),
        &started,
        json!({"startTime": "2026-01-01T00:00:00Z", "conditions": [condition("Failed")]}),
        &["cannot set Failed=True condition without the FailureTarget=true condition"],
    );
    step(
        plain(),
        &json!({}),
        json!({"ready": 2, "active": 1, "uncountedTerminatedPods": {"succeeded": ["a"], "failed": ["a"]}}),
        &[
            "status.uncountedTerminatedPods.failed[0]: Duplicate value: \"a\"",
            "status.ready: Invalid value: 2: cannot set more ready pods than active",
        ],
    );
    step(
        plain(),
        &json!({}),
        json!({"completedIndexes": "0"}),
        &["cannot set non-empty completedIndexes when non-indexed"],
    );
    let indexed = indexed(json!({"backoffLimitPerIndex": 1}))["spec"].take();
    step(indexed.clone(), &json!({}), json!({"completedIndexes": "0-2", "failedIndexes": "3"}), &[]);
    step(
        indexed,
        &json!({}),
        json!({"completedIndexes": "0-2", "failedIndexes": "2,7"}),
        &[
            "error parsing failedIndexes: too large index: \"7\"",
            "failedIndexes and completedIndexes overlap at index: 2",
        ],
    );
}
