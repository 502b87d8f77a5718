//! The scrub, etcd's physical compaction: deletes versions that can no longer be read. Each member does so by itself,
//! in the background and in bounded batches.
//!
//! Compaction is a log entry that raises the compact revision on all members at once (I5). The scrub only frees space,
//! so members may differ in their progress. For each key it keeps the newest version that is not after the compact
//! revision, because a read at that revision returns it, unless it is a tombstone. A tombstone exactly at the compact
//! revision stays, because a watch may begin there.
//!
//! Removable versions are found in one of two ways, whichever is cheaper: by the changes since the last scrub, with a
//! seek for each; or, if there are many compared with all versions, by a scan over all versions.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use pintle_base::clock;
use pintle_base::priority::set_niceness;
use prometheus::Histogram;
use tokio::sync::watch;

use super::key;
use super::record::{Row, corrupt, decode_change};
use super::removal::{Removal, Writer};
use super::view::{RawIterator, Source, View};
use crate::engine::{Engine, Generation, LOADING_KEY, SCRUBBED_KEY};
use crate::limits;
use crate::metrics::Counters;
#[cfg(test)]
use crate::metrics::{Metrics, Settings};

/// Controls the scrub thread and reports its progress.
pub(crate) struct Scrub {
    wanted: Mutex<Wanted>,
    changed: Condvar,
    done: watch::Sender<i64>,
    /// Versions removed since the start.
    removed: AtomicU64,
    /// When history was last removed, as Unix time; 0 if never since the start.
    last: AtomicI64,
    /// Milliseconds per compaction, and per batch.
    took: Histogram,
    took_batch: Histogram,
}

#[derive(Default)]
struct Wanted {
    pending: bool,
    stopped: bool,
}

impl Scrub {
    pub fn new(counters: &Counters) -> Self {
        Self {
            wanted: Mutex::default(),
            changed: Condvar::new(),
            done: watch::Sender::new(0),
            removed: AtomicU64::new(0),
            last: AtomicI64::new(0),
            took: counters.compactions.clone(),
            took_batch: counters.compaction_steps.clone(),
        }
    }

    /// Wakes the thread, after a compaction or when the state was replaced.
    pub fn wake(&self) {
        self.wanted.lock().pending = true;
        self.changed.notify_all();
    }

    pub fn stop(&self) {
        self.wanted.lock().stopped = true;
        self.changed.notify_all();
    }

    /// The compact revision up to which history is removed.
    pub fn progress(&self) -> watch::Receiver<i64> {
        self.done.subscribe()
    }

    /// Number of versions removed since the start.
    pub fn removed(&self) -> u64 {
        self.removed.load(Ordering::Relaxed)
    }

    /// When history was last removed, as Unix time; 0 if never since the start.
    pub fn last(&self) -> i64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Starts the thread. It ends after [`Scrub::stop`].
    pub fn start(self: &Arc<Self>, engine: Arc<Engine>) -> io::Result<std::thread::JoinHandle<()>> {
        let (scrub, writer) = (Arc::clone(self), Writer::start()?);
        std::thread::Builder::new().name("store-scrub".to_owned()).spawn(move || scrub.run(&engine, &writer))
    }

    fn run(&self, engine: &Engine, writer: &Writer) {
        set_niceness(limits::SCRUB_NICENESS);
        while self.next() {
            let (generation, began) = (engine.current(), clock::now());
            match self.scrub(&generation, writer) {
                Ok(through) => {
                    self.took.observe(milliseconds(began.elapsed()));
                    self.last.store(clock::unix_seconds(), Ordering::Relaxed);
                    self.done.send_replace(through);
                }
                // The history stays until the next compaction. The error itself may mean damage, which ends the member.
                Err(error) => {
                    tracing::warn!(%error, "history was not removed, the next compaction tries again");
                    engine.report(&error);
                }
            }
        }
    }

    /// Waits for work; false once stopped.
    fn next(&self) -> bool {
        let mut wanted = self.wanted.lock();
        while !wanted.pending && !wanted.stopped {
            self.changed.wait(&mut wanted);
        }
        wanted.pending = false;
        !wanted.stopped
    }

    /// Sleeps after a batch that took `worked`; false once stopped. New work does not shorten the sleep.
    fn rest(&self, worked: Duration) -> bool {
        let rest = (worked * limits::SCRUB_REST).clamp(limits::SCRUB_PAUSE, limits::SCRUB_PAUSE_MOST);
        let until = clock::now() + rest;
        let mut wanted = self.wanted.lock();
        while !wanted.stopped {
            let left = until.saturating_duration_since(clock::now());
            if left.is_zero() {
                break;
            }
            self.changed.wait_for(&mut wanted, left);
        }
        !wanted.stopped
    }

