//! Converts kinds that are two views of one stored object: core and `events.k8s.io` Events, and HPA v1 and v2.
//!
//! Storage holds [`storage_kind`]; the other view is converted on its way in and out. Everything else passes unchanged.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::autoscaler::{self, SPEC, STATUS};
use crate::kinds::{self, Kind};

type Object = Map<String, Value>;

/// Members of an event by core name and by `events.k8s.io` name; all others are called the same in both.
const EVENT: [(&str, &str); 8] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
    ("reportingComponent", "reportingController"),
    ("reportingInstance", "reportingInstance"),
];

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

const TARGET_CPU: &str = "/resource/target/averageUtilization";
const CURRENT_CPU: &str = "/resource/current/averageUtilization";

/// The kind as which objects of `kind` are stored; usually itself.
pub fn storage_kind(kind: &Arc<Kind>) -> &Arc<Kind> {
    match (kind.group(), kind.version(), kind.kind()) {
        ("events.k8s.io", "v1", "Event") => kinds::by_gvk("", "v1", "Event").unwrap_or(kind),
        ("autoscaling", "v1", "HorizontalPodAutoscaler") => {
            kinds::by_gvk("autoscaling", "v2", "HorizontalPodAutoscaler").unwrap_or(kind)
        }
        _ => kind,
    }
}

/// Turns an object of `kind` into its stored form.
pub fn to_storage(kind: &Arc<Kind>, object: Value) -> Value {
    let stored = storage_kind(kind);
    convert(kind, stored, object, true)
}

/// Turns a stored object into one of `kind`.
pub fn from_storage(kind: &Arc<Kind>, object: Value) -> Value {
    let stored = storage_kind(kind);
    convert(stored, kind, object, false)
}

fn convert(from: &Kind, to: &Kind, object: Value, storing: bool) -> Value {
    let Value::Object(mut map) = object else { return object };
    if from == to {
        return Value::Object(map);
    }
    map.insert("apiVersion".into(), to.api_version().into());
    if from.kind() == "Event" {
        // `events.k8s.io` requires `eventTime`, and the Java client fails on a list in which one lacks the key.
        if !storing {
            map.entry("eventTime").or_insert(Value::Null);
        } else if map.get("eventTime").is_some_and(Value::is_null) {
            map.shift_remove("eventTime");
        }
        return Value::Object(rename_event(map, storing));
    }
    if storing {
        hpa_to_v2(&mut map)
    } else {
        hpa_to_v1(&mut map)
    }
    let mut object = Value::Object(map);
    // v1 requires `currentReplicas`, which v2 omits when it is zero.
    if object.get("status").is_some() {
        super::complete_status(to, &mut object);
    }
    object
}

fn rename_event(map: Object, to_core: bool) -> Object {
    let name = |key: &str| {
        let pair = EVENT.iter().find(|(core, new)| key == if to_core { *new } else { *core });
        pair.map_or_else(|| key.to_owned(), |(core, new)| (if to_core { *core } else { *new }).to_owned())
    };
    map.into_iter().map(|(key, value)| (name(&key), value)).collect()
}

fn child<'a>(map: &'a mut Object, key: &str) -> Option<&'a mut Object> {
    map.get_mut(key).and_then(Value::as_object_mut)
}

/// Takes an annotation's JSON text off the metadata.
fn take_annotation(map: &mut Object, key: &str) -> Option<Value> {
    let annotations = child(child(map, "metadata")?, "annotations")?;
    let text = annotations.shift_remove(key)?;
    super::parse_untrusted(text.as_str()?.as_bytes()).ok()
}

fn put_annotation(map: &mut Object, key: &str, value: Value) {
    let Some(metadata) = child(map, "metadata") else { return };
    let annotations = metadata.entry("annotations").or_insert_with(|| json!({}));
    if let Some(annotations) = annotations.as_object_mut() {
        annotations.insert(key.to_owned(), Value::String(value.to_string()));
    }
}

