//! The controller against a server that lists pods and counts secrets.

use kube::client::Body;
use kube::core::GroupVersionKind;
use pintle_client::{Clients, WorkQueue};
use serde_json::json;

use super::*;
use crate::runtime::fake_api::{self, FakeApi};

/// Reconciles `quota` while the server has `pods` and three secrets: what was written, and the outcome.
async fn counted(quota: Value, pods: Value) -> (Vec<Value>, Result<Outcome, ReconcileError>) {
    let log: Arc<Mutex<Vec<Value>>> = Arc::default();
    let kept = Arc::clone(&log);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (pods, log) = (pods.clone(), Arc::clone(&kept));
        async move {
            let at = request.uri().to_string();
            let at = at.split("/namespaces/").last().unwrap_or_default().to_owned();
            let body = request.into_body().collect_bytes().await?;
            let response = match at.as_str() {
                "a/pods?" | "a/pods" => json!({"metadata": {}, "items": pods}),
                "a/secrets?&limit=1" | "a/secrets?limit=1" => {
                    json!({"metadata": {"remainingItemCount": 2}, "items": [{}]})
                }
                "a/resourcequotas/q/status?" | "a/resourcequotas/q/status" => {
                    let body: Value = serde_json::from_slice(&body)?;
                    log.lock().push(body.clone());
                    body
                }
                _ => Value::Null,
            };
            let code = if response.is_null() { 404 } else { 200 };
            let missing =
                json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound", "message": at});
            let response = if response.is_null() { missing } else { response };
            Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
        }
    });
    let controller = ResourceQuotas {
        quotas: SharedReflector::detached(),
        pods: SharedReflector::detached(),
        services: SharedReflector::detached(),
        claims: SharedReflector::detached(),
        departures: Departures::default(),
        kinds: Mutex::default(),
        last_list: Arc::default(),
    };
    controller.quotas.apply(serde_json::from_value(quota).expect("quota"));
    let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
    let outcome = controller.reconcile(&Key::of(&controller.quotas.list()[0].metadata), &lead).await;
    let log = log.lock().clone();
    (log, outcome)
}

fn quota(used: Value) -> Value {
    let hard = json!({"pods": "4", "secrets": "5", "count/nothing": "1"});
    json!({"metadata": {"namespace": "a", "name": "q", "resourceVersion": "7"}, "spec": {"hard": hard},
        "status": {"hard": hard, "used": used}})
}

#[tokio::test]
async fn quota_usage_is_written_with_resource_version_precondition() {
    let pods = json!([{"metadata": {"name": "a"}}, {"metadata": {"name": "b"}, "status": {"phase": "Succeeded"}}]);
    let (written, outcome) = counted(quota(json!({})), pods.clone()).await;
    assert_eq!(outcome.expect("done"), Outcome::After(limits::QUOTA_PERIOD));
    assert_eq!(written.len(), 1);
    assert_eq!(written[0]["metadata"]["resourceVersion"], "7");
    assert_eq!(written[0]["status"]["used"], json!({"pods": "1", "secrets": "3"}));
    let (written, _) = counted(quota(json!({"pods": "1", "secrets": "3"})), pods).await;
    assert!(written.is_empty(), "nothing to correct");
}

#[tokio::test]
async fn quota_is_requeued_for_end_of_pod_grace_period() {
    let start = time_now().0;
    let end = start.checked_add(jiff::SignedDuration::from_secs(200)).expect("time");
    let deleted = json!({"name": "a", "deletionTimestamp": end, "deletionGracePeriodSeconds": 10});
    let (_, outcome) = counted(quota(json!({})), json!([{"metadata": deleted}])).await;
    let Ok(Outcome::After(pause)) = outcome else { panic!("{outcome:?}") };
    let elapsed = crate::runtime::pods::since(time_now().0, start);
    assert!(pause + elapsed > Duration::from_secs(205) && pause < Duration::from_secs(215), "{pause:?}");
}

/// A server that serves widgets only in `version`.
fn serving_widgets(version: &'static str) -> FakeApi {
    FakeApi::new(move |request, _| {
        let widgets = json!({"resource": "widgets", "scope": "Namespaced", "verbs": ["list"]});
        let group = json!({"metadata": {"name": "x.io"}, "versions": [{"version": version, "resources": [widgets]}]});
        match request {
            "GET /api" => (200, json!({"items": []})),
            "GET /apis" => (200, json!({"items": [group]})),
            _ if request.starts_with(&format!("GET /apis/x.io/{version}/")) => (200, json!({"items": [{}]})),
            _ if request.starts_with("PATCH ") => fake_api::ok(),
            _ => fake_api::not_served(),
        }
    })
}

#[tokio::test]
async fn custom_resources_are_counted_after_their_version_is_replaced() {
    let controller = ResourceQuotas::new(&fake_api::context(), Departures::default());
    let hard = json!({"count/widgets.x.io": "5"});
    let status = json!({"hard": hard, "used": hard});
    let quota = json!({"metadata": {"namespace": "a", "name": "q"}, "spec": {"hard": hard}, "status": status});
    controller.quotas.apply(serde_json::from_value(quota).expect("quota"));
    let key = Key::new("a", "q");
    controller.reconcile(&key, &serving_widgets("v1").lead).await.expect("counted");

    let upgraded = serving_widgets("v2");
    assert!(controller.reconcile(&key, &upgraded.lead).await.is_err());
    controller.reconcile(&key, &upgraded.lead).await.expect("counted");
    assert_eq!(upgraded.take_writes(), ["PATCH /api/v1/namespaces/a/resourcequotas/q/status"]);
}

#[tokio::test]
async fn quota_is_recounted_when_its_resource_is_first_listed() {
    let controller = ResourceQuotas::new(&fake_api::context(), Departures::default());
    let hard = json!({"count/widgets.x.io": "5"});
    let status = json!({"hard": hard, "used": {}});
    let quota = json!({"metadata": {"namespace": "a", "name": "q"}, "spec": {"hard": hard}, "status": status});
    controller.quotas.apply(serde_json::from_value(quota).expect("quota"));
    *controller.kinds.lock() = Some((clock::now(), Arc::default()));

    let intake = Intake::default();
    controller.watch(&intake);
    let queue: WorkQueue<Key> = WorkQueue::new();
    let _open = intake.open(queue.clone());
    controller.departures.notify_list(&ApiResource::from_gvk(&GroupVersionKind::gvk("x.io", "v1", "Widget")));
    assert_eq!(queue.len(), 1);

    let server = serving_widgets("v1");
    controller.reconcile(&Key::new("a", "q"), &server.lead).await.expect("counted");
    assert_eq!(server.take_writes(), ["PATCH /api/v1/namespaces/a/resourcequotas/q/status"]);
}
