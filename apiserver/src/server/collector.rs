//! The client with which a server polls agents, pods and peer servers for metrics and logs, under its own identity.
//!
//! It uses the same routes as `nodes/NAME/proxy` and forwarded requests, over pooled connections. It sends only `GET`s
//! and creates no audit events, because those would be collected in turn, without end.

use std::sync::Arc;

use axum::BoxError;
use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Method};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use pintle_api::status::Status;
use serde_json::Value;

use crate::context::Ctx;
use crate::endpoints::flow_control::pacer::Pacer;
use crate::endpoints::handlers::{Handler, Identity};
use crate::protocol::request::{self, Query};
use crate::storage::lister::NAMESPACES;
use crate::subresources::connect::forward::{self, COLLECTOR, Idle};
use crate::subresources::node_session::directory::{Directory, Read};
use crate::types::{Body, Request, Response, UserInfo};

const STATUS_BYTES: usize = 1024;

/// Cheap to clone. Callers set deadlines.
#[derive(Clone)]
pub struct Collector {
    handler: Arc<Handler>,
    idle: Idle,
    /// Its own, so that scrapes do not wait behind a rollout.
    pacer: Arc<Pacer>,
}

impl Collector {
    pub(crate) fn new(handler: Arc<Handler>) -> Self {
        Self { handler, idle: Idle::default(), pacer: Arc::default() }
    }

    /// Fetches `path` from the agent of `node`, up to `most` bytes.
    ///
    /// # Errors
    /// The status code of an error response, or the reason why there is no response.
    pub async fn of_node(&self, node: &str, path: &str, most: usize) -> Result<Bytes, Status> {
        self.pacer.wait().await;
        self.proxied("nodes", self.request(&format!("/api/v1/nodes/{node}/proxy{path}"))?, most).await
    }

    /// Internal. A Namespace from the cache that authorization reads, so it is as new as the RoleBindings in it.
    #[doc(hidden)]
    pub fn namespace(&self, name: &str) -> Option<Arc<Value>> {
        Some(self.handler.ctx.cache.get(NAMESPACES.kind()?, "", name)?.tree())
    }

    /// The name of the server that holds the session of `node`, by a serializable read.
    pub async fn session_holder(&self, node: &str) -> Option<String> {
        let Ctx { store, config, .. } = &*self.handler.ctx;
        let directory = Directory::new(store.clone(), config.server_id, config.advertise);
        match directory.look_up(node, Read::Local).await.ok()?? {
            id if id == config.server_id => Some(config.server_name.clone()),
            id => (config.peers)().into_iter().find(|peer| peer.id == id).map(|peer| peer.name),
        }
    }

    /// Fetches `path` from a pod, through its node. `pod` is `[SCHEME:]NAME[:PORT]`, and `host` the `Host` header.
    ///
    /// # Errors
    /// As [`Collector::of_node`].
    pub async fn of_pod(
        &self,
        namespace: &str,
        pod: &str,
        host: &str,
        path: &str,
        most: usize,
    ) -> Result<Bytes, Status> {
        let mut request = self.request(&format!("/api/v1/namespaces/{namespace}/pods/{pod}/proxy{path}"))?;
        request.headers_mut().extend(HeaderValue::try_from(host).map(|host| (HOST, host)));
        self.proxied("pods", request, most).await
    }

    async fn proxied(&self, resource: &str, mut request: Request, most: usize) -> Result<Bytes, Status> {
        let (ctx, kinds) = (&self.handler.ctx, self.handler.ctx.registry.kinds());
        let info = request::resolve(&kinds, &Method::GET, request.uri().path(), &Query::default())?;
        let kind = kinds.by_resource("", "v1", resource).cloned().ok_or_else(Status::no_such_path)?;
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
    let unread = |error: BoxError| match error.is::<LengthLimitError>() {
        true => Status::service_unavailable(format!("the response has more than {} KiB", most >> 10)),
        false => Status::service_unavailable(format!("read the response: {error}")),
    };
    let code = response.status();
    let body = Limited::new(response.into_body(), most).collect().await.map_err(unread)?.to_bytes();
    if code.is_success() {
        return Ok(body);
    }
    // The size bounds the decoding: the body may come from a pod.
    let status =
        Some(&body).filter(|body| body.len() <= STATUS_BYTES).and_then(|body| serde_json::from_slice(body).ok());
    let status = status.filter(|status: &Value| status["kind"] == "Status").unwrap_or_default();
    let message = status["message"].as_str().map_or_else(|| format!("the response status is {code}"), str::to_owned);
    Err(Status { code: code.as_u16(), ..Status::service_unavailable(message) })
}
