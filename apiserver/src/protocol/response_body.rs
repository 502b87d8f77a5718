//! Response body wrappers. One holds a guard, such as a permit or gauge, until the body ends for any reason. The other
//! enforces a deadline.

use std::pin::Pin;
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

    #[tokio::test(start_paused = true)]
    async fn a_body_that_stalls_is_broken_off_and_one_that_ends_in_time_is_whole() {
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
