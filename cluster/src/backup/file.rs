//! Writes and reads the content of backup files, with blocking I/O.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use jiff::Timestamp;
use pintle_backup::name::{BackupName, Kind, Origin};
use pintle_backup::{Secret, archive};
use pintle_store::Store;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::name::FileName;
use super::sink::{MemoryFile, Partial, Sink};
use crate::bundle::Bundle;

/// The metadata that a backup holds beside the snapshot.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Manifest {
    /// The version of pintle that took the backup.
    pub version: String,
    pub server: String,
    pub taken: Timestamp,
    /// Raft's cluster id, and the one in file names.
    pub raft_cluster_id: u64,
    pub cluster: u32,
    /// As in the file's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<u64>,
    /// `None` for a standalone store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<Bundle>,
}

/// A backup that has its manifest, and waits for its snapshot.
pub(super) struct Draft {
    writer: archive::Writer<Sink>,
    secret: Secret,
}

/// A backup that was written and verified.
pub(super) struct Saved {
    pub name: BackupName,
    pub revision: i64,
    pub bytes: u64,
    /// The content, if it is not in the directory.
    pub memory: Option<MemoryFile>,
}

impl Draft {
    pub fn new(sink: Sink, secret: Secret, manifest: &Manifest) -> io::Result<Self> {
        let writer = archive::Writer::new(sink, &secret, &serde_json::to_vec(manifest)?)?;
        Ok(Self { writer, secret })
    }

    /// Adds the store's current state, reads the file back, and gives it a name of `time` that is new in `directory`.
    pub fn finish(
        mut self,
        store: &Store,
        directory: &Path,
        time: Timestamp,
        kind: Kind,
        origin: Origin,
    ) -> io::Result<Saved> {
        let revision = pintle_store::snapshot::write(store, &mut self.writer)?;
        let sink = self.writer.finish()?;
        if let Sink::Disk(partial) = &sink {
            partial.sync()?;
        }
        check_backup(&sink.path(), &self.secret)?;

        let mut name = BackupName::new(time, kind, origin);
        name.revision = Some(revision);
        while directory.join(name.to_string()).exists() {
            name.time += jiff::SignedDuration::from_secs(1);
        }
        match sink {
            Sink::Disk(partial) => {
                let bytes = partial.complete(&directory.join(name.to_string()))?;
                Ok(Saved { name, revision, bytes, memory: None })
            }
            Sink::Memory(file) => Ok(Saved { name, revision, bytes: file.bytes(), memory: Some(file) }),
        }
    }
}

/// The content of a segment or key record. Its manifest is its name, so that it cannot be substituted for another.
pub(crate) fn seal(name: &FileName, secret: &Secret, payload: &[u8]) -> io::Result<Bytes> {
    let mut writer = archive::Writer::new(Vec::new(), secret, name.to_string().as_bytes())?;
    writer.write_all(payload)?;
    Ok(writer.finish()?.into())
}

/// The payload of a segment or key record.
pub(crate) fn unseal(name: &FileName, secret: &Secret, content: &[u8]) -> io::Result<Bytes> {
    let (manifest, mut reader) = archive::Reader::new(content, secret)?;
    if manifest != name.to_string().as_bytes() {
        return Err(io::Error::new(ErrorKind::InvalidData, "the file was renamed"));
    }
    let mut payload = Vec::new();
    reader.read_to_end(&mut payload)?;
    Ok(payload.into())
}

/// Writes `content` as the file `name` of `directory`.
pub(super) fn save(directory: &Path, name: &FileName, content: &[u8]) -> io::Result<()> {
    let path = directory.join(name.to_string());
    let mut partial = Partial::create(path.parent().unwrap_or(directory), name.origin(), CancellationToken::new())?;
    // A key rotation waits for this file, and must not depend on free space.
    if matches!(name, FileName::Keys(_)) {
        partial.use_reserve();
    }
    partial.write_all(content)?;
    partial.complete(&path).map(drop)
}

/// Replaces the file `path` with a copy of `intact`.
pub(crate) fn replace(path: &Path, intact: &Path) -> io::Result<()> {
    let mut partial = Partial::at(path.with_added_extension("partial"), CancellationToken::new())?;
    io::copy(&mut File::open(intact)?, &mut partial)?;
    partial.complete(path).map(drop)
}

/// Whether `file` is a backup, and not a plain snapshot of the store.
pub fn is_backup(file: &Path) -> Result<bool> {
    let mut beginning = Vec::new();
    let read = File::open(file).and_then(|file| file.take(32).read_to_end(&mut beginning));
    read.map(|_| archive::is_backup(&beginning)).with_context(|| format!("read {}", file.display()))
}

/// Decrypts the backup `file`, and writes its snapshot to `snapshot`.
pub(crate) fn unpack(file: &Path, secret: &Secret, snapshot: &Path) -> io::Result<Manifest> {
    let (manifest, payload) = archive::Reader::new(BufReader::new(File::open(file)?), secret)?;
    let mut sink = Partial::at(snapshot.with_extension("partial"), CancellationToken::new())?;
    io::copy(&mut BufReader::with_capacity(1 << 20, payload), &mut sink)?;
    sink.complete_unsynced(snapshot)?;

    let unreadable = |_| {
        io::Error::new(ErrorKind::InvalidData, "the manifest cannot be read; use the version of pintle that wrote it")
    };
    serde_json::from_slice(&manifest).map_err(unreadable)
}

/// Decrypts all of the backup `file`, which authenticates it.
pub(crate) fn check_backup(file: &Path, secret: &Secret) -> io::Result<()> {
    let (_, mut payload) = archive::Reader::new(BufReader::new(File::open(file)?), secret)?;
    io::copy(&mut payload, &mut io::sink()).map(drop)
}
