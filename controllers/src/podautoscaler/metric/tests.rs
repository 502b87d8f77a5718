//! Metrics of all types against one pod: what is offered, and the texts when nothing is.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::super::replicas::{Sample, Tolerance};
use super::*;

fn evaluated(spec: Value, reading: Result<Reading, String>) -> Result<Offer, Refusal> {
    let started = "2026-01-01T00:00:00Z";
    let pod = json!({"metadata": {"name": "a"},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1", "memory": "100Mi"}}}]},
        "status": {"phase": "Running", "startTime": started,
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": started}]}});
    let pods = [Arc::new(serde_json::from_value(pod).expect("pod"))];
    let tolerance = Tolerance { down: 0.1, up: 0.1 };
    let now: Timestamp = "2026-01-02T00:00:00Z".parse().expect("time");
    let workload = Workload { wanted: 1, current: 1, pods: &pods, tolerance, now };
    evaluate(&serde_json::from_value(spec).expect("metric"), reading, &workload, "ns")
}

fn of_pod(value: i64) -> Result<Reading, String> {
    let at = "2026-01-02T00:00:00Z".parse().expect("time");
    let sample = Sample { value, at, window: SignedDuration::from_secs(60) };
    Ok(Reading::Pods([("a".to_owned(), sample)].into()))
}

/// Replicas, the metric's name and its value in the status.
#[track_caller]
fn offers(spec: Value, reading: Result<Reading, String>, want: (i32, &str, Value)) {
    let offer = evaluated(spec.clone(), reading).expect("an offer");
    let status = serde_json::to_value(&offer.status).expect("json");
    assert_eq!(status["type"], spec["type"]);
    let own = status.as_object().expect("object").iter().find(|(key, _)| *key != "type").expect("source").1;
    assert_eq!((offer.replicas, offer.metric.as_str(), own["current"].clone()), want);
}

#[track_caller]
fn refuses(spec: Value, reading: Result<Reading, String>, want: [&str; 3]) {
    let refusal = evaluated(spec, reading).expect_err("refused");
    assert_eq!([refusal.reason, refusal.message.as_str(), refusal.summary.as_str()], want);
}

fn resource(name: &str, target: Value) -> Value {
    json!({"type": "Resource", "resource": {"name": name, "target": target}})
}

fn external(target: Value) -> Value {
    let selector =
        json!({"matchLabels": {"q": "a"}, "matchExpressions": [{"key": "k", "operator": "In", "values": ["x", "y"]}]});
    json!({"type": "External", "external": {"metric": {"name": "jobs", "selector": selector}, "target": target}})
}

fn object(target: Value) -> Value {
    let described = json!({"apiVersion": "v1", "kind": "Service", "name": "web"});
    json!({"type": "Object", "object": {"metric": {"name": "qps"}, "describedObject": described, "target": target}})
}

const SELECTOR: &str = "&LabelSelector{MatchLabels:map[string]string{q: a,},MatchExpressions:[]LabelSelectorRequirement{\
                        LabelSelectorRequirement{Key:k,Operator:In,Values:[x y],},},}";

#[test]
fn each_metric_type_reports_its_current_value() {
    let half = json!({"type": "Utilization", "averageUtilization": 50});
    let shown = json!({"averageUtilization": 120, "averageValue": "1200m"});
    let name = "cpu resource utilization (percentage of request)";
    offers(resource("cpu", half.clone()), of_pod(1200), (3, name, shown.clone()));
    let one =
        json!({"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c", "target": half}});
    offers(one, of_pod(1200), (3, "cpu container resource utilization (percentage of request)", shown));
    let bytes = json!({"type": "AverageValue", "averageValue": "50Mi"});
    offers(
        resource("memory", bytes),
        of_pod((100 << 20) * 1000),
        (2, "memory resource", json!({"averageValue": "100Mi"})),
    );
    let each = json!({"type": "AverageValue", "averageValue": "10"});
    let pods = json!({"type": "Pods", "pods": {"metric": {"name": "qps"}, "target": each}});
    offers(pods, of_pod(20_500), (3, "pods metric qps", json!({"averageValue": "20500m"})));
    let all = json!({"type": "Value", "value": "10"});
    offers(object(all.clone()), Ok(Reading::Values(vec![40_000])), (4, "Service metric qps", json!({"value": "40"})));
    offers(
        object(each.clone()),
        Ok(Reading::Values(vec![40_000])),
        (4, "external metric qps(nil)", json!({"averageValue": "40"})),
    );
    let name = format!("external metric jobs({SELECTOR})");
    offers(external(all), Ok(Reading::Values(vec![15_000, 5_000])), (2, &name, json!({"value": "20"})));
    offers(external(each), Ok(Reading::Values(vec![15_000, 5_000])), (2, &name, json!({"averageValue": "20"})));
}

#[test]
fn metric_errors_have_well_known_messages() {
    let no = || Err("x".to_owned());
    let why = "failed to get cpu utilization: unable to get metrics for resource cpu: x";
    let summary = format!("failed to get cpu resource metric value: {why}");
    refuses(
        resource("cpu", json!({"type": "Utilization", "averageUtilization": 5})),
        no(),
        ["FailedGetResourceMetric", why, &summary],
    );
    let why = "unable to get metric qps on Service ns/web: x";
    let summary = format!("failed to get object metric value: {why}");
    refuses(object(json!({"type": "Value", "value": "1"})), no(), ["FailedGetObjectMetric", why, &summary]);
    let why = format!("unable to get external metric ns/jobs/{SELECTOR}: x");
    let summary = format!("failed to get jobs external metric value: failed to get jobs external metric: {why}");
    refuses(
        external(json!({"type": "AverageValue", "averageValue": "1"})),
        no(),
        ["FailedGetExternalMetric", &why, &summary],
    );
    let why = "unknown metric source type \"Pods\"";
    refuses(json!({"type": "Pods"}), no(), ["InvalidMetricSourceType", why, why]);
}
