//! The files of an archive: appending to the log, sealing it into segments, and retention.
//!
//! A seal writes the segment with the log's number, and then replaces the log by one with the next number. That rename
//! commits it: a segment with the same number as the log is left over from an interrupted seal. An append that does not
//! fit into the log goes straight into the segment. Always holds: space is freed before a byte is written; `writer` is
//! locked before `state`, and `state` is never held during I/O.

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::durable::sync_dir;

use super::cursors::Cursors;
use super::limits::{AGE_SHARE, BLOCK_BYTES, CURSORS_BYTES, CURSORS_SHARE, LAST_NUMBER, LOG_AGE, LOG_BYTES, LOG_SHARE};
use super::log::{self, Log};
use super::record::{Draft, Record, Run, whole_lines};
use super::segment::{self, Summary};
use super::{Options, Times, UNSTAMPED, Usage, create, unless_damaged};
use crate::batch::Nanos;

pub(super) struct Store {
    directory: PathBuf,
    options: Options,
    /// Held while any file is modified.
    writer: Mutex<Writer>,
    state: Mutex<State>,
}

struct Writer {
    /// The time passed to the last `maintain`.
    now: Nanos,
    is_synced: bool,
    /// A failed write may have left bytes behind the log's end.
    is_torn: bool,
    /// Why a seal failed since the last `maintain`. On a full disk each append would otherwise compress the log again.
    failed_seal: Option<io::ErrorKind>,
}

struct State {
    /// The oldest first.
    segments: VecDeque<Segment>,
    segment_bytes: u64,
    log: Log,
    cursors: Cursors,
}

#[derive(Clone)]
pub(super) struct Segment {
    pub number: u64,
    pub summary: Summary,
    bytes: u64,
    pub has_warned: Arc<AtomicBool>,
}

