//! Read positions of files, and their encoding in the spool's note (its checkpoint). Pure.
//!
//! A note is a version byte and 32 bytes for each file: a CRC-32C of the names of its pod's and its container's
//! directory (4), one of its first bytes (4), its inode (8) and an offset for each stream (8 each). Always holds:
//! entries have a fixed width and order, so that a note differs little from the one before.

use std::collections::BTreeMap;

use super::limits::HEAD_BYTES;
use crate::spool::NOTE_BYTES;

const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 32;

/// Identifies a file across renames: the checksum of its directory, and its inode.
pub(super) type Key = (u32, u64);

pub(super) type Positions = BTreeMap<Key, Position>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// For each stream, the offset before which all its records are in the spool. They differ while one stream has an
    /// unfinished line.
    pub kept: [u64; 2],
    /// The checksum of the file's first bytes, as far as they were read.
    head: u32,
}

impl Position {
    /// The offset at which reading resumes.
    pub fn begin(&self) -> u64 {
        self.kept[0].min(self.kept[1])
    }

    pub fn end(&self) -> u64 {
        self.kept[0].max(self.kept[1])
    }

    /// The position in a file that now has these first bytes and this size.
    ///
    /// Different first bytes mean another file, or one that was emptied. A file that has only lost its end, as in a
    /// power cut, is not read again.
    pub fn checked(self, head: &[u8], size: u64) -> Self {
        if self.head_sum(head) != Some(self.head) {
            return Self::default();
        }
        Self { kept: self.kept.map(|kept| kept.min(size)), ..self }
    }

    pub fn advance(&mut self, kept: [u64; 2], head: &[u8]) {
        self.kept = [0, 1].map(|stream| self.kept[stream].max(kept[stream]));
        self.head = self.head_sum(head).unwrap_or_default();
    }

    fn head_sum(&self, head: &[u8]) -> Option<u32> {
        head.get(..self.end().min(HEAD_BYTES as u64) as usize).map(crc32c::crc32c)
    }
}

pub(super) fn encode(positions: impl Iterator<Item = (Key, Position)>) -> Vec<u8> {
    let mut note = vec![VERSION];
    for ((directory, inode), Position { kept, head }) in positions.take((NOTE_BYTES - 1) / ENTRY_BYTES) {
        let words = [u64::from(directory) | u64::from(head) << 32, inode, kept[0], kept[1]];
        note.extend(words.map(u64::to_le_bytes).as_flattened());
    }
    note
}

/// Decodes a note. One of another version yields no positions.
pub(super) fn decode(note: &[u8]) -> Positions {
    let entries = note.strip_prefix(&[VERSION]).unwrap_or_default().as_chunks::<ENTRY_BYTES>().0;
    let decode = |entry: &[u8; ENTRY_BYTES]| {
        let [sums, inode, stdout, stderr] = [0, 1, 2, 3].map(|index| u64::from_le_bytes(entry.as_chunks().0[index]));
        ((sums as u32, inode), Position { kept: [stdout, stderr], head: (sums >> 32) as u32 })
    };
    entries.iter().map(decode).collect()
}
