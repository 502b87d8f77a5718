//! Proxies a request to a pod and the response back, streaming both.
//!
//! Invariants: forwarding headers state what this node observed, whatever the client sent; a request is not retried
//! once a pod has begun to read it; the proxy's own responses are public, so they name no Services or pods.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Extensions, Request, Response, StatusCode, Uri, Version};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use pintle_base::clock;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either as MaybeTls;

use super::backends::{AppProtocol, Backend};
use super::filters::{Target, location};
use super::gateway::{Port, RequestHead, Verdict};
use super::table::{Route, Table};
use crate::{limits, tls};

pub type ProxyResponse = Response<Either<Incoming, Full<Bytes>>>;

/// The client connection that a request arrived on.
#[derive(Clone)]
pub struct ClientConnection {
    pub client: SocketAddr,
    /// The Gateway port that the client reached; `None` for Ingresses.
    pub gate: Option<Arc<Port>>,
    pub is_tls: bool,
    /// The SNI host name, in lower case.
    pub server_name: Option<Arc<str>>,
    /// Counts against the connection limit, also after a protocol upgrade.
    pub permit: Arc<OwnedSemaphorePermit>,
}

/// Hop-by-hop headers.
pub const HOPS: [HeaderName; 7] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
    header::PROXY_AUTHORIZATION,
];
const FORWARDED: [&str; 6] =
    ["x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-proto", "x-real-ip", "forwarded"];

pub struct Forwarder {
    http: Client<Connector, Lent>,
    http2: Client<Connector, Lent>,
    tls: Client<Connector, Lent>,
}

impl Forwarder {
    /// # Errors
    /// A message if TLS cannot be set up.
    pub fn new() -> Result<Self, String> {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(limits::INGRESS_IDLE);
        builder.pool_max_idle_per_host(limits::INGRESS_IDLE_CONNECTIONS);
        // Pod certificates are not verified, as with kubelets and other ingress controllers.
        let tls = TlsConnector::from(tls::unchecked().map_err(|error| error.to_string())?);
        let (http, tls) = (builder.build(Connector(None)), builder.build(Connector(Some(tls))));
        Ok(Self { http, http2: builder.http2_only(true).build(Connector(None)), tls })
    }

    /// Routes a request by the rules of its Gateway, or else by `table`, and returns the response.
    pub async fn respond(&self, table: &Table, request: Request<Incoming>, conn: &ClientConnection) -> ProxyResponse {
        let Some(host) = host_of(&request) else { return own(StatusCode::BAD_REQUEST, "the request names no host\n") };
        if let Some(response) = table.challenges.answer(request.uri().path()) {
            return own(StatusCode::OK, response.clone());
        }
        let name = name_of(&host);
        let Some(gate) = &conn.gate else {
            return match table.find(&name, request.uri().path()) {
                Some(Route::Backend(backend)) => {
                    self.pass(backend, request, host, &Target::default(), |_| (), conn).await
                }
                Some(Route::Denied) => own(
                    StatusCode::FORBIDDEN,
                    "access denied: the Ingress for this address requires access control that is not available\n",
                ),
                None => {
                    own(StatusCode::NOT_FOUND, "there is nothing here: no Ingress has a rule for this host and path\n")
                }
            };
        };
        let head = RequestHead {
            host: &name,
            server_name: conn.server_name.as_deref(),
            is_tls: conn.is_tls,
            path: request.uri().path(),
            query: request.uri().query().unwrap_or_default(),
            method: request.method(),
            headers: request.headers(),
        };
        let selection = match gate.route(&head) {
            Ok(Verdict::Pass(selection)) => selection,
            Ok(Verdict::Redirect(status, address)) => {
                let mut response = own(status, "");
                response.headers_mut().extend(location(&address));
                return response;
            }
            Err((status, text)) => return own(status, text),
        };
        let changes = [&selection.rule.changes, &selection.leg().changes];
        let change = |headers: &mut HeaderMap| changes.iter().for_each(|changes| changes.change_request(headers));
        let result = self.pass(&selection.backend, request, host, &selection.target, change, conn);
        let result = match selection.rule.timeout {
            Some(timeout) => clock::timeout(timeout, result).await,
            None => Ok(result.await),
        };
        let Ok(mut response) = result else {
            return own(StatusCode::GATEWAY_TIMEOUT, "the service behind this address took too long\n");
        };
        changes.iter().for_each(|changes| changes.change_response(response.headers_mut()));
        response
    }

