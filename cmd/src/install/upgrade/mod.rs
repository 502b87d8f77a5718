//! A machine's part in `pintle upgrade apply`. [`pintle_cluster::upgrade::rollout`] has the protocol and the decisions.
//!
//! | process | runs | does |
//! |---|---|---|
//! | the server, or else the agent | [`follower`] | gets orders, fetches the package, reports |
//! | `pintle-upgrade.service` | [`installer`] | checks the package, saves the installed build, starts the trial |
//! | `pintle-upgrade-trial.service` | [`trial`] | installs, restarts, and goes back on a failure |
//!
//! Invariant: from before the first change until the outcome is recorded, the trial's unit is enabled, and neither it
//! nor the binary that it runs belongs to a package.

mod config_check;
mod dpkg;
mod files;
pub(crate) mod follower;
mod host;
pub(crate) mod installer;
mod limits;
mod link;
pub(crate) mod package;
mod staged;
mod state;
pub(crate) mod trial;
mod units;

use anyhow::{Result, ensure};
use pintle_cluster::data_dir::FORMAT;
use pintle_cluster::upgrade::rollout::machine::Trial;
use serde_json::json;

use crate::VERSION;

/// The binary that packages install, and that their units run.
const BINARY: &str = "/usr/bin/pintle";

/// Prints this build's description, for the package and for the installer of another build.
pub(crate) fn describe(checks_config: bool) -> Result<()> {
    if checks_config {
        config_check::run()?;
    }
    println!("{}", json!({"version": VERSION, "format": FORMAT, "architecture": std::env::consts::ARCH}));
    Ok(())
}

/// Whether a trial on this machine is going back to this build. Blocks.
pub(crate) fn is_going_back() -> bool {
    let trial = state::read::<Trial>(state::TRIAL).ok().flatten();
    trial.is_some_and(|trial| trial.has_begun && trial.previous == VERSION)
}

/// Fails during a trial, which would start the services again.
pub(super) fn require_no_trial() -> Result<()> {
    let unit = units::TRIAL;
    ensure!(!state::exists(state::TRIAL)?, "this machine is being upgraded; wait for that: journalctl -f -u {unit}");
    Ok(())
}

/// Deletes what upgrades have left on this machine.
pub(super) fn delete_state() -> Result<()> {
    files::remove_tree(std::path::Path::new(state::DIRECTORY))
}
