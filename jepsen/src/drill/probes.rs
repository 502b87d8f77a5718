//! The probes of a drill. Each repeats a small task that only one part of the cluster can complete, and records the
//! time of every success. An outage is the time between two successes.
//!
//! Probes avoid the server under a fault, as a perfect load balancer would, so that they measure the control plane
//! itself. A separate probe measures the kubeconfig's address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::Method;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::task::Group;
use serde_json::{Value, json};

use super::api::{Api, Failure};
use super::ledger::{Ledger, Write};
use super::manifests;
use super::pod::micros;
use super::record::{Probe, Record};

/// Time between two attempts of a probe, and so the resolution of its outages.
const PERIOD: Duration = Duration::from_millis(100);
/// Time between two looks at an object that is about to change, and between retries.
const POLL: Duration = Duration::from_millis(25);
/// A request without a response is repeated after this time. It may wait for a leader that is gone, long after the part
/// that the probe measures works again.
const HEDGE: Duration = Duration::from_millis(200);
/// Time for the first success of each probe.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Objects that share the numbers of the writes, so that each stays at a few kilobytes.
const LEDGERS: usize = 32;
/// No node has this label. The scheduler therefore reports the probe's pods as unschedulable, and they never run.
const NO_NODE: &str = "pintle-jepsen-no-node";

pub(super) struct Probes {
    front: Api,
    servers: Vec<Api>,
    namespace: String,
    began: Instant,
    /// The server under a fault.
    avoided: Mutex<Option<usize>>,
    turn: AtomicUsize,
    observed: Mutex<BTreeMap<Probe, Observed>>,
    ledger: Mutex<Ledger>,
}

#[derive(Default)]
struct Observed {
    successes: Vec<u64>,
    /// The latest error since the last success.
    error: Option<String>,
}

impl Probes {
    pub fn new(front: Api, servers: &[Api], namespace: &str) -> Self {
        Self {
            front,
            servers: servers.iter().map(Api::for_probes).collect(),
            namespace: namespace.to_owned(),
            began: clock::now(),
            avoided: Mutex::default(),
            turn: AtomicUsize::new(0),
            observed: Mutex::default(),
            ledger: Mutex::default(),
        }
    }

    /// Microseconds since the drill began.
    pub fn now(&self) -> u64 {
        micros(self.began.elapsed())
    }

    pub fn avoid(&self, server: Option<usize>) {
        *self.avoided.lock() = server;
    }

    /// Creates the probes' objects, starts the probes, and waits for their first successes.
    pub async fn start(self: &Arc<Self>, tasks: &Group) -> Result<()> {
        self.create_objects().await.context("the probes' objects were not created")?;
        self.at_fixed_rate(tasks, |probes| async move { probes.append().await });
        self.at_fixed_rate(tasks, |probes| async move {
            let read = probes.front.for_probes().get(&format!("/api/v1/namespaces/{}", probes.namespace)).await;
            probes.observe(Probe::Address, read.map(drop));
        });
        tasks.spawn_until_stopped("controllers-probe", Arc::clone(self).probe_controllers());
        tasks.spawn_until_stopped("scheduler-probe", Arc::clone(self).probe_scheduler());
        let deadline = clock::now() + START_TIMEOUT;
        while let Some(reason) = self.unavailable_since(0) {
            if clock::now() > deadline {
                bail!("{reason}");
            }
            clock::sleep(PERIOD).await;
        }
        Ok(())
    }

    /// Records a response of a node port, at most once in a period.
    pub fn observe_service(&self) {
        let mut observed = self.observed.lock();
        let successes = &mut observed.entry(Probe::Service).or_default().successes;
        if successes.last().is_none_or(|last| last + micros(PERIOD) <= self.now()) {
            successes.push(self.now());
        }
    }

    /// Describes the first part of the control plane that has had no success since `time`.
    pub fn unavailable_since(&self, time: u64) -> Option<String> {
        let observed = self.observed.lock();
        let has_succeeded = |probe: &Probe| observed.get(probe).and_then(|one| one.successes.last()) >= Some(&time);
        let probe = Probe::CONTROL_PLANE.into_iter().find(|probe| !has_succeeded(probe))?;
        let error = observed.get(&probe).and_then(|one| one.error.as_ref());
        Some(format!(
            "the {} did not respond{}",
            probe.name(),
            error.map(|error| format!(": {error}")).unwrap_or_default()
        ))
    }

    /// Reads all lists from `server`, and describes the writes that were lost or doubled.
    pub async fn verify_writes(&self, server: &Api) -> Result<Vec<String>, Failure> {
        let ledger = self.ledger.lock().clone();
        let list = server.get(&self.collection("/api/v1", "podtemplates")).await?;
        let objects = list["items"].as_array().ok_or_else(|| Failure::Unknown("the list has no items".to_owned()))?;
        let lists = objects.iter().filter_map(|object| object["template"]["spec"]["containers"][0]["args"].as_array());
        Ok(ledger.verify(&lists.flatten().filter_map(|number| number.as_str()?.parse().ok()).collect::<Vec<_>>()))
    }

    /// Copies the observations so far into `record`.
    pub fn finish(&self, record: &mut Record) {
        let observed = self.observed.lock();
        record.successes = observed.iter().map(|(probe, one)| (*probe, one.successes.clone())).collect();
        record.acknowledged_writes = self.ledger.lock().acknowledged();
        record.end = self.now();
    }

