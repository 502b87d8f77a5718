//! A connection against real TLS servers of this process.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

use super::timeouts::Timeouts;
use super::*;

const DEADLINE: Duration = Duration::from_secs(60);

struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("params");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self {
            issuer: CertifiedIssuer::self_signed(
                params,
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"),
            )
            .expect("ca"),
        }
    }

    fn server_config(&self) -> Arc<rustls::ServerConfig> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("params");
        let certificate = params.signed_by(&key, &self.issuer).expect("certificate");
        let chain = vec![certificate.der().clone(), CertificateDer::from(self.issuer.der().to_vec())];
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let provider = Arc::new(pintle_wire::tls::crypto_provider());
        let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let mut config = builder.expect("versions").with_no_client_auth().with_single_cert(chain, key).expect("config");
        config.alpn_protocols = vec![tls::ALPN_H2.to_vec()];
        Arc::new(config)
    }

    fn client_config(&self) -> Arc<rustls::ClientConfig> {
        tls::client_config(self.issuer.pem().as_bytes(), None).expect("client config")
    }
}

/// A server that responds with its name, at `/watch` with a body that never ends, at `/flood` with endless data, and at
/// `/unready` with an error. Its connections die with it.
struct Server {
    address: SocketAddr,
    group: task::Group,
}

impl Server {
    async fn start(name: &'static str, authority: &Authority) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let (address, group) = (listener.local_addr().expect("address"), task::Group::new("server"));
        let (acceptor, connections) = (TlsAcceptor::from(authority.server_config()), group.clone());
        group.spawn_until_stopped("accept", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                connections.spawn_until_stopped("serve", async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let response = service_fn(move |request: Request<Incoming>| async move {
                        if request.uri().path() == "/watch" {
                            let frames = futures::stream::pending::<Result<Frame<Bytes>, Infallible>>();
                            return Ok(Response::new(BodyExt::boxed(StreamBody::new(frames))));
                        }
                        if request.uri().path() == "/flood" {
                            let frames =
                                futures::stream::repeat_with(|| Ok(Frame::data(Bytes::from(vec![0; 1 << 16]))));
                            return Ok(Response::new(BodyExt::boxed(StreamBody::new(frames))));
                        }
                        if request.uri().path() == "/unready" {
                            let mut response = Response::new(BodyExt::boxed(Full::new(Bytes::new())));
                            *response.status_mut() = http::StatusCode::INTERNAL_SERVER_ERROR;
                            return Ok(response);
                        }
                        let bearer = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
                        let text = format!("{name} {} {}", request.uri().path(), bearer.unwrap_or("-"));
                        Ok::<_, Infallible>(Response::new(BodyExt::boxed(Full::new(Bytes::from(text)))))
                    });
                    let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                    let _ = builder.serve_connection(TokioIo::new(stream), response).await;
                });
            }
        });
        Self { address, group }
    }

    async fn kill(self) {
        self.group.stop(DEADLINE).await.expect("server stops");
    }
}

