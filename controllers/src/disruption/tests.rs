//! The controller against a server that knows the scale of a kind of its own.

use kube::client::Body;
use parking_lot::Mutex;
use pintle_client::{Clients, Reflectors};
use serde_json::{Value, json};

use super::*;

struct World {
    controller: Disruptions,
    lead: Lead,
    /// Bodies of the status writes.
    written: Arc<Mutex<Vec<Value>>>,
    pods: SharedReflector<PodView>,
}

fn world() -> World {
    let written: Arc<Mutex<Vec<Value>>> = Arc::default();
    let log = Arc::clone(&written);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let log = Arc::clone(&log);
        async move {
            let path = request.uri().path().to_owned();
            let resource = |name: &str| json!({"name": name, "singularName": "", "kind": "Widget", "namespaced": true, "verbs": []});
            let response = match (request.method().as_str(), path.as_str()) {
                ("GET", "/apis/example.com/v1") => {
                    json!({"groupVersion": "example.com/v1", "resources": [resource("widgets"), resource("widgets/scale")]})
                }
                ("GET", "/apis/example.com/v1/namespaces/ns/widgets/w/scale") => {
                    json!({"metadata": {"uid": "w"}, "spec": {"replicas": 4}})
                }
                ("PATCH", "/apis/policy/v1/namespaces/ns/poddisruptionbudgets/b/status") => {
                    let body = request.into_body().collect_bytes().await?;
                    let body: Value = serde_json::from_slice(&body)?;
                    log.lock().push(body.clone());
                    body
                }
                _ => json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound", "message": path}),
            };
            let code = if response["code"] == 404 { 404 } else { 200 };
            Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
        }
    });
    let clients = Clients::in_process(service);
    let group = pintle_base::task::Group::new("test");
    let context = Context::new(clients.clone(), Reflectors::for_controllers(clients.unfenced(), &group), group);
    let (pods, services) = (SharedReflector::detached(), SharedReflector::detached());
    let controller = Disruptions {
        budgets: SharedReflector::detached(),
        pods: pods.clone(),
        members: Membership::over(pods.clone(), &services),
        scales: Scales::new(&context),
        recorder: Recorder::discarding(),
    };
    World { controller, lead: Lead { term: 1, client: clients.fenced(1) }, written, pods }
}

impl World {
    fn pod(&self, name: &str, owner: Option<&str>) {
        let owners: Vec<Value> = owner
            .map(|kind| json!({"apiVersion": "example.com/v1", "kind": kind, "name": "w", "uid": "w", "controller": true}))
            .into_iter()
            .collect();
        let pod = json!({"metadata": {"namespace": "ns", "name": name, "labels": {"app": "web"}, "ownerReferences": owners},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        self.pods.apply(serde_json::from_value(pod).expect("pod"));
    }

    /// Reconciles a budget with `rule`; healthy, desired and allowed as written, and the condition's reason.
    async fn settle(&self, rule: Value) -> (Vec<i64>, String) {
        let mut spec = json!({"selector": {"matchLabels": {"app": "web"}}});
        for (key, value) in rule.as_object().expect("rule") {
            spec[key] = value.clone();
        }
        let budget = json!({"metadata": {"namespace": "ns", "name": "b", "generation": 1}, "spec": spec});
        self.controller.budgets.apply(serde_json::from_value(budget).expect("budget"));
        self.controller.reconcile(&Key::new("ns", "b"), &self.lead).await.expect("reconciled");
        let status = self.written.lock().pop().expect("written")["status"].take();
        let number = |field: &str| status[field].as_i64().unwrap_or(0);
        let counts = ["currentHealthy", "desiredHealthy", "disruptionsAllowed"].map(number).to_vec();
        (counts, status["conditions"][0]["reason"].as_str().unwrap_or_default().to_owned())
    }
}

#[tokio::test(start_paused = true)]
async fn percentage_uses_scale_of_any_controller_kind() {
    let world = world();
    world.pod("a", Some("Widget"));
    world.pod("b", Some("Widget"));
    world.pod("c", Some("Widget"));
    assert_eq!(world.settle(json!({"maxUnavailable": "50%"})).await, (vec![3, 2, 1], "SufficientPods".into()));
    assert_eq!(world.settle(json!({"minAvailable": 3})).await, (vec![3, 3, 0], "InsufficientPods".into()));
}

#[tokio::test(start_paused = true)]
async fn unreadable_controller_scale_allows_no_disruptions() {
    let world = world();
    world.pod("a", Some("Gadget"));
    assert_eq!(world.settle(json!({"maxUnavailable": 1})).await, (vec![0, 0, 0], "SyncFailed".into()));
    assert_eq!(world.settle(json!({"minAvailable": 0})).await, (vec![1, 0, 1], "SufficientPods".into()));
}

#[test]
fn disruption_target_condition_becomes_stale_after_timeout() {
    let marked = |phase: &str, reason: &str, at: &str| {
        let condition =
            json!({"type": "DisruptionTarget", "status": "True", "reason": reason, "lastTransitionTime": at});
        let pod = json!({"metadata": {}, "status": {"phase": phase, "conditions": [condition]}});
        stale::stale_in(&serde_json::from_value(pod).expect("pod"))
    };
    let long_ago = "2020-01-01T00:00:00Z";
    assert_eq!(marked("Running", "EvictionByEvictionAPI", long_ago), Some(Duration::ZERO));
    assert_eq!(marked("Running", "TerminationByKubelet", long_ago), None);
    assert_eq!(marked("Failed", "EvictionByEvictionAPI", long_ago), None);
    assert!(marked("Running", "x", &time_now().0.to_string()).is_some_and(|left| left > Duration::from_secs(60)));
}

#[tokio::test(start_paused = true)]
async fn any_pod_update_enqueues_its_pdb() {
    let world = world();
    let intake = Intake::default();
    world.controller.watch(&intake);
    world.pod("a", Some("Widget"));
    world.settle(json!({"maxUnavailable": 1})).await;

    let queue = pintle_client::WorkQueue::new();
    let _open = intake.open(queue.clone());
    world.pod("a", Some("Widget"));
    assert_eq!(queue.len(), 1);
}
