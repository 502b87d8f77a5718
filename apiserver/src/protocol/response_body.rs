//! Response body wrappers. They hold a guard, such as a permit or gauge, until the body ends or is sent, delay its end,
//! or enforce a deadline.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use pintle_base::clock::{self, Instant, Sleep};

use crate::types::{Body, Response};

/// Keeps `guard` until the body of `response` has been handed over or is dropped.
pub(crate) fn until_end_of(response: Response, guard: impl Send + Unpin + 'static) -> Response {
    response.map(|body| Body::new(Guarded { body, _guard: guard }))
}

struct Guarded<G> {
    body: Body,
    _guard: G,
}

impl<G: Unpin> http_body::Body for Guarded<G> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

/// Runs `work` when the body of `response` ends, and hides that end from the client until `work` is done.
pub(crate) async fn before_end_of(response: Response, work: impl Future<Output = ()> + Send + 'static) -> Response {
    // A connection does not poll an empty body.
    if http_body::Body::is_end_stream(response.body()) {
        work.await;
        return response;
    }
    response.map(|body| Body::new(Delayed { body, work: Some(Box::pin(work)), last: Poll::Pending }))
}

struct Delayed {
    body: Body,
    /// `None` once it is done.
    work: Option<BoxFuture<'static, ()>>,
    /// What has ended the body. That may be data, from whose length the client would know the end.
    last: Poll<Option<Result<Frame<Bytes>, axum::Error>>>,
}

impl http_body::Body for Delayed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let Some(work) = &mut this.work else { return Pin::new(&mut this.body).poll_frame(cx) };

        if this.last.is_pending() {
            let next = ready!(Pin::new(&mut this.body).poll_frame(cx));
            let is_data = matches!(&next, Some(Ok(frame)) if frame.is_data());
            if is_data && !this.body.is_end_stream() {
                return Poll::Ready(next);
            }
            this.last = Poll::Ready(next);
        }

        ready!(work.as_mut().poll(cx));
        this.work = None;
        std::mem::replace(&mut this.last, Poll::Pending)
    }

    fn is_end_stream(&self) -> bool {
        self.work.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        if self.last.is_ready() { http_body::SizeHint::default() } else { self.body.size_hint() }
    }
}

/// Extension of a 101 response: a guard to keep until the upgraded connection closes or the server stops.
#[derive(Clone)]
pub(crate) struct UpgradeGuard {
    pub _guard: Arc<dyn Send + Sync>,
}

/// Response extension of a chunked body: the most bytes that it keeps in memory.
#[derive(Clone, Copy)]
pub(crate) struct Buffered(pub usize);

/// Response extension: the response holds memory of a budget, so its client must keep reading.
#[derive(Clone, Copy)]
pub(crate) struct MustBeRead;

/// Returns the bytes that `response` keeps in memory while its client does not read, if they are known.
pub(crate) fn buffered_bytes(response: &Response) -> Option<usize> {
    let exact = || usize::try_from(http_body::Body::size_hint(response.body()).exact()?).ok();
    response.extensions().get::<Buffered>().map(|buffered| buffered.0).or_else(exact)
}

/// Keeps `guard` until the connection has written or dropped every byte of the body. [`until_end_of`] would release it
/// earlier: a connection takes a whole frame at once, however little its client reads.
pub(crate) fn until_sent<G: Send + Sync + 'static>(response: Response, guard: Arc<G>) -> Response {
    response.map(|body| Body::new(Unsent { body, guard }))
}

struct Unsent<G> {
    body: Body,
    guard: Arc<G>,
}

/// Returns `bytes` with a guard that is dropped with the last reference to them.
pub(crate) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(GuardedBytes { bytes, _guard: guard })
}

struct GuardedBytes<G> {
    bytes: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for GuardedBytes<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<G: Send + Sync + 'static> http_body::Body for Unsent<G> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let guard = |bytes| guarded(bytes, Arc::clone(&self.guard));
        polled.map_ok(|frame| frame.map_data(guard))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

/// Aborts the body of `response` if it has not ended by `end`, because its sender may have stalled.
pub(crate) fn ends_by(end: Instant, response: Response) -> Response {
    response.map(|body| Body::new(Timed { body, end: Box::pin(clock::sleep_until(end)) }))
}

struct Timed {
    body: Body,
    end: Pin<Box<Sleep>>,
}

impl http_body::Body for Timed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(axum::Error::new("the response did not end within the allotted time"))));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::to_bytes;
    use futures::{StreamExt, stream};

    use super::*;

    #[tokio::test]
    async fn guard_outlives_body_while_frame_is_unsent() {
        let guard = Arc::new(());
        let mut body = until_sent(http::Response::new(Body::from("text")), Arc::clone(&guard)).into_body();
        let frame = http_body_util::BodyExt::frame(&mut body).await.expect("a frame").expect("data");
        drop(body);
        assert_eq!(Arc::strong_count(&guard), 2);
        drop(frame);
        assert_eq!(Arc::strong_count(&guard), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn every_kind_of_body_ends_only_after_the_work() {
        let chunks = |last| Body::from_stream(stream::iter([Ok("a"), last]));
        let bodies = [
            (Body::empty(), Some("")),
            (Body::from("ab"), Some("ab")),
            (chunks(Ok("b")), Some("ab")),
            (chunks(Err("broken")), None),
        ];
        for (body, want) in bodies {
            let begin = clock::now();
            let length = http_body::Body::size_hint(&body).exact();
            let response = before_end_of(http::Response::new(body), clock::sleep(Duration::from_secs(5))).await;
            assert_eq!(http_body::Body::size_hint(response.body()).exact(), length);

            // As a client does, stop at the announced length.
            let mut chunks = response.into_body().into_data_stream();
            let mut received = Some(Vec::new());
            while let Some(text) = received.as_mut().filter(|text| Some(text.len() as u64) != length) {
                match chunks.next().await {
                    Some(Ok(chunk)) => text.extend(chunk),
                    Some(Err(_)) => received = None,
                    None => break,
                }
            }
            assert_eq!(received.as_deref(), want.map(str::as_bytes));
            assert_eq!(begin.elapsed().as_secs(), 5, "{want:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_is_aborted_and_timely_body_is_complete() {
        let begin = clock::now();
        let first = || stream::iter([Ok::<_, axum::Error>("first")]);
        let read = async |body| {
            let response = ends_by(begin + Duration::from_secs(60), http::Response::new(body));
            to_bytes(response.into_body(), 100).await
        };
        assert_eq!(read(Body::from_stream(first())).await.expect("whole"), "first");
        assert!(read(Body::from_stream(first().chain(stream::pending()))).await.is_err());
        assert_eq!(begin.elapsed().as_secs(), 60);
    }
}
