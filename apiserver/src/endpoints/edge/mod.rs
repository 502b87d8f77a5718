//! The HTTPS listener: accepts connections, serves HTTP/1.1 and HTTP/2 over TLS, and passes requests to the handler.
//!
//! The handshake, the first request, request headers and idle connections all have timeouts, so a silent client cannot
//! hold a connection slot. No single address can take all slots. A client that stops reading a charged response
//! loses its connection ([`progress`]), and a panic ends one connection, not the process. Streams are never closed for being quiet.

mod activity;
mod certificates;
mod handshakes;
mod permits;
mod progress;
mod revocation;

use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_base::closable::Closable;
use pintle_base::current::Current;
use rustls_pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use crate::auth::authn::certificate_policy::{CertificatePolicy, serial_number};
use crate::auth::authn::x509;
use crate::endpoints::flow_control::node_queue::Admitted;
use crate::endpoints::handlers::Handler;
use crate::limits;
use crate::protocol::negotiate;
use crate::protocol::response_body::{MustBeRead, UpgradeGuard};
use crate::subresources::node_session;
use crate::types::{Body, PeerAddr, PeerCerts, Request, Response};
use activity::Activity;
pub use certificates::ClientCertificates;
use permits::{Permit, Permits};
use progress::Progress;
#[doc(hidden)]
pub use revocation::ConnectionGuard;

/// Serves until `stop`, then drains: HTTP/2 clients get GOAWAY, watches end, and the remaining connections are dropped
/// after [`limits::DRAIN`].
///
/// # Errors
/// Only if the listener itself fails, not for errors of single connections.
pub async fn serve(handler: Arc<Handler>, listener: TcpListener, tls: Tls, stop: CancellationToken) -> io::Result<()> {
    serve_within(Deadlines::default(), handler, listener, tls, stop).await
}

/// The listener's TLS configuration. Without `clients`, client certificates authenticate nobody.
#[derive(Clone)]
pub struct Tls {
    /// Loaded for each connection, so that certificates can be renewed without a restart.
    pub server: Current<rustls::ServerConfig>,
    pub clients: Option<ClientCertificates>,
}

/// Connection timeouts. They are fixed, except that tests shorten them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadlines {
    pub handshake: Duration,
    pub first_request: Duration,
    pub idle: Duration,
    pub send: Duration,
    /// How long a stopping server waits for the first request of a connection.
    pub new_connection: Duration,
    pub drain: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self {
            handshake: limits::HANDSHAKE_DEADLINE,
            first_request: limits::FIRST_REQUEST_DEADLINE,
            idle: limits::IDLE_DEADLINE,
            send: limits::SEND_TIMEOUT,
            new_connection: limits::NEW_CONNECTION_GRACE,
            drain: limits::DRAIN,
        }
    }
}

/// Boxed, or the crate that awaits it would compile the server again, with its own optimisation level.
pub(crate) fn serve_within(
    deadlines: Deadlines,
    handler: Arc<Handler>,
    listener: TcpListener,
    tls: Tls,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(accept_connections(deadlines, handler, listener, tls, stop))
}

async fn accept_connections(
    deadlines: Deadlines,
    handler: Arc<Handler>,
    listener: TcpListener,
    tls: Tls,
    stop: CancellationToken,
) -> io::Result<()> {
    if let Some(clients) = &tls.clients {
        let policy = Arc::clone(&clients.policy);
        handler.ctx.hooks().authn.set_revocations(Box::new(move |name| policy.load().revoked.get(name).copied()));
    }

    let permits = Permits::new(limits::CONNECTIONS, limits::CONNECTIONS_PER_ADDRESS);
    let connections = TaskTracker::new();
    loop {
        let vacancy = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            vacancy = permits.vacancy() => vacancy?,
        };
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                let Some(permit) = permits.take(vacancy, address.ip()) else {
                    tracing::debug!(peer = %address, "connection refused: its address has too many");
                    continue;
                };
                let (handler, clients, stop) = (Arc::clone(&handler), tls.clients.clone(), stop.clone());
                let acceptor = TlsAcceptor::from(with_protocols(tls.server.get()));
                let connection = Connection { handler, clients, address, deadlines, stop };
                let work = AssertUnwindSafe(connection.run(stream, acceptor, permit)).catch_unwind();
                // An async block would hold the connection's state twice.
                connections.spawn(work.map(move |ended| {
                    if ended.is_err() {
                        tracing::error!(peer = %address, "connection panicked");
                    }
                }));
            }
            Err(error) => {
                // Out of file descriptors, most likely: wait for some to be closed.
                tracing::warn!(%error, "accept failed");
                clock::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    drop(listener);
    connections.close();
    if clock::timeout(limits::DRAIN, connections.wait()).await.is_err() {
        tracing::info!("connections still open after draining");
    }
    Ok(())
}

