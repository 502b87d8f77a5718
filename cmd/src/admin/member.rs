//! `pintle member`: the servers of a running cluster.

use std::collections::BTreeMap;

use anyhow::Result;
use http::Method;
use pintle_cluster::health::CheckedStatus;
use pintle_common::admin_api::{self, ClusterStatus};
use pintle_common::admin_client::segment;
use pintle_common::exit::{self, Exit};
use pintle_common::output::Format;
use serde_json::json;

use super::{Admin, print_table, report};
use crate::access::AccessArgs;

#[derive(clap::Subcommand)]
pub(crate) enum MemberCommand {
    /// List the servers with their roles, versions and last backups
    List {
        #[arg(short, long, value_enum, default_value_t = Format::Table)]
        output: Format,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Remove a server, which then stops; refused if the rest would have no quorum
    Remove {
        name: String,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Show the settings that all servers must have, or announce a change before restarting them with it
    Settings {
        #[arg(value_name = "KEY=VALUE")]
        changes: Vec<String>,
        #[command(flatten)]
        access: AccessArgs,
    },
}

pub(crate) async fn run(command: MemberCommand) -> Result<()> {
    match command {
        MemberCommand::List { output, access } => {
            let checked: CheckedStatus = Admin::open(&access).await?.get("").await?;
            let status = &checked.cluster;
            let mut document = serde_json::to_value(status)?;
            document["foreign"] = json!(checked.foreign);

            output.print(&document, || {
                report::print_members(&checked);
                report::foreign_problems(&checked.foreign)
                    .into_iter()
                    .chain(report::problems(status))
                    .chain(status.quorum_advice())
                    .for_each(|text| eprintln!("warning: {text}"));
            })?;
        }
        MemberCommand::Remove { name, access } => {
            let path = format!("{}/{}", admin_api::MEMBERS, segment(&name));
            let status: ClusterStatus = Admin::open(&access).await?.send(Method::DELETE, &path, &json!({})).await?;
            println!("{name} is removed. If it still runs, it stops within 15 s; then run `pintle uninstall` there.");
            println!("If the machine is also a node, remove that too: `pintle node remove {name}`.");
            println!("It still has the cluster's keys; unless you wipe it, replace them with `pintle rotate all`.");
            status.quorum_advice().iter().for_each(|text| eprintln!("warning: {text}"));
        }
        MemberCommand::Settings { changes, access } => settings(&Admin::open(&access).await?, &changes).await?,
    }
    Ok(())
}

async fn settings(admin: &Admin, changes: &[String]) -> Result<()> {
    let parsed: Option<BTreeMap<&str, &str>> = changes.iter().map(|change| change.split_once('=')).collect();
    let changes = parsed.ok_or_else(|| exit::with(Exit::Usage, "write each change as KEY=VALUE".to_owned()))?;
    let settings: BTreeMap<String, String> = match changes.is_empty() {
        true => admin.get::<ClusterStatus>("").await?.settings,
        false => admin.send(Method::PUT, admin_api::SETTINGS, &changes).await?,
    };
    print_table(["KEY", "VALUE"], settings.into_iter().map(<[String; 2]>::from));
    if !changes.is_empty() {
        eprintln!("Now change server.yaml on each server, and restart one after the other: the old value is refused.");
    }
    Ok(())
}