async fn ask(connection: &Connection) -> Result<String, RequestError> {
    let request = Request::get("/where").body(Full::new(Bytes::new())).expect("request");
    let response = clock::timeout(DEADLINE, connection.clone().oneshot(request)).await.expect("in time")?;
    let body = response.into_body().collect().await.expect("body").to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Retries until there is a response. A request in flight when a server dies is reported as lost, never retried
/// automatically.
async fn ask_again(connection: &Connection) -> String {
    for _ in 0..100 {
        if let Ok(response) = ask(connection).await {
            return response;
        }
    }
    panic!("no answer");
}

#[tokio::test]
async fn unread_responses_do_not_stall_other_requests() {
    let authority = Authority::new();
    let server = Server::start("a", &authority).await;
    let group = task::Group::new("client");
    let options = Options::new(vec![server.address.into()], authority.client_config());
    let connection = Connection::start(options, &group).expect("starts");

    let mut unread = Vec::new();
    for _ in 0..32 {
        let request = Request::get("/flood").body(Full::new(Bytes::new())).expect("request");
        unread.push(connection.clone().oneshot(request).await.expect("a response"));
        let response = clock::timeout(DEADLINE, ask(&connection)).await.expect("in time");
        assert_eq!(response.expect("a response"), "a /where -");
    }
    group.stop(DEADLINE).await.expect("client stops");
}

#[tokio::test]
async fn requests_move_to_the_other_server_when_one_dies() {
    let authority = Authority::new();
    let (a, b) = (Server::start("a", &authority).await, Server::start("b", &authority).await);
    let group = task::Group::new("client");
    let mut options = Options::new(vec![a.address.into(), b.address.into()], authority.client_config());
    options.bearer = Some("secret".to_owned());
    let connection = Connection::start(options, &group).expect("starts");
    let first = ask(&connection).await.expect("an answer");
    let (dead, left) = if first.starts_with('a') { (a, "b") } else { (b, "a") };
    dead.kill().await;
    let killed = clock::now();
    assert_eq!(ask_again(&connection).await, format!("{left} /where Bearer secret"));
    pintle_base::assert_speed!(killed.elapsed() < Duration::from_secs(3));
    assert!(connection.current().borrow().is_some());
    group.stop(DEADLINE).await.expect("client stops");
}

#[tokio::test]
async fn a_dropped_connection_stops_dialing() {
    let (authority, group) = (Authority::new(), task::Group::new("client"));
    let server = Server::start("a", &authority).await;
    let options = Options::new(vec![server.address.into()], authority.client_config());
    let connection = Connection::start(options, &group).expect("starts");
    ask(&connection).await.expect("a response");
    let mut current = connection.current();
    drop(connection);
    let driver_ends = async { while current.changed().await.is_ok() {} };
    clock::timeout(DEADLINE, driver_ends).await.expect("the driver ends");
    group.stop(DEADLINE).await.expect("client stops");
    server.kill().await;
}

#[tokio::test]
async fn watches_of_an_abandoned_connection_end_while_other_streams_stay() {
    let (authority, group) = (Authority::new(), task::Group::new("client"));
    let (a, b) = (Server::start("a", &authority).await, Server::start("b", &authority).await);
    let options = Options::new(vec![a.address.into()], authority.client_config());
    let connection = Connection::start(options, &group).expect("starts");
    let request = Request::get("/watch").body(Full::new(Bytes::new())).expect("request");
    let stream = clock::timeout(DEADLINE, connection.clone().oneshot(request)).await.expect("in time");
    let stream = stream.expect("a response").into_body();
    let client = connection.kube_client();
    let request = Request::get("/watch").body(kube::client::Body::empty()).expect("request");
    let watch = clock::timeout(DEADLINE, client.send(request)).await.expect("in time");
    let body = watch.expect("a response").into_body();

    let abandoned = clock::now();
    connection.set_endpoints(vec![b.address.into()]).await;
    let end = clock::timeout(DEADLINE, body.collect()).await.expect("the watch ends");
    assert!(end.is_err(), "a cut body must not look complete");
    assert!(abandoned.elapsed() >= limits::DRAIN);
    assert!(clock::timeout(Duration::from_millis(500), stream.collect()).await.is_err(), "the stream is open");
    assert_eq!(ask_again(&connection).await, "b /where -");
    group.stop(DEADLINE).await.expect("client stops");
}

/// Passes everything on to `target` until it is frozen; then keeps the connections, and is silent.
async fn freezable(target: SocketAddr, group: &task::Group) -> (SocketAddr, tokio::sync::watch::Sender<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = listener.local_addr().expect("address");
    let (freeze, frozen) = tokio::sync::watch::channel(false);
    let connections = group.clone();
    group.spawn_until_stopped("proxy", async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut frozen = frozen.clone();
            connections.spawn_until_stopped("proxied", async move {
                let mut server = TcpStream::connect(target).await.expect("connect");
                let passing = async { tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop) };
                let freezing = async { frozen.wait_for(|frozen| *frozen).await.map(drop) };
                tokio::select! {
                    _ = freezing => (),
                    _ = passing => return,
                }
                std::future::pending::<()>().await; // the connections stay open
            });
        }
    });
    (address, freeze)
}

/// The first server falls silent with its connections open, as a machine that is cut off does.
#[tokio::test]
async fn requests_move_to_the_other_server_when_one_falls_silent() {
    let authority = Authority::new();
    let (a, b) = (Server::start("a", &authority).await, Server::start("b", &authority).await);
    let group = task::Group::new("client");
    let ((first, freeze_a), (second, freeze_b)) =
        (freezable(a.address, &group).await, freezable(b.address, &group).await);
    let options = Options::new(vec![first.into(), second.into()], authority.client_config());
    let connection = Connection::start(options, &group).expect("starts");
    let (freeze, left) =
        if ask(&connection).await.expect("an answer").starts_with('a') { (freeze_a, "b") } else { (freeze_b, "a") };
    let frozen = clock::now();
    freeze.send_replace(true);
    let lost = ask(&connection).await;
    assert!(lost.is_err(), "who waits for a silent server is told that it is lost: {lost:?}");
    assert_eq!(ask_again(&connection).await, format!("{left} /where -"));
    pintle_base::assert_speed!(frozen.elapsed() < Duration::from_secs(5), "{:?}", frozen.elapsed());
    group.stop(DEADLINE).await.expect("client stops");
}

