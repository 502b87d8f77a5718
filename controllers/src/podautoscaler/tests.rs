//! The controller against a server that has a kind with a scale, and metrics of its pods.

use kube::client::Body;
use pintle_client::Clients;
use serde_json::Value;

use super::*;

struct World {
    controller: Autoscalers,
    lead: Lead,
    server: Arc<Mutex<Server>>,
}

/// The state of the mock server, and the requests that it received.
struct Server {
    replicas: i64,
    /// Writes of the scale that are refused because somebody else was quicker.
    conflicts: u32,
    /// Metrics are asked for, and never come.
    stalls: bool,
    /// Responses by path.
    answers: HashMap<String, Value>,
    asked: Vec<String>,
    status: Value,
    history: Value,
}

const SCALE: &str = "/apis/example.com/v1/namespaces/ns/widgets/w/scale";
const AUTOSCALER: &str = "/apis/autoscaling/v2/namespaces/ns/horizontalpodautoscalers/a/status";
const METRICS: &str = "/apis/metrics.k8s.io/v1beta1/namespaces/ns/pods";

impl Server {
    fn answer(&mut self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let failure = |code: u16, reason: &str| {
            (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason}))
        };
        match (method, path) {
            ("PUT", SCALE) if self.conflicts > 0 => {
                self.conflicts -= 1;
                return failure(409, "Conflict");
            }
            ("PUT", SCALE) => self.replicas = body["spec"]["replicas"].as_i64().expect("replicas"),
            ("PATCH", AUTOSCALER) => {
                self.status = body["status"].clone();
                self.history = body["metadata"]["annotations"][HISTORY_ANNOTATION].clone();
                return (
                    200,
                    json!({"metadata": {}, "spec": {"maxReplicas": 1, "scaleTargetRef": {"kind": "", "name": ""}}}),
                );
            }
            ("GET", SCALE) => (),
            _ => {
                return self
                    .answers
                    .get(path)
                    .map_or_else(|| failure(404, "NotFound"), |response| (200, response.clone()));
            }
        }
        let status = json!({"replicas": self.replicas, "selector": "app=w"});
        (200, json!({"metadata": {"name": "w"}, "spec": {"replicas": self.replicas}, "status": status}))
    }
}

fn world(replicas: i64) -> World {
    let resource =
        |name: &str| json!({"name": name, "singularName": "", "kind": "Widget", "namespaced": true, "verbs": []});
    let resources =
        json!({"groupVersion": "example.com/v1", "resources": [resource("widgets"), resource("widgets/scale")]});
    let version = json!({"groupVersion": "example.com/v1", "version": "v1"});
    let groups = json!({"groups": [{"name": "example.com", "versions": [version], "preferredVersion": version}]});
    let responses =
        [("/apis/example.com/v1", resources), ("/apis", groups)].map(|(path, response)| (path.to_owned(), response));
    let server = Server {
        replicas,
        conflicts: 0,
        stalls: false,
        answers: responses.into(),
        asked: Vec::new(),
        status: Value::Null,
        history: Value::Null,
    };
    let server = Arc::new(Mutex::new(server));
    let known = Arc::clone(&server);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let known = Arc::clone(&known);
        async move {
            let (method, uri) = (request.method().clone(), request.uri().clone());
            let body = request.into_body().collect_bytes().await?;
            if uri.path() == METRICS && known.lock().stalls {
                std::future::pending::<()>().await;
            }
            let mut known = known.lock();
            known.asked.push(format!("{method} {uri}"));
            let body = serde_json::from_slice(&body).unwrap_or_default();
            let (code, response) = known.answer(method.as_str(), uri.path(), body);
            Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
        }
    });
    let controller = Autoscalers {
        autoscalers: SharedReflector::detached(),
        pods: SharedReflector::detached(),
        memory: Mutex::default(),
        written: Written::default(),
        recorder: Recorder::discarding(),
    };
    World { controller, lead: Lead { term: 1, client: Clients::in_process(service).fenced(1) }, server }
}

