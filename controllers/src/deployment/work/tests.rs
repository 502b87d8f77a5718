//! Tests of the API requests that executing a plan sends.

use kube::client::Body;
use parking_lot::Mutex;
use pintle_client::{Clients, Recorder};
use serde_json::{Value, json};

use super::*;
use crate::runtime::Context;

#[tokio::test]
async fn the_revision_is_noted_with_the_status_and_never_with_the_object() {
    let log: Arc<Mutex<Vec<(String, Value)>>> = Arc::default();
    let seen = Arc::clone(&log);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let seen = Arc::clone(&seen);
        async move {
            let line = format!("{} {}", request.method(), request.uri().path());
            let body = request.into_body().collect_bytes().await?;
            seen.lock().push((line, serde_json::from_slice(&body).unwrap_or_default()));
            Ok::<_, tower::BoxError>(http::Response::new(String::from_utf8(body.to_vec())?))
        }
    });
    let clients = Clients::in_process(service);
    let deployment = json!({"metadata": {"name": "web", "namespace": "ns", "uid": "u", "resourceVersion": "7"},
        "spec": {"selector": {}, "template": {}}, "status": {"replicas": 2}});
    let deployment: Arc<Deployment> = Arc::new(serde_json::from_value(deployment).expect("deployment"));
    let group = pintle_base::task::Group::new("test");
    let reflectors = pintle_client::Reflectors::for_controllers(clients.unfenced(), &group);
    let context = Context::new(clients.clone(), reflectors, group);
    let lead = Lead { term: 1, client: clients.fenced(1) };
    let controller = Deployments { recorder: Recorder::discarding(), ..Deployments::new(&context) };
    log.lock().clear();
    let plan = Plan { writes: vec![Write::Revision(3)], ..Plan::default() };
    controller.execute(&deployment, plan, &lead).await.expect("written");
    let log = log.lock();
    let writes: Vec<_> = log.iter().filter(|(line, _)| !line.starts_with("GET")).collect();
    let [(line, body)] = writes.as_slice() else { panic!("one write: {writes:?}") };
    assert_eq!(line, "PUT /apis/apps/v1/namespaces/ns/deployments/web/status");
    assert_eq!(body["metadata"]["annotations"][revision::REVISION], "3");
    assert_eq!((&body["metadata"]["resourceVersion"], &body["status"]["replicas"]), (&json!("7"), &json!(2)));
}
