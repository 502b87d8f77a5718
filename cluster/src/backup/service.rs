//! A server's backups: the schedule, retention, and the copies in the bucket.
//!
//! Each server takes its own, so none depends on a leader or on another server's disk. Invariants: a backup is taken
//! only after a linearizable read, so that a partitioned server never replaces good backups with stale data; and old
//! backups are deleted only after a new one was verified.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use jiff::Timestamp;
use pintle_backup::name::{BackupName, CHANGES_DIR, Kind, Origin};
use pintle_backup::{Bucket, Target, retention};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_common::admin_api::{BackupEntry, BackupState};
use pintle_proto::etcdserverpb::RangeRequest;
use pintle_store::{Store, WatchOptions};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::file::{self, Saved};
use super::owner::{Owner, SYSTEM_NAMESPACE};
use super::settings::Settings;
use super::{listing, plan};
use crate::blocking::blocking;
use crate::limits;

const START_TIMEOUT: Duration = Duration::from_secs(10);
const RECORDING_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Backups {
    pub settings: Settings,
    pub(super) owner: Owner,
    pub(super) store: Store,
    pub(super) group: Group,
    /// Part of the file names; 0 until [`Backups::start`].
    pub(super) cluster: watch::Sender<u32>,
    /// Held while a backup is written.
    writing: tokio::sync::Mutex<()>,
    state: watch::Sender<BackupState>,
    saved: AtomicU64,
    /// The revision up to which all changes are in segments.
    pub(super) recorded: watch::Sender<i64>,
    /// Local files that the bucket lacks.
    pending: parking_lot::Mutex<BTreeSet<String>>,
    has_pending: Notify,
}

/// The jobs that can fail, each with its own entry in [`BackupState::errors`].
#[derive(Clone, Copy)]
pub(super) enum Job {
    Backup,
    Upload,
    Changes,
}

impl Backups {
    pub fn new(owner: Owner, settings: Settings, store: Store, group: Group) -> Arc<Self> {
        Arc::new(Self {
            settings,
            owner,
            store,
            group,
            cluster: watch::Sender::new(0),
            writing: tokio::sync::Mutex::default(),
            state: watch::Sender::default(),
            saved: AtomicU64::new(0),
            recorded: watch::Sender::new(0),
            pending: parking_lot::Mutex::default(),
            has_pending: Notify::new(),
        })
    }

    /// Waits for [`Backups::start`]. The API can be ready a moment before the server has read the cluster's id.
    async fn wait_until_started(&self) -> Result<()> {
        let mut cluster = self.cluster.subscribe();
        let started = clock::timeout(START_TIMEOUT, cluster.wait_for(|cluster| *cluster != 0)).await;
        anyhow::ensure!(matches!(started, Ok(Ok(_))), "this server is still waiting for a quorum; see `pintle status`");
        Ok(())
    }

    pub fn state(&self) -> watch::Receiver<BackupState> {
        self.state.subscribe()
    }

    /// Backups that reached all targets since this server started.
    pub fn saved(&self) -> u64 {
        self.saved.load(Ordering::Relaxed)
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin::new(*self.cluster.borrow(), self.owner.name())
    }

    /// Waits until the changes up to `time`, which has passed, are in segments.
    pub(crate) async fn wait_until_recorded(&self, time: Timestamp) -> Result<()> {
        self.wait_until_started().await?;
        // An earlier time can be restored even if recording currently fails.
        let segments = listing::segments(&self.settings.local(), self.origin().cluster).await?;
        if plan::is_recorded(&segments, time) {
            return Ok(());
        }
        let (revision, mut recorded) = (self.store.read_barrier().await?, self.recorded.subscribe());
        let reached = clock::timeout(RECORDING_TIMEOUT, recorded.wait_for(|recorded| *recorded >= revision)).await;
        anyhow::ensure!(
            matches!(reached, Ok(Ok(_))),
            "this server has not recorded the changes up to {time:.0}; see `pintle status`, or try another server"
        );
        Ok(())
    }

