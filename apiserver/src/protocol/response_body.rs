//! Response body wrappers. They hold a guard, such as a permit or gauge, until the body ends or is sent, or enforce a
//! deadline.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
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
