//! The shared webhook client. It caches the most recently used servers with their connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Method;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::current::Current;
use serde::Serialize;
use serde_json::Value;
use url::Url;

use super::server::{BufferedRequest, BufferedResponse, Server};
use super::target::Target;
use super::{Connection, Services, limits, refusal};
use crate::types::UserInfo;

/// The error of a webhook call. The texts match upstream's client where it has an equivalent.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The client configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The server is unreachable, failed verification, or sent no proper response in time. It may have received the
    /// call.
    #[error("{method} {url:?}: {why}")]
    NoAnswer { method: &'static str, url: String, why: String },
    /// The server responded with an error or with invalid JSON.
    #[error("{0}")]
    Refused(String),
}

/// Calls webhooks and API servers. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    services: Arc<dyn Services>,
    /// This server's client certificate for aggregated API servers.
    own: Option<Current<rustls::ClientConfig>>,
    /// Cached servers, each with the time of its last call.
    servers: Mutex<HashMap<Target, (Arc<Server>, Instant)>>,
}

/// A resolver that reaches no Services.
struct NoServices;

impl Services for NoServices {
    fn connect<'a>(
        &'a self,
        _: &'a UserInfo,
        _: &'a str,
        name: &'a str,
        _: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Connection>, String>> {
        Box::pin(std::future::ready(Err(format!("service {name:?} cannot be reached from here"))))
    }
}

impl Client {
    pub(crate) fn new(services: Arc<dyn Services>, own: Option<Current<rustls::ClientConfig>>) -> Self {
        Self { inner: Arc::new(Inner { services, own, servers: Mutex::default() }) }
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    /// If the response is too large, or none arrives within `timeout`.
    pub(crate) async fn send_request(
        &self,
        target: &Target,
        request: &BufferedRequest,
        timeout: Duration,
    ) -> Result<BufferedResponse, String> {
        let server = self.server(target.clone())?;
        let sent = clock::timeout(timeout, server.send_request(&*self.inner.services, request)).await;
        sent.unwrap_or_else(|_| Err("context deadline exceeded".into()))
    }

    /// Opens a dedicated connection to an API server.
    ///
    /// # Errors
    /// If connecting fails or exceeds `timeout`.
    pub(crate) async fn dial(
        &self,
        user: &UserInfo,
        target: &Target,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, String> {
        let server = self.server(target.clone())?;
        match clock::timeout(timeout, server.dial(&*self.inner.services, user)).await {
            Ok(stream) => stream,
            Err(_) => Err("context deadline exceeded".into()),
        }
    }

    /// A client for servers outside the cluster only.
    pub(crate) fn external() -> Self {
        Self::new(Arc::new(NoServices), None)
    }

    /// Posts `body` to the `url` or `service` in `client_config`, verified by its `caBundle`, and returns the JSON
    /// response.
    ///
    /// The call is cancel-safe. The server may receive it twice if a connection closes meanwhile.
    ///
    /// # Errors
    /// [`CallError`], after `timeout` at the latest.
    pub async fn call(
        &self,
        client_config: &Value,
        body: &(impl Serialize + Sync + ?Sized),
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let target = Target::read(client_config).map_err(CallError::Config)?;
        self.call_at(&target, body, timeout).await
    }

    /// Posts `body` to `target` and returns the JSON response.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub(crate) async fn call_at(
        &self,
        target: &Target,
        body: &(impl Serialize + Sync + ?Sized),
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let document = serde_json::to_vec(body).map_err(|error| CallError::Config(error.to_string()))?;
        let BufferedResponse { code, headers, body } = self.send(target, document.into(), timeout).await?;
        refusal::read(code, &headers, &body).map_err(CallError::Refused)
    }

    /// As [`Client::call_at`], for a call without side effects. It is repeated with backoff while the server responds
    /// with 429 or 5xx, within `timeout`.
    pub(crate) async fn call_with_retries(
        &self,
        target: &Target,
        body: &Value,
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let request = BufferedRequest::post(&target.path_for(timeout), body.to_string().into());
        let (deadline, mut backoff) = (clock::now() + timeout, limits::RETRY_BACKOFF.into_iter());
        loop {
            let left = deadline.saturating_duration_since(clock::now());
            let BufferedResponse { code, headers, body } = self.exchange(target, &request, left).await?;
            let is_transient = code.is_server_error() || code == http::StatusCode::TOO_MANY_REQUESTS;
            match backoff.next().map(Duration::from_millis) {
                Some(pause) if is_transient && clock::now() + pause < deadline => clock::sleep(pause).await,
                _ => return refusal::read(code, &headers, &body).map_err(CallError::Refused),
            }
        }
    }

    /// Posts a document, and checks only that it was accepted.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub(crate) async fn post(&self, target: &Target, document: Bytes, timeout: Duration) -> Result<(), CallError> {
        let BufferedResponse { code, headers, body } = self.send(target, document, timeout).await?;
        match code.is_success() {
            true => Ok(()),
            false => refusal::read(code, &headers, &body).map(drop).map_err(CallError::Refused),
        }
    }

