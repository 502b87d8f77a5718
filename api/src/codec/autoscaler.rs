//! The format of the annotations in which an `autoscaling/v1` HorizontalPodAutoscaler holds the fields of v2.
//!
//! It is upstream's: metrics are flat (`metricName`, `targetAverageValue`), and the keys of the behavior are
//! capitalized. Annotations in the format of v2 are read as well.
//!
//! Invariant: what is read conforms to the schema of v2, because it is stored as v2. As in upstream, an annotation that
//! does not is ignored.

use serde_json::{Value, json};

use super::conform::conform;
use crate::{schema, tree};

/// The metrics of a spec, or those of a status.
#[derive(Clone, Copy)]
pub(super) struct Side {
    /// The field that holds a metric's value.
    word: &'static str,
    message: &'static str,
}

pub(super) const SPEC: Side = Side { word: "target", message: "autoscaling.v2.MetricSpec" };
pub(super) const STATUS: Side = Side { word: "current", message: "autoscaling.v2.MetricStatus" };

const SOURCES: [&str; 5] = ["object", "pods", "resource", "containerResource", "external"];

/// The flat name of each field of a metric source, and its pointer in v2.
fn fields(source: &str, side: Side) -> Vec<(String, String)> {
    let names: &[(&str, &str)] = match source {
        "object" => &[
            ("target", "/describedObject"),
            ("metricName", "/metric/name"),
            ("*Value", "/*/value"),
            ("selector", "/metric/selector"),
            ("averageValue", "/*/averageValue"),
        ],
        "pods" => {
            &[("metricName", "/metric/name"), ("*AverageValue", "/*/averageValue"), ("selector", "/metric/selector")]
        }
        "external" => &[
            ("metricName", "/metric/name"),
            ("metricSelector", "/metric/selector"),
            ("*Value", "/*/value"),
            ("*AverageValue", "/*/averageValue"),
        ],
        _ => &[
            ("name", "/name"),
            ("*AverageUtilization", "/*/averageUtilization"),
            ("*AverageValue", "/*/averageValue"),
            ("container", "/container"),
        ],
    };
    names.iter().map(|(flat, pointer)| (flat.replace('*', side.word), pointer.replace('*', side.word))).collect()
}

pub(super) fn write_metrics(mut metrics: Vec<Value>, side: Side) -> Value {
    for metric in &mut metrics {
        for name in SOURCES {
            let Some(source) = metric.get_mut(name).filter(|source| source.is_object()) else { continue };
            let mut flat = json!({});
            for (key, pointer) in fields(name, side) {
                if let Some(value) = source.pointer(&pointer) {
                    tree::set(&mut flat, &key, value.clone());
                }
            }
            *source = flat;
        }
    }
    Value::Array(metrics)
}

pub(super) fn read_metrics(annotation: Value, side: Side) -> Option<Vec<Value>> {
    let Value::Array(metrics) = annotation else { return None };
    let read = |mut metric: Value| {
        for name in SOURCES {
            let Some(source) = metric.get_mut(name).filter(|source| source.is_object()) else { continue };
            let is_v2 = source.get("metric").is_some() || (name != "object" && source.get(side.word).is_some());
            if !is_v2 {
                *source = nested(source, name, side);
            }
        }
        checked(side.message, metric)
    };
    metrics.into_iter().map(read).collect()
}

fn nested(flat: &Value, name: &str, side: Side) -> Value {
    let mut source = json!({});
    for (key, pointer) in fields(name, side) {
        if let Some(value) = flat.get(&key).filter(|value| !value.is_null()) {
            *pointer.split('/').skip(1).fold(&mut source, |parent, key| &mut parent[key]) = value.clone();
        }
    }
    let Some(amount) = source.get_mut(side.word) else { return source };
    let is_average = amount.get("averageValue").is_some();
    // Upstream writes a zero where the flat format requires a value that the metric does not have.
    if is_average && tree::text(amount, "/value") == "0" {
        tree::remove(amount, "value");
    }
    if side.word == SPEC.word {
        let kind = match (amount.get("averageUtilization").is_some(), is_average) {
            (true, _) => "Utilization",
            (false, true) => "AverageValue",
            (false, false) => "Value",
        };
        tree::set(amount, "type", kind);
    }
    source
}

pub(super) fn write_behavior(behavior: Value) -> Value {
    with_initials(behavior, str::make_ascii_uppercase)
}

pub(super) fn read_behavior(annotation: Value) -> Option<Value> {
    checked("autoscaling.v2.HorizontalPodAutoscalerBehavior", with_initials(annotation, str::make_ascii_lowercase))
}

/// Applies `change` to the first letter of every key, and drops members that are null.
fn with_initials(value: Value, change: fn(&mut str)) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.into_iter().map(|item| with_initials(item, change)).collect()),
        Value::Object(members) => {
            let members = members.into_iter().filter(|(_, member)| !member.is_null()).map(|(mut key, member)| {
                if let Some(initial) = key.get_mut(..1) {
                    change(initial);
                }
                (key, with_initials(member, change))
            });
            Value::Object(members.collect())
        }
        other => other,
    }
}

pub(super) fn read_conditions(annotation: Value) -> Option<Vec<Value>> {
    let Value::Array(conditions) = annotation else { return None };
    conditions.into_iter().map(|one| checked("autoscaling.v2.HorizontalPodAutoscalerCondition", one)).collect()
}

fn checked(message: &str, value: Value) -> Option<Value> {
    conform(schema::message(message)?, value, &[]).ok().map(|done| Value::Object(done.object))
}
