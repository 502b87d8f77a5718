//! The two services of an installation, controlled through `systemctl`.

use std::path::Path;

use anyhow::Result;
use pintle_common::host;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Server,
    Agent,
}

/// What `systemctl show` reports about a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UnitState {
    /// False if the unit file is missing or masked.
    pub(super) loaded: bool,
    /// The process exists. A server counts while it still waits for a quorum.
    pub(super) running: bool,
    /// Automatic restarts since the unit was last started by hand.
    pub(super) restarts: u32,
}

/// Whether systemd is this machine's init system; the test of `sd_booted(3)`.
pub(super) fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

impl Unit {
    pub(super) const ALL: [Self; 2] = [Self::Server, Self::Agent];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Server => "pintle-server",
            Self::Agent => "pintle-agent",
        }
    }

    pub(super) fn state(self) -> Result<UnitState> {
        let shown = host::run("systemctl", &["show", "--property=LoadState,MainPID,NRestarts", self.name()])?;
        Ok(parse_state(&shown))
    }

    pub(super) fn is_running(self) -> bool {
        is_booted() && self.state().is_ok_and(|state| state.running)
    }

    pub(super) fn is_enabled(self) -> bool {
        is_booted() && host::run("systemctl", &["is-enabled", "--quiet", self.name()]).is_ok()
    }

    /// Enables and starts the unit without waiting: a server is not "started" until it has a quorum.
    pub(super) fn start(self) -> Result<()> {
        host::run("systemctl", &["enable", "--now", "--no-block", self.name()]).map(drop)
    }

    /// Disables the unit and waits until it has stopped.
    pub(super) fn stop(self) -> Result<()> {
        host::run("systemctl", &["disable", "--now", self.name()]).map(drop)
    }

    /// Whether the unit has ended with an error, and is not restarted.
    pub(super) fn has_failed(self) -> bool {
        host::run("systemctl", &["is-failed", "--quiet", self.name()]).is_ok()
    }

    /// The error with which the unit's process last exited, from the journal.
    pub(super) fn last_error(self) -> Option<String> {
        let journal = host::run("journalctl", &["--unit", self.name(), "--lines=100", "--output=cat"]).ok()?;
        journal.lines().rev().find_map(|line| line.strip_prefix("pintle: ")).map(str::to_owned)
    }
}

pub(super) fn reload() -> Result<()> {
    host::run("systemctl", &["daemon-reload"]).map(drop)
}

fn parse_state(shown: &str) -> UnitState {
    let value = |key: &str| shown.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    UnitState {
        loaded: value("LoadState") == Some("loaded"),
        running: value("MainPID").is_some_and(|pid| pid != "0"),
        restarts: value("NRestarts").and_then(|count| count.parse().ok()).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_read_in_any_order() {
        let state = parse_state("MainPID=812\nNRestarts=3\nLoadState=loaded\n");
        assert_eq!(state, UnitState { loaded: true, running: true, restarts: 3 });
        assert_eq!(parse_state("LoadState=not-found\nMainPID=0\nNRestarts=0\n"), UnitState::default());
    }
}
