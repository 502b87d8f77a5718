//! The state of a server's backup service, which its tasks share.
//!
//! Each server writes its own files, so none depends on a leader or on another server's disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use parking_lot::Mutex;
use pintle_backup::name::{BackupName, Origin};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_common::admin_api::BackupState;
use pintle_raft as raft;
use pintle_store::Store;
use tokio::sync::watch;

use super::clock::LeaderClock;
use super::name::FileName;
use super::owner::Owner;
use super::restorable::Restorable;
use super::settings::Settings;
use super::sink::MemoryFile;
use crate::identity::Identity;
use crate::limits;

pub(super) const START_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Backups {
    pub settings: Settings,
    pub(super) owner: Owner,
    pub(super) store: Store,
    pub(super) group: Group,
    /// `None` until [`Backups::start`].
    pub(super) member: watch::Sender<Option<Member>>,
    pub(super) clock: LeaderClock,
    pub(super) state: watch::Sender<BackupState>,

    /// Held while a backup is written.
    pub(super) writing: tokio::sync::Mutex<()>,
    pub(super) saved: AtomicU64,
    /// The backups that may be in the directory, but neither in the bucket nor in its queue yet.
    pub(super) saves_in_progress: AtomicU64,
    /// The last scheduled backup, which may be only in the bucket.
    pub(super) last_scheduled: Mutex<Option<BackupName>>,
    pub(super) is_rotation_backup_queued: AtomicBool,
    /// A backup that the directory could not take, until its client has downloaded it.
    pub(super) in_memory: Mutex<Option<(BackupName, MemoryFile)>>,

    /// The payload of the last key record, once it is known. Held while one is written.
    pub(super) shipped_keys: tokio::sync::Mutex<Option<bytes::Bytes>>,
    /// The end of this process's segments.
    pub(super) recorded: watch::Sender<Recorded>,
    /// Set to a revision, it closes the segment that reaches it.
    pub(super) flush_request: watch::Sender<i64>,

    /// Local files that the bucket lacks, and whether they include those of earlier processes.
    pub(super) pending: watch::Sender<BTreeSet<FileName>>,
    pub(super) is_reconciled: AtomicBool,

    pub(super) restorable: tokio::sync::Mutex<Option<(clock::Instant, Arc<Restorable>)>>,
}

/// What is known once the server has had a quorum.
#[derive(Clone)]
pub(super) struct Member {
    pub origin: Origin,
    pub raft: raft::Handle,
    /// `None` for a standalone store, whose members do not read each other's directories.
    pub identity: Option<Identity>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Recorded {
    pub revision: i64,
    /// The end of the last span.
    pub until: Option<Timestamp>,
}

/// The jobs that can fail, each with its own entry in [`BackupState::errors`].
#[derive(Clone, Copy)]
pub enum Job {
    Backup,
    Upload,
    Changes,
    ChangeUpload,
    Keys,
    /// The directory fails, and files go only to the bucket.
    Directory,
    /// So many expired files cannot be deleted that listing them becomes a burden.
    Pruning,
    Verify,
}

impl Job {
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Upload => "upload",
            Self::Changes => "change recording",
            Self::ChangeUpload => "change upload",
            Self::Keys => "key backup",
            Self::Directory => "local backup",
            Self::Pruning => "deletion of expired changes",
            Self::Verify => "backup verification",
        }
    }
}

impl Backups {
    pub fn new(owner: Owner, settings: Settings, store: Store, group: Group) -> Arc<Self> {
        Arc::new(Self {
            settings,
            owner,
            store,
            group,
            member: watch::Sender::new(None),
            clock: LeaderClock::default(),
            state: watch::Sender::default(),
            writing: tokio::sync::Mutex::default(),
            saved: AtomicU64::new(0),
            saves_in_progress: AtomicU64::new(0),
            last_scheduled: Mutex::default(),
            is_rotation_backup_queued: AtomicBool::new(false),
            in_memory: Mutex::default(),
            shipped_keys: tokio::sync::Mutex::default(),
            recorded: watch::Sender::default(),
            flush_request: watch::Sender::new(0),
            pending: watch::Sender::default(),
            is_reconciled: AtomicBool::new(false),
            restorable: tokio::sync::Mutex::default(),
        })
    }

    /// Waits for [`Backups::start`]. The API can be ready a moment before the server has read the cluster's id.
    pub(super) async fn wait_until_started(&self) -> Result<Member> {
        let mut member = self.member.subscribe();
        let started = async { member.wait_for(Option::is_some).await.ok()?.clone() };
        let started = clock::timeout(START_TIMEOUT, started).await.ok().flatten();
        started.context("this server is still waiting for a quorum; see `pintle status`")
    }

    pub fn state(&self) -> watch::Receiver<BackupState> {
        self.state.subscribe()
    }

    /// Backups that reached all targets since this server started.
    pub fn saved(&self) -> u64 {
        self.saved.load(Ordering::Relaxed)
    }

    /// The cluster id is 0 until [`Backups::start`].
    pub(crate) fn origin(&self) -> Origin {
        match &*self.member.borrow() {
            Some(member) => member.origin.clone(),
            None => Origin::new(0, self.owner.name()),
        }
    }

    pub fn secret(&self) -> Result<pintle_backup::Secret> {
        self.owner.secret()
    }

    /// The time by the leader's clock.
    pub(crate) fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Measures the leader's clock. Returns its number of jumps, or `None` if it is unknown.
    pub(super) async fn adjust_clock(&self, member: &Member) -> Option<u64> {
        self.clock.adjust(member.raft.leader_clock_offset().await)
    }

    /// Publishes the outcome of a job, and logs when it changes. The text of a repeated error must stay the same,
    /// because each new one is a write to the store.
    pub(crate) fn report(&self, job: Job, error: Option<&anyhow::Error>) {
        let job = job.name();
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
}

pub(super) fn retries() -> Backoff {
    Backoff::new(limits::BACKUP_FIRST_RETRY, limits::BACKUP_LONGEST_RETRY)
}
