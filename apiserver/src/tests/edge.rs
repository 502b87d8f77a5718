//! Tests of the listener over real TLS connections: timeouts, streams and oversized bodies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use pintle_api::status::Status;
use pintle_base::clock;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::{DEADLINE, admin, harness, server_with, tls};
use crate::endpoints::edge::Deadlines;
use crate::hooks::{self, Hooks};
use crate::types::{Authenticate, Body, PeerCerts, UserInfo};

/// Authenticates every client as the administrator.
pub(super) struct Everybody;

impl Authenticate for Everybody {
    fn authenticate<'a>(
        &'a self,
        _: &'a http::request::Parts,
        _: Option<&'a PeerCerts>,
    ) -> BoxFuture<'a, Result<Option<UserInfo>, Status>> {
        Box::pin(async { Ok(Some(admin())) })
    }
}

/// A server that listens, and how to reach it.
pub(super) struct Edge {
    address: SocketAddr,
    tls: pintle_raft::Tls,
    stop: CancellationToken,
}

fn serve(deadlines: Deadlines) -> Edge {
    serve_with(Hooks { authn: Arc::new(Everybody), ..hooks::closed() }, deadlines)
}

pub(super) fn serve_with(hooks: Hooks, deadlines: Deadlines) -> Edge {
    let (server, tls) = (server_with(hooks), tls());
    let harness = harness();
    let listener = harness.runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("port");
    let address = listener.local_addr().expect("address");
    let listening = crate::endpoints::edge::Tls { server: tls.server.clone(), clients: None };
    let _entered = harness.runtime.enter();
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    harness.group.spawn("edge", async move {
        let _ = server.serve_within(deadlines, listener, listening, stopped).await;
    });
    Edge { address, tls, stop }
}

impl Edge {
    pub async fn connect(&self, protocol: &[u8]) -> TlsStream<TcpStream> {
        let mut client = rustls::ClientConfig::clone(&self.tls.client.get());
        client.alpn_protocols = vec![protocol.to_vec()];
        let stream = TcpStream::connect(self.address).await.expect("connects");
        let name = rustls_pki_types::ServerName::try_from("127.0.0.1").expect("name");
        TlsConnector::from(Arc::new(client)).connect(name, stream).await.expect("handshake")
    }

