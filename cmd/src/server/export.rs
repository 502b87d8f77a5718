//! The `export` section of a server's configuration, and the HTTP requests that carry exported metrics and logs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use pintle_apiserver::webhook::Receiver;
use pintle_collector::Sink;
use serde::{Deserialize, Serialize};

use super::limits::{EXPORT_RESPONSE_BYTES, EXPORT_TIMEOUT};
use super::observability;

const USER_AGENT: (&str, &str) = ("user-agent", concat!("pintle/", env!("CARGO_PKG_VERSION")));
const METRICS_HEADERS: &[(&str, &str)] = &[
    ("content-type", "application/x-protobuf"),
    ("content-encoding", "snappy"),
    ("x-prometheus-remote-write-version", "0.1.0"),
    USER_AGENT,
];
const LOGS_HEADERS: &[(&str, &str)] = &[("content-type", "application/json"), ("content-encoding", "gzip"), USER_AGENT];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Export {
    /// A receiver of Prometheus's remote write protocol 1.0.
    pub(super) metrics: Option<Destination>,
    /// A receiver of Loki's push API, for container logs.
    pub(super) logs: Option<Destination>,
    /// Labels that all exported series and streams get, such as `cluster: prod`.
    pub(super) labels: BTreeMap<String, String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Destination {
    /// The whole URL, such as `https://host/api/v1/write` or `https://host/loki/api/v1/push`. It is never shown.
    url: String,
    /// The CA bundle that verifies the receiver's certificate. Default: the system's roots.
    ca_file: Option<PathBuf>,
    /// A file with the value of the `Authorization` header, such as `Bearer TOKEN`. It is read for each request.
    authorization_file: Option<PathBuf>,
    /// The header `X-Scope-OrgID`, for receivers with several tenants.
    tenant: Option<String>,
}

impl std::fmt::Debug for Destination {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Destination").finish_non_exhaustive()
    }
}

pub(super) struct Exporters(BTreeMap<Sink, Exporter>);

struct Exporter {
    receiver: Receiver,
    headers: HeaderMap,
    authorization_file: Option<PathBuf>,
}

impl Export {
    pub(super) fn exporters(&self, retention: &pintle_collector::Options) -> Result<Exporters> {
        for name in self.labels.keys() {
            let is_name = name.starts_with(|first: char| first.is_ascii_alphabetic())
                && name.chars().all(|one| one.is_ascii_alphanumeric() || one == '_');
            ensure!(is_name, "export: labels: {name:?} is not a label name; use letters, digits and _");
        }
        let sinks = [
            (Sink::Metrics, "metrics", &self.metrics, METRICS_HEADERS, retention.metrics_bytes),
            (Sink::Logs, "logs", &self.logs, LOGS_HEADERS, retention.logs_bytes),
        ];
        let mut exporters = BTreeMap::new();
        for (sink, key, destination, headers, retained) in sinks {
            let Some(destination) = destination else { continue };
            ensure!(
                retained > 0,
                "export: {key} needs a `records: {key}-size` above 0, because nothing is collected otherwise"
            );
            exporters.insert(sink, destination.exporter(headers).with_context(|| format!("export: {key}"))?);
        }
        Ok(Exporters(exporters))
    }
}

impl Destination {
    fn exporter(&self, headers: &[(&'static str, &'static str)]) -> Result<Exporter> {
        let mut headers: HeaderMap = headers
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        if let Some(tenant) = &self.tenant {
            headers.insert("x-scope-orgid", HeaderValue::from_bytes(tenant.as_bytes()).context("tenant")?);
        }
        if let Some(path) = &self.authorization_file {
            authorization(std::fs::read(path)).with_context(|| format!("authorization-file {}", path.display()))?;
        }
        let receiver = observability::receiver("url", &self.url, self.ca_file.as_deref())?;
        Ok(Exporter { receiver, headers, authorization_file: self.authorization_file.clone() })
    }
}

fn authorization(content: std::io::Result<Vec<u8>>) -> Result<HeaderValue> {
    let content = content?;
    ensure!(content.trim_ascii().contains(&b' '), "write the scheme and the credential, such as `Bearer TOKEN`");
    let mut value = HeaderValue::from_bytes(content.trim_ascii()).context("it has more than one line")?;
    value.set_sensitive(true);
    Ok(value)
}

impl Exporters {
    /// Returns the status code and the start of the response.
    pub(super) async fn send(&self, sink: Sink, body: Bytes) -> Result<(u16, String), String> {
        let Exporter { receiver, headers, authorization_file } = self.0.get(&sink).ok_or("there is no receiver")?;
        let mut headers = headers.clone();
        if let Some(path) = authorization_file {
            let value =
                authorization(tokio::fs::read(path).await).map_err(|error| format!("authorization-file: {error}"))?;
            headers.insert(AUTHORIZATION, value);
        }
        let (code, text) = receiver.send(headers, body, EXPORT_TIMEOUT).await?;
        Ok((code.as_u16(), String::from_utf8_lossy(&text[..text.len().min(EXPORT_RESPONSE_BYTES)]).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_export_is_refused_without_its_password() {
        let retention = pintle_collector::Options { logs_bytes: 0, ..Default::default() };
        for (text, words) in [
            ("metrics: {url: 'https://me:secret@host/'}", "export: metrics: url"),
            ("metrics: {url: 'http://host/secret', authorization-file: /dev/null}", "Bearer TOKEN"),
            ("logs: {url: 'http://host/secret'}", "logs-size` above 0"),
            ("labels: {a-b: c}", "not a label name"),
        ] {
            let export: Export = serde_saphyr::from_str(text).expect(text);
            let error = format!("{:#} {export:?}", export.exporters(&retention).err().expect(text));
            assert!(error.contains(words) && !error.contains("secret"), "{error}");
        }
    }
}
