//! `pintle-upgrade-trial.service`: a copy of the previous build installs the new one, restarts the services, and goes
//! back unless they become ready. Going back needs no server, no command and nothing of the new package. Blocks.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};
use pintle_base::clock::{self, Instant};
use pintle_base::durable;
use pintle_cluster::upgrade::rollout::machine::{self, Outcome, Readiness, Trial, TrialAction, Verdict};
use pintle_cluster::upgrade::rollout::wire::Order;

use super::staged::Staged;
use super::units::{self, Properties, systemctl};
use super::{files, host, limits, state};
use crate::VERSION;

const PREVIOUS_BINARY: &str = "/usr/libexec/pintle-upgrade/previous";
const UNIT_DIRECTORY: &str = "/etc/systemd/system";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Sets up the trial so that it also runs after a power cut, and starts it.
pub(super) fn begin(order: &Order, units: Vec<String>) -> Result<()> {
    files::copy(Path::new("/proc/self/exe"), Path::new(PREVIOUS_BINARY))?;
    let unit_file = Path::new(UNIT_DIRECTORY).join(units::TRIAL);
    durable::replace(&unit_file, unit().as_bytes()).with_context(|| format!("write {}", unit_file.display()))?;
    systemctl(&["enable", units::TRIAL])?;
    files::sync(&["/usr/libexec", UNIT_DIRECTORY])?;

    let trial =
        Trial { order: order.clone(), previous: VERSION.to_owned(), boot_id: boot_id()?, units, ..Trial::default() };
    state::write(state::TRIAL, &trial)?;
    systemctl(&["start", units::TRIAL])
}

fn unit() -> String {
    let directory = state::DIRECTORY;
    format!(
        "# Written by pintle-upgrade.service. It removes itself when the new build is ready, or the previous one is back.
[Unit]
Description=pintle upgrade on trial
RequiresMountsFor={directory}
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart={PREVIOUS_BINARY} upgrade trial --log-level=info
Restart=on-failure
RestartSec=5
OOMScoreAdjust=-999

[Install]
WantedBy=multi-user.target
"
    )
}

/// After an error, systemd starts this again.
pub(crate) fn run() -> Result<()> {
    crate::install::require_root("upgrade trial")?;
    if let Some(mut trial) = state::read::<Trial>(state::TRIAL)? {
        let outcome: Option<Outcome> = state::read(state::OUTCOME)?;
        match machine::resume(&trial, outcome.as_ref(), &boot_id()?) {
            TrialAction::Install => match install(&mut trial) {
                Ok(()) => record(&trial, None),
                Err(error) => revert(&mut trial, format!("{error:#}"))?,
            },
            TrialAction::Revert(failure) => revert(&mut trial, failure)?,
            TrialAction::Abandon(error) => record(&trial, Some(error)),
            TrialAction::CleanUp => (),
        }
        state::remove(state::TRIAL)?;
    }

    let directory = Path::new(UNIT_DIRECTORY);
    files::remove(&directory.join("multi-user.target.wants").join(units::TRIAL))?;
    files::remove(&directory.join(units::TRIAL))?;
    files::remove(Path::new(PREVIOUS_BINARY))?;
    systemctl(&["daemon-reload"])
}

fn install(trial: &mut Trial) -> Result<()> {
    for unit in &trial.units {
        trial.invocations.insert(unit.clone(), Properties::of(unit)?.get("InvocationID").to_owned());
    }
    trial.has_begun = true;
    state::write(state::TRIAL, trial)?;

    let version = &trial.order.build.version;
    tracing::info!(version, "installing");
    Staged::load()?.install_new(&|| foreign_build(trial).is_none())?;
    files::sync(&["/usr/bin"])?;
    systemctl(&["daemon-reload"])?;

    if trial.units.iter().any(|unit| unit == units::SERVER) {
        await_clearance(Some(clock::now() + trial.order.options.timeout()))?;
    }

    let deadline = clock::now() + trial.order.options.timeout();
    let mut restarted = Vec::new();
    for unit in &trial.units {
        restarted.push(Restarted::restart(unit)?);
        wait(&mut restarted, version, deadline)?;
    }
    Ok(())
}

fn revert(trial: &mut Trial, failure: String) -> Result<()> {
    if let Some(installed) = foreign_build(trial) {
        record(trial, Some(format!("{failure}; {installed} was installed there by hand meanwhile, and stays")));
        return Ok(());
    }

    tracing::error!(reason = failure, version = VERSION, "going back");
    let staged = Staged::load()?;
    trial.failure = Some(failure.clone());
    // Without this record, the next start goes back all the same, and only gives another reason.
    if let Err(error) = staged.discard_new().and_then(|()| state::write(state::TRIAL, trial)) {
        tracing::warn!(error = format!("{error:#}"), "the reason for going back is not recorded");
    }

    staged.install_previous()?;
    files::sync(&["/usr/bin"])?;
    systemctl(&["daemon-reload"])?;

    // Each unit is restarted even if the one before is not ready, as when this machine has lost the others.
    let mut problem = None;
    for unit in &trial.units {
        let now = Properties::of(unit)?;
        if now.is_active() && trial.invocations.get(unit).is_some_and(|before| before == now.get("InvocationID")) {
            continue;
        }
        if unit == units::SERVER {
            await_clearance(None)?;
        }

        let deadline = clock::now() + trial.order.options.timeout();
        let waited = wait(&mut [Restarted::restart(unit)?], VERSION, deadline);
        problem = problem.or(waited.err());
    }

    let problem = problem.map(|error| format!(", but {error:#}")).unwrap_or_default();
    record(trial, Some(format!("{failure}; the machine is back on {VERSION}{problem}")));
    Ok(())
}

