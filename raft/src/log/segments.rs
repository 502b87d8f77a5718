//! The log's segment files, and the index of the entries in them. One thread writes through [`Appender`]; any thread
//! may read.
//!
//! Always holds: a file appears atomically, with its header. File numbers have no gaps, and each file continues where
//! the previous one ends. Everything in the index is synced. A file is removed once all its entries are purged, oldest
//! first.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use parking_lot::Mutex;
use pintle_base::durable::sync_dir;
use pintle_base::rng;

use super::current::Current;
use super::segment::{self, Checkpoint, Draft, End, Head, Kind, SECTOR, WRITE_HEAD, Write};
use super::{ENTRY, OpenError, TRUNCATION};
use crate::codec;
use crate::core::{Entry, RaftLogId, next_index};
use crate::integrity::is_unreadable;
use crate::limits;
use crate::machine::Pace;
use crate::metrics::Took;

const EXTENSION: &str = "log";
/// Extension of a file that is being made.
const UNFINISHED: &str = "log.new";

/// Position of the entries of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Location {
    /// Index of the first entry. The entries continue until the next location begins, or the log ends.
    first: u64,
    file: u64,
    at: u64,
    /// Bytes with its head.
    length: usize,
    sequence: u64,
}

/// Index of the entries, for readers.
#[derive(Default)]
struct Index {
    files: BTreeMap<u64, Open>,
    /// In the order of their entries.
    locations: VecDeque<Location>,
}

#[derive(Clone)]
struct Open {
    file: Arc<File>,
    path: PathBuf,
    salt: u64,
}

/// The files of a log.
pub(super) struct Segments {
    dir: PathBuf,
    index: Mutex<Index>,
    /// Entries of the write that was read last: readers of old entries take them in small pieces, one after the other.
    read: Mutex<Option<(Location, Arc<[(Entry, usize)]>)>>,
}

/// Change of the index by a write: entries removed, and entries added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    /// Index from which the entries of earlier writes are removed.
    pub truncated: Option<u64>,
    /// Index of this write's first entry.
    pub first: Option<u64>,
}

impl Span {
    /// Records a truncation of the entries from `from` on.
    pub fn truncate(&mut self, from: u64) {
        self.truncated = Some(self.truncated.map_or(from, |before| before.min(from)));
        self.first = self.first.filter(|first| *first < from);
    }

    pub fn append(&mut self, index: u64) {
        self.first.get_or_insert(index);
    }
}

/// The file's path.
pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}.{EXTENSION}"))
}

/// The numbers of the files in `dir`, and those that were not finished.
pub(super) fn list(dir: &Path) -> Result<(Vec<u64>, Vec<PathBuf>), OpenError> {
    let failed = |source| failed_read(dir, source);
    let (mut numbers, mut unfinished) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        match name.split_once('.') {
            Some((_, UNFINISHED)) => unfinished.push(path),
            // RocksDB's files are numbered with six digits.
            Some((number, EXTENSION)) if number.len() == 16 => match number.parse() {
                Ok(number) => numbers.push(number),
                Err(_) => return Err(OpenError::damaged(&path, "its name has no number")),
            },
            _ if name.starts_with("MANIFEST-") => return Err(OpenError::Older { dir: dir.to_owned() }),
            _ => (),
        }
    }
    numbers.sort_unstable();
    if let Some(pair) = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
        return Err(OpenError::Missing { file: self::path(dir, pair[0] + 1) });
    }
    Ok((numbers, unfinished))
}

fn failed_read(file: &Path, source: io::Error) -> OpenError {
    if is_unreadable(&source) {
        OpenError::damaged(file, source.to_string())
    } else {
        OpenError::Io { file: file.to_owned(), source }
    }
}

/// Receives all records of the files, in the order they were written.
pub(super) trait Replay {
    /// A file begins; `first` if nothing was read before.
    fn begin(&mut self, checkpoint: &Checkpoint, first: bool) -> Result<(), String>;

    fn record(&mut self, kind: Kind, record: &[u8], span: &mut Span) -> Result<(), OpenError>;
}

/// A log read from disk.
pub(super) struct Loaded {
    pub segments: Segments,
    pub newest: Option<Newest>,
    pub bytes: u64,
}

/// The file that is written to.
#[derive(Clone)]
pub(super) struct Newest {
    pub head: Head,
    pub end: End,
    pub path: PathBuf,
}

/// Why reading stopped: corruption, or an error from `replay`.
enum Stop {
    Damage(String),
    Replay(OpenError),
}

impl From<String> for Stop {
    fn from(what: String) -> Self {
        Self::Damage(what)
    }
}

