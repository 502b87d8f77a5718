//! The log writer thread (group commit). It takes all waiting operations, makes one write of them, syncs it, and then
//! runs the callbacks. Votes, appends, truncations and purges share one FIFO queue.
//!
//! Always holds: nothing is written after the first error (I6), and every later operation fails with the same error.
//! Every write is synced before the next one. So a write that is followed by another was acknowledged, and recovery can
//! distinguish a torn write from corruption.
//!
//! [`Worker`] does one step at a time and knows nothing of threads. [`Writer`] is the thread; a simulation drives the
//! steps itself.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::{Condvar, Mutex, MutexGuard};
use pintle_base::clock;
use pintle_base::priority::set_niceness;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::segment::{Checkpoint, Draft, Kind};
use super::segments::{Appender, Span};
use super::{COMMITTED, ENTRY, PURGED, Shared, TRUNCATION, VOTE, tail};
use crate::codec;
use crate::core::{Entry, RaftLogId, TypeConfig, Vote, next_index};
use crate::fatal::{FatalCell, StopReason};
use crate::limits;
use crate::mark::{Mark, MarkFile};
use crate::metrics::LogMetrics;
use crate::thread::Running;

/// A change of the log.
pub(crate) enum Operation {
    Vote(Vote, oneshot::Sender<io::Result<()>>),
    Append(Vec<Entry>, IOFlushed<TypeConfig>),
    /// Keeps what is before this index; the id is the last entry kept.
    Truncate(u64, Option<RaftLogId>),
    Purge(RaftLogId),
    Committed(Option<RaftLogId>),
    /// The winner of the term of the last vote.
    Elected(Vote),
}

impl Operation {
    /// Whether it causes a write. The others may be lost in a crash, and go with the next write.
    pub fn needs_sync(&self) -> bool {
        !matches!(self, Self::Committed(_) | Self::Elected(_))
    }
}

/// Operations waiting, bounded by permits that the writer gives back.
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    arrived: Condvar,
    capacity: Semaphore,
    /// Wakes a writer that runs as an async task, in simulations.
    pub notify: Notify,
}

#[derive(Default)]
struct Waiting {
    operations: VecDeque<Operation>,
    closed: bool,
}

impl Queue {
    pub fn new() -> Self {
        Self {
            waiting: Mutex::default(),
            arrived: Condvar::new(),
            capacity: Semaphore::new(limits::WRITER_QUEUE),
            notify: Notify::new(),
        }
    }

    /// Adds an operation, and waits if the queue is full. openraft pushes from one task, so its order is preserved.
    pub async fn push(&self, operation: Operation) -> io::Result<()> {
        let permit = self.capacity.acquire().await.map_err(|_| closed())?;
        permit.forget();
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(closed());
        }
        let wakes = operation.needs_sync();
        waiting.operations.push_back(operation);
        drop(waiting);
        if wakes {
            self.arrived.notify_one();
        }
        self.notify.notify_one();
        Ok(())
    }

    pub fn close(&self) {
        self.waiting.lock().closed = true;
        self.capacity.close();
        self.arrived.notify_one();
    }

    /// Waits up to `timeout` for operations, and takes up to [`limits::WRITE_BYTES`] of them. Returns an empty list on
    /// timeout, and `None` once the queue is closed.
    fn take(&self, timeout: Duration) -> Option<Vec<Operation>> {
        let mut waiting = self.waiting.lock();
        if waiting.operations.is_empty() && !waiting.closed && !timeout.is_zero() {
            self.arrived.wait_for(&mut waiting, timeout);
        }
        if waiting.operations.is_empty() {
            return if waiting.closed { None } else { Some(Vec::new()) };
        }
        Some(self.take_from(waiting))
    }

    /// Takes waiting operations up to the same bound, without waiting for any.
    pub fn take_now(&self) -> Vec<Operation> {
        self.take_from(self.waiting.lock())
    }

    fn take_from(&self, mut waiting: MutexGuard<'_, Waiting>) -> Vec<Operation> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < limits::WRITE_BYTES {
            let Some(operation) = waiting.operations.pop_front() else { break };
            if let Operation::Append(entries, _) = &operation {
                bytes += entries.iter().map(tail::size).sum::<usize>();
            }
            taken.push(operation);
        }
        drop(waiting);
        self.capacity.add_permits(taken.len());
        taken
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the raft log is closed")
}