/// Offers HTTP/2 and HTTP/1.1 unless the configuration says otherwise.
fn with_protocols(tls: Arc<rustls::ServerConfig>) -> Arc<rustls::ServerConfig> {
    if !tls.alpn_protocols.is_empty() {
        return tls;
    }
    let mut tls = (*tls).clone();
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(tls)
}

struct Connection {
    handler: Arc<Handler>,
    clients: Option<ClientCertificates>,
    address: SocketAddr,
    deadlines: Deadlines,
    stop: CancellationToken,
}

impl Connection {
    async fn run(self, stream: TcpStream, acceptor: TlsAcceptor, permit: Permit) {
        let _ = stream.set_nodelay(true);
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(limits::SOCKET_UNSENT_BYTES) {
            tracing::debug!(peer = %self.address, %error, "cannot limit the socket's buffer");
        }
        // Unboxed, the TLS state would take up space in this future several times, for the life of the connection.
        let accept = Box::pin(acceptor.accept(stream)).map(|accepted| accepted.map(Box::new));
        let handshake = clock::timeout(self.deadlines.handshake, handshakes::run(accept));
        // A client that has just connected may have sent its request already, and could not tell whether to repeat it.
        let mut grace_ends = pin!(async {
            self.stop.cancelled().await;
            clock::sleep(self.deadlines.new_connection).await;
        });
        let shaken = tokio::select! {
            biased;
            () = grace_ends.as_mut() => return,
            shaken = handshake => shaken,
        };
        let stream = match shaken {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                tracing::debug!(peer = %self.address, %error, "tls handshake failed");
                return;
            }
            Err(_) => return,
        };

        let guard = ConnectionGuard::default();
        let (certs, must_close) = self.identify(stream.get_ref().1.peer_certificates(), &guard);
        // The stream owns the permit, because an upgraded stream outlives its HTTP connection.
        let stream = TokioIo::new(Closable::new(permit.held_by(stream), must_close));

