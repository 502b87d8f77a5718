//! The free space of the data directory's volume, and the reserve that deletes and compactions need.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use nix::sys::statvfs::statvfs;

use crate::limits;

/// A measurement of the volume, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Volume {
    pub total: u64,
    pub free: u64,
}

impl Volume {
    /// Measures the volume that holds `dir`. Blocks.
    pub fn of(dir: &Path) -> io::Result<Self> {
        let found = statvfs(dir)?;
        if found.blocks() == 0 {
            return Err(io::Error::other("the file system reports no size"));
        }
        Ok(Self {
            total: found.blocks().saturating_mul(found.fragment_size()),
            free: found.blocks_available().saturating_mul(found.fragment_size()),
        })
    }

    /// The part of the reserve that is for log files and flushes.
    pub fn margin(self) -> u64 {
        (self.total / 8).min(limits::DISK_MARGIN_BYTES)
    }

    /// The bytes that must stay free beside a database of `size`. A compaction writes tables again before it removes
    /// them, and a small database is compacted all at once.
    pub fn reserve(self, size: u64) -> u64 {
        self.margin() + size.min((self.total / 20).max(limits::DISK_MARGIN_BYTES))
    }

    /// Whether the free space is below the reserve. A shortage ends only well above it, so that it does not flap.
    pub fn is_short(self, size: u64, was_short: bool) -> bool {
        self.free < self.reserve(size) + if was_short { self.margin() / 4 } else { 0 }
    }

    /// The free space after a flush has had its time, if the volume keeps filling as in the tick since `earlier`.
    pub fn expected_free(self, earlier: Self) -> u64 {
        let used = earlier.free.saturating_sub(self.free);
        self.free.saturating_sub(used.saturating_mul(limits::DISK_FLUSH_TICKS))
    }

    /// The bytes of writes to admit until the next measurement. Each is stored in the log and in the database, and adds
    /// to the reserve.
    pub fn allowance(self, size: u64) -> u64 {
        (self.free.saturating_sub(self.reserve(size)) / 3).max(self.margin() / 8)
    }

    /// Scales Raft's log down on a small volume, which it would otherwise fill by itself.
    pub fn fit(self, options: &mut pintle_raft::Options) {
        let mebibytes = self.total >> 20;
        let share = |parts: u64| (mebibytes / parts).max(1) << 20;
        options.log_file_bytes = options.log_file_bytes.min(share(32));
        options.snapshot_bytes = options.snapshot_bytes.min(share(16));
        options.bytes_kept = options.bytes_kept.min(share(16));

        // Some entries are retained whatever their size, which can be a mebibyte each.
        let entries = (mebibytes / 8).max(limits::DISK_ENTRIES_KEPT);
        if entries < pintle_raft::limits::ENTRIES_KEPT_ALWAYS {
            options.entries_kept = options.entries_kept.min(entries);
        }
    }
}

/// What follows from the last measurement. Without one, nothing is limited.
pub(crate) struct DiskState {
    /// The free space is below the reserve.
    pub is_short: AtomicBool,
    /// It is short, and the cluster cannot spare this member: writes are rejected.
    pub is_full: AtomicBool,
    /// So little is free that rewriting tables could fill the disk.
    pub is_exhausted: AtomicBool,
    pub allowance: AtomicU64,
    /// Bytes of writes since the last measurement.
    pub spent: AtomicU64,
    /// Directories of damaged files that repairs have left.
    pub damaged_directories: AtomicUsize,
}

impl Default for DiskState {
    fn default() -> Self {
        Self {
            is_short: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            is_exhausted: AtomicBool::new(false),
            allowance: AtomicU64::new(u64::MAX),
            spent: AtomicU64::new(0),
            damaged_directories: AtomicUsize::new(0),
        }
    }
}

impl DiskState {
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Counts a write, and returns whether any allowance was left for it.
    pub fn spend(&self, bytes: u64) -> bool {
        self.spent.fetch_add(bytes, Ordering::Relaxed) < self.allowance.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All in mebibytes.
    fn is_short(total: u64, free: u64, size: u64, was_short: bool) -> bool {
        Volume { total: total << 20, free: free << 20 }.is_short(size << 20, was_short)
    }

    #[test]
    fn reserve_suits_tiny_volumes_and_large_ones_that_are_mostly_full() {
        assert!(!is_short(60, 40, 15, false));
        assert!(is_short(60, 30, 25, false));
        assert!(!is_short(10_000, 1_000, 8_000, false));
        assert!(!is_short(1_000_000, 1_000, 100, false));
        assert!(is_short(1_000_000, 300, 100, false));
    }

    #[test]
    fn shortage_ends_only_well_above_reserve() {
        assert!(!is_short(10_000, 360, 100, false));
        assert!(is_short(10_000, 360, 100, true));
        assert!(!is_short(10_000, 430, 100, true));
    }

    #[test]
    fn volume_that_is_being_filled_has_no_room() {
        let volume = |free| Volume { total: 1000, free };
        assert_eq!(volume(80).expected_free(volume(100)), 0);
        assert_eq!(volume(80).expected_free(volume(80)), 80);
        assert_eq!(volume(80).expected_free(volume(10)), 80);
    }
}
