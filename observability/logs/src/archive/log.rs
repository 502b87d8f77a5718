//! The write-ahead log, which holds the lines that are not in a segment yet. Searches and seals read them from the
//! file, so they take no memory.
//!
//! Format: magic and version; a frame with the number of the segment that the log will become, its start time and all
//! cursors; then records. Always holds: bytes below [`Log::bytes`] never change, so a clone of a `Log` is read without
//! a lock, even after the file was replaced.

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::cursors::Cursors;
use super::limits::{CHUNK_BYTES, CURSORS_BYTES, LOG_BYTES};
use super::record::{Draft, Record, frame, take_frame, take_time};
use super::{Times, create, damaged, is_damage};
use crate::batch::{DecodeError, Nanos, Reader, put_number};

pub(super) const NAME: &str = "head.log";
/// Temporary name of the next log while it is written.
pub(super) const NEW_NAME: &str = "head.log.new";
const MAGIC: &[u8; 8] = b"PNTLLOG\x01";

#[derive(Clone)]
pub(super) struct Log {
    pub file: Arc<File>,
    pub number: u64,
    pub bytes: u64,
    pub lines: u64,
    pub spans: Vec<Span>,
    /// The earliest time that the log is known to have existed.
    pub begun: Nanos,
    /// When the last line arrived.
    pub arrived: Nanos,
    pub has_warned: Arc<AtomicBool>,
}

/// Adjacent records that a search reads together.
#[derive(Clone)]
pub(super) struct Span {
    pub range: Range<u64>,
    pub times: Times,
}

impl Log {
    /// Encodes the header of a log.
    pub(super) fn header(number: u64, now: Nanos, cursors: &Cursors) -> Vec<u8> {
        let mut body = Vec::new();
        put_number(&mut body, number);
        body.extend(now.to_le_bytes());
        cursors.encode(now, &mut body);
        [&MAGIC[..], &frame(&body)].concat()
    }

    /// Replaces the current log with an empty one; on an error the current one stays. The caller syncs the directory.
    pub(super) fn replace(directory: &Path, header: &[u8]) -> io::Result<Self> {
        let (number, begun, _) = take_header(&mut &*header).map_err(|error| damaged(error.0))?;
        let new = directory.join(NEW_NAME);
        let file = create(&new, header)?;
        fs::rename(&new, directory.join(NAME)).inspect_err(|_| drop(fs::remove_file(&new)))?;
        Ok(Self::empty(file, number, begun, header.len()))
    }

    /// Reads the log, and truncates it before the first incomplete record. `None` if it is missing or its header is
    /// corrupt.
    pub(super) fn open(directory: &Path) -> io::Result<Option<(Self, Cursors)>> {
        let path = directory.join(NAME);
        let file = match File::options().read(true).write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let (length, mut content) = (file.metadata()?.len(), Vec::new());
        // Data read before a bad block is still used, like the start of a torn log.
        match (&file).take(LOG_BYTES + 2 * CURSORS_BYTES).read_to_end(&mut content) {
            Err(error) if !is_damage(&error) => return Err(error),
            _ => (),
        }
        let mut rest = &content[..];
        let Ok((number, begun, mut cursors)) = take_header(&mut rest) else {
            tracing::warn!(path = %path.display(), "write-ahead log of the log archive is corrupt, sources are read again from their beginning");
            return Ok(None);
        };
        let mut log = Self::empty(file, number, begun, content.len() - rest.len());
        while let Ok(record) = Record::take(&mut rest) {
            cursors.set(record.source, record.cursor, record.arrived);
            let lines = record.runs.iter().map(|run| run.times.len() as u64).sum();
            let times = record.runs.iter().map(|run| Times::of(&run.times)).fold(Times::NONE, Times::join);
            log.note((content.len() - rest.len()) as u64, lines, times, record.arrived);
        }
        if log.bytes < length {
            tracing::warn!(path = %path.display(), bytes = length - log.bytes, "truncating the torn end of the log archive's write-ahead log");
            log.file.set_len(log.bytes)?;
            // Otherwise a power cut could bring back old records behind new ones.
            log.file.sync_data()?;
        }
        Ok(Some((log, cursors)))
    }

    fn empty(file: File, number: u64, begun: Nanos, bytes: usize) -> Self {
        let (file, bytes, has_warned) = (Arc::new(file), bytes as u64, Arc::default());
        Self { file, number, bytes, lines: 0, spans: Vec::new(), begun, arrived: begun, has_warned }
    }

    /// Accounts for a record that was appended to the file.
    pub(super) fn add(&mut self, draft: &Draft, arrived: Nanos) {
        self.note(self.bytes + draft.bytes().len() as u64, draft.lines, draft.times, arrived);
    }

    fn note(&mut self, end: u64, lines: u64, times: Times, arrived: Nanos) {
        match self.spans.last_mut() {
            Some(span) if end - span.range.start <= CHUNK_BYTES as u64 => {
                (span.range.end, span.times) = (end, span.times.join(times));
            }
            _ => self.spans.push(Span { range: self.bytes..end, times }),
        }
        (self.bytes, self.lines, self.begun) = (end, self.lines + lines, self.begun.min(arrived));
        if lines > 0 {
            self.arrived = arrived;
        }
    }

    /// The bytes of all records.
    pub(super) fn record_bytes(&self) -> u64 {
        self.spans.first().map_or(0, |span| self.bytes - span.range.start)
    }

    pub(super) fn times(&self) -> Times {
        self.spans.iter().map(|span| span.times).fold(Times::NONE, Times::join)
    }

    pub(super) fn read(&self, span: &Span, into: &mut Vec<u8>) -> io::Result<()> {
        into.resize((span.range.end - span.range.start) as usize, 0);
        self.file.read_exact_at(into, span.range.start)
    }
}

fn take_header(bytes: &mut &[u8]) -> Result<(u64, Nanos, Cursors), DecodeError> {
    *bytes = bytes.strip_prefix(MAGIC).ok_or(DecodeError("unknown magic or version"))?;
    let mut reader = Reader(take_frame(bytes).ok_or(DecodeError("wrong checksum"))?);
    Ok((reader.number()?, take_time(&mut reader)?, Cursors::decode(reader)?))
}
