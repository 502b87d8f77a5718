//! Takes a server's backups: on schedule, on request, after a change of keys, and before an upgrade.
//!
//! Invariants: a backup directly follows a linearizable read, so that a partitioned server never replaces good backups
//! with stale data; and old backups are deleted only after a new one was verified.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use pintle_backup::name::{BackupName, Kind, Origin};
use pintle_base::clock;
use pintle_common::admin_api::BackupEntry;
use pintle_proto::etcdserverpb::RangeRequest;
use pintle_store::{Store, WatchOptions};
use tokio_util::sync::CancellationToken;

use super::file::{Draft, Manifest, Saved};
use super::name::FileName;
use super::owner::{Owner, SYSTEM_NAMESPACE};
use super::service::{Backups, Job, START_TIMEOUT};
use super::settings::Settings;
use super::sink::{MemoryFile, Partial, Sink};
use super::{listing, plan, pruning};
use crate::blocking::blocking;
use crate::limits;

/// Added to a backup's time, which is read just before its snapshot begins: it must hold nothing later.
const SNAPSHOT_MARGIN: SignedDuration = SignedDuration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Medium {
    Directory,
    Memory,
}

/// Counts a backup until it is dropped.
struct InProgress<'a>(&'a AtomicU64);

impl<'a> InProgress<'a> {
    fn new(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count)
    }
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Backups {
    /// Takes a backup on request, and waits for its upload. `is_downloaded` means that the client will fetch it.
    pub async fn save_now(self: &Arc<Self>, is_downloaded: bool) -> Result<BackupEntry> {
        let _in_progress = InProgress::new(&self.saves_in_progress);
        let Saved { name, bytes, memory, .. } = self.save(Kind::Manual, is_downloaded).await?;
        let mut targets = Vec::new();
        if memory.is_none() {
            targets.push(self.settings.local().to_string());
        }

        if let Some(bucket) = &self.settings.bucket {
            let path = memory.as_ref().map_or_else(|| self.settings.directory.join(name.to_string()), MemoryFile::path);
            match self.upload_backup(bucket, &name, &path).await {
                Ok(()) => targets.push(bucket.to_string()),
                Err(error) if memory.is_none() => {
                    self.upload_later(FileName::Backup(name.clone()));
                    let local = self.settings.local();
                    return Err(
                        error.context(format!("{name} is saved in {local}, and the server will retry the upload"))
                    );
                }
                // With both targets failing, a download is the only way to get a backup.
                Err(error) if is_downloaded => self.report(Job::Backup, Some(&error)),
                Err(error) => return Err(error),
            }
        }

        if let Some(file) = memory.filter(|_| is_downloaded) {
            self.hold_for_download(name.clone(), file);
        }
        Ok(BackupEntry { name: name.to_string(), bytes, targets })
    }

    fn hold_for_download(self: &Arc<Self>, name: BackupName, file: MemoryFile) {
        *self.in_memory.lock() = Some((name.clone(), file));
        let backups = Arc::clone(self);
        self.group.spawn_until_stopped("backup-download", async move {
            clock::sleep(limits::MEMORY_BACKUP_LIFETIME).await;
            backups.in_memory.lock().take_if(|(held, _)| *held == name);
        });
    }

    /// Opens one of this server's backups.
    pub async fn open(&self, name: &BackupName) -> std::io::Result<tokio::fs::File> {
        let held = self.in_memory.lock().take_if(|(held, _)| held == name);
        match held {
            Some((_, file)) => tokio::fs::File::open(file.path()).await,
            None => tokio::fs::File::open(self.settings.directory.join(name.to_string())).await,
        }
    }

    /// Saves the keys after they have changed, unless backups are off. A backup with them follows in the background,
    /// for those who copy single files.
    pub(crate) async fn save_keys(self: &Arc<Self>) -> Result<()> {
        self.ship_keys().await?;
        if !self.settings.is_scheduled() || self.is_rotation_backup_queued.swap(true, Ordering::Relaxed) {
            return Ok(());
        }

        let backups = Arc::clone(self);
        self.group.spawn_until_stopped("backup-after-rotation", async move {
            backups.wait_for_running_backup().await;
            backups.is_rotation_backup_queued.store(false, Ordering::Relaxed);
            if let Err(error) = backups.save_and_upload(Kind::Rotation).await {
                tracing::warn!(error = format!("{error:#}"), "no backup was taken after the key rotation");
            }
        });
        Ok(())
    }

    pub(crate) async fn wait_for_running_backup(&self) {
        drop(self.writing.lock().await);
    }

    /// Takes a scheduled backup now. Returns its revision.
    pub(crate) async fn save_scheduled(&self) -> Result<i64> {
        // Somebody may have deleted the key records with the old backups.
        *self.shipped_keys.lock().await = None;

        let (name, revision) = self.save_and_upload(Kind::Scheduled).await?;
        *self.last_scheduled.lock() = Some(name);
        Ok(revision)
    }

    /// Takes a scheduled backup if one is due, and returns the time until the next.
    pub(super) async fn save_if_due(&self) -> Result<Duration> {
        let origin = self.origin();
        let all = match listing::backups(&self.settings.local()).await {
            Ok(all) => all,
            Err(_) if self.settings.bucket.is_some() => Vec::new(),
            Err(error) => return Err(error),
        };
        let mut own: Vec<BackupName> =
            all.iter().map(|(name, _)| name).filter(|name| name.origin == origin).cloned().collect();
        if self.state.borrow().errors.contains_key(Job::Directory.name()) {
            own.extend(self.last_scheduled.lock().clone());
        }

        let last = own.iter().map(|name| name.time).max();
        self.state.send_if_modified(|state| std::mem::replace(&mut state.last, last) != last);

        let now = self.now();
        if let Some(pause) = plan::time_until_due(&own, now, self.settings.interval)
            && !plan::was_upgraded_since_backup(&all, &origin, now)
        {
            return Ok(pause);
        }
        self.save_scheduled().await.map(|_| self.settings.interval)
    }

    async fn save_and_upload(&self, kind: Kind) -> Result<(BackupName, i64)> {
        let _in_progress = InProgress::new(&self.saves_in_progress);
        let Saved { name, revision, memory, .. } = self.save(kind, false).await?;
        match (memory, &self.settings.bucket) {
            (Some(file), Some(bucket)) => self.upload_backup(bucket, &name, &file.path()).await?,
            _ => self.upload_later(FileName::Backup(name.clone())),
        }
        Ok((name, revision))
    }

    /// Writes a backup to the directory, or else to memory if it has somewhere to go from there.
    async fn save(&self, kind: Kind, is_downloaded: bool) -> Result<Saved> {
        let member = self.wait_until_started().await?;
        let _writing = self.writing.lock().await;
        self.store.read_barrier().await.context("no backup is taken without a quorum")?;
        self.wait_until_restorable().await?;
        self.adjust_clock(&member).await;
        self.ship_keys_or_report().await;

        let saved = match self.write(kind, Medium::Directory).await {
            Ok(saved) => {
                self.report(Job::Directory, None);
                saved
            }
            Err(error) if is_local_failure(&error) && (is_downloaded || self.settings.bucket.is_some()) => {
                self.report(Job::Directory, Some(&error));
                self.write(kind, Medium::Memory).await.with_context(|| format!("{error:#}"))?
            }
            Err(error) => return Err(error),
        };

        self.state.send_modify(|state| state.last = Some(saved.name.time));
        if self.settings.bucket.is_none() {
            self.saved.fetch_add(1, Ordering::Relaxed);
        }
        Ok(saved)
    }

    async fn write(&self, kind: Kind, medium: Medium) -> Result<Saved> {
        let writer = Writer { owner: &self.owner, settings: &self.settings, store: &self.store, medium };
        let draft = writer.begin(self.origin(), self.now(), self.group.token()).await?;
        self.store.read_barrier().await.context("no backup is taken without a quorum")?;
        let offset = self.now().duration_since(Timestamp::now());
        writer.finish(draft, kind, self.origin(), offset).await
    }

    /// A new cluster's first backup races the bootstrap, and `pintle restore` refuses a store without
    /// [`SYSTEM_NAMESPACE`].
    async fn wait_until_restorable(&self) -> Result<()> {
        if !self.owner.is_server() {
            return Ok(());
        }
        let key = Bytes::from_static(SYSTEM_NAMESPACE);
        let request = RangeRequest { key: key.clone(), count_only: true, ..RangeRequest::default() };
        // The watch starts before the first read, so that the creation cannot fall between them.
        let mut watcher = self.store.watch(WatchOptions { key, ..WatchOptions::default() })?;
        while self.store.range(request.clone()).await?.count == 0 {
            let created = clock::timeout(START_TIMEOUT, watcher.next()).await;
            created.context("no backup is taken before the namespace kube-system exists")??;
        }
        Ok(())
    }
}

