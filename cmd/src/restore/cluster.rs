//! Finds the state that a whole cluster is restored to: in a backup with its recorded changes, a plain snapshot, or the
//! data directory of a survivor.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use pintle_backup::Secret;
use pintle_cluster::backup::{file, listing};
use pintle_cluster::blocking::blocking;
use pintle_cluster::bundle::Bundle;
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::point_in_time::Backup;
use pintle_cluster::restore::{history, plan, replica, rotation};
use pintle_cluster::view::Rotation;
use pintle_common::exit::{self, Exit};
use pintle_common::progress::Progress;
use pintle_raft as raft;
use pintle_store::snapshot::{RAFT_DIR, STATE_DIR};

use super::RestoreArgs;
use super::destination::{Destination, Loaded};
use crate::backup::source::Source;
use crate::member;

struct Restore<'a> {
    args: &'a RestoreArgs,
    destination: &'a Destination<'a>,
    scratch: &'a Scratch,
    progress: &'a Progress,
}

pub(super) async fn run(args: &RestoreArgs) -> Result<()> {
    let destination = Destination::open(&args.machine, args.config.as_deref()).await?;
    let restore =
        Restore { args, destination: &destination, scratch: &destination.scratch, progress: &destination.progress };
    let loaded = restore.load().await.inspect_err(|_| destination.progress.clear())?;
    destination.install(loaded).await
}

