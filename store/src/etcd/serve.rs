//! The client port: accepts connections, with TLS handshakes under a deadline, and serves HTTP/1 and HTTP/2 on one
//! listener.
//!
//! Always holds: over TLS, only clients whose certificates [`Tls::admit`] accepts are served. An authority also signs
//! for others who may not read the store, such as the nodes of a cluster.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Extensions, HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use pintle_base::closable::Closable;
use pintle_base::current::Current;
use pintle_base::{clock, task};
use pintle_raft::LogThrottle;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::browser::OverTls;
use super::front::Front;
use super::gateway::Unreadable;
use super::interceptor::CommonName;
use super::open_calls;
use super::opening::{Opening, Pace};
use super::responses::Client;
use super::streams::{Served, Streams};
use crate::auth::Peer;
use crate::limits;

/// Why the listener stopped.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("accept a client")]
    Accept {
        #[source]
        source: io::Error,
    },
}

/// TLS settings of a port, and the clients it accepts.
#[derive(Clone)]
pub struct Tls {
    /// Read for each connection, so that certificates can be renewed.
    pub config: Current<rustls::ServerConfig>,
    /// Decides about a client by its verified certificates, leaf first.
    pub admit: Admit,
}

/// The decision about a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    Refused,
    /// Accepted. A name counts as the login of that user.
    As(Option<String>),
}

/// Called when a client connects, and not for its requests.
pub type Admit = Arc<dyn Fn(&[CertificateDer<'_>]) -> Admission + Send + Sync>;

/// Numbers the connections of all ports of the process. 0 means none.
static CONNECTIONS: AtomicU64 = AtomicU64::new(1);

/// Serves `front` on `listener` until `stop`, in plain text without `tls`. Open requests get a moment to end.
pub async fn serve(
    front: Front,
    listener: TcpListener,
    tls: Option<Tls>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    serve_within(Arc::new(Semaphore::new(limits::CONNECTIONS)), front, listener, tls, stop).await
}

/// Like [`serve`], on a Unix socket.
pub fn serve_unix(
    front: Front,
    listener: UnixListener,
    tls: Option<Tls>,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(accept_connections(Arc::new(Semaphore::new(limits::CONNECTIONS)), front, listener, tls, stop))
}

/// The address of clients that have no IP address.
const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

trait Listener {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    fn next(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn next(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, address) = self.accept().await?;
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, %address, "cannot set TCP_NODELAY");
        }
        // A dual-stack socket reports IPv4 clients with mapped addresses.
        Ok((stream, SocketAddr::new(address.ip().to_canonical(), address.port())))
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    async fn next(&self) -> io::Result<(UnixStream, SocketAddr)> {
        Ok((self.accept().await?.0, LOCAL))
    }
}

/// Like [`serve`], with at most as many connections as `slots` allows.
///
/// Boxed, or the crate that awaits it would compile the server again, with its own optimisation level.
pub(crate) fn serve_within(
    slots: Arc<Semaphore>,
    front: Front,
    listener: TcpListener,
    tls: Option<Tls>,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(accept_connections(slots, front, listener, tls, stop))
}

async fn accept_connections(
    slots: Arc<Semaphore>,
    front: Front,
    listener: impl Listener,
    tls: Option<Tls>,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let connections = task::Group::new("etcd-clients");
    loop {
        let (stream, address) = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = listener.next() => match accepted {
                Ok(accepted) => accepted,
                Err(error) if is_transient(&error) => {
                    tracing::warn!(%error, "client not accepted");
                    clock::sleep(Duration::from_millis(50)).await;
                    continue;
                }
                Err(source) => return Err(ServeError::Accept { source }),
            },
        };
        // At the connection limit, the new connection is closed.
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else { continue };
        let (front, tls, stop) = (front.clone(), tls.clone(), stop.clone());
        let peer = Peer { connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed), address };
        let client = Client::new(slot, peer);
        connections.spawn("etcd-client", async move {
            connection(front, stream, ConnectionInfo { peer, client, over_tls: tls.is_some(), name: None }, tls, stop)
                .await;
        });
    }
    if let Err(error) = connections.stop(limits::DRAIN * 2).await {
        tracing::debug!(%error, "clients cut off");
    }
    Ok(())
}

