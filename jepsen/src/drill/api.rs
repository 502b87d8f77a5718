//! A client for one address of the Kubernetes API, with the credentials of a kubeconfig.
//!
//! Always holds: a request is sent once, so a write that took effect twice was doubled by the cluster.

use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use http_body_util::Full;
use kube::client::{Body, ConfigExt};
use kube::config::{Config, KubeConfigOptions};
use pintle_base::clock;
use pintle_common::kube_access;
use serde_json::Value;
use tower::BoxError;

use super::plan::Access;

/// Short, because a probe that waits for a lost request would overstate an outage.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// For all other requests. They may wait for admission webhooks or a credential plugin.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The request had no effect.
    #[error("{message} ({code})")]
    Rejected { code: u16, message: String },
    /// The request may have taken effect.
    #[error("{0}")]
    Unknown(String),
}

#[derive(Clone)]
pub(super) struct Api {
    client: kube::Client,
    timeout: Duration,
    pub address: String,
}

pub(super) async fn config(Access { kubeconfig, context }: &Access) -> anyhow::Result<Config> {
    let options = KubeConfigOptions { context: context.clone(), ..KubeConfigOptions::default() };
    let file = kube_access::read(std::slice::from_ref(kubeconfig))?;
    Config::from_custom_kubeconfig(file, &options).await.with_context(|| format!("read {}", kubeconfig.display()))
}

impl Api {
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let http = kube_access::http_client(config)?;
        let send = tower::service_fn(move |request: Request<Body>| {
            let (http, (parts, body)) = (http.clone(), request.into_parts());
            async move {
                let request = Request::from_parts(parts, Full::new(body.collect_bytes().await?));
                Ok::<_, BoxError>(http.request(request).await?)
            }
        });
        let service = tower::ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer().context("get the kubeconfig's token")?)
            .layer(config.extra_headers_layer().context("read the kubeconfig's user")?)
            .service(send);
        let address = config.cluster_url.authority().map(ToString::to_string).unwrap_or_default();
        Ok(Self { client: kube::Client::new(service, "default"), timeout: REQUEST_TIMEOUT, address })
    }

    /// This client with the timeout of probes.
    pub fn for_probes(&self) -> Self {
        self.with_timeout(PROBE_TIMEOUT)
    }

    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// A client for the server at `host:port`, as with kubectl's `--server`.
    pub fn of_server(config: &Config, address: &str) -> anyhow::Result<Self> {
        let url = format!("https://{address}").parse::<http::Uri>().ok();
        let url = url.filter(|url| url.port().is_some() && url.authority().is_some_and(|found| found == address));
        let mut config = config.clone();
        config.cluster_url = url.ok_or_else(|| anyhow!("the server {address:?} is not HOST:PORT"))?;
        Self::new(&config)
    }

    pub async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.send(Method::GET, path, &Value::Null).await
    }

    pub async fn create(&self, collection: &str, object: &Value) -> Result<Value, Failure> {
        self.send(Method::POST, collection, object).await
    }

    /// Sends a request; a PATCH is a JSON patch. A response that is not JSON is returned as null.
    pub async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Value, Failure> {
        Ok(serde_json::from_slice(&self.exchange(method, path, body).await?).unwrap_or_default())
    }

    pub async fn get_text(&self, path: &str) -> Result<String, Failure> {
        let body = self.exchange(Method::GET, path, &Value::Null).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    async fn exchange(&self, method: Method, path: &str, body: &Value) -> Result<Bytes, Failure> {
        let media_type = if method == Method::PATCH { "application/json-patch+json" } else { "application/json" };
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let exchange = async {
            let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, media_type);
            let response = self.client.send(request.body(body.into())?).await?;
            anyhow::Ok((response.status(), response.into_body().collect_bytes().await?))
        };
        let (status, body) = match clock::timeout(self.timeout, exchange).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Err(Failure::Unknown(error.root_cause().to_string())),
            Err(_) => return Err(Failure::Unknown(format!("no response within {:?}", self.timeout))),
        };
        if status.is_success() {
            return Ok(body);
        }
        let object: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = object["message"].as_str().map_or_else(|| failed_checks(&body), str::to_owned);
        Err(match status.is_client_error() {
            true => Failure::Rejected { code: status.as_u16(), message },
            false => Failure::Unknown(format!("{message} ({})", status.as_u16())),
        })
    }

    /// Checks that the server is ready, and serves a linearizable read: `/readyz` can lag behind a lost quorum.
    pub async fn check_health(&self) -> Result<(), Failure> {
        self.get("/readyz").await?;
        self.get("/api/v1/namespaces/default").await.map(drop)
    }
}

/// The elements of a list, or none if it is absent.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// A string, or the empty one if it is absent.
pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// The failed checks in the text of a health endpoint, or else its first line.
fn failed_checks(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let failed: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("[-]")).collect();
    let summary =
        if failed.is_empty() { text.lines().next().unwrap_or_default().to_owned() } else { failed.join(", ") };
    summary.chars().take(200).collect()
}

#[cfg(test)]
impl Api {
    /// A server that responds after `delay`, with the status code and the body that `respond` returns for the path.
    pub fn fake(delay: Duration, respond: impl Fn(&str) -> (u16, String) + Send + 'static) -> Self {
        let service = tower::service_fn(move |request: Request<Body>| {
            let (code, body) = respond(request.uri().path());
            async move {
                clock::sleep(delay).await;
                http::Response::builder().status(code).body(Full::new(Bytes::from(body)))
            }
        });
        Self { client: kube::Client::new(service, "default"), timeout: REQUEST_TIMEOUT, address: "fake".to_owned() }
    }
}
