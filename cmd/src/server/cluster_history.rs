//! Tells agents which history this server belongs to, before they use it.
//!
//! The route needs no authentication, so that it also responds while the watch cache fills or the server is overloaded,
//! and to a node whose certificate has expired. It shows two random ids and a revision.

use std::sync::Arc;

use futures::future::{self, BoxFuture};
use http::StatusCode;
use pintle_apiserver::ApiServer;
use pintle_apiserver::endpoints::mounts::{Access, Mount};
use pintle_apiserver::protocol::negotiate;
use pintle_apiserver::types::Response;
use pintle_cluster::history;
use pintle_cluster::parts::Parts;

/// To be called before the API listens: an agent takes a server without this route for an earlier release, and trusts it.
pub(super) fn mount(api: &ApiServer, parts: &Parts) {
    let shared = Arc::clone(&parts.shared);
    let raft = parts.raft.clone();
    let serve = move |_| -> BoxFuture<'static, Response> {
        let own = history::own(&shared.view(), &raft);
        Box::pin(future::ready(negotiate::json_response(StatusCode::OK, &own)))
    };
    api.mount(Mount { path: pintle_node::history::PATH, access: Access::Anybody, serve: Arc::new(serve) });
}
