//! PodGroups, Workloads, and the pods that name a group.

use super::*;
use crate::codec::{self, FieldValidation};

const GROUP: &str = "scheduling.k8s.io";

fn condition(change: Value) -> Value {
    let good = json!({"type": "PodGroupScheduled", "status": "True", "reason": "Scheduled", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    patch::merge(good, &change).expect("merge patch")
}

#[test]
fn a_group_has_one_policy_and_a_gang_a_size() {
    let check = |policy, want| check(GROUP, "PodGroup", json!({"spec": {"schedulingPolicy": policy}}), want);
    check(json!({}), &[]);
    check(json!({"gang": null, "basic": {}}), &[]);
    check(json!(null), &[r#"spec.schedulingPolicy: Invalid value: "": must specify one of: `basic`, `gang`"#]);
    check(json!({"basic": {}}), &[r#""{basic, gang}": must specify exactly one of: `basic`, `gang`"#]);
    check(json!({"gang": {"minCount": 0}}), &["spec.schedulingPolicy.gang.minCount: Required value"]);
    check(json!({"gang": {"minCount": -1}}), &["minCount: Invalid value: -1: must be greater than or equal to 1"]);
}

#[test]
fn what_a_group_refers_to_is_well_named() {
    let check = |spec, want| check(GROUP, "PodGroup", json!({"spec": spec}), want);
    check(json!({"podGroupTemplateRef": {}}), &["must specify one of: `workload`"]);
    let reference = json!({"podGroupTemplateRef": {"workload": {"podGroupTemplateName": "a.b"}}});
    check(reference, &["workload.workloadName: Required value", "must not contain dots"]);
    check(json!({"resourceClaims": [{"name": "a"}]}), &["spec.resourceClaims[0]: Invalid value"]);
    check(json!({"schedulingConstraints": {"topology": [{"key": "a"}, {"key": "b"}]}}), &["at most 1 item"]);
    check(json!({"disruptionMode": "All", "priority": 1_000_000_001}), &["Unsupported value", "less than or equal"]);
}

#[test]
fn a_workload_has_one_to_eight_templates_of_different_names() {
    let check = |spec, want| check(GROUP, "Workload", json!({"spec": spec}), want);
    let named = |names: &str| {
        let template = |name: char| json!({"name": name, "schedulingPolicy": {"basic": {}}});
        json!({"podGroupTemplates": names.chars().map(template).collect::<Vec<_>>()})
    };
    check(named("abcdefgh"), &[]);
    check(named(""), &["spec.podGroupTemplates: Required value"]);
    check(named("abcdefghi"), &["spec.podGroupTemplates: Too many: 9: must have at most 8 items"]);
    check(named("aba"), &["spec.podGroupTemplates[2]: Duplicate value"]);
    check(named("A"), &["spec.podGroupTemplates[0].name: Invalid value"]);
    check(json!({"controllerRef": {"name": "a/b"}}), &["controllerRef.kind: Required value", "may not contain '/'"]);
}

#[test]
fn specs_do_not_change() {
    let size = json!({"spec": {"schedulingPolicy": {"gang": {"minCount": 3}}}});
    check_update(GROUP, "PodGroup", size, &["spec.schedulingPolicy: Invalid value: null: field is immutable"]);
    check_update(GROUP, "PodGroup", json!({"spec": {"priority": 1}}), &["spec.priority: Invalid value"]);
    check_update(GROUP, "PodGroup", json!({"metadata": {"labels": {"a": "b"}}}), &[]);
    let owner = json!({"spec": {"controllerRef": {"kind": "Job", "name": "j"}}});
    check_update(GROUP, "Workload", owner, &["spec.controllerRef: Invalid value: null: field is immutable"]);
}

#[test]
fn conditions_are_whole() {
    let of = kind(GROUP, "PodGroup");
    let check = |conditions: Vec<Value>, want| {
        compare(update_status(of, &with(of, &json!({"status": {"conditions": conditions}})), &good(of)), want);
    };
    check(vec![condition(json!({}))], &[]);
    check(vec![condition(json!({})); 2], &["status.conditions[1]: Duplicate value"]);
    check(
        vec![condition(json!({"lastTransitionTime": null, "reason": null}))],
        &["Time: Required", "reason: Required"],
    );
    check(vec![condition(json!({"status": "Yes", "reason": "no room"}))], &["Unsupported value", "a condition reason"]);
    check(vec![condition(json!({"message": "m".repeat(32 * 1024 + 1)}))], &["message: Too long"]);
}

#[test]
fn a_patch_of_the_status_merges_conditions_and_leaves_the_rest() {
    let of = kind(GROUP, "PodGroup");
    let old = with(of, &json!({"status": {"conditions": [condition(json!({"type": "Other"}))]}}));
    let change = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"priority": 1},
        "status": {"conditions": [condition(json!({}))]}});
    let mut new = patch::strategic(old.clone(), &change, of.schema()).expect("applies");
    strategy::prepare_for_subresource(of, "status", &mut new, &old);
    assert_eq!((&new["metadata"], &new["spec"]), (&old["metadata"], &old["spec"]));
    assert_eq!(new["status"]["conditions"].as_array().map(Vec::len), Some(2));
    let cells = crate::table::row(of, &new, jiff::Timestamp::UNIX_EPOCH).cells;
    assert_eq!(cells[..4], ["web", "Gang", "<none>", "Scheduled"]);
}

#[test]
fn the_empty_policy_outlives_decoding() {
    let body = br#"{"metadata": {"name": "a"}, "spec": {"schedulingPolicy": {"basic": {}}}}"#;
    let decoded = codec::decode(kind(GROUP, "PodGroup"), Some(codec::JSON), body, FieldValidation::Strict);
    assert_eq!(decoded.expect("decodes").object["spec"]["schedulingPolicy"], json!({"basic": {}}));
}

#[test]
fn a_pod_names_its_group_for_life() {
    let member = |group: Value| json!({"spec": {"schedulingGroup": group}});
    check("", "Pod", member(json!({"podGroupName": "a.b"})), &[]);
    check("", "Pod", member(json!({})), &["podGroupName: Invalid value: null: must specify one of: `podGroupName`"]);
    check("", "Pod", member(json!({"podGroupName": ""})), &["spec.schedulingGroup.podGroupName: Invalid value"]);
    check_update("", "Pod", member(json!({"podGroupName": "a"})), &["pod updates may not change fields"]);
}
