//! The tasks with which a server or an agent takes part in a rollout. Without one, they only wait for a trigger.
//!
//! Invariant: orders are handled one after the other, so a report covers every job that an earlier order has started.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::blocking::blocking;
use pintle_cluster::parts::Parts;
use pintle_cluster::upgrade::rollout::limits::PACKAGE_RETENTION;
use pintle_cluster::upgrade::rollout::machine::{self, Action, Job, Readiness};
use pintle_cluster::upgrade::rollout::packages::{Held, Packages};
use pintle_cluster::upgrade::rollout::wire::{Build, Order, Report, State};
use pintle_node::UpgradeHook;
use tokio::sync::Notify;

use super::link::Link;
use super::{host, limits, state};
use crate::VERSION;

pub(crate) fn start_for_server(parts: &Parts, group: &Group) {
    start(Link::Server(Box::new(parts.clone())), &parts.settings.data_dir, group);
}

fn start(link: Link, data_dir: &Path, group: &Group) {
    let is_working = Arc::new(Notify::new());
    group.spawn_until_stopped("upgrade-readiness", report_during_trials(link.clone(), Arc::clone(&is_working)));
    let follower = Follower { link, packages: Packages::new(data_dir), is_working };
    group.spawn_until_stopped("upgrade-follower", follower.run());
}

/// Starts the tasks once the agent that has `hook` runs.
pub(crate) fn start_for_agent(hook: UpgradeHook, data_dir: PathBuf, group: &Group) {
    let tasks = group.clone();
    group.spawn_until_stopped("upgrade-start", async move {
        if let Some(link) = hook.link().await {
            start(Link::Agent(Box::new(link)), &data_dir, &tasks);
        }
    });
}

struct Follower {
    link: Link,
    packages: Packages,
    /// Notified while the installer runs, which may begin a trial.
    is_working: Arc<Notify>,
}

enum Fetched {
    Package(PathBuf),
    /// Why this machine cannot store it.
    Refused(anyhow::Error),
}

impl Follower {
    async fn run(self) {
        let mut trigger: Option<String> = None;
        let mut pause = None;
        let mut last_error = String::new();
        loop {
            let next = tokio::select! {
                next = self.link.next_trigger(trigger.as_deref()) => Some(next),
                () = sleep_if_some(pause) => None,
            };
            match next {
                Some(Ok(next)) => trigger = Some(next),
                Some(Err(_)) => clock::sleep(limits::RETRY).await,
                None => (),
            }

            let was_never_triggered = trigger.as_deref() == Some("") && pause.is_none();
            if was_never_triggered && !blocking(|| Ok(host::has_job())).await.unwrap_or(false) {
                continue;
            }
            match self.follow().await {
                Ok(next_pause) => {
                    pause = next_pause;
                    last_error.clear();
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    if error != last_error {
                        tracing::info!(%error, "cannot check for an upgrade, will retry");
                    }
                    pause = Some(limits::RETRY);
                    last_error = error;
                }
            }
        }
    }

    /// Gets the order and acts on it. Returns the time after which to do so again without a trigger.
    async fn follow(&self) -> Result<Option<Duration>> {
        let Some(order) = self.link.exchange(None).await? else { return self.clean_up().await };

        let acted = self.act(&order).await;
        let state = match &acted {
            Ok(state) => state.clone(),
            Err(error) => State::Busy(format!("retrying: {error:#}")),
        };
        let pause = if matches!(state, State::Busy(_)) { limits::POLL_INTERVAL } else { limits::ORDER_INTERVAL };
        self.report(&order, state).await?;
        acted.map(|_| Some(pause))
    }

