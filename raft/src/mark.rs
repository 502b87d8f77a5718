//! The low-water mark: a small file outside the log that records the least that the log must hold (I14). Comparing the
//! two detects a log that was restored from an old copy or lost its synced tail. Such a member could vote twice in a
//! term, or help elect a leader that lacks a committed entry.
//!
//! Always holds: the mark never claims more than the log has synced. So it is lowered before the log is truncated, and
//! raised after the log is synced. A vote is written here before the response is sent. A raised mark is synced in the
//! background: if a power cut loses it, the previous one is still true.
//!
//! Two slots are written alternately, so a crash during a write leaves the other one intact. The file is created
//! atomically, with its first slot.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread::{self, JoinHandle};

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::core::{RaftLogId, Vote};

pub(crate) const FILE: &str = "low-water-mark";
const SLOT: u64 = 256;

/// A lower bound of what the log holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub vote: Option<Vote>,
    /// This entry was synced and has not been truncated; it may have been purged.
    pub last: Option<RaftLogId>,
    /// The log has a file of this number.
    pub segment: u64,
}

#[derive(Serialize, Deserialize)]
struct Slot {
    sequence: u64,
    mark: Mark,
}

/// The open file.
pub(crate) struct MarkFile {
    file: File,
    sequence: u64,
    mark: Mark,
    /// The sync of the last write, if it was not waited for.
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl MarkFile {
    pub fn exists(dir: &Path) -> bool {
        dir.join(FILE).exists()
    }

    /// Opens the file in `dir`, creating it if it is missing.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        if !path.exists() {
            let (position, padded) = encode(&Slot { sequence: 1, mark: Mark::default() })?;
            let mut content = vec![0; 2 * SLOT as usize];
            let start = (position * SLOT) as usize;
            content[start..start + padded.len()].copy_from_slice(&padded);
            pintle_base::durable::replace(&dir.join(FILE), &content)?;
        }
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let newest = [0, 1].into_iter().filter_map(|slot| read_slot(&file, slot)).max_by_key(|slot| slot.sequence);
        let Some(Slot { sequence, mark }) = newest else {
            return Err(damaged());
        };
        Ok(Self { file, sequence, mark, syncing: None })
    }

    pub fn mark(&self) -> Mark {
        self.mark
    }

    /// Replaces the mark, durably. Does nothing if it is the same.
    pub fn set(&mut self, mark: Mark) -> io::Result<()> {
        if mark == self.mark { self.wait() } else { self.store(mark) }
    }

    /// Replaces the mark with a higher one, without waiting for the sync. The next call reports a failed sync.
    pub fn raise(&mut self, mark: Mark) -> io::Result<()> {
        if mark == self.mark {
            return self.wait();
        }
        self.write(mark)?;

        let syncing = self
            .file
            .try_clone()
            .and_then(|file| thread::Builder::new().name("raft-mark".to_owned()).spawn(move || file.sync_data()));
        match syncing {
            Ok(syncing) => self.syncing = Some(syncing),
            // Running out of threads or file descriptors is no reason to stop.
            Err(_) => self.file.sync_data()?,
        }
        Ok(())
    }

    /// Waits until the mark is durable.
    pub fn wait(&mut self) -> io::Result<()> {
        let Some(syncing) = self.syncing.take() else { return Ok(()) };
        syncing.join().map_err(|_| io::Error::other("the sync of the low-water mark panicked"))?
    }

    /// Writes the mark durably, even if it is unchanged.
    pub fn renew(&mut self, mark: Mark) -> io::Result<()> {
        self.store(mark)
    }

    fn store(&mut self, mark: Mark) -> io::Result<()> {
        self.write(mark)?;
        self.file.sync_data()
    }

    fn write(&mut self, mark: Mark) -> io::Result<()> {
        // The other slot must be intact while this one is written.
        self.wait()?;
        let slot = Slot { sequence: self.sequence + 1, mark };
        let (position, padded) = encode(&slot)?;
        self.file.write_all_at(&padded, position * SLOT)?;
        self.sequence = slot.sequence;
        self.mark = mark;
        Ok(())
    }
}

