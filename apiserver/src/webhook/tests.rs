//! Webhooks on 127.0.0.1 that tests start, and the client against them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::*;

/// Code, body.
pub(crate) type Answer = (u16, Vec<u8>);

/// A server with a handler of `path, document`. Ends when it is dropped.
pub(crate) struct Webhook {
    pub address: SocketAddr,
    /// PEM, in base64.
    pub bundle: String,
    pub connections: Arc<AtomicUsize>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Webhook {
    /// Serves with a certificate that an authority of its own signed for 127.0.0.1 and `web.a.svc`.
    pub async fn start<F>(respond: impl Fn(String, Value) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "webhooks");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let bundle = authority.self_signed(&key).expect("certificate").pem();
        let issuer = Issuer::new(authority, key);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let leaf = params().signed_by(&key, &issuer).expect("certificate");
        Self::serve(leaf, &key, &bundle, respond).await
    }

    async fn serve<F>(
        leaf: rcgen::Certificate,
        key: &KeyPair,
        bundle: &str,
        respond: impl Fn(String, Value) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let key = PrivateKeyDer::try_from(key.serialize_der()).expect("key");
        let provider = Arc::new(pintle_wire::tls::crypto_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(vec![leaf.der().clone()], key)
            .expect("server side");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("port");
        let address = listener.local_addr().expect("address");
        let connections = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn(accept(listener, Arc::new(config), Arc::clone(&connections), Arc::new(respond)));
        Self { address, bundle: STANDARD.encode(bundle), connections, task }
    }

    pub fn at(&self, path: &str) -> Value {
        json!({"url": format!("https://{}{path}", self.address), "caBundle": self.bundle})
    }
}

fn params() -> CertificateParams {
    CertificateParams::new(["127.0.0.1".to_owned(), "web.a.svc".to_owned()]).expect("names")
}

async fn accept<F>(
    listener: TcpListener,
    config: Arc<rustls::ServerConfig>,
    connections: Arc<AtomicUsize>,
    respond: Arc<impl Fn(String, Value) -> F + Send + Sync + 'static>,
) where
    F: Future<Output = Answer> + Send + 'static,
{
    let mut serving = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        connections.fetch_add(1, Ordering::Relaxed);
        let (acceptor, respond) = (TlsAcceptor::from(Arc::clone(&config)), Arc::clone(&respond));
        serving.spawn(async move {
            let Ok(stream) = acceptor.accept(stream).await else { return };
            let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
                let respond = Arc::clone(&respond);
                async move {
                    let path = request.uri().to_string();
                    let body = request.into_body().collect().await?.to_bytes();
                    let (code, body) = respond(path, serde_json::from_slice(&body).unwrap_or(Value::Null)).await;
                    let response = http::Response::builder().status(code).header("location", "/elsewhere");
                    Ok::<_, hyper::Error>(response.body(Full::new(Bytes::from(body))).expect("response"))
                }
            });
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

/// Services whose endpoint is one address.
pub(crate) struct Endpoint(pub Option<SocketAddr>);

impl Services for Endpoint {
    fn connect<'a>(
        &'a self,
        _: &'a crate::types::UserInfo,
        _: &'a str,
        name: &'a str,
        _: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Connection>, String>> {
        Box::pin(async move {
            let address = self.0.ok_or_else(|| format!("no endpoints available for service {name:?}"))?;
            let stream = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }
}

/// As good as never, for a call.
const LONG: Duration = Duration::from_secs(60);

async fn call(client: &Client, config: &Value, timeout: Duration) -> String {
    match client.call(config, &json!({"q": 1}), timeout).await {
        Ok(response) => response.to_string(),
        Err(error) => error.to_string(),
    }
}

async fn by_path(path: String, document: Value) -> Answer {
    match path.split('?').next().unwrap_or_default() {
        "/long" => (200, vec![b' '; 10 * 1024 * 1024]),
        "/moved" => (307, Vec::new()),
        "/never" => std::future::pending().await,
        _ => (200, json!({"path": path, "got": document}).to_string().into_bytes()),
    }
}

#[tokio::test]
async fn requests_reuse_one_connection() {
    let webhook = Webhook::start(by_path).await;
    let client = Client::new(Arc::new(Endpoint(Some(webhook.address))), None);
    let want = r#"{"path":"/x?timeout=60s","got":{"q":1}}"#;
    for _ in 0..3 {
        assert_eq!(call(&client, &webhook.at("/x"), LONG).await, want);
    }
    assert_eq!(webhook.connections.load(Ordering::Relaxed), 1);
    let service = json!({"service": {"namespace": "a", "name": "web", "path": "/x"}, "caBundle": webhook.bundle});
    assert_eq!(call(&client, &service, LONG).await, want);
}

#[tokio::test]
async fn responses_are_bounded_and_redirects_are_not_followed() {
    let webhook = Webhook::start(by_path).await;
    let client = Client::new(Arc::new(Endpoint(None)), None);
    for (path, timeout, want) in [
        ("/long", LONG, "60s\": the response is longer than 6291456 bytes"),
        ("/moved", LONG, "the server responded with the status code 307 but did not return more information"),
        ("/never", Duration::from_millis(50), "/never?timeout=1s\": context deadline exceeded"),
    ] {
        let got = call(&client, &webhook.at(path), timeout).await;
        assert!(got.ends_with(want), "{path}: {got}");
    }
    let service = json!({"service": {"namespace": "a", "name": "web"}});
    let got = call(&client, &service, LONG).await;
    assert_eq!(got, r#"Post "https://web.a.svc:443/?timeout=60s": no endpoints available for service "web""#);
}

#[tokio::test]
async fn server_certificate_must_match_ca_bundle() {
    let (webhook, other) = (Webhook::start(by_path).await, Webhook::start(by_path).await);
    let client = Client::new(Arc::new(Endpoint(Some(webhook.address))), None);
    let strange = json!({"url": webhook.at("/x")["url"], "caBundle": other.bundle});
    let without = json!({"url": webhook.at("/x")["url"]});
    for config in [strange, without] {
        let got = call(&client, &config, LONG).await;
        assert!(got.ends_with("x509: certificate signed by unknown authority"), "{got}");
    }
    let misnamed = json!({"service": {"namespace": "b", "name": "web"}, "caBundle": webhook.bundle});
    let got = call(&client, &misnamed, LONG).await;
    assert!(got.ends_with("but wanted to match web.b.svc"), "{got}");
}

#[tokio::test]
async fn self_signed_certificate_in_ca_bundle_is_trusted() {
    let mut params = params();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
    let leaf = params.self_signed(&key).expect("certificate");
    let bundle = leaf.pem();
    let webhook = Webhook::serve(leaf, &key, &bundle, by_path).await;
    let client = Client::new(Arc::new(Endpoint(Some(webhook.address))), None);
    assert!(call(&client, &webhook.at("/x"), LONG).await.starts_with("{\"path\""));
    let misnamed = json!({"service": {"namespace": "b", "name": "web"}, "caBundle": webhook.bundle});
    assert!(call(&client, &misnamed, LONG).await.ends_with("but wanted to match web.b.svc"));
}

#[tokio::test]
async fn hanging_server_blocks_only_its_own_calls() {
    let webhook = Webhook::start(by_path).await;
    let client = Client::new(Arc::new(Endpoint(None)), None);
    let hanging: Vec<_> = (0..limits::CALLS)
        .map(|_| {
            let (client, config) = (client.clone(), webhook.at("/never"));
            tokio::spawn(async move { call(&client, &config, LONG).await })
        })
        .collect();
    while webhook.connections.load(Ordering::Relaxed) < limits::CALLS {
        tokio::task::yield_now().await;
    }
    let other = Webhook::start(by_path).await;
    assert!(call(&client, &other.at("/x"), LONG).await.starts_with("{\"path\""));
    tokio::time::pause();
    let got = call(&client, &webhook.at("/never"), LONG).await;
    assert!(got.ends_with("the server has not responded to the 100 calls in flight"), "{got}");
    hanging.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn fetch_follows_redirects_but_not_loops() {
    for (code_at_target, want) in [(200, r#"{"keys":[]}"#), (302, "stopped after 10 redirects")] {
        let server = Webhook::start(move |path, _| async move {
            (if path == "/elsewhere" { code_at_target } else { 302 }, br#"{"keys":[]}"#.to_vec())
        })
        .await;
        let (url, bundle) = (format!("https://{}/keys", server.address), STANDARD.decode(&server.bundle).expect("PEM"));
        let fetched = Client::external().get(&url, &bundle, LONG).await;
        let fetched = fetched.map_or_else(|error| error.to_string(), |document| document.to_string());
        assert!(fetched.ends_with(want), "{fetched}");
    }
    for (location, want) in [
        ("http://b/x", "http://b/x"),
        ("//b/x", "https://b/x"),
        ("/x", "https://a/x"),
        ("../x", "https://a/x"),
        ("x?u=b:1", "https://a/d/x?u=b:1"),
    ] {
        assert_eq!(client::redirected("https://a/d/e?f=/g", location).expect(location), want);
    }
}
