//! A machine's decisions in a rollout, and the files in which it remembers them. Pure.
//!
//! A server or an agent follows its orders by giving [`Job`]s to an installer in another process. An installation is a
//! [`Trial`], which the previous build carries out and judges. Two builds read these files, so fields may only be added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::wire::{Order, State};

/// The checks in a row, one each second, that a new build must pass.
pub const READY_CHECKS: u32 = 10;
/// The automatic restarts after which a new build has failed.
pub const CRASHES: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Job {
    /// With `may_install`, the job is to install. Otherwise it is to prepare.
    pub order: Order,
    pub package: std::path::PathBuf,
    /// The version of the process that gave the job.
    pub running: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Outcome {
    pub rollout: String,
    pub is_of_installation: bool,
    pub error: Option<String>,
}

impl Outcome {
    pub fn of(order: &Order, error: Option<String>) -> Self {
        Self { rollout: order.rollout.clone(), is_of_installation: order.may_install, error }
    }

    pub fn ends(&self, order: &Order) -> bool {
        self.rollout == order.rollout && self.is_of_installation == order.may_install
    }
}

/// What a machine's server or agent finds.
#[derive(Clone, Debug, Default)]
pub struct Local {
    pub version: String,
    /// The version of the binary on disk, if that has replaced the running one.
    pub installed: Option<String>,
    /// The state to report if the machine takes no package.
    pub obstacle: Option<State>,
    /// Whether the installer runs, or has an unfinished trial.
    pub is_working: bool,
    pub job: Option<Order>,
    pub outcome: Option<Outcome>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Report(State),
    /// Fetch the package, and have the installer check it.
    Prepare,
    Install,
}

pub fn follow(order: &Order, local: &Local) -> Action {
    if local.is_working {
        let is_installing = local.job.as_ref().is_none_or(|job| job.may_install);
        let activity = if is_installing { "installing" } else { "checking the package" };
        return Action::Report(State::Busy(activity.to_owned()));
    }

    let runs_build = local.version == order.build.version;
    let job = local.job.as_ref().filter(|job| job.rollout == order.rollout);
    let outcome = local.outcome.as_ref().filter(|outcome| job.is_some_and(|job| outcome.ends(job)));
    if job.is_some_and(|job| job.may_install) {
        return Action::Report(match outcome.map(|outcome| outcome.error.clone()) {
            Some(None) if runs_build => State::Installed,
            Some(None) => State::Failed(format!("it was upgraded, but now runs {}", local.version)),
            Some(Some(error)) => State::Failed(error),
            None => State::Failed("its installer was interrupted before it changed anything".to_owned()),
        });
    }

    if runs_build && let Some(other) = local.installed.as_ref().filter(|installed| **installed != local.version) {
        let reason = format!("it runs this build, but would start {other}, which is installed; restart its services");
        return Action::Report(local.obstacle.clone().unwrap_or(State::Unable(reason)));
    }
    if runs_build {
        return Action::Report(State::Current);
    }
    if let Some(obstacle) = &local.obstacle {
        return Action::Report(obstacle.clone());
    }
    match outcome.map(|outcome| outcome.error.clone()) {
        None if job.is_none() => Action::Prepare,
        None => {
            Action::Report(State::Unable("its installer has left no result; see `journalctl -u pintle-upgrade`".into()))
        }
        Some(Some(error)) => Action::Report(State::Unable(error)),
        Some(None) if order.may_install => Action::Install,
        Some(None) => Action::Report(State::Prepared),
    }
}

/// The journal of an installation. It exists from before the first change until after the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Trial {
    pub order: Order,
    /// The version to go back to.
    pub previous: String,
    pub boot_id: String,
    /// The units to restart, in this order.
    pub units: Vec<String>,
    /// The invocation ID of each unit before the first change. A unit that still has it runs the previous build.
    pub invocations: BTreeMap<String, String>,
    pub has_begun: bool,
    /// Why the machine goes back.
    pub failure: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum TrialAction {
    Install,
    /// Go back, for this reason.
    Revert(String),
    /// Record this error. Nothing has changed.
    Abandon(String),
    /// The outcome is recorded.
    CleanUp,
}

/// What a starting installer does with `trial`. It never continues an interrupted installation: the new build may have
/// caused the interruption, and the machine's turn may be over.
pub fn resume(trial: &Trial, outcome: Option<&Outcome>, boot_id: &str) -> TrialAction {
    let is_same_boot = trial.boot_id == boot_id;
    let interruption = if is_same_boot { "its installer was killed" } else { "the machine restarted" };

    if outcome.is_some_and(|outcome| outcome.ends(&trial.order)) {
        TrialAction::CleanUp
    } else if let Some(failure) = &trial.failure {
        TrialAction::Revert(failure.clone())
    } else if trial.has_begun {
        TrialAction::Revert(format!("{interruption} during the installation"))
    } else if is_same_boot {
        TrialAction::Install
    } else {
        TrialAction::Abandon(format!("{interruption} before the installation"))
    }
}

/// What a server or an agent writes each second during a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Readiness {
    /// systemd's ID of this start of the unit.
    pub invocation: String,
    pub version: String,
    /// The checks in a row that it has passed.
    pub passed: u32,
    pub problem: String,
    /// The number of checks so far, which tells a new result from an old one.
    pub checks: u64,
    /// Why the quorum that this server is part of may not survive its restart.
    pub restart_risk: Option<String>,
}

/// Why a server must not restart now. `fresh` is its check from after the last change of files, if it has made one.
///
/// Going back must not depend on the new build, so then only a server that reports a risk is spared.
pub fn restart_obstacle(fresh: Option<&Readiness>, is_going_back: bool) -> Option<String> {
    match fresh {
        Some(Readiness { restart_risk: Some(risk), .. }) => Some(risk.clone()),
        Some(_) => None,
        None if is_going_back => None,
        None => Some("the running server does not report on the others".to_owned()),
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Ready,
    Crashes,
    /// Why it is not ready yet.
    Pending(String),
}

/// Judges a unit that should run `version`, has crashed `crashes` times, and now has the ID `invocation`.
pub fn judge(readiness: Option<&Readiness>, version: &str, invocation: &str, crashes: u32) -> Verdict {
    if crashes >= CRASHES {
        return Verdict::Crashes;
    }
    match readiness.filter(|readiness| !invocation.is_empty() && readiness.invocation == invocation) {
        None => Verdict::Pending("it has not finished starting".to_owned()),
        Some(found) if found.version != version => Verdict::Pending(format!("it runs {}", found.version)),
        Some(found) if found.passed >= READY_CHECKS => Verdict::Ready,
        Some(found) if found.problem.is_empty() => Verdict::Pending("it does not stay ready".to_owned()),
        Some(found) => Verdict::Pending(found.problem.clone()),
    }
}
