//! Serves the `healthCheckNodePort` of each Service with `externalTrafficPolicy: Local`. The response says whether this
//! node has endpoints, so that load balancers send no traffic that would be dropped.
//!
//! One future serves all ports, and closes them when it is dropped. It runs in the dataplane, if the node has one, so
//! that load balancers do not notice a restart of the agent. Responses are kube-proxy's.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::socket::{Shutdown, setsockopt, shutdown, sockopt};
use pintle_api::family::Family;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_dataplane::sockets::{Phase, Sockets};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

use super::model::HealthCheck;
use crate::limits;

/// The state that health checks report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// Whether the proxy's rules are loaded.
    pub proxy: bool,
    pub checks: BTreeMap<u16, HealthCheck>,
}

/// By [`Family::name`]. A family is missing until its proxy has tried to load its rules.
pub(crate) type HealthByFamily = BTreeMap<String, Health>;

/// Passes each change on to the `dataplane`, or serves the ports here if there is none. Runs until dropped.
pub(super) async fn publish(
    family: Family,
    mut health: watch::Receiver<Health>,
    dataplane: Option<watch::Sender<HealthByFamily>>,
) {
    let Some(dataplane) = dataplane else { return serve(family, health, &Sockets::default()).await };
    while health.changed().await.is_ok() {
        let current = health.borrow_and_update().clone();
        dataplane.send_modify(|all| drop(all.insert(family.name().to_owned(), current)));
    }
}

/// Serves every port that [`Health::checks`] names, as long as it does and `sockets` do not drain. Runs until dropped.
pub async fn serve(family: Family, mut health: watch::Receiver<Health>, sockets: &Sockets) {
    let (mut open, mut ports) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let wanted: Vec<u16> = health.borrow_and_update().checks.keys().copied().collect();
        for port in wanted {
            if open.insert(port) {
                let health = health.clone();
                ports.push(async move {
                    serve_port(family, port, health, sockets).await;
                    port
                });
            }
        }
        tokio::select! {
            Ok(()) = health.changed() => (),
            Some(closed) = ports.next() => drop(open.remove(&closed)),
            else => return,
        }
    }
}

async fn serve_port(family: Family, port: u16, health: watch::Receiver<Health>, sockets: &Sockets) {
    let mut wanted = health.clone();
    let serving = async {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
        while sockets.phase() != Phase::Draining {
            let Err(error) = listen(family, port, &health, sockets).await else { break };
            tracing::warn!(port, %error, "health check port of a service not served, will retry");
            clock::sleep(backoff.next_delay()).await;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        // An error means that the proxy is gone.
        _ = wanted.wait_for(|health| !health.checks.contains_key(&port)) => (),
        () = serving => (),
    }
}

fn bind(family: Family, port: u16) -> io::Result<TcpListener> {
    let socket = if family == Family::V4 { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if family == Family::V6 {
        // IPv4 clients must get the health of the IPv4 proxy.
        setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    socket.set_reuseaddr(true)?;
    // A successor listens before its predecessor stops. There may be too many ports to pass their sockets.
    socket.set_reuseport(true)?;
    socket.bind((family.address(0), port).into())?;
    socket.listen(1024)
}

/// Serves until it has drained.
async fn listen(family: Family, port: u16, health: &watch::Receiver<Health>, sockets: &Sockets) -> io::Result<()> {
    let _work = sockets.begin_work();
    let listener = bind(family, port)?;
    let handle = move |stream: TcpStream| clock::timeout(limits::HEALTH_CONNECTION, converse(stream, port, health));
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < limits::HEALTH_CONNECTIONS => {
                connections.push(handle(accepted?.0));
            }
            Some(_) = connections.next() => (),
            () = sockets.reached(Phase::Draining) => break,
        }
    }

    connections.extend(stop_listening(listener)?.into_iter().map(handle));
    while connections.next().await.is_some() {}
    Ok(())
}

/// Returns the connections in the listener's queue, which closing it would reset.
fn stop_listening(listener: TcpListener) -> io::Result<Vec<TcpStream>> {
    let listener = listener.into_std()?;
    let mut queued = Vec::new();
    for stream in listener.incoming().map_while(Result::ok).take(limits::HEALTH_CONNECTIONS) {
        stream.set_nonblocking(true)?;
        queued.push(TcpStream::from_std(stream)?);
    }

    // A child process has a copy of the socket until its exec, and would get connections that nobody accepts.
    shutdown(listener.as_raw_fd(), Shutdown::Read)?;
    Ok(queued)
}

async fn converse(stream: TcpStream, port: u16, health: &watch::Receiver<Health>) {
    let service = service_fn(|_: http::Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(respond(port, &health.borrow())))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).keep_alive(false);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(port, %error, "health check connection failed");
    }
}

