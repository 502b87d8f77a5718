//! Tests of the aggregation layer against well-behaved and faulty API servers on 127.0.0.1.
//!
//! One pintle server, acting as leader, serves all tests here. Its Services resolve by name to the mock servers of this
//! file.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::to_bytes;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt, stream};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pintle_base::clock;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_tungstenite::tungstenite::{Message, client::IntoClientRequest, handshake::derive_accept_key};
use tower::ServiceExt;

use super::crds::define;
use super::edge::{run, serve_with};
use super::{Answer, admin, check, eventually, harness, request, send_to, server_with};
use crate::endpoints::edge::Deadlines;
use crate::hooks::{self, Hooks};
use crate::types::{Body, UserInfo};
use crate::webhook::{self, Connection};
use crate::{ApiServer, aggregation, controllers};

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const V2: &str = "accept=application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The request handler of a mock server.
type Answering = fn(http::Request<Incoming>) -> BoxFuture<'static, http::Response<Body>>;

/// Leads to the servers of this file, by the names of Services.
struct Names(Mutex<HashMap<String, SocketAddr>>);

impl webhook::Services for Names {
    fn connect<'a>(
        &'a self,
        _: &'a crate::types::UserInfo,
        _: &'a str,
        name: &'a str,
        _: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Connection>, String>> {
        Box::pin(async move {
            let address = self.0.lock().get(name).copied();
            let address = address.ok_or_else(|| format!("no endpoints available for service {name:?}"))?;
            let stream = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }
}

struct World {
    server: ApiServer,
    hooks: Hooks,
    names: Arc<Names>,
    pki: Pki,
}

/// The CA that signs the mock servers and pintle. The mocks accept no other clients.
struct Pki {
    issuer: Issuer<'static, KeyPair>,
    root: CertificateDer<'static>,
    bundle: String,
}

impl Pki {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "aggregation");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let root = params.self_signed(&key).expect("certificate");
        let bundle = STANDARD.encode(root.pem());
        Self { root: root.der().clone(), bundle, issuer: Issuer::new(params, key) }
    }

    fn leaf(&self, name: &str) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let params = CertificateParams::new([name.to_owned()]).expect("names");
        let leaf = params.signed_by(&key, &self.issuer).expect("certificate");
        (vec![leaf.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
    }

    fn roots(&self) -> Arc<rustls::RootCertStore> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.root.clone()).expect("root");
        Arc::new(roots)
    }

    fn client(&self) -> rustls::ClientConfig {
        let (chain, key) = self.leaf("s1");
        let provider = Arc::new(pintle_wire::tls::crypto_provider());
        rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(self.roots())
            .with_client_auth_cert(chain, key)
            .expect("client side")
    }

    fn server(&self, name: &str) -> rustls::ServerConfig {
        let provider = Arc::new(pintle_wire::tls::crypto_provider());
        let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(self.roots(), Arc::clone(&provider));
        let (chain, key) = self.leaf(name);
        rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_client_cert_verifier(clients.build().expect("verifier"))
            .with_single_cert(chain, key)
            .expect("server side")
    }
}

fn world() -> &'static World {
    static WORLD: OnceLock<World> = OnceLock::new();
    WORLD.get_or_init(|| {
        let (names, pki) = (Arc::new(Names(Mutex::default())), Pki::new());
        let own = Some(Arc::new(pki.client()).into());
        let hooks = Hooks { webhooks: webhook::Client::new(Arc::clone(&names) as _, own), ..hooks::closed() };
        let server = server_with(hooks.clone());
        let harness = harness();
        let _entered = harness.runtime.enter();
        let (ctx, term) = (Arc::clone(server.ctx()), harness.store.leadership().borrow().term);
        let shared = Arc::clone(&ctx);
        harness.group.spawn_until_stopped("learn", async move {
            aggregation::documents::refresh(&shared.aggregation, &shared.cache, &shared.hooks().webhooks).await;
        });
        harness.group.spawn_until_stopped("lead", async move { controllers::run_apiservices(&ctx, term).await });
        World { server, hooks, names, pki }
    })
}

/// Starts a server behind the Service `name`, with the objects that the availability check needs.
fn start(name: &'static str, respond: Answering) {
    let (world, harness) = (world(), harness());
    let tls = TlsAcceptor::from(Arc::new(world.pki.server(&format!("{name}.aggregated.svc"))));
    let listener = harness.runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("port");
    world.names.0.lock().insert(name.to_owned(), listener.local_addr().expect("address"));
    let _entered = harness.runtime.enter();
    harness.group.spawn_until_stopped("extension", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                let Ok(stream) = tls.accept(stream).await else { return };
                let service = service_fn(move |request| async move { Ok::<_, hyper::Error>(respond(request).await) });
                let server = hyper::server::conn::http1::Builder::new();
                let _ = server.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
            });
        }
    });
    let service =
        json!({"metadata": {"name": name}, "spec": {"clusterIP": "None", "ports": [{"name": "https", "port": 443}]}});
    check("POST /api/v1/namespaces/aggregated/services", &service.to_string(), &[], "201");
    endpoints(name, "201");
}