    fn scrub(&self, generation: &Arc<Generation>, writer: &Writer) -> io::Result<i64> {
        let (from, target) = {
            let view = generation.view()?;
            if view.meta(LOADING_KEY)?.is_some() {
                return Ok(0);
            }
            (scrubbed(&view)?, view.compacted())
        };
        let mut strategy = Strategy::cheaper(from, target, generation.changes(from, target), generation.rows());
        self.scrub_by(&mut strategy, Removal::new(generation, writer, &self.removed), from, target)
    }

    fn scrub_by(&self, strategy: &mut Strategy, mut removal: Removal<'_>, from: i64, target: i64) -> io::Result<i64> {
        loop {
            let began = clock::now();
            let more = strategy.batch(&mut removal, target)?;
            let worked = began.elapsed();
            self.took_batch.observe(milliseconds(worked));
            if !more {
                break;
            }
            if !self.rest(worked) {
                return Ok(from);
            }
        }
        removal.end(target)?;
        Ok(target)
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// The strategy for finding removable versions, with its position.
enum Strategy {
    /// By the changes in `rev`, from this key on.
    Changes([u8; 16]),
    /// By a scan over `kv`. After `most` rows the estimate was wrong, and it falls back to `Changes`, starting at
    /// `from`.
    Versions { walk: Box<Walk>, most: u64, from: i64 },
}

impl Strategy {
    /// Chooses the cheaper way from estimated numbers: changes, of which a revision may have hundreds, and all
    /// versions.
    fn cheaper(from: i64, target: i64, changes: u64, rows: u64) -> Self {
        // There is at least one change per revision; the estimate lacks changes that are not flushed yet.
        let changes = changes.max(u64::try_from(target.saturating_sub(from)).unwrap_or(0));
        let most = changes.saturating_mul(limits::SCRUB_SEEK_ROWS);
        match most > rows {
            true => Self::Versions { walk: Box::default(), most, from },
            false => Self::Changes(key::revision(from, 0)),
        }
    }

    /// Handles a bounded number of rows; false after the last.
    fn batch(&mut self, removal: &mut Removal<'_>, target: i64) -> io::Result<bool> {
        match self {
            Self::Changes(at) => {
                let next = changes(removal, *at, target)?;
                *at = next.unwrap_or(*at);
                Ok(next.is_some())
            }
            Self::Versions { walk, most, from } => {
                let more = walk.batch(removal, target)?;
                // The number of rows was only an estimate.
                if more && walk.looked_at > *most {
                    *self = Self::Changes(key::revision(*from, 0));
                }
                Ok(more)
            }
        }
    }
}

/// A scan over all versions across batches. The versions of a key are adjacent, the newest first.
#[derive(Default)]
struct Walk {
    /// The next row.
    at: Vec<u8>,
    /// Prefix of the current key's rows, and whether the version to keep was found.
    prefix: Vec<u8>,
    found: bool,
    /// The version at the compact revision, if it is a tombstone: row, revision, sub-revision. It is deleted after the
    /// older versions, which would otherwise become visible again.
    last: Option<(Vec<u8>, i64, i64)>,
    /// Number of rows so far.
    looked_at: u64,
}

impl Walk {
    fn batch(&mut self, removal: &mut Removal<'_>, target: i64) -> io::Result<bool> {
        let view = removal.generation.view()?;
        // Starts at the saved row: from the first one, it would pass over everything that was removed.
        let mut versions = view.every_version(&self.at)?;
        let (end, mut bytes, most) = (self.looked_at + limits::SCRUB_ROWS, 0, removal.count() + limits::SCRUB_REMOVED);
        let mut scratch = Vec::new();
        while let Some((raw, value)) = versions.item() {
            if self.looked_at >= end || bytes >= limits::SCRUB_BYTES || removal.count() >= most {
                self.at = raw.to_vec();
                removal.write()?;
                return Ok(true);
            }
            self.looked_at += 1;
            bytes += raw.len() + value.len();
            if key::prefix_of(raw) != self.prefix {
                self.end_key(removal)?;
                self.prefix.clear();
                self.prefix.extend_from_slice(key::prefix_of(raw));
            }
            let modified = key::parse_version(raw, &mut scratch).ok_or_else(|| corrupt("version key"))?;
            if modified <= target {
                let row = Row::parse(&[], modified, value)?;
                if self.found {
                    removal.remove(raw, modified, row.sub)?;
                } else if !row.live && modified < target {
                    self.last = Some((raw.to_vec(), modified, row.sub));
                }
                self.found = true;
            }
            versions.next();
        }
        versions.status().map_err(io::Error::other)?;
        self.end_key(removal)?;
        removal.write()?;
        Ok(false)
    }

    fn end_key(&mut self, removal: &mut Removal<'_>) -> io::Result<()> {
        self.found = false;
        match self.last.take() {
            Some((raw, modified, sub)) => removal.remove(&raw, modified, sub),
            None => Ok(()),
        }
    }
}

fn scrubbed(view: &View<'_>) -> io::Result<i64> {
    match view.meta(SCRUBBED_KEY)? {
        None => Ok(0),
        Some(raw) => raw.try_into().map(i64::from_be_bytes).map_err(|_| corrupt("scrub progress")),
    }
}

/// Handles a bounded number of changes from `at` on. Returns where the next batch begins.
fn changes(removal: &mut Removal<'_>, at: [u8; 16], target: i64) -> io::Result<Option<[u8; 16]>> {
    let view = removal.generation.view()?;
    let mut changes = view.changes(0)?;
    changes.seek(at);
    // Bounded to one key after each seek, so that it does not run over removed rows of other keys.
    let mut versions = view.versions_of_key(&[], None)?;
    let mut looked_at = 0;
    let mut next = None;
    while let Some((raw, change)) = changes.item() {
        let (main, sub) = key::parse_revision(raw).ok_or_else(|| corrupt("revision key"))?;
        if main > target {
            break;
        }
        if looked_at == limits::SCRUB_ENTRIES {
            next = Some(key::revision(main, sub));
            break;
        }
        looked_at += 1;
        let changed = decode_change(change)?.key;
        remove_superseded(&mut versions, removal, changed, main, target)?;
        changes.next();
    }
    changes.status().map_err(io::Error::other)?;
    removal.write()?;
    Ok(next)
}

/// Removes the versions of `changed` that are older than `main`, if `main` is its newest version not after `target`. A
/// tombstone before `target` goes last, so that no removed version becomes visible again.
fn remove_superseded(
    versions: &mut RawIterator<'_>,
    removal: &mut Removal<'_>,
    changed: &[u8],
    main: i64,
    target: i64,
) -> io::Result<()> {
    let mut seek = key::prefix(changed);
    let prefix_len = seek.len();
    key::push_revision(&mut seek, target);
    versions.seek(&seek);
    let mut scratch = Vec::new();
    let mut newest = None;
    while let Some((raw, value)) = versions.item() {
        if raw.len() != seek.len() || raw[..prefix_len] != seek[..prefix_len] {
            break;
        }
        let modified = key::parse_version(raw, &mut scratch).ok_or_else(|| corrupt("version key"))?;
        let row = Row::parse(&[], modified, value)?;
        match newest {
            None if modified != main => return Ok(()), // handled when the walk reaches the newest one
            None => newest = Some((raw.to_vec(), row.sub, row.live)),
            Some(_) => removal.remove(raw, modified, row.sub)?,
        }
        versions.next();
    }
    versions.status().map_err(io::Error::other)?;
    match newest {
        Some((raw, sub, false)) if main < target => removal.remove(&raw, main, sub),
        _ => Ok(()),
    }
}

/// Removes history at once on the caller's thread, in the given way. For tests, whose data is too small for a choice.
#[cfg(test)]
pub(crate) fn run_now(engine: &Engine, by_versions: bool) -> io::Result<()> {
    let generation = engine.current();
    let view = generation.view()?;
    let (from, target) = (scrubbed(&view)?, view.compacted());
    drop(view);
    let mut strategy = match by_versions {
        true => Strategy::Versions { walk: Box::default(), most: u64::MAX, from },
        false => Strategy::Changes(key::revision(from, 0)),
    };
    let metrics = Metrics::new(&Settings::default()).map_err(io::Error::other)?;
    let (writer, scrub) = (Writer::start()?, Scrub::new(&metrics.counters));
    scrub.scrub_by(&mut strategy, Removal::new(&generation, &writer, &scrub.removed), from, target).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_scan_is_chosen_only_for_many_changes() {
        let by_versions =
            |from, target, rows| matches!(Strategy::cheaper(from, target, 0, rows), Strategy::Versions { .. });
        assert!(by_versions(0, 10_000_000, 10_100_000));
        assert!(by_versions(9_000_000, 10_000_000, 1_100_000));
        assert!(!by_versions(9_999_000, 10_000_000, 1_100_000));
        assert!(!by_versions(5, 5, 0));
        // Few revisions with many changes each.
        assert!(matches!(Strategy::cheaper(0, 30_000, 2_000_000, 2_000_000), Strategy::Versions { .. }));
    }
}
