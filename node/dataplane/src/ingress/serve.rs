//! Accepts TLS and plain connections on the same port; the first byte distinguishes them.
//!
//! Invariants: the number of connections is bounded, and no client can take all; a connection without a request is
//! closed; no client can end another's connection; draining closes no connection on which a request may be under way.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderValue};
use http::{Request, StatusCode, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nix::sys::socket::sockopt::{Ip6tOriginalDst, OriginalDst};
use nix::sys::socket::{SockaddrIn, SockaddrIn6, getsockopt};
use pintle_base::clock;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::body::Activity;
use super::certificates::{AtPort, Certificates};
use super::gateway::Port;
use super::respond::{ClientConnection, respond};
use super::{Shared, Views, proxy_protocol};
use crate::permits::Permits;
use crate::sockets::Phase;
use crate::{limits, metrics, tls};

/// The first byte of a TLS connection: the handshake record type.
const HANDSHAKE: u8 = 22;
/// The ALPN protocols offered to clients.
const PROTOCOLS: [&str; 2] = ["h2", "http/1.1"];

/// Serves until it is dropped, or has drained.
pub async fn run(address: SocketAddr, shared: &Arc<Shared>, views: &Views) {
    let tls = match tls::acceptor(Arc::new(shared.certificates.clone()), &PROTOCOLS) {
        Ok(tls) => tls,
        Err(error) => {
            tracing::error!(%error, "Ingresses are not served on this node");
            return;
        }
    };
    let _work = shared.sockets.begin_work();
    let mut draining = pin!(shared.sockets.reached(Phase::Draining));
    let listener = tokio::select! {
        listener = listen(address, views) => listener,
        () = &mut draining => return,
    };

    let permits = Permits::elastic(limits::INGRESS_CONNECTIONS, limits::INGRESS_CLIENT_SHARE);
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a client of an Ingress could not connect");
                    clock::sleep(Duration::from_millis(100)).await; // too many open files: some will be closed
                    continue;
                }
            },
            Some(_) = connections.join_next() => continue,
            () = &mut draining => break,
        };
        let Some(permit) = permits.take(network_of(client.ip())) else {
            metrics::count_refused_connection();
            continue;
        };
        let (shared, tls) = (Arc::clone(shared), tls.clone());
        let destination = original_destination(&stream);
        let gate = destination.and_then(|address| shared.gates.read().at(address).cloned());
        let conn = ClientConnection {
            client,
            proxied: None,
            destination,
            gate,
            is_tls: false,
            server_name: None,
            permit: Arc::new(permit),
        };
        connections.spawn(async move {
            // A client that disconnects or does not speak HTTP needs no response.
            let _ = serve(stream, conn, shared, tls).await;
        });
    }

    drop(listener);
    // A WebSocket has left `connections`, but keeps its permit.
    while !permits.is_unused() {
        clock::sleep(limits::INGRESS_DRAIN_POLL).await;
    }
}

