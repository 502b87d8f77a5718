//! gRPC server metrics: counts calls, their results, messages and bytes. It also rewrites the transport's own errors to
//! etcd's texts.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{self, Context, Poll};

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Request, Response};
use futures::future::{Either, Ready, ready};
use http_body::Frame;
use pin_project_lite::pin_project;
use pintle_base::clock::{self, Instant};
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::responses::Reserved;
use super::frames::{Tally, bytes_of, told};
use super::oversized;
use crate::metrics::Call;
use crate::store::Store;

#[derive(Clone)]
pub(super) struct MeterLayer {
    pub store: Store,
}

#[derive(Clone)]
pub(super) struct Meter<S> {
    store: Store,
    inner: S,
}

impl<S> Layer<S> for MeterLayer {
    type Service = Meter<S>;

    fn layer(&self, inner: S) -> Meter<S> {
        Meter { store: self.store.clone(), inner }
    }
}

impl<S> Service<Request<Body>> for Meter<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<Answering<S::Future>, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Some(call) = Call::of(request.uri().path()) else {
            return Either::Left(Answering { inner: self.inner.call(request), ending: None });
        };
        let version = request
            .headers()
            .get("client-api-version")
            .map_or(Ok("unknown"), |version| std::str::from_utf8(version.as_bytes()));
        let Ok(version) = version else {
            let refused = Status::invalid_argument("etcdserver: invalid client api version").into_http();
            return Either::Right(ready(Ok(refused)));
        };
        self.store.metrics().calls.started(call, version);
        let (store, mut tally) = (self.store.clone(), Tally::default());
        let received = move |frame: &Frame<Bytes>| {
            let metrics = store.metrics();
            metrics.counters.received.inc_by(bytes_of(frame) as u64);
            metrics.calls.received(call, frame.data_ref().map_or(0, |data| tally.count(data)));
        };
        let request = request.map(|body| told(body, received));
        let began = call.is_quick().then(clock::now);
        let ending = Some(Ending { store: self.store.clone(), call, began, told: false });
        Either::Left(Answering { inner: self.inner.call(request), ending })
    }
}

/// Counts the result of a call exactly once: its status, or "cancelled" if the client went away.
struct Ending {
    store: Store,
    call: Call,
    /// Start of the call; `None` for streams and other calls that may take long.
    began: Option<Instant>,
    told: bool,
}

impl Ending {
    fn tell(&mut self, headers: &HeaderMap) {
        let Some(status) = headers.get("grpc-status").filter(|_| !self.told) else { return };
        self.told = true;
        let code = Code::from_bytes(status.as_bytes());
        self.store.metrics().calls.handled(self.call, code);
        let Some(took) = self.began.map(|began| began.elapsed()) else { return };
        self.store.metrics().slow_requests.judge(took, |limit, untold| {
            tracing::warn!(method = self.call.name(), ?code, ?took, ?limit, untold, "request took too long");
        });
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if !self.told {
            self.store.metrics().calls.handled(self.call, Code::Cancelled);
        }
    }
}

pin_project! {
    pub(super) struct Answering<F> {
        #[pin]
        inner: F,
        ending: Option<Ending>,
    }
}

impl<F> Future for Answering<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Ok(response) = task::ready!(this.inner.poll(context));
        let mut response = oversized::reworded(response);
        let Some(mut ending) = this.ending.take() else { return Poll::Ready(Ok(response)) };
        ending.tell(response.headers()); // a call that was rejected without a body has its status in the headers
        let (held, mut tally) = (response.extensions_mut().remove::<Reserved>(), Tally::default());
        let sent = move |frame: &Frame<Bytes>| {
            held.iter().for_each(Reserved::went_on); // also keeps the response's memory reserved until everything is sent
            let metrics = ending.store.metrics();
            metrics.counters.sent.inc_by(bytes_of(frame) as u64);
            metrics.calls.sent(ending.call, frame.data_ref().map_or(0, |data| tally.count(data)));
            if let Some(trailers) = frame.trailers_ref() {
                ending.tell(trailers);
            }
        };
        Poll::Ready(Ok(response.map(|body| told(body, sent))))
    }
}