impl Segments {
    /// Reads all files in `dir`. Changes nothing, unless they are to be written.
    pub fn load(dir: &Path, numbers: &[u64], write: bool, replay: &mut dyn Replay) -> Result<Loaded, OpenError> {
        let mut index = Index::default();
        let mut newest: Option<Newest> = None;
        let mut bytes = 0;
        for number in numbers {
            let path = path(dir, *number);
            let failed = |source| failed_read(&path, source);
            let file = OpenOptions::new().read(true).write(write).open(&path).map_err(failed)?;
            let content = fs::read(&path).map_err(failed)?;
            bytes += content.len() as u64;
            let (head, end) = load_file(&content, &path, *number, newest.as_ref(), replay, &mut index)?;
            index.files.insert(*number, Open { file: Arc::new(file), path: path.clone(), salt: head.salt });
            newest = Some(Newest { head, end, path });
        }
        let segments = Self { dir: dir.to_owned(), index: Mutex::new(index), read: Mutex::default() };
        Ok(Loaded { segments, newest, bytes })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Index of the first entry, purged or not.
    pub fn first(&self) -> Option<u64> {
        self.index.lock().locations.front().map(|location| location.first)
    }

    /// Entries of `from..to`, which the log must hold, until they exceed `bytes`; at least one. Blocks on the disk.
    pub fn read(&self, from: u64, to: u64, bytes: usize) -> io::Result<Vec<Entry>> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut total = 0;
        let mut next = from;
        while next < to && (total <= bytes || entries.is_empty()) {
            let Some((location, end, open)) = self.locate(next) else { break };
            for (entry, size) in &self.entries_of(&open, location)?[..] {
                if !(next..to.min(end)).contains(&entry.log_id.index) {
                    continue;
                }
                total += size;
                if total > bytes && !entries.is_empty() {
                    return Ok(entries);
                }
                next = entry.log_id.index.saturating_add(1);
                entries.push(entry.clone());
            }
            // Entries that should be there and are not are a gap, which the caller finds.
            next = next.max(end);
        }
        Ok(entries)
    }

    /// The newest of the entries of `from..to` that `wanted` picks. Reads backwards.
    pub fn find_last<T>(&self, from: u64, to: u64, wanted: impl Fn(&Entry) -> Option<T>) -> io::Result<Option<T>> {
        let mut end = to;
        while end > from {
            let Some((location, _, open)) = self.locate(end - 1) else { break };
            let within = |entry: &Entry| (from.max(location.first)..end).contains(&entry.log_id.index);
            let entries = self.entries_of(&open, location)?;
            let mut newest_first = entries.iter().rev().map(|(entry, _)| entry).filter(|entry| within(entry));
            if let Some(found) = newest_first.find_map(&wanted) {
                return Ok(Some(found));
            }
            end = location.first;
        }
        Ok(None)
    }

    /// Reads every write that holds entries now, unless it is purged meanwhile. Blocks on the disk.
    pub fn verify(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        let last = self.index.lock().locations.back().map_or(0, |location| location.first);
        let mut next = 0;
        while next <= last {
            next = next.max(self.first().unwrap_or(0));
            let Some((location, end, open)) = self.locate(next) else { break };
            read_entries(&open, location)?;
            pace(location.length)?;
            next = end;
        }
        Ok(())
    }

    fn entries_of(&self, open: &Open, location: Location) -> io::Result<Arc<[(Entry, usize)]>> {
        if let Some((read, entries)) = &*self.read.lock()
            && *read == location
        {
            return Ok(Arc::clone(entries));
        }
        let entries: Arc<[_]> = read_entries(open, location)?.into();
        *self.read.lock() = Some((location, Arc::clone(&entries)));
        Ok(entries)
    }

    /// Position of the entry at `index`, with the index at which that position ends, and its file.
    fn locate(&self, index: u64) -> Option<(Location, u64, Open)> {
        let all = self.index.lock();
        let after = all.locations.partition_point(|location| location.first <= index);
        let location = *all.locations.get(after.checked_sub(1)?)?;
        let end = all.locations.get(after).map_or(u64::MAX, |next| next.first);
        Some((location, end, all.files.get(&location.file)?.clone()))
    }
}

impl Index {
    fn add(&mut self, span: Span, location: impl FnOnce(u64) -> Location) {
        if let Some(from) = span.truncated {
            while self.locations.back().is_some_and(|location| location.first >= from) {
                self.locations.pop_back();
            }
        }
        if let Some(first) = span.first {
            self.locations.push_back(location(first));
        }
    }