    /// Sends a request to a pod of `backend`. `change` modifies the request headers.
    async fn pass(
        &self,
        backend: &Backend,
        mut request: Request<Incoming>,
        host: HeaderValue,
        target: &Target,
        change: impl Fn(&mut HeaderMap),
        conn: &ClientConnection,
    ) -> ProxyResponse {
        let upgrade = wants_upgrade(request.headers()).then(|| hyper::upgrade::on(&mut request));
        let protocol = request.headers().get(header::UPGRADE).cloned().filter(|_| upgrade.is_some());
        let (mut parts, body) = request.into_parts();
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let path = target.path.as_deref().unwrap_or(path).to_owned();
        set_forwarding_headers(&mut parts.headers, &host, conn);
        join_cookies(&mut parts.headers);
        change(&mut parts.headers);
        if let Some(host) = &target.host {
            parts.headers.insert(header::HOST, host.clone());
        }
        if let Some(protocol) = protocol {
            parts.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            parts.headers.insert(header::UPGRADE, protocol);
        }
        (parts.extensions, parts.version) = (Extensions::new(), Version::HTTP_11);
        let (client, scheme) = match backend.app_protocol {
            AppProtocol::Http => (&self.http, "http"),
            AppProtocol::Http2 => {
                parts.version = Version::HTTP_2;
                (&self.http2, "http")
            }
            AppProtocol::Tls => (&self.tls, "https"),
        };
        let body = Held::new(body);
        let mut is_there = false;
        for address in backend.in_turn(conn.client.ip()).take(limits::INGRESS_TRIES) {
            is_there = true;
            let Ok(uri) = format!("{scheme}://{address}{path}").parse::<Uri>() else { break };
            let mut parts = parts.clone();
            parts.uri = uri;
            match client.request(Request::from_parts(parts, body.lend())).await {
                Ok(response) => return pass_on(response, upgrade, conn),
                Err(error) if error.is_connect() && body.is_whole() => log_failure(&error, address),
                Err(error) => {
                    log_failure(&error, address);
                    break;
                }
            }
        }
        match is_there {
            true => own(StatusCode::BAD_GATEWAY, "the service behind this address did not respond\n"),
            false => own(StatusCode::SERVICE_UNAVAILABLE, "the service behind this address has no pod that is ready\n"),
        }
    }
}

fn log_failure(error: &Error, address: SocketAddr) {
    tracing::debug!(error = %pintle_base::error::Chain(error), %address, "request to a backend pod failed");
}

fn own(status: StatusCode, text: impl Into<Bytes>) -> ProxyResponse {
    let mut response = Response::new(Either::Right(Full::new(text.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// Returns the requested host and port, from the URI or the `Host` header.
fn host_of<B>(request: &Request<B>) -> Option<HeaderValue> {
    match request.uri().authority() {
        Some(authority) => HeaderValue::from_str(authority.as_str()).ok(),
        None => request.headers().get(header::HOST).cloned(),
    }
}

/// Returns the host in lower case, without its port.
fn name_of(host: &HeaderValue) -> String {
    let text = String::from_utf8_lossy(host.as_bytes());
    let name = match text.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => &text,
    };
    name.trim_end_matches('.').to_ascii_lowercase()
}

fn wants_upgrade(headers: &HeaderMap) -> bool {
    let connection = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    headers.contains_key(header::UPGRADE)
        && connection.flat_map(|value| value.split(',')).any(|name| name.trim().eq_ignore_ascii_case("upgrade"))
}

/// Removes hop-by-hop headers.
fn remove_hop_headers(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in named.iter().chain(&HOPS) {
        headers.remove(name);
    }
    // gRPC needs `TE: trailers` to pass.
    if headers.get(header::TE).is_some_and(|te| te != "trailers") {
        headers.remove(header::TE);
    }
}

/// HTTP/2 clients may send each cookie as a field of its own; HTTP/1.1 allows only one (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = headers.get_all(header::COOKIE);
    if cookies.iter().nth(1).is_none() {
        return;
    }
    let joined = cookies.iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b"; "[..]);
    if let Ok(joined) = HeaderValue::from_bytes(&joined) {
        headers.insert(header::COOKIE, joined);
    }
}

/// Replaces hop-by-hop and client-supplied forwarding headers with our own `X-Forwarded-*` headers.
fn set_forwarding_headers(headers: &mut HeaderMap, host: &HeaderValue, conn: &ClientConnection) {
    remove_hop_headers(headers);
    for name in FORWARDED {
        headers.remove(name);
    }
    let (scheme, usual) = if conn.is_tls { ("https", 443) } else { ("http", 80) };
    let port = conn.gate.as_ref().map_or(usual, |port| port.number);
    let client = HeaderValue::from_str(&conn.client.ip().to_canonical().to_string());
    if let Ok(client) = client {
        headers.insert("x-forwarded-for", client.clone());
        headers.insert("x-real-ip", client);
    }
    headers.insert("x-forwarded-host", host.clone());
    headers.insert("x-forwarded-port", port.into());
    headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme));
    headers.insert(header::HOST, host.clone());
}

