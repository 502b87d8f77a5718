//! The kubelet port, for tools that query nodes directly, such as Prometheus and monitoring agents. It is disabled by
//! default.
//!
//! Flow: TLS → bearer token → TokenReview and SubjectAccessReview → the handlers of [`super::api`].
//!
//! Invariants: only read-only paths are served; an unauthenticated client learns nothing; every request that is served
//! has had its own TokenReview, so that a revoked token is refused at once.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::PostParams;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_client::SharedReflector;
use pintle_dataplane::tls;
use sha2::{Digest, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::api::{self, Reply};
use crate::limits;
use crate::pods::Context;

/// Path prefix, the Node subresource that authorizes it, and an alternative subresource that does too.
const PARTS: [(&str, &str, Option<&str>); 6] = [
    ("/metrics", "metrics", None),
    ("/stats", "stats", None),
    ("/pods", "pods", Some("proxy")),
    ("/runningpods", "pods", Some("proxy")),
    ("/healthz", "healthz", Some("proxy")),
    ("/", "proxy", None),
];

/// How long an authorization decision is cached: (allowed, denied).
const CACHE_TTL: (Duration, Duration) = (Duration::from_secs(120), Duration::from_secs(10));

pub struct Port {
    pub client: kube::Client,
    pub pods: SharedReflector<Pod>,
    pub context: Arc<Context>,
    /// Cached decisions, by a hash of the token and the subresource.
    pub known: Mutex<BTreeMap<[u8; 32], (Instant, StatusCode)>>,
}

/// Returns the Node subresources that authorize `path`. One of them is sufficient.
fn parts(path: &str) -> impl Iterator<Item = &'static str> {
    let below = |root: &str| path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let row = PARTS.iter().find(|(root, ..)| *root == "/" || below(root));
    row.into_iter().flat_map(|(_, part, other)| std::iter::once(*part).chain(*other))
}