    /// Drops the locations that hold only purged entries. Returns the files that are no longer needed, oldest first,
    /// but never the newest.
    fn purge(&mut self, purged: u64, log_is_empty: bool, newest: u64) -> BTreeMap<u64, Open> {
        while self.locations.get(1).is_some_and(|next| next.first <= purged.saturating_add(1))
            || (log_is_empty && !self.locations.is_empty())
        {
            self.locations.pop_front();
        }
        let needed = self.locations.front().map_or(newest, |location| location.file).min(newest);
        let kept = self.files.split_off(&needed);
        std::mem::replace(&mut self.files, kept)
    }
}

fn load_file(
    content: &[u8],
    path: &Path,
    number: u64,
    before: Option<&Newest>,
    replay: &mut dyn Replay,
    index: &mut Index,
) -> Result<(Head, End), OpenError> {
    let damaged = |what: String| OpenError::damaged(path, what);
    let head = Head::decode(content, number).map_err(damaged)?;
    if let Some(before) = before {
        if before.end.unfinished > 0 {
            let what =
                format!("the write at byte {} cannot be read, and the next file goes on after it", before.end.at);
            return Err(OpenError::damaged(&before.path, what));
        }
        if head.first != before.end.sequence {
            let what =
                format!("it begins with write {}, after the file before {} is next", head.first, before.end.sequence);
            return Err(damaged(what));
        }
    }
    replay.begin(&head.checkpoint, before.is_none()).map_err(damaged)?;
    let end = segment::scan(content, &head, |write| {
        let mut span = Span::default();
        for record in write.records() {
            let (kind, record) = record?;
            replay.record(kind, record, &mut span).map_err(Stop::Replay)?;
        }
        index.add(span, |first| location(first, number, &write));
        Ok::<_, Stop>(())
    });
    let end = end.map_err(|stop| match stop {
        Stop::Damage(what) => damaged(what),
        Stop::Replay(error) => error,
    })?;
    Ok((head, end))
}

fn location(first: u64, file: u64, write: &Write<'_>) -> Location {
    Location { first, file, at: write.at, length: write.size(), sequence: write.sequence }
}

/// The entries of one write that it did not itself truncate, with their sizes on disk.
fn read_entries(open: &Open, location: Location) -> io::Result<Vec<(Entry, usize)>> {
    let damaged = |what: String| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged: {what}", open.path.display()))
    };
    let mut bytes = vec![0; location.length];
    open.file.read_exact_at(&mut bytes, location.at).map_err(|error| {
        let is_lost = is_unreadable(&error) || error.kind() == io::ErrorKind::UnexpectedEof;
        if is_lost { damaged(format!("read at byte {}: {error}", location.at)) } else { error }
    })?;
    let write = segment::write_at(&bytes, 0, open.salt, location.sequence)
        .ok_or_else(|| damaged(format!("the write at byte {} cannot be read", location.at)))?;
    let mut entries: Vec<(Entry, usize)> = Vec::new();
    for record in write.records() {
        match record.map_err(damaged)? {
            (Kind::Entry, record) => {
                let entry = codec::decode_entry(ENTRY, record).map_err(|error| damaged(error.to_string()))?;
                entries.push((entry, record.len()));
            }
            (Kind::Truncate, record) => {
                let (from, _) = truncation(record).map_err(|error| damaged(error.to_string()))?;
                entries.retain(|(entry, _)| entry.log_id.index < from);
            }
            _ => (),
        }
    }
    Ok(entries)
}

/// The index from which a record truncates, and the entry before it.
pub(super) fn truncation(record: &[u8]) -> Result<(u64, Option<RaftLogId>), codec::RecordError> {
    codec::decode(TRUNCATION, record)
}

/// The end of the log, where one thread writes.
pub(super) struct Appender {
    segments: Arc<Segments>,
    /// `None` before the first write.
    open: Option<Current>,
    /// State of the log after all writes.
    pub checkpoint: Checkpoint,
    memory: Vec<u8>,
    gone: Gone,
    /// Bytes of a new file, unless its only write is larger.
    file_bytes: u64,
}

/// Files that hold only purged entries and are still to be removed, oldest first.
#[derive(Default)]
struct Gone {
    paths: VecDeque<PathBuf>,
    /// The oldest could not be removed: not tried again before the next purge.
    stuck: bool,
}

impl Appender {
    /// Resumes writing at the end of the newest file. [`Self::sync`] must follow.
    pub fn new(
        segments: Arc<Segments>,
        newest: Option<Newest>,
        checkpoint: Checkpoint,
        file_bytes: u64,
    ) -> io::Result<Self> {
        let open = newest.and_then(|newest| {
            let file = Arc::clone(&segments.index.lock().files.get(&newest.head.number)?.file);
            Some(Current::resume(file, newest.head, newest.end))
        });
        Ok(Self {
            segments,
            open: open.transpose()?,
            checkpoint,
            memory: Vec::new(),
            gone: Gone::default(),
            file_bytes,
        })
    }