    /// Fetches JSON from an `https` URL, verified against `bundle` (PEM), or against the system's CAs if that is empty.
    /// Follows redirects to other `https` URLs.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub(crate) async fn get(&self, url: &str, bundle: &[u8], timeout: Duration) -> Result<Value, CallError> {
        let (mut url, deadline) = (url.to_owned(), clock::now() + timeout);
        for _ in 0..=limits::REDIRECTS {
            let (target, path) = Target::of_document(&url, bundle).map_err(CallError::Config)?;
            let left = deadline.saturating_duration_since(clock::now());
            let BufferedResponse { code, headers, body } =
                self.exchange(&target, &BufferedRequest::get(&path), left).await?;
            let location = headers.get(http::header::LOCATION).and_then(|location| location.to_str().ok());
            match location.filter(|_| code.is_redirection()) {
                Some(location) => url = redirected(&url, location)?,
                None => return refusal::read(code, &headers, &body).map_err(CallError::Refused),
            }
        }
        Err(CallError::NoAnswer { method: "Get", url, why: format!("stopped after {} redirects", limits::REDIRECTS) })
    }

    async fn send(&self, target: &Target, document: Bytes, timeout: Duration) -> Result<BufferedResponse, CallError> {
        self.exchange(target, &BufferedRequest::post(&target.path_for(timeout), document), timeout).await
    }

    async fn exchange(
        &self,
        target: &Target,
        request: &BufferedRequest,
        timeout: Duration,
    ) -> Result<BufferedResponse, CallError> {
        let url = format!("{}://{}{}", if target.plain { "http" } else { "https" }, target.authority, request.path);
        let method = if request.method == Method::GET { "Get" } else { "Post" };
        let server = self.server(target.clone()).map_err(CallError::Config)?;
        match clock::timeout(timeout, server.send_request(&*self.inner.services, request)).await {
            Ok(response) => response.map_err(|why| CallError::NoAnswer { method, url, why }),
            Err(_) => Err(CallError::NoAnswer { method, url, why: "context deadline exceeded".into() }),
        }
    }

    fn server(&self, target: Target) -> Result<Arc<Server>, String> {
        let mut servers = self.inner.servers.lock();
        if let Some((server, called)) = servers.get_mut(&target) {
            *called = clock::now();
            return Ok(Arc::clone(server));
        }
        let server = Arc::new(Server::new(target.clone(), self.inner.own.as_ref())?);
        if servers.len() >= limits::SERVERS {
            let oldest = servers.iter().min_by_key(|(_, (_, called))| *called).map(|(target, _)| target.clone());
            if let Some(oldest) = oldest {
                servers.remove(&oldest);
            }
        }
        servers.insert(target, (Arc::clone(&server), clock::now()));
        Ok(server)
    }
}

/// Resolves the `Location` of a response to `url`.
pub(super) fn redirected(url: &str, location: &str) -> Result<String, CallError> {
    let resolved = Url::parse(url).and_then(|url| url.join(location));
    resolved.map(String::from).map_err(|error| CallError::Refused(format!("redirect to {location:?}: {error}")))
}
