//! `pods/proxy`, `services/proxy`, `nodes/proxy`: HTTP requests to a server inside the cluster, upgrades included.
//!
//! [`place`] finds the address, [`pipe`] is the way there through the node's agent, [`links`] makes redirects and pages lead
//! back; [`service`] goes the same way for this server's own calls. Bodies stream in both directions.
//! Always holds: who asked is never told to the server behind the proxy, neither by token nor by name. An API server that
//! answers for a group of ours ([`relay`]) hears the name, and no token either.

mod links;
mod pipe;
mod place;
pub(super) mod service;

use std::io;

use futures::{Stream, StreamExt, stream};
use http::header::{
    CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION,
    SEC_WEBSOCKET_PROTOCOL, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::{Method, StatusCode, Version};
use hyper_util::rt::TokioIo;
use pintle_api::status::Status;
use pintle_base::error::Chain;

use super::{Ask, Reach, collecting, forward};
use crate::authn::{WEBSOCKET_BEARER, proxied};
use crate::node_session::directory::Read;
use crate::request;
use crate::terms::{Body, PeerAddr, Request, Response, UserInfo};
use crate::webhook::Connection;
use links::{Links, Page};
use pipe::Pipe;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// Headers of one connection, not of the request.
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
/// A server behind the proxy may not open the API to other web pages.
const CORS: [HeaderName; 4] = [
    http::header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    http::header::ACCESS_CONTROL_ALLOW_HEADERS,
    http::header::ACCESS_CONTROL_ALLOW_METHODS,
    http::header::ACCESS_CONTROL_ALLOW_ORIGIN,
];

pub(super) async fn serve(reach: &Reach, ask: Ask, mut request: Request) -> Result<Response, Status> {
    let info = &ask.info;
    // Who passed the request on has chosen an endpoint behind this server. A free choice again would send it back and forth.
    let preferred = |node: &str| ask.passes == 0 || reach.sessions.holds(node);
    let place = place::find(&*reach.live, &info.resource, &info.namespace, &info.name, preferred).await?;
    let path = request.uri().path().to_owned();
    let (prefix, rest) = path.split_at(request::proxied(&path).unwrap_or(path.len()));
    let is_upgrade = is_upgrade(request.headers());
    if rest.is_empty() && !is_upgrade && matches!(*request.method(), Method::GET | Method::HEAD) {
        return Ok(moved(&path, request.uri().query()));
    }
    if ask.passes == 0 {
        add_client(&mut request);
    }
    // A collector comes again by itself, so it waits neither for an agent that is on its way nor for the leader.
    let holder = match collecting::is_own(&request) {
        true => reach.holder(&place.node, ask.passes, Read::Local).await,
        false => reach.elsewhere(&place.node, ask.passes).await,
    };
    if let Some(peer) = holder? {
        return Ok(streamed(forward::pass(&reach.config, &peer, &ask.user, request).await?));
    }
    let host = forward::host_of(&request).unwrap_or_default();
    let links = Links { prefix: prefix.to_owned(), server: place.authority.clone(), client: host.clone() };
    let request = outgoing(request, prefix, rest, &host, is_upgrade)?;
    let pipe = Pipe::new(reach.open(&place.node, place.open).await?);
    let connection = if place.is_tls { pipe::secured(pipe).await } else { Ok(Box::new(pipe) as Box<dyn Connection>) };
    let response = exchange(connection.map_err(|error| unreachable(&error))?, request, is_upgrade).await?;
    incoming(response, links)
}

/// Passes a request of `user` on to an API server whose paths are the same as ours, known as `server` (`host:port`), over a
/// connection that ends with the request.
///
/// # Errors
/// 503 if the server does not answer, 502 if it sends the client elsewhere, where the client could be asked for its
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

/// Relative links of a page need a path that ends in a slash.
fn moved(path: &str, query: Option<&str>) -> Response {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = http::Response::new(Body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::try_from(format!("{path}/{query}")) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Adds the client's address to those that have passed the request on.
fn add_client(request: &mut Request) {
    let Some(PeerAddr(address)) = request.extensions().get::<PeerAddr>().copied() else { return };
    let mut passed: Vec<String> = words(request.headers(), &FORWARDED_FOR).map(str::to_owned).collect();
    passed.push(address.ip().to_canonical().to_string());
    if let Ok(value) = HeaderValue::try_from(passed.join(", ")) {
        request.headers_mut().insert(FORWARDED_FOR, value);
    }
}

/// The request as the server behind the proxy gets it.
fn outgoing(mut request: Request, prefix: &str, rest: &str, host: &str, is_upgrade: bool) -> Result<Request, Status> {
    let path = links::clean(rest);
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
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    }
    Ok(request)
}

fn strip_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = words(headers, &CONNECTION).filter_map(|name| name.parse().ok()).collect();
    for name in named.iter().chain(&HOP) {
        headers.remove(name);
    }
}

/// Removes tokens, and the headers in which servers name users to each other.
fn strip_identity(headers: &mut HeaderMap) {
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

/// Asks over a connection of its own, which ends with the answer; after a 101 it becomes one with the client's.
async fn exchange(
    connection: Box<dyn Connection>,
    mut request: Request,
    is_upgrade: bool,
) -> Result<http::Response<hyper::body::Incoming>, Status> {
    let (mut sender, driver) =
        hyper::client::conn::http1::handshake(TokioIo::new(connection)).await.map_err(|error| unreachable(&error))?;
    tokio::spawn(async move {
        if let Err(error) = driver.with_upgrades().await {
            tracing::debug!(error = %Chain(&error), "proxied connection broke");
        }
    });
    let downstream = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>();
    let mut response = sender.send_request(request).await.map_err(|error| unreachable(&error))?;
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

/// The answer as the client gets it.
fn incoming(response: http::Response<hyper::body::Incoming>, links: Links) -> Result<Response, Status> {
    let (mut parts, body) = response.into_parts();
    // Servers of HTTP/1.0 are answered for in our own version.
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
        if let Some(location) = location.and_then(|location| HeaderValue::try_from(location).ok()) {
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

/// The response with a body of unknown length, which nobody on its way gathers whole. Its header still says the length.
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
    fn servers_behind_the_proxy_do_not_learn_who_asks() {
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
