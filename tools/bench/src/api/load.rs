//! Closed-loop API clients. Each has its own connection and waits for a response before its next request, as a
//! controller or kubectl does.
//!
//! An unexpected response ends the measurement. Both systems are driven by the same code.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use pintle_base::clock;
use pintle_common::progress::periodic::Progress;
use rustls_pki_types::ServerName;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use super::objects::{self, Kind, ObjectKey};
use crate::stats::Sample;

/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of clients that populate a system.
const FILLERS: usize = 32;
/// The HTTP/2 flow-control window, large enough that lists of hundreds of objects never wait for a window update.
const WINDOW: u32 = 8 << 20;

/// The request that clients repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Create,
    Get,
    /// Lists all objects of a namespace with a consistent read, as clients do by default.
    List,
    /// One label by a merge patch.
    Patch,
    /// The whole object with one label changed, by server-side apply.
    Apply,
}

/// The API server's address and the clients' credentials.
#[derive(Clone)]
pub struct Address {
    pub api: SocketAddr,
    pub tls: Arc<rustls::ClientConfig>,
}

/// One connection.
pub struct Client {
    sender: SendRequest<Full<Bytes>>,
    host: String,
    /// Ends the connection when it is dropped.
    _connection: tokio_util::task::AbortOnDropHandle<()>,
}

/// A request, without the headers that all requests share.
pub struct ApiRequest {
    pub method: &'static str,
    pub path: String,
    pub body: Option<(&'static str, Value)>,
}

impl ApiRequest {
    pub fn get(path: impl Into<String>) -> Self {
        Self { method: "GET", path: path.into(), body: None }
    }

    pub fn create(path: impl Into<String>, object: Value) -> Self {
        Self { method: "POST", path: path.into(), body: Some(("application/json", object)) }
    }
}

impl Client {
    pub async fn connect(address: &Address) -> Result<Self> {
        let stream = TcpStream::connect(address.api).await.with_context(|| format!("connect to {}", address.api))?;
        stream.set_nodelay(true).context("set TCP_NODELAY")?;
        let name = ServerName::IpAddress(address.api.ip().into());
        let stream = TlsConnector::from(Arc::clone(&address.tls)).connect(name, stream).await.context("TLS")?;
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(WINDOW).initial_connection_window_size(WINDOW);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.context("start HTTP/2")?;
        let connection = tokio::spawn(async move {
            // A connection error reaches the callers that wait for a response.
            let _ = connection.await;
        });
        let connection = tokio_util::task::AbortOnDropHandle::new(connection);
        Ok(Self { sender, host: address.api.to_string(), _connection: connection })
    }

    /// Sends a request and returns the status and body.
    pub async fn send(&mut self, api_request: ApiRequest) -> Result<(u16, Bytes)> {
        let ApiRequest { method, path, body } = api_request;
        let mut request = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.host))
            .header("accept", "application/json")
            .header("user-agent", "pintle-bench");
        let mut bytes = Vec::new();
        if let Some((kind, value)) = &body {
            request = request.header("content-type", *kind);
            serde_json::to_writer(&mut bytes, value)?;
        }
        let request = request.body(Full::new(Bytes::from(bytes))).context("build a request")?;
        let exchange = async {
            let response = self.sender.send_request(request).await?;
            let status = response.status().as_u16();
            anyhow::Ok((status, response.into_body().collect().await?.to_bytes()))
        };
        clock::timeout(TIMEOUT, exchange).await.with_context(|| format!("{method} {path}: no response"))?
    }

    /// Sends a request and returns the body; any status other than success is an error.
    pub async fn done(&mut self, api_request: ApiRequest) -> Result<Bytes> {
        let what = format!("{} {}", api_request.method, api_request.path);
        let (status, body) = self.send(api_request).await?;
        if !(200..300).contains(&status) {
            bail!("{what}: {status} {}", String::from_utf8_lossy(&body[..body.len().min(500)]));
        }
        Ok(body)
    }
}

/// The samples of one measurement.
pub struct Measurement {
    pub samples: Vec<Sample>,
    pub elapsed: Duration,
}

/// Generates the requests of one client.
struct Generator {
    work: Work,
    kind: Kind,
    /// Distinguishes the object names of different measurements.
    run: usize,
    at: usize,
    clients: usize,
    /// Objects that the system was filled with.
    objects: usize,
}

