//! Ends the Kubernetes API responses of an abandoned connection, so that watches move to the next one.
//!
//! The connection itself stays open for its gRPC calls: a user's exec, log or port-forward stream cannot move. The
//! HTTP/2 library closes it after its last stream, or when the server stops responding to pings.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::Response;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tower::BoxError;

/// A response extension that is cancelled when the response must end.
#[derive(Clone, Default)]
pub(super) struct Drained(pub CancellationToken);

/// A body that fails at the end of its connection's drain.
pub(super) struct UntilDrained {
    body: Incoming,
    drained: Pin<Box<WaitForCancellationFutureOwned>>,
}

pub(super) fn until_drained(mut response: Response<Incoming>) -> Response<UntilDrained> {
    let Drained(token) = response.extensions_mut().remove::<Drained>().unwrap_or_default();
    response.map(|body| UntilDrained { body, drained: Box::pin(token.cancelled_owned()) })
}

impl Body for UntilDrained {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.drained.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(BoxError::from("the connection was replaced"))));
        }
        Pin::new(&mut self.body).poll_frame(cx).map_err(BoxError::from)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
