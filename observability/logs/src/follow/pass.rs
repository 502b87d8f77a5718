//! One collection pass: scans the files, gives the containers turns, and appends their lines and the new positions to
//! the spool.
//!
//! Always holds: a pass appends at most once; and while the spool rejects pending lines, no more are read.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_base::clock;

use super::container::TurnOptions;
use super::disk::Now;
use super::limits::{BATCH_GOAL_BYTES, MODEST_BYTES, PASS_BYTES, PASS_TIME, STREAM_BYTES, TURN_BYTES};
use super::tree::Tree;
use super::{Counts, Describe};
use crate::batch::{Batch, Labels, Lines, Stream};
use crate::spool::Spool;

/// The reason for a pass.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose<'a> {
    Regular,
    /// These files and directories are about to be removed. No others are read.
    Leaving(&'a [PathBuf]),
    /// The follower is stopping. Its successor completes the unfinished lines.
    Last,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Everything that the pass had to read is in the spool.
    Done,
    /// Another pass would get further.
    More,
    /// A file or the spool has failed. Everything else is done.
    Failed,
}

pub(super) struct Collector {
    tree: Tree,
    spool: Arc<Spool>,
    counts: Arc<Mutex<Counts>>,
    buffer: Vec<u8>,
    waiting: Waiting,
    turns: u64,
    /// A failure is logged once when it begins, not in every pass.
    is_failing: bool,
}

/// Lines that are read and not yet in the spool.
#[derive(Default)]
struct Waiting {
    encoded: Vec<Vec<u8>>,
    encoded_bytes: u64,
    batch: Batch,
    batch_bytes: usize,
    counts: Counts,
}

impl Collector {
    pub fn new(logs: &Path, spool: Arc<Spool>, describe: Describe, counts: Arc<Mutex<Counts>>) -> Self {
        let (tree, buffer) = (Tree::new(logs, &spool.note(), describe), vec![0; TURN_BYTES]);
        Self { tree, spool, counts, buffer, waiting: Waiting::default(), turns: 0, is_failing: false }
    }

    pub fn pass(&mut self, purpose: Purpose<'_>, now: Now) -> Outcome {
        let (has_more, read) = if self.waiting.encoded.is_empty() { self.read(purpose, now) } else { (true, Ok(())) };
        let appended = self.append();
        let has_more = has_more && appended.is_ok();
        let result = appended.and(read);
        match &result {
            Err(error) if !self.is_failing => tracing::warn!(%error, "failed to collect container logs, will retry"),
            _ => (),
        }
        self.is_failing = result.is_err();
        match result {
            _ if has_more => Outcome::More,
            Ok(()) => Outcome::Done,
            Err(_) => Outcome::Failed,
        }
    }

    /// Returns whether more is left to read, and the first error. Containers with little to read go first, then those
    /// that waited longest.
    fn read(&mut self, purpose: Purpose<'_>, now: Now) -> (bool, io::Result<()>) {
        let leaving = if let Purpose::Leaving(paths) = purpose { Some(paths) } else { None };
        let mut result = self.tree.scan(leaving, now);
        let due = self.tree.sources().filter_map(|source| {
            let backlog = source.container.backlog()?;
            let ended = match leaving {
                Some(paths) => Some(paths.iter().filter_map(|path| source.container.ended_by(path)).max()?),
                None => None,
            };
            Some(((backlog > MODEST_BYTES, source.last_turn), ended, source))
        });
        let mut queue: VecDeque<_> = due.collect();
        queue.make_contiguous().sort_by_key(|(rank, ..)| *rank);
        let (deadline, capacity) = (clock::now() + PASS_TIME, PASS_BYTES.min(self.spool.capacity() / 4));
        let mut has_moved = false;
        while self.waiting.encoded_bytes < capacity
            && clock::now() < deadline
            && let Some((rank, ended, source)) = queue.pop_front()
        {
            let options = TurnOptions { now: now.instant, ended, is_urgent: !matches!(purpose, Purpose::Regular) };
            let turn = source.container.turn(&mut self.buffer, options);
            self.turns += 1;
            source.last_turn = self.turns;
            for (labels, lines) in source.labels.iter().zip(turn.lines) {
                self.waiting.add(labels, lines, BATCH_GOAL_BYTES.min(capacity as usize));
            }
            match turn.has_more {
                Ok(true) => queue.push_back((rank, ended, source)),
                Ok(false) => (),
                Err(error) if error.kind() == io::ErrorKind::NotFound => has_moved = true,
                Err(error) => result = result.and(Err(error)),
            }
        }
        (has_moved || !queue.is_empty(), result)
    }

    fn append(&mut self) -> io::Result<()> {
        self.waiting.end_batch();
        if !self.waiting.encoded.is_empty() {
            self.spool.append_encoded(&self.waiting.encoded, &self.tree.note())?;
            let (added, mut counts) = (std::mem::take(&mut self.waiting).counts, self.counts.lock());
            *counts = Counts { lines: counts.lines + added.lines, bytes: counts.bytes + added.bytes };
        }
        Ok(())
    }
}

impl Waiting {
    fn add(&mut self, labels: &Arc<Labels>, lines: Lines, goal: usize) {
        if lines.is_empty() {
            return;
        }
        self.counts.lines += lines.times().len() as u64;
        self.counts.bytes += lines.text().len() as u64;
        let label_bytes: usize = labels.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.batch_bytes += lines.bytes() + label_bytes + STREAM_BYTES;
        self.batch.streams.push(Stream { labels: Arc::clone(labels), lines });
        if self.batch_bytes >= goal {
            self.end_batch();
        }
    }

    fn end_batch(&mut self) {
        if std::mem::take(&mut self.batch_bytes) > 0 {
            let encoded = std::mem::take(&mut self.batch).encode();
            self.encoded_bytes += encoded.len() as u64;
            self.encoded.push(encoded);
        }
    }
}
