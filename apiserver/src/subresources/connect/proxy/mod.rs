//! `pods/proxy`, `services/proxy` and `nodes/proxy`: HTTP requests, including upgrades, to a backend inside the
//! cluster.
//!
//! [`backend`] resolves the address, [`pipe`] reaches it through the node's agent, and [`links`] rewrites redirects and
//! HTML to point back through the proxy. [`service`] uses the same route for this server's own calls. Bodies are
//! streamed in both directions.
//!
//! Invariant: the backend never receives the user's token or name. An aggregated API server ([`relay`]) receives the
//! name, but no token.

mod backend;
mod links;
mod pipe;
pub(super) mod service;

use std::io;

use futures::{Stream, StreamExt, stream};
use http::header::{
    CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION,
    SEC_WEBSOCKET_PROTOCOL, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::{Method, StatusCode, Version};
use pintle_api::status::Status;
use pintle_base::error::Chain;

use super::kubelet::Kubelet;
use super::{NodeStreams, StreamRequest, forward};
use crate::auth::authn::{WEBSOCKET_BEARER, proxied};
use crate::protocol::request;
use crate::subresources::node_session::directory::Read;
use crate::types::{Body, PeerAddr, Request, Response, UserInfo};
use crate::webhook::Connection;
use links::{Links, Page};
use pipe::Pipe;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// Hop-by-hop headers.
const HOP: [HeaderName; 9] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    http::header::PROXY_AUTHENTICATE,
    http::header::PROXY_AUTHORIZATION,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];
/// CORS headers are removed, so that a backend cannot open the API to other origins.
const CORS: [HeaderName; 4] = [
    http::header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    http::header::ACCESS_CONTROL_ALLOW_HEADERS,
    http::header::ACCESS_CONTROL_ALLOW_METHODS,
    http::header::ACCESS_CONTROL_ALLOW_ORIGIN,
];

pub(super) async fn serve(
    node_streams: &NodeStreams,
    call: StreamRequest,
    mut request: Request,
) -> Result<Response, Status> {
    let info = &call.info;
    // The forwarding server chose an endpoint behind this one. Choosing freely again would bounce the request between
    // servers.
    let preferred = |node: &str| call.passes == 0 || node_streams.sessions.holds(node);
    let is_collecting = forward::is_from_collector(&request);
    // Decoding the Node would be much of a scrape's cost, and the agent's own API needs nothing of it.
    let backend = match is_collecting && info.resource == "nodes" && node_streams.sessions.holds(&info.name) {
        true => backend::of_agent(&info.name),
        false => backend::find(&*node_streams.lister, &info.resource, &info.namespace, &info.name, preferred).await?,
    };
    let (prefix, rest) = request::escaped_path(info);
    let is_upgrade = is_upgrade(request.headers());
    if rest.is_empty() && !is_upgrade && matches!(*request.method(), Method::GET | Method::HEAD) {
        return Ok(moved(&prefix, request.uri().query()));
    }
    if call.passes == 0 {
        add_client(&mut request);
    }
    let kubelet = Kubelet::find(node_streams, &backend.node);
    let holder = match (&kubelet, is_collecting) {
        (Some(_), _) => None,
        // A collector retries by itself, so it waits neither for a reconnecting agent nor for the leader.
        (None, true) => node_streams.holder(&backend.node, call.passes, Read::Local).await?,
        (None, false) => node_streams.remote_holder(&backend.node, call.passes).await?,
    };
    if let Some(peer) = holder {
        return Ok(streamed(forward::pass(&node_streams.config, &peer, &call.user, request).await?));
    }
    let host = forward::host_of(&request).unwrap_or_default();
    let links = Links { prefix: prefix.clone(), server: backend.authority.clone(), client: host.clone() };
    let request = outgoing(request, &prefix, rest, &host, is_upgrade)?;
    let is_tls = backend.is_tls;
    let mut connection: Box<dyn Connection> = match kubelet {
        Some(kubelet) => service::behind_kubelet(node_streams, &call.user, &kubelet, backend).await?,
        None => Box::new(Pipe::new(node_streams.open(&call.user, &backend.node, backend.open).await?)),
    };
    if is_tls {
        connection = pipe::secured(connection).await.map_err(|error| unreachable(&error))?;
    }
    let response = exchange(connection, request, is_upgrade).await?;
    incoming(response, links)
}

