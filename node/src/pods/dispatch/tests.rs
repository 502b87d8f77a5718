//! Tests of a simulated node's pods from binding to confirmed deletion, against a stub server.

use std::convert::Infallible;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::Full;
use pintle_client::Recorder;
use pintle_proto::cri_v1::PodSandboxConfig;
use pintle_rules::fencing::{Holder, Ledger};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::csi::Drivers;
use crate::devices::Devices;
use crate::evictions::{Eviction, NODE_SHUTDOWN};
use crate::pods::config::{DnsSettings, NodeFacts};
use crate::pods::{NodeSetup, Statuses};
use crate::policies::Guard;
use crate::runtime::{Runtime, SimulatedRuntime};

pub(in crate::pods) const DEADLINE: Duration = Duration::from_secs(120);

/// A delete request. The server responds when the sender is used.
type Deletion = (String, oneshot::Sender<()>);

pub(in crate::pods) struct World {
    pub(super) runtime: Arc<SimulatedRuntime>,
    pub(in crate::pods) pods: SharedReflector<Pod>,
    deletions: mpsc::UnboundedReceiver<Deletion>,
    pub(in crate::pods) group: Group,
}

fn client(deletions: mpsc::UnboundedSender<Deletion>) -> kube::Client {
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let deletions = deletions.clone();
        async move {
            if request.method() == Method::DELETE {
                let name = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
                let (reply, replied) = oneshot::channel();
                deletions.send((name, reply)).expect("heard");
                replied.await.unwrap_or_default();
            }
            let response = Response::new(Full::new(Bytes::from_static(b"{\"metadata\":{}}")));
            Ok::<_, Infallible>(response)
        }
    });
    kube::Client::new(service, "default")
}

impl World {
    /// An agent on `runtime`, whose node has one CPU.
    fn new(runtime: Arc<SimulatedRuntime>) -> Self {
        let (world, dispatch) = Self::idle(runtime);
        world.group.spawn_until_stopped("pods", dispatch.run());
        world
    }

    /// Like `new`, but the test runs the dispatcher itself.
    fn idle(runtime: Arc<SimulatedRuntime>) -> (Self, Dispatch) {
        Self::idle_with(runtime, client)
    }

    /// Like `idle`, with another server.
    fn idle_with(
        runtime: Arc<SimulatedRuntime>,
        server: impl FnOnce(mpsc::UnboundedSender<Deletion>) -> kube::Client,
    ) -> (Self, Dispatch) {
        runtime.set_pod_cidr("10.244.1.0/24");
        let (sender, deletions) = mpsc::unbounded_channel();
        let client = server(sender);
        let group = Group::new("agent");
        let pods = SharedReflector::detached();
        let services = SharedReflector::detached();
        services.replace(Vec::new());
        let setup = NodeSetup {
            name: "w1".into(),
            data_dir: "/nowhere".into(),
            host_ips: vec!["10.0.0.1".into()],
            facts: NodeFacts {
                cgroup_root: "/none".into(),
                memory: 1 << 30,
                log_dir: "/nowhere".into(),
                dns: DnsSettings::default(),
                ..NodeFacts::default()
            },
            nodes: SharedReflector::detached(),
            drivers: Arc::new(Drivers::new("/nowhere".into(), "w1")),
            devices: Devices::new(Path::new("/nowhere"), group.clone()),
            guard: Guard::none(),
            pressed: watch::Sender::default(),
            allocatable: Amounts::of([("cpu", "1"), ("memory", "1Gi"), ("pods", "10")]),
        };
        let statuses = Statuses::start(client.clone(), &group);
        let recorder = Recorder::start(client.clone(), "kubelet", "w1", &group);
        let shown = Arc::clone(&runtime) as Arc<dyn Runtime>;
        let context = Context::new(client, statuses, recorder, services, shown, setup);
        let dispatch = Dispatch::new(Arc::new(context), pods.clone(), group.clone());
        (Self { runtime, pods, deletions, group }, dispatch)
    }

    async fn stop(self) {
        self.group.stop(DEADLINE).await.expect("agent stops");
    }

    /// Ids of running containers of this pod.
    pub(super) async fn running(&self, uid: &str) -> Vec<String> {
        let all = self.runtime.containers(Some(uid)).await.expect("list");
        all.into_iter().filter(|one| one.state == 1).map(|one| one.id).collect()
    }

