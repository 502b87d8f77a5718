//! A model of an agent without pods: it reconnects, holds a session and renews its Lease with the timing of a real one.
//! Its two informers are the real ones.
//!
//! Real agents would need sockets, TLS and a data directory each. The model never updates its Node's status, so a node
//! that has been marked NotReady stays so.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use http::{Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use k8s_openapi::api::core::v1::{Node, Pod};
use pintle_apiserver::types::{AUTHENTICATED, UserInfo};
use pintle_base::backoff::Backoff;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use pintle_client::object::micro_time_now;
use pintle_client::reflector::Selection;
use pintle_client::{SharedReflector, limits};
use pintle_proto::node_v1::node_client::NodeClient;
use pintle_proto::node_v1::{AgentMessage, Alive, Hello, agent_message, server_message};
use serde_json::{Value, json};
use tokio::sync::watch;
use tower::{BoxError, Service};

use super::servers::{Link, Listeners};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const SECOND: Duration = Duration::from_secs(1);
/// The Lease's renew interval until a server sets another, and the pause after a failed renewal.
const FIRST_RENEW: Duration = Duration::from_secs(2);

/// Totals of all agents.
#[derive(Default)]
pub(super) struct Counters {
    /// The sessions that are open now.
    pub sessions: AtomicUsize,
    /// The lists that servers have served.
    pub lists: AtomicUsize,
}

struct Agent {
    name: String,
    connection: Connection,
    client: kube::Client,
    /// The Lease's renew interval. It also scales the heartbeats and the delays before reconnecting.
    renew: watch::Sender<Duration>,
}

/// Runs the agent of the node `name` until `group` stops.
pub(super) fn start(name: String, listeners: Listeners, counters: Arc<Counters>, group: &Group) {
    let (links, link) = watch::channel(None);
    let connection = Connection { link, counters };
    let client = pintle_client::in_process(connection.clone(), None);
    SharedReflector::<Node>::start(client.clone(), Selection::fields(format!("metadata.name={name}")), group);
    SharedReflector::<Pod>::start(client.clone(), Selection::fields(format!("spec.nodeName={name}")), group);
    let agent = Agent { name, connection, client, renew: watch::Sender::new(FIRST_RENEW) };
    group.spawn_until_stopped("agent", async move {
        tokio::join!(agent.stay_connected(&listeners, &links), agent.hold_sessions(), agent.renew_lease());
    });
}

impl Agent {
    fn heartbeat_interval(&self) -> Duration {
        SECOND * u32::try_from(self.renew.borrow().as_secs() / 6).unwrap_or(1).max(1)
    }

    async fn stay_connected(&self, listeners: &Listeners, links: &watch::Sender<Option<Link>>) {
        let groups = vec!["system:nodes".to_owned(), AUTHENTICATED.to_owned()];
        let user = UserInfo { name: format!("system:node:{}", self.name), groups, ..UserInfo::default() };
        let mut backoff = Backoff::new(limits::REDIAL_FIRST, limits::REDIAL_MAX);
        loop {
            let Some(link) = listeners.dial(&user) else {
                clock::sleep(backoff.next_delay().mul_f64(self.heartbeat_interval().as_secs_f64())).await;
                continue;
            };
            backoff.reset();
            let alive = link.alive.clone();
            links.send_replace(Some(link));
            alive.cancelled().await;
            links.send_replace(None);
            if self.heartbeat_interval() > SECOND {
                let spread = self.heartbeat_interval() * 3 / 2;
                clock::sleep(limits::KEEP_ALIVE_INTERVAL + rng::jitter(spread, 1.0) - spread).await;
            }
        }
    }

    async fn hold_sessions(&self) {
        let mut backoff = Backoff::new(SECOND / 10, SECOND);
        loop {
            if let Err(status) = self.hold_session(&mut backoff).await {
                tracing::debug!(node = self.name, message = status.message(), "session lost");
            }
            clock::sleep(backoff.next_delay()).await;
        }
    }