fn respond(port: u16, health: &Health) -> http::Response<Full<Bytes>> {
    let Some(check) = health.checks.get(&port) else {
        let mut gone = http::Response::default();
        *gone.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
        return gone;
    };
    let body = json!({
        "service": { "namespace": check.namespace, "name": check.name },
        "localEndpoints": check.endpoints,
        "serviceProxyHealthy": health.proxy,
    });
    let mut response = http::Response::new(Full::new(format!("{body:#}\n").into()));
    if check.endpoints == 0 || !health.proxy {
        *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
    }
    let headers = response.headers_mut();
    headers.insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    headers.insert(http::header::X_CONTENT_TYPE_OPTIONS, http::HeaderValue::from_static("nosniff"));
    headers.insert("x-load-balancing-endpoint-weight", check.endpoints.into());
    response
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::os::fd::AsFd;

    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn ask(port: u16) -> Option<String> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()?;
        stream.write_all(b"GET / HTTP/1.1\r\nhost: node\r\n\r\n").await.ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.ok()?;
        Some(text.to_lowercase())
    }

    async fn until(port: u16, wanted: impl Fn(Option<&str>) -> bool) {
        let wait = async {
            while !wanted(ask(port).await.as_deref()) {
                clock::sleep(Duration::from_millis(10)).await;
            }
        };
        clock::timeout(Duration::from_secs(60), wait).await.expect("in time");
    }

    #[tokio::test]
    async fn successor_takes_over_the_port_of_a_draining_process() {
        let port = pintle_base::ports::free().expect("a port");
        let of = |name: &str| {
            let check = HealthCheck { namespace: "ns".into(), name: name.into(), endpoints: 1 };
            watch::Sender::new(Health { proxy: true, checks: BTreeMap::from([(port, check)]) })
        };
        let (old, old_sockets) = (of("predecessor"), Sockets::default());
        let (new, new_sockets) = (of("successor"), Sockets::default());
        let story = async {
            for name in ["predecessor", "successor"] {
                until(port, |response| response.is_some_and(|text| text.contains(name))).await;
            }
            old_sockets.advance(Phase::Draining);
            clock::timeout(Duration::from_secs(60), old_sockets.drained()).await.expect("drained");
            for _ in 0..20 {
                assert!(ask(port).await.expect("a response").contains("successor"));
            }
        };
        tokio::select! {
            () = serve(Family::V4, old.subscribe(), &old_sockets) => panic!("it must not end"),
            () = serve(Family::V4, new.subscribe(), &new_sockets) => panic!("it must not end"),
            () = story => (),
        }
    }

    #[tokio::test]
    async fn copy_of_a_stopped_listener_gets_no_connections() {
        let port = pintle_base::ports::free().expect("a port");
        let listener = bind(Family::V4, port).expect("a listener");
        let _copy = listener.as_fd().try_clone_to_owned().expect("a copy");

        stop_listening(listener).expect("stopped");

        let error = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect_err("nothing listens");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn a_port_is_served_while_its_service_wants_it() {
        let port = pintle_base::ports::free().expect("a port");
        let with = |endpoints, proxy| {
            let check = HealthCheck { namespace: "ns".into(), name: "web".into(), endpoints };
            Health { proxy, checks: BTreeMap::from([(port, check)]) }
        };
        let health = watch::Sender::new(Health::default());
        let serving = publish(Family::V4, health.subscribe(), None);
        let story = async {
            health.send_replace(with(2, true));
            until(port, |response| {
                response.is_some_and(|text| {
                    text.starts_with("http/1.1 200")
                        && text.contains("x-load-balancing-endpoint-weight: 2\r\n")
                        && text.contains(r#""localendpoints": 2"#)
                })
            })
            .await;
            for ill in [with(0, true), with(2, false)] {
                health.send_replace(ill);
                until(port, |response| response.is_some_and(|text| text.starts_with("http/1.1 503"))).await;
            }
            health.send_replace(Health::default());
            until(port, |response| response.is_none()).await;
        };
        tokio::select! {
            () = serving => panic!("it must not end"),
            () = story => (),
        }
    }
}
