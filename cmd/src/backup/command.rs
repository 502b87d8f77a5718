//! `pintle backup`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use http::Method;
use jiff::Timestamp;
use pintle_backup::name::BackupName;
use pintle_cluster::backup::{file, listing};
use pintle_cluster::blocking::blocking;
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::history;
use pintle_common::admin_api::{self, BackupEntry, BackupList};
use pintle_common::exit::{self, Exit};
use pintle_common::output::Format;
use pintle_common::progress::{Output, Progress, megabytes};
use serde_json::json;

use super::source::SourceArgs;
use crate::access::AccessArgs;
use crate::admin::{self, Admin};
use crate::server::ServerConfig;

#[derive(clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Have a server take a backup now, into its directory and its bucket
    Save {
        /// Also download it to this file
        file: Option<PathBuf>,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// List the backups of a server, or those in a directory or bucket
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
    /// Decrypt a backup and read all of it; changes nothing
    Verify {
        /// A backup file, or a directory or s3://BUCKET/PREFIX for its newest one
        source: String,
        #[command(flatten)]
        reading: SourceArgs,
    },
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
            let list = match source {
                Some(location) => listing::list(&[reading.source(&location)?.target]).await,
                None => Admin::open(&access).await?.get(admin_api::BACKUPS).await?,
            };
            print_list(&list, output)
        }
        BackupCommand::Verify { source, reading } => verify(&source, &reading).await,
        BackupCommand::Secret { new: true, .. } => {
            let random: [u8; 32] = ring::rand::generate(&ring::rand::SystemRandom::new())
                .map_err(|_| anyhow::anyhow!("the system gives no random numbers"))?
                .expose();
            println!("{}", pintle_backup::Secret::derive(&random).expose());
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
    let saved: BackupEntry = progress.during(&step, admin.job(admin_api::BACKUPS, &json!({}))).await?;
    progress.done(step, &format!("{} in {}", megabytes(saved.bytes), saved.targets.join(" and ")));
    if let Some(file) = file {
        let step = progress.begin("download");
        let path = format!("{}/{}", admin_api::BACKUPS, saved.name);
        progress.during(&step, admin.download(&path, file, saved.bytes)).await?;
        progress.done(step, &file.display().to_string());
    }
    println!("{}", saved.name);
    Ok(())
}

fn print_list(list: &BackupList, output: Format) -> Result<()> {
    let row = |backup: &BackupEntry| {
        let age = BackupName::parse(&backup.name).map(|name| admin::ago(name.time)).unwrap_or_default();
        [backup.name.clone(), age, megabytes(backup.bytes), backup.targets.join(" ")]
    };
    output.print(list, || admin::print_table(["NAME", "TAKEN", "SIZE", "IN"], list.backups.iter().map(row)))?;
    match list.errors.is_empty() {
        true => Ok(()),
        false => Err(exit::with(Exit::Unhealthy, list.errors.join("; "))),
    }
}

async fn verify(location: &str, reading: &SourceArgs) -> Result<()> {
    let (source, secret) = (reading.source(location)?, reading.secret(&ServerConfig::default().pki_dir)?);
    let (scratch, progress) = (Scratch::temporary()?, Progress::new(Output::Text));
    let (name, path) = source.fetch(Timestamp::MAX, reading, &scratch, &progress).await?;
    let (step, snapshot) = (progress.begin("contents"), scratch.join("snapshot"));
    let manifest = progress.during(&step, history::unpack(&name, path, secret, snapshot.clone())).await?;
    let scanned = blocking(move || {
        let mut keys = std::collections::BTreeSet::new();
        let revision = pintle_store::snapshot::scan(&snapshot, &mut |key, value| {
            match value {
                Some(_) => keys.insert(key.to_vec()),
                None => keys.remove(&key[..]),
            };
        });
        Ok((revision.context("read the snapshot in the backup")?, keys.len()))
    });
    let (revision, keys) = progress.during(&step, scanned).await?;
    progress.done(step, &format!("{keys} keys at revision {revision}"));
    let file::Manifest { server, taken, version, .. } = manifest;
    println!("{name} is intact: taken by server {server} at {taken:.0}, with pintle {version}");
    Ok(())
}
