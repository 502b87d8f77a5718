//! The collector against a server that knows which nodes there are, on a paused clock.

use std::time::Duration;

use kube::client::Body;
use parking_lot::Mutex;
use pintle_client::Clients;

use super::*;
use crate::runtime::fake_api::{self, FakeApi};

struct World {
    gc: PodGc,
    lead: Lead,
    log: Arc<Mutex<Vec<String>>>,
    /// Nodes the server has.
    stored: Arc<Mutex<BTreeSet<String>>>,
    quarantine: Quarantine,
}

impl World {
    fn new() -> Self {
        let (log, stored): (Arc<Mutex<Vec<String>>>, Arc<Mutex<BTreeSet<String>>>) = Default::default();
        let (seen, nodes) = (Arc::clone(&log), Arc::clone(&stored));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (seen, nodes) = (Arc::clone(&seen), Arc::clone(&nodes));
            async move {
                let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
                let name = path.strip_prefix("/api/v1/nodes/").map(str::to_owned);
                let known = name.is_none_or(|name| nodes.lock().contains(&name));
                if method != "GET" {
                    let short = path.strip_prefix("/api/v1/namespaces/ns/pods/").unwrap_or(&path);
                    seen.lock().push(format!("{method} {short}"));
                }
                let (code, body) = if known {
                    (200, json!({"metadata": {"name": "x"}}))
                } else {
                    (404, json!({"kind": "Status", "code": 404, "reason": "NotFound", "message": "m"}))
                };
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(body.to_string())?)
            }
        });
        let gc = PodGc {
            nodes: SharedReflector::detached(),
            pods: SharedReflector::detached(),
            standby: Arc::default(),
            recorder: Recorder::discarding(),
        };
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        Self { gc, lead, log, stored, quarantine: Quarantine::default() }
    }

    fn pod(&self, name: &str, node: Option<&str>, phase: &str, ending: bool) {
        let mut value = json!({"metadata": {"namespace": "ns", "name": name, "uid": name},
            "spec": {"containers": [], "nodeName": node}, "status": {"phase": phase}});
        if ending {
            value["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        self.gc.pods.apply(serde_json::from_value(value).expect("pod"));
    }

    async fn scan(&mut self) -> String {
        self.gc.scan(&mut self.quarantine, clock::now(), &self.lead).await;
        let mut log = std::mem::take(&mut *self.log.lock());
        log.sort();
        log.join(", ")
    }
}

#[tokio::test(start_paused = true)]
async fn orphaned_pods_are_deleted_after_quarantine_if_api_confirms() {
    let mut world = World::new();
    world.stored.lock().insert("slow".to_owned());
    world.pod("a", Some("gone"), "Running", false);
    world.pod("b", Some("gone"), "Succeeded", false);
    world.pod("c", Some("slow"), "Running", false);
    assert_eq!(world.scan().await, "");
    clock::sleep(Duration::from_secs(39)).await;
    assert_eq!(world.scan().await, "");
    clock::sleep(Duration::from_secs(1)).await;
    // `b` has ended already: its phase stays. `c` is on a node only the cache does not know yet.
    assert_eq!(world.scan().await, "DELETE a, DELETE b, PATCH a/status");
}

#[tokio::test(start_paused = true)]
async fn late_scan_does_not_extend_quarantine() {
    let world = World::new();
    world.pod("a", Some("gone"), "Succeeded", false);
    let gc = Arc::new(world.gc);
    let node = serde_json::from_value(json!({"metadata": {"name": "gone"}})).expect("node");
    gc.nodes.apply(node);
    let mut run = std::pin::pin!(Arc::clone(&gc).run(world.lead));
    assert!(clock::timeout(Duration::from_secs(1), &mut run).await.is_err());
    gc.nodes.replace(Vec::new());
    // The second scan is 3 ms late, too little for the ticker to move the later ones.
    clock::sleep(limits::POD_GC_PERIOD - Duration::from_millis(997)).await;
    assert!(clock::timeout(limits::NODE_QUARANTINE + Duration::from_secs(1), &mut run).await.is_err());
    assert_eq!(*world.log.lock(), ["DELETE a"]);
}

#[tokio::test(start_paused = true)]
async fn unscheduled_terminating_pod_is_marked_failed_and_deleted() {
    let mut world = World::new();
    world.pod("waiting", None, "Pending", false);
    world.pod("ending", None, "Pending", true);
    assert_eq!(world.scan().await, "DELETE ending, PATCH ending/status");
}

#[tokio::test(start_paused = true)]
async fn panic_is_confined_to_one_pod() {
    let api = FakeApi::new(|request, _| {
        assert!(!request.ends_with("/bad"), "planted");
        fake_api::ok()
    });
    let is_reported = || pintle_client::failures::current().contains(&"Pod ns/bad (pod-garbage-collector)".to_owned());
    let world = World::new();
    world.pod("bad", None, "Failed", true);
    world.pod("good", None, "Failed", true);
    let pods = world.gc.pods.clone();
    let mut run = std::pin::pin!(Arc::new(world.gc).run(api.lead.clone()));

    assert!(clock::timeout(limits::POD_GC_PERIOD / 2, &mut run).await.is_err());
    assert_eq!(api.take_writes(), ["DELETE /api/v1/namespaces/ns/pods/good"]);
    assert!(is_reported());

    pods.replace(Vec::new());
    assert!(clock::timeout(limits::POD_GC_PERIOD, &mut run).await.is_err());
    assert!(!is_reported());
}

#[tokio::test(start_paused = true)]
async fn quarantine_survives_a_leader_change() {
    let world = World::new();
    world.pod("a", Some("gone"), "Succeeded", false);
    let gc = Arc::new(world.gc);
    gc.nodes.replace(Vec::new());

    let follower = time_missing_nodes(gc.nodes.clone(), gc.pods.clone(), Arc::clone(&gc.standby));
    assert!(clock::timeout(limits::NODE_QUARANTINE, follower).await.is_err());
    assert!(clock::timeout(Duration::from_secs(1), gc.run(world.lead)).await.is_err());

    assert_eq!(*world.log.lock(), ["DELETE a"]);
}

#[tokio::test(start_paused = true)]
async fn pod_on_an_out_of_service_node_gets_no_disruption_condition() {
    let world = World::new();
    let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
    let node = json!({"metadata": {"name": "off"}, "spec": {"taints": [taint]}});
    world.gc.nodes.apply(serde_json::from_value(node).expect("node"));
    world.pod("ending", Some("off"), "Running", true);
    world.pod("staying", Some("off"), "Running", false);

    let work = world.gc.select(&world.gc.pods.list(), &BTreeSet::new());
    assert!(matches!(work[..], [(_, None)]), "{work:?}");
}
