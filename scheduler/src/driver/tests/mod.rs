//! The driver against a server that accepts or refuses bindings, with events fed by hand.

mod extenders;
mod gangs;
mod panics;

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::client::Body;
use parking_lot::Mutex;
use pintle_base::task;
use pintle_client::{Leadership, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use super::*;
use crate::framework::{BindError, CycleState, Sources};
use crate::intake;
use crate::plugins::{Budgets, SpreadDefaults};

struct World {
    sources: Sources,
    nodes: SharedReflector<Node>,
    pods: SharedReflector<PodView>,
    /// Requests as `METHOD last-path-element detail`.
    requests: mpsc::Receiver<String>,
    leadership: watch::Sender<Leadership>,
    group: task::Group,
    refuse: Arc<Mutex<u32>>,
    /// The status code of the next deletion, if it is not 0.
    refuse_deletes: Arc<Mutex<u16>>,
}

impl World {
    fn start() -> Self {
        Self::with(|_| ())
    }

    /// A scheduler whose plugins `change` has changed.
    fn with(change: impl FnOnce(&mut Profile)) -> Self {
        Self::of(Sources::default(), change)
    }

    fn of(sources: Sources, change: impl FnOnce(&mut Profile)) -> Self {
        let (sent, requests) = mpsc::channel(100);
        let (refuse, refuse_deletes) = (Arc::new(Mutex::new(0u32)), Arc::new(Mutex::new(0u16)));
        let (refusals, deletes) = (Arc::clone(&refuse), Arc::clone(&refuse_deletes));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (sent, refusals, deletes) = (sent.clone(), Arc::clone(&refusals), Arc::clone(&deletes));
            async move {
                let refused = request.uri().path().ends_with("/binding") && {
                    let mut left = refusals.lock();
                    *left = left.saturating_sub(1);
                    *left > 0
                };
                let name = request.uri().path().rsplit('/').next().unwrap_or_default();
                let (code, body) = match *request.method() {
                    _ if refused => (500, json!({"code": 500, "reason": "x", "message": "m"})),
                    http::Method::DELETE if *deletes.lock() != 0 => {
                        let code = std::mem::take(&mut *deletes.lock());
                        (code, json!({"code": code, "reason": "x", "message": "m"}))
                    }
                    http::Method::GET => (200, json!({"metadata": {"uid": name}})),
                    _ => (201, json!({})),
                };
                if let Some(line) = describe(request).await {
                    if line.contains("condition tardy") {
                        clock::sleep(Duration::from_secs(if line.contains("0/1") { 2 } else { 1 })).await;
                    }
                    sent.send(line).await?;
                }
                let response = http::Response::builder().status(code).body(body.to_string());
                Ok::<_, tower::BoxError>(response?)
            }
        });
        let (clients, group) = (Clients::in_process(service), task::Group::new("test"));
        let mut profile = Profile::standard("default-scheduler", SpreadDefaults::none(), Budgets::none());
        change(&mut profile);
        let shared = Shared::new(Arc::new(profile).into(), (limits::BACKOFF_FIRST, limits::BACKOFF_MAX));
        intake::connect(&sources, &shared);
        let (nodes, pods) = (sources.of(), sources.of());
        let (leadership, receiver) = watch::channel(Leadership::default());
        let reflectors = Reflectors::for_controllers(clients.unfenced(), &group);
        let driver = Driver::new(clients, reflectors, vec![Recorder::discarding()], shared, &Options::default());
        group.spawn("scheduler", driver.run(LeaderGate::new(receiver), group.token()));
        Self { sources, nodes, pods, requests, leadership, group, refuse, refuse_deletes }
    }

    fn lead(&self, leading: bool, term: u64) {
        self.leadership.send_replace(Leadership { leading, term });
    }

    fn node(&self, name: &str, cpu: &str) {
        let allocatable = json!({"cpu": cpu, "memory": "8Gi", "pods": "10"});
        let node = json!({"metadata": {"name": name}, "status": {"allocatable": allocatable}});
        self.nodes.apply(serde_json::from_value(node).expect("node"));
    }

    fn pod(&self, name: &str, cpu: &str, node: Option<&str>) {
        self.pod_of(name, cpu, node, 0);
    }

    fn pod_of(&self, name: &str, cpu: &str, node: Option<&str>, priority: i32) {
        let container = json!({"name": "a", "resources": {"requests": {"cpu": cpu}}});
        let mut spec = json!({"containers": [container], "schedulerName": "default-scheduler", "priority": priority});
        if let Some(node) = node {
            spec["nodeName"] = json!(node);
        }
        let pod = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": spec});
        self.pods.apply(serde_json::from_value(pod).expect("pod"));
    }

    async fn request(&mut self) -> String {
        clock::timeout(Duration::from_secs(60), self.requests.recv()).await.expect("in time").expect("a request")
    }

    async fn is_quiet(&mut self) -> bool {
        clock::timeout(Duration::from_millis(500), self.requests.recv()).await.is_err()
    }

    fn gone(&self, name: &str) {
        let pod = self.pods.get(&pintle_client::Key::new("ns", name)).expect("pod");
        self.pods.remove((*pod).clone());
    }

    async fn stop(self) {
        self.group.stop(Duration::from_secs(5)).await.expect("stops");
    }
}