/// v1 supports only CPU utilisation; the other v2 fields round-trip through annotations.
fn hpa_to_v2(map: &mut Object) {
    let (metrics, behavior) = (take_annotation(map, METRICS), take_annotation(map, BEHAVIOR));
    let (current, conditions) = (take_annotation(map, CURRENT_METRICS), take_annotation(map, CONDITIONS));
    if let Some(spec) = child(map, "spec") {
        let mut list = Vec::new();
        if let Some(percent) = spec.shift_remove("targetCPUUtilizationPercentage") {
            let target = json!({"type": "Utilization", "averageUtilization": percent});
            list.push(json!({"type": "Resource", "resource": {"name": "cpu", "target": target}}));
        }
        list.extend(metrics.and_then(|metrics| autoscaler::read_metrics(metrics, SPEC)).unwrap_or_default());
        if !list.is_empty() {
            spec.insert("metrics".into(), Value::Array(list));
        }
        if let Some(behavior) = behavior.and_then(autoscaler::read_behavior) {
            spec.insert("behavior".into(), behavior);
        }
    }
    if let Some(status) = child(map, "status") {
        status.retain(|key, value| key != "currentReplicas" || *value != 0);
        let mut list = current.and_then(|current| autoscaler::read_metrics(current, STATUS)).unwrap_or_default();
        if let Some(percent) = status.shift_remove("currentCPUUtilizationPercentage") {
            match find_cpu(&list, CURRENT_CPU) {
                Some(at) => list[at]["resource"]["current"]["averageUtilization"] = percent,
                None => {
                    let now = json!({"averageUtilization": percent, "averageValue": "0"});
                    list.insert(0, json!({"type": "Resource", "resource": {"name": "cpu", "current": now}}));
                }
            }
        }
        let conditions = conditions.and_then(autoscaler::read_conditions).unwrap_or_default();
        for (key, items) in [("currentMetrics", list), ("conditions", conditions)] {
            if !items.is_empty() {
                status.insert(key.into(), Value::Array(items));
            }
        }
    }
}

fn as_list(value: Value) -> Option<Vec<Value>> {
    match value {
        Value::Array(list) => Some(list),
        _ => None,
    }
}

fn hpa_to_v1(map: &mut Object) {
    // These have no effect on a v2 object, and must not get one when a v1 client writes it back.
    for key in [METRICS, BEHAVIOR, CURRENT_METRICS, CONDITIONS] {
        take_annotation(map, key);
    }
    let mut notes: Vec<(&str, Value)> = Vec::new();
    if let Some(spec) = child(map, "spec") {
        let mut metrics = spec.shift_remove("metrics").and_then(as_list).unwrap_or_default();
        let cpu = find_cpu(&metrics, TARGET_CPU).map(|at| metrics.remove(at));
        if let Some(percent) = cpu.and_then(|cpu| cpu.pointer(TARGET_CPU).cloned()) {
            spec.insert("targetCPUUtilizationPercentage".into(), percent);
        }
        if !metrics.is_empty() {
            notes.push((METRICS, autoscaler::write_metrics(metrics, SPEC)));
        }
        notes.extend(spec.shift_remove("behavior").map(|behavior| (BEHAVIOR, autoscaler::write_behavior(behavior))));
    }
    if let Some(status) = child(map, "status") {
        // The annotation lists the CPU metric too, because the v1 field lacks its average value.
        let metrics = status.shift_remove("currentMetrics").and_then(as_list).unwrap_or_default();
        if let Some(percent) = find_cpu(&metrics, CURRENT_CPU).and_then(|at| metrics[at].pointer(CURRENT_CPU)) {
            status.insert("currentCPUUtilizationPercentage".into(), percent.clone());
        }
        if !metrics.is_empty() {
            notes.push((CURRENT_METRICS, autoscaler::write_metrics(metrics, STATUS)));
        }
        notes.extend(status.shift_remove("conditions").map(|c| (CONDITIONS, c)));
    }
    notes.into_iter().for_each(|(key, value)| put_annotation(map, key, value));
}