    async fn hold_session(&self, backoff: &mut Backoff) -> Result<(), tonic::Status> {
        let (node_name, agent_version) = (self.name.clone(), env!("CARGO_PKG_VERSION").to_owned());
        let hello = agent_message::Message::Hello(Hello { node_name, agent_version, tells_life: true });
        let (heartbeats, queued) = tokio::sync::mpsc::channel(1);
        let messages = stream::iter([hello]).chain(tokio_stream::wrappers::ReceiverStream::new(queued));
        let messages = messages.map(|message| AgentMessage { message: Some(message) });
        let mut responses = NodeClient::new(self.connection.clone()).session(messages).await?.into_inner();
        let _counted = OpenSession::count(&self.connection.counters);
        backoff.reset();
        loop {
            match clock::timeout(self.heartbeat_interval(), responses.message()).await {
                Err(_) => drop(heartbeats.try_send(agent_message::Message::Alive(Alive {}))),
                Ok(response) => match response?.and_then(|response| response.message) {
                    Some(server_message::Message::Welcome(welcome)) if welcome.lease_renew_seconds > 0 => {
                        self.renew.send_replace(SECOND * welcome.lease_renew_seconds);
                    }
                    Some(_) => (),
                    None => return Ok(()),
                },
            }
        }
    }

    /// Registers the node. Then renews its Lease periodically, and at once when a session begins.
    async fn renew_lease(&self) {
        let conditions = json!([{"type": "Ready", "status": "True"}]);
        self.create("/api/v1/nodes", json!({"metadata": {"name": self.name}, "status": {"conditions": conditions}}))
            .await;
        self.create(LEASES, json!({"metadata": {"name": self.name}})).await;
        let (path, mut interval) = (format!("{LEASES}/{}", self.name), self.renew.subscribe());
        loop {
            let (began, renew) = (clock::now(), *interval.borrow_and_update());
            let spec = json!({"holderIdentity": self.name, "leaseDurationSeconds": renew.as_secs() * 4,
                "renewTime": micro_time_now()});
            let renewal = clock::timeout(renew, self.send(Method::PATCH, &path, &json!({"spec": spec}))).await;
            let pause = if matches!(renewal, Ok(Ok(()))) { renew } else { FIRST_RENEW };
            // A timeout is the usual case.
            let _ = clock::timeout_at(began + pause, interval.changed()).await;
        }
    }

    async fn create(&self, path: &str, object: Value) {
        while let Err(error) = self.send(Method::POST, path, &object).await {
            match error {
                kube::Error::Api(status) if status.code == 409 => return,
                error => tracing::debug!(node = self.name, path, %error, "create failed, will retry"),
            }
            clock::sleep(FIRST_RENEW).await;
        }
    }

    async fn send(&self, method: Method, path: &str, body: &Value) -> Result<(), kube::Error> {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(path).header("content-type", content_type);
        let request = request.body(body.to_string().into_bytes()).map_err(kube::Error::HttpError)?;
        self.client.request_text(request).await.map(drop)
    }
}

/// Counts a session until dropped.
struct OpenSession<'a>(&'a Counters);

impl<'a> OpenSession<'a> {
    fn count(counters: &'a Counters) -> Self {
        counters.sessions.fetch_add(1, Ordering::Relaxed);
        Self(counters)
    }
}

impl Drop for OpenSession<'_> {
    fn drop(&mut self) {
        self.0.sessions.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Sends each request to the agent's current server, and waits a while if there is none.
#[derive(Clone)]
struct Connection {
    link: watch::Receiver<Option<Link>>,
    counters: Arc<Counters>,
}

type Body = UnsyncBoxBody<Bytes, BoxError>;

impl Connection {
    async fn send(mut self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let is_usable = |link: &Option<Link>| link.as_ref().is_some_and(|link| !link.alive.is_cancelled());
        let link = clock::timeout(limits::CONNECTION_WAIT, self.link.wait_for(is_usable)).await??.clone();
        let Link { mut service, alive, .. } = link.ok_or("no connection")?;
        let query = request.uri().query().unwrap_or_default();
        let is_list = request.method() == Method::GET
            && (query.contains("sendInitialEvents=true") || !query.contains("watch=true"));
        let Ok(response) = alive.run_until_cancelled(service.call(request)).await.ok_or("the server crashed")?;
        if is_list && response.status().is_success() {
            self.counters.lists.fetch_add(1, Ordering::Relaxed);
        }
        Ok(response.map(|body| {
            let frames = BodyStream::new(body).take_until(alive.cancelled_owned()).map_err(BoxError::from);
            StreamBody::new(frames).boxed_unsync()
        }))
    }
}

impl<B> Service<Request<B>> for Connection
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        Box::pin(self.clone().send(request.map(|body| body.map_err(Into::into).boxed_unsync())))
    }
}
