//! `pintle upgrade`: applies a package to all machines, and confirms an upgrade, which ends the rollback window.

mod apply;
mod servers;

use anyhow::Result;
use http::Method;
use pintle_cluster::blocking::blocking;
use pintle_common::admin_api;
use pintle_common::progress::{Output, Progress};
use serde_json::json;

use super::Admin;
use crate::access::AccessArgs;
use crate::install::upgrade::{self, installer, trial};

#[derive(clap::Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Install a package on the servers and then the nodes; also continues an upgrade, or undoes it
    Apply(apply::ApplyArgs),
    /// Let the servers use this version's stored formats; the previous release then no longer starts
    Confirm {
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Print this build's version, format and architecture
    #[command(hide = true)]
    Describe {
        /// Fail if this build cannot read the machine's configuration
        #[arg(long)]
        check_config: bool,
    },
    /// Carry out a job of this machine's server or agent
    #[command(hide = true)]
    Installer,
    /// Install a checked package, and go back if it does not become ready
    #[command(hide = true)]
    Trial,
}

pub(crate) async fn run(command: UpgradeCommand) -> Result<()> {
    match command {
        UpgradeCommand::Apply(args) => apply::run(args).await,
        UpgradeCommand::Confirm { access } => confirm(&access).await,
        UpgradeCommand::Describe { check_config } => blocking(move || upgrade::describe(check_config)).await,
        UpgradeCommand::Installer => blocking(installer::run).await,
        UpgradeCommand::Trial => blocking(trial::run).await,
    }
}

async fn confirm(access: &AccessArgs) -> Result<()> {
    let (admin, progress) = (Admin::open(access).await?, Progress::new(Output::Text));
    let step = progress.begin("servers");
    let confirmed = progress.during(&step, admin.send(Method::POST, admin_api::UPGRADE, &json!({}))).await;
    progress.clear();
    match confirmed? {
        true => println!("The upgrade is confirmed. From now on, only a restore leads back to the previous release."),
        false => println!("There is no unconfirmed upgrade."),
    }
    Ok(())
}
