//! Evaluates one metric of an HPA into a replica count and a status, or an error. Pure.
//!
//! The messages are upstream's, including their oddities, because users and tools search for them.

use std::fmt::Write;

use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, CrossVersionObjectReference, ExternalMetricSource, ExternalMetricStatus,
    MetricIdentifier, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricSource,
    ObjectMetricStatus, PodsMetricSource, PodsMetricStatus, ResourceMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use pintle_api::quantity::{Format, Quantity as Amount};

use super::replicas::{Found, Goal, Samples, Workload, by_average, by_pods, by_value, milli};

/// The values that a metrics API returned, in milli-units.
#[derive(Clone, Debug, PartialEq)]
pub enum Reading {
    /// One sample per pod.
    Pods(Samples),
    /// The value of one object, or of each series of an external metric.
    Values(Vec<i64>),
}

impl Reading {
    fn samples(self) -> Samples {
        match self {
            Self::Pods(samples) => samples,
            Self::Values(_) => Samples::new(),
        }
    }

    fn total(&self) -> i64 {
        match self {
            Self::Pods(_) => 0,
            Self::Values(values) => values.iter().fold(0, |sum: i64, value| sum.saturating_add(*value)),
        }
    }
}

/// The replica count that a metric proposes.
#[derive(Clone, Debug, PartialEq)]
pub struct Offer {
    pub replicas: i32,
    /// The metric, as conditions and events name it.
    pub metric: String,
    pub status: MetricStatus,
}

/// A metric that could not be evaluated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub reason: &'static str,
    /// The message of its Event.
    pub message: String,
    /// The message for all metrics together, if this is the first that failed.
    pub summary: String,
}

impl Refusal {
    fn new(reason: &'static str, what: &str, message: String) -> Self {
        Self { reason, summary: format!("{what}: {message}"), message }
    }
}

/// Evaluates the metric `spec` with the values in `reading`.
pub fn evaluate(
    spec: &MetricSpec,
    reading: Result<Reading, String>,
    workload: &Workload<'_>,
    namespace: &str,
) -> Result<Offer, Refusal> {
    let evaluated = match spec.type_.as_str() {
        "Object" => spec.object.as_ref().map(|source| object(source, reading, workload, namespace)),
        "Pods" => spec.pods.as_ref().map(|source| pods(source, reading, workload)),
        "Resource" => spec.resource.as_ref().map(|source| {
            let found = resource(&source.name, None, &source.target, reading, workload);
            let what = format!("failed to get {} resource metric value", source.name);
            let (replicas, metric, current) =
                found.map_err(|message| Refusal::new("FailedGetResourceMetric", &what, message))?;
            let status = ResourceMetricStatus { name: source.name.clone(), current };
            Ok(Offer { replicas, metric, status: MetricStatus { resource: Some(status), ..typed(spec) } })
        }),
        "ContainerResource" => spec.container_resource.as_ref().map(|source| {
            let found = resource(&source.name, Some(&source.container), &source.target, reading, workload);
            let what = format!("failed to get {} container metric value", source.container);
            let (replicas, metric, current) =
                found.map_err(|message| Refusal::new("FailedGetContainerResourceMetric", &what, message))?;
            let (name, container) = (source.name.clone(), source.container.clone());
            let status = ContainerResourceMetricStatus { name, container, current };
            Ok(Offer { replicas, metric, status: MetricStatus { container_resource: Some(status), ..typed(spec) } })
        }),
        "External" => spec.external.as_ref().map(|source| external(source, reading, workload, namespace)),
        _ => None,
    };
    evaluated.unwrap_or_else(|| {
        let message = format!("unknown metric source type {:?}", spec.type_);
        Err(Refusal { reason: "InvalidMetricSourceType", summary: message.clone(), message })
    })
}

fn typed(spec: &MetricSpec) -> MetricStatus {
    MetricStatus { type_: spec.type_.clone(), ..MetricStatus::default() }
}

fn resource(
    name: &str,
    container: Option<&str>,
    target: &MetricTarget,
    reading: Result<Reading, String>,
    workload: &Workload<'_>,
) -> Result<(i32, String, MetricValueStatus), String> {
    let of_container = if container.is_some() { "container " } else { "" };
    let (goal, what, metric) = match (&target.average_value, target.average_utilization) {
        (Some(value), _) => (Goal::Usage(milli(value)), "usage", format!("{name} resource")),
        (None, Some(percent)) => {
            let metric = format!("{name} {of_container}resource utilization (percentage of request)");
            (Goal::Utilization { percent, resource: name, container }, "utilization", metric)
        }
        (None, None) => {
            let text = "invalid resource metric source: neither an average utilization target nor an average value \
                        (usage) target was set";
            return Err(text.to_owned());
        }
    };
    let samples = reading.map_err(|why| format!("unable to get metrics for resource {name}: {why}"));
    let found = samples.and_then(|reading| by_pods(workload, &reading.samples(), goal, name == "cpu"));
    let found = found.map_err(|why| format!("failed to get {name} {what}: {why}"))?;
    let format = if name == "memory" { Format::BinarySi } else { Format::DecimalSi };
    let current = MetricValueStatus {
        average_utilization: found.percent,
        average_value: Some(quantity(found.usage, format)),
        value: None,
    };
    Ok((found.replicas, metric, current))
}

