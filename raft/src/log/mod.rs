//! The write-ahead log (WAL) of this member, in its own file format (docs/internals/adr/0014), written by one thread.
//!
//! [`segment`] defines the file format and distinguishes corruption from torn writes. [`segments`] manages the files
//! and the index of their entries, and [`current`] the file being written. Recent entries are read from memory
//! ([`tail`]), older ones from disk. [`writer`] turns all waiting operations into one synced write, and [`open`]
//! recovers the log at start.
//!
//! Always holds: votes, appends, truncations and purges reach the disk in the order in which openraft issued them,
//! without gaps. An entry can be read as soon as `append` returns, but its callback runs only after the sync, so it
//! counts towards a quorum only once it is durable (Raft paper, figure 2). [`open`] refuses a log that contradicts
//! itself or the low-water mark (I14).

mod current;
#[cfg(any(test, debug_assertions))]
pub(crate) mod fuzzing;
mod open;
mod segment;
mod segments;
mod store;
mod tail;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio::sync::watch;

use crate::codec::RecordError;
use crate::core::{Membership, RaftLogId, Vote, log_id, next_index};
use crate::limits;
use crate::machine::{LogId, Pace};
use crate::samples::Samples;
use segments::Segments;
use tail::Tail;
use writer::Queue;

pub(crate) use open::{Inspected, inspect, open_stepwise};
pub(crate) use store::LogStore;
pub(crate) use writer::{Operation, Worker, Writer};

/// Directory of the log files, below the data directory.
pub(crate) const DIR: &str = "log";

/// Keys of the records: part of their checksums.
const ENTRY: &[u8] = b"entry";
const TRUNCATION: &[u8] = b"truncation";
const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";
const COMMITTED: &[u8] = b"committed";

/// Why the log cannot be used. Each sentence names the contradiction.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("open the raft log: {file}", file = .file.display())]
    Io {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("raft log: {file} is damaged: {what}", file = .file.display())]
    Damaged { file: PathBuf, what: String },
    #[error("raft log: {file} is missing", file = .file.display())]
    Missing { file: PathBuf },
    #[error(
        "raft log in {dir} is a RocksDB of an earlier version, which this one does not read: let that version save a snapshot, and restore it \
         into a new directory",
        dir = .dir.display()
    )]
    Older { dir: PathBuf },
    #[error("raft log in {dir} is empty, although it held votes or entries", dir = .dir.display())]
    Gone { dir: PathBuf },
    #[error("open the low-water mark of the raft log")]
    Mark {
        #[source]
        source: std::io::Error,
    },
    #[error("raft log record {what} is damaged")]
    Record {
        what: String,
        #[source]
        source: RecordError,
    },
    #[error("raft log has a gap: entry {want} is missing, the next one is {found}")]
    Gap { want: u64, found: u64 },
    #[error("raft log contradicts itself: {what}")]
    Contradiction { what: String },
    #[error("raft log goes back in time: entry {entry} follows term {term}")]
    TermBackwards { entry: LogId, term: u64 },
    #[error("raft log has entries but no vote")]
    NoVote,
    #[error("raft log ends with entry {last} but its vote is of term {term}")]
    VoteBehind { last: LogId, term: u64 },
    #[error("raft log lost its vote: term {mark} was recorded, term {found} was found")]
    VoteLost { mark: u64, found: u64 },
    #[error("raft log lost entries: {mark} was synced, the log now ends with {found}", found = .found.map_or("nothing".to_owned(), |id| id.to_string()))]
    EntriesLost { mark: LogId, found: Option<LogId> },
    #[error("raft log holds {found} where {mark} was synced")]
    EntryReplaced { mark: LogId, found: LogId },
    #[error("low-water mark is missing although the raft log is not empty")]
    MarkMissing,
}

impl OpenError {
    /// Whether existing data is damaged or missing, as opposed to an I/O error such as a full disk.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Mark { source } => source.kind() == io::ErrorKind::InvalidData,
            Self::Io { .. } | Self::Older { .. } => false,
            _ => true,
        }
    }

    fn damaged(file: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.to_owned(), what: what.into() }
    }
}

/// State that openraft, readers and the writer share.
pub(crate) struct Shared {
    segments: Arc<Segments>,
    state: Mutex<State>,
    pub queue: Queue,
    /// Index after the last entry on stable storage.
    flushed: watch::Sender<u64>,
    /// Index after the last applied entry.
    applied: OnceLock<watch::Receiver<u64>>,
    /// Start time of the write in progress.
    writing: Mutex<Option<Instant>>,
    /// Durations of the latest synced writes.
    syncs: Mutex<Samples>,
    /// When the last of them ended.
    synced_at: Mutex<Option<Instant>>,
}