impl World {
    fn autoscaler(&self, name: &str, version: &str, spec: Value) {
        let mut spec = spec;
        spec["maxReplicas"] = json!(10);
        spec["scaleTargetRef"] = json!({"apiVersion": version, "kind": "Widget", "name": "w"});
        let value = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": spec});
        self.controller.autoscalers.apply(serde_json::from_value(value).expect("autoscaler"));
    }

    /// Pods that use this many millicores each, and request one CPU.
    fn pods(&self, used: &[i64]) {
        let long_ago = "2020-01-01T00:00:00Z";
        let names = (0..used.len()).map(|index| format!("p{index}"));
        for name in names.clone() {
            let spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]});
            let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": long_ago}]);
            let pod = json!({"metadata": {"namespace": "ns", "name": name, "labels": {"app": "w"}}, "spec": spec,
                "status": {"phase": "Running", "startTime": long_ago, "conditions": ready}});
            self.controller.pods.apply(serde_json::from_value(pod).expect("pod"));
        }
        let items = names.zip(used).map(|(name, used)| {
            json!({"metadata": {"name": name}, "timestamp": "2026-01-01T00:00:00Z", "window": "1m0s",
                "containers": [{"name": "c", "usage": {"cpu": format!("{used}m")}}]})
        });
        let list = json!({"items": items.collect::<Vec<_>>()});
        self.server.lock().answers.insert(METRICS.to_owned(), list);
    }

    /// Looks at autoscaler `a`: replicas afterwards, and reason and message of a condition.
    async fn look(&self, condition: &str) -> (i64, String, String) {
        let outcome = self.controller.reconcile(&Key::new("ns", "a"), &self.lead).await.expect("reconciled");
        assert_eq!(outcome, Outcome::After(limits::AUTOSCALER_PERIOD));
        let server = self.server.lock();
        let conditions = server.status["conditions"].as_array().expect("conditions");
        let found = conditions.iter().find(|found| found["type"] == condition).expect("condition");
        let text = |key: &str| found[key].as_str().unwrap_or_default().to_owned();
        (server.replicas, text("reason"), text("message"))
    }
}

#[tokio::test(start_paused = true)]
async fn custom_resource_is_scaled_by_pod_utilization() {
    let world = world(2);
    // The version is none that is served; the kind is.
    world.autoscaler("a", "example.com/v1alpha1", json!({}));
    world.pods(&[1200, 1200]);
    world.server.lock().conflicts = 2;
    let scaled = "the HPA controller was able to update the target scale to 3";
    assert_eq!(world.look("AbleToScale").await, (3, "SucceededRescale".into(), scaled.into()));
    let server = world.server.lock();
    assert!(server.asked.contains(&format!("GET {METRICS}?labelSelector=app%3Dw")), "{:?}", server.asked);
    let status = &server.status;
    assert_eq!((&status["currentReplicas"], &status["desiredReplicas"]), (&json!(2), &json!(3)));
    assert_eq!(status["currentMetrics"][0]["resource"]["current"]["averageUtilization"], 120);
    assert!(status["lastScaleTime"].is_string());
    assert_eq!(status["conditions"][3]["reason"], "NotScaledToZero");
}

