//! Notices a client that has stopped reading a response which holds memory.
//!
//! A connection polls a body no further while its client does not read, and nothing can take back the data that it has
//! buffered. So the timeout is kept outside the body, and ends the whole connection.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio::sync::Notify;

use crate::limits;
use crate::protocol::response_body::guarded;
use crate::types::{Body, Response};

/// The unsent pieces of one connection.
#[derive(Default)]
pub(super) struct Progress {
    state: Mutex<State>,
    /// Notified by the first piece.
    began: Notify,
}

#[derive(Default)]
struct State {
    /// When each was handed to the connection, by its number.
    unsent: BTreeMap<u64, Instant>,
    next: u64,
}

/// Counts a piece as unsent until it is dropped.
struct Ticket(Arc<Progress>, u64);

impl Progress {
    pub fn track(self: &Arc<Self>, response: Response) -> Response {
        response.map(|body| Body::new(Tracked { body, rest: Bytes::new(), last: None, progress: Arc::clone(self) }))
    }

    /// Waits until a piece has been unsent for `timeout`.
    pub async fn stalled_for(&self, timeout: Duration) {
        if self.state.lock().next == 0 {
            self.began.notified().await;
        }
        loop {
            let oldest = self.state.lock().unsent.values().next().copied();
            match oldest {
                Some(since) if since.elapsed() >= timeout => return,
                oldest => clock::sleep_until(oldest.unwrap_or_else(clock::now) + timeout).await,
            }
        }
    }

    fn ticket(self: &Arc<Self>) -> Ticket {
        let mut state = self.state.lock();
        let number = state.next;
        state.next += 1;
        state.unsent.insert(number, clock::now());
        if number == 0 {
            self.began.notify_one();
        }
        Ticket(Arc::clone(self), number)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.0.state.lock().unsent.remove(&self.1);
    }
}

/// Hands a body over in pieces, so that a slow client's progress within a large frame counts.
struct Tracked {
    body: Body,
    rest: Bytes,
    /// Held until the next poll too: an HTTP/2 window may end exactly with a piece.
    last: Option<Arc<Ticket>>,
    progress: Arc<Progress>,
}

impl http_body::Body for Tracked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.last = None;
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => self.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        let piece = match self.rest.len() > limits::SEND_PIECE_BYTES {
            true => self.rest.split_to(limits::SEND_PIECE_BYTES),
            // An empty remainder would keep the frame, and its charge, alive.
            false => std::mem::take(&mut self.rest),
        };
        let ticket = Arc::new(self.progress.ticket());
        self.last = Some(Arc::clone(&ticket));
        Poll::Ready(Some(Ok(Frame::data(guarded(piece, ticket)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::default, |bytes| SizeHint::with_exact(bytes + self.rest.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stopped_reader_is_stalled_but_slow_reader_is_not() {
        const TIMEOUT: Duration = Duration::from_secs(60);
        let progress = Arc::new(Progress::default());
        let response = http::Response::new(Body::from(vec![0; 10 * limits::SEND_PIECE_BYTES]));
        let mut body = progress.track(response).into_body();
        for _ in 0..5 {
            let piece = body.frame().await.expect("a frame").expect("no error").into_data().expect("data");
            assert_eq!(piece.len(), limits::SEND_PIECE_BYTES);
            assert!(clock::timeout(TIMEOUT / 3 * 2, progress.stalled_for(TIMEOUT)).await.is_err());
        }
        assert!(clock::timeout(TIMEOUT / 2, progress.stalled_for(TIMEOUT)).await.is_ok());
        drop(body);
        assert!(clock::timeout(TIMEOUT * 10, progress.stalled_for(TIMEOUT)).await.is_err());
    }
}
