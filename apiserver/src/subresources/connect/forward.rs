//! Forwards a stream request, including upgrades, to the server that holds the node's session.
//!
//! The connection is authenticated by mutual TLS as `system:pintle:server:NAME`, and the user is passed in headers. A
//! server that has lost the session meanwhile forwards the request again, up to a few hops.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONNECTION, HOST, HeaderName, HeaderValue, UPGRADE};
use http::{StatusCode, Version};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_base::error::Chain;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::auth::audit;
use crate::auth::authn::{proxied, x509};
use crate::config::Config;
use crate::limits;
use crate::types::{Body, PeerServer, Request, Response, UserInfo};

/// Names of the servers that have forwarded a request.
const FORWARDED: HeaderName = HeaderName::from_static("pintle-forwarded");
/// The host that the client originally addressed, for requests that are proxied to a backend.
const FORWARDED_HOST: HeaderName = HeaderName::from_static("pintle-forwarded-host");
/// Connect timeout. It is short because servers are close to each other and a client is waiting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The user name of the metrics and log collector. It needs no escaping in a header.
pub(crate) const COLLECTOR: &str = "pintle-collector";

/// Returns true if a collector on this or another server made the request. A user of the same name is audited by the
/// server that first receives their request.
pub(crate) fn is_from_collector(request: &Request) -> bool {
    let is_named = request.headers().get(proxied::USER).is_some_and(|name| name == COLLECTOR);
    request.extensions().get::<Idle>().is_some() || (is_named && x509::is_of_server(request.extensions()))
}

/// Counts the servers that have forwarded the request.
pub(super) fn passes(request: &Request) -> usize {
    request.headers().get(FORWARDED).map_or(0, |names| names.as_bytes().split(|byte| *byte == b',').count())
}

/// Returns the host that the client addressed, with the port if it gave one.
pub(super) fn host_of(request: &Request) -> Option<String> {
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let authority = || request.uri().authority().map(|authority| authority.as_str().to_owned());
    header(FORWARDED_HOST).or_else(|| header(HOST)).or_else(authority)
}

#[derive(Debug, thiserror::Error)]
enum ForwardError {
    #[error("this server has no certificate for other servers")]
    NoCertificate,
    #[error("{0:?} is not an address of a server")]
    Address(String),
    #[error("connect")]
    Connect(#[source] std::io::Error),
    #[error("connect timed out")]
    Timeout,
    #[error("talk to the server")]
    Http(#[source] hyper::Error),
    #[error("the server responded with {0}")]
    Status(StatusCode),
}

/// Sends the request to `peer` and returns its response. After a 101, the two connections are spliced together.
pub(crate) async fn pass(
    config: &Config,
    peer: &PeerServer,
    user: &UserInfo,
    request: Request,
) -> Result<Response, Status> {
    // Collector requests repeat every few seconds, and their caller reports an unreachable server.
    let is_quiet = request.extensions().get::<Idle>().is_some();
    let response = passed(config, peer, user, request).await;
    response.map_err(|error| if is_quiet { out_of_reach(peer) } else { unreachable(peer, &error) })
}

/// Sends `peer` an upgrade request for `protocol` under this server's own identity, and returns the upgraded
/// connection.
pub(super) async fn join_at(
    config: &Config,
    peer: &PeerServer,
    target: &str,
    protocol: HeaderValue,
) -> Result<TokioIo<Upgraded>, Status> {
    let joined = async {
        let request = http::Request::get(target).header(CONNECTION, "Upgrade").header(UPGRADE, protocol);
        let request = request.body(Body::empty()).map_err(|_| ForwardError::Address(target.to_owned()))?;
        let mut response = passed(config, peer, &UserInfo::internal(), request).await?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => hyper::upgrade::on(&mut response).await.map_err(ForwardError::Http),
            code => Err(ForwardError::Status(code)),
        }
    };
    joined.await.map(TokioIo::new).map_err(|error| unreachable(peer, &error))
}

fn unreachable(peer: &PeerServer, error: &ForwardError) -> Status {
    tracing::warn!(peer = %peer.name, error = %Chain(error), "forwarding a request failed");
    out_of_reach(peer)
}

fn out_of_reach(peer: &PeerServer) -> Status {
    Status::service_unavailable(format!("the server {:?} that holds the node's session cannot be reached", peer.name))
}

async fn passed(
    config: &Config,
    peer: &PeerServer,
    user: &UserInfo,
    request: Request,
) -> Result<Response, ForwardError> {
    let mut request = prepare(request, peer, user, &config.server_name)?;
    if let Some(idle) = request.extensions_mut().remove::<Idle>() {
        return idle.exchange(config, peer, request).await;
    }
    let mut connection = connect(config, peer).await?;
    let downstream = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>();
    let mut response = connection.send_request(request).await.map_err(ForwardError::Http)?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(downstream) = downstream
    {
        let upstream = hyper::upgrade::on(&mut response);
        tokio::spawn(join(upstream, downstream));
    }
    Ok(response.map(Body::new))
}

/// A pool of idle connections by address. A request with this in its extensions reuses them and saves a handshake.
///
/// Such a request must have no body, and must have its own deadline, because a connection to a dead machine reports no
/// error.
#[derive(Clone, Default)]
pub(crate) struct Idle(Arc<Mutex<HashMap<String, Vec<SendRequest<Body>>>>>);

impl Idle {
    async fn exchange(self, config: &Config, peer: &PeerServer, request: Request) -> Result<Response, ForwardError> {
        let head = request.into_parts().0;
        let request = || Request::from_parts(head.clone(), Body::empty());
        let waiting = self.0.lock().get_mut(&peer.api_addr).and_then(Vec::pop);
        if let Some(mut connection) = waiting {
            if let Ok(response) = connection.send_request(request()).await {
                return Ok(self.recycle(peer, connection, response));
            }
            // The other pooled connections are probably stale too.
            self.0.lock().remove(&peer.api_addr);
        }
        let mut connection = connect(config, peer).await?;
        let response = connection.send_request(request()).await.map_err(ForwardError::Http)?;
        Ok(self.recycle(peer, connection, response))
    }