/// Proxies a request of `user` to the aggregated API server at `server` (`host:port`), under the same path and over a
/// single-use connection.
///
/// # Errors
/// 503 if the server does not respond. 502 if it redirects, because the redirect's target could get the client's
/// credentials.
pub(crate) async fn relay(
    connection: Box<dyn Connection>,
    mut request: Request,
    user: &UserInfo,
    server: &str,
) -> Result<Response, Status> {
    add_client(&mut request);
    let is_upgrade = is_upgrade(request.headers());
    let (path, client) = (request.uri().path().to_owned(), forward::host_of(&request).unwrap_or_default());
    let mut request = outgoing(request, "", &path, server, is_upgrade)?;
    proxied::present_user(request.headers_mut(), user)?;
    let response = exchange(connection, request, is_upgrade).await?;
    if response.status().is_redirection() && response.headers().contains_key(LOCATION) {
        let message = "the backend attempted to redirect this request, which is not permitted";
        return Err(Status { code: StatusCode::BAD_GATEWAY.as_u16(), ..Status::service_unavailable(message) });
    }
    incoming(response, Links { prefix: String::new(), server: server.to_owned(), client })
}

fn unreachable(error: &(dyn std::error::Error + 'static)) -> Status {
    Status::service_unavailable(format!("error trying to reach service: {}", Chain(error)))
}

pub(crate) fn is_upgrade(headers: &HeaderMap) -> bool {
    words(headers, &CONNECTION).any(|word| word.eq_ignore_ascii_case("upgrade"))
}

fn words<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|word| !word.is_empty())
}

/// Redirects to the path with a trailing slash, which relative links need.
fn moved(path: &str, query: Option<&str>) -> Response {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = http::Response::new(Body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::from_bytes(format!("{path}/{query}").as_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Appends the client's address to `X-Forwarded-For`.
fn add_client(request: &mut Request) {
    let Some(PeerAddr(address)) = request.extensions().get::<PeerAddr>().copied() else { return };
    let mut passed: Vec<String> = words(request.headers(), &FORWARDED_FOR).map(str::to_owned).collect();
    passed.push(address.ip().to_canonical().to_string());
    if let Ok(value) = HeaderValue::try_from(passed.join(", ")) {
        request.headers_mut().insert(FORWARDED_FOR, value);
    }
}

/// Rewrites the request for the backend.
fn outgoing(mut request: Request, prefix: &str, rest: &str, host: &str, is_upgrade: bool) -> Result<Request, Status> {
    let path = request::clean(rest);
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let target = format!("{path}{query}").parse();
    *request.uri_mut() = target.map_err(|_| Status::bad_request("the path cannot be proxied"))?;
    *request.version_mut() = Version::HTTP_11;
    let headers = request.headers_mut();
    let upgrade = headers.get(UPGRADE).cloned().filter(|_| is_upgrade);
    strip_hop(headers);
    if let Some(upgrade) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, upgrade);
    }
    strip_identity(headers);
    for (name, value) in [(FORWARDED_URI, format!("{prefix}{path}")), (HOST, host.to_owned())] {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(name, value);
        }
    }
    Ok(request)
}

pub(super) fn strip_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = words(headers, &CONNECTION).filter_map(|name| name.parse().ok()).collect();
    for name in named.iter().chain(&HOP) {
        headers.remove(name);
    }
}

/// Removes tokens, and the headers in which servers name users to each other.
pub(super) fn strip_identity(headers: &mut HeaderMap) {
    let is_identity = |name: &str| {
        name == "authorization" || ["x-remote-", "impersonate-", "pintle-"].iter().any(|start| name.starts_with(start))
    };
    let spoken: Vec<HeaderName> = headers.keys().filter(|name| is_identity(name.as_str())).cloned().collect();
    for name in spoken {
        headers.remove(name);
    }
    if headers.contains_key(SEC_WEBSOCKET_PROTOCOL) {
        let offered = words(headers, &SEC_WEBSOCKET_PROTOCOL).filter(|word| !word.starts_with(WEBSOCKET_BEARER));
        let offered = offered.collect::<Vec<_>>().join(", ");
        headers.remove(SEC_WEBSOCKET_PROTOCOL);
        if let Some(value) = HeaderValue::try_from(offered).ok().filter(|value| !value.is_empty()) {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, value);
        }
    }
}

