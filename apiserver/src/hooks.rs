//! [`Hooks`]: the implementations of authentication, authorization, admission, virtual resources and node streams.
//! Through them the registry calls admission without importing it.
//!
//! [`closed`] applies until the real hooks from `server::wiring` are installed. It authenticates nobody and
//! authorizes only `system:masters`, so only in-process callers get in (I13).

use std::sync::Arc;

use futures::future::BoxFuture;
use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use serde_json::Value;

use crate::types::{
    Admit, Authenticate, Authorize, Decision, MASTERS, PeerCerts, Request, RequestInfo, Response, Review, Streams,
    UserInfo, Virtual, VirtualCall,
};
use crate::webhook::{self, Connection};

/// The implementations that the handlers and the registry call. The registry holds them.
#[derive(Clone)]
pub struct Hooks {
    pub authn: Arc<dyn Authenticate>,
    pub authz: Arc<dyn Authorize>,
    pub admission: Arc<dyn Admit>,
    pub virtuals: Arc<dyn Virtual>,
    pub streams: Arc<dyn Streams>,
    pub webhooks: webhook::Client,
}

struct Closed;

impl Authenticate for Closed {
    fn authenticate<'a>(
        &'a self,
        _: &'a http::request::Parts,
        _: Option<&'a PeerCerts>,
    ) -> BoxFuture<'a, Result<Option<UserInfo>, Status>> {
        Box::pin(async { Ok(None) })
    }
}

impl Authorize for Closed {
    fn authorize(&self, user: &UserInfo, _: &RequestInfo) -> Decision {
        if user.in_group(MASTERS) { Decision::Allow } else { Decision::Deny { reason: String::new() } }
    }
}

impl Admit for Closed {
    fn mutate<'a>(&'a self, _: &'a mut Review<'_>) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }
    fn validate<'a>(&'a self, _: &'a Review<'_>) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

impl Virtual for Closed {
    fn create(&self, call: VirtualCall) -> BoxFuture<'_, Result<(http::StatusCode, Value), Status>> {
        Box::pin(
            async move { Err(Status::method_not_supported(call.kind.group(), call.kind.resource(), &call.info.verb)) },
        )
    }
}

impl Streams for Closed {
    fn connect(&self, kind: Arc<Kind>, request: Request) -> BoxFuture<'_, Response> {
        let verb = request.method().as_str().to_ascii_lowercase();
        Box::pin(async move {
            crate::protocol::negotiate::status_response(&Status::method_not_supported(
                kind.group(),
                kind.resource(),
                &verb,
            ))
        })
    }
    fn other(&self, _: Request) -> BoxFuture<'_, Option<Response>> {
        Box::pin(async { None })
    }
}

impl webhook::Services for Closed {
    fn connect<'a>(
        &'a self,
        _: &'a UserInfo,
        _: &'a str,
        name: &'a str,
        _: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Connection>, String>> {
        Box::pin(async move { Err(format!("no endpoints available for service {name:?}")) })
    }
}

/// Returns hooks that authorize only `system:masters` and mutate nothing.
pub fn closed() -> Hooks {
    let closed = Arc::new(Closed);
    Hooks {
        authn: closed.clone(),
        authz: closed.clone(),
        admission: closed.clone(),
        virtuals: closed.clone(),
        streams: closed.clone(),
        webhooks: webhook::Client::new(closed, None),
    }
}