/// The position of the first CPU metric that has a value at `utilization`.
fn find_cpu(metrics: &[Value], utilization: &str) -> Option<usize> {
    metrics.iter().position(|metric| metric["resource"]["name"] == "cpu" && metric.pointer(utilization).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_views_of_an_event_are_one_object() {
        let new = kinds::by_gvk("events.k8s.io", "v1", "Event").unwrap();
        let object = json!({"kind": "Event", "apiVersion": "events.k8s.io/v1", "metadata": {"name": "a"},
            "regarding": {"name": "p"}, "note": "hello", "reportingController": "c", "reason": "Why", "deprecatedCount": 3,
            "eventTime": null});
        let stored = to_storage(new, object.clone());
        assert_eq!(stored.get("eventTime"), None);
        assert_eq!(stored["apiVersion"], "v1");
        assert_eq!((&stored["involvedObject"]["name"], &stored["message"]), (&json!("p"), &json!("hello")));
        assert_eq!((&stored["reportingComponent"], &stored["count"]), (&json!("c"), &json!(3)));
        assert_eq!(from_storage(new, stored), object);
    }

    #[test]
    fn an_autoscaler_survives_the_older_view() {
        let v1 = kinds::by_gvk("autoscaling", "v1", "HorizontalPodAutoscaler").unwrap();
        let object = json!({"kind": "HorizontalPodAutoscaler", "apiVersion": "autoscaling/v1", "metadata": {"name": "a"},
            "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 80},
            "status": {"currentReplicas": 0, "desiredReplicas": 0}});
        let stored = to_storage(v1, object.clone());
        assert_eq!(stored["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 80);
        assert_eq!(stored["status"], json!({"desiredReplicas": 0}));
        assert_eq!(from_storage(v1, stored.clone()), object);
        let mut more = stored;
        more["spec"]["metrics"].as_array_mut().unwrap().push(json!({"type": "Pods"}));
        let seen = from_storage(v1, more.clone());
        assert!(seen["metadata"]["annotations"][METRICS].is_string());
        let mut back = to_storage(v1, seen);
        back["metadata"].as_object_mut().unwrap().shift_remove("annotations");
        assert_eq!(back, more);
    }

    fn stored_with(key: &str, annotation: &Value) -> Value {
        let v1 = kinds::by_gvk("autoscaling", "v1", "HorizontalPodAutoscaler").unwrap();
        to_storage(v1, json!({"metadata": {"annotations": {key: annotation.to_string()}}, "spec": {}, "status": {}}))
    }

    /// Checks that the annotation `key` becomes `want` at `pointer` in v2, and that v1 shows it again.
    #[track_caller]
    fn check_annotation(key: &str, annotation: &Value, pointer: &str, want: &Value) {
        let stored = stored_with(key, annotation);
        assert_eq!(stored.pointer(pointer), Some(want));
        let seen = from_storage(kinds::by_gvk("autoscaling", "v1", "HorizontalPodAutoscaler").unwrap(), stored);
        let text = seen["metadata"]["annotations"][key].as_str().unwrap();
        assert_eq!(&serde_json::from_str::<Value>(text).unwrap(), annotation);
    }

    #[test]
    fn the_annotations_of_a_v1_autoscaler_have_upstreams_format() {
        let service = json!({"kind": "Service", "name": "web"});
        let flat = json!([
            {"type": "Resource", "resource": {"name": "memory", "targetAverageUtilization": 70}},
            {"type": "Pods", "pods": {"metricName": "qps", "targetAverageValue": "10"}},
            {"type": "Object", "object": {"target": service, "metricName": "hits", "targetValue": "5"}}]);
        let nested = json!([
            {"type": "Resource", "resource": {"name": "memory", "target": {"type": "Utilization", "averageUtilization": 70}}},
            {"type": "Pods", "pods": {"metric": {"name": "qps"}, "target": {"type": "AverageValue", "averageValue": "10"}}},
            {"type": "Object", "object": {"describedObject": service, "metric": {"name": "hits"},
                "target": {"type": "Value", "value": "5"}}}]);
        check_annotation(METRICS, &flat, "/spec/metrics", &nested);
        assert_eq!(stored_with(METRICS, &nested)["spec"]["metrics"], nested);

        let flat = json!([{"type": "Resource",
            "resource": {"name": "cpu", "currentAverageUtilization": 40, "currentAverageValue": "400m"}}]);
        let nested = json!([{"type": "Resource",
            "resource": {"name": "cpu", "current": {"averageUtilization": 40, "averageValue": "400m"}}}]);
        check_annotation(CURRENT_METRICS, &flat, "/status/currentMetrics", &nested);

        let written = json!({"ScaleUp": {"Policies": [{"Type": "Pods", "Value": 4, "PeriodSeconds": 15}]}});
        let behavior = json!({"scaleUp": {"policies": [{"type": "Pods", "value": 4, "periodSeconds": 15}]}});
        check_annotation(BEHAVIOR, &written, "/spec/behavior", &behavior);
    }

    #[test]
    fn an_annotation_of_the_wrong_type_never_reaches_the_stored_fields() {
        for (key, annotation) in [
            (METRICS, json!([5])),
            (CURRENT_METRICS, json!([{"type": "Pods", "pods": "x"}])),
            (BEHAVIOR, json!({"ScaleUp": {"Policies": "x"}})),
            (CONDITIONS, json!([{"type": 5}])),
        ] {
            let stored = stored_with(key, &annotation);
            assert_eq!(stored["spec"], json!({}), "{key}");
            assert_eq!(stored["status"], json!({"desiredReplicas": 0}), "{key}");
        }
    }
}
