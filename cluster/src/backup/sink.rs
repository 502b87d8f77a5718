//! Where a backup file goes while it is written: a temporary file in its directory, or memory. Blocks.
//!
//! Invariants: a file gets its final name only when it is complete and synced, and writing stops before the disk is
//! full, because the store may share it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::sys::memfd::{MFdFlags, memfd_create};
use pintle_backup::name::Origin;
use pintle_base::durable;
use tokio_util::sync::CancellationToken;

use crate::limits;

/// Free space that backups leave to the store.
const RESERVE_BYTES: u64 = 256 << 20;
const SPACE_CHECK_BYTES: usize = 8 << 20;

pub(super) enum Sink {
    Disk(Partial),
    Memory(MemoryFile),
}

impl Sink {
    /// A path from which the bytes so far can be read.
    pub fn path(&self) -> PathBuf {
        match self {
            Self::Disk(partial) => partial.path.clone(),
            Self::Memory(file) => file.path(),
        }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Disk(partial) => partial.write(bytes),
            Self::Memory(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that is being written. Removed unless it is completed.
pub(super) struct Partial {
    path: PathBuf,
    file: File,
    /// Bytes that may be written before the free space is checked again.
    credit: usize,
    stop: CancellationToken,
}

impl Partial {
    /// Uses one name per server, so that the next attempt overwrites what a crash left behind.
    pub fn create(directory: &Path, origin: &Origin, stop: CancellationToken) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        Self::at(directory.join(format!(".{:08x}-{}.partial", origin.cluster, origin.server)), stop)
    }

    pub fn at(path: PathBuf, stop: CancellationToken) -> io::Result<Self> {
        let mut options = fs::OpenOptions::new();
        let file =
            options.write(true).create(true).truncate(true).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(&path)?;
        Ok(Self { path, file, credit: 0, stop })
    }

    /// Lets a small file use the space that is reserved for the store.
    pub fn use_reserve(&mut self) {
        self.credit = SPACE_CHECK_BYTES;
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// For a temporary file, which need not survive a crash.
    pub fn complete_unsynced(self, path: &Path) -> io::Result<()> {
        fs::rename(&self.path, path)
    }

    /// Returns the size.
    pub fn complete(self, path: &Path) -> io::Result<u64> {
        self.sync()?;
        fs::rename(&self.path, path)?;
        path.parent().map_or(Ok(()), durable::sync_dir)?;
        Ok(self.file.metadata()?.len())
    }
}

impl Write for Partial {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stop.is_cancelled() {
            return Err(io::Error::other("the server is stopping"));
        }
        if self.credit < bytes.len() {
            let disk = nix::sys::statvfs::fstatvfs(&self.file)?;
            // Some network file systems report no size.
            if disk.blocks() > 0 && disk.blocks_available().saturating_mul(disk.fragment_size()) < RESERVE_BYTES {
                let text = format!("less than {} MiB are free on its disk", RESERVE_BYTES >> 20);
                return Err(io::Error::new(io::ErrorKind::StorageFull, text));
            }
            self.credit = SPACE_CHECK_BYTES;
        }
        let written = self.file.write(bytes)?;
        self.credit = self.credit.saturating_sub(written);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, path = %self.path.display(), "an incomplete file is left behind");
            }
            _ => (),
        }
    }
}

/// A file in memory, of at most [`limits::MEMORY_BACKUP_BYTES`].
pub(super) struct MemoryFile {
    file: File,
    bytes: u64,
}

impl MemoryFile {
    pub fn new() -> io::Result<Self> {
        Ok(Self { file: memfd_create("pintle-backup", MFdFlags::MFD_CLOEXEC)?.into(), bytes: 0 })
    }

    /// Valid while this value lives. A file that was opened through it stays readable.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.file.as_raw_fd()))
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes + bytes.len() as u64 > limits::MEMORY_BACKUP_BYTES {
            let text = format!("it exceeds the {} MiB that may be held in memory", limits::MEMORY_BACKUP_BYTES >> 20);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        let written = self.file.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }
}
