//! A minimal client for commands: one HTTP/1.1 request or one gRPC call to a server, over mutual TLS.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper_util::rt::{TokioExecutor, TokioIo};
use pintle_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pintle_proto::etcdserverpb::{StatusRequest, StatusResponse};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// The response size limit. The largest expected response is a list of a few thousand nodes.
const RESPONSE_BYTES: usize = 32 << 20;

/// Dials servers of one cluster as one identity. Cheap to clone.
#[derive(Clone)]
pub struct Https {
    http1: Arc<rustls::ClientConfig>,
    http2: Arc<rustls::ClientConfig>,
}

impl Https {
    pub fn new(authority: &crate::pki::Authority, leaf: &crate::pki::Leaf) -> Result<Self> {
        Ok(Self {
            http1: authority.client_config(leaf, &["http/1.1"])?,
            http2: authority.client_config(leaf, &["h2"])?,
        })
    }

    /// Sends `GET path` and returns the status and body.
    pub async fn get(&self, server: SocketAddr, path: &str) -> Result<(u16, Bytes)> {
        self.send(server, "GET", path, None).await
    }

    /// Internal. Like [`Self::get`], for a `host:port` address.
    #[doc(hidden)]
    pub async fn get_at(&self, server: &str, path: &str) -> Result<(u16, Bytes)> {
        exchange(&self.http1, server, hyper::Request::get(path), None).await
    }

    /// Internal. Sends `POST path` without a body to a `host:port` address.
    #[doc(hidden)]
    pub async fn post_at(&self, server: &str, path: &str) -> Result<(u16, Bytes)> {
        exchange(&self.http1, server, hyper::Request::post(path), None).await
    }

    pub async fn send(
        &self,
        server: SocketAddr,
        method: &str,
        path: &str,
        json: Option<Vec<u8>>,
    ) -> Result<(u16, Bytes)> {
        exchange(&self.http1, &server.to_string(), hyper::Request::builder().method(method).uri(path), json).await
    }

    /// Calls etcd's `Maintenance.Status` on the member at `server`.
    pub async fn member_status(&self, server: SocketAddr) -> Result<StatusResponse> {
        self.member_status_at(&server.to_string()).await
    }

    /// Like [`Self::member_status`], for a `host:port` address.
    pub async fn member_status_at(&self, server: &str) -> Result<StatusResponse> {
        let stream = connect(&self.http2, server).await?;
        let (sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .context("start HTTP/2")?;
        let call = async {
            let service = tower::service_fn(move |request| sender.clone().send_request(request));
            let origin = format!("https://{server}").parse().context("build origin")?;
            let mut client = MaintenanceClient::with_origin(service, origin);
            Ok(client.status(StatusRequest {}).await.context("get the member's status")?.into_inner())
        };
        tokio::pin!(call);
        tokio::select! {
            response = &mut call => response,
            ended = connection => {
                ended.context("connection to the member")?;
                call.await
            }
        }
    }
}

/// Sends `POST path` with a bearer token instead of a client certificate, and returns the status and body.
pub async fn post_with_token(
    tls: &rustls::ClientConfig,
    server: &str,
    path: &str,
    token: &str,
    json: Vec<u8>,
) -> Result<(u16, Bytes)> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let request = hyper::Request::post(path).header("authorization", format!("Bearer {token}").into_bytes());
    exchange(&Arc::new(tls), server, request, Some(json)).await
}

async fn exchange(
    tls: &Arc<rustls::ClientConfig>,
    server: &str,
    mut request: http::request::Builder,
    json: Option<Vec<u8>>,
) -> Result<(u16, Bytes)> {
    let stream = connect(tls, server).await?;
    if json.is_some() {
        request = request.header("content-type", "application/json");
    }
    let body = Full::new(Bytes::from(json.unwrap_or_default()));
    let request = request.header("host", server).body(body).context("build request")?;
    let (method, path) = (request.method().clone(), request.uri().clone());
    let response = pintle_wire::http1::send(stream, request).await.with_context(|| format!("{method} {path}"))?;
    let status = response.status().as_u16();
    match Limited::new(response.into_body(), RESPONSE_BYTES).collect().await {
        Ok(body) => Ok((status, body.to_bytes())),
        Err(error) => bail!("read the response to {path}: {error}"),
    }
}

async fn connect(config: &Arc<rustls::ClientConfig>, server: &str) -> Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(server).await.with_context(|| format!("connect to {server}"))?;
    stream.set_nodelay(true).context("set TCP_NODELAY")?;
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host).trim_matches(['[', ']']);
    pintle_wire::tls::connect(config, host, stream).await.with_context(|| format!("TLS with {server}"))
}
