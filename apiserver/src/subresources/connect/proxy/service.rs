//! This server's own connections to a Service's endpoints, for webhooks and aggregated API servers. They carry raw bytes, so the caller speaks TLS
//! with the endpoint itself.
//!
//! If the endpoint's node has its session with another server, the connection is requested from that server ([`PATH`]).
//! Only a client with a server's certificate may request one.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use http::StatusCode;
use http::header::{CONNECTION, HeaderValue, UPGRADE};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pintle_api::meta::Meta;
use pintle_api::node_agent;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_proto::node_v1::{Open, open};
use prost::Message;
use serde_json::Value;

use super::backend::{self, Backend, Destination};
use super::pipe::Pipe;
use crate::auth::authn::x509;
use crate::limits;
use crate::protocol::negotiate;
use crate::protocol::request::Query;
use crate::storage::lister::{NODES, items, name_of};
use crate::subresources::connect::kubelet::Kubelet;
use crate::subresources::connect::{NodeStreams, forward};
use crate::subresources::node_session::has_stream_limits;
use crate::types::{Body, Request, Response, UserInfo};
use crate::webhook::{Connection, Services, dial_tcp};

/// The path at which servers request connections from each other.
pub(in crate::subresources::connect) const PATH: &str = "/pintle.server/connection";
const PROTOCOL: HeaderValue = HeaderValue::from_static("pintle-bytes");

impl Services for NodeStreams {
    fn connect<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
        name: &'a str,
        port: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Connection>, String>> {
        Box::pin(async move {
            match backend::of_port(&*self.lister, namespace, name, port).await.map_err(|status| status.message)? {
                Destination::Endpoint(backend) => connect(self, user, *backend).await.map_err(|status| status.message),
                Destination::External(host) => dial_tcp(&host, port).await,
            }
        })
    }
}

async fn connect(node_streams: &NodeStreams, user: &UserInfo, backend: Backend) -> Result<Box<dyn Connection>, Status> {
    match Kubelet::find(node_streams, &backend.node) {
        Some(kubelet) => behind_kubelet(node_streams, user, &kubelet, backend).await,
        None => through_agent(node_streams, user, backend).await,
    }
}

/// Connects to a backend on a kubelet's node. A server need not be on the pod network, so an agent connects to a pod
/// for it, if there is one. The kubelet's port-forward is no alternative: it reaches what listens on loopback only.
pub(super) async fn behind_kubelet(
    node_streams: &NodeStreams,
    user: &UserInfo,
    kubelet: &Kubelet,
    backend: Backend,
) -> Result<Box<dyn Connection>, Status> {
    let Some(open::Kind::Connect(connect)) = backend.open.kind.clone() else {
        return Err(Status::internal("the backend has no address"));
    };
    let port = u16::try_from(connect.port).map_err(Status::internal)?;
    if port == 0 {
        return kubelet.connect(&node_streams.config).await;
    }
    let is_on_pod_network = !backend.open.pod.is_empty() && connect.address != kubelet.host();
    if is_on_pod_network && let Some(node) = relay(node_streams) {
        let open = Open { kind: backend.open.kind.clone(), ..Open::default() };
        return through_agent(node_streams, user, Backend { node, open, ..backend }).await;
    }
    let dialled = clock::timeout(limits::KUBELET_CONNECT, dial_tcp(&connect.address, port)).await;
    let dialled = dialled.unwrap_or_else(|_| Err(format!("dial tcp {}: i/o timeout", backend.authority)));
    dialled.map_err(|error| Status::service_unavailable(format!("error trying to reach service: {error}")))
}

/// A ready node whose agent is on the pod network; if possible, one that has its session with this server.
fn relay(node_streams: &NodeStreams) -> Option<String> {
    let can_relay = |node: &Arc<Value>| {
        let mut conditions = items(node, "/status/conditions");
        Meta::of(node).label(node_agent::LABEL) == Some(node_agent::REAL_RUNTIME)
            && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    };
    let lister = &node_streams.lister;
    let local =
        node_streams.sessions.nodes().into_iter().filter_map(|node| lister.get(NODES, "", &node)).find(can_relay);
    let any = || lister.mentioning(NODES, &[node_agent::LABEL.to_owned()]).into_iter().find(can_relay);
    local.or_else(any).map(|node| name_of(&node).to_owned())
}

async fn through_agent(
    node_streams: &NodeStreams,
    user: &UserInfo,
    backend: Backend,
) -> Result<Box<dyn Connection>, Status> {
    let Some(peer) = node_streams.remote_holder(&backend.node, 0).await? else {
        return Ok(Box::new(Pipe::new(node_streams.open(user, &backend.node, backend.open).await?)));
    };
    let target = format!("{PATH}?{}", peer_query(user, &backend.node, &backend.open));
    Ok(Box::new(forward::join_at(&node_streams.config, &peer, &target, PROTOCOL).await?))
}

/// Names the user if it is a tenant, so that the peer counts the stream. Earlier releases ignore that.
fn peer_query(user: &UserInfo, node: &str, open: &Open) -> String {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.append_pair("node", node);
    query.append_pair("open", &URL_SAFE_NO_PAD.encode(open.encode_to_vec()));
    if has_stream_limits(user) {
        query.append_pair("tenant", &user.name);
    }
    query.finish()
}

fn user_of(query: &Query) -> UserInfo {
    match query.text("tenant") {
        "" => UserInfo::internal(),
        name => UserInfo { name: name.to_owned(), ..UserInfo::default() },
    }
}

/// Serves a peer's request for a connection to one of this server's nodes.
pub(in crate::subresources::connect) async fn serve(node_streams: &NodeStreams, request: Request) -> Response {
    let headers = request.headers().clone();
    joined(node_streams, request).await.unwrap_or_else(|status| negotiate::status_for(&headers, &status))
}

async fn joined(node_streams: &NodeStreams, mut request: Request) -> Result<Response, Status> {
    if !x509::is_of_server(request.extensions()) {
        return Err(Status::no_such_path());
    }
    let query = Query::parse(request.uri().query());
    let open = URL_SAFE_NO_PAD.decode(query.text("open")).ok().and_then(|bytes| Open::decode(&*bytes).ok());
    let open = open.ok_or_else(|| Status::bad_request("the connection asked for cannot be read"))?;
    let coming = request.extensions_mut().remove::<OnUpgrade>();
    let coming = coming.ok_or_else(|| Status::bad_request("the connection is not of HTTP/1.1"))?;
    let mut pipe = Pipe::new(node_streams.open(&user_of(&query), query.text("node"), open).await?);
    tokio::spawn(async move {
        let Ok(upgraded) = coming.await else { return };
        if let Err(error) = tokio::io::copy_bidirectional(&mut TokioIo::new(upgraded), &mut pipe).await {
            tracing::debug!(%error, "connection for another server broke");
        }
    });
    let mut response = http::Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().extend([(CONNECTION, HeaderValue::from_static("Upgrade")), (UPGRADE, PROTOCOL)]);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_counts_a_relayed_stream_only_for_a_tenant() {
        let at_peer = |user: &UserInfo| user_of(&Query::parse(Some(&peer_query(user, "n1", &Open::default()))));

        let tenant = at_peer(&UserInfo { name: "a&b=c d".into(), ..UserInfo::default() });
        assert_eq!(tenant.name, "a&b=c d");
        assert!(has_stream_limits(&tenant));
        assert!(!has_stream_limits(&at_peer(&UserInfo::internal())));
    }
}