/// Reads the mark in `dir`, and whether one of its slots is unreadable, as after a crash while it was written. Changes
/// nothing.
pub(crate) fn inspect(dir: &Path) -> io::Result<(Mark, bool)> {
    let file = File::open(dir.join(FILE))?;
    let slots = [0, 1].map(|position| read_slot(&file, position));
    let mut broken = file.metadata()?.len() != 2 * SLOT;
    for (position, slot) in [0, 1].into_iter().zip(&slots) {
        let mut padded = [0; SLOT as usize];
        let unused = file.read_exact_at(&mut padded, position * SLOT).is_ok() && padded.iter().all(|byte| *byte == 0);
        broken |= slot.is_none() && !unused;
    }
    let newest = slots.into_iter().flatten().max_by_key(|slot| slot.sequence);
    newest.map(|slot| (slot.mark, broken)).ok_or_else(damaged)
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "both slots of the low-water mark are damaged")
}

/// Encodes a slot, and returns which of the two positions it belongs in.
fn encode(slot: &Slot) -> io::Result<(u64, Vec<u8>)> {
    let position = slot.sequence % 2;
    let record = codec::encode(&[position as u8], slot).map_err(io::Error::other)?;
    let mut padded = vec![0; SLOT as usize];
    padded[0] = u8::try_from(record.len()).map_err(io::Error::other)?;
    padded[1..=record.len()].copy_from_slice(&record);
    Ok((position, padded))
}

fn read_slot(file: &File, position: u64) -> Option<Slot> {
    let mut padded = [0; SLOT as usize];
    file.read_exact_at(&mut padded, position * SLOT).ok()?;
    let record = padded.get(1..=usize::from(padded[0]))?;
    codec::decode(&[position as u8], record).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft_log_id;
    use crate::machine::LogId;

    fn mark(term: u64, index: u64) -> Mark {
        Mark { vote: Some(Vote::new(term, 2)), last: Some(raft_log_id(LogId { term, index })), segment: 3 }
    }

    #[test]
    fn reopen_finds_newest_mark() {
        let dir = tempfile::tempdir().expect("temporary directory");
        assert!(!MarkFile::exists(dir.path()));
        let mut file = MarkFile::open(dir.path()).expect("open");
        for index in 1..=3 {
            file.set(mark(1, index)).expect("set");
        }
        let file = MarkFile::open(dir.path()).expect("open");
        assert_eq!(file.mark(), mark(1, 3));
    }

    #[test]
    fn failed_creation_leaves_no_file() {
        let dir = tempfile::tempdir().expect("temporary directory");
        // The leftover of a crash during creation, and something that makes the creation fail.
        let unfinished = dir.path().join(format!("{FILE}.new"));
        std::fs::create_dir(&unfinished).expect("create");
        assert!(MarkFile::open(dir.path()).is_err());
        assert!(!dir.path().join(FILE).exists(), "or the next start would find it damaged");
        std::fs::remove_dir(&unfinished).expect("remove");
        std::fs::write(&unfinished, b"half").expect("write");
        let file = MarkFile::open(dir.path()).expect("open");
        assert_eq!(file.mark(), Mark::default());
    }

    #[test]
    fn torn_write_keeps_previous_mark() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut file = MarkFile::open(dir.path()).expect("open");
        file.set(mark(1, 1)).expect("set");
        file.set(mark(1, 2)).expect("set");
        let torn = file.sequence % 2;
        file.file.write_all_at(&[0xff; 20], torn * SLOT + 10).expect("tear");
        let file = MarkFile::open(dir.path()).expect("open");
        assert_eq!(file.mark(), mark(1, 1));
    }
}
