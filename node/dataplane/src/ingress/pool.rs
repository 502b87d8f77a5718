//! Connections to pods, kept for reuse.
//!
//! hyper-util's pool connects to the authority of a request's URI. HTTP/2 sends that authority to the pod, where it must
//! be the client's (RFC 9113, section 8.3.1), so this pool takes the address separately.
//!
//! Invariant: a request that a pod may have read is sent again only if it is safe and has no body.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use pintle_api::ingress::settings::BackendProtocol;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::body::RequestBody;
use crate::{limits, tls};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    pub address: SocketAddr,
    pub protocol: BackendProtocol,
}

impl Peer {
    pub fn is_http2(self) -> bool {
        matches!(self.protocol, BackendProtocol::Grpc | BackendProtocol::Grpcs)
    }
}

pub enum SendError {
    /// The pod has not seen the request, which is returned.
    Unreachable(Box<Request<RequestBody>>, io::Error),
    Failed(hyper::Error),
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Sender {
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
struct Idle(Mutex<HashMap<Peer, Vec<(Sender, Instant)>>>);

impl Idle {
    /// An HTTP/2 connection stays in the pool, because requests share it.
    fn take(&self, peer: Peer) -> Option<Sender> {
        let mut all = self.0.lock();
        let senders = all.get_mut(&peer)?;
        let (sender, _) = std::iter::from_fn(|| senders.pop()).find(|(sender, _)| !sender.is_closed())?;
        if let Sender::Http2(shared) = &sender {
            senders.push((Sender::Http2(shared.clone()), clock::now()));
        }
        Some(sender)
    }

    fn put(&self, peer: Peer, sender: Sender) {
        let mut all = self.0.lock();
        let senders = all.entry(peer).or_default();
        if peer.is_http2() {
            senders.clear();
        }
        if senders.len() < limits::INGRESS_IDLE_CONNECTIONS {
            senders.push((sender, clock::now()));
        }
    }
}

pub struct Pool {
    idle: Arc<Idle>,
    tls: TlsConnector,
    /// Offers only HTTP/2.
    tls_http2: TlsConnector,
}

impl Pool {
    /// # Errors
    /// A message if TLS cannot be set up.
    pub fn new() -> Result<Self, String> {
        // Pod certificates are not verified, as with kubelets and other ingress controllers.
        let config = tls::unchecked().map_err(|error| error.to_string())?;
        let mut http2 = rustls::ClientConfig::clone(&config);
        http2.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { idle: Arc::default(), tls: config.into(), tls_http2: Arc::new(http2).into() })
    }

    /// Closes the connections that have not been used for a while. Runs until dropped.
    pub async fn close_idle(&self) {
        loop {
            clock::sleep(limits::INGRESS_IDLE / 2).await;
            self.idle.0.lock().retain(|_, senders| {
                senders.retain(|(sender, used)| !sender.is_closed() && used.elapsed() < limits::INGRESS_IDLE);
                !senders.is_empty()
            });
        }
    }

    /// Sends a request, and returns when the head of the response has arrived.
    pub async fn send(
        &self,
        peer: Peer,
        mut request: Request<RequestBody>,
        connect_timeout: Duration,
    ) -> Result<Response<Incoming>, SendError> {
        if let Some(mut sender) = self.idle.take(peer) {
            // The pod may be closing the connection at this moment, because it was idle.
            let copy = repeatable_copy(&request);
            request = match sender.send(request).await {
                Ok(response) => return Ok(self.release(peer, sender, response)),
                Err(mut error) => error.take_message().or(copy).ok_or_else(|| SendError::Failed(error.into_error()))?,
            };
        }
        let connected = clock::timeout(connect_timeout, self.connect(peer)).await;
        let mut sender = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(sender) => sender,
            Err(error) => return Err(SendError::Unreachable(Box::new(request), error)),
        };
        match sender.send(request).await {
            Ok(response) => Ok(self.release(peer, sender, response)),
            Err(mut error) => Err(match error.take_message() {
                Some(request) => SendError::Unreachable(Box::new(request), io::Error::other(error.into_error())),
                None => SendError::Failed(error.into_error()),
            }),
        }
    }

    /// Returns an HTTP/1 connection to the pool as soon as its response has been read.
    fn release(&self, peer: Peer, sender: Sender, response: Response<Incoming>) -> Response<Incoming> {
        match sender {
            Sender::Http1(sender) if sender.is_ready() => self.idle.put(peer, Sender::Http1(sender)),
            Sender::Http1(mut sender) => {
                let idle = Arc::clone(&self.idle);
                tokio::spawn(async move {
                    if sender.ready().await.is_ok() {
                        idle.put(peer, Sender::Http1(sender));
                    }
                });
            }
            Sender::Http2(_) => (),
        }
        response
    }

    async fn connect(&self, peer: Peer) -> io::Result<Sender> {
        let stream = TcpStream::connect(peer.address).await?;
        stream.set_nodelay(true)?;
        let stream = match peer.protocol {
            BackendProtocol::Http | BackendProtocol::Grpc => Either::Left(stream),
            BackendProtocol::Https => Either::Right(self.tls.connect(peer.address.ip().into(), stream).await?),
            BackendProtocol::Grpcs => Either::Right(self.tls_http2.connect(peer.address.ip().into(), stream).await?),
        };
        if !peer.is_http2() {
            return pintle_wire::http1::handshake(stream).await.map(Sender::Http1).map_err(io::Error::other);
        }
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            // The requests in flight get the error too.
            if let Err(error) = connection.await {
                tracing::debug!(error = %Chain(&error), address = %peer.address, "HTTP/2 connection to a pod failed");
            }
        });
        self.idle.put(peer, Sender::Http2(sender.clone()));
        Ok(Sender::Http2(sender))
    }
}

fn repeatable_copy(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    (request.method().is_safe() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(RequestBody::default());
        (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
        (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
        copy
    })
}
