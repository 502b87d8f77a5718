//! A failover drill on an installed Kubernetes cluster of any distribution. It uses only the Kubernetes API and
//! the user's own commands.
//!
//! ```text
//! plan ─► preflight ─► rounds: inject, hold, heal ─► record (drill.json) ─► evaluation, report
//!                         ▲ probes, ledger ──────────────┘
//!                         ▲ observer ◄─ traffic ◄─ application (pod), the user's URLs
//! ```
//!
//! `probes` measure the control plane, and `traffic` what clients notice. `impact`, `instances` and `census` turn that
//! into the figures of a fault.
//!
//! Always holds: a fault begins only while all servers are healthy, and hits several only if the user named it. Its
//! remedy is recorded with the [guard](crate::guard) first. The drill ends at its first finding, and creates nothing
//! outside its namespace.

mod api;
mod application;
mod census;
mod faults;
mod hold;
mod impact;
mod instances;
mod ledger;
mod manifests;
mod nodes;
mod observer;
mod options;
mod plan;
mod pod;
mod preflight;
mod probes;
mod program;
mod record;
mod report;
mod request;
mod rounds;
mod ssh;
mod summary;
mod traffic;
mod wait;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use http::Method;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::api::{Api, Failure};
use self::application::{Application, Routes};
use self::faults::Step;
use self::nodes::{Machine, Node};
use self::observer::Observer;
#[doc(hidden)]
pub use self::options::Options;
pub use self::plan::{Access, Plan};
use self::probes::Probes;
use self::record::Record;
pub use self::report::write_report;
use self::rounds::Rounds;
use self::traffic::Traffic;
use crate::evaluation::Evaluation;
use crate::guard::{Cure, Guard};
use crate::results;
use crate::shell::quoted;

/// The file that holds everything that a drill observed.
const RECORD: &str = "drill.json";
const NAMESPACE_PREFIX: &str = "pintle-jepsen-";
/// Time for the namespace controller to remove the namespace.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);
const REMOVAL_POLL: Duration = Duration::from_millis(500);

/// Why a drill does not start. The cluster is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PrepareError {
    /// The plan, the kubeconfig or its permissions must be changed.
    #[error("{0}")]
    Usage(String),
    #[error("the cluster is not healthy, so no fault was injected: {0}")]
    Unhealthy(String),
}

/// A drill whose plan and cluster have been checked.
pub struct Drill {
    plan: Plan,
    steps: Vec<Step>,
    /// The kubeconfig's address.
    front: Api,
    servers: Vec<Api>,
    machines: Vec<Machine>,
    /// The nodes that run the drill's pods.
    hosts: Vec<Node>,
    /// These, and the other nodes of `machines`.
    nodes: Vec<Node>,
    system: String,
    namespace: String,
}

impl Drill {
    /// Checks the plan, the user's permissions and the cluster's health. Changes nothing.
    ///
    /// # Errors
    /// The first problem.
    pub async fn prepare(plan: Plan) -> Result<Self, PrepareError> {
        let usage = |error: anyhow::Error| PrepareError::Usage(format!("{error:#}"));
        let faults = plan.selected().map_err(usage)?;
        preflight::reserve_files(&plan.options).map_err(usage)?;
        let config = api::config(&plan.access).await.map_err(usage)?;
        let front = Api::new(&config).map_err(usage)?;
        let servers = plan.servers.iter().map(|address| Api::of_server(&config, address));
        let servers = servers.collect::<anyhow::Result<Vec<_>>>().map_err(usage)?;
        let namespace = format!("{NAMESPACE_PREFIX}{:08x}", rng::below(u64::from(u32::MAX)));
        let system = preflight::check(&front, &servers, &namespace).await?;

        let needs_nodes = !plan.options.machines.is_empty() || faults.iter().any(|one| !one.kind.hits_only_servers());
        let mut nodes = preflight::list_nodes(&front, needs_nodes).await?;
        let machines = nodes::machines(&plan.servers, &plan.options.machines, &nodes).map_err(usage)?;
        let hosts = nodes::hosts(&nodes, &machines);
        nodes.retain(|Node { name, .. }| {
            hosts.iter().any(|host| host.name == *name) || machines.iter().any(|one| one.node.as_ref() == Some(name))
        });

        let steps = plan.steps(faults, &machines);
        Ok(Self { plan, steps, front, servers, machines, hosts, nodes, system, namespace })
    }

    /// What the drill will do, for the user to confirm.
    pub fn describe(&self) -> String {
        self.plan.describe(&self.system, &self.namespace, &self.machines, &self.steps)
    }

