//! Clients for the resource, custom and external metrics APIs, which aggregated servers provide.
//!
//! Invariant: a user-chosen name is always escaped into one path segment.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, MetricIdentifier, MetricSpec};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pintle_api::quantity::Quantity;
use pintle_api::selector::Labels;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::metric::Reading;
use super::replicas::{Sample, Samples};
use super::target::resource_of;
use crate::runtime::message;

const RESOURCE: &str = "metrics.k8s.io";
const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";
/// Versions of the custom metrics that are understood; they differ in names that are not read here.
const CUSTOM_VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
/// The default window of a custom metric.
const WINDOW: SignedDuration = SignedDuration::from_secs(60);

/// The characters to escape: all but those that are literal in both a path and a query.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

// Servers written in Go say `null` for a list or map without anything in it.
#[derive(Deserialize)]
#[serde(bound(deserialize = "T: Deserialize<'de>"))]
struct List<T> {
    #[serde(default = "Vec::new", deserialize_with = "or_default")]
    items: Vec<T>,
}

#[derive(Deserialize)]
struct PodMetrics {
    metadata: ObjectMeta,
    timestamp: Option<Time>,
    #[serde(default, deserialize_with = "or_default")]
    window: String,
    #[serde(default, deserialize_with = "or_default")]
    containers: Vec<ContainerMetrics>,
}

#[derive(Deserialize)]
struct ContainerMetrics {
    name: String,
    #[serde(default, deserialize_with = "or_default")]
    usage: BTreeMap<String, Milli>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MetricValue {
    #[serde(default, deserialize_with = "or_default")]
    described_object: ObjectReference,
    timestamp: Option<Time>,
    #[serde(alias = "window")]
    window_seconds: Option<i64>,
    #[serde(default)]
    value: Milli,
}

/// A quantity in milli-units. An invalid one fails the response: read as zero, it would scale the workload down.
#[derive(Default)]
struct Milli(i64);

impl<'de> Deserialize<'de> for Milli {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        match Quantity::from_value(&value) {
            Ok(quantity) => Ok(Self(quantity.milli())),
            // Go decodes `null` as zero.
            Err(_) if value.is_null() => Ok(Self(0)),
            Err(_) => Err(serde::de::Error::custom("a metric's value is not a quantity")),
        }
    }
}

fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Reads metrics of the pods that `selector` matches, and object and external metrics in their namespace.
pub struct Reader<'a> {
    pub client: &'a kube::Client,
    pub namespace: &'a str,
    pub selector: &'a Labels,
}

