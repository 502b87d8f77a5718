//! Internal. The dataplane: cluster DNS, the Ingress proxy and the address holder, in a process that outlives the agent.
//!
//! Flow: the agent's caches → `mirror` → `link` → a Unix socket (`wire`) → `process` → `services`. The `supervisor` adopts,
//! starts and replaces the processes. A simulated node, or an agent that is used as a library, runs `services` itself.
//!
//! Invariants: a restart, crash, hang or upgrade of the agent closes no socket; the process has no connection to a
//! server (I10), and keeps Secrets only in memory.

mod generation;
mod limits;
mod link;
mod mirror;
mod process;
mod services;
mod state;
mod supervisor;
#[cfg(test)]
mod tests;
pub(crate) mod watches;
mod wire;

use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use pintle_base::task::{Group, Outage, catch};
use pintle_base::{clock, priority};
use pintle_client::failures::Failure;
use pintle_dataplane::metrics::Exposition;
use pintle_dataplane::sockets::{SocketErrors, Sockets};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::blocking;
use crate::proxy::health::HealthByFamily;
use crate::run_dir::default_run_dir;
use generation::Generation;
pub(crate) use mirror::Caches;
use services::Services;
pub(crate) use services::Sources;
use state::Panics;
pub(crate) use state::{Config, DnsConfig, Inputs, Report, Topology};
pub(crate) use supervisor::Supervision;
use supervisor::Supervisor;
use watches::{for_each, until, update};
pub(crate) use wire::{SecretData, SecretRequest};

/// Internal. Raises the CPU priority of a dataplane process. Call it before other threads start, so that they inherit it.
pub fn raise_priority() {
    // The operator may have given the agent a higher one.
    if priority::own_niceness().is_none_or(|inherited| inherited > limits::NICENESS) {
        priority::set_niceness(limits::NICENESS);
    }
}

/// Internal. The main function of a dataplane process, which its agent reaches at `socket`.
///
/// # Errors
/// If the process cannot start, or one of its tasks panics.
pub fn run_process(socket: &Path) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(process::main(socket))
}

/// Internal. Makes the dataplane processes of a stopped agent give up their addresses, drain and exit.
///
/// # Errors
/// If a process may still run.
pub async fn terminate(data_dir: &Path) -> io::Result<()> {
    terminate_all(&run_dir_of(data_dir).await).await
}

/// Internal. Kills the dataplane processes of a stopped agent.
///
/// # Errors
/// If a process may still run.
pub async fn kill(data_dir: &Path) -> io::Result<()> {
    for generation in Generation::list(&run_dir_of(data_dir).await).await? {
        generation.kill().await?;
    }
    Ok(())
}

/// Internal. Whether a dataplane process of the agent with this data directory is known to run.
pub async fn is_running(data_dir: &Path) -> bool {
    for generation in Generation::list(&run_dir_of(data_dir).await).await.unwrap_or_default() {
        if matches!(generation.pid().await, Ok(Some(_))) {
            return true;
        }
    }
    false
}

async fn run_dir_of(data_dir: &Path) -> PathBuf {
    let data_dir = data_dir.to_owned();
    blocking::run(move || default_run_dir(&data_dir)).await
}

async fn terminate_all(run_dir: &Path) -> io::Result<()> {
    let mut exits = Vec::new();
    for generation in Generation::list(run_dir).await? {
        exits.push(async move { generation.terminate().await });
    }
    join_all(exits).await.into_iter().collect()
}

/// Internal. Whether this agent's dataplane process is down, or is still that of an earlier agent's executable.
pub fn is_awaited() -> bool {
    supervisor::IS_AWAITED.load(std::sync::atomic::Ordering::Relaxed)
}

/// Returns the metrics of Ingress and DNS in Prometheus's text format; none if their process does not respond.
pub(crate) async fn metrics() -> String {
    let serving = supervisor::SERVING.lock().clone();
    let Some(serving) = serving else { return Exposition::default().to_string() };
    serving.metrics().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the metrics of the dataplane process");
        String::new()
    })
}

