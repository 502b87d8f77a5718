//! HorizontalPodAutoscalers.

use serde_json::{Value, json};

use super::{compare, create};
use crate::kinds::{self, Kind};
use crate::validate::update;
use crate::{defaults, patch};

fn kind() -> &'static std::sync::Arc<Kind> {
    kinds::by_gvk("autoscaling", "v2", "HorizontalPodAutoscaler").expect("known kind")
}

/// A good autoscaler, into whose spec `change` is merged.
fn autoscaler(change: &Value) -> Value {
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let spec = patch::merge(json!({"maxReplicas": 5, "scaleTargetRef": target}), change).expect("merge patch");
    let metadata = json!({"name": "web", "namespace": "default", "uid": "u", "resourceVersion": "1"});
    let mut object = json!({"metadata": metadata, "spec": spec});
    defaults::apply(kind(), &mut object);
    object
}

#[track_caller]
fn check(change: Value, want: &[&str]) {
    compare(create(kind(), &autoscaler(&change)), want);
}

/// The errors of one metric of a type.
#[track_caller]
fn metric(kind: &str, field: &str, source: Value, want: &[&str]) {
    check(json!({"metrics": [{"type": kind, (field): source}]}), want);
}

#[test]
fn replicas_and_target() {
    check(json!({}), &[]);
    check(
        json!({"maxReplicas": 0}),
        &["spec.maxReplicas: Required value: must be set", "greater than or equal to `min"],
    );
    check(
        json!({"minReplicas": 6}),
        &["maxReplicas: Invalid value: 5: must be greater than or equal to `minReplicas`"],
    );
    check(json!({"minReplicas": -1}), &["minReplicas: Invalid value: -1: must be greater than or equal to 0"]);
    check(json!({"minReplicas": 0}), &["metrics: Forbidden: must specify at least one Object or External metric"]);
    let target = |version: &str, kind: &str| json!({"scaleTargetRef": {"apiVersion": version, "kind": kind}});
    check(target("v1", "Deployment"), &["scaleTargetRef.apiVersion: Invalid value: \"v1\": apiVersion must specify"]);
    check(target("v1", "ReplicationController"), &[]);
    check(target("a/b/c", "Widget"), &["unexpected GroupVersion string: a/b/c"]);
}

#[test]
fn metrics() {
    let cpu = |target: Value| json!({"name": "cpu", "target": target});
    let share = json!({"type": "Utilization", "averageUtilization": 50});
    metric("Resource", "resource", cpu(share.clone()), &[]);
    metric("Resource", "resource", cpu(json!({"type": "Utilization", "averageUtilization": 0})), &["greater than 0"]);
    metric("Resource", "resource", cpu(json!({"type": "Value"})), &["averageUtilization: Required value: must set"]);
    metric(
        "Resource",
        "pods",
        json!({"metric": {"name": "x"}, "target": {"type": "AverageValue", "averageValue": "1"}}),
        &["metrics[0].resource: Required value: must populate information"],
    );
    metric(
        "ContainerResource",
        "containerResource",
        cpu(share.clone()),
        &["container: Required value: must specify a"],
    );
    metric(
        "Pods",
        "pods",
        json!({"metric": {"name": "a/b"}, "target": {"type": "AverageValue", "averageValue": "0"}}),
        &[
            "metric.name: Invalid value: \"a/b\": may not contain '/'",
            "averageValue: Invalid value: \"0\": must be pos",
        ],
    );
    let both = json!({"type": "Value", "value": "1", "averageValue": "1"});
    metric(
        "External",
        "external",
        json!({"metric": {"name": "x"}, "target": both}),
        &["value: Forbidden: may not set both"],
    );
    metric(
        "Some",
        "resource",
        cpu(share),
        &["type: Unsupported value: \"Some\": supported values: \"ContainerResource\""],
    );
}

#[test]
fn pace() {
    let up = |rules: Value| json!({"behavior": {"scaleUp": rules}});
    check(up(json!({})), &[]);
    check(
        up(json!({"policies": []})),
        &["behavior.scaleUp.policies: Required value: must specify at least one Policy"],
    );
    check(up(json!({"stabilizationWindowSeconds": 3601})), &["must be less than or equal to 3600"]);
    check(up(json!({"selectPolicy": "Most"})), &["selectPolicy: Unsupported value: \"Most\""]);
    check(up(json!({"tolerance": "-1"})), &["tolerance: Invalid value: \"-1\": must be greater than or equal to 0"]);
    let policy = json!({"type": "Pods", "value": 0, "periodSeconds": 1801});
    check(up(json!({"policies": [policy]})), &["value: Invalid value: 0: must be greater than zero", "equal to 1800"]);
}

#[test]
fn what_is_stored_may_stay() {
    let old = autoscaler(&json!({"metrics": [{"type": "Resource"}], "scaleTargetRef": {"apiVersion": "v1"}}));
    let mut new = old.clone();
    new["spec"]["maxReplicas"] = json!(6);
    compare(update(kind(), &new, &old), &[]);
    new["spec"]["metrics"] = json!([{"type": "Pods"}]);
    compare(update(kind(), &new, &old), &["metrics[0].pods: Required value"]);
}

#[test]
fn metrics_in_the_annotation_of_v1_are_checked() {
    let v1 = crate::kinds::by_gvk("autoscaling", "v1", "HorizontalPodAutoscaler").expect("served");
    let metrics = json!([{"type": "Resource", "resource": {"name": "memory", "targetAverageUtilization": -1}}]);
    let mut object = autoscaler(&json!({}));
    object["apiVersion"] = json!("autoscaling/v1");
    object["metadata"]["annotations"] = json!({"autoscaling.alpha.kubernetes.io/metrics": metrics.to_string()});
    compare(create(v1, &object), &["must be greater than 0"]);
}
