//! The collector's storage: one directory per kind of data, each with its own size limit, so that a flood of one kind
//! evicts no other.
//!
//! Each kind is opened in the background by the task that fills it. Until then, queries get a retryable error.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_logs::archive::{self, Archive};
use pintle_logs::batch::{Batch, Lines, Stream};
use pintle_logs::spool::Spool;
use pintle_metrics::tsdb::{self, Tsdb};
use serde::{Deserialize, Serialize};

use crate::{Options, limits};

pub(crate) struct Storage {
    directory: PathBuf,
    pub metrics: DataDir<Tsdb>,
    pub logs: DataDir<Archive>,
    pub audit: DataDir<Archive>,
    pub events: DataDir<Archive>,
    /// Opened by the first audit event, because most servers have no audit policy.
    audit_spool: Mutex<Option<Arc<Spool>>>,
    is_full: AtomicBool,
}

pub(crate) struct DataDir<T> {
    pub name: &'static str,
    directory: PathBuf,
    bytes: u64,
    age: Duration,
    open: fn(&Path, u64, Duration) -> io::Result<T>,
    opened: OnceLock<Arc<T>>,
}

/// The size and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub size: u64,
    pub available: u64,
}

impl Storage {
    pub fn new(directory: PathBuf, options: &Options) -> Self {
        let series = |path: &Path, bytes, age| Tsdb::open(path, tsdb::Options { bytes, age, series: limits::SERIES });
        let lines = |name, bytes| {
            let open = |path: &Path, bytes, age| Archive::open(path, archive::Options { bytes, age });
            DataDir::new(&directory, name, bytes, options.age, open)
        };
        Self {
            metrics: DataDir::new(&directory, "metrics", options.metrics_bytes, options.age, series),
            logs: lines("logs", options.logs_bytes),
            audit: lines("audit", options.audit_bytes),
            events: lines("events", options.events_bytes),
            audit_spool: Mutex::default(),
            is_full: AtomicBool::new(false),
            directory,
        }
    }

    pub fn archives(&self) -> [&DataDir<Archive>; 3] {
        [&self.logs, &self.audit, &self.events]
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
        let spool = match &mut *self.audit_spool.lock() {
            Some(spool) => Arc::clone(spool),
            none => {
                let spool = Spool::open(&self.directory.join("audit-spool"), limits::AUDIT_SPOOL_BYTES)?;
                Arc::clone(none.insert(Arc::new(spool)))
            }
        };
        let mut lines = Lines::default();
        events.iter().for_each(|(at, text)| lines.push(*at, text));
        spool.append(&Batch { streams: vec![Stream { labels: Arc::default(), lines }] }, &[])
    }

    pub fn audit_spool(&self) -> Option<Arc<Spool>> {
        self.audit_spool.lock().clone()
    }
}

impl<T: Send + Sync + 'static> DataDir<T> {
    fn new(
        directory: &Path,
        name: &'static str,
        bytes: u64,
        age: Duration,
        open: fn(&Path, u64, Duration) -> io::Result<T>,
    ) -> Self {
        Self { name, directory: directory.join(name), bytes, age, open, opened: OnceLock::new() }
    }

    /// Opens the storage, retrying until it succeeds. Returns `None` if this kind is disabled.
    pub async fn open(&self) -> Option<Arc<T>> {
        if self.bytes == 0 {
            return None;
        }
        loop {
            let (open, directory, bytes, age) = (self.open, self.directory.clone(), self.bytes, self.age);
            match blocking(move || open(&directory, bytes, age)).await {
                Ok(opened) => return Some(Arc::clone(self.opened.get_or_init(|| Arc::new(opened)))),
                Err(error) => {
                    tracing::error!(%error, directory = %self.directory.display(), "cannot open metrics or log storage, will retry");
                    clock::sleep(limits::OPEN_RETRY).await;
                }
            }
        }
    }

    /// Returns the open storage, or `None` if this kind is disabled.
    pub fn get(&self) -> Result<Option<Arc<T>>, Status> {
        match self.opened.get() {
            None if self.bytes > 0 => Err(Status::service_unavailable(format!(
                "this server is still opening its retained {}; if that lasts, its log says why",
                self.name
            ))),
            opened => Ok(opened.cloned()),
        }
    }
}

/// Syncs an archive and deletes expired lines periodically, until dropped.
pub(crate) async fn maintain(name: &'static str, archive: Arc<Archive>) {
    let (mut ticker, mut failures) = (clock::ticker(limits::ARCHIVE_SYNC), FailureLog::default());
    loop {
        ticker.tick().await;
        let archive = Arc::clone(&archive);
        failures.record(name, blocking(move || archive.maintain(now_nanos())).await);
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
    pub fn record<T>(&mut self, what: &str, outcome: Result<T, impl std::fmt::Display>) -> Option<T> {
        if let (Err(error), false) = (&outcome, self.is_failing) {
            tracing::warn!(what, %error, "collecting metrics or logs failed, will retry");
        }
        self.is_failing = outcome.is_err();
        outcome.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::ControlFlow;

    use pintle_logs::search::{Direction, Needle, Selection, Source as _};
    use pintle_logs::spool::Page;
    use pintle_metrics::series::{Matcher, Source as _};

    use super::*;

    /// `data/version-1` has a sealed and an open part of each kind, as the first version of their formats wrote them.
    #[tokio::test]
    async fn records_of_version_1_are_read_whole() {
        let copy = tempfile::tempdir().expect("directory");
        for kind in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/data/version-1")).expect("data").flatten() {
            let directory = copy.path().join(kind.file_name());
            fs::create_dir(&directory).expect("mkdir");
            for file in fs::read_dir(kind.path()).expect("files").flatten() {
                fs::copy(file.path(), directory.join(file.file_name())).expect("copy");
            }
        }
        let storage = Storage::new(copy.path().to_owned(), &Options::default());
        let (tsdb, mut values) = (storage.metrics.open().await.expect("metrics"), Vec::new());
        let read = tsdb.select(&[Matcher::equals("pod", "p")], 0..=i64::MAX / 2, &mut |_, samples| {
            values.extend(samples.iter().map(|sample| sample.value));
            ControlFlow::Continue(())
        });
        assert!(read.is_ok() && values == [1.5, 2.5, 40.0], "{values:?}");

        let archive = storage.logs.open().await.expect("logs");
        let needles = &[Needle { text: b"LINE OF".to_vec(), ignores_case: true }];
        let selection = Selection { streams: &|_| true, time: 0..i64::MAX, needles, is_given_up: &|| false };
        let found = archive.first(&selection, Direction::Forward, 9, &|_, _| true).expect("lines");
        let lines: Vec<&[u8]> = found.iter().map(|entry| &entry.line[..]).collect();
        assert_eq!(lines, [&b"a line of a segment"[..], b"a line of the log"]);
        assert_eq!((archive.cursor("node/w1").as_str(), found[0].labels["pod"].as_str()), ("second", "p"));

        let spool = Spool::open(&copy.path().join("audit-spool"), limits::AUDIT_SPOOL_BYTES).expect("spool");
        let page = Page::decode(&spool.read("").expect("read")).expect("a page");
        let batch = page.batches().next().expect("one batch").expect("a batch");
        assert_eq!((batch.streams[0].lines.text(), &spool.note()[..]), (&b"a line of a spool\n"[..], &b"a note"[..]));
    }
}
