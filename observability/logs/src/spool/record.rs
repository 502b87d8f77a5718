//! The records in a spool's files. Each holds one batch, and the last one of an append also holds the note.
//!
//! A record is a CRC-32C of its rest (4 bytes), the lengths of batch and note (4 each), the batch's number (8), the
//! batch and the note. Numbers are little-endian. Always holds: a record is returned only if it is intact.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::limits::{NOTE_BYTES, PACKED_BYTES};

const HEAD_BYTES: usize = 20;
/// Linux's error for a bad sector.
const EIO: i32 = 5;

pub(super) struct Record<'a> {
    /// The sequence number: how many batches were appended before this one.
    pub number: u64,
    pub batch: &'a [u8],
    /// The output of [`pack_note`], or empty if the append continues in the next record.
    pub note: &'a [u8],
}

impl<'a> Record<'a> {
    pub fn bytes(&self) -> u64 {
        (HEAD_BYTES + self.batch.len() + self.note.len()) as u64
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend([0, self.batch.len() as u32, self.note.len() as u32].map(u32::to_le_bytes).as_flattened());
        out.extend(self.number.to_le_bytes());
        out.extend(self.batch);
        out.extend(self.note);
        let sum = crc32c::crc32c(&out[begin + 4..]);
        out[begin..begin + 4].copy_from_slice(&sum.to_le_bytes());
    }

    /// Reads the record at `offset`; `None` unless an intact one begins there and ends at or before `end`.
    pub fn read(file: &File, offset: u64, end: u64, buffer: &'a mut Vec<u8>) -> io::Result<Option<Self>> {
        let mut head = [0; HEAD_BYTES];
        let Some(capacity) = end.saturating_sub(offset).checked_sub(HEAD_BYTES as u64) else { return Ok(None) };
        if !fill(file, &mut head, offset)? {
            return Ok(None);
        }
        let word = |index: usize| u32::from_le_bytes(head.as_chunks().0[index]);
        let (batch, note) = (word(1) as usize, word(2) as usize);
        if batch.max(note) > PACKED_BYTES || (batch + note) as u64 > capacity {
            return Ok(None);
        }
        buffer.resize(batch + note, 0);
        let is_sound = fill(file, buffer, offset + HEAD_BYTES as u64)?
            && crc32c::crc32c_append(crc32c::crc32c(&head[4..]), buffer) == word(0);
        let (batch, note) = buffer.split_at(batch);
        Ok(is_sound.then_some(Self { number: u64::from(word(3)) | u64::from(word(4)) << 32, batch, note }))
    }
}

/// Fills `buffer`; false if the file ends early or the sectors are unreadable.
fn fill(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_exact_at(buffer, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || error.raw_os_error() == Some(EIO) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Compresses the XOR of `note` and the one `before` it in the same file.
///
/// Notes are long and change in few places. Whole ones would fill the spool of a quiet node faster than its lines do.
pub(super) fn pack_note(note: &[u8], before: &[u8]) -> io::Result<Vec<u8>> {
    zstd::bulk::compress(&difference(note.to_vec(), before), 1)
}

pub(super) fn unpack_note(packed: &[u8], before: &[u8]) -> Option<Vec<u8>> {
    let size = zstd::zstd_safe::get_frame_content_size(packed).ok()?.filter(|size| *size <= NOTE_BYTES as u64)?;
    Some(difference(zstd::bulk::decompress(packed, size as usize).ok()?, before))
}

fn difference(mut bytes: Vec<u8>, other: &[u8]) -> Vec<u8> {
    bytes.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
    bytes
}