/// The thread. Dropping it stops it, too.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    thread: Option<Running>,
}

impl Writer {
    pub fn start(worker: Worker) -> io::Result<Self> {
        let shared = Arc::clone(&worker.shared);
        let thread = Running::start("raft-log", move || worker.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Writes what is waiting, then ends the thread. Blocks, but no longer than `limit`: a disk that hangs must
    /// not keep the process from ending.
    pub fn stop(mut self, limit: Duration) {
        self.end(limit);
    }

    fn end(&mut self, limit: Duration) {
        self.shared.queue.close();
        if let Some(thread) = self.thread.take() {
            thread.wait(limit);
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The owner may open the directory again, or end the process: nothing must be written then.
        self.end(limits::THREAD_STOP);
    }
}

/// Performs the writes of the writer thread, one at a time.
pub(crate) struct Worker {
    shared: Arc<Shared>,
    appender: Appender,
    mark: MarkFile,
    /// Commit index that is not written yet: it goes with the next write.
    committed: Option<Option<RaftLogId>>,
    /// Likewise, the winner of an election.
    elected: Option<Vote>,
    marked: clock::Instant,
    /// When old entries were last evicted from memory.
    aged: clock::Instant,
    /// Writes since the mark was last raised.
    unmarked: u32,
    /// Truncations written so far.
    truncations: u64,
    failed: Option<String>,
    fatal: FatalCell,
    metrics: Option<LogMetrics>,
    /// Runtime on which the callbacks run, so that Raft's thread is woken once for all of them.
    runtime: Option<tokio::runtime::Handle>,
}

/// One write, made of several operations.
struct Plan {
    draft: Draft,
    span: Span,
    /// State of the log after the write.
    after: Checkpoint,
    /// Last entry that the deepest truncation keeps.
    kept: Option<Option<RaftLogId>>,
    truncations: u64,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, appender: Appender, mark: MarkFile, fatal: FatalCell) -> Self {
        Self {
            appender,
            committed: None,
            elected: None,
            marked: clock::now(),
            aged: clock::now(),
            unmarked: 0,
            truncations: 0,
            mark,
            failed: None,
            fatal,
            shared,
            metrics: None,
            runtime: None,
        }
    }

    /// Records every write in these metrics.
    pub fn with_metrics(mut self, metrics: LogMetrics) -> Self {
        self.metrics = Some(metrics);
        self
    }

    /// Runs the callbacks on `runtime` instead of the writer thread.
    pub fn with_callbacks_on(mut self, runtime: tokio::runtime::Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    fn run(mut self) {
        set_niceness(limits::NICENESS);
        while let Some(operations) = self.shared.queue.take(self.idle_timeout()) {
            self.perform(operations);
        }
        self.finish();
    }

    /// Longest time that the thread can sleep if no operation comes.
    pub(super) fn idle_timeout(&self) -> Duration {
        match &self.failed {
            Some(_) => limits::MARK_AGE,
            None if self.appender.has_gone() => Duration::ZERO,
            None => self.mark_age().saturating_sub(self.marked.elapsed()),
        }
    }

    /// Age at which the mark is raised.
    fn mark_age(&self) -> Duration {
        if self.unmarked < limits::MARK_WRITES { limits::MARK_AGE_IDLE } else { limits::MARK_AGE }
    }

    /// Shuts down cleanly: writes the commit index, raises the mark to all that was synced, and removes purged files if
    /// it can.
    pub fn finish(&mut self) {
        if self.failed.is_none()
            && let Err(error) = self.write_deferred().and_then(|()| self.raise_mark()).and_then(|()| self.mark.wait())
        {
            self.fail(&error);
        }
        while self.failed.is_none() && self.appender.has_gone() {
            self.appender.remove_gone();
        }
    }

    /// Writes the commit index of a log that has had no write since the last mark. A member that crashes and finds no
    /// quorum would otherwise serve without the last change, however old, and that may have enabled authentication.
    fn write_deferred_if_idle(&mut self) -> io::Result<()> {
        if self.unmarked == 0 { self.write_deferred() } else { Ok(()) }
    }

    fn write_deferred(&mut self) -> io::Result<()> {
        if self.committed.is_none() && self.elected.is_none() {
            return Ok(());
        }
        self.write_with_deferred(&[])
    }

    /// Writes the operations and runs their callbacks. Then does one step of background work: raises the mark if that
    /// is due, and removes a file.
    pub fn perform(&mut self, operations: Vec<Operation>) {
        self.shared.begins_write();
        if !operations.is_empty() {
            let result = self.write(&operations);
            match &self.runtime {
                Some(runtime) => drop(runtime.spawn(async move { run_callbacks(operations, result) })),
                None => run_callbacks(operations, result),
            }
        }
        if self.failed.is_none()
            && self.marked.elapsed() >= self.mark_age()
            && let Err(error) = self.write_deferred_if_idle().and_then(|()| self.raise_mark())
        {
            self.fail(&error);
        }
        if self.failed.is_none() {
            self.appender.remove_gone();
        }
        self.shared.ends_write();
    }

    fn write(&mut self, operations: &[Operation]) -> Result<(), String> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        self.try_write(operations).map_err(|error| self.fail(&error))
    }

    fn fail(&mut self, error: &io::Error) -> String {
        let text = error.to_string();
        self.fatal.report(StopReason::Log(text.clone()));
        self.failed = Some(text.clone());
        text
    }

    fn try_write(&mut self, operations: &[Operation]) -> io::Result<()> {
        for operation in operations {
            match operation {
                Operation::Committed(committed) => self.committed = Some(*committed),
                Operation::Elected(vote) => self.elected = Some(*vote),
                Operation::Vote(..) => self.elected = None,
                Operation::Append(..) | Operation::Truncate(..) | Operation::Purge(_) => (),
            }
        }
        if operations.iter().any(Operation::needs_sync) {
            self.write_with_deferred(operations)?;
            self.shared.record_sync();
        }
        Ok(())
    }

    fn write_with_deferred(&mut self, operations: &[Operation]) -> io::Result<()> {
        let mut plan = Plan::of(operations, &mut self.appender)?;
        if let Some(vote) = self.elected.take() {
            plan.vote(vote)?;
        }
        if let Some(committed) = self.committed.take() {
            plan.committed(committed)?;
        }
        self.append(plan)
    }

    fn append(&mut self, plan: Plan) -> io::Result<()> {
        let Plan { draft, span, after, kept, truncations } = plan;
        if let Some(kept) = kept {
            self.lower_mark(kept)?;
        }
        let before = self.appender.checkpoint;
        let bytes = draft.size();
        if self.appender.roll_if_full(bytes)? {
            // Record the file in the mark before its first write, so that its loss is detected.
            let segment = self.appender.number();
            self.mark.set(Mark { segment, ..self.mark.mark() })?;
        }
        let took = self.appender.write(draft, span, after)?;
        self.unmarked = self.unmarked.saturating_add(1);
        if let Some(metrics) = &self.metrics {
            metrics.wrote(bytes, took);
        }
        if after.vote != before.vote {
            self.raise_mark()?;
        }
        self.truncations += truncations;
        if after.last != before.last || truncations > 0 {
            self.publish(next_index(after.last));
        }
        if after.purged != before.purged {
            self.appender.retire();
        }
        Ok(())
    }

    /// Publishes how far the log is durable, unless a queued truncation takes some of that back.
    fn publish(&mut self, flushed: u64) {
        let applied = self.shared.applied.get().map_or(0, |applied| *applied.borrow());
        let mut state = self.shared.state.lock();
        if state.truncations == self.truncations {
            state.tail.shrink(flushed, applied);
            if self.aged.elapsed() >= limits::TAIL_AGE {
                self.aged = clock::now();
                state.tail.age(flushed);
            }
            self.shared.flushed.send_replace(flushed);
        }
    }

    /// Lowers the mark before the entries after `kept` are truncated, so that it never claims more than the log holds.
    fn lower_mark(&mut self, kept: Option<RaftLogId>) -> io::Result<()> {
        let mark = self.mark.mark();
        if next_index(mark.last) > next_index(kept) {
            self.mark.set(Mark { last: kept, ..mark })?;
        }
        Ok(())
    }

    /// Raises the mark to all that is on stable storage.
    fn raise_mark(&mut self) -> io::Result<()> {
        (self.marked, self.unmarked) = (clock::now(), 0);
        let Checkpoint { vote, last, .. } = self.appender.checkpoint;
        self.mark.raise(Mark { vote, last, segment: self.appender.number() })
    }
}

impl Plan {
    fn new(appender: &mut Appender) -> Self {
        let after = appender.checkpoint;
        Self { draft: appender.draft(), span: Span::default(), after, kept: None, truncations: 0 }
    }

    fn of(operations: &[Operation], appender: &mut Appender) -> io::Result<Self> {
        let mut plan = Self::new(appender);
        for operation in operations {
            match operation {
                Operation::Vote(vote, _) => plan.vote(*vote)?,
                Operation::Append(entries, _) => plan.append(entries)?,
                Operation::Truncate(from, kept) => {
                    plan.small(Kind::Truncate, TRUNCATION, &(*from, *kept))?;
                    plan.span.truncate(*from);
                    plan.kept = Some(plan.kept.map_or(*kept, |shortest| shortest.min(*kept)));
                    plan.truncations += 1;
                    plan.after.last = *kept;
                }
                Operation::Purge(upto) => {
                    plan.small(Kind::Purge, PURGED, upto)?;
                    plan.after.purged = Some(*upto);
                    if next_index(plan.after.last) <= upto.index {
                        // The snapshot reaches beyond the log, which now begins after it.
                        plan.after.last = Some(*upto);
                    }
                }
                // The newest of each is written at the end.
                Operation::Committed(_) | Operation::Elected(_) => (),
            }
        }
        Ok(plan)
    }

    fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        for entry in entries {
            let write = |into: &mut Vec<u8>| codec::append_entry(ENTRY, entry, into);
            self.draft.record(Kind::Entry, write).map_err(io::Error::other)?;
            self.span.append(entry.log_id.index);
            self.after.last = Some(entry.log_id);
        }
        Ok(())
    }

    fn vote(&mut self, vote: Vote) -> io::Result<()> {
        self.after.vote = Some(vote);
        self.small(Kind::Vote, VOTE, &vote)
    }

    fn committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        self.after.committed = committed;
        self.small(Kind::Committed, COMMITTED, &committed)
    }

    fn small<T: serde::Serialize>(&mut self, kind: Kind, name: &[u8], value: &T) -> io::Result<()> {
        let record = codec::encode(name, value).map_err(io::Error::other)?;
        self.draft.encoded(kind, &record);
        Ok(())
    }
}

fn run_callbacks(operations: Vec<Operation>, result: Result<(), String>) {
    let outcome = || result.clone().map_err(io::Error::other);
    for operation in operations {
        match operation {
            Operation::Vote(_, done) => {
                // The caller may be gone. The write remains.
                let _ = done.send(outcome());
            }
            Operation::Append(_, callback) => callback.io_completed(outcome()),
            Operation::Truncate(..) | Operation::Purge(_) | Operation::Committed(_) | Operation::Elected(_) => (),
        }
    }
}