    /// Number of the file that is written to; 0 before the first.
    pub fn number(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.head.number)
    }

    /// Brings everything that was read to stable storage, with the names of all files.
    pub fn sync(&self) -> io::Result<()> {
        self.open.as_ref().map_or(Ok(()), Current::sync)?;
        sync_dir(&self.segments.dir)
    }

    pub fn draft(&mut self) -> Draft {
        Draft::new(std::mem::take(&mut self.memory))
    }

    /// Starts a new file if a write of `bytes` does not fit the current one. Returns true if it did.
    pub fn roll_if_full(&mut self, bytes: usize) -> io::Result<bool> {
        if self.open.as_ref().is_some_and(|open| open.fits(bytes)) {
            return Ok(false);
        }
        let (number, first) = self.open.as_ref().map_or((1, 1), |open| (open.head.number + 1, open.sequence));
        let size = self.file_bytes.max((SECTOR + bytes).next_multiple_of(SECTOR) as u64);
        let head = Head { number, size, first, salt: rng::u64(), checkpoint: self.checkpoint };
        let (current, path) = make(&self.segments.dir, head)?;
        let open = Open { file: Arc::clone(&current.file), path, salt: head.salt };
        self.segments.index.lock().files.insert(number, open);
        self.open = Some(current);
        Ok(true)
    }

    /// Writes and syncs `draft`, which must fit the file. `after` is the log's state after it. Returns how long that
    /// took.
    pub fn write(&mut self, draft: Draft, span: Span, after: Checkpoint) -> io::Result<Took> {
        let open = self.open.as_mut().ok_or_else(|| io::Error::other("no file of the log is open"))?;
        let (file, at, sequence) = (open.head.number, open.at, open.sequence);
        let bytes = draft.seal(at, sequence, open.head.salt);
        let took = open.write(&bytes)?;
        self.segments.index.lock().add(span, |first| Location { first, file, at, length: bytes.len(), sequence });
        self.checkpoint = after;
        if bytes.capacity() <= limits::WRITE_MEMORY {
            self.memory = bytes;
        }
        Ok(took)
    }

    /// Closes files that hold purged entries only, after the purge was synced; [`Self::remove_gone`] removes them.
    pub fn retire(&mut self) {
        let Some(purged) = self.checkpoint.purged else { return };
        let empty = next_index(self.checkpoint.last) <= next_index(Some(purged));
        *self.segments.read.lock() = None;
        let gone = self.segments.index.lock().purge(purged.index, empty, self.number());
        self.gone.paths.extend(gone.into_values().map(|open| open.path));
        self.gone.stuck = false;
    }

    /// Whether [`Self::remove_gone`] has something to do.
    pub fn has_gone(&self) -> bool {
        !self.gone.stuck && !self.gone.paths.is_empty()
    }

    /// Removes one retired file. The oldest first, and durably before the next: what is left has no gaps. One at a
    /// time, as this takes as long as a write or longer.
    pub fn remove_gone(&mut self) {
        if !self.has_gone() {
            return;
        }
        let Some(oldest) = self.gone.paths.front() else { return };
        match remove(&self.segments.dir, oldest) {
            Ok(()) => drop(self.gone.paths.pop_front()),
            Err(error) => {
                tracing::warn!(%error, "files of purged log entries stay until the next purge");
                self.gone.stuck = true;
            }
        }
    }
}

/// Removes a file, durably; it may have gone before.
fn remove(dir: &Path, path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_dir(dir),
    }
}

/// Makes a file with its head, durably.
fn make(dir: &Path, head: Head) -> io::Result<(Current, PathBuf)> {
    let draft = dir.join(format!("{:016}.{UNFINISHED}", head.number));
    make_by(&draft, dir, head).inspect_err(|_| {
        // The partial file may hold the last free space.
        let _ = fs::remove_file(&draft);
    })
}

fn make_by(draft: &Path, dir: &Path, head: Head) -> io::Result<(Current, PathBuf)> {
    let path = path(dir, head.number);
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(draft)?;
    let size = i64::try_from(head.size).map_err(io::Error::other)?;
    loop {
        match fallocate(&file, FallocateFlags::empty(), 0, size) {
            Ok(()) => break,
            Err(Errno::EINTR) => (),
            // Not every file system supports `fallocate`. A full disk is still an error.
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::EINVAL) => break file.set_len(head.size)?,
            Err(error) => return Err(error.into()),
        }
    }
    file.write_all_at(&head.encode().map_err(io::Error::other)?, 0)?;
    let current = Current::begin(Arc::new(file), head)?;
    current.file.sync_all()?;
    fs::rename(draft, &path)?;
    sync_dir(dir)?;
    Ok((current, path))
}

const _: () = assert!(WRITE_HEAD < SECTOR);
