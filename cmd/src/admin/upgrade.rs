//! `pintle upgrade`: confirms an upgrade, which ends the rollback window.

use anyhow::Result;
use http::Method;
use pintle_common::admin_api;
use pintle_common::progress::{Output, Progress};
use serde_json::json;

use super::Admin;
use crate::access::AccessArgs;

#[derive(clap::Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Let the servers use this version's stored formats; the previous release then no longer starts
    Confirm {
        #[command(flatten)]
        access: AccessArgs,
    },
}

pub(crate) async fn run(UpgradeCommand::Confirm { access }: UpgradeCommand) -> Result<()> {
    let (admin, progress) = (Admin::open(&access).await?, Progress::new(Output::Text));
    let step = progress.begin("servers");
    let confirmed = progress.during(&step, admin.send(Method::POST, admin_api::UPGRADE, &json!({}))).await;
    progress.clear();
    match confirmed? {
        true => println!("The upgrade is confirmed. From now on, only a restore leads back to the previous release."),
        false => println!("There is no unconfirmed upgrade."),
    }
    Ok(())
}
