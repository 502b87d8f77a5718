//! Connections to pods, kept for reuse.
//!
//! hyper-util's pool connects to the authority of a request's URI. HTTP/2 sends that authority to the pod, where it must
//! be the client's (RFC 9113, section 8.3.1), so this pool takes the address separately.
//!
//! A connection carries one request at a time, also with HTTP/2, as in nginx. On a shared one, a few clients with long or
//! unread streams would use up the pod's stream limit or the flow control window, and stall everybody else.
//!
//! Invariant: a request that a pod may have read is sent again only if it has a [`Replay`].

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, header};
use http_body::Body;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use pintle_api::ingress::settings::BackendProtocol;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::body::{ConnectionGuard, RequestBody};
use super::failures::Failures;
use super::health::{Health, Peer};
use super::pod_stream::{PodStream, Traffic};
use super::replay::Replay;
use crate::reachability::Unreachable;
use crate::{limits, tls};

pub enum SendError {
    /// The pod has not seen the request, which is returned.
    Unsent(Box<Request<RequestBody>>, io::Error),
    Failed(hyper::Error),
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Sender {
    #[expect(clippy::result_large_err, reason = "hyper's error returns the request, so that it can be sent again")]
    async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<RequestBody>>> {
        match self {
            Self::Http1(sender) => sender.try_send_request(request).await,
            Self::Http2(sender) => sender.try_send_request(request).await,
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }
}

/// The connections that can take a request, with the time of their last use. The newest is last.
#[derive(Default)]
struct Idle(Mutex<HashMap<(Peer, Traffic), Vec<(Sender, Instant)>>>);

impl Idle {
    fn take(&self, peer: Peer, traffic: Traffic) -> Option<Sender> {
        let mut all = self.0.lock();
        let senders = all.get_mut(&(peer, traffic))?;
        let (sender, _) = std::iter::from_fn(|| senders.pop()).find(|(sender, _)| !sender.is_closed())?;
        Some(sender)
    }

    fn put(&self, peer: Peer, traffic: Traffic, sender: Sender) {
        let mut all = self.0.lock();
        let senders = all.entry((peer, traffic)).or_default();
        if senders.len() < limits::INGRESS_IDLE_CONNECTIONS {
            senders.push((sender, clock::now()));
        }
    }
}

/// An HTTP/2 connection whose response is being read. It returns to the pool on drop.
struct InUse {
    idle: Arc<Idle>,
    peer: Peer,
    traffic: Traffic,
    sender: http2::SendRequest<RequestBody>,
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.idle.put(self.peer, self.traffic, Sender::Http2(self.sender.clone()));
    }
}

pub struct Pool {
    pub health: Health,
    pub failures: Failures,
    idle: Arc<Idle>,
    tls: TlsConnector,
    /// Offers only HTTP/2.
    tls_http2: TlsConnector,
}

impl Pool {
    /// # Errors
    /// A message if TLS cannot be set up.
    pub fn new(unreachable: watch::Receiver<Unreachable>) -> Result<Self, String> {
        // Pod certificates are not verified, as with kubelets and other ingress controllers.
        let config = tls::unchecked().map_err(|error| error.to_string())?;
        let mut http2 = rustls::ClientConfig::clone(&config);
        http2.alpn_protocols = vec![b"h2".to_vec()];
        let health = Health::new(unreachable);
        Ok(Self {
            health,
            failures: Failures::default(),
            idle: Arc::default(),
            tls: config.into(),
            tls_http2: Arc::new(http2).into(),
        })
    }

    /// Closes the connections that have not been used for a while. Runs until dropped.
    pub async fn close_idle(&self) {
        loop {
            clock::sleep(limits::INGRESS_IDLE / 2).await;
            self.health.prune();
            self.idle.0.lock().retain(|_, senders| {
                senders.retain(|(sender, used)| !sender.is_closed() && used.elapsed() < limits::INGRESS_IDLE);
                !senders.is_empty()
            });
        }
    }

    /// Closes the unused connections to a pod that may be gone.
    pub fn discard_idle(&self, peer: Peer) {
        let mut all = self.idle.0.lock();
        for traffic in [Traffic::Small, Traffic::Bulk] {
            all.remove(&(peer, traffic));
        }
    }

    /// Sends a request, and returns when the head of the response has arrived. `give_up` ends only the wait for a
    /// connection.
    pub async fn send(
        &self,
        peer: Peer,
        mut request: Request<RequestBody>,
        replay: Option<&Replay>,
        connect_timeout: Duration,
        give_up: impl Future<Output = ()>,
    ) -> Result<Response<Incoming>, SendError> {
        self.health.record_attempt(peer);
        let traffic = traffic_of(peer, &request);
        let mut is_resent = false;
        if let Some(mut sender) = self.idle.take(peer, traffic) {
            let error = match sender.send(request).await {
                Ok(response) => return Ok(self.release(peer, traffic, sender, response)),
                Err(error) => self.record_failure(peer, error),
            };
            // The pod may have closed the connection at this moment, because it was idle.
            request = match (error, replay) {
                (SendError::Unsent(request, _), _) => *request,
                (SendError::Failed(error), Some(replay)) if !is_timeout(&error) && self.health.take_resend(peer) => {
                    is_resent = true;
                    replay.request()
                }
                (error, _) => return Err(error),
            };
        }

        // Boxed, because a TLS handshake is large and most requests need no new connection.
        let connecting = Box::pin(clock::timeout(connect_timeout, self.connect(peer, traffic)));
        let connected = tokio::select! {
            connected = connecting => connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
            () = give_up => Err(io::ErrorKind::HostUnreachable.into()),
        };
        let mut sender = match connected {
            Ok(sender) => sender,
            Err(error) => {
                self.health.eject(peer);
                return Err(SendError::Unsent(Box::new(request), error));
            }
        };
        let response = sender.send(request).await.map_err(|error| self.record_failure(peer, error))?;
        if is_resent {
            self.health.return_resend(peer);
        }
        Ok(self.release(peer, traffic, sender, response))
    }

