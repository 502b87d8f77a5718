//! The controller against a server that records what is written, on a paused clock. The server rejects all writes to
//! objects named `denied`.

use futures::FutureExt;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::client::Body;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_client::{Clients, WorkQueue};
use serde_json::{Value, json};

use super::monitor::LEASES;
use super::*;
use crate::runtime::fake_api;

const GRACE: Duration = Duration::from_secs(8);

struct World {
    controller: NodeLifecycle,
    lead: Lead,
    /// `METHOD path` of each write, and the node as it was patched.
    log: Arc<Mutex<Vec<(String, Value)>>>,
    /// The response to a read of any Lease.
    stored_lease: Arc<Mutex<Value>>,
    version: std::cell::Cell<u64>,
}

impl World {
    fn new() -> Self {
        let log: Arc<Mutex<Vec<(String, Value)>>> = Arc::default();
        let seen = Arc::clone(&log);
        let stored_lease = Arc::new(Mutex::new(json!({})));
        let lease = Arc::clone(&stored_lease);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (seen, lease) = (Arc::clone(&seen), lease.lock().to_string());
            async move {
                if request.uri().path().contains("/leases/") {
                    return Ok(http::Response::new(lease));
                }
                let line = format!("{} {}", request.method(), request.uri().path());
                if line.contains("/denied") {
                    let (code, status) = fake_api::failure(403, "Forbidden");
                    return Ok(http::Response::builder().status(code).body(status.to_string())?);
                }
                let body = request.into_body().collect_bytes().await?;
                seen.lock().push((line, serde_json::from_slice(&body).unwrap_or_default()));
                let response = json!({"metadata": {"name": "x"}}).to_string();
                Ok::<_, tower::BoxError>(http::Response::new(response))
            }
        });
        let controller = NodeLifecycle::new(&fake_api::context(), GRACE);
        controller.watch(&Intake::default());
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        Self { controller, lead, log, stored_lease, version: std::cell::Cell::new(1) }
    }

    /// Stores the node as its agent last wrote it, with whatever heartbeat time the agent reports.
    fn node(&self, name: &str, ready: &str, beat: &str) {
        let conditions = json!([{"type": "Ready", "status": ready, "lastHeartbeatTime": beat}]);
        let value =
            json!({"metadata": {"name": name, "resourceVersion": self.next()}, "status": {"conditions": conditions}});
        self.controller.monitor.nodes.apply(serde_json::from_value(value).expect("node"));
    }

    /// The node as the server has it after the controller's own writes.
    fn settle(&self, name: &str) {
        let key = Key::cluster(name);
        for (_, patch) in self.log.lock().iter().filter(|(line, _)| line.contains(&format!("/nodes/{name}"))) {
            let node = self.controller.monitor.nodes.get(&key).expect("node");
            let mut value = pintle_api::patch::merge(json!(*node), patch).expect("merged");
            value["metadata"]["resourceVersion"] = json!(self.next());
            self.controller.monitor.nodes.apply(serde_json::from_value(value).expect("node"));
        }
    }

    fn next(&self) -> String {
        self.version.set(self.version.get() + 1);
        self.version.get().to_string()
    }

    fn pod(&self, name: &str, node: &str, seconds: u64) {
        let tolerations = json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}]);
        let spec = json!({"nodeName": node, "containers": [], "tolerations": tolerations});
        let value = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": spec});
        self.controller.monitor.pods.apply(serde_json::from_value(value).expect("pod"));
    }

    fn ready_pod(&self, name: &str, node: &str, tolerations: Value) {
        let pod = json!({
            "metadata": {"namespace": "ns", "name": name, "uid": name},
            "spec": {"nodeName": node, "containers": [], "tolerations": tolerations},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        self.controller.monitor.pods.apply(serde_json::from_value(pod).expect("pod"));
    }

    /// Stores a ready node with a new heartbeat and these `NoExecute` taints.
    fn tainted_node(&self, name: &str, keys: &[&str]) {
        let version = self.next();
        let taints: Vec<Value> = keys.iter().map(|key| json!({"key": key, "effect": "NoExecute"})).collect();
        let heartbeat = format!("2001-01-01T00:00:{version:0>2}Z");
        let node = json!({
            "metadata": {"name": name, "resourceVersion": version},
            "spec": {"taints": taints},
            "status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat}]},
        });
        self.controller.monitor.nodes.apply(serde_json::from_value(node).expect("node"));
    }

    fn pending_pods(&self) -> Vec<Key> {
        [self.controller.monitor.pod_writer.all(), self.controller.eviction.pod_writer.all()].concat()
    }

    /// Reconciles each pod that has a pending action.
    async fn write_pods(&self) {
        for key in self.pending_pods() {
            let result = self.controller.reconcile(&key, &self.lead).await;
            assert_eq!(result.is_err(), key.name == "denied", "{key}: {result:?}");
        }
    }

    fn is_marked_not_ready(&self, pod: &str) -> bool {
        self.log.lock().iter().any(|(line, patch)| {
            line.ends_with(&format!("/pods/{pod}/status"))
                && patch["metadata"]["uid"] == pod
                && patch["status"]["conditions"][0]["type"] == "Ready"
        })
    }

    /// Reconciles `name` until nothing more is written, and returns the deleted pods.
    async fn look(&self, name: &str) -> Vec<String> {
        let mut deleted = Vec::new();
        for _ in 0..5 {
            self.log.lock().clear();
            self.controller.reconcile(&Key::cluster(name), &self.lead).await.expect("reconciled");
            self.write_pods().await;
            if self.log.lock().is_empty() {
                break;
            }
            self.settle(name);
            let log = self.log.lock();
            let gone = log.iter().filter_map(|(line, _)| line.strip_prefix("DELETE /api/v1/namespaces/ns/pods/"));
            deleted.extend(gone.map(str::to_owned));
            if !deleted.is_empty() {
                break;
            }
        }
        deleted
    }

    /// The node as its agent writes it now, seen by the controller.
    async fn beat(&self, name: &str, beat: &str) {
        self.node(name, "True", beat);
        assert!(self.look(name).await.is_empty());
    }

    fn taints(&self, name: &str) -> Vec<String> {
        let node = self.controller.monitor.nodes.get(&Key::cluster(name)).expect("node");
        let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        taints.map(|taint| taint.effect.clone()).collect()
    }

    fn is_ready(&self, name: &str) -> bool {
        self.controller.monitor.nodes.get(&Key::cluster(name)).is_some_and(|node| plan::is_ready(&node))
    }
}

async fn pass(seconds: u64) {
    clock::sleep(Duration::from_secs(seconds)).await;
}

const OLD: &str = "2001-01-01T00:00:00Z";
const FUTURE: &str = "2101-01-01T00:00:00Z";

#[tokio::test(start_paused = true)]
async fn heartbeat_age_is_measured_on_local_clock_from_observation() {
    let world = World::new();
    world.node("a", "True", OLD);
    world.node("b", "True", FUTURE);
    for name in ["a", "b"] {
        world.look(name).await;
    }
    pass(7).await;
    world.look("a").await;
    assert!(world.is_ready("a"), "a heartbeat from the past was seen only now");
    pass(1).await;
    world.node("a", "True", "2001-01-01T00:00:01Z");
    for name in ["a", "b"] {
        world.look(name).await;
    }
    assert_eq!((world.is_ready("a"), world.is_ready("b")), (true, false), "a heartbeat from the future does not help");
}

#[tokio::test(start_paused = true)]
async fn new_leader_continues_toleration_without_counting_the_outage() {
    let world = World::new();
    world.node("a", "True", OLD);
    world.node("b", "True", OLD);
    world.pod("p", "a", 30);
    for name in ["a", "b"] {
        world.look(name).await;
    }
    pass(8).await;
    world.beat("b", "2001-01-01T00:00:08Z").await;
    assert!(world.look("a").await.is_empty());
    pass(15).await;
    assert!(world.look("a").await.is_empty());

    pass(1000).await;
    world.controller.begin();
    for seconds in [14, 1] {
        assert!(world.look("a").await.is_empty());
        pass(seconds).await;
    }
    assert_eq!(world.look("a").await, ["p"]);
    let log = world.log.lock();
    let patch_sent = log.iter().find(|(line, _)| line.ends_with("/pods/p/status")).map(|(_, patch)| patch);
    let condition = &patch_sent.expect("told before it goes")["status"]["conditions"][0];
    assert_eq!(
        (&condition["type"], &condition["reason"]),
        (&json!("DisruptionTarget"), &json!("DeletionByTaintManager"))
    );
}

#[tokio::test(start_paused = true)]
async fn timers_restart_after_full_disruption() {
    let world = World::new();
    world.node("a", "True", OLD);
    world.node("b", "True", OLD);
    world.pod("p", "a", 30);
    for name in ["a", "b"] {
        world.look(name).await;
    }
    pass(8).await;
    for name in ["a", "b", "a", "b"] {
        assert!(world.look(name).await.is_empty());
    }
    assert_eq!(world.taints("a"), ["NoSchedule"], "nobody could take the pods");
    pass(1000).await;
    assert!(world.look("a").await.is_empty());
    world.beat("b", "2001-01-01T00:20:00Z").await;
    assert!(world.look("a").await.is_empty());
    assert_eq!(world.taints("a"), ["NoSchedule", "NoExecute"]);
    pass(29).await;
    assert!(world.look("a").await.is_empty());
    pass(1).await;
    assert_eq!(world.look("a").await, ["p"]);
}

/// The enqueued nodes.
fn asked(queue: &WorkQueue<Key>) -> Vec<String> {
    let mut names = Vec::new();
    while let Some(Some(key)) = queue.next().now_or_never() {
        queue.done(&key);
        names.push(key.name);
    }
    names
}

#[tokio::test(start_paused = true)]
async fn unreachable_nodes_are_evicted_one_per_ten_seconds() {
    let world = World::new();
    let (all, lost) = (["a", "b", "c", "d", "e"], ["d", "e"]);
    for name in all {
        world.node(name, "True", OLD);
        world.look(name).await;
    }
    pass(8).await;
    for name in &all[..3] {
        world.beat(name, "2001-01-01T00:00:08Z").await;
    }
    for name in lost {
        world.look(name).await;
    }
    assert_eq!(lost.map(|name| world.taints(name).len()), [2, 1], "both are closed, one is emptied");
    let outcome = world.controller.reconcile(&Key::cluster("e"), &world.lead).await.expect("reconciled");
    assert_eq!(outcome, Outcome::After(limits::EVICTION_PERIOD));
    pass(10).await;
    world.look("e").await;
    assert_eq!(world.taints("e"), ["NoSchedule", "NoExecute"]);
}

#[tokio::test(start_paused = true)]
async fn new_leader_evicts_nothing_before_a_heartbeat_from_a_ready_node() {
    let world = World::new();
    world.node("a", "Unknown", OLD);
    world.node("b", "True", OLD);
    let queue = WorkQueue::new();
    let intake = world.controller.monitor.intake.get().expect("watches").clone();
    let _open = intake.open(queue.clone());
    for name in ["a", "b", "a"] {
        world.look(name).await;
    }
    assert_eq!(world.taints("a"), ["NoSchedule"], "what b is said to be is hearsay");
    asked(&queue);
    world.beat("b", "2001-01-01T00:00:02Z").await;
    assert!(asked(&queue).contains(&"a".to_owned()), "its turn has come");
    world.look("a").await;
    assert_eq!(world.taints("a"), ["NoSchedule", "NoExecute"]);
}

#[tokio::test(start_paused = true)]
async fn new_leader_does_not_mistake_partial_disruption_for_a_lost_zone() {
    let world = World::new();
    for (name, ready) in [("a", "Unknown"), ("b", "Unknown"), ("c", "Unknown"), ("d", "True")] {
        let metadata = json!({"name": name, "labels": {"topology.kubernetes.io/zone": "z"}});
        let node = json!({"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        world.controller.monitor.nodes.apply(serde_json::from_value(node).expect("node"));
    }
    world.controller.begin();
    world.beat("other-zone", OLD).await;
    world.beat("other-zone", FUTURE).await;

    for name in ["a", "b", "c", "d", "a"] {
        world.look(name).await;
    }
    assert_eq!(world.taints("a"), ["NoSchedule"]);

    pass(8).await;
    world.look("d").await;
    assert_eq!(world.taints("d"), ["NoSchedule", "NoExecute"], "now the whole zone is lost");
}

#[tokio::test(start_paused = true)]
async fn lease_renewal_is_recorded_without_reconcile() {
    let world = World::new();
    let queue = WorkQueue::new();
    let _open = world.controller.monitor.intake.get().expect("watches").open(queue.clone());
    let renew = |holder: &str, at: u32| {
        let spec = json!({"holderIdentity": holder, "renewTime": format!("2026-01-01T00:00:{at:02}.000000Z")});
        let value = json!({"metadata": {"namespace": LEASES, "name": "a"}, "spec": spec});
        world.controller.monitor.leases.apply(serde_json::from_value(value).expect("lease"));
        asked(&queue)
    };
    world.node("a", "True", OLD);
    assert_eq!(renew("a", 1), ["a"]);
    world.look("a").await;
    assert_eq!(renew("a", 2), ["a"], "its first sign in this term may be what others wait for");
    world.look("a").await;
    for second in 3..9 {
        pass(7).await;
        assert!(renew("a", second).is_empty());
        world.node("a", "True", &format!("2026-01-01T00:00:{second:02}Z"));
        assert!(asked(&queue).is_empty(), "nor is its status news");
    }
    pass(7).await;
    world.look("a").await;
    assert!(world.is_ready("a"), "the last renewal counts");
    pass(1).await;
    assert_eq!(renew("a", 9), ["a"], "it was silent for too long");
    assert_eq!(renew("", 9), ["a"], "its session is gone");
    world.node("a", "False", OLD);
    assert_eq!(asked(&queue), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn overloaded_control_plane_marks_no_node_unreachable() {
    let world = World::new();
    world.beat("a", OLD).await;
    let overload = world.controller.monitor.liveness.monitor(|| async { true });
    tokio::select! {
        () = overload => (),
        () = async { pass(300).await; world.look("a").await; } => (),
    }
    pass(7).await;
    world.look("a").await;
    assert!(world.is_ready("a"));
    pass(1).await;
    world.look("a").await;
    assert!(!world.is_ready("a"), "the grace period has passed since the overload");
}

#[tokio::test(start_paused = true)]
async fn lease_renewal_missing_from_cache_keeps_node_ready() {
    let world = World::new();
    world.beat("a", OLD).await;
    *world.stored_lease.lock() = json!({"spec": {"renewTime": "2001-01-01T00:00:00.000000Z"}});
    pass(8).await;
    world.look("a").await;
    assert!(world.is_ready("a"));
}

#[tokio::test(start_paused = true)]
async fn denied_pod_status_blocks_neither_the_node_nor_other_pods() {
    let world = World::new();
    world.beat("a", OLD).await;
    world.ready_pod("denied", "a", json!([]));
    world.ready_pod("other", "a", json!([]));

    pass(8).await;
    world.look("a").await;

    assert!(!world.is_ready("a"));
    assert_eq!(world.taints("a"), ["NoSchedule"]);
    assert!(world.is_marked_not_ready("other"));

    world.beat("a", FUTURE).await;
    assert!(world.pending_pods().is_empty(), "the retry ends when the node is back");
}

#[tokio::test(start_paused = true)]
async fn denied_node_status_does_not_keep_its_pods_ready() {
    let world = World::new();
    world.beat("denied", OLD).await;
    world.ready_pod("p", "denied", json!([]));

    pass(8).await;
    assert!(world.controller.reconcile(&Key::cluster("denied"), &world.lead).await.is_err());
    world.write_pods().await;

    assert!(world.is_marked_not_ready("p"));
}

#[tokio::test(start_paused = true)]
async fn denied_eviction_blocks_no_other_and_is_withdrawn_with_the_taint() {
    let world = World::new();
    world.tainted_node("a", &["drain"]);
    for name in ["before", "denied", "later"] {
        world.ready_pod(name, "a", json!([]));
    }

    assert_eq!(world.look("a").await, ["before", "later"]);
    assert_eq!(world.pending_pods(), [Key::new("ns", "denied")]);

    world.tainted_node("a", &[]);
    world.look("a").await;
    assert!(world.pending_pods().is_empty());
}

#[tokio::test(start_paused = true)]
async fn pending_eviction_is_enqueued_once_and_ends_with_its_term() {
    let world = World::new();
    world.tainted_node("a", &["drain"]);
    world.ready_pod("p", "a", json!([]));
    let queue = WorkQueue::new();
    let _open = world.controller.monitor.intake.get().expect("watches").open(queue.clone());

    for enqueued in [vec!["p"], vec![]] {
        world.controller.reconcile(&Key::cluster("a"), &world.lead).await.expect("reconciled");
        assert_eq!(asked(&queue), enqueued);
    }

    let next_term = Lead { term: 2, ..world.lead.clone() };
    world.controller.reconcile(&Key::new("ns", "p"), &next_term).await.expect("reconciled");
    assert!(world.log.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn toleration_does_not_run_under_a_taint_that_is_tolerated_forever() {
    let world = World::new();
    let forever = json!({"key": "dedicated", "operator": "Exists"});
    let limited = json!({"key": "drain", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30});
    world.ready_pod("p", "a", json!([forever, limited]));
    let standing = ["dedicated"].as_slice();
    let both = ["dedicated", "drain"].as_slice();

    for (taints, seconds) in [(standing, 100), (both, 20), (standing, 100), (both, 29), (both, 1)] {
        world.tainted_node("a", taints);
        assert!(world.look("a").await.is_empty());
        pass(seconds).await;
    }

    assert_eq!(world.look("a").await, ["p"]);
}

#[tokio::test(start_paused = true)]
async fn undecodable_node_is_reported_and_marked_unreachable() {
    let node = fake_api::undecodable_node("damaged");
    let context = fake_api::context_with::<Node>(&[json!({"type": "ADDED", "object": node})]).await;
    assert!(pintle_client::failures::current().contains(&"Node damaged (informer)".to_owned()));
    let api = fake_api::FakeApi::new(move |_, _| (200, node.clone()));
    let controller = NodeLifecycle::new(&context, GRACE);

    for _ in 0..2 {
        controller.reconcile(&Key::cluster("damaged"), &api.lead).await.expect("reconciled");
        clock::sleep(GRACE).await;
    }
    assert_eq!(api.take_writes(), ["PATCH /api/v1/nodes/damaged/status"]);
}

#[tokio::test(start_paused = true)]
async fn undecodable_lease_does_not_keep_silent_node_ready() {
    let lease = json!({"metadata": {"namespace": LEASES, "name": "n"},
        "spec": {"acquireTime": "never", "renewTime": "2001-01-01T00:00:00.000000Z"}});
    let context = fake_api::context_with::<Lease>(&[json!({"type": "ADDED", "object": lease})]).await;
    let mut world = World::new();
    world.controller.monitor.leases = context.reflectors.of();
    *world.stored_lease.lock() = lease;
    world.node("n", "True", "2001-01-01T00:00:00Z");

    for is_ready in [true, false] {
        world.look("n").await;
        assert_eq!(plan::is_ready(&world.controller.monitor.nodes.list()[0]), is_ready);
        clock::sleep(GRACE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn taint_eviction_works_alone_but_ignores_a_taint_that_is_being_removed() {
    let world = World::new();
    let key = Key::cluster("denied");
    world.tainted_node("denied", &[plan::UNREACHABLE]);
    world.ready_pod("p", "denied", json!([]));

    world.controller.eviction.reconcile(&key, &world.lead).await.expect("reconciled");
    assert_eq!(world.pending_pods(), [Key::new("ns", "p")]);

    assert!(world.controller.reconcile(&key, &world.lead).await.is_err());
    assert!(world.pending_pods().is_empty());
}

#[tokio::test(start_paused = true)]
async fn heartbeat_of_another_condition_does_not_keep_node_ready() {
    let world = World::new();
    world.beat("a", OLD).await;
    pass(8).await;

    let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": OLD});
    let other = json!({"type": "KernelDeadlock", "status": "False", "lastHeartbeatTime": FUTURE});
    let node = json!({"metadata": {"name": "a"}, "status": {"conditions": [ready, other]}});
    world.controller.monitor.nodes.apply(serde_json::from_value(node).expect("node"));
    world.look("a").await;

    assert!(!world.is_ready("a"));
}

#[tokio::test(start_paused = true)]
async fn stale_lease_cache_does_not_make_an_unready_node_unknown() {
    let world = World::new();
    world.node("a", "False", OLD);
    world.ready_pod("p", "a", json!([]));
    world.look("a").await;
    pass(8).await;

    for (spec, is_lost) in [(json!({"renewTime": "2001-01-01T00:00:07.000000Z"}), false), (json!({}), true)] {
        *world.stored_lease.lock() = json!({"spec": spec});
        world.log.lock().clear();
        world.controller.reconcile(&Key::cluster("a"), &world.lead).await.expect("reconciled");
        world.write_pods().await;

        assert_eq!(world.log.lock().iter().any(|(line, _)| line.ends_with("/nodes/a/status")), is_lost);
        assert_eq!(world.is_marked_not_ready("p"), is_lost);
    }
}

#[tokio::test(start_paused = true)]
async fn node_is_marked_unknown_only_in_the_evaluated_version() {
    let world = World::new();
    world.beat("a", OLD).await;
    pass(8).await;

    world.controller.reconcile(&Key::cluster("a"), &world.lead).await.expect("reconciled");
    let (request, patch) = world.log.lock().remove(0);
    assert_eq!(request, "PATCH /api/v1/nodes/a/status");
    assert_eq!(patch["metadata"]["resourceVersion"], json!(world.version.get().to_string()));
}