impl Restore<'_> {
    async fn load(&self) -> Result<Loaded> {
        let source = match (&self.args.source, &self.destination.existing) {
            (Some(location), _) if Path::new(location).join(RAFT_DIR).is_dir() => {
                return self.load_survivor(Path::new(location)).await;
            }
            (Some(location), _) => self.args.reading.source(location)?,
            (None, Some(config)) => Source { target: crate::backup::settings(config)?.local(), file: None },
            (None, None) => {
                return Err(usage("this machine is no server yet; name a backup file, directory or bucket"));
            }
        };
        // A named file is restored as it is; in a directory or bucket, the latest state is meant.
        let time = self.args.to.or(source.file.is_none().then_some(Timestamp::MAX));
        let (name, path) =
            source.fetch(time.unwrap_or(Timestamp::MAX), &self.args.reading, self.scratch, self.progress).await?;
        if !file::is_backup(&path)? {
            self.refuse_time("a plain snapshot")?;
            return Ok(Loaded { snapshot: path, bundle: None, raft_cluster_id: None, target: None });
        }
        let (step, snapshot) = (self.progress.begin("backup"), self.scratch.join("snapshot"));
        let secret = self.args.reading.secret(&self.destination.pki_dir())?;
        let mut manifest =
            self.progress.during(&step, history::unpack(&name, path, secret.clone(), snapshot.clone())).await?;
        self.progress.done(step, &format!("taken by {} at {:.0}", manifest.server, manifest.taken));
        let Some(mut bundle) = manifest.bundle.take() else {
            return Err(usage("this is the backup of a standalone store; use `pintle backup export`"));
        };
        let backup = Backup { target: &source.target, secret: &secret, manifest: &manifest };
        if let Some(time) = time {
            backup.roll_forward(&snapshot, time, self.scratch, self.progress).await?;
            self.take_latest_keys(&backup, &mut bundle, &snapshot).await?;
        } else {
            backup.warn_of_later_changes(&snapshot, self.progress).await;
        }
        let (raft_cluster_id, bundle) = (Some(manifest.raft_cluster_id), Some(bundle));
        Ok(Loaded { snapshot, bundle, raft_cluster_id, target: Some(source.target) })
    }

    /// Going back in time must not bring a retired key back, and nodes have only the latest CA.
    async fn take_latest_keys(&self, backup: &Backup<'_>, bundle: &mut Bundle, snapshot: &Path) -> Result<()> {
        let Backup { target, secret, manifest } = *backup;
        let all = listing::backups(target).await?;
        let Some(latest) = plan::latest_rotation(&all, manifest.cluster, manifest.taken) else { return Ok(()) };
        let source = Source { target: target.clone(), file: Some(latest.to_string()) };
        let (name, path) = source.fetch(Timestamp::MAX, &self.args.reading, self.scratch, self.progress).await?;

        let read_manifest = {
            let path = path.clone();
            let secret = secret.clone();
            move || file::manifest(&path, &secret)
        };
        let latest = blocking(read_manifest).await.context(format!("read {name}"))?.bundle;
        let Some(latest) = latest.filter(|latest| latest.keys.keyring.serial > bundle.keys.keyring.serial) else {
            return Ok(());
        };
        let earlier = std::mem::replace(&mut bundle.keys, latest.keys);

        let step = self.progress.begin("keys");
        let carry_over = async {
            match self.read_rotation(&name, path, secret).await {
                Ok(Some(latest)) => rotation::carry_over(snapshot, &latest, self.scratch).await,
                Ok(None) => Ok(false),
                // The keys are enough to start the cluster.
                Err(error) => {
                    self.progress.note(&format!("warning: {error:#}"));
                    Ok(false)
                }
            }
        };
        let is_carried_over = self.progress.during(&step, carry_over).await?;
        self.progress.done(step, &format!("from {name}"));

        // Only the last rotation has a record, and others may have preceded it.
        if is_carried_over && earlier.service_account_key != bundle.keys.service_account_key {
            self.progress.note(
                "warning: restored token Secrets are signed with an earlier key; `pintle rotate service-account-key` \
                 renews them",
            );
        }
        if is_carried_over && earlier.keyring.encryption.active != bundle.keys.keyring.encryption.active {
            self.progress.note(
                "warning: restored Secrets are encrypted with an earlier key, or not at all; `pintle rotate \
                 encryption-key` encrypts them again",
            );
        }
        Ok(())
    }

    async fn read_rotation(&self, name: &str, backup: PathBuf, secret: &Secret) -> Result<Option<Rotation>> {
        let snapshot = self.scratch.join("rotation-snapshot");
        let read = async {
            history::unpack(name, backup, secret.clone(), snapshot.clone()).await?;
            rotation::read(&snapshot).await
        };
        let rotation = read.await;

        // Frees the space early; the scratch directory is removed in any case.
        let _ = fs::remove_file(&snapshot);
        rotation
    }

    /// Everything in the log of a stopped server, whether or not it knew that it was committed. Works on a copy.
    async fn load_survivor(&self, directory: &Path) -> Result<Loaded> {
        self.refuse_time("a data directory")?;
        let is_own = directory.canonicalize()? == self.destination.data_dir.canonicalize()?;
        let _lock = (!is_own).then(|| member::claim(directory)).transpose()?;
        let (step, snapshot) = (self.progress.begin("data directory"), self.scratch.join("snapshot"));
        let replay = async {
            let (from, replica) = (directory.to_owned(), self.scratch.join("replica"));
            let to = replica.clone();
            let claimed = blocking(move || {
                [STATE_DIR, RAFT_DIR].iter().try_for_each(|name| copy_tree(&from.join(name), &to.join(name)))?;
                raft::offline::force_alone(&to.join(RAFT_DIR))?;
                raft::claimed(&to.join(RAFT_DIR)).map_err(member::refused)
            });
            let claimed = claimed.await?;
            replica::export(&replica, Default::default(), &snapshot).await?;
            anyhow::Ok(claimed.map(|(cluster_id, _)| cluster_id))
        };
        let raft_cluster_id = self.progress.during(&step, replay).await?;
        self.progress.done(step, &directory.display().to_string());
        Ok(Loaded { snapshot, bundle: None, raft_cluster_id, target: None })
    }

    fn refuse_time(&self, source: &str) -> Result<()> {
        match self.args.to.filter(|time| *time != Timestamp::MAX) {
            Some(_) => Err(usage(&format!("--to needs backups with their recorded changes, and this is {source}"))),
            None => Ok(()),
        }
    }
}

fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    let failed = || format!("copy {}", from.display());
    if !from.is_dir() {
        return fs::copy(from, to).map(drop).with_context(failed);
    }
    fs::create_dir_all(to).with_context(failed)?;
    fs::read_dir(from).with_context(failed)?.try_for_each(|entry| {
        let name = entry.with_context(failed)?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))
    })
}

fn usage(text: &str) -> anyhow::Error {
    exit::with(Exit::Usage, text.to_owned())
}