    /// Takes a backup on request, and waits for its upload.
    pub async fn save_now(&self) -> Result<BackupEntry> {
        self.wait_until_started().await?;
        let Saved { name, bytes, .. } = self.save(Kind::Manual).await?;
        let mut targets = vec![self.settings.local().to_string()];
        if let Some(bucket) = &self.settings.bucket {
            let uploaded = self.upload(bucket, &name.to_string()).await;
            uploaded.inspect_err(|_| self.upload_later(name.to_string())).with_context(|| {
                format!("{name} is saved in {}, and the server will retry the upload", self.settings.local())
            })?;
            targets.push(bucket.to_string());
        }
        Ok(BackupEntry { name: name.to_string(), bytes, targets })
    }

    /// Takes a backup after the keys have changed, unless backups are off.
    pub(crate) async fn save_keys(&self) -> Result<()> {
        if !self.settings.interval.is_zero() {
            self.upload_later(self.save(Kind::Rotation).await?.name.to_string());
        }
        Ok(())
    }

    /// Takes a scheduled backup now. Returns its revision.
    pub(super) async fn save_scheduled(&self) -> Result<i64> {
        let saved = self.save(Kind::Scheduled).await?;
        self.upload_later(saved.name.to_string());
        Ok(saved.revision)
    }

    async fn save(&self, kind: Kind) -> Result<Saved> {
        let _writing = self.writing.lock().await;
        self.store.read_barrier().await.context("no backup is taken without a quorum")?;
        self.wait_until_restorable().await?;
        let saved = write(&self.owner, &self.store, &self.settings, (kind, self.origin()), self.group.token()).await?;
        self.state.send_modify(|state| state.last = Some(saved.name.time));
        if self.settings.bucket.is_none() {
            self.saved.fetch_add(1, Ordering::Relaxed);
        }
        Ok(saved)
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

    /// Publishes the outcome of a job, and logs when it changes.
    pub(super) fn report(&self, job: Job, error: Option<&anyhow::Error>) {
        let job = match job {
            Job::Backup => "backup",
            Job::Upload => "upload",
            Job::Changes => "change recording",
        };
        let error = error.map(|error| format!("{error:#}"));
        self.state.send_if_modified(|state| {
            if state.errors.get(job) == error.as_ref() {
                return false;
            }
            match error {
                Some(error) => {
                    tracing::error!(error, "{job} failed, will retry");
                    state.errors.insert(job.to_owned(), error)
                }
                None => {
                    tracing::info!("{job} works again");
                    state.errors.remove(job)
                }
            };
            true
        });
    }

    /// Takes a scheduled backup if one is due, and returns the time until the next.
    pub(super) async fn save_if_due(&self) -> Result<Duration> {
        let own = self.own_backups(&self.settings.local()).await?;
        let now = Timestamp::now();
        let last = own.iter().map(|name| name.time).max();
        self.state.send_if_modified(|state| std::mem::replace(&mut state.last, last) != last);

        if let Some(pause) = plan::time_until_due(&own, now, self.settings.interval) {
            let all = listing::backups(&self.settings.local()).await?;
            if !plan::was_upgraded_since_backup(&all, &self.origin(), now) {
                return Ok(pause);
            }
        }
        self.save_scheduled().await.map(|_| self.settings.interval)
    }

    pub(super) async fn own_backups(&self, target: &Target) -> Result<Vec<BackupName>> {
        let all = listing::backups(target).await?.into_iter().map(|(name, _)| name);
        Ok(all.filter(|name| name.origin == self.origin()).collect())
    }

    pub(super) fn upload_later(&self, name: String) {
        if self.settings.bucket.is_some() {
            self.pending.lock().insert(name);
            self.has_pending.notify_one();
        }
    }

    pub(super) async fn run_uploads(self: Arc<Self>, bucket: Bucket) {
        let (mut backoff, mut is_reconciled) = (retries(), false);
        loop {
            let outcome = async {
                if !is_reconciled {
                    self.find_missing(&bucket).await?;
                    is_reconciled = true;
                }
                self.upload_pending(&bucket).await
            };
            let outcome = outcome.await;
            self.report(Job::Upload, outcome.as_ref().err());
            if outcome.is_ok() {
                backoff.reset();
                self.has_pending.notified().await;
            } else {
                clock::sleep(backoff.next_delay()).await;
            }
        }
    }

    /// Queues the local files that the bucket lacks: left by an earlier process, or written before there was a bucket.
    async fn find_missing(&self, bucket: &Bucket) -> Result<()> {
        let remote = Target::S3(Box::new(bucket.clone()));
        for directory in ["", CHANGES_DIR] {
            let present = remote.list(directory).await.with_context(|| format!("list {bucket}"))?;
            let present: BTreeSet<String> = present.into_iter().map(|entry| entry.name).collect();
            let local = self.settings.local().list(directory).await?.into_iter().map(|entry| entry.name);
            self.pending
                .lock()
                .extend(local.filter(|name| plan::is_own_file(name, &self.origin()) && !present.contains(name)));
        }
        Ok(())
    }

    async fn upload_pending(&self, bucket: &Bucket) -> Result<()> {
        loop {
            let Some(name) = self.pending.lock().first().cloned() else { return Ok(()) };
            // It may have been pruned while the bucket was unreachable.
            if self.settings.directory.join(&name).exists() {
                self.upload(bucket, &name).await?;
            }
            self.pending.lock().remove(&name);
        }
    }

    async fn upload(&self, bucket: &Bucket, name: &str) -> Result<()> {
        let failed = || format!("upload to {bucket}");
        let Some(backup) = BackupName::parse(name) else {
            return match self.settings.local().read(name).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                content => bucket.put(name, content?).await.with_context(failed),
            };
        };
        bucket.upload_verified(name, &self.settings.directory.join(name)).await.with_context(failed)?;
        tracing::info!(name, %bucket, "uploaded a backup");
        self.saved.fetch_add(1, Ordering::Relaxed);
        prune(&Target::S3(Box::new(bucket.clone())), &backup, self.settings.keep).await;
        Ok(())
    }
}