/// Serves a plain-text connection that was established elsewhere, until it ends or `stop` is cancelled.
pub async fn serve_connection<S>(front: Front, stream: S, stop: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Ok(slot) = Arc::new(Semaphore::new(1)).try_acquire_owned() else { return };
    let peer = Peer { connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed), address: LOCAL };
    let known = ConnectionInfo { peer, client: Client::new(slot, peer), over_tls: false, name: None };
    requests(front, stream, known, stop).await;
}

async fn connection<S>(front: Front, stream: S, known: ConnectionInfo, tls: Option<Tls>, stop: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Some(Tls { config, admit }) = tls else {
        return requests(front, stream, known, stop).await;
    };
    let acceptor = TlsAcceptor::from(with_protocols(config.get()));
    match clock::timeout(limits::HANDSHAKE, acceptor.accept(stream).into_fallible()).await {
        Ok(Ok(stream)) => {
            // A refusal lasts as long as its connection, so a client must not get one that is only preliminary.
            if let Some(loaded) = front.policy_loaded.clone()
                && !loaded.is_cancelled()
            {
                let preliminary = admit(stream.get_ref().1.peer_certificates().unwrap_or_default());
                let waiting = clock::timeout(limits::HANDSHAKE, loaded.cancelled());
                if preliminary == Admission::Refused && !matches!(stop.run_until_cancelled(waiting).await, Some(Ok(())))
                {
                    log_rejection(known.peer.address, "this server has not caught up with the cluster yet");
                    return;
                }
            }

            // This precedes the decision, so that no change is missed.
            let mut changes = front.policy_changes.clone();
            if let Some(changes) = &mut changes {
                changes.mark_unchanged();
            }
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let admission = admit(chain);
            let stream = match changes {
                Some(changes) => {
                    let changed =
                        admission_changed(admit, chain.to_vec(), admission.clone(), changes, known.peer.address);
                    Either::Left(Closable::new(stream, changed))
                }
                None => Either::Right(stream),
            };

            let (front, name) = match admission {
                Admission::Refused => {
                    log_rejection(known.peer.address, "its certificate gives no access to the store");
                    (refusing().into(), None)
                }
                Admission::As(name) => (front, name.map(|name| CommonName(name.into()))),
            };
            requests(front, stream, ConnectionInfo { name, ..known }, stop).await;
        }
        Ok(Err((error, stream))) => {
            // Errors of TLS have this kind. A connection that merely ends is usually a health check.
            if error.kind() == io::ErrorKind::InvalidData {
                log_rejection(known.peer.address, &error.to_string());
            } else {
                tracing::debug!(%error, "client handshake failed");
            }
            linger(stream).await;
        }
        Err(_) => tracing::debug!("client handshake took too long"),
    }
}

/// Resolves once `admit` decides otherwise about `chain`.
async fn admission_changed(
    admit: Admit,
    chain: Vec<CertificateDer<'static>>,
    admission: Admission,
    mut changes: watch::Receiver<()>,
    from: SocketAddr,
) {
    while changes.changed().await.is_ok() && admit(&chain) == admission {}
    tracing::info!(%from, "closed a connection to the client port: its certificate's access has changed");
}

fn log_rejection(from: SocketAddr, error: &str) {
    static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
    if THROTTLE.admits(from.ip(), error) {
        tracing::warn!(%from, error, "rejected a connection to the client port");
    }
}