        let policy = self.clients.as_ref().map(|clients| Arc::clone(&clients.policy)).unwrap_or_default();
        let known = x509::ConnectionIdentity::new(Arc::clone(&policy));
        let builder = builder(certs.as_ref().is_some_and(|certs| known.is_node(certs)));
        let (activity, progress) = (Arc::new(Activity::new()), Arc::new(Progress::default()));
        let tracker = Arc::clone(&progress);
        let mut stalled = pin!(progress.stalled_for(self.deadlines.send));
        let (handler, address, counted) = (Arc::clone(&self.handler), self.address, Arc::clone(&activity));
        let admitted = Arc::new(Admitted::default());
        let stop = self.stop.clone();
        let service = service_fn(move |request: http::Request<Incoming>| {
            let is_too_late = stop.is_cancelled();
            let (handler, in_flight, tracker) = (Arc::clone(&handler), counted.begin(), Arc::clone(&tracker));
            let (certs, admitted) = (certs.clone().map(|certs| (certs, known.clone())), Arc::clone(&admitted));
            let mut request: Request = request.map(Body::new);
            request.extensions_mut().insert(guard.clone());
            let token = guard.watch_token(&mut request, &policy);
            let upgrade = request.headers().contains_key(http::header::UPGRADE).then(|| (guard.clone(), stop.clone()));
            async move {
                if is_too_late {
                    return Ok(in_flight.until_end_of(Box::pin(refuse_while_stopping(request)).await));
                }
                request.extensions_mut().insert(PeerAddr(address));
                if let Some((certs, known)) = certs {
                    request.extensions_mut().insert(certs);
                    request.extensions_mut().insert(known);
                }
                let handling = pin!(handle_in_turn(handler, &admitted, request));
                let mut response = match token {
                    Some(token) => token.during(handling).await,
                    None => handling.await,
                };
                if response.extensions().get::<MustBeRead>().is_some() {
                    response = tracker.track(response);
                }
                if let Some((connection, stop)) = upgrade
                    && let Some(kept) = response.extensions_mut().remove::<UpgradeGuard>()
                {
                    connection.keep_while_open(kept, stop);
                }
                Ok::<_, std::convert::Infallible>(in_flight.until_end_of(response))
            }
        });
        let mut connection = pin!(builder.serve_connection_with_upgrades(stream, service));
        let mut ending = false;
        loop {
            let Deadlines { first_request, idle, drain, .. } = self.deadlines;
            let (first, idle) = if ending { (drain, drain) } else { (first_request, idle) };
            tokio::select! {
                biased;
                result = connection.as_mut() => {
                    if let Err(error) = result {
                        tracing::debug!(peer = %self.address, %error, "connection ended");
                    }
                    return;
                }
                () = stalled.as_mut() => return tracing::info!(peer = %self.address, "closed a connection: its client has stopped reading"),
                () = self.stop.cancelled().then(|()| activity.first_request()), if !ending => (),
                () = grace_ends.as_mut(), if !ending => (),
                () = activity.silent_for(first, idle) => if ending { return },
            }
            // Send GOAWAY, or accept no request after the current one. A client that stays idle after that is dropped.
            connection.as_mut().graceful_shutdown();
            activity.rest();
            ending = true;
        }
    }

    /// Returns the client's certificates, and a future that resolves when a revocation must close the connection.
    fn identify(
        &self,
        chain: Option<&[CertificateDer<'static>]>,
        guard: &ConnectionGuard,
    ) -> (Option<PeerCerts>, impl Future<Output = ()> + use<>) {
        let mut certs = chain.map(|chain| PeerCerts { trusted: false, chain: chain.into() });
        let mut withdrawn = None;
        if let (Some(certs), Some(clients)) = (&mut certs, &self.clients) {
            let (is_trusted, ends) = clients.judge(Arc::clone(&certs.chain));
            certs.trusted = is_trusted;
            withdrawn = Some(ends);
        }

        let peer = self.address;
        let log = move |()| tracing::info!(%peer, "closed a connection: its credential was revoked, or its CA retired");
        (certs, guard.must_close(withdrawn).map(log))
    }
}

/// Tells the client to repeat its request, which has had no effect. Unread data would reset the connection.
async fn refuse_while_stopping(request: Request) -> Response {
    let mut body = request.into_body().into_data_stream();
    let mut bytes = 0;
    while let Some(Ok(piece)) = body.next().await {
        bytes += piece.len();
        if bytes > limits::BODY_DRAIN_BYTES {
            break;
        }
    }
    negotiate::status_response(&Status::too_many_requests("The apiserver is shutting down, please try again later.", 1))
}

async fn handle_in_turn(handler: Arc<Handler>, admitted: &Admitted, request: Request) -> Response {
    let certs = request.extensions().get::<PeerCerts>().filter(|_| !admitted.get());
    match certs.and_then(|certs| x509::of_request(certs, request.extensions())?.ok()) {
        Some(user) => handler.handle_in_turn(&user, admitted, request).await,
        None => handler.handle(request).await,
    }
}

fn builder(is_node: bool) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEADER_DEADLINE)
        .max_buf_size(limits::HEADER_BYTES as usize)
        .keep_alive(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(limits::KEEP_ALIVE)
        .keep_alive_timeout(limits::KEEP_ALIVE_TIMEOUT)
        .max_concurrent_streams(limits::STREAMS)
        .max_header_list_size(limits::HEADER_BYTES)
        .max_send_buf_size(limits::WATCH_CHUNK * 4)
        .enable_connect_protocol();

    // A node sends logs and the output of commands here, which the server reads only as fast as their clients do.
    if is_node {
        builder
            .http2()
            .initial_stream_window_size(node_session::limits::STREAM_WINDOW)
            .initial_connection_window_size(node_session::limits::CONNECTION_WINDOW);
    }
    builder
}