#[tokio::test(start_paused = true)]
async fn new_leader_continues_stored_stabilization_window() {
    let world = world(2);
    world.autoscaler("a", "example.com/v1", json!({}));
    world.pods(&[10, 10]);
    assert_eq!(world.look("AbleToScale").await.0, 2);

    let mut stored = (*world.controller.autoscalers.get(&Key::new("ns", "a")).unwrap()).clone();
    let text = world.server.lock().history.clone();
    let mut history: Value = serde_json::from_str(text.as_str().unwrap()).unwrap();
    // The wall clock cannot be advanced, so the recommendation is backdated.
    history["earlier"][0][0] = json!(clock::unix_seconds() - 400);
    stored.metadata.annotations = Some([(HISTORY_ANNOTATION.to_owned(), history.to_string())].into());
    world.controller.autoscalers.remove(stored.clone());
    world.controller.autoscalers.apply(stored);
    world.controller.begin();
    assert_eq!(world.look("AbleToScale").await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn new_leader_without_history_waits_for_stabilization_window() {
    let world = world(2);
    world.autoscaler("a", "example.com/v1", json!({}));
    world.pods(&[10, 10]);
    assert_eq!(world.look("AbleToScale").await.1, "ScaleDownStabilized");
    clock::sleep(limits::DOWNSCALE_WINDOW).await;
    world.controller.begin();
    assert_eq!(world.look("AbleToScale").await.0, 2);
    clock::sleep(limits::DOWNSCALE_WINDOW).await;
    assert_eq!(world.look("AbleToScale").await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn unserved_api_is_reported() {
    let world = world(2);
    world.autoscaler("a", "example.com/v1", json!({}));
    world.pods(&[10, 10]);
    world.server.lock().answers.remove(METRICS);
    let (_, reason, message) = world.look("ScalingActive").await;
    let why = "the HPA was unable to compute the replica count: failed to get cpu utilization: unable to get metrics for \
               resource cpu: unable to fetch metrics from resource metrics API: the server could not find the requested \
               resource (get pods.metrics.k8s.io)";
    assert_eq!((reason.as_str(), message.as_str()), ("FailedGetResourceMetric", why));
    let pods = json!({"metric": {"name": "q"}, "target": {"type": "AverageValue", "averageValue": "1"}});
    world.autoscaler("a", "example.com/v1", json!({"metrics": [{"type": "Pods", "pods": pods}]}));
    let message = world.look("ScalingActive").await.2;
    assert!(message.ends_with("no custom metrics API (custom.metrics.k8s.io) registered"), "{message}");
    world.autoscaler("a", "nowhere/v1", json!({}));
    let why = "the HPA controller was unable to get the target's current scale: no matches for kind \"Widget\" in group \"nowhere\"";
    assert_eq!(world.look("AbleToScale").await, (2, "FailedGetScale".into(), why.into()));
}

#[tokio::test(start_paused = true)]
async fn custom_and_external_metrics_are_requested_by_name() {
    let world = world(1);
    world.pods(&[10]);
    let version = json!({"groupVersion": "custom.metrics.k8s.io/v1beta1", "version": "v1beta1"});
    let value =
        json!({"items": [{"describedObject": {"name": "p0"}, "timestamp": "2026-01-01T00:00:00Z", "value": "3"}]});
    let paths = [
        "/apis/custom.metrics.k8s.io/v1beta1/namespaces/ns/pods/*/a%3Fb",
        "/apis/custom.metrics.k8s.io/v1beta1/namespaces/ns/widgets.example.com/w/load",
        "/apis/custom.metrics.k8s.io/v1beta1/namespaces/ns/metrics/load",
        "/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/jobs",
    ];
    {
        let mut server = world.server.lock();
        server.answers.get_mut("/apis").expect("groups")["groups"]
            .as_array_mut()
            .expect("list")
            .push(json!({"name": "custom.metrics.k8s.io", "versions": [version], "preferredVersion": version}));
        server.answers.extend(paths.map(|path| (path.to_owned(), value.clone())));
    }
    let each = json!({"type": "AverageValue", "averageValue": "1"});
    let object = |version: &str, kind: &str| {
        let described = json!({"apiVersion": version, "kind": kind, "name": "w"});
        json!({"type": "Object", "object": {"metric": {"name": "load"}, "describedObject": described, "target": each}})
    };
    let labels = json!({"matchLabels": {"x": "y"}});
    for (metric, path) in [
        (json!({"type": "Pods", "pods": {"metric": {"name": "a?b", "selector": labels}, "target": each}}), paths[0]),
        (object("example.com/v1", "Widget"), paths[1]),
        (object("v1", "Namespace"), paths[2]),
        (
            json!({"type": "External", "external": {"metric": {"name": "jobs", "selector": labels}, "target": each}}),
            paths[3],
        ),
    ] {
        world.server.lock().replicas = 1;
        world.autoscaler("a", "example.com/v1", json!({"metrics": [metric]}));
        assert_eq!(world.look("ScalingActive").await.0, 3, "{path}");
    }
    let server = world.server.lock();
    let queries = ["?labelSelector=app%3Dw&metricLabelSelector=x%3Dy", "", "", "?labelSelector=x%3Dy"];
    for (path, query) in paths.iter().zip(queries) {
        assert!(server.asked.contains(&format!("GET {path}{query}")), "{path}{query}: {:?}", server.asked);
    }
}

#[tokio::test(start_paused = true)]
async fn pods_selected_by_two_autoscalers_are_ambiguous() {
    let world = world(1);
    world.pods(&[2000]);
    world.autoscaler("b", "example.com/v1", json!({}));
    world.controller.reconcile(&Key::new("ns", "b"), &world.lead).await.expect("reconciled");
    world.server.lock().replicas = 1;
    world.autoscaler("a", "example.com/v1", json!({}));
    let why = "pods by selector app=w are controlled by more than one HPA (e.g. [ns/a ns/b])";
    assert_eq!(world.look("ScalingActive").await, (1, "AmbiguousSelector".into(), why.into()));
    world.controller.autoscalers.remove((*world.controller.autoscalers.get(&Key::new("ns", "b")).expect("b")).clone());
    world.controller.reconcile(&Key::new("ns", "b"), &world.lead).await.expect("reconciled");
    assert_eq!(world.look("ScalingActive").await.0, 3);
}

#[tokio::test(start_paused = true)]
async fn stalled_metrics_server_times_out_and_null_items_are_empty() {
    let world = world(2);
    world.autoscaler("a", "example.com/v1", json!({}));
    world.pods(&[10, 10]);
    let nothing = json!({"metadata": {}, "items": null});
    world.server.lock().answers.insert(METRICS.to_owned(), nothing);
    let message = world.look("ScalingActive").await.2;
    assert!(message.ends_with("no metrics returned from resource metrics API"), "{message}");
    world.server.lock().stalls = true;
    let message = world.look("ScalingActive").await.2;
    assert!(message.ends_with("no response within 10 s"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn usage_within_the_tolerance_changes_nothing() {
    // 120% of the request is 1.5 times the default target.
    for (tolerance, want) in [("0.1", 3), ("0.6", 2)] {
        let world = world(2);
        let policies = json!([{"type": "Pods", "value": 4, "periodSeconds": 15}]);
        let up = json!({"tolerance": tolerance, "stabilizationWindowSeconds": 0, "policies": policies});
        world.autoscaler("a", "example.com/v1", json!({"behavior": {"scaleUp": up}}));
        world.pods(&[1200, 1200]);
        assert_eq!(world.look("AbleToScale").await.0, want, "{tolerance}");
    }
}

#[tokio::test(start_paused = true)]
async fn stored_recommendation_of_unknown_age_causes_no_scale_up() {
    let world = world(2);
    world.autoscaler("a", "example.com/v1", json!({}));
    world.pods(&[10, 10]);

    let mut stored = (*world.controller.autoscalers.get(&Key::new("ns", "a")).unwrap()).clone();
    let history = json!({"uid": "a", "replicas": 2, "latest": 50, "earlier": [], "raised": [], "lowered": []});
    stored.metadata.annotations = Some([(HISTORY_ANNOTATION.to_owned(), history.to_string())].into());
    world.controller.autoscalers.remove(stored.clone());
    world.controller.autoscalers.apply(stored);
    assert_eq!(world.look("AbleToScale").await.0, 2);
}

#[tokio::test(start_paused = true)]
async fn external_metric_is_found_as_written_or_in_lower_case() {
    for served in ["Queue", "queue"] {
        let world = world(1);
        let path = format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/{served}");
        world.server.lock().answers.insert(path, json!({"items": [{"value": "3"}]}));
        let source = json!({"metric": {"name": "Queue"}, "target": {"type": "AverageValue", "averageValue": "1"}});
        world.autoscaler("a", "example.com/v1", json!({"metrics": [{"type": "External", "external": source}]}));
        assert_eq!(world.look("ScalingActive").await.0, 3, "{served}");
    }
}
