//! Makes one connection: TCP, TLS with ALPN `h2`, HTTP/2 handshake, and the request of the [`Gate`]. Several servers
//! are tried with a stagger, so that one that swallows packets does not hold up the others.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use http::{Request, Uri};
use http_body_util::BodyExt;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use pintle_base::clock;
use pintle_base::error::Chain;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::activity::{Activity, Monitored};
use super::gate::{Gate, GateResponse};
use super::ping::PingTimer;
use super::timeouts::Timeouts;
use super::{Endpoint, SendBody};
use crate::limits;

/// Drives the connection's protocol until it ends.
pub(super) type Protocol = Pin<Box<dyn Future<Output = Result<(), hyper::Error>> + Send>>;

pub(super) struct Dialed {
    pub endpoint: Endpoint,
    pub sender: http2::SendRequest<SendBody>,
    pub protocol: Protocol,
    pub activity: Activity,
    pub beat: PingTimer,
    /// What the gate has admitted, if there is one.
    pub response: Option<GateResponse>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("connect to {0}")]
    Tcp(Endpoint, #[source] std::io::Error),
    #[error("TLS with {0}")]
    Tls(Endpoint, #[source] std::io::Error),
    #[error("{0} does not speak HTTP/2")]
    Protocol(Endpoint),
    #[error("HTTP/2 handshake with {0}")]
    Handshake(Endpoint, #[source] hyper::Error),
    #[error("{0} was not reached within {1:?}")]
    Unreached(Endpoint, Duration),
    #[error("{0} did not respond within {1:?}")]
    Timeout(Endpoint, Duration),
    #[error("{0} is not a valid server name")]
    Name(Endpoint),
    #[error("first request to {0}")]
    Request(Endpoint, #[source] hyper::Error),
    #[error("{0} is not used: {1}")]
    Refused(Endpoint, String),
}

/// The result when no server could be reached.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// One error message for each server.
    pub texts: Vec<String>,
    /// A server timed out in the handshake, as opposed to refusing the connection.
    pub silence: bool,
}

impl Failures {
    fn add(&mut self, error: &DialError) {
        self.texts.push(Chain(error).to_string());
        self.silence |= matches!(error, DialError::Timeout(..));
    }
}

/// Connects to the first of `endpoints` that responds, preferring earlier ones. A server that refuses is retried while
/// another is silent, so that a restarting server is found while a slow one is still pending.
///
/// # Errors
/// The errors of all servers, once each has failed.
pub(super) async fn dial_any(
    endpoints: &[Endpoint],
    tls: &Arc<rustls::ClientConfig>,
    server_name: Option<&str>,
    gate: Option<&dyn Gate>,
    timeouts: Timeouts,
) -> Result<Dialed, Failures> {
    let mut waiting = endpoints.iter();
    let mut attempts = FuturesUnordered::new();
    let mut failures = Failures::default();
    let mut pending = endpoints.len();
    while pending > 0 {
        let next = waiting.next();
        if let Some(endpoint) = next {
            attempts.push(attempt(endpoint, tls, server_name, gate, timeouts, true, Duration::ZERO));
        }
        let outcome = match next {
            Some(_) => clock::timeout(timeouts.stagger(), attempts.next()).await.unwrap_or_default(),
            None => attempts.next().await,
        };
        match outcome {
            Some((_, _, Ok(dialed))) => return Ok(dialed),
            Some((endpoint, is_first, Err(error))) => {
                if is_first {
                    failures.add(&error);
                    pending -= 1;
                }
                attempts.push(attempt(endpoint, tls, server_name, gate, timeouts, false, limits::DIAL_AGAIN));
            }
            None => (), // the stagger is over: start the next one
        }
    }
    Err(failures)
}

/// Makes one attempt after `pause`, and returns the endpoint and `is_first` with the result.
async fn attempt<'a>(
    endpoint: &'a Endpoint,
    tls: &Arc<rustls::ClientConfig>,
    server_name: Option<&str>,
    gate: Option<&dyn Gate>,
    timeouts: Timeouts,
    is_first: bool,
    pause: Duration,
) -> (&'a Endpoint, bool, Result<Dialed, DialError>) {
    if !pause.is_zero() {
        clock::sleep(pause).await;
    }
    let connected = connect(endpoint.clone(), Arc::clone(tls), server_name, timeouts).await;
    let admitted = match (connected, gate) {
        (Ok(dialed), Some(gate)) => pass(gate, dialed, timeouts).await,
        (connected, _) => connected,
    };
    (endpoint, is_first, admitted)
}

/// Makes one attempt to connect to a server that responds to a `GET` of `ready_path` with success.
pub(super) async fn dial_ready(
    endpoint: &Endpoint,
    tls: &Arc<rustls::ClientConfig>,
    server_name: Option<&str>,
    gate: Option<&dyn Gate>,
    timeouts: Timeouts,
    ready_path: &'static str,
) -> Result<Dialed, DialError> {
    let mut dialed = connect(endpoint.clone(), Arc::clone(tls), server_name, timeouts).await?;
    if let Some(gate) = gate {
        dialed = pass(gate, dialed, timeouts).await?;
    }

    let status = get(&mut dialed, ready_path, timeouts).await?.status;
    if !status.is_success() {
        return Err(DialError::Refused(endpoint.clone(), format!("it is not ready: HTTP status {status}")));
    }
    Ok(dialed)
}

async fn pass(gate: &dyn Gate, mut dialed: Dialed, timeouts: Timeouts) -> Result<Dialed, DialError> {
    let response = get(&mut dialed, gate.path(), timeouts).await?;
    gate.check(&dialed.endpoint, &response).map_err(|reason| DialError::Refused(dialed.endpoint.clone(), reason))?;
    dialed.response = Some(response);
    Ok(dialed)
}

async fn get(dialed: &mut Dialed, path: &'static str, timeouts: Timeouts) -> Result<GateResponse, DialError> {
    let endpoint = dialed.endpoint.clone();
    let mut request = Request::new(SendBody::default());
    *request.uri_mut() = Uri::from_static(path);
    super::aim(&mut request, &endpoint).map_err(|_| DialError::Name(endpoint.clone()))?;

    tokio::select! {
        biased;
        response = send(&mut dialed.sender, request) => response.map_err(|source| DialError::Request(endpoint, source)),
        _ = &mut dialed.protocol => Err(DialError::Refused(endpoint, "it has closed the connection".to_owned())),
        () = clock::sleep(timeouts.dial()) => Err(DialError::Timeout(endpoint, timeouts.dial())),
    }
}

async fn send(
    sender: &mut http2::SendRequest<SendBody>,
    request: Request<SendBody>,
) -> Result<GateResponse, hyper::Error> {
    let (head, mut frames) = sender.send_request(request).await?.into_parts();
    let mut body = Vec::new();
    while body.len() < limits::GATE_RESPONSE_BYTES {
        let Some(frame) = frames.frame().await else { break };
        body.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(GateResponse { status: head.status, body: body.into() })
}

async fn connect(
    endpoint: Endpoint,
    tls: Arc<rustls::ClientConfig>,
    server_name: Option<&str>,
    timeouts: Timeouts,
) -> Result<Dialed, DialError> {
    let name = server_name.unwrap_or(endpoint.host()).to_owned();
    let name = ServerName::try_from(name).map_err(|_| DialError::Name(endpoint.clone()))?;
    // The adaptive timeout is for slow servers. One that TCP does not reach is down.
    let stream = clock::timeout(limits::DIAL_TIMEOUT, TcpStream::connect((endpoint.host(), endpoint.port()))).await;
    let stream = stream.map_err(|_| DialError::Unreached(endpoint.clone(), limits::DIAL_TIMEOUT))?;
    let stream = stream.map_err(|source| DialError::Tcp(endpoint.clone(), source))?;
    stream.set_nodelay(true).map_err(|source| DialError::Tcp(endpoint.clone(), source))?;
    clock::timeout(timeouts.dial(), shake_hands(&endpoint, tls, name, stream))
        .await
        .unwrap_or_else(|_| Err(DialError::Timeout(endpoint, timeouts.dial())))
}

async fn shake_hands(
    endpoint: &Endpoint,
    tls: Arc<rustls::ClientConfig>,
    name: ServerName<'static>,
    stream: TcpStream,
) -> Result<Dialed, DialError> {
    let (activity, beat) = (Activity::now(), PingTimer::default());
    let stream = Monitored { stream, activity: activity.clone() };
    let stream = TlsConnector::from(tls).connect(name, stream).await;
    let stream = stream.map_err(|source| DialError::Tls(endpoint.clone(), source))?;
    if stream.get_ref().1.alpn_protocol() != Some(super::tls::ALPN_H2) {
        return Err(DialError::Protocol(endpoint.clone()));
    }
    let (sender, protocol) = http2::Builder::new(TokioExecutor::new())
        .timer(beat.clone())
        .keep_alive_interval(limits::KEEP_ALIVE_INTERVAL)
        // The driver applies the real ping timeout. This one is a backstop for a stuck driver.
        .keep_alive_timeout(Timeouts::LONGEST.ping())
        .keep_alive_while_idle(true)
        .initial_stream_window_size(limits::STREAM_WINDOW)
        .initial_connection_window_size(limits::CONNECTION_WINDOW)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|source| DialError::Handshake(endpoint.clone(), source))?;
    Ok(Dialed { endpoint: endpoint.clone(), sender, protocol: Box::pin(protocol), activity, beat, response: None })
}
