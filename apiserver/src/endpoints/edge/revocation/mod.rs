//! Ends what is open when its credential is revoked.
//!
//! A certificate belongs to a connection, which is closed. A token belongs to a request, and only that is ended, because
//! a proxy may send the requests of many users over one connection.

mod limits;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{Method, StatusCode};
use http_body::Frame;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock::{self, Instant};
use tokio_util::sync::CancellationToken;

use crate::auth::authn::certificate_policy::CertificatePolicy;
use crate::auth::authn::open_token::{Evidence, TokenSlot};
use crate::protocol::negotiate;
use crate::types::{Body, Request, Response};

/// Internal. A request extension that stands for the request's connection.
#[derive(Clone, Default)]
pub struct ConnectionGuard(Arc<State>);

#[derive(Default)]
struct State {
    /// Closes the connection, and is cancelled when that has ended.
    closed: CancellationToken,
    grace_until: Mutex<Option<Instant>>,
}

impl ConnectionGuard {
    /// Lets a request that is about to revoke its own credential get its response.
    pub fn expect_own_revocation(&self) {
        *self.0.grace_until.lock() = Some(clock::now() + limits::SELF_REVOCATION_GRACE);
    }

    /// Resolves when the connection must be closed. `withdrawn` resolves when its certificate is no longer valid.
    pub(super) fn must_close<F: Future<Output = ()>>(&self, withdrawn: Option<F>) -> impl Future<Output = ()> + use<F> {
        let guard = self.clone();
        let ended = self.0.closed.clone().drop_guard();
        async move {
            let _ended = ended;
            let Some(withdrawn) = withdrawn else { return guard.0.closed.cancelled().await };
            guard.0.closed.run_until_cancelled(withdrawn).await;
            guard.grace_ends().await;
        }
    }

    /// Keeps `guard` until the connection has ended, also if it is upgraded, or until `stop` is cancelled.
    pub(super) fn keep_while_open(&self, guard: impl Send + 'static, stop: CancellationToken) {
        let closed = self.0.closed.clone();
        tokio::spawn(async move {
            stop.run_until_cancelled(closed.cancelled()).await;
            drop(guard);
        });
    }

    async fn grace_ends(&self) {
        let until = *self.0.grace_until.lock();
        if let Some(until) = until {
            clock::sleep_until(until).await;
        }
    }

    /// Prepares a request that may have a bearer token.
    pub(super) fn watch_token(
        &self,
        request: &mut Request,
        policy: &Arc<ArcSwap<CertificatePolicy>>,
    ) -> Option<TokenWatch> {
        let headers = request.headers();
        if !headers.contains_key(AUTHORIZATION) && !headers.contains_key(SEC_WEBSOCKET_PROTOCOL) {
            return None;
        }

        let slot = TokenSlot { policy: Arc::clone(policy), token: Arc::default() };
        request.extensions_mut().insert(slot.clone());
        let revoked = self.clone().token_revoked(slot).boxed();
        Some(TokenWatch { revoked, connection: self.clone(), is_connect: request.method() == Method::CONNECT })
    }

    async fn token_revoked(self, slot: TokenSlot) {
        let mut evidence = Evidence::default();
        loop {
            clock::sleep(limits::TOKEN_CHECK_INTERVAL).await;
            let Some(token) = slot.token.get() else { continue };
            if token.is_revoked(&slot.policy.load()) || !token.is_backed(&mut evidence) {
                break;
            }
        }

        self.grace_ends().await;
        tracing::info!("ended a request: its token was revoked");
    }
}

/// Watches the token of one request.
pub(super) struct TokenWatch {
    revoked: BoxFuture<'static, ()>,
    connection: ConnectionGuard,
    is_connect: bool,
}

impl TokenWatch {
    /// Runs the handler, and then the response or the upgraded connection, until the token is revoked.
    pub(super) async fn during(self, handler: impl Future<Output = Response> + Unpin) -> Response {
        let Self { mut revoked, connection, is_connect } = self;
        let response = tokio::select! {
            biased;
            response = handler => response,
            // Not 401, which would say that a write has had no effect.
            () = &mut revoked => return negotiate::status_response(&Status::timeout(REVOKED, 0)),
        };

        let status = response.status();
        if status == StatusCode::SWITCHING_PROTOCOLS || (is_connect && status.is_success()) {
            tokio::spawn(async move {
                connection.0.closed.run_until_cancelled(revoked).await;
                connection.0.closed.cancel();
            });
            return response;
        }
        response.map(|body| Body::new(Revocable { body, revoked: Some(revoked) }))
    }
}

const REVOKED: &str = "the token was revoked while the request was running";

struct Revocable {
    body: Body,
    /// `None` once it has resolved.
    revoked: Option<BoxFuture<'static, ()>>,
}

impl http_body::Body for Revocable {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.revoked.as_mut().is_none_or(|revoked| revoked.poll_unpin(cx).is_ready()) {
            self.revoked = None;
            return Poll::Ready(Some(Err(axum::Error::new(REVOKED))));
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