fn is_local_failure(error: &anyhow::Error) -> bool {
    let is_of_disk =
        |error: &std::io::Error| error.raw_os_error().is_some() || error.kind() == std::io::ErrorKind::StorageFull;
    error.downcast_ref().is_some_and(is_of_disk)
}

/// Saves the data as an older version left it, before Raft runs.
pub async fn before_upgrade(owner: &Owner, settings: &Settings, store: &Store, cluster: u32) -> Result<()> {
    if !settings.is_scheduled() {
        tracing::warn!("this version starts without a backup of the old one's data, since backup: interval is 0");
        return Ok(());
    }

    let writer = Writer { owner, settings, store, medium: Medium::Directory };
    let origin = Origin::new(cluster, owner.name());
    let saved = async {
        let draft = writer.begin(origin.clone(), Timestamp::now(), CancellationToken::new()).await?;
        writer.finish(draft, Kind::Upgrade, origin.clone(), SignedDuration::ZERO).await
    };
    saved.await.map(drop).context(
        "a new version takes a backup before it first writes; fix the cause, or turn backups off with `backup: {interval: 0}`",
    )
}

/// Writes one backup in two steps, so that nothing slow lies between the caller's linearizable read and the snapshot.
struct Writer<'a> {
    owner: &'a Owner,
    settings: &'a Settings,
    store: &'a Store,
    medium: Medium,
}

