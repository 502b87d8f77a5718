//! The systemd units that an upgrade starts, restarts and watches. All functions block.

use anyhow::Result;
use pintle_common::host;

pub(super) const SERVER: &str = "pintle-server.service";
pub(super) const AGENT: &str = "pintle-agent.service";
pub(super) const NODE_NETWORK: &str = "pintle-node-network.service";
pub(super) const STORE: &str = "pintle-store.service";
pub(super) const INSTALLER: &str = "pintle-upgrade.service";
pub(super) const TRIAL: &str = "pintle-upgrade-trial.service";

/// The output of `systemctl show`.
pub(super) struct Properties(String);

impl Properties {
    pub(super) fn of(unit: &str) -> Result<Self> {
        let wanted = "--property=LoadState,ActiveState,SubState,UnitFileState,MainPID,NRestarts,InvocationID";
        host::run("systemctl", &["show", wanted, unit]).map(Self)
    }

    pub(super) fn get(&self, key: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap_or_default()
    }

    /// Also while it starts, stops, or waits for its automatic restart.
    pub(super) fn is_active(&self) -> bool {
        !matches!(self.get("ActiveState"), "inactive" | "failed")
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.is_active() || self.get("UnitFileState") == "enabled"
    }

    pub(super) fn restarts(&self) -> u32 {
        self.get("NRestarts").parse().unwrap_or(0)
    }
}

pub(super) fn systemctl(arguments: &[&str]) -> Result<()> {
    host::run("systemctl", arguments).map(drop)
}

/// The last error with which the unit's process has exited since `since`, in Unix seconds.
pub(super) fn last_error(unit: &str, since: i64) -> Option<String> {
    let since = format!("--since=@{since}");
    let journal = host::run("journalctl", &["--unit", unit, &since, "--lines=200", "--output=cat"]).ok()?;
    let own = journal.lines().rev().find_map(|line| line.strip_prefix("pintle: "));
    let of_systemd = || journal.lines().rev().find_map(|line| Some(line.split_once("Main process exited, ")?.1));
    own.or_else(of_systemd).map(str::to_owned)
}