/// The log as openraft sees it, including operations that have not reached the disk yet.
#[derive(Default)]
pub(crate) struct State {
    vote: Option<Vote>,
    /// A newer vote is on its way to the disk.
    is_syncing_vote: bool,
    /// When this process last synced a vote.
    voted_at: Option<Instant>,
    /// When a leader may last have learned the vote, see [`crate::lease`].
    vote_reported_at: Option<Instant>,
    purged: Option<RaftLogId>,
    committed: Option<RaftLogId>,
    last: Option<RaftLogId>,
    tail: Tail,
    /// Index of the first entry if nothing was purged: 0, except in openraft's test suite.
    first: u64,
    /// Counts truncations, so that a reader notices one that happened while it read from disk.
    truncations: u64,
}

impl Shared {
    /// Index after the last entry on stable storage.
    pub fn flushed(&self) -> watch::Receiver<u64> {
        self.flushed.subscribe()
    }

    /// Lets applied entries leave memory sooner.
    pub fn follow_applied(&self, applied: watch::Receiver<u64>) {
        self.applied.get_or_init(|| applied);
    }

    /// Marks the start of a write, unless one is in progress.
    pub fn begins_write(&self) {
        self.writing.lock().get_or_insert_with(clock::now);
    }

    pub fn ends_write(&self) {
        *self.writing.lock() = None;
    }

    /// How long the write in progress has taken so far.
    pub fn write_takes(&self) -> Duration {
        self.writing.lock().map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Records that the write in progress is synced.
    fn record_sync(&self) {
        let took = self.write_takes();
        self.syncs.lock().record(took);
        *self.synced_at.lock() = Some(clock::now());
    }

    /// The recent duration of a synced write, or that of the write in progress if it is longer.
    pub fn sync_time(&self) -> Duration {
        let syncs = *self.syncs.lock();
        let recent = syncs.estimate().max(syncs.latest());
        // Without further writes, a hang that is over would count for ever.
        let is_current = self.synced_at.lock().is_some_and(|at| at.elapsed() < limits::SYNC_UNHEALTHY);
        let limit = if is_current { syncs.latest() } else { Duration::ZERO };
        recent.min(limit.max(limits::SYNC_UNHEALTHY / 2)).max(self.write_takes())
    }

    pub fn is_syncing_vote(&self) -> bool {
        self.state.lock().is_syncing_vote
    }

    pub fn voted_at(&self) -> Option<Instant> {
        self.state.lock().voted_at
    }

    pub fn last(&self) -> Option<LogId> {
        self.state.lock().last.map(log_id)
    }

    /// Those entries of `from..to` that can be read without the disk.
    pub fn entries_in_memory(&self, from: u64, to: u64) -> Vec<crate::core::Entry> {
        self.state.lock().tail.read(from, to, usize::MAX)
    }

    pub fn purged(&self) -> Option<LogId> {
        self.state.lock().purged.map(log_id)
    }

    /// The newest vote, whose term is on stable storage. A vote is visible here before any peer learns of it.
    pub fn vote(&self) -> Option<Vote> {
        self.state.lock().vote
    }

    /// Like [`Self::vote`]. No vote in a later term is completed within [`limits::VOTE_DELAY`] from now.
    pub fn report_vote(&self) -> Option<Vote> {
        let mut state = self.state.lock();
        state.vote_reported_at = Some(clock::now());
        state.vote
    }

    /// Ends the log without its writer: releases everything that waits for a write or a flush.
    pub fn abandon(&self) {
        self.queue.close();
        while !self.queue.take_now().is_empty() {}
        self.flushed.send_replace(u64::MAX);
    }

    /// The id of the entry at `index`, or of the purge that ends there. Blocks on the disk for old ones.
    pub fn log_id_at(&self, index: u64) -> io::Result<Option<LogId>> {
        let state = self.state.lock();
        if state.purged.is_some_and(|purged| purged.index == index) {
            return Ok(state.purged.map(log_id));
        }
        let (first, end) = state.bounds();
        if !(first..end).contains(&index) {
            return Ok(None);
        }
        Ok(open::entry_at(&self.segments, &state, index)?.map(log_id))
    }

    /// The newest membership that an entry holds, committed or not. Reads back until one is found.
    pub fn newest_membership(&self) -> io::Result<Option<Membership>> {
        let bounds = self.state.lock().bounds();
        open::newest_membership(&self.segments, bounds)
    }

    /// Verifies the entries on disk. [`io::ErrorKind::InvalidData`] means damage. Blocks.
    pub fn verify(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        self.segments.verify(pace)
    }

    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.vote.is_none() && state.last.is_none()
    }
}

impl State {
    /// Indexes that the log holds, `first..end`.
    fn bounds(&self) -> (u64, u64) {
        (next_index(self.purged).max(self.first), next_index(self.last))
    }
}
