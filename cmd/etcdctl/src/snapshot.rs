//! `snapshot save`, which writes one member's data to a file, and `snapshot status`, which summarizes such a file.
//!
//! Invariant: the target file is complete or absent. Data goes to NAME.part, which is verified against its checksum,
//! synced, and then renamed.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use pintle_proto::etcdserverpb::SnapshotRequest;
use pintle_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pintle_store::bolt::{Bolt, BoltError};
use sha2::{Digest, Sha256};

use super::client::{CallError, Client, format_status};
use super::grammar::{RestoreArgs, SnapshotCommand};
use super::print::Output;
use super::{Context, Done, Failure, Restore, go, print};

/// The length of the checksum at the end of a snapshot, in bytes.
const CHECKSUM: usize = 32;

/// The bbolt bucket in which etcd stores the history, by revision.
const KEY_BUCKET: &[u8] = b"key";

pub const STATUS_HELP: &str = "\
Reads the whole file, without a server: every page, and the checksum that `snapshot save` appends. A database
copied from a data directory (member/snap/db) has none. The hash is that of `etcdutl snapshot status`: files with the
same hash hold the same data.

  PROGRAM snapshot status backup.db -w table";

pub async fn run(context: &Context, command: SnapshotCommand, restore: Restore) -> Done {
    match command {
        SnapshotCommand::Save(args) => match &args.words[..] {
            [path] => save(context, Path::new(path)).await,
            _ => Err(Failure::bad_args("snapshot save expects one argument")),
        },
        SnapshotCommand::Status { words, skip_hash_check } => match &words[..] {
            [path] => {
                let path = PathBuf::from(path);
                let reading = tokio::task::spawn_blocking(move || FileStatus::read(&path, !skip_hash_check));
                let status = reading.await.map_err(|error| Failure::error(error.to_string()))??;
                context.printer.print(&Output::File(&status))
            }
            _ => Err(Failure::bad_args("snapshot status requires exactly one argument")),
        },
        SnapshotCommand::Restore(args) => match &args.words[..] {
            [path] => restored(PathBuf::from(path), args.clone(), restore).await,
            _ => Err(Failure::bad_args("snapshot restore requires exactly one argument")),
        },
    }
}

async fn restored(file: PathBuf, args: RestoreArgs, restore: Restore) -> Done {
    // This can take minutes of blocking I/O.
    let restored = tokio::task::spawn_blocking(move || restore(&file, &args)).await;
    let message = restored.map_err(|error| Failure::error(error.to_string()))?;
    print::out(message.map_err(|error| Failure::error(format!("{error:#}")))?)
}

async fn save(context: &Context, path: &Path) -> Done {
    let endpoints = &context.settings.endpoints;
    if endpoints.len() != 1 {
        let list = endpoints.join(" ");
        let text = format!("snapshot must be requested to one selected node, not multiple [{list}]");
        return Err(Failure::interrupted(text));
    }
    let client = context.client().await?;
    let part = Part::create(path)?;
    // There is no timeout unless the user sets one.
    let limit = context.settings.command_timeout_given.then_some(context.settings.command_timeout);
    let fetching = async { fetch(&client, part, &mut |_| ()).await };
    let fetched = match limit {
        Some(limit) => tokio::time::timeout(limit, fetching)
            .await
            .unwrap_or_else(|_| Err(interrupted(CallError::DeadlineExceeded))),
        None => fetching.await,
    };
    let part = fetched?;
    eprintln!("fetched snapshot of {} from {}", go::size(part.bytes), endpoints[0]);
    part.finish(path)?;
    print::out(format!("Snapshot saved at {}\n", path.display()))
}

fn interrupted(error: impl std::fmt::Display) -> Failure {
    Failure::interrupted(error.to_string())
}

/// Saves a snapshot of the connected member at `path`. `progress` gets the bytes so far.
pub async fn download_snapshot(client: &Client, path: &Path, progress: &mut dyn FnMut(u64)) -> Done {
    let part = fetch(client, Part::create(path)?, progress).await?;
    let path = path.to_owned();
    // Syncing a large file would stall whatever else the caller's task does.
    tokio::task::spawn_blocking(move || part.finish(&path)).await.map_err(interrupted)?
}

async fn fetch(client: &Client, mut part: Part, progress: &mut dyn FnMut(u64)) -> Result<Part, Failure> {
    let channel = client.channel(Some(client.deadline())).await.map_err(interrupted)?;
    let mut maintenance =
        MaintenanceClient::with_interceptor(channel, client.identity().await).max_decoding_message_size(usize::MAX);
    let refused = |status: tonic::Status| interrupted(format_status(&status));
    let mut blobs = maintenance.snapshot(SnapshotRequest {}).await.map_err(refused)?.into_inner();
    while let Some(blob) = blobs.next().await {
        part.write(&blob.map_err(refused)?.blob)?;
        progress(part.bytes);
    }
    Ok(part)
}

