//! Reaches nodes that run a kubelet instead of an agent: the server dials the kubelet's port, as kube-apiserver does.
//!
//! Invariant: nothing is sent before the kubelet has shown a certificate that the cluster's CA issued to this node.
//! A Node reports its own address, so a certificate that only matches the address could be any other node's.

use std::sync::Arc;

use http::header::{CONNECTION, HOST, HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{StatusCode, Version};
use http_body_util::{BodyExt, Limited};
use pintle_api::node_agent;
use pintle_api::status::{Reason, Status};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_wire::tls::common_name;
use rustls_pki_types::ServerName;
use serde_json::Value;
use tokio_rustls::TlsConnector;

use super::{NodeStreams, proxy};
use crate::auth::authz::node::NODE_USER_PREFIX;
use crate::config::Config;
use crate::limits;
use crate::storage::lister::{NODES, items, name_of, text};
use crate::types::{Body, Request, Response};
use crate::webhook::{Connection, dial_tcp};

pub(super) const DEFAULT_PORT: u16 = 10_250;
/// The types of a Node's addresses, in kubeadm's order of preference.
const ADDRESS_TYPES: [&str; 3] = ["InternalIP", "ExternalIP", "Hostname"];
/// The longest error response that is read.
const ERROR_BYTES: usize = 64 << 10;

/// The API of one kubelet.
#[derive(Debug)]
pub(super) struct Kubelet {
    node: String,
    host: String,
    port: u16,
}

impl Kubelet {
    /// `None` unless a kubelet runs `node`.
    pub fn find(node_streams: &NodeStreams, node: &str) -> Option<Self> {
        // A node that switches to the agent has a session before its status says so.
        if node_streams.sessions.holds(node) {
            return None;
        }
        Self::of(&*node_streams.lister.get(NODES, "", node)?)
    }

    fn of(node: &Value) -> Option<Self> {
        if !node_agent::is_kubelet(text(node, "/status/nodeInfo/kubeletVersion")) {
            return None;
        }
        let of_type = |kind: &&str| items(node, "/status/addresses").find(|address| address["type"] == *kind);
        let host = ADDRESS_TYPES.iter().find_map(of_type).map_or("", |address| text(address, "/address"));
        let port = node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port").and_then(Value::as_u64);
        let port = port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0).unwrap_or(DEFAULT_PORT);
        Some(Self { node: name_of(node).to_owned(), host: host.to_owned(), port })
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    /// Opens a verified connection, on which this server authenticates with its own certificate.
    pub async fn connect(&self, config: &Config) -> Result<Box<dyn Connection>, Status> {
        let tls = config.peer_tls.as_ref().ok_or_else(|| self.unreachable("this server has no client certificate"))?;
        let mut tls = rustls::ClientConfig::clone(&tls.get());
        tls.alpn_protocols = vec![b"http/1.1".to_vec()]; // upgrades need HTTP/1
        let name = ServerName::try_from(self.host.clone()).map_err(|_| self.unreachable("its Node has no address"))?;
        let connecting = async {
            let stream = dial_tcp(&self.host, self.port).await.map_err(|error| self.unreachable(&error))?;
            let connected = TlsConnector::from(Arc::new(tls)).connect(name, stream).await;
            connected.map_err(|error| self.unverified(&Chain(&error).to_string()))
        };
        let timeout = |_| self.unreachable(&format!("dial tcp {}: i/o timeout", self.authority()));
        let stream = clock::timeout(limits::KUBELET_CONNECT, connecting).await.map_err(timeout)??;
        let subject = stream.get_ref().1.peer_certificates().and_then(|chain| common_name(chain.first()?));
        let subject = subject.unwrap_or_default();
        if subject.strip_prefix(NODE_USER_PREFIX) != Some(&self.node) {
            return Err(self.unverified(&format!("the certificate was issued to {subject:?}")));
        }
        Ok(Box::new(stream))
    }

    /// Sends a `GET` for `target`, and returns the body of the response.
    pub async fn get(&self, config: &Config, target: &str) -> Result<Body, Status> {
        let request = self.addressed(http::Request::new(Body::empty()), target)?;
        let response = proxy::exchange(self.connect(config).await?, request, false).await?;
        match response.status() {
            StatusCode::OK => Ok(Body::new(response.into_body())),
            _ => Err(refusal(response).await),
        }
    }

    /// Passes the client's upgrade to `target`. The client and the kubelet negotiate the streaming protocol.
    pub async fn upgrade(&self, config: &Config, mut request: Request, target: &str) -> Result<Response, Status> {
        let headers = request.headers_mut();
        let protocol = headers.get(UPGRADE).cloned().ok_or_else(super::upgrade::required)?;
        proxy::strip_hop(headers);
        proxy::strip_identity(headers);
        headers.extend([(CONNECTION, HeaderValue::from_static("Upgrade")), (UPGRADE, protocol)]);
        let request = self.addressed(request, target)?;
        let response = proxy::exchange(self.connect(config).await?, request, true).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(refusal(response).await);
        }
        let mut response = response.map(|_| Body::empty());
        // The kubelet sends this header empty if the client offered no subprotocol, which browsers reject.
        if response.headers().get(SEC_WEBSOCKET_PROTOCOL).is_some_and(HeaderValue::is_empty) {
            response.headers_mut().remove(SEC_WEBSOCKET_PROTOCOL);
        }
        Ok(response)
    }

    fn addressed(&self, mut request: Request, target: &str) -> Result<Request, Status> {
        *request.uri_mut() = target.parse().map_err(|_| Status::bad_request("the request is too long"))?;
        *request.version_mut() = Version::HTTP_11;
        let host = HeaderValue::try_from(self.authority()).map_err(|_| self.unreachable("its address is invalid"))?;
        request.headers_mut().insert(HOST, host);
        Ok(request)
    }

    fn authority(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    fn unreachable(&self, why: &str) -> Status {
        Status::service_unavailable(format!("error dialing the kubelet of node {:?}: {why}", self.node))
    }

    fn unverified(&self, why: &str) -> Status {
        self.unreachable(&format!(
            "tls: failed to verify certificate: {why}; set `serverTLSBootstrap: true` in the kubelet's configuration, \
             and approve its request: kubectl get csr, then kubectl certificate approve NAME"
        ))
    }
}

/// Builds a request target from a path and query parameters.
pub(super) fn target<'a>(path: &str, parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    format!("{path}?{}", url::form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish())
}

