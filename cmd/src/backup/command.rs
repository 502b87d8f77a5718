//! `pintle backup`.

use std::path::{Path, PathBuf};

use anyhow::Result;
use http::Method;
use pintle_common::admin_api::{self, BackupEntry};
use pintle_common::exit::{self, Exit};
use pintle_common::output::Format;
use pintle_common::progress::{Output, Progress, megabytes};
use serde_json::json;

use super::source::SourceArgs;
use super::{list, verify};
use crate::access::AccessArgs;
use crate::admin::Admin;

#[derive(clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Have a server take a backup now, into its directory and its bucket
    Save {
        /// Also download it to this file
        file: Option<PathBuf>,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// List the backups, and the moments that can be restored, of the cluster or of a directory or bucket
    List {
        /// A directory or s3://BUCKET/PREFIX, to list without a running cluster
        source: Option<String>,
        #[arg(short, long, value_enum, default_value_t = Format::Table)]
        output: Format,
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        reading: SourceArgs,
    },
    /// Restore backups into a temporary directory as a test, and report damaged files
    Verify(verify::VerifyArgs),
    /// Print the secret that a restore needs; store it outside the cluster
    Secret {
        /// Generate a random secret for a standalone store, without contacting a cluster
        #[arg(long)]
        new: bool,
        #[command(flatten)]
        access: AccessArgs,
    },
}

pub(crate) async fn run(command: BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Save { file, access } => save(&Admin::open(&access).await?, file.as_deref()).await,
        BackupCommand::List { source, output, access, reading } => {
            let listing = match source {
                Some(location) => list::of_source(&location, &reading).await?,
                None => Admin::open(&access).await?.get(admin_api::BACKUPS).await?,
            };
            list::print(&listing, output)
        }
        BackupCommand::Verify(args) => verify::run(args).await,
        BackupCommand::Secret { new: true, .. } => {
            println!("{}", pintle_backup::Secret::random()?.expose());
            Ok(())
        }
        BackupCommand::Secret { new: false, access } => {
            let secret: String =
                Admin::open(&access).await?.send(Method::POST, admin_api::BACKUP_SECRET, &json!({})).await?;
            println!("{secret}");
            Ok(())
        }
    }
}

async fn save(admin: &Admin, file: Option<&Path>) -> Result<()> {
    if let Some(file) = file.filter(|file| file.exists()) {
        return Err(exit::with(Exit::Conflict, format!("{} exists; choose another name", file.display())));
    }
    let progress = Progress::new(Output::Text);
    let step = progress.begin("backup");
    let request = json!({"download": file.is_some()});
    let saved: BackupEntry = progress.during(&step, admin.job(admin_api::BACKUPS, &request)).await?;
    if saved.targets.is_empty() {
        progress.done(step, &format!("{}; the server cannot store it (pintle status)", megabytes(saved.bytes)));
    } else {
        progress.done(step, &format!("{} in {}", megabytes(saved.bytes), saved.targets.join(" and ")));
    }
    if let Some(file) = file {
        let step = progress.begin("download");
        let path = format!("{}/{}", admin_api::BACKUPS, saved.name);
        progress.during(&step, admin.download(&path, file, saved.bytes)).await?;
        progress.done(step, &file.display().to_string());
    }
    println!("{}", saved.name);
    Ok(())
}
