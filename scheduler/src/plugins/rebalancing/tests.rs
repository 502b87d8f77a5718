//! Tests of rounds against a mock server for reads and evictions. Evicted pods are recreated and placed by the real
//! cycle.

use std::collections::BTreeMap;

use http_body_util::BodyExt;
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Node, ReplicationController};
use kube::client::Body;
use parking_lot::Mutex;
use pintle_base::{rng, task};
use pintle_client::Key;

use super::*;
use crate::cycle::Cycle;
use crate::framework::CycleState;
use crate::plugins::{Budgets, SpreadDefaults};
use crate::state::Cache;

#[derive(Default)]
struct Server {
    /// Whole pods, by name.
    pods: BTreeMap<String, Value>,
    /// Status codes for the evictions of pods, by name.
    refusals: BTreeMap<String, u16>,
    evicted: Vec<String>,
    events: Vec<String>,
}

impl Server {
    fn answer(&mut self, path: &str, body: &Value) -> (u16, Value) {
        match path.split('/').skip(5).collect::<Vec<_>>()[..] {
            ["pods", name] => (200, self.pods[name].clone()),
            ["pods", name, "eviction"] if self.refusals.contains_key(name) => {
                (self.refusals[name], json!({"code": self.refusals[name], "reason": "r", "message": "m"}))
            }
            ["pods", name, "eviction"] => {
                assert_eq!(body["deleteOptions"]["preconditions"]["uid"], self.pods[name]["metadata"]["uid"]);
                self.evicted.push(name.to_owned());
                (201, json!({}))
            }
            _ => {
                self.events.extend(["reason", "message"].map(|field| body[field].as_str().unwrap_or("").to_owned()));
                (201, body.clone())
            }
        }
    }
}

struct World {
    plugin: Rebalancing,
    sources: Sources,
    profile: Arc<Profile>,
    server: Arc<Mutex<Server>>,
    client: kube::Client,
    recorder: Recorder,
    nodes: BTreeMap<String, Node>,
    cursor: String,
    _group: task::Group,
}

impl World {
    /// Nodes of 10 CPUs and 10 GiB.
    fn new(args: Value, nodes: &[&str]) -> Self {
        rng::seed(1);
        let (sources, server, group) = (Sources::default(), Arc::<Mutex<Server>>::default(), task::Group::new("test"));
        let served = Arc::clone(&server);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let server = Arc::clone(&served);
            async move {
                let (head, body) = request.into_parts();
                let body = serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
                let (code, response) = server.lock().answer(head.uri.path(), &body);
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
            }
        });
        let client = pintle_client::in_process(service, None);
        let mut world = Self {
            plugin: Rebalancing::new(&arguments(&args).expect("args"), &sources).expect("plugin"),
            profile: Arc::new(Profile::standard("default-scheduler", SpreadDefaults::none(), Budgets::none())),
            recorder: Recorder::start(client.clone(), "scheduler", "", &group),
            nodes: BTreeMap::new(),
            cursor: String::new(),
            _group: group,
            sources,
            server,
            client,
        };
        nodes.iter().for_each(|name| world.node(name, json!({})));
        world
    }

    /// Six workloads of one pod each on node `a`, none on `b`; `change` is for each pod.
    fn lopsided(args: Value, change: Value) -> Self {
        let world = Self::new(args, &["a", "b"]);
        (0..6).for_each(|at| world.workload(&format!("w{at}"), &["a"], &change));
        world
    }

    fn node(&mut self, name: &str, spec: Value) {
        let node = json!({"metadata": {"name": name}, "spec": spec,
            "status": {"allocatable": {"cpu": "10", "memory": "10Gi", "pods": "110"}}});
        self.nodes.insert(name.to_owned(), serde_json::from_value(node).expect("node"));
    }

    /// A ReplicaSet with a pod of 1 CPU and 1 GiB on each of `nodes`.
    fn workload(&self, name: &str, nodes: &[&str], change: &Value) {
        self.sources.of::<ReplicaSet>().apply(owner(name, nodes.len(), ""));
        for (at, node) in nodes.iter().enumerate() {
            let mut pod = json!({
                "metadata": {"name": format!("{name}-{at}"), "namespace": "ns", "uid": rng::uuid(), "ownerReferences": owners("ReplicaSet", name)},
                "spec": {"nodeName": node, "containers": [{"name": "c", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]},
                "status": {"startTime": "2020-01-01T00:00:00Z", "conditions": [{"type": "Ready", "status": "True"}]}});
            for (part, fields) in change.as_object().into_iter().flatten() {
                fields.as_object().into_iter().flatten().for_each(|(field, value)| pod[part][field] = value.clone());
            }
            self.put(pod);
        }
    }

    /// The server has the whole pod, the reflector one without volumes.
    fn put(&self, mut pod: Value) {
        self.server.lock().pods.insert(pod["metadata"]["name"].as_str().expect("name").to_owned(), pod.clone());
        pod["spec"]["volumes"] = Value::Null;
        self.sources.of::<Pod>().apply(serde_json::from_value(pod).expect("pod"));
    }

    fn snapshot(&self) -> Snapshot {
        let (mut cache, mut snapshot) = (Cache::default(), Snapshot::default());
        self.nodes.values().for_each(|node| cache.set_node(node));
        let mut bound_pods = crate::state::BoundPods::default();
        for pod in self.sources.pods().list() {
            if let Some(node) = pod.node() {
                cache.set_pod_on(&Arc::new(bound_pods.info(&pod)), node);
            }
        }
        cache.refresh(&mut snapshot);
        snapshot
    }

    fn counts(&self) -> Vec<usize> {
        self.snapshot().nodes.iter().map(|node| node.pods.len()).collect()
    }

    /// The names of the pods that a round evicts. Each is replaced by one that is old enough at once.
    async fn round(&mut self) -> Vec<String> {
        let (snapshot, after) = (self.snapshot(), self.cursor.clone());
        self.cursor = self.plugin.round(&self.client, &self.recorder, &self.profile, snapshot, after).await;
        let (evicted, pods) = (std::mem::take(&mut self.server.lock().evicted), self.sources.of::<Pod>());
        let gone: Vec<_> = evicted.iter().filter_map(|name| pods.get(&Key::new("ns", name))).collect();
        gone.iter().for_each(|pod| pods.remove(Pod::clone(pod)));
        for pod in gone {
            let (new, mut state) = (as_if_new(&pod, ""), CycleState::default());
            let placed = Cycle::new(None).schedule(&self.profile, &self.snapshot(), &new, &mut state).expect("a node");
            let mut pod = json!(*pod);
            (pod["spec"]["nodeName"], pod["metadata"]["uid"]) = (json!(placed.node), json!(rng::uuid()));
            self.put(pod);
        }
        evicted
    }

    /// Reason and message of each event.
    async fn events(&self) -> Vec<String> {
        // The paused clock moves only when the recorder has nothing left to do.
        clock::sleep(Duration::from_secs(1)).await;
        self.server.lock().events.clone()
    }
}

