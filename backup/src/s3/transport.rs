//! Sends one HTTP request: connections, their reuse, and the timeouts.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_wire::proxy::Proxy;
use pintle_wire::{http1, tls};
use tokio::net::TcpStream;
use url::{Position, Url};

use super::failure::Failure;
use super::limits;

type Sender = SendRequest<Full<Bytes>>;

#[derive(Clone)]
pub(super) struct Transport {
    tls: Arc<rustls::ClientConfig>,
    pool: Arc<Mutex<Vec<Idle>>>,
    /// [`limits::IDLE_TIMEOUT`], except in tests.
    pub(super) idle_timeout: Duration,
}

struct Idle {
    authority: String,
    sender: Sender,
    since: Instant,
}

/// A response whose body is still to be read.
pub(super) struct Response<'a> {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    /// The body must have arrived by then. Each byte that arrives adds time.
    pub(super) deadline: Instant,
    body: Incoming,
    transport: &'a Transport,
    /// Goes back to the pool at the end of the body.
    connection: Option<(String, Sender)>,
}

impl Transport {
    pub(super) fn new(tls: Arc<rustls::ClientConfig>) -> Self {
        Self { tls, pool: Arc::default(), idle_timeout: limits::IDLE_TIMEOUT }
    }

    pub(super) async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: &[(&'static str, String)],
        body: Bytes,
    ) -> Result<Response<'_>, Failure> {
        let authority = &url[Position::BeforeHost..Position::AfterPort];
        let timeout = self.idle_timeout + transfer_time(body.len());
        let mut request = http::Request::builder()
            .method(method)
            .uri(&url[Position::BeforePath..])
            .header(HOST, authority)
            .header(CONTENT_LENGTH, body.len());
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let request = request.body(Full::new(body));
        let request = request.map_err(|error| Failure::permanent(ErrorKind::InvalidInput, error.to_string()))?;

        let mut sender = match self.take_idle(authority) {
            Some(sender) => sender,
            None => self.connect(url, authority).await?,
        };
        let response = clock::timeout(timeout, sender.send_request(request)).await.map_err(|_| Failure::stalled())?;
        let (head, body) = response.map_err(|error| Failure::broken(&error))?.into_parts();

        Ok(Response {
            status: head.status,
            headers: head.headers,
            deadline: clock::now() + self.idle_timeout,
            body,
            transport: self,
            connection: Some((authority.to_owned(), sender)),
        })
    }

    /// Closes the idle connections. After one has failed, the others may lead to the same dead server.
    pub(super) fn reset(&self) {
        self.pool.lock().clear();
    }

    fn take_idle(&self, authority: &str) -> Option<Sender> {
        let mut pool = self.pool.lock();
        pool.retain(|idle| {
            idle.authority == authority && idle.since.elapsed() < limits::POOL_IDLE && !idle.sender.is_closed()
        });
        let ready = pool.iter().rposition(|idle| idle.sender.is_ready())?;
        Some(pool.remove(ready).sender)
    }

    async fn connect(&self, url: &Url, authority: &str) -> Result<Sender, Failure> {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port_or_known_default().unwrap_or_default();
        let is_tls = url.scheme() == "https";
        let proxy = Proxy::for_host(host, port).filter(|_| is_tls);

        let open = async {
            let stream = match proxy {
                Some(proxy) => {
                    let mut stream = TcpStream::connect(proxy.address()?).await?;
                    proxy.tunnel(&mut stream, host, port).await?;
                    stream
                }
                None => TcpStream::connect((host, port)).await?,
            };
            stream.set_nodelay(true)?;
            // Ends a large upload to a server that has vanished long before the request's own timeout.
            socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(limits::IDLE_TIMEOUT))?;
            if is_tls {
                http1::handshake(tls::connect(&self.tls, host, stream).await?).await.map_err(io::Error::other)
            } else {
                http1::handshake(stream).await.map_err(io::Error::other)
            }
        };
        let opened = clock::timeout(limits::CONNECT_TIMEOUT, open).await;
        let opened: io::Result<Sender> = opened.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        opened.map_err(|error| connect_failure(authority, proxy.is_some(), &error))
    }
}

impl Response<'_> {
    /// The next piece of the body; `None` at its end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let timeout = self.deadline.saturating_duration_since(clock::now()).min(self.transport.idle_timeout);
        let Some(frame) = clock::timeout(timeout, self.body.frame()).await.map_err(|_| Failure::stalled())? else {
            self.release();
            return Ok(None);
        };
        let piece = frame.map_err(|error| Failure::broken(&error))?.into_data().unwrap_or_default();
        self.deadline += transfer_time(piece.len());
        Ok(Some(piece))
    }

    /// The whole body, which may have up to `most` bytes.
    pub(super) async fn text(&mut self, most: usize) -> Result<String, Failure> {
        let mut bytes = Vec::new();
        while let Some(piece) = self.next().await? {
            bytes.extend_from_slice(&piece);
            if bytes.len() > most {
                return Err(Failure::permanent(ErrorKind::Other, "the response is too large; check the endpoint"));
            }
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn release(&mut self) {
        let mut pool = self.transport.pool.lock();
        if let Some((authority, sender)) = self.connection.take()
            && self.status.is_success()
            && pool.len() < limits::POOL_CONNECTIONS
        {
            pool.push(Idle { authority, sender, since: clock::now() });
        }
    }
}

fn transfer_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / limits::SLOWEST_TRANSFER)
}

fn connect_failure(authority: &str, is_proxied: bool, error: &io::Error) -> Failure {
    let route = if is_proxied { " through HTTPS_PROXY" } else { "" };
    let advice = match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(_)) => "check the S3 CA file, the endpoint's name, and the clock",
        Some(_) => "check that the endpoint serves TLS on this port",
        None if is_proxied => "check HTTPS_PROXY, or add the endpoint to NO_PROXY",
        None => "check the endpoint, the network and the S3 server",
    };
    let text = format!("connect to {authority}{route}: {error}; {advice}");
    match error.kind() {
        // Callers take these two kinds for a damaged file and a wrong backup secret.
        ErrorKind::InvalidData | ErrorKind::PermissionDenied | ErrorKind::InvalidInput => {
            Failure::permanent(ErrorKind::Other, text)
        }
        ErrorKind::TimedOut => Failure::transient(ErrorKind::TimedOut, text),
        _ => Failure::transient(ErrorKind::ConnectionRefused, text),
    }
}
