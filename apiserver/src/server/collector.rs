//! The client with which a server polls agents and peer servers for metrics and logs, under its own identity.
//!
//! It uses the same routes as `nodes/NAME/proxy` and forwarded requests, over pooled connections. It sends only `GET`s
//! and creates no audit events, because those would be collected in turn, without end.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt, Limited};
use pintle_api::status::Status;

use crate::endpoints::handlers::{Handler, Identity};
use crate::protocol::request::{self, Query};
use crate::subresources::connect::forward::{self, COLLECTOR, Idle};
use crate::types::{Body, Request, Response, UserInfo};

/// Cheap to clone. Callers set deadlines.
#[derive(Clone)]
pub struct Collector {
    handler: Arc<Handler>,
    idle: Idle,
}

impl Collector {
    pub(crate) fn new(handler: Arc<Handler>) -> Self {
        Self { handler, idle: Idle::default() }
    }

    /// Fetches `path` from the agent of `node`, up to `most` bytes.
    ///
    /// # Errors
    /// The status code of an error response, or the reason why there is no response.
    pub async fn of_node(&self, node: &str, path: &str, most: usize) -> Result<Bytes, Status> {
        let (ctx, mut request) = (&self.handler.ctx, self.request(&format!("/api/v1/nodes/{node}/proxy{path}"))?);
        let kinds = ctx.registry.kinds();
        let info = request::resolve(&kinds, &Method::GET, request.uri().path(), &Query::default())?;
        let kind = kinds.by_resource("", "v1", "nodes").cloned().ok_or_else(Status::no_such_path)?;
        request.extensions_mut().insert(user());
        request.extensions_mut().insert(info);
        body(ctx.hooks().streams.connect(kind, request).await, most).await
    }

    /// Fetches `path` from the named server, which may be this one, up to `most` bytes.
    ///
    /// # Errors
    /// As [`Collector::of_node`].
    pub async fn of_server(&self, name: &str, path: &str, most: usize) -> Result<Bytes, Status> {
        let (config, mut request) = (&self.handler.ctx.config, self.request(path)?);
        if name == config.server_name {
            request.extensions_mut().insert(Identity(user()));
            return body(Arc::clone(&self.handler).handle(request).await, most).await;
        }
        let peer = (config.peers)().into_iter().find(|peer| peer.name == name);
        let peer = peer.ok_or_else(|| Status::service_unavailable(format!("no server is called {name:?}")))?;
        body(forward::pass(config, &peer, &user(), request).await?, most).await
    }

    fn request(&self, path: &str) -> Result<Request, Status> {
        let request = http::Request::get(path).extension(self.idle.clone()).body(Body::empty());
        request.map_err(|error| Status::bad_request(error.to_string()))
    }
}

fn user() -> UserInfo {
    UserInfo { name: COLLECTOR.into(), ..UserInfo::internal() }
}

async fn body(response: Response, most: usize) -> Result<Bytes, Status> {
    let code = response.status();
    let body = Limited::new(response.into_body(), most).collect().await;
    let body = body.map_err(|error| Status::service_unavailable(format!("read the response: {error}")))?.to_bytes();
    match code.is_success() {
        true => Ok(body),
        false => {
            Err(Status { code: code.as_u16(), ..Status::service_unavailable(format!("the response status is {code}")) })
        }
    }
}
