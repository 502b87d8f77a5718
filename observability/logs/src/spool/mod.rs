//! The on-disk log buffer: a ring of files with batches of lines, from which each server pulls with its own cursor.
//!
//! Flow: [`crate::follow`] or the audit log → [`Spool::append`] → `record`s in files `<id>-<serial>.spool` →
//! [`Spool::read`] → [`Page`]. The *note* is an opaque checkpoint that the writer stores with each append. Always
//! holds: readers see an append only when it is synced; an append and its note survive a crash together or not at all;
//! and a position that a cursor names is never reused for another batch.

mod limits;
mod page;
mod record;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use pintle_base::{durable, rng};

pub use self::limits::{DEFAULT_BYTES, NOTE_BYTES, PAGE_BYTES};
pub use self::page::Page;
use self::record::Record;
use crate::batch::{Batch, STREAMS};

/// An open spool. Only one process may have a directory open as a spool.
#[derive(Debug)]
pub struct Spool {
    directory: PathBuf,
    bytes: u64,
    /// A random id. It is stored only in the file names, so it changes when the files are deleted.
    id: u64,
    /// Locked for a whole append.
    writer: Mutex<Writer>,
    /// The files, oldest first; never empty. Never locked during I/O, so that readers do not wait for a sync.
    parts: Mutex<VecDeque<Part>>,
}

#[derive(Debug, Default)]
struct Writer {
    next_number: u64,
    note: Vec<u8>,
}

/// One file of the ring. An empty one need not exist on disk.
#[derive(Clone, Copy, Debug)]
struct Part {
    serial: u64,
    /// The synced length.
    bytes: u64,
}

/// The position at which a reader resumes, and the number of the batch that it expects there.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    serial: u64,
    offset: u64,
    number: u64,
}