#[tokio::test]
async fn one_of_many_clients_is_patient_and_lets_the_others_elect_a_leader() {
    let authority = Authority::new();
    let (a, b) = (Server::start("a", &authority).await, Server::start("b", &authority).await);
    let group = task::Group::new("client");
    let (first, freeze) = freezable(a.address, &group).await;
    let connection = Connection::start(Options::new(vec![first.into()], authority.client_config()), &group);
    let connection = connection.expect("starts");
    ask(&connection).await.expect("an answer");
    connection.set_endpoints(vec![first.into(), b.address.into()]).await;
    connection.set_beat(Duration::from_secs(2)).await;
    let (mut current, frozen) = (connection.current(), clock::now());
    freeze.send_replace(true);
    current.wait_for(Option::is_none).await.expect("it leaves");
    assert!(frozen.elapsed() > Duration::from_secs(3), "a beat, and as long for the answer: {:?}", frozen.elapsed());
    let left = clock::now();
    assert_eq!(ask_again(&connection).await, "b /where -");
    assert!(left.elapsed() > limits::KEEP_ALIVE_INTERVAL / 2, "a pause before the next server: {:?}", left.elapsed());
    group.stop(DEADLINE).await.expect("client stops");
}

#[tokio::test]
async fn a_server_that_restarts_is_met_although_a_slow_one_is_waited_for() {
    let authority = Authority::new();
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let server = Server::start("a", &authority).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let restarting = listener.local_addr().expect("address");
    let group = task::Group::new("restart");
    let target = server.address;
    group.spawn_until_stopped("restart", async move {
        drop(listener.accept().await.expect("a first try")); // it is not up yet
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(target).await.expect("connect");
            drop(tokio::io::copy_bidirectional(&mut client, &mut server).await); // it ends with the test
        }
    });
    let mut timeouts = Timeouts::FIRST;
    (0..3).for_each(|_| timeouts.silence());
    let endpoints = [silent.local_addr().expect("address").into(), restarting.into()];
    let began = clock::now();
    let dialed = dial::dial_any(&endpoints, &authority.client_config(), None, None, timeouts).await;
    assert_eq!(dialed.ok().map(|dialed| dialed.endpoint), Some(restarting.into()));
    pintle_base::assert_speed!(began.elapsed() < timeouts.dial() / 2, "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_joining_client_trusts_the_pinned_ca_and_no_other() {
    let authority = Authority::new();
    let server = Server::start("a", &authority).await;
    let right = tls::CaPin::parse(&tls::CaPin::text(authority.issuer.der())).expect("pin");
    let wrong = tls::CaPin::parse(&"ab".repeat(32)).expect("pin");
    for (pin, trusted) in [(right, true), (wrong, false)] {
        let endpoint = vec![Endpoint::from(server.address)];
        let result =
            dial::dial_any(&endpoint, &tls::pinned(&pin).expect("config"), None, None, Timeouts::LONGEST).await;
        assert_eq!(result.is_ok(), trusted);
        assert_eq!(pin.found().is_some(), trusted);
    }
}

#[tokio::test]
async fn a_server_of_another_cluster_is_refused_and_named() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let server = Server::start("a", &theirs).await;
    let failure = dial::dial_any(&[server.address.into()], &ours.client_config(), None, None, Timeouts::LONGEST).await;
    let text = failure.err().expect("refused").texts.join("; ");
    assert!(text.contains(&server.address.to_string()) && text.contains("certificate"), "{text}");
}

/// A listener that takes connections and lets nobody in, then one that is the server.
#[tokio::test]
async fn a_server_that_is_slow_is_waited_for_longer_the_next_time() {
    let authority = Authority::new();
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let endpoint = [silent.local_addr().expect("address").into()];
    let mut timeouts = Timeouts::FIRST;
    let began = clock::now();
    let failures =
        dial::dial_any(&endpoint, &authority.client_config(), None, None, timeouts).await.err().expect("nobody");
    assert!(failures.silence && began.elapsed() >= limits::DIAL_TIMEOUT, "{failures:?}");
    timeouts.silence();
    let began = clock::now();
    let again = dial::dial_any(&endpoint, &authority.client_config(), None, None, timeouts).await;
    assert!(again.is_err_and(|failures| failures.silence) && began.elapsed() >= limits::DIAL_TIMEOUT * 2);
    drop(silent);
    let refused =
        dial::dial_any(&endpoint, &authority.client_config(), None, None, timeouts).await.err().expect("nobody");
    assert!(!refused.silence, "who refuses is not slow: {refused:?}");
}