    async fn until_running(&self, uid: &str) -> String {
        let wait = async {
            loop {
                match self.running(uid).await.pop() {
                    Some(id) => return id,
                    None => clock::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        clock::timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("{uid} never runs"))
    }

    pub(super) async fn until_empty(&self) {
        let wait = async {
            while !self.runtime.sandboxes(None).await.expect("list").is_empty() {
                clock::sleep(Duration::from_millis(10)).await;
            }
        };
        clock::timeout(DEADLINE, wait).await.expect("everything ends");
    }
}

/// A running agent whose server accepts and records all requests.
pub(in crate::pods) struct Recording {
    pub(in crate::pods) world: World,
    pub(in crate::pods) context: Arc<Context>,
    bodies: mpsc::UnboundedReceiver<String>,
}

impl Recording {
    pub(in crate::pods) fn start() -> Self {
        let (sender, bodies) = mpsc::unbounded_channel::<String>();
        let server = tower::service_fn(move |request: Request<kube::client::Body>| {
            let sender = sender.clone();
            async move {
                let body = request.into_body().collect_bytes().await.expect("body");
                let _ = sender.send(String::from_utf8_lossy(&body).into_owned());
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from_static(b"{\"metadata\":{}}"))))
            }
        });
        let (world, dispatch) = World::idle_with(Arc::default(), |_| kube::Client::new(server, "default"));
        let context = Arc::clone(&dispatch.context);
        world.group.spawn_until_stopped("pods", dispatch.run());
        Self { world, context, bodies }
    }

    /// Waits for the next request whose body contains `text`.
    pub(in crate::pods) async fn until_sent(&mut self, text: &str) {
        let wait = async { while !self.bodies.recv().await.expect("the server runs").contains(text) {} };
        clock::timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("no request has {text}"));
    }
}

fn pod(name: &str, cpu: &str) -> Pod {
    let container = json!({ "name": "main", "image": "x", "resources": { "requests": { "cpu": cpu } } });
    let metadata = json!({ "name": name, "namespace": "ns", "uid": name, "resourceVersion": "1" });
    serde_json::from_value(json!({ "metadata": metadata, "spec": { "containers": [container] } })).expect("pod")
}

#[tokio::test(start_paused = true)]
async fn pod_from_an_old_checkpoint_does_not_overwrite_its_start_time() {
    const EARLIER: &str = "2020-01-01T00:00:00Z";
    for (stored, want) in [(Some(EARLIER), EARLIER), (None, "startTime")] {
        let mut agent = Recording::start();
        agent.world.pods.seed(vec![pod("a", "100m")]);
        clock::sleep(DEADLINE).await;
        let sent: String = std::iter::from_fn(|| agent.bodies.try_recv().ok()).collect();
        assert!(sent.contains("containerStatuses") && !sent.contains("startTime"), "{sent}");

        let mut listed = pod("a", "100m");
        listed.metadata.resource_version = Some("2".to_owned());
        let status = json!({ "startTime": stored, "containerStatuses": [] });
        listed.status = serde_json::from_value(status).expect("status");
        agent.world.pods.replace(vec![listed]);
        agent.until_sent(want).await;
    }
}

#[test]
fn order_of_a_runtime_list_is_no_change() {
    let fingerprint = |states: [(&str, i32); 2]| {
        let mut fingerprint = Fingerprint::default();
        for (id, state) in states {
            fingerprint.include(id, state);
        }
        fingerprint
    };
    assert_eq!(fingerprint([("a", 1), ("b", 2)]), fingerprint([("b", 2), ("a", 1)]));
    assert_ne!(fingerprint([("a", 1), ("b", 2)]), fingerprint([("a", 2), ("b", 1)]));
}

fn sandbox_of(uid: &str) -> PodSandboxConfig {
    PodSandboxConfig { labels: [(label::POD_UID.to_owned(), uid.to_owned())].into(), ..Default::default() }
}

fn ending(name: &str, cpu: &str) -> Pod {
    let mut pod = deleted(&pod(name, cpu));
    pod.metadata.resource_version = Some("2".into());
    pod
}

