//! Writes and reads the files of a backup directory, with blocking I/O.
//!
//! Invariants: a file gets its final name only when it is complete and synced, and writing stops before the disk is
//! full, because the store may share it.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use pintle_backup::name::{BackupName, Kind, Origin, SegmentName};
use pintle_backup::{Secret, archive};
use pintle_base::durable;
use pintle_store::Store;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::owner::Owner;
use super::settings::Settings;
use crate::bundle::Bundle;

/// Free space that backups leave to the store.
const RESERVE_BYTES: u64 = 256 << 20;
const SPACE_CHECK_BYTES: usize = 8 << 20;

/// The metadata that a backup holds beside the snapshot.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Manifest {
    /// The version of pintle that took the backup.
    pub version: String,
    pub server: String,
    pub taken: Timestamp,
    /// Raft's cluster id, and the one in file names.
    pub raft_cluster_id: u64,
    pub cluster: u32,
    /// `None` for a standalone store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<Bundle>,
}

/// A backup that was written and verified.
pub(super) struct Saved {
    pub(super) name: BackupName,
    pub(super) revision: i64,
    pub(super) bytes: u64,
}

pub(super) fn save_backup(
    owner: &Owner,
    store: &Store,
    settings: &Settings,
    (kind, origin): (Kind, Origin),
    stop: CancellationToken,
) -> Result<Saved> {
    let directory = settings.directory.as_path();
    let secret = owner.secret()?;
    let manifest = Manifest {
        version: settings.version.to_owned(),
        server: owner.name().to_owned(),
        taken: Timestamp::now(),
        raft_cluster_id: store.options().cluster_id,
        cluster: origin.cluster,
        bundle: owner.bundle()?,
    };
    let write = || -> io::Result<Saved> {
        let partial = Partial::create(directory, &origin, stop)?;
        let mut writer = archive::Writer::new(partial, &secret, &serde_json::to_vec(&manifest)?)?;
        let revision = pintle_store::snapshot::write(store, &mut writer)?;
        let partial = writer.finish()?;
        partial.file.sync_all()?;
        let (_, mut payload) = archive::Reader::new(File::open(&partial.path)?, &secret)?;
        io::copy(&mut payload, &mut io::sink())?;
        let mut name = BackupName::new(Timestamp::now(), kind, origin.clone());
        while directory.join(name.to_string()).exists() {
            name.time += jiff::SignedDuration::from_secs(1);
        }
        let bytes = partial.complete(&directory.join(name.to_string()))?;
        Ok(Saved { name, revision, bytes })
    };
    write().with_context(|| format!("write a backup to {}", directory.display()))
}

/// Writes a change segment and returns its size. The manifest holds the segment's name, so that the file cannot be
/// substituted for another segment.
pub(super) fn save_segment(directory: &Path, name: &SegmentName, secret: &Secret, payload: &[u8]) -> Result<u64> {
    let path = directory.join(name.to_string());
    let write = || {
        let partial = Partial::create(path.parent().unwrap_or(directory), &name.origin, CancellationToken::new())?;
        let mut writer = archive::Writer::new(partial, secret, name.to_string().as_bytes())?;
        writer.write_all(payload)?;
        writer.finish()?.complete(&path)
    };
    write().with_context(|| format!("write changes to {}", directory.display()))
}

/// Whether `file` is a backup, and not a plain snapshot of the store.
pub fn is_backup(file: &Path) -> Result<bool> {
    let mut beginning = Vec::new();
    let read = File::open(file).and_then(|file| file.take(32).read_to_end(&mut beginning));
    read.map(|_| archive::is_backup(&beginning)).with_context(|| format!("read {}", file.display()))
}

/// Decrypts the backup `file`, and writes its snapshot to `snapshot`.
pub fn unpack(file: &Path, secret: &Secret, snapshot: &Path) -> Result<Manifest> {
    let (manifest, mut payload) = archive::Reader::new(BufReader::new(File::open(file)?), secret)?;
    let mut sink = Partial::at(snapshot.with_extension("partial"), CancellationToken::new())?;
    io::copy(&mut BufReader::with_capacity(1 << 20, &mut payload), &mut sink)?;
    sink.complete(snapshot)?;
    decode(&manifest)
}

/// Reads only the beginning of the backup `file`.
pub fn manifest(file: &Path, secret: &Secret) -> Result<Manifest> {
    decode(&archive::Reader::new(BufReader::new(File::open(file)?), secret)?.0)
}

fn decode(manifest: &[u8]) -> Result<Manifest> {
    serde_json::from_slice(manifest).context("the manifest cannot be read; use the version of pintle that wrote it")
}

/// A file that is being written. Removed unless it is completed.
struct Partial {
    path: PathBuf,
    file: File,
    /// Bytes that may be written before the free space is checked again.
    credit: usize,
    stop: CancellationToken,
}

impl Partial {
    /// Uses one name per server, so that the next attempt overwrites what a crash left behind.
    fn create(directory: &Path, origin: &Origin, stop: CancellationToken) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        Self::at(directory.join(format!(".{:08x}-{}.partial", origin.cluster, origin.server)), stop)
    }

    fn at(path: PathBuf, stop: CancellationToken) -> io::Result<Self> {
        let mut options = fs::OpenOptions::new();
        let file =
            options.write(true).create(true).truncate(true).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(&path)?;
        Ok(Self { path, file, credit: 0, stop })
    }

    /// Returns the size.
    fn complete(self, path: &Path) -> io::Result<u64> {
        self.file.sync_all()?;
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