impl Writer<'_> {
    async fn begin(&self, origin: Origin, taken: Timestamp, stop: CancellationToken) -> Result<Draft> {
        let owner = self.owner.clone();
        let bundle = blocking(move || owner.bundle()).await?;
        // From the same read, or a rotation in between could put the new secret into a file under the old one.
        let secret = match &bundle {
            Some(bundle) => bundle.keys.backup_secret()?,
            None => self.owner.secret()?,
        };
        let manifest = Manifest {
            version: self.settings.version.to_owned(),
            server: self.owner.name().to_owned(),
            taken,
            raft_cluster_id: self.store.options().cluster_id,
            cluster: origin.cluster,
            history: origin.history,
            bundle,
        };

        let (directory, medium) = (self.settings.directory.clone(), self.medium);
        let begun = blocking(move || {
            let sink = match medium {
                Medium::Directory => Sink::Disk(Partial::create(&directory, &origin, stop)?),
                Medium::Memory => Sink::Memory(MemoryFile::new()?),
            };
            Ok(Draft::new(sink, secret, &manifest)?)
        });
        begun.await.with_context(|| self.attempt())
    }

    /// `offset` leads from this machine's clock to the leader's. Prunes the directory.
    async fn finish(&self, draft: Draft, kind: Kind, origin: Origin, offset: SignedDuration) -> Result<Saved> {
        let began = clock::now();
        let (store, directory) = (self.store.clone(), self.settings.directory.clone());
        let finished = blocking(move || {
            let time = Timestamp::now().checked_add(offset + SNAPSHOT_MARGIN)?;
            Ok(draft.finish(&store, &directory, time, kind, origin)?)
        });
        let saved = finished.await.with_context(|| self.attempt())?;
        tracing::info!(name = %saved.name, saved.revision, saved.bytes, took = ?began.elapsed(), "saved a backup");

        if self.medium == Medium::Directory {
            pruning::prune_backups(&self.settings.local(), &saved.name, self.settings).await;
        }
        Ok(saved)
    }

    fn attempt(&self) -> String {
        match self.medium {
            Medium::Directory => format!("write a backup to {}", self.settings.local()),
            Medium::Memory => "write it to memory instead".to_owned(),
        }
    }
}