impl Generator {
    /// Returns the request for `step`. Clients spread over all objects, and each changes only its own, so there are no
    /// conflicts.
    fn api_request(&self, step: u64) -> ApiRequest {
        let own = (self.objects / self.clients).max(1);
        #[allow(clippy::cast_possible_truncation)] // a remainder of a small number
        let number = (step.wrapping_mul(7919) % own as u64) as usize * self.clients + self.at;
        let number = number % self.objects;
        let (namespace, name) = (objects::namespace(number), objects::name(number));
        let (path, key) = (self.kind.path(&namespace), ObjectKey { namespace: &namespace, name: &name });
        match self.work {
            Work::Create => {
                let name = format!("new-{}-{}-{step}", self.run, self.at);
                ApiRequest::create(path, self.kind.object(ObjectKey { namespace: &namespace, name: &name }, 0))
            }
            Work::Get => ApiRequest::get(format!("{path}/{name}")),
            Work::List => ApiRequest::get(path),
            Work::Patch => ApiRequest {
                method: "PATCH",
                path: format!("{path}/{name}"),
                body: Some((
                    "application/merge-patch+json",
                    json!({"metadata": {"labels": {"step": format!("{}-{step}", self.run)}}}),
                )),
            },
            Work::Apply => ApiRequest {
                method: "PATCH",
                path: format!("{path}/{name}?fieldManager=bench-apply&force=true"),
                // A value of an earlier measurement would make this a no-op.
                body: Some((
                    "application/apply-patch+yaml",
                    self.kind.object(key, self.run as u64 * 1_000_000 + step + 1),
                )),
            },
        }
    }
}

/// Runs `clients` closed-loop clients for `time`.
pub async fn run(
    work: Work,
    kind: Kind,
    address: &Address,
    clients: usize,
    time: Duration,
    objects: usize,
    run: usize,
) -> Result<Measurement> {
    let mut connected = Vec::with_capacity(clients);
    for _ in 0..clients {
        connected.push(Client::connect(address).await?);
    }
    let started = clock::now();
    let mut tasks = JoinSet::new();
    for (at, mut client) in connected.into_iter().enumerate() {
        let generator = Generator { work, kind, run, at, clients, objects };
        tasks.spawn(async move {
            let mut samples = Vec::new();
            for step in 0.. {
                let api_request = generator.api_request(step);
                let began = clock::now();
                client.done(api_request).await?;
                samples.push(Sample::new(began - started, began.elapsed()));
                if started.elapsed() >= time {
                    break;
                }
            }
            anyhow::Ok(samples)
        });
    }
    let mut samples = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        samples.extend(ended.context("a client panicked")??);
    }
    Ok(Measurement { samples, elapsed: started.elapsed() })
}

/// Creates the objects `from..to` while reporting progress, and returns the time it took.
pub async fn fill(kind: Kind, address: &Address, from: usize, to: usize) -> Result<Duration> {
    let next = Arc::new(AtomicUsize::new(from));
    let mut tasks = JoinSet::new();
    let started = clock::now();
    for _ in 0..FILLERS {
        let (mut client, next) = (Client::connect(address).await?, Arc::clone(&next));
        tasks.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= to {
                    return anyhow::Ok(());
                }
                let (namespace, name) = (objects::namespace(number), objects::name(number));
                let object = kind.object(ObjectKey { namespace: &namespace, name: &name }, 0);
                client.done(ApiRequest::create(kind.path(&namespace), object)).await?;
            }
        });
    }
    let total = (to - from) as u64;
    let mut progress = Progress::new(&format!("create {total} {}", kind.label()), total);
    loop {
        match clock::timeout(Duration::from_millis(200), tasks.join_next()).await {
            Err(_) => progress.report((next.load(Ordering::Relaxed).min(to) - from) as u64),
            Ok(Some(ended)) => ended.context("a client panicked")??,
            Ok(None) => break,
        }
    }
    progress.end();
    Ok(started.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_change_objects_of_their_own() {
        let of = |at: usize| {
            let generator = Generator { work: Work::Patch, kind: Kind::Pods, run: 0, at, clients: 3, objects: 10 };
            (0..50).map(|step| generator.api_request(step).path).collect::<std::collections::BTreeSet<_>>()
        };
        let sets = [of(0), of(1), of(2)];
        assert!(sets.iter().all(|set| set.len() == 3), "{sets:?}");
        assert!(sets[0].is_disjoint(&sets[1]) && sets[1].is_disjoint(&sets[2]) && sets[0].is_disjoint(&sets[2]));
    }
}