    /// Returns the connection to the pool once `response` has been read to its end.
    fn recycle(
        self,
        peer: &PeerServer,
        mut connection: SendRequest<Body>,
        response: http::Response<Incoming>,
    ) -> Response {
        let address = peer.api_addr.clone();
        tokio::spawn(async move {
            if connection.ready().await.is_ok() {
                let mut idle = self.0.lock();
                let waiting = idle.entry(address).or_default();
                if waiting.len() < limits::COLLECTING_CONNECTIONS {
                    waiting.push(connection);
                }
            }
        });
        response.map(Body::new)
    }
}

async fn connect(config: &Config, peer: &PeerServer) -> Result<SendRequest<Body>, ForwardError> {
    let mut tls = rustls::ClientConfig::clone(&config.peer_tls.as_ref().ok_or(ForwardError::NoCertificate)?.get());
    tls.alpn_protocols = vec![b"http/1.1".to_vec()]; // upgrades need HTTP/1
    let connecting = async {
        let stream = TcpStream::connect(&peer.api_addr).await.map_err(ForwardError::Connect)?;
        let _ = stream.set_nodelay(true);
        let connector = TlsConnector::from(Arc::new(tls));
        connector.connect(server_name(&peer.api_addr)?, stream).await.map_err(ForwardError::Connect)
    };
    let stream = clock::timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| ForwardError::Timeout)??;
    pintle_wire::http1::handshake(stream).await.map_err(ForwardError::Http)
}

/// The host of `host:port`, brackets of IPv6 addresses removed.
fn server_name(address: &str) -> Result<ServerName<'static>, ForwardError> {
    let wrong = || ForwardError::Address(address.to_owned());
    let (host, _) = address.rsplit_once(':').ok_or_else(wrong)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(host.to_owned()).map_err(|_| wrong())
}

/// Rewrites the request as HTTP/1.1 on behalf of `user`, and adds `own_name` to the servers that forwarded it.
fn prepare(mut request: Request, peer: &PeerServer, user: &UserInfo, own_name: &str) -> Result<Request, ForwardError> {
    let host = host_of(&request);
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str()).to_owned();
    *request.uri_mut() = target.parse().map_err(|_| ForwardError::Address(target))?;
    *request.version_mut() = Version::HTTP_11;
    let is_upgrade = request.headers().contains_key(http::header::UPGRADE);
    let before = request.headers().get(FORWARDED).map(|names| String::from_utf8_lossy(names.as_bytes()));
    let names = before.map_or_else(|| own_name.to_owned(), |before| format!("{before},{own_name}"));
    let headers = request.headers_mut();
    proxied::name_user(headers, user);
    if let Some(impersonator) = audit::impersonating_user(user) {
        proxied::name_impersonator(headers, &impersonator);
    }
    let value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).unwrap_or(HeaderValue::from_static("server"));
    headers.insert(HOST, value(&peer.api_addr));
    headers.insert(FORWARDED, value(&names));
    if let Some(host) = host.and_then(|host| HeaderValue::try_from(host).ok()) {
        headers.insert(FORWARDED_HOST, host);
    }
    if !is_upgrade {
        headers.remove(CONNECTION);
    }
    Ok(request)
}

/// Splices two connections together once both have been upgraded.
pub(super) async fn join(upstream: hyper::upgrade::OnUpgrade, downstream: hyper::upgrade::OnUpgrade) {
    let Ok((upstream, downstream)) = tokio::try_join!(upstream, downstream) else { return };
    let (mut upstream, mut downstream) = (TokioIo::new(upstream), TokioIo::new(downstream));
    if let Err(error) = tokio::io::copy_bidirectional(&mut upstream, &mut downstream).await {
        tracing::debug!(%error, "forwarded stream broke");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_names_are_derived_from_addresses() {
        for (address, want) in [("10.0.0.1:6443", "10.0.0.1"), ("[::1]:6443", "::1"), ("s1.example:6443", "s1.example")]
        {
            assert_eq!(server_name(address).expect("name").to_str(), want);
        }
        for bad in ["", "s1", ":6443", "a b:1"] {
            assert!(server_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn forwarded_request_carries_user_and_marker() {
        let peer = PeerServer { id: 2, name: "s2".into(), api_addr: "10.0.0.2:6443".into() };
        let user = UserInfo { name: "ann".into(), ..UserInfo::default() };
        let request = http::Request::builder()
            .uri("https://api/api/v1/namespaces/a/pods/p/log?follow=true")
            .header("authorization", "Bearer secret")
            .body(Body::empty())
            .expect("request");
        assert_eq!(passes(&request), 0);
        let request = prepare(request, &peer, &user, "s1").expect("prepared");
        assert_eq!(passes(&request), 1);
        assert_eq!(request.uri(), "/api/v1/namespaces/a/pods/p/log?follow=true");
        assert_eq!(request.headers()["x-remote-user"], "ann");
        assert!(!request.headers().contains_key("authorization"));
        let request = prepare(request, &peer, &user, "s3").expect("prepared");
        assert_eq!((passes(&request), &request.headers()[FORWARDED]), (2, &HeaderValue::from_static("s1,s3")));

        let request = prepare(request, &peer, &user, "süd").expect("prepared");
        let request = prepare(request, &peer, &user, "s5").expect("prepared");
        assert_eq!(passes(&request), 4, "a name need not be ASCII");
    }
}