fn endpoints(name: &str, want: &str) {
    let slice = json!({"metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}}, "addressType": "IPv4",
        "ports": [{"name": "https", "port": 8443}], "endpoints": [{"addresses": ["10.1.0.5"]}]});
    check("POST /apis/discovery.k8s.io/v1/namespaces/aggregated/endpointslices", &slice.to_string(), &[], want);
}

/// Registers `v1.GROUP` for the Service `name`.
fn register(group: &str, name: &str) {
    let service = json!({"metadata": {"name": format!("v1.{group}")}, "spec": {
        "group": group, "version": "v1", "groupPriorityMinimum": 2000, "versionPriority": 200,
        "caBundle": world().pki.bundle, "service": {"namespace": "aggregated", "name": name},
    }});
    check(&format!("POST {SERVICES}"), &service.to_string(), &["/spec/service/port"], "201 443");
}

/// Waits until the leader reports this availability for `v1.GROUP`.
fn said(group: &str, want: &str) {
    let path = format!("GET {SERVICES}/v1.{group}");
    eventually(want, || {
        let response = ask(&path, "");
        let one = |key: &str| response.at(&format!("/status/conditions/0/{key}"));
        format!("{} {}: {}", one("status"), one("reason"), one("message")).contains(want)
    });
}

fn ask(line: &str, body: &str) -> Answer {
    ask_as(admin(), line, body)
}

fn ask_as(user: UserInfo, line: &str, body: &str) -> Answer {
    harness().runtime.block_on(send_to(&world().server, user, request(line, body.to_owned())))
}

/// Resources and freshness of `v1.GROUP` in aggregated discovery.
fn listed(group: &str) -> String {
    let list = ask(&format!("GET /apis {V2}"), "").json();
    let groups = list["items"].as_array().cloned().unwrap_or_default();
    let Some(found) = groups.iter().find(|one| one["metadata"]["name"] == group) else { return "-".into() };
    let version = &found["versions"][0];
    format!("{} {}", version["resources"][0]["resource"], version["freshness"])
}

fn json_answer(value: &Value) -> http::Response<Body> {
    let response = http::Response::builder().header("content-type", "application/json");
    response.body(Body::from(value.to_string())).expect("answer")
}

/// Serves `things` in any group, with legacy discovery.
fn good(request: http::Request<Incoming>) -> BoxFuture<'static, http::Response<Body>> {
    Box::pin(async move {
        let path = request.uri().path().to_owned();
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        match parts[..] {
            ["apis", group, version] => {
                json_answer(&json!({"kind": "APIResourceList", "groupVersion": format!("{group}/{version}"),
                "resources": [{"name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing", "verbs": ["list"]}]}))
            }
            ["openapi", "v2"] => {
                json_answer(&json!({"swagger": "2.0", "definitions": {"Thing": {"type": "object"}}, "paths": {
                "/apis/good.example.com/v1/things": {"get": {"schema": {"$ref": "#/definitions/Thing"}}}, "/api/v1/pods": {"get": {}}}}))
            }
            ["openapi", "v3"] => json_answer(&json!({"paths": {
                "apis/good.example.com/v1": {"serverRelativeURL": "/openapi/v3/apis/good.example.com/v1?hash=1"},
                "api/v1": {"serverRelativeURL": "/elsewhere"}}})),
            [.., "echo"] => {
                let headers: Vec<String> = request
                    .headers()
                    .iter()
                    .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap_or("?")))
                    .collect();
                let uri = request.uri().to_string();
                let body = to_bytes(Body::new(request.into_body()), 1024).await.expect("body");
                json_answer(&json!({"uri": uri, "headers": headers, "body": String::from_utf8_lossy(&body)}))
            }
            [.., "moved"] => {
                let response =
                    http::Response::builder().status(307).header("location", "https://elsewhere.example.com/");
                response.body(Body::empty()).expect("answer")
            }
            // Two events, and then silence.
            [.., "watched"] => {
                let events =
                    stream::iter(["{\"type\":\"ADDED\"}\n", "{\"type\":\"DELETED\"}\n"]).map(Ok::<_, std::io::Error>);
                http::Response::new(Body::from_stream(events.chain(stream::pending())))
            }
            [.., "exec"] => {
                let key = derive_accept_key(request.headers()["sec-websocket-key"].as_bytes());
                tokio::spawn(async move {
                    let upgraded = TokioIo::new(hyper::upgrade::on(request).await.expect("upgrade"));
                    let role = tokio_tungstenite::tungstenite::protocol::Role::Server;
                    let mut socket = tokio_tungstenite::WebSocketStream::from_raw_socket(upgraded, role, None).await;
                    let heard = socket.next().await.expect("a message").expect("a frame");
                    socket.send(heard).await.expect("the client is there");
                });
                let response = http::Response::builder()
                    .status(101)
                    .header("connection", "Upgrade")
                    .header("upgrade", "websocket");
                response.header("sec-websocket-accept", key).body(Body::empty()).expect("answer")
            }
            _ => {
                let response = http::Response::builder().status(404);
                response.body(Body::from("404 page not found")).expect("answer")
            }
        }
    })
}

