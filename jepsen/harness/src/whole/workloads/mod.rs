//! Workloads that keep a whole cluster's controllers, allocators and nodes busy during the faults.
//!
//! This file sends the requests. [`invariants`] checks the objects that result, and [`journal`] the containers.

mod findings;
mod invariants;
mod journal;
mod manifests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Group;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use self::invariants::{Invariants, Kind, Report};
use self::manifests::{QUOTA, REPLICAS, STATEFUL_SET, STATELESS_SET};
use crate::history::Outcome;
use crate::load::REQUEST_TIMEOUT;
use crate::objects::{Server, WHOLE, informer};
use crate::operator::admin::retry;

const CORE: &str = "/api/v1/namespaces/workloads";
const SETS: &str = "/apis/apps/v1/namespaces/workloads/statefulsets";
const JOBS: &str = "/apis/batch/v1/namespaces/workloads/jobs";
/// The interval at which all servers get competing requests.
const RACE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a Job is created and a StatefulSet's pod is deleted.
const POD_INTERVAL: Duration = Duration::from_secs(12);
const MOST_RUNNING_JOBS: usize = 2;
/// The interval of the Deployment's updates beside these workloads. More pod starts would saturate two cores.
pub const ROLLOUT_INTERVAL: Duration = Duration::from_secs(30);
/// Longer than the backoff of a Job whose pods have failed several times.
const FINISH_TIMEOUT: Duration = Duration::from_secs(420);

pub fn has_condition(object: &Value, kind: &str) -> bool {
    let is_true = |condition: &Value| condition["type"] == kind && condition["status"] == "True";
    object["status"]["conditions"].as_array().is_some_and(|conditions| conditions.iter().any(is_true))
}

/// The path that lists the workloads' pods on a node.
pub fn pods_on(node: &str) -> String {
    format!("{CORE}/pods?fieldSelector=spec.nodeName%3D{node}")
}

#[derive(Clone)]
pub struct Workloads {
    servers: Vec<Server>,
    /// The directory of the journal. All nodes are on this machine, so all pods can mount it.
    shared: PathBuf,
    invariants: Arc<Mutex<Invariants>>,
}

impl Workloads {
    /// Creates the workloads, and waits until their pods run. Clients run in `load`, and watches in `watches`.
    pub async fn begin(servers: &[Server], dir: &Path, seed: u64, load: &Group, watches: &Group) -> Result<Self> {
        let workloads = Self { servers: servers.to_vec(), shared: dir.join("shared"), invariants: Arc::default() };
        std::fs::create_dir_all(&workloads.shared).context("create the journal's directory")?;
        let namespace = serde_json::json!({"metadata": {"name": "workloads"}});
        workloads.create("/api/v1/namespaces", &namespace).await?;
        workloads.create(&format!("{CORE}/resourcequotas"), &manifests::quota()).await?;
        for set in [STATELESS_SET, STATEFUL_SET] {
            workloads.create(SETS, &manifests::stateful_set(set, &workloads.shared)).await?;
        }
        if let Err(error) = retry("start the StatefulSets", || workloads.check_sets()).await {
            bail!("{error:#}; Events:{}", workloads.events().await);
        }
        for (kind, path) in [
            (Kind::Pod, format!("{CORE}/pods")),
            (Kind::Job, JOBS.to_owned()),
            (Kind::Service, format!("{CORE}/services")),
            (Kind::ConfigMap, format!("{CORE}/configmaps")),
            (Kind::Claim, format!("{CORE}/persistentvolumeclaims")),
            (Kind::Volume, "/api/v1/persistentvolumes".to_owned()),
        ] {
            let invariants = Arc::clone(&workloads.invariants);
            let informer = informer::run(servers.to_vec(), path, move |event| invariants.lock().observe(kind, event));
            watches.spawn_until_stopped("informer", informer);
        }
        for (server, number) in servers.iter().zip(1..) {
            load.spawn_until_stopped("races", race(server.clone(), SmallRng::seed_from_u64(seed ^ number)));
        }
        load.spawn_until_stopped("pods", workloads.clone().churn_pods(SmallRng::seed_from_u64(seed)));
        Ok(workloads)
    }