pub(super) fn retries() -> Backoff {
    Backoff::new(limits::BACKUP_FIRST_RETRY, limits::BACKUP_LONGEST_RETRY)
}

/// Saves the data as an older version left it, before Raft runs.
pub async fn before_upgrade(owner: &Owner, settings: &Settings, store: &Store, cluster: u32) -> Result<()> {
    if !settings.is_scheduled() {
        tracing::warn!("this version starts without a backup of the old one's data, since backup: interval is 0");
        return Ok(());
    }
    let name = (Kind::Upgrade, Origin::new(cluster, owner.name()));
    write(owner, store, settings, name, CancellationToken::new()).await.map(drop).context(
        "a new version takes a backup before it first writes; fix the cause, or turn backups off with `backup: {interval: 0}`",
    )
}

/// Writes a backup to the local directory, and prunes the directory.
async fn write(
    owner: &Owner,
    store: &Store,
    settings: &Settings,
    name: (Kind, Origin),
    stop: CancellationToken,
) -> Result<Saved> {
    let began = clock::now();
    let save = {
        let owner = owner.clone();
        let store = store.clone();
        let settings = settings.clone();
        move || file::save_backup(&owner, &store, &settings, name, stop)
    };
    let saved = blocking(save).await?;
    tracing::info!(name = %saved.name, saved.revision, saved.bytes, took = ?began.elapsed(), "saved a backup");
    prune(&settings.local(), &saved.name, settings.keep).await;
    Ok(saved)
}

/// Deletes expired backups. A failure does not fail the backup, because a bucket may forbid deleting.
async fn prune(target: &Target, latest: &BackupName, keep: usize) {
    let pruned = async {
        let all: Vec<BackupName> = listing::backups(target).await?.into_iter().map(|(name, _)| name).collect();
        for name in retention::expired_backups(&all, latest, keep) {
            target.delete(&name.to_string()).await?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = pruned.await {
        tracing::warn!(error = format!("{error:#}"), %target, "expired backups are not deleted");
    }
}
