//! One webhook server: its connection pool and concurrency limit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, HeaderValue, USER_AGENT};
use http::{Method, Request, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::current::Current;
use pintle_base::error::Chain;
use pintle_wire::proxy::Proxy;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_rustls::TlsConnector;

use super::target::Target;
use super::{Connection, Services, limits, trust};
use crate::isolation;
use crate::types::UserInfo;

/// The user agent with which upstream calls webhooks.
const AGENT: HeaderValue = HeaderValue::from_static("kube-apiserver-admission");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(super) struct Server {
    target: Target,
    name: ServerName<'static>,
    tls: TlsConnector,
    turns: Semaphore,
    /// When the server last responded or had no calls in flight.
    last_response: Mutex<Instant>,
    idle: Mutex<Vec<Link>>,
}

/// An idle pooled connection.
struct Link {
    sender: SendRequest<Full<Bytes>>,
    /// Set on each use, and cleared by the connection's idle timer.
    used: Arc<AtomicBool>,
}

/// A buffered request, which is resent if its connection closes before the response.
#[derive(Clone, Debug)]
pub(crate) struct BufferedRequest {
    pub method: Method,
    /// Path and query.
    pub path: String,
    pub headers: HeaderMap,
    pub document: Bytes,
}

impl BufferedRequest {
    /// Builds a POST of a JSON document.
    pub fn post(path: &str, document: Bytes) -> Self {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, JSON), (ACCEPT, JSON), (USER_AGENT, AGENT)]);
        Self { method: Method::POST, path: path.to_owned(), headers, document }
    }

    /// Builds a GET.
    pub fn get(path: &str) -> Self {
        let headers = HeaderMap::from_iter([(ACCEPT, JSON), (USER_AGENT, AGENT)]);
        Self { method: Method::GET, path: path.to_owned(), headers, document: Bytes::new() }
    }
}

/// A buffered response, with any status.
pub(crate) struct BufferedResponse {
    pub code: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// The reason why there is no response.
enum Broken {
    /// The connection closed before any part of the response arrived.
    Unanswered(String),
    Other(String),
}

impl Server {
    /// # Errors
    /// If the target's host is not a valid TLS server name.
    pub fn new(target: Target, own: Option<&Current<rustls::ClientConfig>>) -> Result<Self, String> {
        let name = ServerName::try_from(target.host.clone()).map_err(|_| format!("{:?} names no host", target.host))?;
        let tls = TlsConnector::from(trust::client_config(&target, own)?);
        let turns = Semaphore::new(limits::CALLS);
        let (last_response, idle) = (Mutex::new(clock::now()), Mutex::default());
        Ok(Self { target, name, tls, turns, last_response, idle })
    }

    /// Sends a request over a pooled connection, or over a new one if that has closed. Cancel-safe.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn send_request(
        &self,
        services: &dyn Services,
        buffered: &BufferedRequest,
    ) -> Result<BufferedResponse, String> {
        let _turn = self.turn().await?;
        loop {
            let Some(link) = self.idle.lock().pop() else { break };
            match self.ask_over(link, buffered).await {
                Ok(response) => return Ok(response),
                Err(Broken::Unanswered(_)) => (),
                Err(Broken::Other(why)) => return Err(why),
            }
        }
        let link = self.connect(services).await?;
        let response = self.ask_over(link, buffered).await;
        response.map_err(|(Broken::Unanswered(why) | Broken::Other(why))| why)
    }

