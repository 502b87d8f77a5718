//! An API server for tests, which responds through a function and records the writes.

use std::sync::Arc;

use kube::client::Body;
use parking_lot::Mutex;
use pintle_base::task::Group;
use pintle_client::reflector::Reflected;
use pintle_client::{Clients, Reflectors};
use serde_json::{Value, json};

use super::{Context, Lead};

/// A status code and a body.
pub(crate) type Response = (u16, Value);

pub(crate) struct FakeApi {
    pub lead: Lead,
    writes: Arc<Mutex<Vec<String>>>,
}

impl FakeApi {
    /// `respond` gets `METHOD path` and the body of each request.
    pub fn new(respond: impl Fn(&str, &Value) -> Response + Send + Sync + 'static) -> Self {
        Self::serve(Arc::new(respond))
    }

    fn serve(respond: Arc<dyn Fn(&str, &Value) -> Response + Send + Sync>) -> Self {
        let writes: Arc<Mutex<Vec<String>>> = Arc::default();
        let log = Arc::clone(&writes);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let respond = Arc::clone(&respond);
            let log = Arc::clone(&log);
            async move {
                let line = format!("{} {}", request.method(), request.uri().path());
                let body = request.into_body().collect_bytes().await?;
                let (code, response) = respond(&line, &serde_json::from_slice(&body).unwrap_or_default());
                if !line.starts_with("GET ") {
                    log.lock().push(line);
                }
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
            }
        });

        Self { lead: Lead { term: 1, client: Clients::in_process(service).fenced(1) }, writes }
    }

    /// `METHOD path` of each write that was attempted since the last call.
    pub fn take_writes(&self) -> Vec<String> {
        std::mem::take(&mut *self.writes.lock())
    }
}

/// A context whose caches hold only what the test puts into them.
pub(crate) fn context() -> Context {
    let service = tower::service_fn(|_: http::Request<Body>| {
        std::future::pending::<Result<http::Response<String>, tower::BoxError>>()
    });
    let clients = Clients::in_process(service);
    let group = Group::new("test");
    let reflectors = Reflectors::new(clients.unfenced(), &group);
    Context::new(clients, reflectors, group)
}

/// A context whose cache of `K` is fed with these watch events, as a streamed list.
pub(crate) async fn context_with<K: Reflected>(events: &[Value]) -> Context {
    let end = json!({"metadata": {"resourceVersion": "9", "annotations": {"k8s.io/initial-events-end": "true"}}});
    let mut lines: Vec<String> = events.iter().map(Value::to_string).collect();
    lines.push(json!({"type": "BOOKMARK", "object": end}).to_string());
    let clients = Clients::in_process(tower::service_fn(move |request: http::Request<Body>| {
        let uri = request.uri().to_string();
        let body = lines.join("\n");
        async move {
            if !uri.contains(&format!("/{}?", K::plural(&()))) || !uri.contains("sendInitialEvents") {
                std::future::pending::<()>().await;
            }
            Ok::<_, tower::BoxError>(http::Response::new(body))
        }
    }));

    let group = Group::new("test");
    let reflectors = Reflectors::new(clients.unfenced(), &group);
    reflectors.of::<K>().ready().await;
    Context::new(clients, reflectors, group)
}

/// A ready Node with a pod CIDR, and with a heartbeat time that does not decode.
pub(crate) fn undecodable_node(name: &str) -> Value {
    json!({
        "metadata": {"name": name, "uid": name, "resourceVersion": "1"},
        "spec": {"podCIDR": "10.0.0.0/24"},
        "status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": "10000-01-01T00:00:00Z"}]},
    })
}

/// What the server makes of `stored` and a merge patch.
pub(crate) fn patched(stored: &Value, patch: &Value) -> Value {
    pintle_api::patch::merge(stored.clone(), patch).expect("a merge patch")
}

pub(crate) fn ok() -> Response {
    (200, json!({"metadata": {"name": "x"}}))
}

pub(crate) fn failure(code: u16, reason: &str) -> Response {
    (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason}))
}

/// The response for a missing object of a served resource.
pub(crate) fn not_found(name: &str) -> Response {
    let (code, mut status) = not_served();
    status["details"] = json!({"name": name});
    (code, status)
}

/// The response for a resource or version that is not served.
pub(crate) fn not_served() -> Response {
    failure(404, "NotFound")
}