/// Registers the well-behaved server and waits until it is available.
fn registered() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        start("good", good);
        register("good.example.com", "good");
        said("good.example.com", "True Passed: all checks passed");
    });
}

#[test]
fn request_is_proxied_with_user_identity() {
    registered();
    let user = UserInfo {
        name: "ann/x".into(),
        uid: "u1".into(),
        groups: vec!["system:masters".into(), "b c".into()],
        extra: [("example.com/scope".to_owned(), vec!["100%".to_owned()])].into(),
    };
    let line = "POST /apis/good.example.com/v1/namespaces/a/echo?q=a%2Fb authorization=secret x-remote-group=root \
        connection=x-private x-private=1 x-own=kept content-length=4";
    let got = ask_as(user, line, "body");
    assert_eq!((got.code, got.at("/uri").as_str()), (200, "/apis/good.example.com/v1/namespaces/a/echo?q=a%2Fb"));
    assert_eq!(got.at("/body"), "body");
    let headers = got.json()["headers"].clone();
    let mut headers: Vec<&str> = headers.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    headers.sort_unstable();
    let want = [
        "content-length: 4",
        "host: good.aggregated.svc:443",
        "x-forwarded-uri: /apis/good.example.com/v1/namespaces/a/echo",
        "x-own: kept",
        "x-remote-extra-example.com%2fscope: 100%",
        "x-remote-group: b c",
        "x-remote-group: system:masters",
        "x-remote-uid: u1",
        "x-remote-user: ann/x",
    ];
    assert_eq!(headers, want);
    let stranger = UserInfo { name: "joe".into(), ..UserInfo::default() };
    let refused = ask_as(stranger, "GET /apis/good.example.com/v1/namespaces/a/things", "");
    assert_eq!((refused.code, refused.at("/reason").as_str()), (403, "Forbidden"), "nobody passes unauthorised");
    let moved = ask("GET /apis/good.example.com/v1/moved", "");
    let why = &b"the backend attempted to redirect this request, which is not permitted\n"[..];
    assert_eq!((moved.code, &moved.body[..], moved.headers.get("location")), (502, why, None));
}

#[test]
fn watches_and_upgrades_are_streamed() {
    registered();
    run(async {
        let watch = request("GET /apis/good.example.com/v1/watched?watch=1", "");
        let response = world().server.local(admin()).oneshot(watch).await.expect("answer");
        let mut events = response.into_body().into_data_stream();
        let mut heard = Vec::new();
        while !heard.ends_with(b"\"DELETED\"}\n") {
            let event: Bytes = events.next().await.expect("an event").expect("a chunk");
            heard.extend(event);
        }
    });
    let edge =
        serve_with(Hooks { authn: Arc::new(super::edge::Everybody), ..world().hooks.clone() }, Deadlines::default());
    run(async {
        let url = "wss://api/apis/good.example.com/v1/namespaces/a/things/b/exec";
        let stream = edge.connect(b"http/1.1").await;
        let upgrade = url.into_client_request().expect("request");
        let (mut socket, _) = tokio_tungstenite::client_async(upgrade, stream).await.expect("upgrade");
        socket.send(Message::text("hello")).await.expect("open");
        assert_eq!(socket.next().await.expect("a message").expect("a frame"), Message::text("hello"));
    });
}

