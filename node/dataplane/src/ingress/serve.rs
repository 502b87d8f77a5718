//! Accepts TLS and plain connections on the same port; the first byte distinguishes them.
//!
//! Invariants: the number of connections is bounded; a silent connection is closed; no client can end another's
//! connection.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nix::sys::socket::sockopt::{Ip6tOriginalDst, OriginalDst};
use nix::sys::socket::{SockaddrIn, SockaddrIn6, getsockopt};
use pintle_base::clock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::Shared;
use super::certificates::{AtPort, Certificates};
use super::forward::ClientConnection;
use super::gateway::{Gateways, Port};
use crate::{limits, tls};

/// The first byte of a TLS connection: the handshake record type.
const HANDSHAKE: u8 = 22;
/// The ALPN protocols offered to clients.
const PROTOCOLS: [&str; 2] = ["h2", "http/1.1"];

/// Serves until it is dropped.
pub async fn run(address: SocketAddr, shared: &Arc<Shared>) {
    let tls = match tls::acceptor(Arc::new(shared.certificates.clone()), &PROTOCOLS) {
        Ok(tls) => tls,
        Err(error) => {
            tracing::error!(%error, "Ingresses are not served on this node");
            return;
        }
    };
    let listener = listen(address).await;
    let permits = Arc::new(Semaphore::new(limits::INGRESS_CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a client of an Ingress could not connect");
                    clock::sleep(Duration::from_millis(100)).await; // too many open files: some will be closed
                    continue;
                }
            },
            Some(_) = connections.join_next() => continue,
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
        let (shared, tls) = (Arc::clone(shared), tls.clone());
        let gate = reached(&stream, &shared.gates.read());
        let conn = ClientConnection { client, gate, is_tls: false, server_name: None, permit: Arc::new(permit) };
        connections.spawn(async move {
            // A client that disconnects or does not speak HTTP needs no response.
            let _ = serve(stream, conn, shared, tls).await;
        });
    }
}

/// Retries until the address is free, because the previous agent may still hold it.
async fn listen(address: SocketAddr) -> TcpListener {
    let (begun, mut logged) = (clock::now(), false);
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) if !logged && begun.elapsed() > Duration::from_secs(5) => {
                tracing::error!(%error, %address, "Ingresses are not served on this node, will retry; ingress-port sets another port");
                logged = true;
            }
            Err(_) => (),
        }
        clock::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the Gateway port that the client reached, or `None` for the Ingresses.
fn reached(stream: &TcpStream, gates: &Gateways) -> Option<Arc<Port>> {
    // The original destination, before the service proxy's DNAT.
    let address = match stream.local_addr().ok()? {
        SocketAddr::V4(_) => SocketAddr::V4(SockaddrIn::from(getsockopt(stream, OriginalDst).ok()?).into()),
        SocketAddr::V6(_) => {
            let original = SockaddrIn6::from(getsockopt(stream, Ip6tOriginalDst).ok()?);
            SocketAddr::from((original.ip(), original.port()))
        }
    };
    gates.at(address).cloned()
}

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

async fn serve(stream: TcpStream, mut conn: ClientConnection, shared: Arc<Shared>, tls: TlsAcceptor) -> Ended {
    stream.set_nodelay(true)?;
    let mut first = [0];
    if clock::timeout(limits::HTTP_HELLO, stream.peek(&mut first)).await?? == 0 {
        return Ok(());
    }
    conn.is_tls = first == [HANDSHAKE];
    match conn.is_tls {
        true => {
            let tls = match &conn.gate {
                Some(port) => of_port(port, &shared.certificates)?,
                None => tls,
            };
            let stream = clock::timeout(limits::HTTP_HELLO, tls.accept(stream)).await??;
            conn.server_name = stream.get_ref().1.server_name().map(|name| name.to_ascii_lowercase().into());
            serve_http(stream, conn, shared).await
        }
        false => serve_http(stream, conn, shared).await,
    }
}

