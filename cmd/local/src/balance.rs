//! A local cluster's load balancer: a TCP proxy over its API servers, which `cluster up` runs as a separate process.
//!
//! TLS passes through untouched. New connections go to servers that pass `/readyz`. The connections of a server that
//! dies close by themselves. Those of a server that hangs are closed here, so that clients reconnect to another.
//!
//! On the wire, a server that is starved of CPU looks like a frozen one for seconds, and moving its clients would only
//! add load. So the balancer asks the kernel: a stopped process loses its connections after [`STRIKES`] failed probes,
//! a running one only after [`SILENCE_RUNNING`].
//!
//! Invariants: connections are closed only while another server is healthy, and only those of a server that has been
//! silent on all of them. The balancer connects only to addresses of this machine.

use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context as Poller, Poll};
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_common::https::Https;
use pintle_node::API_READY_PATH;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use super::process::Process;

/// The interval and timeout of the health probes.
const PROBE_PERIOD: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);
/// Failed probes in a row after which a server counts as lost: two seconds, the bound for every dead connection.
const STRIKES: u32 = 3;
/// Silence on all connections after which a stopped process counts as hanging.
const SILENCE_STOPPED: Duration = Duration::from_millis(1500);
/// Like [`SILENCE_STOPPED`], for a running process, which may be merely busy.
const SILENCE_RUNNING: Duration = Duration::from_secs(20);
const RELOAD_PERIOD: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Open connections at once; more wait in the kernel's accept queue.
const CONNECTIONS: usize = 4096;

struct Backend {
    address: SocketAddr,
    process: Process,
    health: watch::Sender<Health>,
    began: clock::Instant,
    /// When it last sent anything, in milliseconds since `began`.
    last_active: AtomicU64,
}

/// The probe results of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Health {
    /// Whether the last probe succeeded in time.
    is_healthy: bool,
    /// Failed probes since the last success; counted only after the first success.
    strikes: u32,
}

impl Health {
    const UNKNOWN: Self = Self { is_healthy: false, strikes: 0 };

    fn after(self, succeeded: bool) -> Self {
        let seen = self.is_healthy || self.strikes > 0;
        Self { is_healthy: succeeded, strikes: if succeeded || !seen { 0 } else { self.strikes.saturating_add(1) } }
    }

    fn is_lost(self) -> bool {
        self.strikes >= STRIKES
    }
}

impl Backend {
    fn new(address: SocketAddr, process: Process) -> Self {
        let (health, began) = (watch::Sender::new(Health::UNKNOWN), clock::now());
        Self { address, process, health, began, last_active: AtomicU64::new(0) }
    }

    fn is_healthy(&self) -> bool {
        self.health.borrow().is_healthy
    }

    fn age(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn record_activity(&self) {
        self.last_active.store(self.age(), Ordering::Relaxed);
    }

    fn hangs(&self) -> bool {
        let silence = Duration::from_millis(self.age().saturating_sub(self.last_active.load(Ordering::Relaxed)));
        silence >= SILENCE_RUNNING || (silence >= SILENCE_STOPPED && self.process.is_stopped())
    }

    fn record_probe(&self, succeeded: bool) {
        self.health.send_if_modified(|health| {
            let next = health.after(succeeded);
            std::mem::replace(health, next) != next
        });
    }
}

/// Whether `address` belongs to this machine now. Once the cluster's bridge is gone, a connection to it would follow
/// the default route to a stranger.
fn is_local(address: SocketAddr) -> bool {
    // Connecting a UDP socket sends nothing. It fails for a foreign source even with `ip_nonlocal_bind`.
    UdpSocket::bind((address.ip(), 0)).and_then(|socket| socket.connect(address)).is_ok()
}

/// A backend connection that records when it last received data.
struct TrackedStream<'a> {
    stream: TcpStream,
    backend: &'a Backend,
}

impl AsyncRead for TrackedStream<'_> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Poller<'_>, buffer: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.backend.record_activity();
        }
        polled
    }
}

impl AsyncWrite for TrackedStream<'_> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Poller<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Poller<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Poller<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

type Backends = Arc<[Arc<Backend>]>;
/// Makes a client with a new certificate.
pub(super) type Credentials = Arc<dyn Fn() -> Result<Https> + Send + Sync>;

