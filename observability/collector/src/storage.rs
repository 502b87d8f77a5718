//! The files that the server itself writes for the collector, the disk that they are on, and small shared helpers.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_logs::batch::Batch;
use pintle_logs::spool::Spool;
use serde::{Deserialize, Serialize};

use crate::limits;
use crate::protocol::Kind;

pub(crate) struct Storage {
    directory: PathBuf,
    /// The spools that are open. That of audit events is not on a server without an audit policy.
    spools: Mutex<HashMap<&'static str, Arc<Spool>>>,
    is_full: AtomicBool,
}

/// The size and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub size: u64,
    pub available: u64,
}

impl Storage {
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, spools: Mutex::default(), is_full: AtomicBool::new(false) }
    }

    /// Returns the usage of the disk that holds the server's data.
    pub fn disk(&self) -> Option<Disk> {
        let found = statvfs(self.directory.parent()?).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
        Some(Disk { size: bytes(found.blocks()), available: bytes(found.blocks_available()) })
    }

    /// Whether the disk has enough free space to write.
    pub fn has_free_space(&self) -> bool {
        let is_full = self.disk().is_some_and(|disk| disk.available < limits::RESERVE_BYTES);
        match (self.is_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => tracing::error!("the disk is nearly full: metrics and logs are not collected"),
            (true, false) => tracing::info!("metrics and logs are collected again"),
            _ => (),
        }
        !is_full
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Appends this server's own lines to the spool from which all servers pull them.
    pub fn append(&self, kind: Kind, batch: &Batch) -> io::Result<()> {
        if !self.has_free_space() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.open_spool(kind)?.append(batch, &[])
    }

    /// Opens the spool, unless it is open.
    pub fn open_spool(&self, kind: Kind) -> io::Result<Arc<Spool>> {
        let bytes = if kind == Kind::Audit { limits::AUDIT_SPOOL_BYTES } else { limits::CHANGES_SPOOL_BYTES };
        self.open(kind.name(), bytes)
    }

    /// Opens the journal of deleted pods, unless it is open.
    pub fn open_journal(&self) -> io::Result<Arc<Spool>> {
        self.open("placements", limits::JOURNAL_BYTES)
    }

    fn open(&self, name: &'static str, bytes: u64) -> io::Result<Arc<Spool>> {
        let mut spools = self.spools.lock();
        if let Some(spool) = spools.get(name) {
            return Ok(Arc::clone(spool));
        }
        let spool = Arc::new(Spool::open(&self.path(&format!("{name}-spool")), bytes)?);
        spools.insert(name, Arc::clone(&spool));
        Ok(spool)
    }

    pub fn spool(&self, kind: Kind) -> Option<Arc<Spool>> {
        self.spools.lock().get(kind.name()).cloned()
    }
}

pub(crate) fn not_retained(what: &str) -> Status {
    Status {
        message: format!("this server keeps no {what}; see `records` in its configuration"),
        ..Status::no_such_path()
    }
}

/// Runs blocking file I/O off the runtime's threads. A panic in it becomes an error.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// As [`blocking`], in a new thread with `niceness`. A thread of the pool could not get its priority back.
pub(crate) async fn in_background<T: Send + 'static>(
    name: &str,
    niceness: i32,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (reply, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        pintle_base::priority::set_niceness(niceness);
        let _ = reply.send(work()); // fails if the caller has left
    })?;
    result.await.map_err(|_| io::Error::other("its thread has panicked; the server's log says why"))
}

pub(crate) fn now_millis() -> i64 {
    clock::unix_millis() as i64
}

pub(crate) fn now_nanos() -> i64 {
    jiff::Timestamp::try_from(clock::wall()).unwrap_or_default().as_nanosecond() as i64
}

/// Logs only the first of consecutive failures.
#[derive(Default)]
pub(crate) struct FailureLog {
    is_failing: bool,
}

impl FailureLog {
    pub fn record<T>(&mut self, what: &str, outcome: Result<T, Status>) -> Option<T> {
        match &outcome {
            // The databases are not running or not open, which is logged where it happens.
            Err(status) if status.code == 503 => return None,
            Err(status) if !self.is_failing => {
                tracing::warn!(what, error = status.message, "collecting metrics or logs failed, will retry");
            }
            _ => (),
        }
        self.is_failing = outcome.is_err();
        outcome.ok()
    }
}
