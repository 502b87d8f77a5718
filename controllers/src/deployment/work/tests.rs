//! Tests of the API requests that executing a plan sends.

use kube::client::Body;
use parking_lot::Mutex;
use pintle_client::{Clients, Recorder};
use serde_json::{Value, json};

use super::*;
use crate::runtime::Context;
use crate::runtime::fake_api::{self, FakeApi, failure, ok};

/// Executes `write` for a Deployment with the UID `u`, whose ReplicaSet's name is taken by a set of `owner`. Returns the
/// result, and the request lines and bodies of all writes.
async fn execute(write: Write, owner: &'static str) -> (Result<(), ReconcileError>, Vec<(String, Value)>) {
    let log: Arc<Mutex<Vec<(String, Value)>>> = Arc::default();
    let seen = Arc::clone(&log);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let seen = Arc::clone(&seen);
        async move {
            let line = format!("{} {}", request.method(), request.uri().path());
            let body: Value = serde_json::from_slice(&request.into_body().collect_bytes().await?).unwrap_or_default();
            let (code, response) = match line.split_once(' ') {
                Some(("GET", _)) => (200, json!(replica_set(owner))),
                Some(("POST", _)) => (409, json!({"status": "Failure", "code": 409, "reason": "AlreadyExists"})),
                _ => (200, body.clone()),
            };
            seen.lock().push((line, body));
            Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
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
    let result = controller.execute(&deployment, Plan { writes: vec![write], ..Plan::default() }, &lead).await;
    let writes = log.lock().drain(..).filter(|(line, _)| !line.starts_with("GET")).collect();
    (result, writes)
}

fn replica_set(owner: &str) -> ReplicaSet {
    let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": owner, "controller": true});
    let set =
        json!({"metadata": {"name": "web-1", "ownerReferences": [owner]}, "spec": {"selector": {}, "template": {}}});
    serde_json::from_value(set).expect("a ReplicaSet")
}

#[tokio::test]
async fn revision_annotation_is_written_only_through_status() {
    let (result, writes) = execute(Write::Revision(3), "u").await;
    result.expect("written");
    let [(line, body)] = writes.as_slice() else { panic!("one write: {writes:?}") };
    assert_eq!(line, "PATCH /apis/apps/v1/namespaces/ns/deployments/web/status");
    assert_eq!(body["metadata"]["annotations"][revision::REVISION], "3");
    assert_eq!((&body["metadata"]["resourceVersion"], body.get("status")), (&json!("7"), None));
}

#[tokio::test]
async fn existing_replicaset_is_an_error_only_on_hash_collision() {
    let (result, writes) = execute(Write::Create(replica_set("u").into()), "u").await;
    assert!(result.is_ok() && writes.len() == 1, "{result:?} {writes:?}");
    let (result, writes) = execute(Write::Create(replica_set("u").into()), "other").await;
    assert!(result.is_err());
    assert_eq!(writes[1].1["status"]["collisionCount"], 1);
}

#[tokio::test]
async fn denied_cleanup_does_not_block_the_status() {
    let api = FakeApi::new(|request, _| if request.starts_with("DELETE") { failure(403, "Forbidden") } else { ok() });
    let deployment = json!({"metadata": {"name": "web", "namespace": "ns"}});
    let deployment = Arc::new(serde_json::from_value(deployment).expect("deployment"));
    let plan = Plan { writes: vec![Write::Delete(replica_set("u").into()), Write::Revision(3)], ..Plan::default() };

    assert!(Deployments::new(&fake_api::context()).execute(&deployment, plan, &api.lead).await.is_err());
    assert_eq!(api.take_writes()[1..], ["PATCH /apis/apps/v1/namespaces/ns/deployments/web/status"]);
}

/// Creates a ReplicaSet whose name is taken by one of the same Deployment with another template. Returns the status
/// patches.
async fn create_over_own_set(admission_mutates: bool) -> Vec<Value> {
    let patches: Arc<Mutex<Vec<Value>>> = Arc::default();
    let seen = Arc::clone(&patches);
    let api = FakeApi::new(move |request, body| {
        let mut mutated = json!(replica_set("u"));
        mutated["spec"]["template"] = json!({"metadata": {"labels": {"added": "1"}}});
        if request.starts_with("GET") {
            (200, mutated)
        } else if request.starts_with("PATCH") {
            seen.lock().push(body["status"].clone());
            ok()
        } else if body["metadata"]["name"].is_string() {
            failure(409, "AlreadyExists")
        } else {
            (201, if admission_mutates { mutated } else { body.clone() })
        }
    });
    let deployment = json!({"metadata": {"name": "web", "namespace": "ns", "uid": "u"},
        "spec": {"selector": {}, "template": {}, "progressDeadlineSeconds": 600}});
    let deployment = Arc::new(serde_json::from_value(deployment).expect("deployment"));
    let plan = Plan { writes: vec![Write::Create(replica_set("u").into())], ..Plan::default() };

    let controller = Deployments { recorder: Recorder::discarding(), ..Deployments::new(&fake_api::context()) };
    assert!(controller.execute(&deployment, plan, &api.lead).await.is_err());
    std::mem::take(&mut *patches.lock())
}

#[tokio::test]
async fn template_that_admission_mutates_is_reported_and_is_no_hash_collision() {
    assert_eq!(create_over_own_set(false).await, [json!({"collisionCount": 1})]);

    let patches = create_over_own_set(true).await;
    let [status] = patches.as_slice() else { panic!("one patch: {patches:?}") };
    assert_eq!(status.get("collisionCount"), None);
    assert!(status["conditions"][0]["message"].as_str().is_some_and(|text| text.contains("mutating webhook")));
}