    /// Does not eject a pod for closing a connection, which a client could provoke.
    fn record_failure(&self, peer: Peer, mut error: TrySendError<Request<RequestBody>>) -> SendError {
        let unsent = error.take_message();
        let error = error.into_error();
        if is_timeout(&error) {
            self.health.eject(peer);
            self.discard_idle(peer);
        }
        match unsent {
            Some(request) => SendError::Unsent(Box::new(request), io::Error::other(error)),
            None => SendError::Failed(error),
        }
    }

    /// Returns a connection to the pool as soon as its response has been read.
    fn release(
        &self,
        peer: Peer,
        traffic: Traffic,
        sender: Sender,
        mut response: Response<Incoming>,
    ) -> Response<Incoming> {
        self.health.record_success(peer);
        match sender {
            Sender::Http1(sender) if sender.is_ready() => self.idle.put(peer, traffic, Sender::Http1(sender)),
            Sender::Http1(mut sender) => {
                let idle = Arc::clone(&self.idle);
                tokio::spawn(async move {
                    if sender.ready().await.is_ok() {
                        idle.put(peer, traffic, Sender::Http1(sender));
                    }
                });
            }
            Sender::Http2(sender) => {
                let guard: ConnectionGuard = Arc::new(InUse { idle: Arc::clone(&self.idle), peer, traffic, sender });
                response.extensions_mut().insert(guard);
            }
        }
        response
    }

    /// Tests whether the pod accepts a connection.
    pub async fn probe(&self, peer: Peer) -> io::Result<()> {
        self.connect(peer, Traffic::Small).await.map(drop)
    }

    /// Also ejects the pod. Requests whose own timeout is shorter than that for connecting never do.
    pub fn record_failed_probe(&self, peer: Peer, error: String) {
        self.health.eject(peer);
        self.failures.confirm(peer, error);
    }

    async fn connect(&self, peer: Peer, traffic: Traffic) -> io::Result<Sender> {
        let attempt = self.failures.attempt(peer);
        let stream = PodStream::connect(peer.address, traffic, self.health.unreachable.clone()).await?;
        let stream = match peer.protocol {
            BackendProtocol::Http | BackendProtocol::Grpc => Either::Left(stream),
            BackendProtocol::Https => Either::Right(self.tls.connect(peer.address.ip().into(), stream).await?),
            BackendProtocol::Grpcs => Either::Right(self.tls_http2.connect(peer.address.ip().into(), stream).await?),
        };
        attempt.succeeded();

        if !peer.is_http2() {
            return pintle_wire::http1::handshake(stream).await.map(Sender::Http1).map_err(io::Error::other);
        }
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            // A request in flight gets the error too.
            if let Err(error) = connection.await {
                tracing::debug!(error = %Chain(&error), address = %peer.address, "HTTP/2 connection to a pod failed");
            }
        });
        Ok(Sender::Http2(sender))
    }
}

fn traffic_of(peer: Peer, request: &Request<RequestBody>) -> Traffic {
    let is_small = request.body().size_hint().upper().is_some_and(|length| length <= limits::INGRESS_SMALL_BODY);
    // HTTP/2 has its own flow control, and must keep reading from TCP (RFC 9113, section 5.2.2).
    if peer.is_http2() || (is_small && !request.headers().contains_key(header::UPGRADE)) {
        Traffic::Small
    } else {
        Traffic::Bulk
    }
}

/// Whether TCP gave up on the pod. The kernel then reports the last ICMP error, if there was one.
fn is_timeout(error: &hyper::Error) -> bool {
    let kind = error.source().and_then(|source| source.downcast_ref::<io::Error>()).map(io::Error::kind);
    matches!(kind, Some(io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    /// Returns the next connection once a request has arrived on it.
    async fn receive(listener: &TcpListener) -> TcpStream {
        let mut lines = BufReader::new(listener.accept().await.expect("accepted").0).lines();
        while lines.next_line().await.expect("read").is_some_and(|line| !line.is_empty()) {}
        lines.into_inner().into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn resend_to_the_same_pod_needs_the_budget_and_returns_it() {
        // While a blocking task runs, the paused clock does not advance, so the budget is not renewed.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv_timeout(DEADLINE));

        for has_budget in [true, false] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
            let peer = Peer { address: listener.local_addr().expect("an address"), protocol: BackendProtocol::Http };
            let pod = tokio::spawn(async move {
                drop(receive(&listener).await);
                receive(&listener).await.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("sent");
            });

            let pool = Pool::new(watch::channel(Unreachable::default()).1).expect("a pool");
            let sender = pool.connect(peer, Traffic::Small).await.expect("connected");
            pool.idle.put(peer, Traffic::Small, sender);
            assert!((usize::from(has_budget)..limits::INGRESS_RESENDS).all(|_| pool.health.take_resend(peer)));

            let (request, replay) = Replay::of(Request::new(RequestBody::default())).await.expect("a request");
            let sent = pool.send(peer, request, replay.as_ref(), DEADLINE, std::future::pending());
            assert_eq!(clock::timeout(DEADLINE, sent).await.expect("in time").is_ok(), has_budget);
            assert_eq!(pool.health.take_resend(peer), has_budget);
            pod.abort();
        }
    }
}
