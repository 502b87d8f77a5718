//! HTTP upgrades for streams: the WebSocket and SPDY handshakes, and an adapter from a WebSocket to a byte stream.

use std::future::ready;
use std::io;

use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::header::{CONNECTION, HeaderName, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pintle_api::status::{Reason, Status};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use super::spdy;
use crate::types::{Body, Request, Response};

/// Largest message of a client. kubectl sends at most 32 KiB at once.
const MESSAGE_BYTES: usize = 1024 * 1024;
const SPDY: &str = "SPDY/3.1";
const PROTOCOL_VERSION: HeaderName = HeaderName::from_static("x-stream-protocol-version");

fn asks_for(request: &Request, protocol: &str) -> bool {
    let upgrade = request.headers().get(UPGRADE);
    upgrade.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(protocol.as_bytes()))
}

pub(super) fn is_websocket(request: &Request) -> bool {
    asks_for(request, "websocket")
}

pub(super) fn is_spdy(request: &Request) -> bool {
    asks_for(request, SPDY)
}

pub(super) fn required() -> Status {
    Status::bad_request("Upgrade request required")
}

/// Returns the items of a comma-separated list that may span several headers.
fn listed<'a>(request: &'a Request, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = request.headers().get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|word| !word.is_empty())
}

/// The protocols a WebSocket client offers.
pub(super) fn offered(request: &Request) -> impl Iterator<Item = &str> {
    listed(request, &SEC_WEBSOCKET_PROTOCOL)
}

/// Prepares the upgrade with the first of `protocols` that the client offers.
pub(super) async fn websocket(
    request: Request,
    protocols: impl IntoIterator<Item = &'static str>,
) -> Result<WebSocketUpgrade, Status> {
    let (mut parts, _) = request.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
    let upgrade = upgrade.map_err(|why| Status::bad_request(format!("unable to upgrade: {why}")))?;
    Ok(upgrade.protocols(protocols).max_message_size(MESSAGE_BYTES).max_frame_size(MESSAGE_BYTES))
}

/// The protocol that was agreed on, if one was.
pub(super) fn selected(upgrade: &WebSocketUpgrade) -> Option<String> {
    upgrade.selected_protocol().and_then(|name| name.to_str().ok()).map(str::to_owned)
}

/// A SPDY upgrade request with a negotiated protocol.
pub(super) struct SpdyUpgrade {
    pub protocol: &'static str,
    coming: OnUpgrade,
}

impl SpdyUpgrade {
    /// Agrees on the first protocol of the client that is among `supported`.
    ///
    /// # Errors
    /// 400 without an offer or over HTTP/2, 403 without a common protocol.
    pub fn of(mut request: Request, supported: &[&'static str]) -> Result<Self, Status> {
        let offers: Vec<&str> = listed(&request, &PROTOCOL_VERSION).collect();
        if offers.is_empty() {
            let text = "unable to upgrade: header X-Stream-Protocol-Version does not exist in request";
            return Err(Status::bad_request(text));
        }
        let common = offers.iter().find_map(|offer| supported.iter().find(|known| *known == offer));
        let Some(&protocol) = common else {
            let (client, server) = (offers.join(" "), supported.join(" "));
            let message = format!(
                "unable to upgrade: unable to negotiate protocol: client supports [{client}], server accepts [{server}]"
            );
            let (status, reason) = ("Failure".into(), Reason::Forbidden);
            return Err(Status { status, message, reason, code: 403, ..Status::default() });
        };
        let coming = request.extensions_mut().remove::<OnUpgrade>();
        let coming =
            coming.ok_or_else(|| Status::bad_request("unable to upgrade: the connection is not of HTTP/1.1"))?;
        Ok(Self { protocol, coming })
    }

    /// Returns the 101 response. `serve` gets the connection once it is upgraded.
    pub fn on_upgrade<F>(
        self,
        validate: fn(&spdy::Headers) -> Result<(), String>,
        serve: impl FnOnce(spdy::Connection) -> F + Send + 'static,
    ) -> Response
    where
        F: Future<Output = ()> + Send,
    {
        let Self { protocol, coming } = self;
        tokio::spawn(async move {
            match coming.await {
                Ok(upgraded) => {
                    let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
                    serve(spdy::Connection::open(reader, writer, validate)).await;
                }
                Err(error) => tracing::debug!(%error, "client left before SPDY began"),
            }
        });
        let mut response = http::Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(SPDY));
        headers.insert(PROTOCOL_VERSION, HeaderValue::from_static(protocol));
        response
    }
}

/// The bytes in the binary messages of a WebSocket, in both directions.
pub(super) fn bytes_of(
    socket: WebSocket,
) -> (impl AsyncRead + Unpin + Send + 'static, impl AsyncWrite + Unpin + Send + 'static) {
    let (sink, source) = socket.split();
    let source = source.take_while(|message| ready(!matches!(message, Ok(Message::Close(_))))).filter_map(|message| {
        ready(match message {
            Ok(Message::Binary(data)) => Some(Ok(data)),
            Ok(Message::Text(_)) => Some(Err(io::Error::new(io::ErrorKind::InvalidData, "text instead of bytes"))),
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    let sink = sink.sink_map_err(io::Error::other).with(|data: Bytes| ready(Ok::<_, io::Error>(Message::Binary(data))));
    (StreamReader::new(Box::pin(source)), SinkWriter::new(CopyToBytes::new(Box::pin(sink))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spdy_upgrade_requires_common_protocol() {
        let ask = |offers: &[&str]| {
            let mut request = http::Request::new(Body::empty());
            for offer in offers {
                request.headers_mut().append(PROTOCOL_VERSION, HeaderValue::from_str(offer).expect("value"));
            }
            SpdyUpgrade::of(request, &["v4.channel.k8s.io", "channel.k8s.io"]).map(|_| ()).expect_err("no connection")
        };
        assert_eq!(ask(&[]).code, 400);
        let status = ask(&["v9.channel.k8s.io", "x, y"]);
        assert_eq!(status.code, 403);
        assert!(
            status.message.ends_with(
                "client supports [v9.channel.k8s.io x y], server accepts [v4.channel.k8s.io channel.k8s.io]"
            )
        );
        assert!(ask(&["v9.channel.k8s.io", "channel.k8s.io"]).message.contains("HTTP/1.1"));
    }
}
