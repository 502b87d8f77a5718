//! A mock KMS plugin on its own socket, and tests of the server against it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use pintle_proto::codec::SmallMessages;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};

use super::*;

/// Wraps keys by reversing them. Its key is just a name, and it unwraps only under names that it knows.
#[derive(Default)]
pub(in crate::storage::encryption) struct Fake {
    pub key: Mutex<String>,
    pub down: AtomicBool,
    pub unwrapped: AtomicUsize,
}

impl Fake {
    fn status(&self) -> Result<StatusResponse, Status> {
        match self.down.load(Ordering::Relaxed) {
            true => Err(Status::unavailable("down")),
            false => Ok(StatusResponse { version: "v2".into(), healthz: "ok".into(), key_id: self.key.lock().clone() }),
        }
    }

    fn encrypt(&self, request: &EncryptRequest) -> EncryptResponse {
        let ciphertext = request.plaintext.iter().rev().copied().collect();
        let annotations = BTreeMap::from([("fake.example.com".to_owned(), b"x".to_vec())]);
        EncryptResponse { ciphertext, key_id: self.key.lock().clone(), annotations }
    }

    fn decrypt(&self, request: &DecryptRequest) -> Result<DecryptResponse, Status> {
        self.status()?;
        self.unwrapped.fetch_add(1, Ordering::Relaxed);
        match request.key_id.starts_with("key") && request.annotations.contains_key("fake.example.com") {
            true => Ok(DecryptResponse { plaintext: request.ciphertext.iter().rev().copied().collect() }),
            false => Err(Status::invalid_argument("another plugin's")),
        }
    }
}

#[derive(Clone)]
struct Served(Arc<Fake>);

impl NamedService for Served {
    const NAME: &'static str = "v2.KeyManagementService";
}

impl tower::Service<http::Request<Body>> for Served {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let fake = Arc::clone(&self.0);
        Box::pin(async move {
            Ok(match request.uri().path() {
                wire::STATUS => answer(request, move |_: StatusRequest| fake.status()).await,
                wire::ENCRYPT => answer(request, move |plain| Ok(fake.encrypt(&plain))).await,
                _ => answer(request, move |plain| fake.decrypt(&plain)).await,
            })
        })
    }
}

async fn answer<Q, A>(
    request: http::Request<Body>,
    work: impl Fn(Q) -> Result<A, Status> + Send + 'static,
) -> http::Response<Body>
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    let service =
        tower::service_fn(move |request: Request<Q>| std::future::ready(work(request.into_inner()).map(Response::new)));
    Grpc::new(SmallMessages::<A, Q>::default()).unary(service, request).await
}

/// A running plugin. Ends when it is dropped.
pub(in crate::storage::encryption) struct Running {
    pub fake: Arc<Fake>,
    pub endpoint: String,
    task: tokio::task::JoinHandle<()>,
    _directory: tempfile::TempDir,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(in crate::storage::encryption) fn start(key: &str) -> Running {
    let directory = tempfile::tempdir().expect("directory");
    let socket: PathBuf = directory.path().join("kms.sock");
    let listener = UnixListener::bind(&socket).expect("socket");
    let fake = Arc::new(Fake { key: Mutex::new(key.to_owned()), ..Fake::default() });
    let server = tonic::transport::Server::builder().add_service(Served(Arc::clone(&fake)));
    let serving = server.serve_with_incoming(UnixListenerStream::new(listener));
    let task = tokio::spawn(async move { serving.await.expect("serves") });
    Running { fake, endpoint: format!("unix://{}", socket.display()), task, _directory: directory }
}

fn plugin(running: &Running) -> Plugin {
    let config = serde_json::json!({"apiVersion": "v2", "name": "a", "endpoint": running.endpoint});
    Plugin::new(&serde_json::from_value(config).expect("configuration"))
}

const PLACE: &[u8] = b"/registry/secrets/a/s";

#[tokio::test]
async fn dek_is_unwrapped_once_for_all_values() {
    let running = start("key1");
    let (writer, reader) = (plugin(&running), plugin(&running));
    assert!(writer.seal(b"x", PLACE).expect_err("no key yet").contains("not asked yet"));
    writer.renew().await.expect("well");
    reader.renew().await.expect("well");
    for number in 0..10_000 {
        let text = format!("value {number}");
        let sealed: Bytes = writer.seal(text.as_bytes(), PLACE).expect("sealed").into();
        assert_eq!(reader.open(&sealed, PLACE).await, Ok((text.as_bytes().to_vec(), false)));
        assert!(reader.open(&sealed, b"/registry/secrets/a/other").await.is_err(), "moved");
    }
    assert_eq!(running.fake.unwrapped.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn kms_key_rotation_makes_values_stale() {
    let running = start("key1");
    let plugin = plugin(&running);
    plugin.renew().await.expect("well");
    let old: Bytes = plugin.seal(b"x", PLACE).expect("sealed").into();
    *running.fake.key.lock() = "key2".into();
    plugin.renew().await.expect("well");
    let new: Bytes = plugin.seal(b"x", PLACE).expect("sealed").into();
    assert_eq!(plugin.open(&old, PLACE).await, Ok((b"x".to_vec(), true)));
    assert_eq!(plugin.open(&new, PLACE).await, Ok((b"x".to_vec(), false)));
}

#[tokio::test]
async fn unavailable_plugin_is_called_once() {
    let running = start("key1");
    let (writer, reader) = (plugin(&running), plugin(&running));
    writer.renew().await.expect("well");
    let sealed: Bytes = writer.seal(b"x", PLACE).expect("sealed").into();
    running.fake.down.store(true, Ordering::Relaxed);
    assert!(writer.renew().await.is_err());
    assert!(writer.seal(b"y", PLACE).is_ok(), "goes on for a while");
    assert!(writer.health().is_err());
    let why = reader.open(&sealed, PLACE).await.expect_err("nobody unwraps it");
    assert!(why.starts_with("failed to decrypt DEK, error: "), "{why}");
    assert!(reader.silent.lock().is_some());
}
