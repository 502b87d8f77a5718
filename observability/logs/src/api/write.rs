//! Serializes results as Loki's JSON. Pure.
//!
//! Always holds: the type comes before the result and labels before their values, because clients read the fields in
//! order.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::batch::{Labels, Nanos};
use crate::logql::buckets::Steps;
use crate::logql::metric::Series;

pub(super) fn data(data: &impl Serialize) -> String {
    format!(r#"{{"status":"success","data":{}}}"#, json(data))
}

pub(super) fn streams(streams: &BTreeMap<Labels, Vec<(Nanos, String)>>) -> String {
    let streams = streams.iter().map(|(labels, lines)| {
        let values = array(lines.iter().map(|(at, line)| format!(r#"["{at}",{}]"#, json(line))));
        format!(r#"{{"stream":{},"values":{values}}}"#, json(labels))
    });
    result("streams", &array(streams))
}

pub(super) fn matrix(all: &[Series], steps: Steps) -> String {
    let all = all.iter().map(|Series { labels, values }| {
        let points = values.iter().enumerate().filter_map(|(step, value)| Some(point(steps.at(step), (*value)?)));
        format!(r#"{{"metric":{},"values":{}}}"#, json(labels), array(points))
    });
    result("matrix", &array(all))
}

pub(super) fn vector(all: &[Series], at: Nanos) -> String {
    let all = all.iter().filter_map(|Series { labels, values }| {
        Some(format!(r#"{{"metric":{},"value":{}}}"#, json(labels), point(at, values[0]?)))
    });
    result("vector", &array(all))
}

pub(super) fn scalar(at: Nanos, value: f64) -> String {
    result("scalar", &point(at, value))
}

fn result(kind: &str, result: &str) -> String {
    [r#"{"status":"success","data":{"resultType":""#, kind, r#"","result":"#, result, r#","stats":{}}}"#].concat()
}

/// Formats a point: seconds with millisecond precision, and the value as a string.
fn point(at: Nanos, value: f64) -> String {
    let seconds = at.div_euclid(1_000_000) as f64 / 1000.0;
    match value.abs() {
        f64::INFINITY => format!(r#"[{seconds},"{}Inf"]"#, if value > 0.0 { '+' } else { '-' }),
        // Without an exponent, these would take up to 300 digits.
        size if size >= 1e21 || (size > 0.0 && size < 1e-9) => format!(r#"[{seconds},"{value:e}"]"#),
        _ => format!(r#"[{seconds},"{value}"]"#),
    }
}

fn array(items: impl Iterator<Item = String>) -> String {
    let mut array = String::from("[");
    for (index, item) in items.enumerate() {
        array.extend([if index == 0 { "" } else { "," }, &item]);
    }
    array + "]"
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings, and lists and maps of them, are always JSON")
}