    /// Waits until the workloads have settled, and saves the journal beside `history`.
    pub async fn finish(&self, history: &Path) -> Result<Report> {
        let deadline = clock::now() + FINISH_TIMEOUT;
        let unsettled = loop {
            match retry("after the faults", || self.check_settled()).await {
                Err(error) if clock::now() < deadline => println!("          waiting: {error:#}"),
                result => break result.err().map(|error| format!("{error:#}")),
            }
        };
        let journal = std::fs::read_to_string(self.shared.join("journal")).context("read the containers' journal")?;
        std::fs::write(history.with_file_name("containers.log"), &journal).context("keep the containers' journal")?;
        let mut report = self.invariants.lock().finish(&journal);
        report.violations.extend(unsettled);
        Ok(report)
    }

    async fn create(&self, path: &str, object: &Value) -> Result<()> {
        retry(path, || async {
            match self.servers[0].call(Method::POST, path, WHOLE, object).await {
                Ok(_) => Ok(()),
                Err(Outcome::Refused(why)) if why.starts_with("409") => Ok(()),
                Err(outcome) => bail!("{outcome:?}"),
            }
        })
        .await
    }

    async fn check_sets(&self) -> Result<()> {
        for name in [STATELESS_SET, STATEFUL_SET] {
            let set = self.servers[0].call(Method::GET, &format!("{SETS}/{name}"), WHOLE, &Value::Null).await;
            let set = set.map_err(|outcome| anyhow::anyhow!("{outcome:?}"))?;
            ensure!(set["status"]["readyReplicas"] == REPLICAS, "StatefulSet {name} is not ready: {}", set["status"]);
        }
        Ok(())
    }

    /// One line for each Event of the workloads. They say why a pod waits, and are gone with the cluster.
    async fn events(&self) -> String {
        let line = |event: &Value| {
            format!("\n  {} {}: {}", event["involvedObject"]["name"], event["reason"], event["message"])
        };
        match self.servers[0].call(Method::GET, &format!("{CORE}/events"), WHOLE, &Value::Null).await {
            Ok(list) => list["items"].as_array().into_iter().flatten().map(line).collect(),
            Err(outcome) => format!(" not available: {outcome:?}"),
        }
    }

    async fn check_settled(&self) -> Result<()> {
        let running = self.invariants.lock().running_jobs().first().cloned();
        if let Some(job) = running {
            bail!("Job {job} is not complete");
        }
        self.check_sets().await
    }

    async fn churn_pods(self, mut random: SmallRng) {
        for (number, server) in (1_u64..).zip(self.servers.iter().cycle()) {
            if self.invariants.lock().running_jobs().len() < MOST_RUNNING_JOBS {
                attempt(server, Method::POST, JOBS, &manifests::job(&format!("job-{number}"), &self.shared)).await;
            }
            let set = [STATELESS_SET, STATEFUL_SET].choose(&mut random).unwrap_or(&STATELESS_SET);
            let pod = format!("{CORE}/pods/{set}-{}", random.random_range(0..REPLICAS));
            attempt(server, Method::DELETE, &pod, &Value::Null).await;
            clock::sleep(POD_INTERVAL).await;
        }
    }
}

/// Creates and deletes Services and ConfigMaps at one server. The other servers get requests for the same node ports,
/// addresses and quota at the same moments.
async fn race(server: Server, mut random: SmallRng) {
    let mut ticker = clock::ticker(RACE_INTERVAL);
    loop {
        ticker.tick().await;
        let mut name = || format!("o{}", random.random_range(0..QUOTA * 2));
        let (new_map, old_map, service) = (name(), name(), name());
        let contended = random.random_bool(0.7).then(|| (random.random_range(0..2), random.random_range(0..2)));
        attempt(&server, Method::POST, &format!("{CORE}/configmaps"), &manifests::config_map(&new_map)).await;
        match random.random_bool(0.5) {
            true => {
                let service = manifests::service(&service, contended);
                attempt(&server, Method::POST, &format!("{CORE}/services"), &service).await;
            }
            false => attempt(&server, Method::DELETE, &format!("{CORE}/services/{service}"), &Value::Null).await,
        }
        attempt(&server, Method::DELETE, &format!("{CORE}/configmaps/{old_map}"), &Value::Null).await;
    }
}

/// Sends a request that may well be refused or lost. Its effect is judged by what the watches show.
async fn attempt(server: &Server, method: Method, path: &str, body: &Value) {
    let _outcome = clock::timeout(REQUEST_TIMEOUT, server.call(method, path, WHOLE, body)).await;
}