    /// A connection with HTTP/2, and the task that ends with it.
    pub async fn http2(&self) -> (SendRequest<Body>, tokio::task::JoinHandle<Result<(), hyper::Error>>) {
        let stream = TokioIo::new(self.connect(b"h2").await);
        let (sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.expect("handshake");
        (sender, tokio::spawn(connection))
    }

    pub fn request(&self, method: &str, path: &str, body: impl Into<Body>) -> http::Request<Body> {
        let uri = format!("https://{}{path}", self.address);
        let builder = http::Request::builder().method(method).uri(uri).header("content-type", "application/json");
        builder.body(body.into()).expect("request")
    }
}

/// Runs a test with a deadline.
pub(super) fn run(test: impl Future<Output = ()>) {
    harness().runtime.block_on(async { clock::timeout(DEADLINE, test).await.expect("ends in time") });
}

const SHORT: Duration = Duration::from_millis(50);

#[test]
fn connection_without_request_is_closed() {
    for protocol in [&b"h2"[..], b"http/1.1"] {
        let edge = serve(Deadlines { first_request: SHORT, drain: SHORT, ..Deadlines::default() });
        run(async {
            let mut silent = edge.connect(protocol).await;
            let mut heard = Vec::new();
            // Only the close matters, clean or not.
            let _ = silent.read_to_end(&mut heard).await;
        });
    }
}

#[test]
fn first_request_at_a_stopping_server_is_told_to_retry() {
    let edge = serve(Deadlines { new_connection: DEADLINE, ..Deadlines::default() });
    run(async {
        let mut connection = edge.connect(b"http/1.1").await;
        edge.stop.cancel();
        while TcpStream::connect(edge.address).await.is_ok() {
            tokio::task::yield_now().await;
        }

        let request = "POST /api/v1/namespaces HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n{}";
        connection.write_all(request.as_bytes()).await.expect("sent");
        let mut response = String::new();
        connection.read_to_string(&mut response).await.expect("the server closes it");
        assert!(response.starts_with("HTTP/1.1 429") && response.contains("retry-after: 1"), "{response}");
    });
}

#[test]
fn connection_without_handshake_is_closed() {
    let edge = serve(Deadlines { handshake: SHORT, ..Deadlines::default() });
    run(async {
        let mut silent = TcpStream::connect(edge.address).await.expect("connects");
        let _ = silent.read_to_end(&mut Vec::new()).await;
    });
}

#[test]
fn response_to_head_has_no_body_in_http2() {
    let edge = serve(Deadlines::default());
    run(async {
        let (mut client, _held) = edge.http2().await;
        let reply = client.send_request(edge.request("HEAD", "/livez", Body::empty())).await.expect("answer");
        assert_eq!(reply.status(), 200);
        assert!(to_bytes(Body::new(reply.into_body()), 1024).await.expect("body").is_empty());
    });
}

#[test]
fn idle_connection_is_closed_but_quiet_watch_is_not() {
    let edge = serve(Deadlines { idle: SHORT, drain: DEADLINE / 2, ..Deadlines::default() });
    let path = "/api/v1/namespaces/edge-watch/configmaps";
    run(async {
        let (mut watching, _held) = edge.http2().await;
        let watch = edge.request("GET", &format!("{path}?watch=1&timeoutSeconds=600"), Body::empty());
        let response = watching.send_request(watch).await.expect("answer");
        assert_eq!(response.status(), 200);
        let mut events = Body::new(response.into_body()).into_data_stream();

        let (mut idle, ended) = edge.http2().await;
        let reply = idle.send_request(edge.request("GET", "/livez", Body::empty())).await.expect("answer");
        assert_eq!(reply.status(), 200);
        to_bytes(Body::new(reply.into_body()), 1024).await.expect("body");
        let _ = ended.await.expect("no panic");

        // The watch was silent for longer than that.
        let (mut other, _) = edge.http2().await;
        let made = edge.request("POST", path, r#"{"metadata":{"name":"one"}}"#);
        assert_eq!(other.send_request(made).await.expect("answer").status(), 201);
        let event: Bytes = events.next().await.expect("an event").expect("a chunk");
        assert!(event.starts_with(b"{\"type\":\"ADDED\""), "{event:?}");
    });
}

#[test]
fn oversized_body_gets_413_status_over_http2() {
    let edge = serve(Deadlines::default());
    // Just above the limit, and above what is drained before the response.
    for bytes in [crate::limits::BODY_BYTES + 1, crate::limits::BODY_DRAIN_BYTES + 4 * 1024 * 1024] {
        run(async {
            let (mut sender, _held) = edge.http2().await;
            let head = r#"{"metadata":{"name":"big"},"data":{"a":""#;
            let body = format!("{head}{}\"}}}}", "x".repeat(bytes));
            let request = edge.request("POST", "/api/v1/namespaces/edge-big/configmaps", body);
            let response = sender.send_request(request).await.expect("answer");
            assert_eq!(response.status(), 413, "{bytes}");
            let body = to_bytes(Body::new(response.into_body()), 4096).await.expect("body");
            let status: Value = serde_json::from_slice(&body).expect("a status");
            let field = |name: &str| status[name].as_str().unwrap_or("-").to_owned();
            assert_eq!(
                (status["code"].as_u64(), field("kind"), field("reason"), field("message")),
                (
                    Some(413),
                    "Status".into(),
                    "RequestEntityTooLarge".into(),
                    "Request entity too large: limit is 3145728".into()
                )
            );
        });
    }
}
