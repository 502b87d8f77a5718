//! Charges the unsent data of watches and other streams to their user.
//!
//! A stream has no size to charge beforehand, and ending it would only make its client start over. So each frame is
//! charged until it is sent, and a user's streams produce nothing while the user has their share.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use pintle_base::backoff::Backoff;
use pintle_base::clock::{self, Instant, Sleep};

use super::shares::Account;
use crate::limits;
use crate::protocol::response_body::guarded;
use crate::types::{Body, Response};

pub(super) fn metered(response: Response, account: Account) -> Response {
    response.map(|body| Body::new(Metered { body, account, pause: None }))
}

struct Metered {
    body: Body,
    account: Account,
    pause: Option<Pause>,
}

struct Pause {
    since: Instant,
    backoff: Backoff,
    sleep: Pin<Box<Sleep>>,
}

impl Metered {
    /// Waits until the user is below their share. Fails after [`limits::SEND_TIMEOUT`], because a paused watch keeps its
    /// pending events in memory.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), axum::Error>> {
        while !self.account.has_room() {
            let pause = self.pause.get_or_insert_with(|| {
                let (least, most) = limits::STREAM_PAUSE.into_inner();
                Pause { since: clock::now(), backoff: Backoff::new(least, most), sleep: Box::pin(clock::sleep(least)) }
            });
            ready!(pause.sleep.as_mut().poll(cx));
            if pause.since.elapsed() >= limits::SEND_TIMEOUT {
                return Poll::Ready(Err(axum::Error::new("the user's other streams are not being read")));
            }
            pause.sleep.as_mut().reset(clock::now() + pause.backoff.next_delay());
        }
        self.pause = None;
        Poll::Ready(Ok(()))
    }
}

impl http_body::Body for Metered {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        ready!(self.poll_room(cx))?;
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let charge = |bytes: Bytes| {
            let share = self.account.overdraw(bytes.len());
            guarded(bytes, share)
        };
        polled.map_ok(|frame| frame.map_data(charge))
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
    use std::sync::Arc;

    use futures::{FutureExt, stream};
    use http_body_util::BodyExt;

    use super::super::shares::Shares;
    use super::*;
    use crate::types::UserInfo;

    #[tokio::test(start_paused = true)]
    async fn user_streams_pause_while_frames_are_unsent() {
        let shares = Arc::new(Shares::new(100, 0));
        let open = |name: &str| {
            let account = shares.account(&UserInfo { name: name.into(), ..UserInfo::default() }).expect("not exempt");
            let endless = stream::repeat_with(|| Ok::<_, axum::Error>(Bytes::from_static(&[0; 30])));
            metered(http::Response::new(Body::from_stream(endless)), account).into_body()
        };
        let (mut unread, mut second, mut other) = (open("ann"), open("ann"), open("ben"));
        let unsent: Vec<_> = std::iter::from_fn(|| unread.frame().now_or_never().flatten()).collect();
        assert_eq!(unsent.len(), 2);
        assert!(second.frame().now_or_never().is_none() && other.frame().now_or_never().is_some());

        let began = clock::now();
        assert!(second.frame().await.is_some_and(|frame| frame.is_err()) && began.elapsed() >= limits::SEND_TIMEOUT);
        drop(unsent);
        assert!(unread.frame().await.is_some_and(|frame| frame.is_ok()));
    }
}