impl Port {
    /// Serves until it is dropped.
    pub async fn run(self: Arc<Self>, address: SocketAddr) {
        let (listener, tls) = match (TcpListener::bind(address).await, acceptor(&self.context.node_name, address)) {
            (Ok(listener), Ok(tls)) => (listener, tls),
            (Err(error), _) => {
                tracing::error!(%error, %address, "the kubelet's port cannot be opened; kubelet-port sets another one");
                return;
            }
            (_, Err(error)) => {
                tracing::error!(error, "the kubelet's port cannot be opened");
                return;
            }
        };
        let permits = Arc::new(Semaphore::new(limits::KUBELET_CONNECTIONS));
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = connections.join_next() => continue,
            };
            let (Ok((stream, _)), Ok(permit)) = (accepted, Arc::clone(&permits).try_acquire_owned()) else {
                clock::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let (port, tls) = (Arc::clone(&self), tls.clone());
            connections.spawn(async move {
                port.serve(stream, tls).await;
                drop(permit);
            });
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, tls: TlsAcceptor) {
        let Ok(Ok(stream)) = clock::timeout(limits::HTTP_HELLO, tls.accept(stream)).await else { return };
        let service = service_fn(|request: Request<Incoming>| {
            let port = Arc::clone(&self);
            async move { Ok::<_, Infallible>(port.respond(&request).await) }
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(limits::HTTP_HEAD).max_buf_size(limits::HTTP_HEADERS);
        let _ = builder.serve_connection(TokioIo::new(stream), service).await; // a client that disconnects needs no response
    }

    async fn respond<B>(&self, request: &Request<B>) -> Reply {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return api::refused(StatusCode::METHOD_NOT_ALLOWED);
        }
        let token = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token =
            token.and_then(|value| value.split_once(' ')).filter(|(kind, _)| kind.eq_ignore_ascii_case("bearer"));
        let path = request.uri().path();
        let code = match token {
            Some((_, token)) => self.authorize(token.trim(), path).await,
            None => StatusCode::UNAUTHORIZED,
        };
        if code == StatusCode::OK {
            return api::shown(request.method(), path, &self.pods, &self.context).await;
        }
        let mut reply = api::plain(code, &format!("{}\n", code.canonical_reason().unwrap_or_default()));
        if code == StatusCode::UNAUTHORIZED {
            reply.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        reply
    }

    /// Returns OK if the token's user may read `path`.
    async fn authorize(&self, token: &str, path: &str) -> StatusCode {
        let part = parts(path).next().unwrap_or_default();
        let key: [u8; 32] = Sha256::new().chain_update(part).chain_update([0]).chain_update(token).finalize().into();
        let known = self.known.lock().get(&key).copied();
        let is_allowed = match known.filter(|(until, _)| *until > clock::now()) {
            Some((_, StatusCode::OK)) => true,
            Some((_, refusal)) => return refusal,
            None => false,
        };

        let result = clock::timeout(limits::REFERENCE_SILENCE, self.review(token, path, is_allowed)).await;
        let code = match result {
            Ok(Ok(code)) => code,
            Ok(Err(error)) => {
                tracing::warn!(error = %Chain(&error), "cannot authorize a request to the kubelet port");
                return StatusCode::SERVICE_UNAVAILABLE;
            }
            Err(_) => return StatusCode::SERVICE_UNAVAILABLE,
        };
        // The permission was not checked again, so its entry keeps its expiry.
        if is_allowed && code == StatusCode::OK {
            return code;
        }

        let holds = if code == StatusCode::OK { CACHE_TTL.0 } else { CACHE_TTL.1 };
        let mut known = self.known.lock();
        known.retain(|_, (until, _)| *until > clock::now());
        if known.len() < limits::KUBELET_CONNECTIONS {
            known.insert(key, (clock::now() + holds, code));
        }
        code
    }

    /// Authenticates the token, and authorizes its user unless the cache says that it `is_allowed`.
    async fn review(&self, token: &str, path: &str, is_allowed: bool) -> Result<StatusCode, kube::Error> {
        let (reviews, params): (Api<TokenReview>, _) = (Api::all(self.client.clone()), PostParams::default());
        let spec = TokenReviewSpec { token: token.to_owned(), ..TokenReviewSpec::default() };
        let review = reviews.create(&params, &TokenReview { spec, ..TokenReview::default() }).await?;
        let user = review.status.filter(|status| status.authenticated == Some(true)).and_then(|status| status.user);
        let Some(user) = user else { return Ok(StatusCode::UNAUTHORIZED) };
        if is_allowed {
            return Ok(StatusCode::OK);
        }

        let access_reviews: Api<SubjectAccessReview> = Api::all(self.client.clone());
        for part in parts(path) {
            let node = ResourceAttributes {
                verb: Some("get".to_owned()),
                version: Some("v1".to_owned()),
                resource: Some("nodes".to_owned()),
                subresource: Some(part.to_owned()),
                name: Some(self.context.node_name.clone()),
                ..ResourceAttributes::default()
            };
            let spec = SubjectAccessReviewSpec {
                user: user.username.clone(),
                uid: user.uid.clone(),
                groups: user.groups.clone(),
                extra: user.extra.clone(),
                resource_attributes: Some(node),
                ..SubjectAccessReviewSpec::default()
            };
            let review =
                access_reviews.create(&params, &SubjectAccessReview { spec, ..SubjectAccessReview::default() }).await?;
            if review.status.is_some_and(|status| status.allowed) {
                return Ok(StatusCode::OK);
            }
        }
        Ok(StatusCode::FORBIDDEN)
    }
}

/// Builds an acceptor with a self-signed certificate. As with most kubelets, tools do not verify it.
fn acceptor(node: &str, address: SocketAddr) -> Result<TlsAcceptor, String> {
    let own = tls::own(vec![node.to_owned(), address.ip().to_string()], node)?;
    tls::acceptor(tls::single(own), &["http/1.1"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_needs_its_own_right() {
        for (path, expected) in [
            ("/metrics/cadvisor", &["metrics"][..]),
            ("/metrics", &["metrics"]),
            ("/metricsx", &["proxy"]),
            ("/stats/summary", &["stats"]),
            ("/pods/", &["pods", "proxy"]),
            ("/healthz", &["healthz", "proxy"]),
            ("/configz", &["proxy"]),
        ] {
            assert_eq!(parts(path).collect::<Vec<_>>(), expected, "{path}");
        }
    }
}