    /// Waits for a permit, but fails if the server has stopped responding.
    async fn turn(&self) -> Result<SemaphorePermit<'_>, String> {
        if self.turns.available_permits() == limits::CALLS {
            *self.last_response.lock() = clock::now();
        }
        loop {
            let silent_at = *self.last_response.lock() + limits::SILENCE;
            match clock::timeout_at(silent_at, self.turns.acquire()).await {
                Ok(turn) => return turn.map_err(|error| error.to_string()),
                Err(_) if *self.last_response.lock() + limits::SILENCE > clock::now() => (),
                Err(_) => return Err(format!("the server has not responded to the {} calls in flight", limits::CALLS)),
            }
        }
    }

    async fn ask_over(&self, mut link: Link, buffered: &BufferedRequest) -> Result<BufferedResponse, Broken> {
        let unanswered = |error: hyper::Error| Broken::Unanswered(Chain(&error).to_string());
        link.used.store(true, Ordering::Relaxed);
        link.sender.ready().await.map_err(unanswered)?;
        let request = Request::builder().method(&buffered.method).uri(&buffered.path);
        let request = request.body(Full::new(buffered.document.clone()));
        let mut request = request.map_err(|e| Broken::Other(e.to_string()))?;
        let host = HeaderValue::try_from(&self.target.authority).map_err(|e| Broken::Other(e.to_string()))?;
        request.headers_mut().extend(buffered.headers.clone());
        request.headers_mut().insert(HOST, host);
        if let Some(shown) = &self.target.shown.authorization {
            let mut shown = HeaderValue::from_bytes(shown.as_bytes()).map_err(|e| Broken::Other(e.to_string()))?;
            shown.set_sensitive(true);
            request.headers_mut().insert(AUTHORIZATION, shown);
        }
        let response = link.sender.send_request(request).await.map_err(unanswered)?;
        *self.last_response.lock() = clock::now();
        let too_long = || format!("the response is longer than {} bytes", limits::RESPONSE_BYTES);
        // Most servers send a content length, so an oversized response can be rejected at once.
        if usize::try_from(response.body().size_hint().lower()).is_ok_and(|length| length > limits::RESPONSE_BYTES) {
            return Err(Broken::Other(too_long()));
        }
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, limits::RESPONSE_BYTES).collect().await.map_err(|error| {
            Broken::Other(match error.is::<LengthLimitError>() {
                true => too_long(),
                false => format!("unexpected error when reading response body: {}", Chain(&*error)),
            })
        })?;
        let mut idle = self.idle.lock();
        if idle.len() < limits::IDLE_CONNECTIONS && !link.sender.is_closed() {
            idle.push(link);
        }
        Ok(BufferedResponse { code: parts.status, headers: parts.headers, body: body.to_bytes() })
    }

    /// Opens a new connection outside the pool.
    ///
    /// # Errors
    /// If the server is unreachable or fails verification.
    pub async fn dial(&self, services: &dyn Services, user: &UserInfo) -> Result<Box<dyn Connection>, String> {
        let Target { host, port, service, .. } = &self.target;
        let stream: Box<dyn Connection> = match service {
            Some((namespace, name)) => services.connect(user, namespace, name, *port).await?,
            None => match Proxy::for_host(host, *port).filter(|_| !self.target.plain) {
                Some(proxy) => {
                    let (proxy_host, proxy_port) = proxy.address().map_err(|error| error.to_string())?;
                    let mut stream = dial_tcp(proxy_host, proxy_port).await?;
                    proxy.tunnel(&mut stream, host, *port).await.map_err(|error| format!("proxyconnect: {error}"))?;
                    stream
                }
                None => dial_tcp(host, *port).await?,
            },
        };
        if self.target.plain {
            return Ok(stream);
        }
        let secured = self.tls.connect(self.name.clone(), stream).await;
        Ok(Box::new(secured.map_err(|error| self.tls_error(&error))?))
    }

    async fn connect(&self, services: &dyn Services) -> Result<Link, String> {
        let stream = self.dial(services, &UserInfo::internal()).await?;
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| Chain(&error).to_string())?;
        let used = Arc::new(AtomicBool::new(true));
        tokio::spawn(drive(connection, Arc::clone(&used)));
        Ok(Link { sender, used })
    }

    fn tls_error(&self, error: &io::Error) -> String {
        match error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>()) {
            Some(tls) => trust::explain(tls, &self.target.host),
            None => format!("tls: {}", Chain(error)),
        }
    }
}

/// Drives a connection until it ends, or until it was not used for a while.
async fn drive(connection: impl Future<Output = hyper::Result<()>>, used: Arc<AtomicBool>) {
    tokio::pin!(connection);
    while used.swap(false, Ordering::Relaxed) {
        if let Ok(ended) = clock::timeout(limits::IDLE_TIME, &mut connection).await {
            if let Err(error) = ended {
                tracing::debug!(error = %Chain(&error), "connection to a webhook broke");
            }
            return;
        }
    }
}

/// # Errors
/// The host is unknown or unreachable.
pub(crate) async fn dial_tcp(host: &str, port: u16) -> Result<Box<dyn Connection>, String> {
    if isolation::is_enabled() {
        return Err(format!("dial tcp {host}:{port}: {}", isolation::NO_CONNECTIONS));
    }
    let failed = |error| format!("dial tcp {host}:{port}: {}", dial_error(&error));
    let stream = TcpStream::connect((host, port)).await.map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    Ok(Box::new(stream))
}

/// Formats a dial error as Go does, where users search for that text.
fn dial_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        _ => error.to_string(),
    }
}