/// Lets a client read the TLS alert that explains the rejection. The client has sent its first request by now. Closing
/// a connection with unread data resets it, and the client would lose the alert.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drained = async {
        stream.shutdown().await?;
        let mut sink = [0; 1024];
        for _ in 0..limits::LINGER_READS {
            if stream.read(&mut sink).await? == 0 {
                break;
            }
        }
        io::Result::Ok(())
    };
    let _ = clock::timeout(limits::LINGER, drained).await; // the connection ends in any case
}

/// Rejects every request with etcd's "permission denied", for gRPC or HTTP.
fn refusing() -> Router {
    Router::new().fallback(async |headers: HeaderMap| {
        if open_calls::is_grpc(&headers) {
            return tonic::Status::permission_denied(PERMISSION_DENIED).into_http::<Body>();
        }
        (StatusCode::FORBIDDEN, PERMISSION_DENIED).into_response()
    })
}

const PERMISSION_DENIED: &str = "etcdserver: permission denied";

/// Details of a connection, which all its requests carry.
struct ConnectionInfo {
    peer: Peer,
    client: Client,
    over_tls: bool,
    name: Option<CommonName>,
}

impl ConnectionInfo {
    fn attach(&self, request: &mut Extensions) {
        request.insert(self.peer);
        request.insert(self.client.clone());
        if self.over_tls {
            request.insert(OverTls);
        }
        if let Some(name) = &self.name {
            request.insert(name.clone());
        }
    }
}

async fn requests<S>(front: Front, stream: S, known: ConnectionInfo, stop: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let stalled = known.client.stalled.clone();
    let account = Arc::clone(&known.client.calls);
    let Front { entry, http2, .. } = front;
    let pace = Pace::default();
    let service_pace = pace.clone();
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        known.attach(request.extensions_mut());
        let pace = service_pace.clone();
        open_calls::serve(&known.client.calls, entry.clone(), request).map(move |response| {
            pace.record_request(is_readable(&response));
            Ok::<_, Infallible>(response)
        })
    });
    let streams = Streams::default();
    let mut builder = auto::Builder::new(streams.clone());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(limits::HEADERS).max_buf_size(limits::HTTP1_BUFFER);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(http2.streams)
        .max_header_list_size(limits::HTTP2_HEADER_BYTES)
        .initial_stream_window_size(limits::STREAM_WINDOW)
        .initial_connection_window_size(limits::CONNECTION_WINDOW)
        .keep_alive_interval(http2.ping_after)
        .keep_alive_timeout(http2.ping_answer);
    let stream = TokioIo::new(Opening::new(stream, pace.clone()).counting_in(account));
    let connection = builder.serve_connection_with_upgrades(stream, service);
    tokio::pin!(connection);
    let mut served = Served::new(connection, streams, pace);
    tokio::select! {
        ended = &mut served => return log_end(ended),
        () = stalled.cancelled() => return,
        () = stop.cancelled() => served.connection.as_mut().graceful_shutdown(),
    }
    if let Ok(ended) = clock::timeout(limits::DRAIN, served).await {
        log_end(ended);
    }
}

/// Whether the request behind this response could be decoded. If not, tonic returns `Internal`, and the gateway adds
/// [`Unreadable`].
fn is_readable<B>(response: &Response<B>) -> bool {
    let internal = response.headers().get("grpc-status").is_some_and(|code| code == "13");
    !internal && response.extensions().get::<Unreadable>().is_none()
}

fn log_end(ended: Result<(), Box<dyn std::error::Error + Send + Sync>>) {
    if let Err(error) = ended {
        tracing::trace!(%error, "client connection ended");
    }
}

/// Adds the ALPN protocols, which gRPC clients require.
fn with_protocols(config: Arc<rustls::ServerConfig>) -> Arc<rustls::ServerConfig> {
    if !config.alpn_protocols.is_empty() {
        return config;
    }
    let mut config = (*config).clone();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config)
}

/// Whether the listener can go on: the error concerns one connection, or too many files are open.
fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    const TOO_MANY_FILES: [i32; 2] = [23, 24];
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
        || error.raw_os_error().is_some_and(|code| TOO_MANY_FILES.contains(&code))
}