/// The agent's handle of its dataplane. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Dataplane {
    pub(crate) inputs: watch::Sender<Inputs>,
    /// `None` while nothing serves.
    pub(crate) report: watch::Sender<Option<Report>>,
    /// From the last report.
    pub(crate) ingress_errors: SocketErrors,
    pub(crate) dns_errors: SocketErrors,
    shutdown: CancellationToken,
    stopped: CancellationToken,
}

impl Dataplane {
    /// Starts serving, without `supervision` in this process. Waits briefly for the first report, so that a restarted agent
    /// writes the same Service rules as its predecessor.
    pub(crate) async fn start(
        &self,
        config: Config,
        sources: Sources,
        supervision: Option<Supervision>,
        group: &Group,
    ) {
        if config.is_empty() {
            self.stopped.cancel();
            return;
        }
        group.spawn_until_stopped("dataplane-problems", self.clone().follow_problems());
        let Some(supervision) = supervision else {
            let services = Services::start(config, sources, Sockets::default(), group);
            group.spawn_until_stopped("dataplane", self.clone().serve_here(services));
            return;
        };

        let report = self.report.clone();
        let supervisor =
            Supervisor { supervision, config, sources, report, sockets: Default::default(), group: group.clone() };
        group.spawn_until_stopped("dataplane", self.clone().supervise(supervisor));
        let _ = clock::timeout(limits::FIRST_REPORT, until(self.report.subscribe(), Option::is_some)).await;
        self.copy_socket_errors();
    }

    /// Returns where the Service proxy reports its health; `None` if [`Self::start`] had nothing to start.
    pub(crate) fn health_sender(&self, group: &Group) -> Option<watch::Sender<HealthByFamily>> {
        if self.stopped.is_cancelled() {
            return None;
        }
        let (sender, changes) = watch::channel(HealthByFamily::new());
        let inputs = self.inputs.clone();
        let forward = move |health: HealthByFamily| update(&inputs, |inputs| inputs.health = health);
        group.spawn_until_stopped("proxy-health", for_each(changes, forward));
        Some(sender)
    }

    /// Moves the addresses to other nodes, drains the connections and ends the dataplane, for the machine's shutdown.
    pub(crate) async fn shut_down(&self) {
        self.shutdown.cancel();
        self.stopped.cancelled().await;
    }

    async fn serve_here(self, services: Arc<Services>) {
        let publish = for_each(services.report.subscribe(), |report| drop(self.report.send_replace(Some(report))));
        let serve = futures::future::join3(services.serve(), services.keep_report_current(), publish);
        self.shutdown.run_until_cancelled(serve).await;
        services.leave().await;
        self.stopped.cancel();
    }

    async fn supervise(self, supervisor: Supervisor) {
        let run_dir = supervisor.supervision.run_dir.clone();
        self.shutdown.run_until_cancelled(supervisor.run()).await;
        if let Err(error) = terminate_all(&run_dir).await {
            tracing::warn!(%error, "the dataplane process stops with the machine");
        }
        self.stopped.cancel();
    }

    async fn follow_problems(self) {
        let mut known = Panics::default();
        let mut raised = (Vec::new(), Vec::new());
        let apply = |report: Option<Report>| {
            self.copy_socket_errors();
            if let Some(report) = report.filter(|report| report.panics != known) {
                known = report.panics;
                drop(std::mem::replace(&mut raised, raise(&known)));
            }
        };
        for_each(self.report.subscribe(), apply).await;
    }

    fn copy_socket_errors(&self) {
        if let Some(report) = &*self.report.borrow() {
            self.ingress_errors.replace(&report.ingress_errors);
            self.dns_errors.replace(&report.dns_errors);
        }
    }
}

/// Gives the panics of a dataplane process the Events, metrics and alerts of the agent's own, until they are dropped.
fn raise(panics: &Panics) -> (Vec<Failure>, Vec<Outage>) {
    // Only `catch` makes a `Panic`. `resume_unwind` prints nothing.
    let Err(panic) = catch::<std::convert::Infallible>(|| resume_unwind(Box::new("in the dataplane process")));
    let failures = panics.objects.iter().map(|(component, object)| {
        let component = ["dns", "ingress"].into_iter().find(|known| *known == component.as_str());
        Failure::panicked(component.unwrap_or("dataplane"), object.clone(), &panic)
    });
    (failures.collect(), panics.outages.iter().map(|cause| Outage::begin("agent", cause.clone())).collect())
}