/// Sends the request over a single-use connection. After a 101, that connection is spliced with the client's.
pub(super) async fn exchange(
    connection: Box<dyn Connection>,
    mut request: Request,
    is_upgrade: bool,
) -> Result<http::Response<hyper::body::Incoming>, Status> {
    let downstream = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>();
    let mut response = pintle_wire::http1::send(connection, request).await.map_err(|error| unreachable(&error))?;
    let status = response.status();
    match (is_upgrade, downstream) {
        (true, Some(downstream)) if status == StatusCode::SWITCHING_PROTOCOLS => {
            tokio::spawn(forward::join(hyper::upgrade::on(&mut response), downstream));
        }
        (true, _) if status.as_u16() < 400 => {
            return Err(Status::internal(format!("invalid upgrade response: status code {}", status.as_u16())));
        }
        _ => (),
    }
    Ok(response)
}

/// Rewrites the backend's response for the client.
fn incoming(response: http::Response<hyper::body::Incoming>, links: Links) -> Result<Response, Status> {
    let (mut parts, body) = response.into_parts();
    // The backend may speak HTTP/1.0, but the client gets HTTP/1.1.
    parts.version = Version::HTTP_11;
    if parts.status == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(Response::from_parts(parts, Body::empty()));
    }
    let headers = &mut parts.headers;
    strip_hop(headers);
    for name in CORS {
        headers.remove(name);
    }
    if let Some(location) = headers.get(LOCATION) {
        let location = location.to_str().ok().and_then(|location| links.rewrite(location));
        if let Some(location) = location.and_then(|location| HeaderValue::from_bytes(location.as_bytes()).ok()) {
            headers.insert(LOCATION, location);
        }
        return Ok(streamed(Response::from_parts(parts, Body::new(body))));
    }
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_page = media_type.split(';').next().is_some_and(|kind| kind.trim() == "text/html");
    let is_gzip = match headers.get(CONTENT_ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity") => Some(false),
        Some(b"gzip") => Some(true),
        Some(_) => None,
    };
    match is_gzip {
        Some(is_gzip) if is_page => {
            headers.remove(CONTENT_LENGTH);
            let text = rewritten(Body::new(body).into_data_stream(), Page::new(links, is_gzip));
            Ok(Response::from_parts(parts, Body::from_stream(text)))
        }
        _ => Ok(streamed(Response::from_parts(parts, Body::new(body)))),
    }
}

/// Hides the body's size hint, so that no later layer buffers it. The `Content-Length` header stays.
fn streamed(response: Response) -> Response {
    response.map(|body| Body::from_stream(body.into_data_stream()))
}

fn rewritten(
    body: impl Stream<Item = Result<bytes::Bytes, axum::Error>> + Send + Unpin,
    page: Page,
) -> impl Stream<Item = io::Result<Vec<u8>>> + Send {
    stream::unfold(Some((body, page)), |state| async move {
        let (mut body, mut page) = state?;
        match body.next().await {
            Some(Ok(data)) => match page.push(&data) {
                Ok(text) => Some((Ok(text), Some((body, page)))),
                Err(error) => Some((Err(error), None)),
            },
            Some(Err(error)) => Some((Err(io::Error::other(error)), None)),
            None => Some((page.finish(), None)),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_identity_is_not_forwarded_to_backends() {
        let mut request =
            http::Request::builder().uri("https://api/p/../x%2fy//z/?q=1").body(Body::empty()).expect("request");
        for (name, value) in [
            ("authorization", "Bearer secret"),
            ("x-remote-user", "ann"),
            ("impersonate-user", "bob"),
            ("pintle-forwarded", "s1"),
            ("sec-websocket-protocol", "chat, base64url.bearer.authorization.k8s.io.c2VjcmV0"),
            ("connection", "upgrade, x-private"),
            ("x-private", "1"),
            ("upgrade", "websocket"),
            ("x-own", "kept"),
        ] {
            request.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        let request = outgoing(request, "/api/proxy", "/p/../x%2fy//z/", "api", true).expect("request");
        assert_eq!(request.uri(), "/x%2fy/z/?q=1");
        let mut seen: Vec<String> = request
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
            .collect();
        seen.sort();
        let want = [
            "connection: Upgrade",
            "host: api",
            "sec-websocket-protocol: chat",
            "upgrade: websocket",
            "x-forwarded-uri: /api/proxy/x%2fy/z/",
            "x-own: kept",
        ];
        assert_eq!(seen, want);
    }
}