impl Spool {
    /// Opens or creates a spool of at most `bytes`, or 1 MiB if that is more. Torn and corrupt records are truncated.
    ///
    /// The newest append is retained even if it alone is larger.
    /// # Errors
    /// File system errors.
    pub fn open(directory: &Path, bytes: u64) -> io::Result<Self> {
        create_directory(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o700))?;
        let (id, parts) = list(directory)?;
        let (directory, bytes) = (directory.to_owned(), bytes.max(limits::LEAST_BYTES));
        let spool = Self { directory, bytes, id, writer: Mutex::default(), parts: Mutex::new(parts) };
        spool.recover()?;
        spool.drop_oldest();
        Ok(spool)
    }

    /// Appends a batch and syncs it. `note` is stored atomically with it.
    ///
    /// # Errors
    /// File system errors, such as a full disk; `InvalidInput` for a batch or note beyond its limits. Nothing is added
    /// then, and later calls may succeed.
    pub fn append(&self, batch: &Batch, note: &[u8]) -> io::Result<()> {
        if batch.streams.len() > STREAMS {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a batch of log lines has too many streams"));
        }
        self.append_encoded(&[batch.encode()], note)
    }

    /// The note of the last append, also from before a restart; empty if there was none.
    pub fn note(&self) -> Vec<u8> {
        self.writer.lock().note.clone()
    }

    /// An encoded [`Page`] of the batches after `cursor`: about 1 MiB, and at least one batch if there is one.
    ///
    /// A cursor that is empty, malformed or from another spool reads from the oldest batch.
    /// # Errors
    /// File system errors.
    pub fn read(&self, cursor: &str) -> io::Result<Vec<u8>> {
        let (mut at, mut page) = (self.parse_cursor(cursor).unwrap_or_default(), Page::default());
        let parts: Vec<Part> = self.parts.lock().iter().filter(|part| part.serial >= at.serial).copied().collect();
        for part in parts {
            if part.serial > at.serial {
                (at.serial, at.offset) = (part.serial, 0);
            }
            self.read_part(part, &mut at, &mut page)?;
            if page.has_more {
                break;
            }
        }
        page.cursor = format!("{:x}-{:x}-{:x}-{:x}", self.id, at.serial, at.offset, at.number);
        Ok(page.encode())
    }

    /// The size limit in bytes.
    pub fn capacity(&self) -> u64 {
        self.bytes
    }

    /// The current size of its files in bytes.
    pub fn bytes(&self) -> u64 {
        self.parts.lock().iter().map(|part| part.bytes).sum()
    }

    /// Like [`Spool::append`], for one or more encoded batches that share a sync and a note.
    pub(crate) fn append_encoded(&self, batches: &[Vec<u8>], note: &[u8]) -> io::Result<()> {
        if note.len() > NOTE_BYTES || batches.iter().any(|batch| page::plain_bytes(batch).is_none()) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a batch of log lines or its note is too large"));
        }
        let mut writer = self.writer.lock();
        let (file, part) = self.file_for_append(batches.iter().map(|batch| batch.len() as u64).sum())?;
        let packed = record::pack_note(note, if part.bytes == 0 { &[] } else { &writer.note })?;
        let records = batches.iter().enumerate().map(|(index, batch)| {
            let note = if index + 1 == batches.len() { &packed[..] } else { &[] };
            Record { number: writer.next_number + index as u64, batch, note }
        });
        let end = write_synced(&file, part.bytes, records).inspect_err(|_| {
            // If this fails too, the next append truncates the rest.
            file.set_len(part.bytes).ok();
        })?;
        *writer = Writer { next_number: writer.next_number + batches.len() as u64, note: note.to_vec() };
        self.parts.lock().back_mut().expect("a spool has a file").bytes = end;
        self.drop_oldest();
        Ok(())
    }

    /// Finds the last complete append, and truncates everything after it.
    fn recover(&self) -> io::Result<()> {
        let mut parts = self.parts.lock().clone();
        let mut next = Some(Part { serial: self.newest().serial + 1, bytes: 0 });
        let mut added = None;
        for part in parts.iter_mut().rev().filter(|part| part.bytes > 0) {
            let file = OpenOptions::new().read(true).write(true).open(self.path(part.serial))?;
            let (sound, writer) = last_append(&file, part.bytes)?;
            if sound < part.bytes {
                tracing::warn!(path = %self.path(part.serial).display(), bytes = part.bytes - sound, "truncating the torn end of a spool file");
                // Readers may have read beyond the truncation point, so appends continue in a new file. A full disk
                // only delays its creation.
                if let Some(next) = next.take() {
                    self.open_part(next).ok();
                    added = Some(next);
                }
                file.set_len(sound)?;
                part.bytes = sound;
            }
            // A killed process may have left data that it had not synced.
            file.sync_data()?;
            if sound > 0 {
                *self.writer.lock() = writer;
                break;
            }
        }
        parts.extend(added);
        *self.parts.lock() = parts;
        Ok(())
    }

    /// Opens the newest file, or starts a new one if `bytes` do not fit into it.
    fn file_for_append(&self, bytes: u64) -> io::Result<(File, Part)> {
        let part = self.newest();
        let file = self.open_part(part)?;
        let found = file.metadata()?.len();
        if found > part.bytes {
            file.set_len(part.bytes)?;
            file.sync_data()?;
        }
        let fits = part.bytes + bytes <= (self.bytes / limits::FILES).min(limits::FILE_BYTES);
        // A file is shorter than expected if it was removed or truncated externally.
        if part.bytes == 0 || (fits && found >= part.bytes) {
            return Ok((file, part));
        }
        let next = Part { serial: part.serial + 1, bytes: 0 };
        let file = self.open_part(next)?;
        self.parts.lock().push_back(next);
        Ok((file, next))
    }

    fn open_part(&self, part: Part) -> io::Result<File> {
        create_directory(&self.directory)?;
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(self.path(part.serial))?;
        if part.bytes == 0 {
            durable::sync_dir(&self.directory)?;
        }
        Ok(file)
    }

    /// Removes files until the rest fits, but never the one with the last note.
    fn drop_oldest(&self) {
        loop {
            let parts = self.parts.lock().clone();
            let (oldest, rest) = (parts[0], parts.iter().skip(1).map(|part| part.bytes).sum::<u64>());
            if rest == 0 || (oldest.bytes > 0 && oldest.bytes + rest <= self.bytes) {
                return;
            }
            match fs::remove_file(self.path(oldest.serial)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return tracing::warn!(path = %self.path(oldest.serial).display(), %error, "failed to remove an old spool file");
                }
                _ => self.parts.lock().pop_front(),
            };
        }
    }

    /// Adds the batches of a file to `page` until it is full, and moves `at` past them. After a corrupt record the rest
    /// of the file is skipped.
    fn read_part(&self, part: Part, at: &mut Cursor, page: &mut Page) -> io::Result<()> {
        if at.offset >= part.bytes {
            return Ok(());
        }
        let file = match File::open(self.path(part.serial)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()), // dropped a moment ago
            file => file?,
        };
        let mut buffer = Vec::new();
        while at.offset < part.bytes {
            let record = Record::read(&file, at.offset, part.bytes, &mut buffer)?;
            let Some((plain_bytes, record)) = record.and_then(|one| Some((page::plain_bytes(one.batch)?, one))) else {
                tracing::warn!(path = %self.path(part.serial).display(), offset = at.offset, "skipping the rest of a corrupt spool file");
                at.offset = part.bytes;
                break;
            };
            if !page.add(record.batch, plain_bytes) {
                page.has_more = true;
                break;
            }
            page.missed = page.missed.saturating_add(record.number.saturating_sub(at.number));
            (at.offset, at.number) = (at.offset + record.bytes(), record.number.saturating_add(1));
        }
        Ok(())
    }

    /// Parses a cursor; `None` unless this spool can have issued it.
    fn parse_cursor(&self, text: &str) -> Option<Cursor> {
        let [id, serial, offset, number] = hexadecimals(text)?;
        let newest = self.newest();
        (id == self.id && (serial, offset) <= (newest.serial, newest.bytes)).then_some(Cursor {
            serial,
            offset,
            number,
        })
    }

    fn newest(&self) -> Part {
        *self.parts.lock().back().expect("a spool has a file")
    }

    fn path(&self, serial: u64) -> PathBuf {
        self.directory.join(file_name(self.id, serial))
    }
}