/// The version of a third build, which an operator has installed during the trial.
fn foreign_build(trial: &Trial) -> Option<String> {
    host::installed_version().filter(|installed| installed != VERSION && *installed != trial.order.build.version)
}

/// Waits until the quorum can spare this server: another may have failed since its turn began. Going back has no
/// `deadline`.
fn await_clearance(deadline: Option<Instant>) -> Result<()> {
    let mut last_obstacle = String::new();
    while let Some(obstacle) = machine::restart_obstacle(fresh_readiness()?.as_ref(), deadline.is_none()) {
        if deadline.is_some_and(|deadline| clock::now() > deadline) {
            bail!("the server was not restarted, because {obstacle}");
        }
        if obstacle != last_obstacle {
            tracing::warn!(reason = obstacle, "the server's restart waits");
        }
        last_obstacle = obstacle;
        std::thread::sleep(limits::POLL_INTERVAL);
    }
    Ok(())
}

/// The result of a check that the server has begun after this call. `None` if it is down, crashes or hangs.
fn fresh_readiness() -> Result<Option<Readiness>> {
    let server = Properties::of(units::SERVER)?;
    let invocation = server.get("InvocationID");
    let current = || state::readiness(units::SERVER).filter(|found| found.invocation == invocation);
    // The next check to end may have begun already.
    let wanted = current().map_or(0, |found| found.checks) + 2;

    let deadline = clock::now() + limits::CLEARANCE_TIMEOUT;
    while server.get("ActiveState") == "active" && clock::now() < deadline {
        if let Some(found) = current().filter(|found| found.checks >= wanted) {
            return Ok(Some(found));
        }
        std::thread::sleep(limits::POLL_INTERVAL);
    }
    Ok(None)
}

/// Retries, because the next start of this process would restart the services once more.
fn record(trial: &Trial, error: Option<String>) {
    tracing::info!(error, "the trial has ended");
    let outcome = Outcome::of(&trial.order, error);
    while let Err(error) = state::write(state::OUTCOME, &outcome) {
        tracing::error!(error = format!("{error:#}"), "the trial's outcome is not recorded, will retry");
        std::thread::sleep(limits::ORDER_INTERVAL);
    }
}

/// A unit since its restart.
struct Restarted<'a> {
    unit: &'a str,
    /// In Unix seconds.
    since: i64,
    /// The ID of the start before, whose readiness does not count.
    replaced: String,
    /// systemd's counter of automatic restarts, at its lowest. A requested restart may reset it.
    restarts: u32,
}

impl<'a> Restarted<'a> {
    fn restart(unit: &'a str) -> Result<Self> {
        let before = Properties::of(unit)?;
        let since = clock::unix_seconds();
        tracing::info!(unit, "restarting");
        // A server's start has no timeout.
        systemctl(&["restart", "--no-block", unit])?;
        Ok(Self { unit, since, replaced: before.get("InvocationID").to_owned(), restarts: before.restarts() })
    }

    fn judge(&mut self, version: &str) -> Result<Verdict> {
        let now = Properties::of(self.unit)?;
        let invocation = now.get("InvocationID");
        self.restarts = self.restarts.min(now.restarts());

        if invocation == self.replaced {
            return Ok(Verdict::Pending("it has not started again".to_owned()));
        }
        // It holds no state and reports no readiness, and the network stays up without it.
        if self.unit == units::NODE_NETWORK {
            return Ok(Verdict::Ready);
        }
        // It has exited with a code after which systemd does not start it again.
        if now.get("SubState") == "failed" {
            return Ok(Verdict::Crashes);
        }
        let crashes = now.restarts() - self.restarts;
        let running = if now.get("ActiveState") == "active" { invocation } else { "" };
        Ok(machine::judge(state::readiness(self.unit).as_ref(), version, running, crashes))
    }

    fn cause(&self) -> String {
        units::last_error(self.unit, self.since).map(|error| format!(" ({error})")).unwrap_or_default()
    }
}

/// Waits until all `units` are ready at the same time.
fn wait(units: &mut [Restarted<'_>], version: &str, deadline: Instant) -> Result<()> {
    loop {
        let mut are_all_ready = true;
        for restarted in units.iter_mut() {
            let unit = restarted.unit;
            // systemd does not respond while it executes itself again, which is no fault of the build.
            let verdict = restarted.judge(version).unwrap_or_else(|error| Verdict::Pending(format!("{error:#}")));
            match verdict {
                Verdict::Ready => (),
                Verdict::Crashes => bail!("{unit} of {version} keeps exiting{}", restarted.cause()),
                Verdict::Pending(problem) if clock::now() > deadline => {
                    bail!("{unit} of {version} is not ready in time: {problem}{}", restarted.cause())
                }
                Verdict::Pending(_) => are_all_ready = false,
            }
        }
        if are_all_ready {
            return Ok(());
        }
        std::thread::sleep(limits::POLL_INTERVAL);
    }
}

fn boot_id() -> Result<String> {
    Ok(fs::read_to_string(BOOT_ID).with_context(|| format!("read {BOOT_ID}"))?.trim().to_owned())
}