    /// Runs the drill, and writes its record and report into `out`. If `stop` is cancelled, it heals the current fault
    /// and ends.
    ///
    /// # Errors
    /// If the harness itself fails. The cluster is healed then, too.
    pub async fn run(self, out: &Path, guard: &Guard, stop: CancellationToken) -> anyhow::Result<Evaluation> {
        let mut record = Record::new(&self.plan, &self.system);
        guard.harm(&self.namespace_cure()?)?;
        let probes = Arc::new(Probes::new(self.front.clone(), &self.servers, &self.namespace));
        let traffic = Arc::new(Traffic::new(Arc::clone(&probes), self.plan.options.request_timeout));
        let tasks = Group::new("probes");
        let started = tokio::select! {
            started = self.start(&probes, &traffic, &tasks, &mut record) => started,
            () = stop.cancelled() => Err(anyhow!("it was interrupted")),
        };
        let mut worked = Ok(());
        match started {
            Ok(()) => {
                let application = self.application();
                let observer =
                    Observer { application: &application, traffic: &traffic, probes: &probes, nodes: &self.nodes };
                let rounds = Rounds {
                    servers: &self.servers,
                    probes: &probes,
                    observer: &observer,
                    guard,
                    stop: &stop,
                    record: &mut record,
                };
                worked = rounds.run(&self.steps).await;
            }
            Err(error) => record.doubts.push(format!("no fault was injected, because {error:#}")),
        }
        probes.finish(&mut record);
        let stopped = tasks.stop(api::PROBE_TIMEOUT * 2).await.context("stop the probes");
        println!("removing the namespace {}", self.namespace);
        let apis: Vec<Api> = self.servers.iter().chain([&self.front]).cloned().collect();
        record.doubts.extend(delete_namespace(&apis, &self.namespace).await.err().map(|error| error.to_string()));
        worked.and(stopped)?;
        results::save(out, RECORD, &serde_json::to_string(&record)?)?;
        write_report(&out.join(RECORD), None)
    }

    /// Creates the namespace, and starts the load and the probes. Returns once each has succeeded.
    async fn start(
        &self,
        probes: &Arc<Probes>,
        traffic: &Arc<Traffic>,
        tasks: &Group,
        record: &mut Record,
    ) -> anyhow::Result<()> {
        println!("creating the namespace {}", self.namespace);
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace}});
        self.front.create("/api/v1/namespaces", &namespace).await.context("the namespace was not created")?;

        let application = self.application();
        let routes = match &self.plan.image {
            Some(image) => application.deploy(image).await,
            None => {
                record.notes.push("Service traffic was not measured: --no-service-traffic is set.".to_owned());
                Routes::new()
            }
        };
        record.notes.extend(self.plan.describe_load());
        for note in traffic.start(&application, routes, tasks).await {
            println!("{note}");
            record.notes.push(note);
        }

        println!("waiting for the API, the controllers and the scheduler to respond to the probes");
        probes.start(tasks).await
    }

    fn application(&self) -> Application<'_> {
        Application { api: &self.front, namespace: &self.namespace, hosts: &self.hosts, options: &self.plan.options }
    }

    /// The command with which the guard removes the namespace if this process is killed.
    fn namespace_cure(&self) -> anyhow::Result<Cure> {
        let Access { kubeconfig, context } = &self.plan.access;
        let path = |path: std::path::PathBuf| quoted(&path.display().to_string());
        let (program, kubeconfig) = (path(std::env::current_exe()?), path(std::path::absolute(kubeconfig)?));
        let context = context.as_ref().map(|name| format!(" --context={}", quoted(name))).unwrap_or_default();
        let command = format!("{program} remove-namespace --kubeconfig={kubeconfig}{context} {}", self.namespace);
        Ok(Cure { member: self.machines.len(), endpoint: String::new(), signal: String::new(), command })
    }
}

/// Removes the namespace of a drill that was killed.
///
/// # Errors
/// If it is not the namespace of a drill, or is still there after the timeout.
pub async fn remove_namespace(access: &Access, namespace: &str) -> anyhow::Result<()> {
    let number = namespace.strip_prefix(NAMESPACE_PREFIX);
    if number.is_none_or(|number| u32::from_str_radix(number, 16).is_err()) {
        bail!("{namespace} is not the namespace of a drill");
    }
    delete_namespace(&[Api::new(&api::config(access).await?)?], namespace).await
}

/// Deletes a namespace through any of `apis`, and waits until it is gone.
async fn delete_namespace(apis: &[Api], namespace: &str) -> anyhow::Result<()> {
    let (path, deadline) = (format!("/api/v1/namespaces/{namespace}"), clock::now() + REMOVAL_TIMEOUT);
    for api in apis.iter().cycle().take_while(|_| clock::now() < deadline) {
        if let Err(Failure::Rejected { code: 404, .. }) = api.send(Method::DELETE, &path, &Value::Null).await {
            return Ok(());
        }
        clock::sleep(REMOVAL_POLL).await;
    }
    bail!("the drill's namespace is still there; remove it with `kubectl delete namespace {namespace}`")
}
