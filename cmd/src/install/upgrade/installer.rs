//! `pintle-upgrade.service`: carries out one job of the server or the agent, outside their sandbox and their lifetime.
//! It replaces no installed file; [`super::trial`] does. Blocks.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use pintle_cluster::upgrade::rollout::machine::{Job, Outcome};
use pintle_cluster::upgrade::rollout::packages::require_space;
use pintle_cluster::upgrade::rollout::wire::Build;

use super::staged::Staged;
use super::{BINARY, dpkg, files, limits, state, trial, units};
use crate::VERSION;

/// Beside the binary that it would replace, because `/var` may forbid execution.
const CANDIDATE: &str = "/usr/libexec/pintle-upgrade/candidate";

pub(crate) fn run() -> Result<()> {
    crate::install::require_root("upgrade installer")?;
    let job: Job = state::read(state::JOB)?.context("there is no job; upgrade with `pintle upgrade apply`")?;
    let outcome: Option<Outcome> = state::read(state::OUTCOME)?;
    if state::exists(state::TRIAL)? || outcome.is_some_and(|outcome| outcome.ends(&job.order)) {
        bail!("the last job is done or on trial; upgrade with `pintle upgrade apply`");
    }

    let result = if job.order.may_install { begin_trial(&job) } else { prepare(&job) };
    // From its first moment, a trial records the outcome itself.
    if job.order.may_install && (result.is_ok() || state::exists(state::TRIAL)?) {
        return result;
    }

    // A refusal is an outcome, and does not leave the unit failed.
    let error = result.err().map(|error| format!("{error:#}"));
    if let Some(error) = &error {
        tracing::error!(error, "this machine does not take the package");
    }
    state::write(state::OUTCOME, &Outcome::of(&job.order, error))
}

fn prepare(job: &Job) -> Result<()> {
    let build = &job.order.build;
    require_running(job)?;
    files::remove_tree(&state::path(state::STAGED))?;
    // Both builds, unpacked and packed.
    require_room(build, 4)?;

    let uses_dpkg = dpkg::status()? != dpkg::Status::Absent;
    let mut staged = Staged::unpack(job, state::path(state::STAGED), "/".into(), uses_dpkg)?;
    try_binary(&staged.new_binary(), build)?;
    staged.save_previous()?;
    staged.store()?;
    tracing::info!(version = build.version, "the package is checked, and the installed build is saved");
    Ok(())
}

fn begin_trial(job: &Job) -> Result<()> {
    require_running(job)?;
    let staged = Staged::load()?;
    let is_current = staged.rollout == job.order.rollout && staged.previous == VERSION;
    ensure!(is_current, "another build was installed after its check; repeat the command");
    // The trial's binary, and the new files beside the old ones.
    require_room(&job.order.build, 2)?;

    let mut running = Vec::new();
    // The server comes first: an agent with fencing kills its pods if it stops while it reaches no server.
    for unit in [units::SERVER, units::AGENT, units::NODE_NETWORK] {
        if units::Properties::of(unit)?.is_active() {
            running.push(unit.to_owned());
        }
    }
    ensure!(running.iter().any(|unit| unit != units::NODE_NETWORK), "its server or agent was stopped");
    trial::begin(&job.order, running)
}

/// Going back must lead to the build that is known to work.
fn require_running(job: &Job) -> Result<()> {
    let running = &job.running;
    ensure!(running == VERSION, "it runs {running}, but {BINARY} is {VERSION}; restart its services first");
    Ok(())
}

/// Requires room for this many copies of the new or the installed build.
fn require_room(build: &Build, copies: u64) -> Result<()> {
    let installed = fs::metadata(BINARY).with_context(|| format!("look at {BINARY}"))?.len();
    let bytes = build.unpacked_bytes.max(installed).saturating_mul(copies);
    require_space(Path::new(state::DIRECTORY), bytes)?;
    require_space(Path::new("/usr/bin"), bytes)
}

/// Shows that the new binary starts here, is the described one, and accepts the machine's configuration.
fn try_binary(binary: &Path, build: &Build) -> Result<()> {
    files::copy(binary, Path::new(CANDIDATE))?;
    let tried = describe(&[]).and_then(|plain| Ok((plain, describe(&["--check-config"])?)));
    files::remove(Path::new(CANDIDATE))?;
    let (plain, with_config) = tried?;

    let error = String::from_utf8_lossy(&plain.stderr);
    ensure!(plain.status.success(), "the new binary does not run there ({}): {}", plain.status, error.trim());
    let found: Build = serde_json::from_slice(&plain.stdout).context("the new binary does not describe itself")?;
    let is_described = found.version == build.version && found.format == build.format;
    ensure!(is_described, "the new binary is {}, but its package says {}", found.version, build.version);

    if !with_config.status.success() {
        // The message may quote a token, so it stays on this machine.
        tracing::error!(error = %String::from_utf8_lossy(&with_config.stderr), "the new build refuses the configuration");
        bail!("the new build refuses its configuration in /etc/pintle; see `journalctl -u pintle-upgrade` there");
    }
    Ok(())
}

fn describe(flags: &[&str]) -> Result<std::process::Output> {
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", limits::DESCRIBE_SECONDS, CANDIDATE, "upgrade", "describe"]).args(flags);
    command.stdin(Stdio::null()).output().context("run the new binary")
}