/// Serves `listen` until the group stops. `servers` is polled, since servers are added and removed.
pub async fn run(
    listen: SocketAddr,
    servers: impl Fn() -> Result<Vec<(SocketAddr, Process)>> + Send + 'static,
    credentials: Credentials,
    group: &Group,
) -> Result<()> {
    let listener = TcpListener::bind(listen).await.with_context(|| format!("listen on {listen}"))?;
    let current = watch::Sender::new(update(&Backends::default(), servers()?, &credentials, group));
    let (backends, probes) = (current.subscribe(), group.clone());
    group.spawn_until_stopped("servers", async move {
        loop {
            clock::sleep(RELOAD_PERIOD).await;
            match servers() {
                Ok(servers) => {
                    current.send_modify(|backends| *backends = update(backends, servers, &credentials, &probes))
                }
                Err(error) => tracing::debug!(error = format!("{error:#}"), "the list of servers is not reloaded"),
            }
        }
    });
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    let mut turn = 0usize;
    let token = group.token();
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await.context("semaphore is never closed")?;
        let client = tokio::select! {
            () = token.cancelled() => return Ok(()),
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => client,
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    clock::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            },
        };
        turn = turn.wrapping_add(1);
        let backends = Arc::clone(&backends.borrow());
        group.spawn_until_stopped("connection", async move {
            let _permit = permit;
            forward(client, &backends, turn).await;
        });
    }
}

/// The backends for `servers`: the known ones, and new ones whose probes are started.
fn update(known: &Backends, servers: Vec<(SocketAddr, Process)>, credentials: &Credentials, group: &Group) -> Backends {
    let backend = |(address, process): (SocketAddr, Process)| {
        known.iter().find(|backend| backend.address == address).cloned().unwrap_or_else(|| {
            let backend = Arc::new(Backend::new(address, process));
            group.spawn_until_stopped("probe", probe(Arc::downgrade(&backend), Arc::clone(credentials)));
            backend
        })
    };
    servers.into_iter().map(backend).collect()
}

/// Probes a server until it is neither listed nor in use.
async fn probe(backend: Weak<Backend>, credentials: Credentials) {
    let (mut ticker, mut https) = (clock::ticker(PROBE_PERIOD), None);
    loop {
        ticker.tick().await;
        let Some(backend) = backend.upgrade() else { return };
        let request = async { is_local(backend.address) && is_ready(backend.address, &mut https, &credentials).await };
        await_probe(&backend, request).await;
    }
}

/// A refused certificate has expired, or its CA was rotated; the probe is then repeated with a new one.
async fn is_ready(server: SocketAddr, https: &mut Option<Https>, credentials: &Credentials) -> bool {
    if let Some(https) = https {
        match https.get(server, API_READY_PATH).await {
            Ok((401, _)) => (),
            response => return matches!(response, Ok((200, _))),
        }
    }
    match credentials() {
        Ok(new) => matches!(https.insert(new).get(server, API_READY_PATH).await, Ok((200, _))),
        Err(error) => {
            tracing::warn!(error = format!("{error:#}"), "no certificate for probing the servers");
            false
        }
    }
}

/// Waits for one probe, with a strike for each [`PROBE_TIMEOUT`] that it takes. A late success still shows that the
/// server is alive; a new probe would only cost the busy server another TLS handshake.
async fn await_probe(backend: &Backend, request: impl Future<Output = bool>) {
    let mut request = std::pin::pin!(request);
    let started = clock::now();
    let mut in_time = true;
    while started.elapsed() < SILENCE_RUNNING {
        if let Ok(ready) = clock::timeout(PROBE_TIMEOUT, &mut request).await {
            if ready {
                backend.record_activity();
            }
            return backend.record_probe(ready && in_time);
        }
        in_time = false;
        backend.record_probe(false);
    }
}

/// Connects the client to the next healthy server, any server if none is, and copies until either side
/// ends or the server is lost.
async fn forward(mut client: TcpStream, backends: &[Arc<Backend>], turn: usize) {
    let rotated = (0..backends.len()).map(|offset| &backends[(turn + offset) % backends.len()]);
    let (healthy, unhealthy): (Vec<_>, Vec<_>) = rotated.partition(|backend| backend.is_healthy());
    for backend in healthy.into_iter().chain(unhealthy).filter(|backend| is_local(backend.address)) {
        let Ok(Ok(stream)) = clock::timeout(CONNECT_TIMEOUT, TcpStream::connect(backend.address)).await else {
            continue;
        };
        if client.set_nodelay(true).and_then(|()| stream.set_nodelay(true)).is_err() {
            return;
        }
        let mut server = TrackedStream { stream, backend };
        tokio::select! {
            ended = tokio::io::copy_bidirectional(&mut client, &mut server) => {
                if let Err(error) = ended {
                    tracing::debug!(%error, server = %backend.address, "connection ended");
                }
            }
            () = lost(backend, backends) => tracing::warn!(server = %backend.address, "server hangs, closing a connection"),
        }
        return;
    }
}