#[test]
fn aggregated_apis_appear_in_discovery_and_openapi() {
    registered();
    eventually("the resources are learned", || listed("good.example.com") == r#""things" "Current""#);
    let group = ask("GET /apis/good.example.com", "");
    assert_eq!(group.at("/preferredVersion/groupVersion"), "good.example.com/v1");
    assert_eq!(ask("GET /apis/good.example.com/v1", "").at("/resources/0/name"), "things");
    let has = |path: &str, pointer: &str| ask(&format!("GET {path}"), "").json().pointer(pointer).cloned();
    let of_v3 = "/paths/apis~1good.example.com~1v1/serverRelativeURL";
    eventually("OpenAPI is learned", || has("/openapi/v3", of_v3).is_some());
    let of_v2 = "/paths/~1apis~1good.example.com~1v1~1things/get/schema/$ref";
    eventually("OpenAPI is merged", || has("/openapi/v2", of_v2) == Some(json!("#/definitions/Thing")));
    assert!(has("/openapi/v2", "/definitions/io.k8s.api.core.v1.Pod").is_some());
}

#[test]
fn unresponsive_or_invalid_backends_delay_no_request() {
    start("long", |request| {
        Box::pin(async move {
            let is_check = request.uri().path().matches('/').count() == 3;
            http::Response::new(Body::from(if is_check { Vec::new() } else { vec![b' '; 10 * 1024 * 1024] }))
        })
    });
    start("wrong", |_| Box::pin(async { json_answer(&json!({"kind": ["APIGroupDiscoveryList"], "items": 7})) }));
    // Takes connections, and says nothing.
    let silent = harness().runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("port");
    start("silent", |_| Box::pin(std::future::pending()));
    world().names.0.lock().insert("silent".into(), silent.local_addr().expect("address"));
    for name in ["long", "wrong", "silent"] {
        register(&format!("{name}.example.com"), name);
    }
    let began = clock::now();
    for name in ["long", "wrong", "silent"] {
        eventually("the APIService is cached", || listed(&format!("{name}.example.com")) != "-");
        assert_eq!(listed(&format!("{name}.example.com")), r#"null "Stale""#, "{name}");
    }
    assert_eq!(ask("GET /openapi/v2", "").code, 200);
    assert_eq!(ask("GET /apis/apps/v1", "").code, 200);
    let refused = ask("GET /apis/silent.example.com/v1/things", "");
    assert_eq!((refused.code, &refused.body[..]), (503, &b"service unavailable\n"[..]));
    pintle_base::assert_speed!(began.elapsed() < Duration::from_secs(4), "nobody waits for them");
    said("long.example.com", "True Passed");
    assert_eq!(listed("long.example.com"), r#"null "Stale""#);
    assert_eq!(ask("GET /apis/long.example.com/v1/namespaces/a/things", "").body.len(), 10 * 1024 * 1024);
}

#[test]
fn apiservice_availability_follows_endpoints() {
    register("late.example.com", "late");
    said("late.example.com", r#"False ServiceNotFound: service/late in "aggregated" is not present"#);
    start("late", good);
    said("late.example.com", "True Passed");
    let slice = "/apis/discovery.k8s.io/v1/namespaces/aggregated/endpointslices/late";
    check(&format!("DELETE {slice}"), "", &[], "200");
    said("late.example.com", "False EndpointsNotFound: cannot find endpointslices");
    endpoints("late", "201");
    said("late.example.com", "True Passed");
    check(&format!("DELETE {SERVICES}/v1.late.example.com"), "", &[], "200");
    eventually("the group is gone", || listed("late.example.com") == "-");
}

#[test]
fn crd_apiservices_are_created_and_deleted_with_crd() {
    let _ = world();
    define("local.example.com", "gadgets", "Gadget");
    said("local.example.com", "True Local: Local APIServices are always available");
    let label = "/metadata/labels/kube-aggregator.kubernetes.io~1automanaged";
    for (name, want) in
        [("v1.local.example.com", "true"), ("v1beta1.local.example.com", "true"), ("v1.apps", "onstart")]
    {
        eventually(name, || ask(&format!("GET {SERVICES}/{name}"), "").at(label) == want);
    }
    let definition = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/gadgets.local.example.com";
    check(&format!("DELETE {definition}"), "", &[], "200");
    eventually("they are gone", || ask(&format!("GET {SERVICES}/v1.local.example.com"), "").code == 404);
}

#[test]
fn backend_with_unknown_ca_is_available_only_with_skip_tls_verify() {
    start("unknown", good);
    for (group, skips, want) in
        [("verified.example.com", false, "False FailedDiscoveryCheck"), ("unverified.example.com", true, "True Passed")]
    {
        let service = json!({"metadata": {"name": format!("v1.{group}")}, "spec": {
            "group": group, "version": "v1", "groupPriorityMinimum": 2000, "versionPriority": 200,
            "insecureSkipTLSVerify": skips, "service": {"namespace": "aggregated", "name": "unknown"},
        }});
        check(&format!("POST {SERVICES}"), &service.to_string(), &[], "201");
        said(group, want);
        check(&format!("DELETE {SERVICES}/v1.{group}"), "", &[], "200");
    }
}