/// Converts the pod's response for the client. After a protocol upgrade, splices the two connections.
fn pass_on(mut response: Response<Incoming>, upgrade: Option<OnUpgrade>, conn: &ClientConnection) -> ProxyResponse {
    let protocol = response.headers().get(header::UPGRADE).cloned();
    remove_hop_headers(response.headers_mut());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (Some(client), Some(protocol)) = (upgrade, protocol) else {
            return own(
                StatusCode::BAD_GATEWAY,
                "the service behind this address changed a protocol that nobody asked it to\n",
            );
        };
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(header::UPGRADE, protocol);
        let (pod, permit) = (hyper::upgrade::on(&mut response), Arc::clone(&conn.permit));
        tokio::spawn(async move {
            if let (Ok(client), Ok(pod)) = tokio::join!(client, pod) {
                let (mut client, mut pod) = (TokioIo::new(client), TokioIo::new(pod));
                let _ = tokio::io::copy_bidirectional(&mut client, &mut pod).await; // either side may disconnect
            }
            drop(permit);
        });
    }
    *response.version_mut() = Version::default();
    response.map(Either::Left)
}

/// A request body that can be used for another attempt until a pod begins to read it.
struct Held(Arc<Mutex<Option<Incoming>>>);

impl Held {
    fn new(body: Incoming) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    fn lend(&self) -> Lent {
        Lent { from: Arc::clone(&self.0), taken: None }
    }

    fn is_whole(&self) -> bool {
        self.0.lock().is_some()
    }
}

struct Lent {
    from: Arc<Mutex<Option<Incoming>>>,
    taken: Option<Incoming>,
}

impl Lent {
    fn look<T>(&self, look: impl Fn(&Incoming) -> T, gone: T) -> T {
        match &self.taken {
            Some(body) => look(body),
            None => self.from.lock().as_ref().map_or(gone, look),
        }
    }
}

impl Body for Lent {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if self.taken.is_none() {
            let taken = self.from.lock().take();
            self.taken = taken;
        }
        match &mut self.taken {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.look(Incoming::is_end_stream, true)
    }

    fn size_hint(&self) -> SizeHint {
        self.look(Incoming::size_hint, SizeHint::with_exact(0))
    }
}

/// Connects to pods, with TLS if it has a TLS connector.
#[derive(Clone)]
struct Connector(Option<TlsConnector>);

struct Link(TokioIo<MaybeTls<TcpStream, TlsStream<TcpStream>>>);

impl tower::Service<Uri> for Connector {
    type Response = Link;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Link>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = self.0.clone();
        Box::pin(async move {
            let address = uri.authority().and_then(|address| address.as_str().parse::<SocketAddr>().ok());
            let address = address.ok_or(io::ErrorKind::InvalidInput)?;
            let connect = async {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Ok(match tls {
                    Some(tls) => MaybeTls::Right(tls.connect(address.ip().into(), stream).await?),
                    None => MaybeTls::Left(stream),
                })
            };
            let connected = clock::timeout(limits::INGRESS_CONNECT, connect).await;
            connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map(|stream| Link(TokioIo::new(stream)))
        })
    }
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl hyper::rt::Write for Link {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn hosts_are_compared_without_port_and_case() {
        for (host, name) in [
            ("A.example.com:8080", "a.example.com"),
            ("a.example.com.", "a.example.com"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(name_of(&HeaderValue::from_static(host)), name);
        }
    }

    #[test]
    fn what_is_about_one_connection_goes_no_further() {
        let mut all = headers(&[
            ("connection", "close, X-Own"),
            ("x-own", "1"),
            ("te", "trailers"),
            ("transfer-encoding", "chunked"),
            ("accept", "a"),
        ]);
        remove_hop_headers(&mut all);
        assert_eq!(all, headers(&[("te", "trailers"), ("accept", "a")]));
        assert!(wants_upgrade(&headers(&[("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")])));
        assert!(!wants_upgrade(&headers(&[("connection", "keep-alive"), ("upgrade", "h2c")])));
    }

    #[test]
    fn clients_do_not_say_who_they_are() {
        let permits = Arc::new(tokio::sync::Semaphore::new(1));
        let permit = Arc::new(permits.try_acquire_owned().expect("a place"));
        let client = SocketAddr::from(([192, 0, 2, 7], 4000));
        let conn = ClientConnection { client, gate: None, is_tls: true, server_name: None, permit };
        let mut all =
            headers(&[("x-forwarded-for", "10.0.0.1"), ("forwarded", "for=10.0.0.1"), ("x-forwarded-proto", "http")]);
        set_forwarding_headers(&mut all, &HeaderValue::from_static("a.org:444"), &conn);
        let expected = headers(&[
            ("x-forwarded-for", "192.0.2.7"),
            ("x-real-ip", "192.0.2.7"),
            ("x-forwarded-host", "a.org:444"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-proto", "https"),
            ("host", "a.org:444"),
        ]);
        assert_eq!(all, expected);
    }
}
