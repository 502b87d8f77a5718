//! The log file that is being appended to.
//!
//! Always holds: a write goes only where zeros were written and synced before, so its sync changes no metadata. A block
//! that was only allocated would become part of the file through the file system's journal, after its content. If that
//! journal commit fails while a sync waits for it, as when the file system shuts down, ext4 reports success and returns
//! zeros from then on.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use pintle_base::clock;

use super::segment::{self, End, Head, SECTOR};
use crate::limits;
use crate::metrics::Took;

const PAGE_BYTES: u64 = 4 << 10;
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// The newest log file. One thread writes it; others read through `file`.
pub(super) struct Current {
    pub file: Arc<File>,
    pub head: Head,
    /// Position of the next write, and its sequence.
    pub at: u64,
    pub sequence: u64,
    /// End of the content that was written and synced, zeros included.
    prepared: u64,
}

impl Current {
    /// Resumes writing at the end of a file. A torn write is zeroed, because the next write may be shorter.
    /// [`Self::sync`] must follow.
    pub fn resume(file: Arc<File>, head: Head, end: End) -> io::Result<Self> {
        // Rewrite the last write: after a failed fsync the kernel marks its pages clean, although they are only in
        // memory.
        if let Some((at, until)) = end.last {
            let mut last = vec![0; usize::try_from(until - at).map_err(io::Error::other)?];
            file.read_exact_at(&mut last, at)?;
            file.write_all_at(&last, at)?;
        }
        let mut current = Self { file, head, at: end.at, sequence: end.sequence, prepared: end.at };
        current.prepare(end.at + end.unfinished.max(limits::PREPARED_BYTES), 0)?;
        Ok(current)
    }

    /// Starts a new file whose header is written. The caller must then sync the whole file.
    pub fn begin(file: Arc<File>, head: Head) -> io::Result<Self> {
        let at = SECTOR as u64;
        let mut current = Self { file, head, at, sequence: head.first, prepared: at };
        current.prepare(at + limits::PREPARED_BYTES, 0)?;
        Ok(current)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    pub fn fits(&self, bytes: usize) -> bool {
        self.at.saturating_add(bytes as u64) <= self.head.size
    }

    /// Writes and syncs `bytes`, which must fit the file. Returns how long that took.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<Took> {
        let began = clock::now();
        let length = bytes.len() as u64;
        let end = self.at + length;
        if self.prepared < end {
            // The write is longer than the zeroed space.
            self.prepare(end, length)?;
            self.sync()?;
        }
        debug_assert!(end <= self.prepared, "a write goes only where zeros were synced before");
        self.file.write_all_at(bytes, self.at)?;
        if self.prepared < end + length + limits::PREPARED_BYTES / 2 {
            // The next writes may be as long. The zeros are synced together with this write.
            self.prepare(end + length + limits::PREPARED_BYTES, length)?;
        }
        let writing = began.elapsed();
        self.sync()?;
        self.at = segment::next_offset(end);
        self.sequence += 1;
        Ok(Took { writing, syncing: began.elapsed().saturating_sub(writing) })
    }

    /// Writes zeros up to `until`, or the end of the file, in pieces that suit later writes of `write_bytes`.
    ///
    /// The page cache may hold each piece as one folio, all of which a small write would then dirty.
    fn prepare(&mut self, until: u64, write_bytes: u64) -> io::Result<()> {
        let piece_bytes = write_bytes.clamp(PAGE_BYTES, ZEROS.len() as u64).next_power_of_two();
        let until = until.min(self.head.size);
        while self.prepared < until {
            let length = (until - self.prepared).min(piece_bytes - self.prepared % piece_bytes);
            self.file.write_all_at(&ZEROS[..usize::try_from(length).unwrap_or(0)], self.prepared)?;
            self.prepared += length;
        }
        Ok(())
    }
}