    async fn create_objects(&self) -> Result<(), Failure> {
        for number in 0..LEDGERS {
            let mut spec = pending_pod();
            // An empty list would be dropped, and a JSON patch cannot append to a missing one.
            spec["containers"][0]["args"] = json!(["writes"]);
            let ledger = json!({
                "apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": format!("ledger-{number}")},
                "template": {"spec": spec}});
            self.front.create(&self.collection("/api/v1", "podtemplates"), &ledger).await?;
        }
        let set = json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "probe"},
            "spec": {"replicas": 0, "selector": {"matchLabels": {"app": "probe"}},
                "template": {"metadata": {"labels": {"app": "probe"}}, "spec": pending_pod()}}});
        self.front.create(&self.collection("/apis/apps/v1", "replicasets"), &set).await.map(drop)
    }

    /// Begins an attempt in every period, whether or not earlier ones have ended. Their timeout bounds their number.
    fn at_fixed_rate<F>(self: &Arc<Self>, tasks: &Group, attempt: impl Fn(Arc<Self>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (probes, attempts) = (Arc::clone(self), tasks.clone());
        tasks.spawn_until_stopped("probe", async move {
            let mut ticker = clock::ticker(PERIOD);
            loop {
                ticker.tick().await;
                attempts.spawn_until_stopped("attempt", attempt(Arc::clone(&probes)));
            }
        });
    }

    pub async fn append(&self) {
        let number = self.ledger.lock().begin();
        let path = format!("{}/ledger-{}", self.collection("/api/v1", "podtemplates"), number % LEDGERS);
        let patch = json!([{"op": "add", "path": "/template/spec/containers/0/args/-", "value": number.to_string()}]);
        let response = self.server().send(Method::PATCH, &path, &patch).await;
        let outcome = match response {
            Ok(_) => Write::Acknowledged,
            Err(Failure::Rejected { .. }) => Write::Rejected,
            Err(Failure::Unknown(_)) => Write::Unknown,
        };
        self.ledger.lock().end(number, outcome);
        self.observe(Probe::Api, response.map(drop));
    }

    /// Changes an empty ReplicaSet, and waits until its controller has observed the new generation.
    async fn probe_controllers(self: Arc<Self>) {
        let path = format!("{}/probe", self.collection("/apis/apps/v1", "replicasets"));
        for turn in 1..=u32::MAX {
            let patch = json!([{"op": "add", "path": "/spec/minReadySeconds", "value": turn}]);
            let changed = self.until(Probe::Controllers, Method::PATCH, &path, &patch, 0, |_| true).await;
            let generation = changed["metadata"]["generation"].as_i64().unwrap_or(i64::MAX);
            let is_observed = |set: &Value| set["status"]["observedGeneration"].as_i64() >= Some(generation);
            self.until(Probe::Controllers, Method::GET, &path, &Value::Null, 0, is_observed).await;
            self.observe(Probe::Controllers, Ok::<_, Failure>(()));
            clock::sleep(PERIOD).await;
        }
    }

    /// Creates a pod that fits no node, and waits until the scheduler has said so.
    async fn probe_scheduler(self: Arc<Self>) {
        let pods = self.collection("/api/v1", "pods");
        let is_decided = |pod: &Value| {
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|condition| condition["type"] == "PodScheduled")
        };
        for turn in 1..=u32::MAX {
            let name = format!("probe-{turn}");
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": pending_pod()});
            let path = format!("{pods}/{name}");
            self.until(Probe::Scheduler, Method::POST, &pods, &pod, 409, |_| true).await;
            self.until(Probe::Scheduler, Method::GET, &path, &Value::Null, 0, is_decided).await;
            self.observe(Probe::Scheduler, Ok::<_, Failure>(()));
            self.until(Probe::Scheduler, Method::DELETE, &path, &Value::Null, 404, |_| true).await;
            clock::sleep(PERIOD).await;
        }
    }

    /// Repeats an idempotent request until its response `is_done`, or until it is rejected with the status `done_before`,
    /// which means that an earlier attempt took effect.
    async fn until(
        &self,
        probe: Probe,
        method: Method,
        path: &str,
        body: &Value,
        done_before: u16,
        is_done: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(self.server().send(method.clone(), path, body));
            let Ok(Some(response)) = clock::timeout(HEDGE, attempts.next()).await else { continue };
            match response {
                Ok(object) if is_done(&object) => return object,
                Ok(_) => self.observed.lock().entry(probe).or_default().error = None,
                Err(Failure::Rejected { code, .. }) if code == done_before => return Value::Null,
                Err(failure) => self.observe(probe, Err(failure)),
            }
            clock::sleep(POLL).await;
        }
    }

    fn observe(&self, probe: Probe, result: Result<(), impl std::fmt::Display>) {
        let mut observed = self.observed.lock();
        let observed = observed.entry(probe).or_default();
        // The time is read under the lock, so that successes are in order.
        observed.successes.extend(result.is_ok().then(|| self.now()));
        observed.error = result.err().map(|error| error.to_string());
    }

    /// The next server in turn that is not under a fault.
    pub fn server(&self) -> &Api {
        let next = || self.turn.fetch_add(1, Ordering::Relaxed) % self.servers.len();
        let (avoided, mut server) = (*self.avoided.lock(), next());
        while Some(server) == avoided {
            server = next();
        }
        &self.servers[server]
    }

    fn collection(&self, version: &str, resource: &str) -> String {
        format!("{version}/namespaces/{}/{resource}", self.namespace)
    }
}

fn pending_pod() -> Value {
    let mut spec = manifests::restricted_pod("none");
    spec["nodeSelector"] = json!({NO_NODE: "true"});
    spec
}