    async fn act(&self, order: &Order) -> Result<State> {
        let unit = self.link.unit();
        let build = order.build.clone();
        let local = blocking(move || host::observe(unit, &build)).await?;
        if local.is_working {
            self.is_working.notify_one();
        }

        let running = VERSION.to_owned();
        let job = match machine::follow(order, &local) {
            Action::Report(state) => return Ok(state),
            Action::Prepare => {
                self.report(order, State::Busy("fetching the package".to_owned())).await?;
                match self.fetch(&order.build).await? {
                    Fetched::Package(package) => {
                        Job { order: Order { may_install: false, ..order.clone() }, package, running }
                    }
                    Fetched::Refused(error) => return Ok(State::Unable(format!("{error:#}"))),
                }
            }
            Action::Install => {
                if let Some(risk) = self.link.restart_risk().await {
                    return Ok(State::Busy(format!("waiting, because {risk}")));
                }
                tracing::info!(version = order.build.version, "it is this machine's turn in an upgrade");
                Job { order: order.clone(), package: PathBuf::new(), running }
            }
        };

        let activity = if job.order.may_install { "installing" } else { "checking the package" };
        blocking(move || host::start(&job)).await?;
        Ok(State::Busy(activity.to_owned()))
    }

    async fn report(&self, order: &Order, state: State) -> Result<()> {
        self.link.exchange(Some(Report { rollout: order.rollout.clone(), state })).await.map(drop)
    }

    /// Continues where an earlier attempt has stopped.
    async fn fetch(&self, build: &Build) -> Result<Fetched> {
        loop {
            let packages = self.packages.clone();
            let wanted = build.clone();
            let offset = match blocking(move || packages.find(&wanted)).await {
                Ok(Held::Complete(path)) => return Ok(Fetched::Package(std::path::absolute(path)?)),
                Ok(Held::Partial(offset)) => offset,
                Err(error) => return Ok(Fetched::Refused(error)),
            };

            let chunk = self.link.chunk(&build.digest, offset).await?;
            let packages = self.packages.clone();
            let digest = build.digest.clone();
            if let Err(error) = blocking(move || packages.append(&digest, offset, &chunk)).await {
                return Ok(Fetched::Refused(error));
            }
        }
    }

    async fn clean_up(&self) -> Result<Option<Duration>> {
        let unit = self.link.unit();
        if !blocking(move || host::clean_up(unit)).await? {
            self.is_working.notify_one();
            return Ok(Some(limits::RETRY));
        }

        // A server may get an upload at any time, for which no rollout ever begins.
        let retention = matches!(self.link, Link::Server(_)).then_some(PACKAGE_RETENTION);
        let packages = self.packages.clone();
        blocking(move || packages.prune(retention.unwrap_or_default())).await?;
        Ok(retention)
    }
}

async fn sleep_if_some(pause: Option<Duration>) {
    match pause {
        Some(pause) => clock::sleep(pause).await,
        None => std::future::pending().await,
    }
}

async fn report_during_trials(link: Link, is_working: Arc<Notify>) {
    let invocation = std::env::var("INVOCATION_ID").unwrap_or_default();
    let mut readiness = Readiness { invocation, version: VERSION.to_owned(), ..Readiness::default() };
    loop {
        report_readiness(&link, &mut readiness).await;
        is_working.notified().await;
    }
}

/// Tells a trial, for as long as there is one, whether this process is ready, and whether it may restart.
async fn report_readiness(link: &Link, readiness: &mut Readiness) {
    let unit = link.unit();

    // After an error, this may still be the process that a trial waits for.
    while blocking(move || host::is_on_trial(unit)).await.unwrap_or(true) {
        let checked = clock::timeout(limits::READY_TIMEOUT, link.check_ready()).await;
        match checked.unwrap_or_else(|_| Err(anyhow!("the servers do not respond"))) {
            Ok(()) => {
                readiness.passed = readiness.passed.saturating_add(1);
                readiness.problem.clear();
            }
            Err(error) => {
                readiness.passed = 0;
                readiness.problem = format!("{error:#}");
            }
        }
        readiness.restart_risk = link.risk_to_quorum().await;
        readiness.checks += 1;

        let current = readiness.clone();
        if let Err(error) = blocking(move || state::write_readiness(unit, &current)).await {
            tracing::warn!(error = format!("{error:#}"), "the upgrade cannot learn that this process is ready");
        }
        clock::sleep(limits::POLL_INTERVAL).await;
    }
}