/// Returns the TLS acceptor of a Gateway port.
fn of_port(port: &Arc<Port>, certificates: &Certificates) -> Result<TlsAcceptor, String> {
    let make = || {
        let certificates = AtPort { certificates: certificates.clone(), port: Arc::downgrade(port) };
        tls::acceptor(Arc::new(certificates), &PROTOCOLS)
    };
    port.tls.0.get_or_init(make).clone()
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    conn: ClientConnection,
    shared: Arc<Shared>,
) -> Ended {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(limits::HTTP_HEAD).max_buf_size(limits::HTTP_HEADERS);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(limits::HTTP_HEAD)
        .max_concurrent_streams(limits::INGRESS_STREAMS)
        .max_header_list_size(limits::HTTP_HEADERS as u32);
    let service = service_fn(move |request| {
        let (shared, conn) = (Arc::clone(&shared), conn.clone());
        async move {
            let table = Arc::clone(&shared.table.read());
            Ok::<_, Infallible>(shared.forwarder.respond(&table, request, &conn).await)
        }
    });
    builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use k8s_openapi::api::core::v1::Service;
    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use parking_lot::RwLock;
    use pintle_base::task::Group;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::backends::Backends;
    use super::super::forward::Forwarder;
    use super::super::table::Table;
    use super::*;
    use crate::endpoints::Slices;

    /// A pod that responds with the request's head, or upgrades the protocol and echoes.
    async fn pod() -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("bound");
        let address = listener.local_addr().expect("address");
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut head = Vec::new();
                    while !head.ends_with(b"\r\n\r\n") {
                        head.push(stream.read_u8().await?);
                    }
                    if head.windows(9).any(|part| part.eq_ignore_ascii_case(b"websocket")) {
                        stream
                            .write_all(b"HTTP/1.1 101 S\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
                            .await?;
                        let (mut read, mut write) = stream.split();
                        return tokio::io::copy(&mut read, &mut write).await.map(drop);
                    }
                    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", head.len());
                    stream.write_all(&[response.as_bytes(), &head].concat()).await
                });
            }
        });
        address
    }

    /// Serves one Ingress for the host `a`, with an address where nobody listens beside the pod's. `/none` leads to a
    /// Service without pods.
    async fn served(group: &Group) -> SocketAddr {
        let (pod, closed) = (pod().await, pintle_base::ports::free().expect("a port"));
        let slice = |port: u16| {
            let slice = json!({ "addressType": "IPv4", "ports": [{ "name": "", "port": port }],
                "endpoints": [{ "addresses": ["127.0.0.1"] }],
                "metadata": { "namespace": "ns", "labels": { "kubernetes.io/service-name": "web" } } });
            Arc::new(serde_json::from_value::<EndpointSlice>(slice).expect("slice"))
        };
        let slices = [slice(pod.port()), slice(closed)];
        let path = |path: &str, service: &str| json!({ "path": path, "pathType": "Prefix", "backend": { "service": { "name": service, "port": { "number": 80 } } } });
        let rule = json!({ "host": "a", "http": { "paths": [path("/", "web"), path("/none", "none")] } });
        let ingress = json!({ "metadata": { "namespace": "ns" }, "spec": { "rules": [rule] } });
        let rule = json!({ "host": "a", "http": { "paths": [path("/admin", "web")] } });
        let annotations = json!({ "nginx.ingress.kubernetes.io/auth-type": "basic" });
        let admin =
            json!({ "metadata": { "namespace": "ns", "annotations": annotations }, "spec": { "rules": [rule] } });
        let ingresses = [ingress, admin].map(|ingress| Arc::new(serde_json::from_value(ingress).expect("ingress")));
        let find = |key: &pintle_client::Key| {
            let service =
                json!({ "metadata": { "namespace": "ns", "name": key.name }, "spec": { "ports": [{ "port": 80 }] } });
            Some(Arc::new(serde_json::from_value::<Service>(service).expect("service")))
        };
        let table = Table::build(&ingresses, &mut Backends::new(find, &Slices::of(&slices), ("w1", "")));
        let (certificates, forwarder) = (Certificates::new().expect("made"), Forwarder::new().expect("made"));
        let shared =
            Arc::new(Shared { table: RwLock::new(Arc::new(table)), gates: RwLock::default(), certificates, forwarder });
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, pintle_base::ports::free().expect("a port")));
        group.spawn_until_stopped("ingress", async move { run(address, &shared).await });
        let reached = async {
            while TcpStream::connect(address).await.is_err() {
                clock::sleep(Duration::from_millis(5)).await;
            }
        };
        clock::timeout(Duration::from_secs(20), reached).await.expect("it listens");
        address
    }

    /// Sends a request, and reads until the connection is closed.
    async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str, path: &str) -> String {
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nX-Forwarded-For: 9.9.9.9\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("answered");
        response.to_ascii_lowercase()
    }

    #[tokio::test]
    async fn requests_reach_a_pod_that_answers() {
        let group = Group::new("ingress-test");
        let address = served(&group).await;
        let plain = async || TcpStream::connect(address).await.expect("connected");
        for _ in 0..4 {
            let response = ask(plain().await, "A:80", "/x?y=%20").await;
            assert!(response.starts_with("http/1.1 200"), "one of two addresses is dead: {response}");
            for part in
                ["get /x?y=%20 http/1.1", "host: a:80", "x-forwarded-for: 127.0.0.1", "x-forwarded-proto: http\r"]
            {
                assert!(response.contains(part), "{part} in {response}");
            }
            assert!(!response.contains("9.9.9.9"), "{response}");
        }
        assert!(ask(plain().await, "b", "/").await.starts_with("http/1.1 404"));
        assert!(ask(plain().await, "a", "/none/x").await.starts_with("http/1.1 503"));
        assert!(ask(plain().await, "a", "/admin/x").await.starts_with("http/1.1 403"));

        let connector = tokio_rustls::TlsConnector::from(tls::unchecked().expect("TLS"));
        let name = rustls::pki_types::ServerName::try_from("a").expect("a name");
        let secured = connector.connect(name, plain().await).await.expect("a handshake");
        assert!(ask(secured, "a", "/").await.contains("x-forwarded-proto: https"));
        group.stop(Duration::from_secs(10)).await.expect("stopped");
    }

    #[tokio::test]
    async fn a_connection_becomes_a_websocket() {
        let group = Group::new("ingress-test");
        let mut stream = TcpStream::connect(served(&group).await).await.expect("connected");
        let request = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.write_all(request).await.expect("sent");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.expect("a head"));
        }
        let head = String::from_utf8_lossy(&head).to_ascii_lowercase();
        assert!(head.starts_with("http/1.1 101") && head.contains("upgrade: websocket"), "{head}");
        stream.write_all(b"ping").await.expect("sent");
        let mut echo = [0; 4];
        stream.read_exact(&mut echo).await.expect("echoed");
        assert_eq!(&echo, b"ping");
        group.stop(Duration::from_secs(10)).await.expect("stopped");
    }

    #[tokio::test]
    async fn cookies_of_an_http2_client_reach_the_pod_in_one_header() {
        use http_body_util::{BodyExt, Empty};
        use hyper_util::rt::{TokioExecutor, TokioIo};

        let group = Group::new("ingress-test");
        let stream = TcpStream::connect(served(&group).await).await.expect("connected");
        let exchange = async {
            let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
            let (mut sender, connection) = handshake.await.expect("a handshake");
            tokio::spawn(connection);
            let request = http::Request::get("http://a/").header("cookie", "csrf=abc").header("cookie", "session=1");
            let response = sender.send_request(request.body(Empty::<bytes::Bytes>::new()).expect("request")).await;
            response.expect("a response").into_body().collect().await.expect("a body").to_bytes()
        };
        let head = clock::timeout(Duration::from_secs(20), exchange).await.expect("in time");
        let head = String::from_utf8_lossy(&head).to_ascii_lowercase();
        let cookies: Vec<&str> = head.lines().filter(|line| line.starts_with("cookie:")).collect();
        assert_eq!(cookies, ["cookie: csrf=abc; session=1"]);
        group.stop(Duration::from_secs(10)).await.expect("stopped");
    }
}