fn pods(
    source: &PodsMetricSource,
    reading: Result<Reading, String>,
    workload: &Workload<'_>,
) -> Result<Offer, Refusal> {
    let name = &source.metric.name;
    let target = source.target.average_value.as_ref().map_or(0, milli);
    let samples = reading.map_err(|why| format!("unable to get metric {name}: {why}"));
    let found = samples.and_then(|reading| by_pods(workload, &reading.samples(), Goal::Usage(target), false));
    let found =
        found.map_err(|message| Refusal::new("FailedGetPodsMetric", "failed to get pods metric value", message))?;
    let status = PodsMetricStatus { metric: source.metric.clone(), current: average(&found) };
    let status = MetricStatus { type_: "Pods".to_owned(), pods: Some(status), ..MetricStatus::default() };
    Ok(Offer { replicas: found.replicas, metric: format!("pods metric {name}"), status })
}

fn object(
    source: &ObjectMetricSource,
    reading: Result<Reading, String>,
    workload: &Workload<'_>,
    namespace: &str,
) -> Result<Offer, Refusal> {
    const REASON: &str = "FailedGetObjectMetric";
    const WHAT: &str = "failed to get object metric value";
    let (name, target) = (&source.metric.name, &source.target);
    let CrossVersionObjectReference { kind, name: of, .. } = &source.described_object;
    let usage = reading
        .map(|reading| reading.total())
        .map_err(|why| format!("unable to get metric {name} on {kind} {namespace}/{of}: {why}"));
    let (found, metric, current) = match (target.type_.as_str(), &target.value, &target.average_value) {
        ("Value", Some(value), _) => {
            let found = usage.and_then(|usage| by_value(workload, usage, milli(value)));
            let found = found.map_err(|message| Refusal::new(REASON, WHAT, message))?;
            (found, format!("{kind} metric {name}"), total(&found))
        }
        ("AverageValue", _, Some(value)) => {
            let what = format!("{WHAT}: failed to get {name} object metric");
            let usage = usage.map_err(|message| Refusal::new(REASON, &what, message))?;
            let found = by_average(workload, usage, milli(value));
            (found, external_name(&source.metric), average(&found))
        }
        _ => {
            let text = "invalid object metric source: neither a value target nor an average value target was set";
            return Err(Refusal::new(REASON, WHAT, text.to_owned()));
        }
    };
    let status = ObjectMetricStatus {
        described_object: source.described_object.clone(),
        metric: source.metric.clone(),
        current,
    };
    let status = MetricStatus { type_: "Object".to_owned(), object: Some(status), ..MetricStatus::default() };
    Ok(Offer { replicas: found.replicas, metric, status })
}

fn external(
    source: &ExternalMetricSource,
    reading: Result<Reading, String>,
    workload: &Workload<'_>,
    namespace: &str,
) -> Result<Offer, Refusal> {
    const REASON: &str = "FailedGetExternalMetric";
    let (name, target) = (&source.metric.name, &source.target);
    let what = format!("failed to get {name} external metric value");
    let selector = go_string(source.metric.selector.as_ref());
    let usage = reading
        .map(|reading| reading.total())
        .map_err(|why| format!("unable to get external metric {namespace}/{name}/{selector}: {why}"));
    let (found, current) = match (&target.average_value, &target.value) {
        (Some(value), _) => {
            let what = format!("{what}: failed to get {name} external metric");
            let usage = usage.map_err(|message| Refusal::new(REASON, &what, message))?;
            let found = by_average(workload, usage, milli(value));
            (found, average(&found))
        }
        (None, Some(value)) => {
            let what = format!("{what}: failed to get external metric {name}");
            let found = usage.and_then(|usage| by_value(workload, usage, milli(value)));
            let found = found.map_err(|message| Refusal::new(REASON, &what, message))?;
            (found, total(&found))
        }
        (None, None) => {
            let text = "invalid external metric source: neither a value target nor an average value target was set";
            return Err(Refusal::new(REASON, &what, text.to_owned()));
        }
    };
    let status = ExternalMetricStatus { metric: source.metric.clone(), current };
    let status = MetricStatus { type_: "External".to_owned(), external: Some(status), ..MetricStatus::default() };
    Ok(Offer { replicas: found.replicas, metric: external_name(&source.metric), status })
}

fn quantity(milli: i64, format: Format) -> Quantity {
    Quantity(Amount::from_milli(milli).written_as(format).to_string())
}

fn average(found: &Found) -> MetricValueStatus {
    let usage = quantity(found.usage, Format::DecimalSi);
    MetricValueStatus { average_value: Some(usage), ..MetricValueStatus::default() }
}

fn total(found: &Found) -> MetricValueStatus {
    let usage = quantity(found.usage, Format::DecimalSi);
    MetricValueStatus { value: Some(usage), ..MetricValueStatus::default() }
}

fn external_name(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name, go_string(metric.selector.as_ref()))
}

/// A selector as Go prints it.
fn go_string(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let mut text = "&LabelSelector{MatchLabels:map[string]string{".to_owned();
    for (key, value) in selector.match_labels.iter().flatten() {
        let _ = write!(text, "{key}: {value},");
    }
    text.push_str("},MatchExpressions:[]LabelSelectorRequirement{");
    for one in selector.match_expressions.iter().flatten() {
        let values = one.values.as_deref().unwrap_or_default().join(" ");
        let _ =
            write!(text, "LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", one.key, one.operator);
    }
    text.push_str("},}");
    text
}

#[cfg(test)]
mod tests;
