//! The files that the server itself writes for the collector, the disk that they are on, and small shared helpers.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_logs::batch::{Batch, Lines, Stream};
use pintle_logs::spool::Spool;
use serde::{Deserialize, Serialize};

use crate::limits;

pub(crate) struct Storage {
    directory: PathBuf,
    /// `None` on a server without an audit policy, as most are.
    audit_spool: Mutex<Option<Arc<Spool>>>,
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
        Self { directory, audit_spool: Mutex::default(), is_full: AtomicBool::new(false) }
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

    pub fn spool_audit(&self, events: &[(i64, Bytes)]) -> io::Result<()> {
        if !self.has_free_space() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut lines = Lines::default();
        events.iter().for_each(|(at, text)| lines.push(*at, text));
        self.open_audit_spool()?.append(&Batch { streams: vec![Stream { labels: Arc::default(), lines }] }, &[])
    }

    /// Opens the spool, unless it is open.
    pub fn open_audit_spool(&self) -> io::Result<Arc<Spool>> {
        match &mut *self.audit_spool.lock() {
            Some(spool) => Ok(Arc::clone(spool)),
            none => {
                let spool = Spool::open(&self.directory.join("audit-spool"), limits::AUDIT_SPOOL_BYTES)?;
                Ok(Arc::clone(none.insert(Arc::new(spool))))
            }
        }
    }

    pub fn audit_spool(&self) -> Option<Arc<Spool>> {
        self.audit_spool.lock().clone()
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