fn owners(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}])
}

fn owner<K: serde::de::DeserializeOwned>(name: &str, replicas: usize, node: &str) -> K {
    let set = json!({"metadata": {"name": name, "namespace": "ns", "uid": name},
        "spec": {"replicas": replicas, "selector": {}, "template": {"spec": {"nodeName": node}}}});
    serde_json::from_value(set).expect("owner")
}

#[tokio::test(start_paused = true)]
async fn a_lopsided_cluster_converges_and_then_stays_still() {
    let mut world = World::new(json!({"minGain": 1, "maxMoves": 3, "sample": 7}), &["a", "b", "c", "d"]);
    (0..5).for_each(|at| world.workload(&format!("w{at}"), &["a", "a", "b", "b"], &Value::Null));
    let unevenness = |world: &World| world.counts().iter().map(|pods| pods * pods).sum::<usize>();
    let mut moves = Vec::new();
    for _ in 0..20 {
        let (before, moved) = (unevenness(&world), world.round().await.len());
        assert!(unevenness(&world) + 2 * moved <= before, "every move makes the cluster more even");
        moves.push(moved);
    }
    assert_eq!(world.counts(), [5, 5, 5, 5]);
    assert_eq!(moves.iter().max(), Some(&3));
    assert_eq!(moves[10..], [0; 10]);
}

#[tokio::test(start_paused = true)]
async fn the_moves_of_one_round_do_not_overshoot() {
    for (min_gain, moves) in [(1, 3), (30, 2), (51, 0)] {
        let mut world = World::lopsided(json!({"minGain": min_gain, "maxMoves": 100}), Value::Null);
        assert_eq!((world.round().await.len(), world.round().await.len()), (moves, 0), "{min_gain}");
    }
}