/// Converts the kubelet's error, which is plain text, into a status.
async fn refusal(response: http::Response<hyper::body::Incoming>) -> Status {
    let code = response.status();
    let body = clock::timeout(limits::KUBELET_CONNECT, Limited::new(response.into_body(), ERROR_BYTES).collect()).await;
    let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes()).unwrap_or_default();
    let message = String::from_utf8_lossy(&body).trim().to_owned();
    match code {
        StatusCode::BAD_REQUEST => Status::bad_request(message),
        StatusCode::NOT_FOUND => Status { code: 404, reason: Reason::NotFound, ..Status::bad_request(message) },
        // Passed on, a 401 would make the client discard its own credentials.
        _ => Status::internal(format!("the kubelet responded with {code}: {message}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(version: &str, addresses: Value) -> Value {
        json!({"metadata": {"name": "k1"}, "status": {"nodeInfo": {"kubeletVersion": version}, "addresses": addresses}})
    }

    #[test]
    fn only_kubelet_is_dialled_at_its_preferred_address() {
        let addresses = json!([{"type": "Hostname", "address": "k1"}, {"type": "InternalIP", "address": "fd00::1"}]);
        let authority = |version| Kubelet::of(&node(version, addresses.clone())).map(|kubelet| kubelet.authority());
        assert_eq!(authority("v1.35.2").as_deref(), Some("[fd00::1]:10250"));
        assert_eq!([authority("v1.36.0+pintle0.1.0"), authority("")], [None, None]);
    }

    #[test]
    fn command_cannot_inject_query_parameters() {
        assert_eq!(target("/exec/a/p/c", [("command", "a&tty=1 #")]), "/exec/a/p/c?command=a%26tty%3D1+%23");
    }
}