impl Reader<'_> {
    /// Reads one metric.
    ///
    /// # Errors
    /// The reason why it is unavailable, worded for conditions.
    pub async fn read(&self, spec: &MetricSpec) -> Result<Reading, String> {
        if let Some(source) = &spec.resource {
            return self.resource(&source.name, None).await;
        }
        if let Some(source) = &spec.container_resource {
            return self.resource(&source.name, Some(&source.container)).await;
        }
        if let Some(source) = &spec.pods {
            return self.pods(&source.metric).await;
        }
        if let Some(source) = &spec.object {
            return self.object(&source.metric, &source.described_object).await;
        }
        match &spec.external {
            Some(source) => self.external(&source.metric).await,
            None => Err("no metric source".to_owned()),
        }
    }

    async fn resource(&self, resource: &str, container: Option<&str>) -> Result<Reading, String> {
        let path = format!("/apis/{RESOURCE}/v1beta1/namespaces/{}/pods", self.namespace);
        let query = [("labelSelector", self.selector.to_string())];
        let list: List<PodMetrics> = get(self.client, &path, &query, &format!("pods.{RESOURCE}"))
            .await
            .map_err(|why| format!("unable to fetch metrics from resource metrics API: {why}"))?;
        if list.items.is_empty() {
            return Err("no metrics returned from resource metrics API".to_owned());
        }
        let samples = list.items.into_iter().filter_map(|pod| {
            let value = usage(&pod.containers, resource, container)?;
            let window = pod.window.parse().unwrap_or(SignedDuration::ZERO);
            Some((pod.metadata.name?, Sample { value, at: time(pod.timestamp), window }))
        });
        Ok(Reading::Pods(samples.collect()))
    }

    async fn pods(&self, metric: &MetricIdentifier) -> Result<Reading, String> {
        let items = self.custom(metric, "pods", Some("*")).await?;
        if items.is_empty() {
            return Err("no metrics returned from custom metrics API".to_owned());
        }
        let samples: Samples = items
            .into_iter()
            .filter_map(|item| {
                let window = item.window_seconds.map_or(WINDOW, SignedDuration::from_secs);
                let sample = Sample { value: item.value.0, at: time(item.timestamp), window };
                Some((item.described_object.name?, sample))
            })
            .collect();
        Ok(Reading::Pods(samples))
    }

    async fn object(
        &self,
        metric: &MetricIdentifier,
        described: &CrossVersionObjectReference,
    ) -> Result<Reading, String> {
        let group = described.api_version.as_deref().and_then(|version| version.split_once('/')).map_or("", |(g, _)| g);
        // An autoscaler sees its own namespace only, whatever name is given.
        let items = if (group, described.kind.as_str()) == ("", "Namespace") {
            self.custom(metric, "metrics", None).await?
        } else {
            let resource = resource_of(self.client, described).await.map_err(|why| {
                let kind =
                    if group.is_empty() { described.kind.clone() } else { format!("{}.{group}", described.kind) };
                format!("unable to fetch metrics from custom metrics API: unable to map kind {kind} to resource: {why}")
            })?;
            let resource = if group.is_empty() { resource.plural } else { format!("{}.{group}", resource.plural) };
            self.custom(metric, &resource, Some(&described.name)).await?
        };
        match &items[..] {
            [item] => Ok(Reading::Values(vec![item.value.0])),
            _ => Err(format!(
                "unable to fetch metrics from custom metrics API: the custom metrics API server returned {} results when \
                 we asked for exactly one",
                items.len()
            )),
        }
    }

    /// Reads a custom metric of one `object` of `resource`, of all (`*`) whose labels match, or of the namespace itself
    /// if `object` is `None`.
    async fn custom(
        &self,
        metric: &MetricIdentifier,
        resource: &str,
        object: Option<&str>,
    ) -> Result<Vec<MetricValue>, String> {
        let failed = |why| format!("unable to fetch metrics from custom metrics API: {why}");
        let version = self.custom_version().await.map_err(failed)?;
        let name = object.map(|name| if name == "*" { "/*".to_owned() } else { format!("/{}", escaped(name)) });
        let of = format!("{resource}{}", name.unwrap_or_default());
        let path = format!("/apis/{CUSTOM}/{version}/namespaces/{}/{of}/{}", self.namespace, escaped(&metric.name));
        let pods = if object == Some("*") { self.selector.to_string() } else { String::new() };
        let query = [("labelSelector", pods), ("metricLabelSelector", selector(metric)?)];
        let about = format!("{resource}.{CUSTOM} {}", object.unwrap_or(&metric.name));
        let list: List<MetricValue> = get(self.client, &path, &query, &about).await.map_err(failed)?;
        Ok(list.items)
    }

    async fn custom_version(&self) -> Result<String, String> {
        let groups = self.client.list_api_groups().await.map_err(|error| message(&error))?.groups;
        let group = groups.into_iter().find(|group| group.name == CUSTOM);
        let group = group.ok_or_else(|| format!("no custom metrics API ({CUSTOM}) registered"))?;
        let mut versions = group.preferred_version.into_iter().chain(group.versions).map(|version| version.version);
        let known = versions.find(|version| CUSTOM_VERSIONS.contains(&version.as_str()));
        known.ok_or_else(|| "no known available metric versions found".to_owned())
    }

    /// Upstream requests the name in lower case, and an adapter may serve it only that way. The name as written comes
    /// first, for the HPAs that rely on it.
    async fn external(&self, metric: &MetricIdentifier) -> Result<Reading, String> {
        let as_written = self.external_named(metric, &metric.name).await;
        let lower_case = metric.name.to_lowercase();
        if as_written.is_ok() || lower_case == metric.name {
            return as_written;
        }
        self.external_named(metric, &lower_case).await.or(as_written)
    }

    async fn external_named(&self, metric: &MetricIdentifier, name: &str) -> Result<Reading, String> {
        let path = format!("/apis/{EXTERNAL}/v1beta1/namespaces/{}/{}", self.namespace, escaped(name));
        let query = [("labelSelector", selector(metric)?)];
        let list: List<MetricValue> = get(self.client, &path, &query, &format!("{name}.{EXTERNAL}"))
            .await
            .map_err(|why| format!("unable to fetch metrics from external metrics API: {why}"))?;
        if list.items.is_empty() {
            return Err("no metrics returned from external metrics API".to_owned());
        }
        Ok(Reading::Values(list.items.iter().map(|item| item.value.0).collect()))
    }
}

/// The summed usage of a pod's containers, or of the named one. `None` if it is missing for any of them.
fn usage(containers: &[ContainerMetrics], resource: &str, container: Option<&str>) -> Option<i64> {
    let mut counted = containers.iter().filter(|one| container.is_none_or(|name| one.name == name)).peekable();
    counted.peek()?;
    counted.try_fold(0i64, |sum, one| Some(sum.saturating_add(one.usage.get(resource)?.0)))
}

fn time(time: Option<Time>) -> Timestamp {
    time.map_or(Timestamp::UNIX_EPOCH, |time| time.0)
}

/// The selector of a metric's labels, as text.
fn selector(metric: &MetricIdentifier) -> Result<String, String> {
    let value = metric.selector.as_ref().and_then(|selector| serde_json::to_value(selector).ok());
    Labels::from_selector(value.as_ref()).map(|labels| labels.to_string()).map_err(|error| error.to_string())
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Reads `path`; `about` names it if it cannot be.
async fn get<T: DeserializeOwned>(
    client: &kube::Client,
    path: &str,
    query: &[(&str, String)],
    about: &str,
) -> Result<T, String> {
    let query: Vec<String> = query
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| format!("{key}={}", escaped(value)))
        .collect();
    let uri = if query.is_empty() { path.to_owned() } else { format!("{path}?{}", query.join("&")) };
    let request = http::Request::get(uri).body(Vec::new()).map_err(|error| error.to_string())?;
    client.request(request).await.map_err(|error| refused(&error, about))
}

/// Words an error as client-go does for a path that is not served, or whose server is unavailable.
fn refused(error: &kube::Error, about: &str) -> String {
    let kube::Error::Api(status) = error else { return message(error) };
    let named = status.details.as_ref().is_some_and(|details| !details.name.is_empty());
    match status.code {
        404 if !named => format!("the server could not find the requested resource (get {about})"),
        503 => format!("the server is currently unable to handle the request (get {about})"),
        _ => message(error),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_metric_value_is_an_error_instead_of_zero() {
        let read =
            |value: Value| serde_json::from_value::<MetricValue>(json!({"value": value})).ok().map(|item| item.value.0);
        assert_eq!(read(json!("1500m")), Some(1500));
        assert_eq!(read(json!(2)), Some(2000));
        assert_eq!(read(json!("NaN")), None);
    }
}
