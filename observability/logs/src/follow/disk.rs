//! File system access, with cheap detection of unchanged directories and files.
//!
//! Always holds: nothing is read through a symbolic link or from a special file.

use std::fs::{self, File, FileType, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use pintle_base::clock::{self, Instant};

use super::limits::{ENTRIES, TIME_STEP};
use crate::batch::Nanos;

/// Linux's `O_NONBLOCK`: a FIFO that has just replaced a file must not block the thread.
const NONBLOCK: i32 = 0o4000;

/// The time of a pass by the monotonic clock and by the wall clock, which file timestamps use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    pub instant: Instant,
    pub unix_millis: u64,
}

impl Now {
    pub fn read() -> Self {
        Self { instant: clock::now(), unix_millis: clock::unix_millis() }
    }
}

/// The metadata that changes when a file or a directory does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub device: u64,
    pub inode: u64,
    pub size: u64,
    pub written: Nanos,
}

impl Stamp {
    /// Reads the stamp without following a symbolic link.
    pub fn read(path: &Path) -> io::Result<Self> {
        fs::symlink_metadata(path).map(|about| Self::of(&about))
    }

    fn of(about: &Metadata) -> Self {
        let written = about.mtime().saturating_mul(1_000_000_000).saturating_add(about.mtime_nsec());
        Self { device: about.dev(), inode: about.ino(), size: about.len(), written }
    }
}

/// Detects changes by a stamp. A stamp is trusted once two scans, one file system timestamp step apart, have found it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ChangeDetector {
    first_seen: Option<(Stamp, Instant)>,
    is_trusted: bool,
}

impl ChangeDetector {
    /// Whether nothing has changed since the last scan.
    pub fn is_quiet(&self, stamp: Stamp) -> bool {
        self.is_trusted && self.first_seen.is_some_and(|(seen, _)| seen == stamp)
    }

    /// Records a scan of the content, which began after `stamp` was read.
    pub fn scanned(&mut self, stamp: Stamp, now: Instant) {
        let since = self.first_seen.filter(|(seen, _)| *seen == stamp).map_or(now, |(_, since)| since);
        *self = Self { first_seen: Some((stamp, since)), is_trusted: now >= since + TIME_STEP };
    }
}

/// The sorted names of the entries of one file type. A symbolic link has no entries.
pub(super) fn names(directory: &Path, is_wanted: fn(&FileType) -> bool) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    if fs::symlink_metadata(directory)?.is_dir() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if is_wanted(&entry.file_type()?) {
                names.extend(entry.file_name().into_string());
            }
            if names.len() == ENTRIES {
                break;
            }
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Opens the regular file that had `stamp`, and returns its size now. `NotFound` if `path` leads to anything else.
pub(super) fn open(path: &Path, stamp: Stamp) -> io::Result<(File, u64)> {
    let file = OpenOptions::new().read(true).custom_flags(NONBLOCK).open(path)?;
    let about = file.metadata()?;
    if !about.is_file() || (about.dev(), about.ino()) != (stamp.device, stamp.inode) {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok((file, about.len()))
}

/// Fills `buffer`, or as much of it as the file has from `offset` on.
pub(super) fn read<'a>(file: &File, offset: u64, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => (),
            Err(error) => return Err(error),
        }
    }
    Ok(&buffer[..filled])
}
