//! The log storage of a server, with retention by size and by age.
//!
//! Flow: [`Archive::append`] → `record` → the write-ahead `log` → a seal in `store` → `segment` with its Bloom
//! `filter`. A search goes `find` → `walk` → `matcher`. Always holds: the lines of an append and its cursor are stored
//! atomically; the files never exceed [`Options::bytes`]; corruption loses only the lines it touches and fails no
//! search; memory holds neither lines nor an index, only a summary of each file.

mod cursors;
mod filter;
mod find;
mod limits;
mod log;
mod matcher;
mod record;
mod segment;
mod store;
#[cfg(test)]
mod tests;
mod walk;

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use self::limits::{APPEND_BYTES, LEAST_BYTES};
use self::record::Draft;
use self::store::Store;
use crate::batch::{Batch, Nanos};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Maximum size of all files, at least [`LEAST_BYTES`].
    pub bytes: u64,
    /// How long lines are retained after they arrived.
    pub age: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Size of all files, each rounded up to whole blocks.
    pub bytes: u64,
    pub lines: u64,
    /// The earliest timestamp of any line.
    pub oldest: Option<Nanos>,
}

/// The retained log lines. It is searched as a [`Source`](crate::search::Source).
pub struct Archive {
    store: Store,
}

impl Archive {
    /// Opens or creates the archive in `directory`, which must not be open elsewhere. Corrupt files are skipped with a
    /// warning.
    ///
    /// # Errors
    /// File system errors, or `InvalidInput` for a size limit below [`LEAST_BYTES`].
    pub fn open(directory: &Path, options: Options) -> io::Result<Self> {
        if options.bytes < LEAST_BYTES {
            let message = format!("the log archive needs at least {LEAST_BYTES} bytes, not {}", options.bytes);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(Self { store: Store::open(directory, options)? })
    }

    /// The cursor last stored for `source`, or an empty string. Reading it counts as a use, which keeps it from
    /// expiring.
    pub fn cursor(&self, source: &str) -> String {
        self.store.cursor(source)
    }

    /// Stores the lines and the cursor atomically. They are searchable at once, and synced by the next
    /// [`Archive::maintain`].
    ///
    /// The batches are collected before any lock is taken, and held in memory together. The append that fills the log
    /// seals it, and other appends wait for that.
    /// # Errors
    /// File system errors; `InvalidInput` beyond [`APPEND_BYTES`]; `QuotaExceeded` if the cursors of all sources are
    /// too large. Nothing is stored then. A failed seal is retried after the next [`Archive::maintain`].
    pub fn append(&self, source: &str, cursor: &str, batches: &mut dyn Iterator<Item = Batch>) -> io::Result<()> {
        self.store.append(source, cursor, Draft::new(source, cursor, batches)?)
    }

    /// Syncs, seals an old log, and drops expired lines and cursors. Call it every few seconds.
    ///
    /// `now` is the archive's only clock: lines count as having arrived at the last call before them, or else at the
    /// first call after them.
    /// # Errors
    /// The first file system error. The other steps still run.
    pub fn maintain(&self, now: Nanos) -> io::Result<()> {
        self.store.maintain(now)
    }

    pub fn usage(&self) -> Usage {
        self.store.usage()
    }
}

/// Placeholder for a time of arrival or use, until the next [`Archive::maintain`] supplies the time.
const UNSTAMPED: Nanos = Nanos::MAX;

/// The earliest and the latest time of some lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Times {
    min: Nanos,
    max: Nanos,
}

impl Times {
    const NONE: Self = Self { min: Nanos::MAX, max: Nanos::MIN };

    fn of(times: &[Nanos]) -> Self {
        times.iter().map(|&at| Self { min: at, max: at }).fold(Self::NONE, Self::join)
    }

    fn join(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    /// The intersection with `range`.
    fn within(self, range: &Range<Nanos>) -> Option<Self> {
        let part = Self { min: self.min.max(range.start), max: self.max.min(range.end.checked_sub(1)?) };
        (part.min <= part.max).then_some(part)
    }
}

/// Writes and syncs a file with mode 0600. On an error no file is left.
fn create(path: &Path, content: &[u8]) -> io::Result<File> {
    let mut file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(content).and_then(|()| file.sync_all()).inspect_err(|_| drop(fs::remove_file(path)))?;
    Ok(file)
}

fn damaged(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Whether the error means corruption. Running out of memory or file descriptors is transient, and must not silently
/// truncate a result.
fn is_damage(error: &io::Error) -> bool {
    const TOO_MANY_OPEN_FILES: [i32; 2] = [23, 24];
    error.kind() != io::ErrorKind::OutOfMemory
        && !error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES.contains(&code))
}

/// Turns corruption into `None`, with one warning for each file.
fn unless_damaged<T>(result: io::Result<T>, number: u64, has_warned: &AtomicBool) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_damage(&error) => {
            if !has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!(segment = number, %error, "skipping corrupt log lines");
            }
            Ok(None)
        }
        result => result.map(Some),
    }
}