#[tokio::test(start_paused = true)]
async fn some_pods_never_go() {
    let annotated = |key: &str, value: &str| json!({"metadata": {"annotations": {key: value}}});
    let volume = |source: &str| json!({"spec": {"volumes": [{"name": "v", source: {}}]}});
    for change in [
        annotated("pintle.io/rebalance", "false"),
        annotated("kubernetes.io/config.mirror", "x"),
        volume("emptyDir"),
        volume("hostPath"),
        volume("ephemeral"),
        json!({"metadata": {"ownerReferences": []}}),
        json!({"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z"}}),
        json!({"spec": {"priority": 2_000_000_000}}),
        json!({"spec": {"schedulerName": "other"}}),
        json!({"spec": {"schedulingGroup": {"podGroupName": "g"}}}),
        json!({"spec": {"resourceClaims": [{"name": "gpu"}]}}),
        json!({"status": {"conditions": []}}),
        json!({"status": {"startTime": pintle_client::object::time_now()}}),
    ] {
        assert_eq!(World::lopsided(Value::Null, change.clone()).round().await, [""; 0], "{change}");
    }
    let willing =
        json!({"metadata": {"annotations": {"pintle.io/rebalance": "true"}}, "spec": volume("emptyDir")["spec"]});
    assert_eq!(World::lopsided(Value::Null, willing).round().await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn one_pod_of_a_workload_goes_and_only_if_a_controller_makes_it_again() {
    for (kind, replicas, node, moves) in [
        ("ReplicaSet", 8, "", 1),
        ("StatefulSet", 8, "", 1),
        ("ReplicationController", 8, "", 1),
        ("DaemonSet", 8, "", 0),
        ("Job", 8, "", 0),
        ("ReplicaSet", 9, "", 0),
        ("ReplicaSet", 8, "a", 0),
    ] {
        let mut world = World::new(Value::Null, &["a", "b"]);
        world.workload("w", &["a"; 8], &json!({"metadata": {"ownerReferences": owners(kind, "w")}}));
        world.sources.of::<ReplicaSet>().apply(owner("w", replicas, node));
        world.sources.of::<StatefulSet>().apply(owner("w", replicas, node));
        world.sources.of::<ReplicationController>().apply(owner("w", replicas, node));
        assert_eq!(world.round().await.len(), moves, "{kind} {replicas} {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_pod_goes_while_another_of_its_workload_is_not_ready() {
    let mut world = World::new(Value::Null, &["a", "b"]);
    world.workload("w", &["a"; 8], &Value::Null);
    let mut pod = world.server.lock().pods["w-3"].clone();
    for (ready, moves) in [("False", 0), ("True", 1)] {
        pod["status"]["conditions"][0]["status"] = json!(ready);
        world.put(pod.clone());
        assert_eq!(world.round().await.len(), moves);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_leaves_a_node_that_no_longer_fits_if_another_does_but_not_for_a_cordon() {
    let mut world = World::new(Value::Null, &["a"]);
    let tainted = |key: &str| json!({"taints": [{"key": key, "effect": "NoSchedule"}]});
    world.workload("w", &["a"], &Value::Null);
    world.node("a", tainted("special"));
    assert!(world.round().await.is_empty(), "no other node");
    world.node("b", json!({}));
    for cordon in [json!({"unschedulable": true}), tainted("node.kubernetes.io/unschedulable")] {
        world.node("a", cordon);
        assert!(world.round().await.is_empty());
    }
    world.node("a", tainted("special"));
    assert_eq!(world.round().await, ["w-0"]);
    let why = "it no longer fits there (TaintToleration: node(s) had untolerated taint(s)), and node b takes it";
    assert_eq!(world.events().await, ["Rebalanced", &format!("Evicted from node a: {why}")]);
}

#[tokio::test(start_paused = true)]
async fn a_budget_keeps_its_pod_and_an_error_ends_the_round() {
    let refusing = |code| {
        let world = World::lopsided(json!({"maxMoves": 1}), Value::Null);
        let mut pods = world.sources.of::<Pod>().list();
        pods.sort_by_key(|pod| pod.metadata.uid.clone());
        let names: Vec<String> = pods.iter().filter_map(|pod| pod.metadata.name.clone()).collect();
        world.server.lock().refusals.insert(names[0].clone(), code);
        (world, names[1].clone())
    };
    let (mut world, second) = refusing(429);
    assert_eq!((world.round().await, world.events().await.len()), (vec![second], 2));
    let (mut world, second) = refusing(500);
    assert_eq!((world.round().await, world.round().await), (vec![], vec![second]));
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_tells_after_each_interval_and_evicts_nothing() {
    let world = World::lopsided(json!({"dryRun": true, "maxMoves": 1, "interval": "1m"}), Value::Null);
    let look = || world.snapshot();
    let run = world.plugin.run(&world.client, &world.recorder, &world.profile, &look);
    assert!(clock::timeout(Duration::from_secs(150), run).await.is_err());
    let event =
        ["WouldRebalance", "Would be evicted from node a: node b is better by 50 points (NodeResourcesFit +50)"];
    assert_eq!(world.events().await, [event, event].concat());
    assert!(world.server.lock().evicted.is_empty());
}

#[test]
fn wrong_arguments_are_named() {
    let error = |args| Rebalancing::build(&args, &Sources::default()).err().expect("an error");
    assert_eq!(error(json!({"minGain": 0})), "minGain: Invalid value: 0: not in valid range [1, 10000]");
    assert!(error(json!({"interval": "10ms"})).starts_with("interval: "));
}