fn create_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    durable::sync_dir(&directory.join(".."))
}

/// The id and the files of the spool in `directory`. Files whose id differs from that of the last written file are
/// removed.
fn list(directory: &Path) -> io::Result<(u64, VecDeque<Part>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (name, about) = (entry.file_name(), entry.metadata()?);
        let numbers = name.to_str().and_then(|name| hexadecimals(name.strip_suffix(".spool")?));
        if let Some([id, serial]) = numbers
            && about.is_file()
            && serial < u64::MAX / 2
            && name == *file_name(id, serial)
        {
            found.push((about.modified()?, id, Part { serial, bytes: about.len() }));
        }
    }
    let Some(&(_, id, _)) = found.iter().max_by_key(|(written, ..)| *written) else {
        return Ok((rng::u64(), [Part { serial: 0, bytes: 0 }].into()));
    };
    for (_, other, part) in found.extract_if(.., |(_, other, _)| *other != id) {
        fs::remove_file(directory.join(file_name(other, part.serial)))?;
    }
    found.sort_by_key(|(.., part)| part.serial);
    Ok((id, found.into_iter().map(|(.., part)| part).collect()))
}

/// Writes and syncs `records`, and returns their end offset.
fn write_synced<'a>(file: &File, mut offset: u64, records: impl Iterator<Item = Record<'a>>) -> io::Result<u64> {
    let mut buffer = Vec::new();
    for record in records {
        buffer.clear();
        record.put(&mut buffer);
        file.write_all_at(&buffer, offset)?;
        offset += record.bytes();
    }
    file.sync_data()?;
    Ok(offset)
}

/// The end offset of the last complete append in a file, and the writer's state at that point.
fn last_append(file: &File, end: u64) -> io::Result<(u64, Writer)> {
    let (mut offset, mut sound, mut writer, mut buffer) = (0, 0, Writer::default(), Vec::new());
    while let Some(record) = Record::read(file, offset, end, &mut buffer)? {
        offset += record.bytes();
        if !record.note.is_empty() {
            let note = record::unpack_note(record.note, &writer.note).filter(|_| record.number < u64::MAX / 2);
            let Some(note) = note else { break };
            (sound, writer) = (offset, Writer { next_number: record.number + 1, note });
        }
    }
    Ok((sound, writer))
}

fn file_name(id: u64, serial: u64) -> String {
    format!("{id:016x}-{serial:012x}.spool")
}

/// Exactly `N` numbers with `-` between them.
fn hexadecimals<const N: usize>(text: &str) -> Option<[u64; N]> {
    let numbers: Option<Vec<u64>> = text.splitn(N, '-').map(|digits| u64::from_str_radix(digits, 16).ok()).collect();
    numbers?.try_into().ok()
}
