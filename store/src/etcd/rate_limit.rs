//! Charges a user's bytes to its rate limit, as they are received and sent.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::{Request, Response};
use pin_project_lite::pin_project;

use super::frames::{bytes_of, inspect_frames};
use crate::quota::rates::Account;

/// Wraps a request so that its bytes are charged to `account`.
pub(super) fn charged(request: Request<Body>, account: &Arc<Account>) -> Request<Body> {
    request.map(|body| counted(body, Arc::clone(account)))
}

fn counted(body: Body, account: Arc<Account>) -> Body {
    inspect_frames(body, move |frame| account.take(bytes_of(frame)))
}

pin_project! {
    /// A response whose bytes are charged.
    pub(super) struct Charged<F> {
        #[pin]
        inner: F,
        account: Arc<Account>,
    }
}

impl<F> Charged<F> {
    pub fn new(inner: F, account: Arc<Account>) -> Self {
        Self { inner, account }
    }
}

impl<F> Future for Charged<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Ok(response) = ready!(this.inner.poll(context));
        let account = Arc::clone(this.account);
        Poll::Ready(Ok(response.map(|body| counted(body, account))))
    }
}