impl Store {
    pub(super) fn open(directory: &Path, options: Options) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o700))?;
        remove(&directory.join(log::NEW_NAME))?;
        let mut segments = read_segments(directory)?;
        let next = segments.back().map_or(0, |last| last.number + 1);
        // A log that is older than a sealed segment only duplicates lines of that segment.
        let (log, cursors) = match Log::open(directory)?
            .filter(|(log, _)| (next.saturating_sub(1)..LAST_NUMBER).contains(&log.number))
        {
            Some(opened) => opened,
            None => (Log::replace(directory, &Log::header(next, UNSTAMPED, &Cursors::default()))?, Cursors::default()),
        };
        if segments.pop_back_if(|last| last.number == log.number).is_some() {
            remove(&segment_path(directory, log.number))?;
        }
        sync_dir(directory)?;

        // A segment without an arrival time takes that of its successor, since it cannot have arrived later.
        let mut later = log.begun;
        for Segment { summary, .. } in segments.iter_mut().rev() {
            stamp(&mut summary.arrived, later);
            later = summary.arrived;
        }
        let (segment_bytes, log_bytes) = (segments.iter().map(|segment| segment.bytes).sum(), log.bytes);
        let store = Self {
            directory: directory.to_owned(),
            options,
            writer: Mutex::new(Writer { now: UNSTAMPED, is_synced: false, is_torn: false, failed_seal: None }),
            state: Mutex::new(State { segments, segment_bytes, log, cursors }),
        };
        if blocks(log_bytes) > options.bytes / 2 {
            store.shrink_log();
        }
        let log_bytes = store.state.lock().log.bytes;
        store.free_space(blocks(log_bytes))?;
        Ok(store)
    }

    /// Seals a log that was written under a larger size limit.
    fn shrink_log(&self) {
        if let Err(error) = self.seal(&mut self.writer.lock(), None) {
            tracing::warn!(%error, "sealing the log archive's write-ahead log failed, will retry");
        }
    }

    pub(super) fn cursor(&self, source: &str) -> String {
        self.state.lock().cursors.get(source).to_owned()
    }

    pub(super) fn usage(&self) -> Usage {
        let state = self.state.lock();
        let summaries = || state.segments.iter().map(|segment| &segment.summary);
        let lines = state.log.lines + summaries().map(|summary| summary.lines).sum::<u64>();
        let times = summaries().map(|summary| summary.times).fold(state.log.times(), Times::join);
        Usage { bytes: state.segment_bytes + blocks(state.log.bytes), lines, oldest: (lines > 0).then_some(times.min) }
    }

    /// A consistent snapshot of the log and of the segments that have lines in `time`.
    pub(super) fn snapshot(&self, time: &Range<Nanos>) -> (Log, Vec<Segment>) {
        let state = self.state.lock();
        let segments = state.segments.iter().filter(|segment| segment.summary.times.within(time).is_some());
        (state.log.clone(), segments.cloned().collect())
    }

    pub(super) fn path(&self, segment: &Segment) -> PathBuf {
        segment_path(&self.directory, segment.number)
    }

    pub(super) fn append(&self, source: &str, cursor: &str, mut draft: Draft) -> io::Result<()> {
        if draft.lines == 0 && self.state.lock().cursors.get(source) == cursor {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        let state = self.state.lock();
        let most = CURSORS_BYTES.min(self.options.bytes / CURSORS_SHARE);
        if state.cursors.bytes_with(source, cursor) > most.max(state.cursors.bytes()) {
            let message = format!("the cursors of all sources of log lines take more than {most} bytes");
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, message));
        }
        let (file, end, records) = (state.log.file.clone(), state.log.bytes, state.log.record_bytes());
        drop(state);

        draft.stamp(writer.now);
        let bytes = draft.bytes().len() as u64;
        if records + bytes > LOG_BYTES.min(self.options.bytes / LOG_SHARE) {
            if let Some(kind) = writer.failed_seal {
                return Err(io::Error::new(
                    kind,
                    format!("the log archive's write-ahead log is full, and sealing it failed: {kind}"),
                ));
            }
            return self
                .seal(&mut writer, Some(draft.bytes()))
                .inspect_err(|error| writer.failed_seal = Some(error.kind()));
        }
        self.free_space(blocks(end + bytes))?;
        if writer.is_torn {
            file.set_len(end)?;
        }
        let written = file.write_all_at(draft.bytes(), end);
        writer.is_torn = written.is_err() && file.set_len(end).is_err();
        written?;
        writer.is_synced = false;
        let mut state = self.state.lock();
        state.log.add(&draft, writer.now);
        state.cursors.set(source, cursor, UNSTAMPED);
        Ok(())
    }

    pub(super) fn maintain(&self, now: Nanos) -> io::Result<()> {
        let before = |age: Duration| now.saturating_sub(age.as_nanos().try_into().unwrap_or(Nanos::MAX));
        let oldest = before(self.options.age);
        let mut writer = self.writer.lock();
        (writer.now, writer.failed_seal) = (now, None);

        let mut state = self.state.lock();
        state.cursors.age(now, oldest);
        state.segments.iter_mut().for_each(|segment| stamp(&mut segment.summary.arrived, now));
        stamp(&mut state.log.begun, now);
        stamp(&mut state.log.arrived, now);
        // An empty log is rotated too, which persists when its cursors were last used. A clock that was set back must
        // not keep a log open.
        let is_due = state.log.begun <= before(LOG_AGE.min(self.options.age / AGE_SHARE))
            || state.log.begun > now.saturating_add(LOG_AGE.as_nanos() as Nanos);
        drop(state);

        // Drop old segments first, since sealing needs the space on a full disk.
        let is_old = |state: &State| state.segments.iter().position(|segment| segment.summary.arrived < oldest);
        let mut result = self.drop_segments(is_old);
        if is_due {
            result = result.and(self.seal(&mut writer, None)).and(self.drop_segments(is_old));
        }
        if std::mem::replace(&mut writer.is_synced, true) {
            return result;
        }
        drop(writer);
        let file = self.state.lock().log.file.clone();
        let synced = file.sync_data().and_then(|()| sync_dir(&self.directory));
        result.and(synced.inspect_err(|_| self.writer.lock().is_synced = false))
    }

    /// Seals the log, plus one optional record, into a segment. On an error the log stays unchanged.
    fn seal(&self, writer: &mut Writer, more: Option<&[u8]>) -> io::Result<()> {
        let state = self.state.lock();
        let (log, mut cursors) = (state.log.clone(), state.cursors.clone());
        drop(state);
        let more = more.map(|mut bytes| Record::take(&mut bytes)).transpose()?;
        let moved = more.as_ref().map(|record| (record.source, record.cursor));
        let arrived = more.as_ref().filter(|record| !record.runs.is_empty()).map_or(log.arrived, |_| writer.now);
        moved.inspect(|(source, cursor)| cursors.set(source, cursor, UNSTAMPED));
        let header = Log::header(log.number + 1, writer.now, &cursors);

        // Only a log written under a larger size limit takes more than half, and the limit stays exceeded until that
        // log is gone.
        let logs = (blocks(log.bytes) + blocks(header.len() as u64)).min(self.options.bytes / 2);
        let (built, is_whole) = build(&log, more, arrived, self.options.bytes - logs)?;
        let bytes = built.as_ref().map_or(0, |(_, content)| blocks(content.len() as u64));
        // If the oldest of these lines were dropped, all segments go too: no line may outlive one that arrived after
        // it.
        self.free_space(if is_whole { logs + bytes } else { self.options.bytes })?;
        let path = segment_path(&self.directory, log.number);
        let written = match &built {
            Some((_, content)) => create(&path, content).and_then(|_| sync_dir(&self.directory)),
            None => remove(&path),
        };
        let next = written.and_then(|()| Log::replace(&self.directory, &header));
        let next = next.inspect_err(|_| drop(fs::remove_file(&path)))?;
        // The seal is complete even if this sync fails. `maintain` retries it and reports the error.
        (writer.is_synced, writer.is_torn) = (sync_dir(&self.directory).is_ok(), false);

        let mut state = self.state.lock();
        if let Some((summary, _)) = built {
            state.segments.push_back(Segment { number: log.number, summary, bytes, has_warned: Arc::default() });
            state.segment_bytes += bytes;
        }
        moved.inspect(|(source, cursor)| state.cursors.set(source, cursor, UNSTAMPED));
        state.log = next;
        Ok(())
    }

    /// Drops the oldest segments until `bytes` are free within the size limit.
    fn free_space(&self, bytes: u64) -> io::Result<()> {
        self.drop_segments(|state| (state.segment_bytes + bytes > self.options.bytes).then_some(0))
    }

    /// Drops segments as long as `choose` names one. The caller holds `writer`.
    fn drop_segments(&self, choose: impl Fn(&State) -> Option<usize>) -> io::Result<()> {
        loop {
            let state = self.state.lock();
            let chosen = choose(&state).and_then(|index| Some((index, state.segments.get(index)?.clone())));
            drop(state);
            let Some((index, segment)) = chosen else { return Ok(()) };
            // A concurrent search that finds the file missing must not report corruption.
            segment.has_warned.store(true, Ordering::Relaxed);
            remove(&self.path(&segment))?;
            let mut state = self.state.lock();
            state.segments.remove(index);
            state.segment_bytes -= segment.bytes;
        }
    }
}

fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:012}.segment"))
}

/// Lists the segments. A corrupt one stays listed, without lines, so that it counts towards the size limit and is
/// dropped in its turn.
fn read_segments(directory: &Path) -> io::Result<VecDeque<Segment>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        let Some(number) = number.filter(|number| *number < LAST_NUMBER && segment_path(directory, *number) == path)
        else {
            continue;
        };
        let (metadata, has_warned) = (entry.metadata()?, Arc::<AtomicBool>::default());
        if metadata.is_file() {
            let summary = unless_damaged(Summary::read(&path), number, &has_warned)?;
            let summary = summary.unwrap_or(Summary::unreadable(UNSTAMPED));
            segments.push(Segment { number, summary, bytes: blocks(metadata.len()), has_warned });
        }
    }
    segments.sort_by_key(|segment| segment.number);
    Ok(segments.into())
}

/// Builds the segment of a log and one optional record, if they have lines, and returns whether it holds all of them:
/// the oldest are dropped until it fits into `capacity`.
fn build(
    log: &Log,
    more: Option<Record<'_>>,
    arrived: Nanos,
    capacity: u64,
) -> io::Result<(Option<(Summary, Vec<u8>)>, bool)> {
    let mut spans = Vec::new();
    for span in &log.spans {
        let mut bytes = Vec::new();
        spans.extend(unless_damaged(log.read(span, &mut bytes), log.number, &log.has_warned)?.map(|()| bytes));
    }
    let mut runs = Vec::new();
    for mut rest in spans.iter().map(Vec::as_slice) {
        while !rest.is_empty()
            && let Some(record) = unless_damaged(Record::take(&mut rest), log.number, &log.has_warned)?
        {
            runs.extend(record.runs);
        }
    }
    runs.extend(more.into_iter().flat_map(|record| record.runs));
    let mut is_whole = true;
    while !runs.is_empty() {
        let (summary, content) = segment::build(&runs, arrived)?;
        if blocks(content.len() as u64) <= capacity {
            return Ok((Some((summary, content)), is_whole));
        }
        tracing::warn!(
            bytes = content.len(),
            capacity,
            "log lines that arrived together exceed the size limit, dropping half"
        );
        drop_first_half(&mut runs);
        is_whole = false;
    }
    Ok((None, is_whole))
}

fn drop_first_half(runs: &mut Vec<Run<'_>>) {
    let mut left = runs.iter().map(|run| run.text.len()).sum::<usize>().div_ceil(2);
    runs.retain_mut(|run| {
        if left > 0 {
            let (bytes, lines) = whole_lines(run.text, left);
            run.times.drain(..lines);
            (run.text, left) = (&run.text[bytes..], left.saturating_sub(bytes));
        }
        !run.text.is_empty()
    });
}

fn stamp(time: &mut Nanos, now: Nanos) {
    if *time == UNSTAMPED {
        *time = now;
    }
}

fn blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