/// What counts as one client: an IPv6 host can use any address of its /64.
fn network_of(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// Returns the socket once its clients can be served.
async fn listen(address: SocketAddr, views: &Views) -> TcpListener {
    // `views` has the sender, so neither wait can fail.
    let mut startup = views.startup();
    let _ = startup.wait_for(|startup| startup.has_routes).await;
    let _ = clock::timeout(limits::INGRESS_FIRST_SECRETS, startup.wait_for(|startup| startup.has_secrets)).await;

    let listener = bind(address, views).await;
    views.socket_errors.clear(address, "tcp");
    views.startup.send_modify(|startup| startup.listeners += 1);
    views.sockets.reached(Phase::Serving).await;
    listener
}

/// Retries until the address is free, because the previous agent may still hold it.
async fn bind(address: SocketAddr, views: &Views) -> TcpListener {
    let (begun, mut logged) = (clock::now(), false);
    loop {
        match views.sockets.tcp(address).await {
            Ok(listener) => return listener,
            Err(error) if !logged && begun.elapsed() > Duration::from_secs(5) => {
                tracing::error!(%error, %address, "Ingresses are not served on this node, will retry; ingress-port sets another port");
                views.socket_errors.record(address, "tcp", &error);
                logged = true;
            }
            Err(_) => (),
        }
        clock::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the address that the client connected to, before the service proxy's DNAT.
fn original_destination(stream: &TcpStream) -> Option<SocketAddr> {
    let address = match stream.local_addr().ok()? {
        SocketAddr::V4(_) => SocketAddr::V4(SockaddrIn::from(getsockopt(stream, OriginalDst).ok()?).into()),
        SocketAddr::V6(_) => {
            let original = SockaddrIn6::from(getsockopt(stream, Ip6tOriginalDst).ok()?);
            SocketAddr::from((original.ip(), original.port()))
        }
    };
    Some(address)
}

pub type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

async fn serve(mut stream: TcpStream, mut conn: ClientConnection, shared: Arc<Shared>, tls: TlsAcceptor) -> Ended {
    stream.set_nodelay(true)?;
    // A client that vanishes during an upload or a quiet stream would otherwise keep its permit.
    SockRef::from(&stream).set_keepalive(true)?;
    let is_proxied = shared.options.read().trust.expects_proxy_protocol(conn.client.ip());
    if is_proxied {
        conn.proxied = Some(proxy_protocol::accept(&mut stream, conn.client).await?);
    }

    let mut first = [0];
    if clock::timeout(limits::HTTP_HELLO, stream.peek(&mut first)).await?? == 0 {
        return Ok(());
    }
    conn.is_tls = first == [HANDSHAKE];
    match conn.is_tls {
        true => {
            let tls = match &conn.gate {
                Some(port) => of_port(port, &shared.certificates)?,
                None => tls,
            };
            let stream = clock::timeout(limits::HTTP_HELLO, tls.accept(stream)).await??;
            conn.server_name = stream.get_ref().1.server_name().map(|name| name.to_ascii_lowercase().into());
            serve_http(stream, conn, shared).await
        }
        false => serve_http(stream, conn, shared).await,
    }
}

/// Returns the TLS acceptor of a Gateway port.
fn of_port(port: &Arc<Port>, certificates: &Certificates) -> Result<TlsAcceptor, String> {
    let make = || {
        let certificates = AtPort { certificates: certificates.clone(), port: Arc::downgrade(port) };
        tls::acceptor(Arc::new(certificates), &PROTOCOLS)
    };
    port.tls.0.get_or_init(make).clone()
}

pub async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    conn: ClientConnection,
    shared: Arc<Shared>,
) -> Ended {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(limits::HTTP_HEAD).max_buf_size(limits::HTTP_HEADERS);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(limits::HTTP_HEAD)
        .max_concurrent_streams(limits::INGRESS_STREAMS)
        .max_header_list_size(limits::HTTP_HEADERS as u32);
    let activity = Activity::new();
    let uses_http2 = Notify::new();
    let service = service_fn(|request: Request<Incoming>| {
        let (shared, conn, request_guard) = (Arc::clone(&shared), conn.with_current_routes(&shared), activity.begin());
        let is_http2 = request.version() == Version::HTTP_2;
        if is_http2 {
            uses_http2.notify_one();
        }
        async move {
            let mut response = respond(&shared, request, &conn).await;
            // Closing an idle HTTP/1 connection would race with the client's next request, so a response announces it.
            let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
            if !is_http2 && !is_upgrade && shared.sockets.phase() == Phase::Draining {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response.map(|body| body.holding(request_guard)))
        }
    });
    let drains_http2 = async {
        uses_http2.notified().await;
        shared.sockets.reached(Phase::Draining).await;
    };
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    // hyper's own timeout covers neither HTTP/2 nor the bytes by which it tells the versions apart.
    tokio::select! {
        ended = &mut connection => return ended,
        () = activity.idle_for(limits::HTTP_HEAD) => connection.as_mut().graceful_shutdown(),
        () = drains_http2 => connection.as_mut().graceful_shutdown(),
    }
    // A request that crossed the GOAWAY is still served.
    tokio::select! {
        ended = connection => ended,
        () = activity.idle_for(limits::HTTP_HEAD + limits::HTTP_HELLO) => Ok(()),
    }
}