/// Resolves when `backend` is lost and hangs while another server is healthy.
async fn lost(backend: &Backend, all: &[Arc<Backend>]) {
    let mut health = backend.health.subscribe();
    loop {
        // Changes with each further strike, so that another server's recovery is noticed too.
        if health.wait_for(|health| health.is_lost()).await.is_err() {
            return std::future::pending().await;
        }
        if all.iter().any(|other| other.is_healthy()) && backend.hangs() {
            return;
        }
        if health.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nix::sys::signal::Signal;

    use super::super::process::Program;
    use super::super::state::Layout;
    use super::*;

    /// Two backends; the first has a real process.
    struct Servers {
        all: [Arc<Backend>; 2],
        _directory: tempfile::TempDir,
    }

    impl Servers {
        fn start() -> Self {
            let directory = tempfile::tempdir().expect("tempdir");
            let layout = Layout { name: "t".into(), root: directory.path().into(), run: directory.path().into() };
            let address = SocketAddr::from(([127, 0, 0, 1], 1));
            let all = ["s1", "s2"].map(|name| Arc::new(Backend::new(address, Process::of(&layout, name))));
            let (path, arguments) = (Path::new("/bin/sleep"), vec!["60".into()]);
            all[0]
                .process
                .start(&Program { path, arguments, environment: Vec::new(), namespace: None })
                .expect("start");
            Self { all, _directory: directory }
        }

        fn freeze(&self) {
            self.all[0].process.signal(Signal::SIGSTOP).expect("signal");
            let stopped = (0..10_000).any(|_| {
                std::thread::sleep(Duration::from_millis(5));
                self.all[0].process.is_stopped()
            });
            assert!(stopped, "the process stops");
        }
    }

    impl Drop for Servers {
        fn drop(&mut self) {
            let _ = self.all[0].process.signal(Signal::SIGKILL); // it ends by itself within a minute
        }
    }

    fn probed(backend: &Backend, is_healthy: &[bool]) {
        for succeeded in is_healthy {
            backend.health.send_modify(|health| *health = health.after(*succeeded));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_server_keeps_its_connections_until_it_has_long_been_silent() {
        let servers = Servers::start();
        let all = &servers.all;
        probed(&all[0], &[true]);
        probed(&all[1], &[true]);
        let probes = |delay, ready| async move {
            loop {
                await_probe(&all[0], async {
                    clock::sleep(delay).await;
                    ready
                })
                .await;
            }
        };
        let lost_after = async |delay, ready| {
            let started = clock::now();
            tokio::select! {
                () = lost(&all[0], all) => Some(started.elapsed()),
                _ = clock::timeout(Duration::from_secs(300), probes(delay, ready)) => None,
            }
        };
        assert_eq!(lost_after(Duration::from_secs(10), true).await, None, "slow responses");
        all[0].record_activity();
        let after = lost_after(Duration::from_secs(1000), true).await.expect("no response at all");
        assert!((SILENCE_RUNNING..SILENCE_RUNNING + PROBE_TIMEOUT * 2).contains(&after), "{after:?}");
    }

    #[test]
    fn only_addresses_of_this_machine_are_local() {
        assert!(is_local(SocketAddr::from(([127, 0, 0, 1], 6444))));
        // Reserved for documentation. The check sends no packet.
        assert!(!is_local(SocketAddr::from(([203, 0, 113, 77], 6444))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_frozen_server_is_lost_after_some_strikes_and_only_if_another_answers() {
        let servers = Servers::start();
        servers.freeze();
        let all = &servers.all;
        let gone = || clock::timeout(Duration::from_secs(1), lost(&all[0], all));
        clock::sleep(SILENCE_STOPPED).await;
        probed(&all[0], &[true, false, false]);
        probed(&all[1], &[true]);
        assert!(gone().await.is_err(), "two strikes are not enough");
        probed(&all[1], &[false]);
        probed(&all[0], &[false]);
        assert!(gone().await.is_err(), "nobody else answers");
        probed(&all[1], &[true]);
        all[0].record_activity();
        assert!(gone().await.is_err(), "it is slow, not silent");
        clock::sleep(SILENCE_STOPPED).await;
        assert!(gone().await.is_ok(), "now another answers, and it says nothing");
        probed(&all[0], &[true]);
        assert!(gone().await.is_err(), "it is back");
    }

    #[test]
    fn a_server_that_never_answered_has_nothing_to_lose() {
        assert!(!(0..10).fold(Health::UNKNOWN, |health, _| health.after(false)).is_lost());
    }
}