async fn describe(request: http::Request<Body>) -> Option<String> {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let fence = request.headers().get("pintle-fence").and_then(|value| value.to_str().ok()).unwrap_or("-").to_owned();
    let body = request.into_body().collect_bytes().await.ok()?;
    let value: Value = serde_json::from_slice(&body).ok()?;
    if method == http::Method::DELETE {
        let uid = value["preconditions"]["uid"].as_str()?;
        return Some(format!("delete {uid} in {fence}, grace {}", value["gracePeriodSeconds"]));
    }
    let name = path.split('/').rev().nth(1)?.to_owned();
    if path.ends_with("/binding") {
        return Some(format!("bind {name} to {} in {fence}", value["target"]["name"].as_str()?));
    }
    let status = value["status"].as_object()?;
    let promise = status.get("nominatedNodeName").map(|node| format!(", promised {node}")).unwrap_or_default();
    let condition = &value["status"]["conditions"][0];
    let [reason, message] = ["reason", "message"].map(|field| condition[field].as_str().unwrap_or("-"));
    // The preemption part of the message has its own tests.
    let message = message.split(" preemption: ").next()?;
    Some(format!("condition {name} {reason} {message}{promise}"))
}

#[tokio::test(start_paused = true)]
async fn pods_are_bound_by_the_leader_only_and_once() {
    let mut world = World::start();
    world.node("n1", "4");
    world.pod("a", "1", None);
    assert!(world.is_quiet().await);
    world.lead(true, 7);
    assert_eq!(world.request().await, "bind a to n1 in 7");
    // The API shows a change of the pod that still has no node: the binding is under way.
    world.pod("a", "1", None);
    assert!(world.is_quiet().await);
    world.pod("a", "1", Some("n1"));
    world.lead(false, 8);
    world.pod("b", "1", None);
    assert!(world.is_quiet().await);
    world.lead(true, 9);
    assert_eq!(world.request().await, "bind b to n1 in 9");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_does_not_fit_is_told_so_and_tried_again_when_room_is_made() {
    let mut world = World::start();
    world.lead(true, 1);
    world.node("n1", "2");
    world.pod("big", "2", Some("n1"));
    world.pod("next", "1", None);
    assert_eq!(world.request().await, "condition next Unschedulable 0/1 nodes are available: 1 Insufficient cpu.");
    assert!(world.is_quiet().await);
    world.gone("big");
    assert_eq!(world.request().await, "bind next to n1 in 1");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_cannot_help_a_pod_does_not_wake_it() {
    let mut world = World::start();
    world.lead(true, 1);
    world.node("n1", "1");
    world.pod("big", "4", None);
    assert_eq!(world.all().await.len(), 1);
    world.node("n2", "2");
    assert_eq!(world.all().await, [""; 0], "or it would be told of two nodes");
    world.node("n2", "4");
    assert_eq!(world.request().await, "bind big to n2 in 1");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_last_word_about_a_pod_is_that_of_its_last_attempt() {
    let mut world = World::start();
    world.lead(true, 1);
    world.node("n1", "2");
    world.pod("big", "2", Some("n1"));
    world.pod("tardy", "2", None);
    assert!(world.is_quiet().await);
    world.pod("bigger", "2", Some("n2"));
    world.node("n2", "2");
    assert!(world.request().await.contains("0/1 nodes"));
    assert!(world.request().await.contains("0/2 nodes"));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn assumed_pods_take_their_room_at_once() {
    let mut world = World::start();
    world.lead(true, 1);
    world.node("n1", "1");
    for name in ["a", "b"] {
        world.pod(name, "1", None);
    }
    let mut seen = [world.request().await, world.request().await];
    seen.sort();
    assert_eq!(seen, ["bind a to n1 in 1", "condition b Unschedulable 0/1 nodes are available: 1 Insufficient cpu."]);
    world.stop().await;
}

/// There is one of something that every pod needs.
#[derive(Default)]
struct OneSeat(Mutex<Option<String>>);

/// Which pod has the seat.
#[derive(Clone)]
struct Taken(String);

impl crate::framework::Plugin for OneSeat {
    fn name(&self) -> &'static str {
        "OneSeat"
    }
}

impl crate::framework::Reserve for OneSeat {
    fn reserve(&self, state: &mut CycleState, pod: &PodInfo, _: &str) -> Result<(), crate::framework::Rejection> {
        let mut seat = self.0.lock();
        if seat.as_ref().is_some_and(|holder| *holder != pod.uid) {
            return Err(crate::framework::Rejection::new("no seat"));
        }
        state.put(Taken(pod.uid.clone()));
        *seat = Some(pod.uid.clone());
        Ok(())
    }

    fn unreserve(&self, _: &CycleState, pod: &PodInfo, _: &str) {
        self.0.lock().take_if(|holder| *holder == pod.uid);
    }
}

impl crate::framework::PreBind for OneSeat {
    fn pre_bind<'a>(
        &'a self,
        _: &'a kube::Client,
        state: &'a CycleState,
        pod: &'a PodInfo,
        _: &'a str,
    ) -> futures::future::BoxFuture<'a, Result<(), BindError>> {
        let is_taken = state.get::<Taken>().is_some_and(|taken| taken.0 == pod.uid);
        let refused = BindError::Refused { plugin: "OneSeat", reasons: "nothing was taken".to_owned() };
        Box::pin(std::future::ready(if is_taken { Ok(()) } else { Err(refused) }))
    }
}

#[tokio::test(start_paused = true)]
async fn what_one_pod_has_reserved_the_next_one_does_not_get() {
    let mut world = World::with(|profile| {
        let seat = Arc::new(OneSeat::default());
        profile.reserve.push(seat.clone());
        profile.pre_bind.push(seat);
    });
    world.lead(true, 1);
    world.node("n1", "4");
    for name in ["a", "b"] {
        world.pod(name, "1", None);
    }
    let mut seen = [world.request().await, world.request().await];
    seen.sort();
    assert_eq!(seen, ["bind a to n1 in 1", "condition b Unschedulable 0/1 nodes are available: 1 no seat."]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_binding_frees_the_node_and_is_tried_again() {
    let mut world = World::start();
    *world.refuse.lock() = 3;
    world.lead(true, 1);
    world.node("n1", "1");
    world.pod("a", "1", None);
    let mut lines = Vec::new();
    for _ in 0..5 {
        lines.push(world.request().await);
    }
    assert!(lines[1].starts_with("condition a SchedulerError"), "{lines:?}");
    lines.retain(|line| line.starts_with("bind"));
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(world.is_quiet().await);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn room_is_made_for_an_important_pod_which_is_told_where_and_bound_when_the_other_has_gone() {
    let mut world = World::start();
    world.lead(true, 3);
    world.node("n1", "2");
    world.pod_of("low", "2", Some("n1"), 0);
    world.pod_of("high", "2", None, 10);
    let request = world.request().await;
    assert_eq!(request, "condition high Unschedulable 0/1 nodes are available: 1 Insufficient cpu., promised \"n1\"");
    assert_eq!(
        world.request().await,
        "condition low PreemptionByScheduler default-scheduler: preempting to accommodate a higher priority pod"
    );
    assert_eq!(world.request().await, "delete low in 3, grace null");
    assert!(world.is_quiet().await);
    // A lower-priority pod does not get the capacity held for a nominated pod.
    world.pod_of("mid", "1", None, 5);
    assert!(world.request().await.starts_with("condition mid Unschedulable"));
    world.gone("low");
    assert_eq!(world.request().await, "bind high to n1 in 3");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_whose_victim_could_not_be_told_is_not_nominated_and_tried_again() {
    check_preemption_is_retried_after(500).await;
}

#[tokio::test(start_paused = true)]
async fn a_victim_that_admission_protects_is_not_taken_for_gone() {
    check_preemption_is_retried_after(422).await;
}

async fn check_preemption_is_retried_after(code: u16) {
    let mut world = World::start();
    world.lead(true, 3);
    world.node("n1", "2");
    world.pod_of("low", "2", Some("n1"), 0);
    *world.refuse_deletes.lock() = code;
    world.pod_of("high", "2", None, 10);
    let mut lines: Vec<String> = Vec::new();
    while lines.iter().filter(|line| line.starts_with("delete low")).count() < 2 {
        lines.push(world.request().await);
    }
    let void = lines.iter().position(|line| line == "condition high - -, promised null").expect("taken back");
    assert!(lines[void - 1].starts_with("delete low"), "{lines:?}");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_that_are_gone_take_no_memory_while_no_other_comes() {
    let mut world = World::start();
    world.lead(true, 1);
    world.node("n1", "4");
    world.pod("old", "1", Some("n1"));
    let held = Arc::downgrade(&world.pods.get(&pintle_client::Key::new("ns", "old")).expect("pod"));
    world.pod("new", "1", None);
    assert_eq!(world.request().await, "bind new to n1 in 1");
    world.gone("old");
    clock::sleep(limits::UNSCHEDULABLE_CHECK * 2).await;
    assert!(held.upgrade().is_none());
    world.stop().await;
}