#[test]
fn options_that_cannot_work_are_refused() {
    let config = Authority::new().client_config();
    let group = task::Group::new("client");
    let none = Connection::start(Options::new(Vec::new(), Arc::clone(&config)), &group);
    assert!(matches!(none, Err(StartError::NoEndpoint)));
    let endpoint = "127.0.0.1:1".parse().expect("endpoint");
    let mut options = Options::new(vec![endpoint], config);
    options.bearer = Some("a\nb".to_owned());
    assert!(matches!(Connection::start(options, &group), Err(StartError::Bearer)));
}

/// The connection is what tonic's generated clients take.
#[allow(dead_code)]
fn is_a_grpc_service(connection: Connection) -> impl tonic::client::GrpcService<tonic::body::Body> {
    connection
}

/// Admits the server whose response begins with its name.
struct OnlyServer(&'static str);

impl Gate for OnlyServer {
    fn path(&self) -> &'static str {
        "/name"
    }

    fn check(&self, _: &Endpoint, response: &gate::GateResponse) -> Result<(), String> {
        if response.body.starts_with(self.0.as_bytes()) { Ok(()) } else { Err("it is another".to_owned()) }
    }

    fn enter<'a>(&'a self, _: &'a gate::GateResponse) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }
}

#[tokio::test]
async fn server_that_the_gate_refuses_is_skipped_with_the_reason() {
    let authority = Authority::new();
    let (a, b) = (Server::start("a", &authority).await, Server::start("b", &authority).await);
    let dial = async |endpoints: &[Endpoint]| {
        dial::dial_any(endpoints, &authority.client_config(), None, Some(&OnlyServer("b")), Timeouts::LONGEST).await
    };

    let dialed = dial(&[a.address.into(), b.address.into()]).await.expect("b is admitted");
    assert_eq!(dialed.endpoint, b.address.into());

    let failures = dial(&[a.address.into()]).await.err().expect("a is refused");
    assert_eq!(failures.texts, [format!("{} is not used: it is another", a.address)]);
}

/// Connects to `first`, and then learns of `others`.
async fn connect_to(
    first: &Server,
    others: &[SocketAddr],
    gate: Option<Arc<dyn Gate>>,
    authority: &Authority,
    group: &task::Group,
) -> Connection {
    let options = Options::new(vec![first.address.into()], authority.client_config());
    let connection = Connection::start_with_gate(options, gate, group).expect("starts");
    ask_again(&connection).await;

    let all = std::iter::once(&first.address).chain(others).map(|address| Endpoint::from(*address));
    connection.set_endpoints(all.collect()).await;
    connection
}

#[tokio::test]
async fn move_loses_no_request() {
    let (authority, group) = (Authority::new(), task::Group::new("client"));
    let (a, b) = (Server::start("a", &authority).await, Server::start("b", &authority).await);
    let connection = connect_to(&a, &[b.address], None, &authority, &group).await;
    // With this beat, a lost connection is followed by a pause that most requests would not outlast.
    connection.set_beat(limits::KEEP_ALIVE_INTERVAL * limits::TIMEOUT_FACTOR_MAX).await;

    for (target, response) in [(&b, "b /where -"), (&a, "a /where -")].repeat(5) {
        let requests = async { while ask(&connection).await.expect("a response") != response {} };
        let both = async { tokio::join!(connection.move_to(target.address.into(), "/ready"), requests) };
        let (moved, ()) = clock::timeout(DEADLINE, both).await.expect("in time");
        assert_eq!(moved, Ok(()));
    }
    group.stop(DEADLINE).await.expect("client stops");
}

#[tokio::test]
async fn failed_move_keeps_the_live_connection() {
    let (authority, group) = (Authority::new(), task::Group::new("client"));
    let live = Server::start("a", &authority).await;
    let admitted = Server::start("a2", &authority).await;
    let unknown = Server::start("a3", &authority).await;
    let foreign = Server::start("b", &authority).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let silent = listener.local_addr().expect("address");

    let others = [admitted.address, foreign.address, silent];
    let connection = connect_to(&live, &others, Some(Arc::new(OnlyServer("a"))), &authority, &group).await;
    let mut current = connection.current();
    current.mark_unchanged();

    let cases = [
        (admitted.address, "/unready", "it is not ready"),
        (unknown.address, "/ready", "not among the known servers"),
        (live.address, "/ready", "in use already"),
        (foreign.address, "/ready", "it is another"),
        (silent, "/ready", "did not respond"),
    ];
    for (target, path, expected) in cases {
        let reason = connection.move_to(target.into(), path).await.expect_err("it stays");
        assert!(reason.contains(expected), "{reason}");
        assert_eq!(ask(&connection).await.expect("a response"), "a /where -");
    }
    assert!(!current.has_changed().expect("the driver runs"));
    group.stop(DEADLINE).await.expect("client stops");
}