#[tokio::test(start_paused = true)]
async fn a_deletion_is_confirmed_when_nothing_of_the_pod_is_left() {
    let mut world = World::new(Arc::default());
    world.pods.replace(vec![pod("a", "1")]);
    world.until_running("a").await;
    world.pods.apply(ending("a", "1"));
    let (name, reply) = clock::timeout(DEADLINE, world.deletions.recv()).await.expect("in time").expect("confirmed");
    assert_eq!(name, "a");
    let left = world.runtime.sandboxes(None).await.expect("list").len();
    assert_eq!((left, world.runtime.containers(None).await.expect("list").len()), (0, 0));
    reply.send(()).expect("waits");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_comes_in_place_of_a_deleted_one_finds_its_room_free() {
    let mut world = World::new(Arc::default());
    world.pods.replace(vec![pod("a", "1")]);
    world.until_running("a").await;
    world.pods.apply(ending("a", "1"));
    let (_, reply) = clock::timeout(DEADLINE, world.deletions.recv()).await.expect("in time").expect("confirmed");
    // The watch event arrives before the response to the deletion.
    world.pods.remove(ending("a", "1"));
    world.pods.apply(pod("b", "1"));
    world.until_running("b").await;
    reply.send(()).expect("waits");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_finished_pod_frees_its_resources_for_a_pod_in_the_same_batch() {
    let world = World::new(Arc::default());
    world.pods.replace(vec![pod("b", "1")]);
    world.until_running("b").await;
    let mut finished = pod("b", "1");
    finished.metadata.resource_version = Some("2".into());
    finished.status.get_or_insert_default().phase = Some("Succeeded".into());
    world.pods.replace(vec![pod("a", "1"), finished]);
    world.until_running("a").await;
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_keeps_pods_running_and_ends_none() {
    let runtime: Arc<SimulatedRuntime> = Arc::default();
    let earlier = World::new(Arc::clone(&runtime));
    earlier.pods.replace(vec![pod("a", "100m"), pod("b", "100m"), pod("c", "100m")]);
    for uid in ["a", "b", "c"] {
        earlier.until_running(uid).await;
    }
    let (a, b, c) = (earlier.running("a").await, earlier.running("b").await, earlier.running("c").await);
    earlier.stop().await;
    runtime.stop_container(&a[0], Duration::ZERO).await.expect("crashes");

    // The checkpoint predates b, and has c as being deleted.
    let world = World::new(Arc::clone(&runtime));
    runtime.run_sandbox(sandbox_of("s"), "").await.expect("sandbox");
    world.pods.seed(vec![pod("a", "100m"), ending("c", "100m")]);
    let again = world.until_running("a").await;
    assert_ne!(again, a[0], "it crashed");
    clock::sleep(10 * limits::RELIST).await; // several relists
    assert_eq!((world.running("b").await, world.running("c").await), (b, c), "nobody told that they end");
    assert_eq!(runtime.sandboxes(Some("s")).await.expect("list").len(), 1);
    assert_eq!(world.running("a").await, [again]);

    world.pods.replace(Vec::new());
    world.until_empty().await;
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_answers_in_time_comes_before_the_checkpoint() {
    let world = World::new(Arc::default());
    world.pods.seed(vec![pod("gone", "100m")]);
    clock::sleep(limits::CONFIRM_WAIT / 2).await;
    world.pods.replace(vec![pod("b", "100m")]);
    world.until_running("b").await;
    assert!(world.runtime.sandboxes(Some("gone")).await.expect("list").is_empty());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_of_the_list_is_no_orphan_while_it_has_no_worker_yet() {
    let runtime: Arc<SimulatedRuntime> = Arc::default();
    let (world, mut dispatch) = World::idle(Arc::clone(&runtime));
    for uid in ["a", "stranger"] {
        runtime.run_sandbox(sandbox_of(uid), "").await.expect("sandbox");
    }
    // The first complete list arrives after workers were last started, and the relist runs first.
    world.pods.replace(vec![pod("a", "1")]);
    dispatch.relist().await.expect("answers");
    assert_eq!(dispatch.workers.keys().collect::<Vec<_>>(), ["stranger"]);
    dispatch.reconcile();
    assert!(!dispatch.workers["a"].wanted.borrow().gone);
    world.until_running("a").await;
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_quarantined_pod_without_a_uid_is_no_orphan() {
    let (world, mut dispatch) = World::idle(Arc::default());
    for name in ["a", "stranger"] {
        let mut sandbox = sandbox_of(name);
        sandbox.labels.insert(label::POD_NAMESPACE.to_owned(), "ns".to_owned());
        sandbox.labels.insert(label::POD_NAME.to_owned(), name.to_owned());
        world.runtime.run_sandbox(sandbox, "").await.expect("sandbox");
    }
    let mut unidentified = pod("a", "1");
    unidentified.metadata.uid = None;
    world.pods.replace(Vec::new());
    world.pods.on_event(|_| panic!("planted, to quarantine the pod"));
    world.pods.apply(unidentified);

    dispatch.relist().await.expect("responds");
    assert_eq!(dispatch.workers.keys().collect::<Vec<_>>(), ["stranger"]);
    world.stop().await;
}

#[test]
fn a_silent_runtime_is_reported_at_first_then_once_a_minute_and_when_it_answers() {
    let (mut silence, start) = (Silence::default(), clock::now());
    let mut is_news = |second: u64, answers: bool| silence.is_news(answers, start + Duration::from_secs(second));
    assert!(!is_news(0, true), "nothing has changed");
    let lines: Vec<u64> = (1..=130).filter(|second| is_news(*second, false)).collect();
    assert_eq!(lines, [1, 61, 121]);
    assert!(is_news(131, true) && !is_news(132, true) && is_news(133, false));
}

#[tokio::test(start_paused = true)]
async fn static_pod_runs_whatever_happens_to_its_mirror_pod() {
    let mut agent = Recording::start();
    let store = agent.context.static_pods.clone();
    let statuses = crate::pods::mirror_status::run(Arc::clone(&agent.context), agent.world.pods.clone());
    agent.world.group.spawn_until_stopped("mirror-statuses", statuses);
    let mut mirror = pod("web", "100m");
    let annotations = ["mirror", "hash"].map(|name| (format!("kubernetes.io/config.{name}"), "own".to_owned()));
    mirror.metadata.annotations = Some(annotations.into());
    mirror.spec.as_mut().expect("spec").node_name = Some("w1".to_owned());
    agent.world.pods.seed(Vec::new());
    store.add_pod(&mirror).expect("valid");
    let container = agent.world.until_running("own").await;

    agent.world.pods.replace(vec![mirror.clone()]);
    agent.until_sent(r#""uid":"web""#).await;
    clock::sleep(DEADLINE).await;
    assert!(agent.world.running("web").await.is_empty());
    agent.world.pods.remove(mirror.clone());
    clock::sleep(DEADLINE).await;
    assert_eq!(agent.world.running("own").await, [container]);

    store.terminate(&mirror);
    clock::sleep(DEADLINE).await;
    assert!(store.pods.is_empty() && agent.world.running("own").await.is_empty());
    store.add_pod(&mirror).expect("valid");
    agent.world.until_running("own").await;
}

#[tokio::test(start_paused = true)]
async fn denied_status_gets_an_event_and_is_sent_again() {
    let is_denying = Arc::new(AtomicBool::new(true));
    let (accepted, mut bodies) = mpsc::unbounded_channel::<String>();
    let policy = Arc::clone(&is_denying);
    let server = tower::service_fn(move |request: Request<kube::client::Body>| {
        let is_denied = request.uri().path().ends_with("/status") && policy.load(Ordering::Relaxed);
        let accepted = accepted.clone();
        async move {
            if is_denied {
                let status = json!({ "kind": "Status", "status": "Failure", "code": 422, "reason": "Invalid",
                    "message": "denied by policy" });
                return Response::builder().status(422).body(Full::new(Bytes::from(status.to_string())));
            }
            let body = request.into_body().collect_bytes().await.expect("body");
            let _ = accepted.send(String::from_utf8_lossy(&body).into_owned());
            Ok(Response::new(Full::new(Bytes::from_static(b"{\"metadata\":{}}"))))
        }
    });
    let (world, dispatch) = World::idle_with(Arc::default(), |_| kube::Client::new(server, "default"));
    world.group.spawn_until_stopped("pods", dispatch.run());
    let mut until_accepted = async |text: &str| {
        let wait = async { while !bodies.recv().await.expect("the server runs").contains(text) {} };
        clock::timeout(limits::STATUS_DENIED_KEPT, wait).await.unwrap_or_else(|_| panic!("no request has {text}"));
    };

    world.pods.replace(vec![pod("a", "1")]);
    until_accepted("will retry: denied by policy").await;
    // From here on the status does not change, so only a retry can store it.
    clock::sleep(DEADLINE).await;
    is_denying.store(false, Ordering::Relaxed);
    until_accepted(r#""phase":"Running""#).await;
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn eviction_of_a_terminated_pod_is_dropped() {
    let (world, dispatch) = World::idle(Arc::default());
    let context = Arc::clone(&dispatch.context);
    world.group.spawn_until_stopped("pods", dispatch.run());
    let eviction = || Eviction { reason: "Evicted", message: String::new(), grace: 0 };
    world.pods.replace(vec![pod("a", "1")]);
    world.until_running("a").await;
    context.evictions.request("a", eviction());
    clock::sleep(DEADLINE).await;
    assert!(world.running("a").await.is_empty());

    context.evictions.request("a", eviction());
    clock::sleep(limits::RELIST * 3).await;
    assert!(context.evictions.take("a").is_none());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failed_image_garbage_collection_is_retried_before_its_interval() {
    let (world, dispatch) = World::idle(Arc::default());
    world.pods.replace(Vec::new());
    world.runtime.faults.lock().failing_image_lists = 2;

    let settings = crate::pressure::Settings { images: (85, 80), ..crate::pressure::Settings::none() };
    let manager = crate::pressure::run(Arc::clone(&dispatch.context), world.pods.clone(), settings);
    assert!(clock::timeout(crate::limits::IMAGE_GC_INTERVAL / 2, Box::pin(manager)).await.is_err());
    assert_eq!(world.runtime.faults.lock().failing_image_lists, 0);
}

#[tokio::test(start_paused = true)]
async fn image_from_a_checkpoint_replaces_no_running_container() {
    let runtime: Arc<SimulatedRuntime> = Arc::default();
    let earlier = World::new(Arc::clone(&runtime));
    earlier.pods.replace(vec![pod("a", "100m")]);
    let containers = vec![earlier.until_running("a").await];
    earlier.stop().await;

    let mut other = pod("a", "100m");
    other.spec.as_mut().expect("spec").containers[0].image = Some("y".to_owned());
    let world = World::new(runtime);
    world.pods.seed(vec![other.clone()]);
    clock::sleep(DEADLINE).await;
    assert_eq!(world.running("a").await, containers);

    world.pods.replace(vec![other]);
    clock::sleep(DEADLINE).await;
    assert_ne!(world.running("a").await, containers);
}

#[tokio::test(start_paused = true)]
async fn node_shutdown_does_not_fail_a_pod_whose_success_the_api_lacks() {
    let mut job = pod("a", "100m");
    let spec = job.spec.as_mut().expect("spec");
    spec.restart_policy = Some("Never".to_owned());
    spec.containers[0].command = Some(vec!["true".to_owned()]);
    let mut agent = Recording::start();
    agent.world.pods.replace(vec![job.clone()]);
    agent.until_sent("Succeeded").await;

    // The update wakes the worker between two relists, before the dispatcher can drop the eviction.
    clock::sleep(crate::limits::RELIST / 2).await;
    agent.context.evictions.request("a", Eviction { reason: NODE_SHUTDOWN, message: String::new(), grace: 1 });
    job.metadata.resource_version = Some("2".to_owned());
    agent.world.pods.apply(job);

    clock::sleep(DEADLINE).await;
    let sent: String = std::iter::from_fn(|| agent.bodies.try_recv().ok()).collect();
    assert!(!sent.contains("DisruptionTarget"), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn pod_starts_without_a_backoff_when_fencing_permits_it_again() {
    let mut agent = Recording::start();
    agent.context.fencing.lock().holder = Holder::resume(Some(Ledger::default()), None);
    agent.world.pods.replace(vec![pod("u-1", "100m")]);
    agent.until_sent(crate::fencing_gate::NO_PERMIT).await;
    clock::sleep(Duration::from_secs(20)).await;
    assert!(agent.world.running("u-1").await.is_empty());

    agent.context.fencing.lock().holder = Holder::default();
    clock::sleep(Duration::from_secs(1)).await;
    assert_eq!(agent.world.running("u-1").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn hung_network_plugin_holds_no_fencing_permit() {
    let agent = Recording::start();
    agent.world.runtime.faults.lock().sandbox_delay = Some(DEADLINE);
    agent.world.pods.replace(vec![pod("u-1", "100m")]);
    clock::sleep(DEADLINE / 2).await;
    assert!(agent.world.running("u-1").await.is_empty());
    assert!(agent.context.fencing.lock().starting.is_empty());
}
