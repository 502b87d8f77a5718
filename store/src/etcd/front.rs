//! The service of a port: calls of KV go straight to their service, everything else through a router.
//!
//! A router keeps each service behind several boxed layers, and every request costs an allocation and a clone per
//! layer. For a get that was a tenth of the work of the serving thread.

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response};
use axum::routing::future::RouteFuture;
use futures::future::{Either, Ready, ready};
use pintle_proto::etcdserverpb::kv_server::{KvServer, SERVICE_NAME};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tower::util::{MapResponse, MapResponseLayer};
use tower::{Layer, Service};

use super::browser;
use super::instrument::{Instrumented, MetricsLayer};
use super::interceptor::{AuthInterceptor, AuthLayer};
use super::kv::Kv;
use super::pieces::unpacked;
use crate::limits;
use crate::store::Store;

type AxumBody = fn(Response<tonic::body::Body>) -> Response<Body>;
type Refused = Ready<Result<Response<Body>, Infallible>>;
type Direct = Instrumented<AuthInterceptor<MapResponse<KvServer<Kv>, AxumBody>>>;

/// Serves a port. Cheap to clone.
#[derive(Clone)]
pub struct Front {
    pub(super) entry: PortService,
    pub(super) http2: Http2,
    /// See [`Self::with_refusals_after`].
    pub(super) policy_loaded: Option<CancellationToken>,
    /// See [`Self::with_policy_changes`].
    pub(super) policy_changes: Option<watch::Receiver<()>>,
}

/// Settings of HTTP/2 connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Http2 {
    /// Maximum concurrent streams of one connection.
    pub streams: u32,
    /// Silence after which a client is pinged.
    pub ping_after: Duration,
    /// Timeout of a ping, after which the connection is closed.
    pub ping_answer: Duration,
}

impl Default for Http2 {
    fn default() -> Self {
        Self::new(limits::STREAMS_PER_CONNECTION, limits::KEEP_ALIVE, limits::KEEP_ALIVE_TIMEOUT)
    }
}

impl Http2 {
    /// Settings as requested, within limits. In etcd 0 means gRPC's default: unlimited streams, and a ping after two
    /// hours. Here intervals stay between [`limits::KEEP_ALIVE_LEAST`] and [`limits::KEEP_ALIVE_MOST`].
    pub fn new(streams: u32, ping_after: Duration, ping_answer: Duration) -> Self {
        let or = |time: Duration, otherwise| if time.is_zero() { otherwise } else { time };
        Self {
            streams: if streams == 0 { u32::MAX } else { streams },
            ping_after: or(ping_after, limits::KEEP_ALIVE_MOST)
                .clamp(limits::KEEP_ALIVE_LEAST, limits::KEEP_ALIVE_MOST),
            ping_answer: or(ping_answer, limits::KEEP_ALIVE_TIMEOUT),
        }
    }
}

/// The service of a port.
#[derive(Clone)]
pub(super) struct PortService {
    /// The store, whose options say which web pages are served. `None` where every request is rejected anyway.
    store: Option<Store>,
    kv: Option<Direct>,
    others: Router,
}

impl PortService {
    /// The largest JSON body that is read.
    pub fn json_bytes(&self) -> usize {
        let request_bytes = self.store.as_ref().map_or(limits::REQUEST_BYTES, |store| store.options().request_bytes);
        limits::gateway_bytes(request_bytes)
    }
}

impl Front {
    /// A port with gRPC. `others` also serves KV, for the JSON gateway.
    pub(super) fn with_kv(store: &Store, kv: KvServer<Kv>, others: Router) -> Self {
        // Encoded responses replace the empty ones here, within the layers that count bytes.
        let body: AxumBody = |response| unpacked(response.map(Body::new));
        let kv = MapResponseLayer::new(body).layer(kv);
        let kv = AuthLayer { store: store.clone() }.layer(kv);
        let kv = MetricsLayer { store: store.clone() }.layer(kv);
        PortService { store: Some(store.clone()), kv: Some(kv), others }.into()
    }

    /// A port without gRPC.
    pub(super) fn without_kv(store: &Store, others: Router) -> Self {
        PortService { store: Some(store.clone()), kv: None, others }.into()
    }

    /// Internal. Returns this front with further HTTP routes, for every client that the port admits.
    #[doc(hidden)]
    #[must_use]
    pub fn with_routes(mut self, routes: Router) -> Self {
        self.entry.others = self.entry.others.merge(routes);
        self
    }

    /// Internal. Returns this front for a port that cannot judge all certificates until `policy_loaded` is cancelled.
    /// A connection that it refuses before then waits for that, and is judged again.
    #[doc(hidden)]
    #[must_use]
    pub fn with_refusals_after(self, policy_loaded: CancellationToken) -> Self {
        Self { policy_loaded: Some(policy_loaded), ..self }
    }

    /// Internal. Returns this front for a port whose certificates can be revoked. After each of the `changes`, open
    /// connections are judged again, and closed if the result differs.
    #[doc(hidden)]
    #[must_use]
    pub fn with_policy_changes(self, changes: watch::Receiver<()>) -> Self {
        Self { policy_changes: Some(changes), ..self }
    }

    /// Returns this front with other HTTP/2 settings.
    #[must_use]
    pub fn with_http2(self, http2: Http2) -> Self {
        Self { http2, ..self }
    }
}

impl From<Router> for Front {
    fn from(others: Router) -> Self {
        PortService { store: None, kv: None, others }.into()
    }
}

impl From<PortService> for Front {
    fn from(entry: PortService) -> Self {
        Self { entry, http2: Http2::default(), policy_loaded: None, policy_changes: None }
    }
}

impl Service<Request<Body>> for PortService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<<Direct as Service<Request<Body>>>::Future, Either<RouteFuture<Infallible>, Refused>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(())) // all inner services are always ready
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if let Some(refusal) = self.store.as_ref().and_then(|store| browser::refusal(store.options(), &request)) {
            return Either::Right(Either::Right(ready(Ok(refusal))));
        }
        match &mut self.kv {
            Some(kv) if is_of_kv(request.uri().path()) => Either::Left(kv.call(request)),
            _ => Either::Right(Either::Left(self.others.call(request))),
        }
    }
}

fn is_of_kv(path: &str) -> bool {
    path.strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME)).is_some_and(|rest| rest.starts_with('/'))
}