/// The summary of a snapshot, as etcdutl computes it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FileStatus {
    /// CRC-32C over the names of all buckets, and all keys and values in them.
    pub hash: u32,
    /// The newest revision.
    pub revision: i64,
    /// The number of items in all buckets.
    pub keys: u64,
    /// The size of the database, without the trailing checksum.
    pub bytes: u64,
}

impl FileStatus {
    /// Reads a whole snapshot, or a database that was copied from a data directory.
    ///
    /// # Errors
    /// The file is missing or corrupt, or `check` is set and its checksum does not match.
    fn read(path: &Path, check: bool) -> Result<Self, Failure> {
        // Use Go's wording, which scripts match on.
        if let Err(error) = std::fs::metadata(path) {
            return Err(Failure::error(format!("stat {}: {}", path.display(), go::system_error(&error))));
        }
        let read = match Bolt::open_snapshot(path, check) {
            Err(BoltError::NoChecksum) => Bolt::open(path),
            opened => opened,
        };
        let read = read.and_then(|bolt| Self::of(&bolt));
        read.map_err(|error| Failure::error(format!("{}: {:#}", path.display(), anyhow::Error::from(error))))
    }

    fn of(bolt: &Bolt) -> Result<Self, BoltError> {
        let mut status = Self { bytes: bolt.pages() * bolt.page_size() as u64, ..Self::default() };
        for name in bolt.buckets()? {
            status.hash = crc32c::crc32c_append(status.hash, &name);
            for item in bolt.bucket(&name)?.into_iter().flatten() {
                let (key, value) = item?;
                status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, &key), &value);
                status.keys += 1;
                if name == KEY_BUCKET {
                    let main = key.first_chunk().copied().unwrap_or_default();
                    status.revision = i64::from_be_bytes(main);
                }
            }
        }
        Ok(status)
    }
}

/// The partial file, which is removed unless it is finished.
struct Part {
    path: PathBuf,
    file: File,
    hash: Sha256,
    /// The last bytes, which may be the checksum and are therefore not yet part of `hash`.
    tail: Vec<u8>,
    bytes: u64,
    finished: bool,
}

impl Part {
    fn create(path: &Path) -> Result<Self, Failure> {
        let mut name = OsString::from(path);
        name.push(".part");
        let path = PathBuf::from(name);
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(|error| interrupted(format!("could not open {} ({error})", path.display())))?;
        Ok(Self { path, file, hash: Sha256::new(), tail: Vec::new(), bytes: 0, finished: false })
    }

    fn write(&mut self, blob: &[u8]) -> Done {
        self.file.write_all(blob).map_err(|error| interrupted(format!("write {}: {error}", self.path.display())))?;
        self.bytes += blob.len() as u64;
        self.tail.extend_from_slice(blob);
        let sure = self.tail.len().saturating_sub(CHECKSUM);
        self.hash.update(&self.tail[..sure]);
        self.tail.drain(..sure);
        Ok(())
    }

    fn finish(mut self, path: &Path) -> Done {
        if self.tail.len() < CHECKSUM || self.hash.clone().finalize()[..] != self.tail[..] {
            return Err(interrupted(format!("sha256 checksum not found [bytes: {}]", self.bytes)));
        }
        let failed = |what: &str, error: std::io::Error| interrupted(format!("could not {what}: {error}"));
        self.file.sync_all().map_err(|error| failed("sync the file", error))?;
        std::fs::rename(&self.path, path).map_err(|error| failed("rename the file", error))?;
        self.finished = true;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let synced = File::open(parent).and_then(|directory| directory.sync_all());
        synced.map_err(|error| failed("sync its directory", error))
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if !self.finished {
            // A partial file is useless.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes `blobs` as a snapshot, and returns the result and the directory's entries afterwards.
    fn saved(blobs: &[&[u8]]) -> (Result<(), String>, Vec<String>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x");
        let mut part = Part::create(&path).unwrap();
        blobs.iter().for_each(|blob| part.write(blob).unwrap());
        let done = part.finish(&path).map_err(|failure| failure.text);
        let names = std::fs::read_dir(directory.path()).unwrap();
        (done, names.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect())
    }

    #[test]
    fn a_file_is_whole_or_not_there() {
        let sum = Sha256::digest(b"some data");
        let whole = (Ok(()), vec!["x".to_owned()]);
        assert_eq!(saved(&[b"some data", &sum]), whole);
        assert_eq!(saved(&[b"some", b" data", &sum[..10], &sum[10..]]), whole);
        for broken in [&[&b"other data"[..], &sum[..]][..], &[b"some data"], &[b"some data", &sum[1..]], &[]] {
            let (done, left) = saved(broken);
            assert!(done.unwrap_err().starts_with("sha256 checksum not found"));
            assert!(left.is_empty());
        }
    }
}
