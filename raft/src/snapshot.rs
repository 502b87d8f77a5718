//! Snapshots (Raft paper, section 7): checkpoints of the state machine on disk. They are created here, sent to members
//! that are too far behind, and received from a leader (InstallSnapshot).
//!
//! `snap/` holds the current snapshot `<index>-<term>/`, with its files in `data/` and a checksummed manifest, and
//! temporary directories. The manifest is written after all files are synced, so a snapshot that has one is complete. A
//! snapshot covers only applied entries, which are committed, so it can replace that prefix of any member's log.
//!
//! The checksums of chunks cover only the transfer. The state machine verifies the content, on both sides.
//!
//! Always holds: opening removes nothing; [`Snapshots::sweep`] removes leftovers once the start-up checks have passed
//! (I14). Later, a directory is released when its last user drops it, so the next snapshot never interrupts a transfer.
//! A separate thread removes it ([`Sweeper`]), and no lock that Raft's core may need is held during disk I/O.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::durable::{self, sync_dir};
use pintle_proto::raft_v1 as pb;
use prost::Message;

use crate::codec;
use crate::core::{RaftLogId, SnapshotMeta, TypeConfig};
use crate::integrity::Integrity;
use crate::limits;
use crate::machine::Pace;
use crate::metrics::SnapshotMetrics;
use crate::wire;

/// A snapshot as openraft passes it on.
pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<SnapshotDir>>;

const DIR: &str = "snap";
const DATA: &str = "data";
const MANIFEST: &str = "manifest";
const TEMPORARY: &str = "tmp-";

/// Depth of directories in a checkpoint.
const DEPTH: usize = 4;

/// Removes directories that are not needed any more. Cheap to clone. Its queue is bounded by the directories on disk:
/// one snapshot is made, and one received, at a time.
#[derive(Clone, Debug)]
struct Sweeper(mpsc::Sender<PathBuf>);

impl Sweeper {
    /// A thread that ends with the last clone.
    fn start() -> io::Result<Self> {
        let (sweeper, waiting) = Self::detached();
        let run = move || waiting.iter().for_each(|path| remove(&path));
        std::thread::Builder::new().name("raft-sweep".to_owned()).spawn(run)?;
        Ok(sweeper)
    }

    fn detached() -> (Self, mpsc::Receiver<PathBuf>) {
        let (sender, waiting) = mpsc::channel();
        (Self(sender), waiting)
    }

    fn take(&self, path: &Path) {
        if self.0.send(path.to_owned()).is_err() {
            tracing::warn!(path = %path.display(), "a snapshot directory is left behind, the next start removes it");
        }
    }
}

/// A snapshot on disk.
#[derive(Debug)]
pub(crate) struct SnapshotDir {
    path: Mutex<PathBuf>,
    pub manifest: pb::SnapshotManifest,
    pub meta: SnapshotMeta,
    /// Removed with its last user.
    obsolete: AtomicBool,
    sweeper: Sweeper,
    integrity: Arc<Integrity>,
    /// Locked during a verification, so that transfers to several members share one.
    verdict: Arc<tokio::sync::Mutex<Verdict>>,
}

/// The result of verifying a snapshot before it is sent.
#[derive(Debug, Default)]
enum Verdict {
    #[default]
    Unknown,
    Intact(clock::Instant),
    Damaged(String),
}

impl SnapshotDir {
    fn new(
        path: PathBuf,
        manifest: pb::SnapshotManifest,
        obsolete: bool,
        sweeper: &Sweeper,
        integrity: &Arc<Integrity>,
    ) -> io::Result<Self> {
        let meta = wire::manifest_meta(&manifest).map_err(invalid)?;
        let (path, obsolete) = (Mutex::new(path), AtomicBool::new(obsolete));
        Ok(Self {
            path,
            manifest,
            meta,
            obsolete,
            sweeper: sweeper.clone(),
            integrity: Arc::clone(integrity),
            verdict: Arc::default(),
        })
    }

    pub fn last_log_id(&self) -> Option<RaftLogId> {
        self.meta.last_log_id
    }

    fn data(&self) -> PathBuf {
        self.path.lock().join(DATA)
    }

    /// Verifies the content. [`io::ErrorKind::InvalidData`] means damage. Blocks.
    pub fn verify(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        let data = self.data();
        let verified = check_sizes(&data, &self.manifest).and_then(|()| self.integrity.verify(&data, pace));
        verified
            .map_err(|error| io::Error::new(error.kind(), format!("verify the snapshot {}: {error}", data.display())))
    }

    /// Verifies the content unless that was just done, and reports damage as this member's. It first awaits
    /// `reachable`, because openraft also tries members that are down, again and again.
    pub async fn verify_for_sending(
        self: &Arc<Self>,
        reachable: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        if self.integrity.verifier.get().is_none() {
            return Ok(());
        }
        reachable.await?;

        let mut verdict = Arc::clone(&self.verdict).lock_owned().await;
        match &*verdict {
            Verdict::Intact(at) if at.elapsed() < limits::SNAPSHOT_VERIFIED_FOR => return Ok(()),
            Verdict::Damaged(damage) => return Err(invalid(damage.clone())),
            Verdict::Intact(_) | Verdict::Unknown => (),
        }

        let snapshot = Arc::clone(self);
        let verifying = tokio::task::spawn_blocking(move || {
            let verified = snapshot.verify(&mut |_| Ok(()));
            match &verified {
                Ok(()) => *verdict = Verdict::Intact(clock::now()),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    snapshot.integrity.report(error.to_string());
                    *verdict = Verdict::Damaged(error.to_string());
                }
                Err(error) => tracing::warn!(%error, "a snapshot is not sent, will retry"),
            }
            verified
        });
        verifying.await.map_err(io::Error::other)?
    }

    /// Has the snapshot verified again, after a receiver found its copy damaged. Either disk may be at fault.
    pub async fn distrust(&self) {
        *self.verdict.lock().await = Verdict::Unknown;
    }

    /// Opens a file of the manifest.
    pub fn open(&self, file: &pb::SnapshotFile) -> io::Result<File> {
        File::open(self.data().join(relative(&file.path)?))
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        if self.obsolete.load(Ordering::Relaxed) {
            self.sweeper.take(self.path.get_mut());
        }
    }
}

/// All snapshots of this member.
pub(crate) struct Snapshots {
    dir: PathBuf,
    /// Held only briefly, because openraft's tasks take it.
    current: Mutex<Option<Arc<SnapshotDir>>>,
    /// Held while one is being made current: one at a time.
    promoting: Mutex<()>,
    temporaries: AtomicU64,
    /// Useless directories found at the start.
    leftovers: Mutex<Vec<PathBuf>>,
    /// The error of the last snapshot that could not be read at start.
    unreadable: Option<String>,
    sweeper: Sweeper,
    metrics: OnceLock<SnapshotMetrics>,
    pub integrity: Arc<Integrity>,
}

impl Snapshots {
    /// Finds the newest snapshot in `data_dir`. Removes nothing: see [`Snapshots::sweep`].
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        Self::with(data_dir, Sweeper::start()?)
    }

    fn with(data_dir: &Path, sweeper: Sweeper) -> io::Result<Self> {
        let dir = data_dir.join(DIR);
        if !dir.exists() {
            fs::create_dir(&dir)?;
            sync_dir(data_dir)?;
        }
        let integrity = Arc::new(Integrity::default());
        let mut newest: Option<SnapshotDir> = None;
        let mut leftovers = Vec::new();
        let mut unreadable = None;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            let temporary = is_temporary(&path);
            match read_snapshot(&path, &sweeper, &integrity) {
                Ok(found) if !temporary && newest.as_ref().is_none_or(|n| n.last_log_id() < found.last_log_id()) => {
                    leftovers.extend(newest.replace(found).map(|older| older.path.lock().clone()));
                }
                Ok(_) => leftovers.push(path),
                Err(error) => {
                    if !temporary {
                        tracing::warn!(path = %path.display(), %error, "a snapshot cannot be read");
                        unreadable = Some(format!("the snapshot {} cannot be read: {error}", path.display()));
                    }
                    leftovers.push(path);
                }
            }
        }
        let first_free = leftovers.iter().filter_map(|path| temporary_number(path)).max().map_or(0, |last| last + 1);
        Ok(Self {
            dir,
            current: Mutex::new(newest.map(Arc::new)),
            promoting: Mutex::new(()),
            temporaries: AtomicU64::new(first_free),
            leftovers: Mutex::new(leftovers),
            unreadable,
            sweeper,
            metrics: OnceLock::new(),
            integrity,
        })
    }

    /// Records the duration of snapshot creation in these metrics.
    pub fn set_metrics(&self, metrics: &SnapshotMetrics) {
        let _ = self.metrics.set(metrics.clone()); // once
    }

    /// The error of a snapshot that could not be read at start, if any.
    pub fn unreadable(&self) -> Option<&str> {
        self.unreadable.as_deref()
    }

    /// Removes leftover directories. Call it only after the rest of the data directory has passed its checks: otherwise
    /// an operator may want to inspect them.
    pub fn sweep(&self) {
        for path in self.leftovers.lock().drain(..) {
            tracing::info!(path = %path.display(), "removing what is left of a snapshot");
            self.sweeper.take(&path);
        }
    }

    pub fn current(&self) -> Option<Arc<SnapshotDir>> {
        self.current.lock().clone()
    }

    /// An empty directory that is removed when dropped, unless kept.
    pub fn temporary(&self) -> io::Result<Temporary> {
        let number = self.temporaries.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{TEMPORARY}{number}"));
        fs::create_dir(&path)?;
        let data = path.join(DATA);
        fs::create_dir(&data)?;
        Ok(Temporary { path: Some(path), data, sweeper: self.sweeper.clone() })
    }

    /// Makes a checkpoint that lies in `temporary` the current snapshot. Blocks on syncs.
    pub fn adopt(&self, temporary: Temporary, meta: &SnapshotMeta) -> io::Result<Arc<SnapshotDir>> {
        let began = clock::now();
        let mut files = Vec::new();
        list(&temporary.data, Path::new(""), DEPTH, &mut files)?;
        sync_tree(&temporary.data, &files)?;
        let manifest = wire::to_manifest(meta, files);
        let snapshot = SnapshotDir::new(temporary.into_path(), manifest, true, &self.sweeper, &self.integrity)?;
        let snapshot = self.promote(Arc::new(snapshot))?;
        if let Some(metrics) = self.metrics.get() {
            metrics.made(began.elapsed());
        }
        Ok(snapshot)
    }

    /// Makes a complete, synced snapshot the current one, unless the current one is at least as new. So the snapshot
    /// never moves backwards, and always covers the purged part of the log. Blocks on syncs.
    pub fn promote(&self, snapshot: Arc<SnapshotDir>) -> io::Result<Arc<SnapshotDir>> {
        let _only = self.promoting.lock();
        if let Some(held) = self.current()
            && held.last_log_id() >= snapshot.last_log_id()
        {
            return Ok(held);
        }
        let name = snapshot
            .last_log_id()
            .map_or_else(|| "0-0".to_owned(), |id| format!("{:016x}-{:x}", id.index, id.leader_id.term));
        let path = self.dir.join(name);
        if path.exists() {
            // Unreadable, from before this start: otherwise it would be the current one.
            let aside = self.dir.join(format!("{TEMPORARY}{}", self.temporaries.fetch_add(1, Ordering::Relaxed)));
            fs::rename(&path, &aside)?;
            self.leftovers.lock().retain(|left| *left != path);
            self.sweeper.take(&aside);
        }
        {
            let mut old = snapshot.path.lock();
            let record = codec::wrap(MANIFEST.as_bytes(), &snapshot.manifest.encode_to_vec());
            durable::replace(&old.join(MANIFEST), &record)?;
            fs::rename(&*old, &path)?;
            sync_dir(&self.dir)?;
            *old = path;
        }
        snapshot.obsolete.store(false, Ordering::Relaxed);
        let older = self.current.lock().replace(Arc::clone(&snapshot));
        if let Some(older) = older {
            debug_assert!(older.last_log_id() < snapshot.last_log_id(), "the current snapshot only moves forward");
            older.obsolete.store(true, Ordering::Relaxed);
        }
        Ok(snapshot)
    }

    /// A copy of the current snapshot's files for the state machine to take over.
    pub fn copy(&self, snapshot: &SnapshotDir) -> io::Result<Temporary> {
        let temporary = self.temporary()?;
        let source = snapshot.data();
        for file in &snapshot.manifest.files {
            let path = relative(&file.path)?;
            let (from, to) = (source.join(&path), temporary.data.join(&path));
            create_parent(&to)?;
            let shared = matches!(path.extension().and_then(|e| e.to_str()), Some("sst" | "blob"));
            if shared {
                fs::hard_link(from, &to)?
            } else {
                fs::copy(from, &to).map(|_| File::open(&to)?.sync_all())??
            }
        }
        sync_tree(&temporary.data, &snapshot.manifest.files)?;
        Ok(temporary)
    }
}

/// A directory under construction; removed when dropped.
pub(crate) struct Temporary {
    path: Option<PathBuf>,
    data: PathBuf,
    sweeper: Sweeper,
}

impl Temporary {
    /// Directory of the received files.
    pub fn data(&self) -> &Path {
        &self.data
    }

    fn into_path(mut self) -> PathBuf {
        self.path.take().unwrap_or_default()
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            self.sweeper.take(path);
        }
    }
}

/// A snapshot that is being received: chunks are checked and written as they come, in the manifest's order.
pub(crate) struct Incoming {
    temporary: Temporary,
    manifest: pb::SnapshotManifest,
    /// The file that the next chunk belongs to, and how much of it is there.
    at: usize,
    written: u64,
    open: Option<File>,
    integrity: Arc<Integrity>,
}

impl Incoming {
    pub fn new(snapshots: &Snapshots, manifest: pb::SnapshotManifest) -> io::Result<Self> {
        if manifest.files.len() > limits::SNAPSHOT_FILES {
            return Err(invalid(format!("{} files", manifest.files.len())));
        }
        wire::manifest_meta(&manifest).map_err(invalid)?;
        for file in &manifest.files {
            relative(&file.path)?;
        }
        Ok(Self {
            temporary: snapshots.temporary()?,
            manifest,
            at: 0,
            written: 0,
            open: None,
            integrity: Arc::clone(&snapshots.integrity),
        })
    }

    /// Writes the next chunk. Blocks.
    pub fn write(&mut self, chunk: &pb::SnapshotData) -> io::Result<()> {
        if chunk.data.len() > limits::SNAPSHOT_CHUNK_ACCEPTED || crc32c::crc32c(&chunk.data) != chunk.crc32c {
            return Err(invalid("chunk does not match its checksum"));
        }
        self.finish_files()?;
        let file = self.manifest.files.get(self.at).ok_or_else(|| invalid("chunk after the last file"))?;
        if chunk.data.is_empty() || u64::from(chunk.file) != self.at as u64 || chunk.offset != self.written {
            return Err(invalid(format!("chunk of file {} at {} is out of order", chunk.file, chunk.offset)));
        }
        let end = self.written + chunk.data.len() as u64;
        if end > file.size {
            return Err(invalid(format!("file {} is longer than {}", file.path, file.size)));
        }
        let open = match self.open.take() {
            Some(open) => open,
            None => create(self.temporary.data(), file)?,
        };
        open.write_all_at(&chunk.data, self.written)?;
        self.open = Some(open);
        self.written = end;
        Ok(())
    }

    /// Steps over files that are complete; empty ones have no chunk.
    fn finish_files(&mut self) -> io::Result<()> {
        while let Some(file) = self.manifest.files.get(self.at)
            && self.written == file.size
        {
            let open = match self.open.take() {
                Some(open) => open,
                None => create(self.temporary.data(), file)?,
            };
            open.sync_all()?;
            self.at += 1;
            self.written = 0;
        }
        Ok(())
    }

    /// The whole snapshot, synced but neither verified nor current. Blocks.
    pub fn finish(mut self) -> io::Result<Arc<SnapshotDir>> {
        self.finish_files()?;
        if self.at != self.manifest.files.len() {
            return Err(invalid(format!("snapshot ends in file {} of {}", self.at, self.manifest.files.len())));
        }
        sync_tree(&self.temporary.data, &self.manifest.files)?;
        let sweeper = self.temporary.sweeper.clone();
        Ok(Arc::new(SnapshotDir::new(self.temporary.into_path(), self.manifest, true, &sweeper, &self.integrity)?))
    }
}

fn create(dir: &Path, file: &pb::SnapshotFile) -> io::Result<File> {
    let path = dir.join(relative(&file.path)?);
    create_parent(&path)?;
    File::options().write(true).create_new(true).open(path)
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

/// A manifest's path, if it stays inside the directory.
pub(crate) fn relative(path: &str) -> io::Result<PathBuf> {
    let parts = Path::new(path);
    let inside = parts.components().all(|part| matches!(part, Component::Normal(_)));
    let depth = parts.components().count();
    if path.len() > limits::SNAPSHOT_PATH || !inside || depth == 0 || depth > DEPTH {
        return Err(invalid(format!("file name {path:?} is not allowed")));
    }
    Ok(parts.to_owned())
}

/// Lists the files below `dir` with their sizes, in a stable order.
fn list(dir: &Path, prefix: &Path, depth: usize, files: &mut Vec<pb::SnapshotFile>) -> io::Result<()> {
    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = prefix.join(entry.file_name());
        let kind = entry.metadata()?;
        if kind.is_dir() && depth > 1 {
            list(&entry.path(), &path, depth - 1, files)?;
        } else if kind.is_file() {
            let path = path.to_str().ok_or_else(|| invalid("file name is not UTF-8"))?.to_owned();
            files.push(pb::SnapshotFile { path, size: kind.len() });
        } else {
            return Err(invalid(format!("{} is neither file nor directory", path.display())));
        }
    }
    Ok(())
}

/// Syncs files, their directories, and the directory that holds them.
fn sync_tree(data: &Path, files: &[pb::SnapshotFile]) -> io::Result<()> {
    let mut dirs = std::collections::BTreeSet::from([data.to_owned()]);
    for file in files {
        let path = data.join(relative(&file.path)?);
        File::open(&path)?.sync_all()?;
        dirs.extend(path.ancestors().skip(1).take_while(|dir| dir.starts_with(data)).map(Path::to_owned));
    }
    dirs.iter().try_for_each(|dir| sync_dir(dir))?;
    data.parent().map_or(Ok(()), sync_dir)
}

fn is_temporary(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY))
}

/// The number in a temporary directory's name: not to be given again while the directory may be there.
fn temporary_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix(TEMPORARY)?.parse().ok()
}

/// A snapshot found by offline inspection: its last log id and the directory of its files.
pub(crate) type Found = (Option<RaftLogId>, PathBuf);

/// The snapshots in `data_dir`, oldest first, and why the others cannot be read. Changes nothing.
pub(crate) fn inspect(data_dir: &Path) -> io::Result<(Vec<Found>, Vec<String>)> {
    let (sweeper, _) = Sweeper::detached();
    let (mut found, mut unreadable) = (Vec::new(), Vec::new());
    let listed = match fs::read_dir(data_dir.join(DIR)) {
        Ok(listed) => listed,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((found, unreadable)),
        Err(error) => return Err(error),
    };
    for entry in listed {
        let path = entry?.path();
        match read_snapshot(&path, &sweeper, &Arc::default()) {
            _ if is_temporary(&path) => (),
            Ok(snapshot) => found.push((snapshot.last_log_id(), snapshot.data())),
            Err(error) => unreadable.push(format!("the snapshot {} cannot be read: {error}", path.display())),
        }
    }
    found.sort();
    Ok((found, unreadable))
}

fn read_snapshot(path: &Path, sweeper: &Sweeper, integrity: &Arc<Integrity>) -> io::Result<SnapshotDir> {
    let of = |name: &str, error: io::Error| io::Error::new(error.kind(), format!("file {name}: {error}"));
    let record = fs::read(path.join(MANIFEST)).map_err(|error| of(MANIFEST, error))?;
    let body = codec::unwrap(MANIFEST.as_bytes(), &record).map_err(|error| of(MANIFEST, invalid(error)))?;
    let manifest = pb::SnapshotManifest::decode(body).map_err(|error| of(MANIFEST, invalid(error)))?;
    check_sizes(&path.join(DATA), &manifest)?;
    SnapshotDir::new(path.to_owned(), manifest, false, sweeper, integrity)
}

fn check_sizes(data: &Path, manifest: &pb::SnapshotManifest) -> io::Result<()> {
    for file in &manifest.files {
        let found = fs::metadata(data.join(relative(&file.path)?)).map_err(|error| {
            let kind = if error.kind() == io::ErrorKind::NotFound { io::ErrorKind::InvalidData } else { error.kind() };
            io::Error::new(kind, format!("file {}: {error}", file.path))
        })?;
        if found.len() != file.size {
            return Err(invalid(format!("file {} has {} bytes instead of {}", file.path, found.len(), file.size)));
        }
    }
    Ok(())
}

fn remove(path: &Path) {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    if let Err(error) = removed
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove a snapshot directory");
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Reads a file in chunks, for sending. Blocks.
pub(crate) fn read_chunk(file: &File, number: u32, offset: u64, size: u64) -> io::Result<pb::SnapshotData> {
    let len = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX).min(limits::SNAPSHOT_CHUNK);
    let mut data = vec![0; len];
    file.read_exact_at(&mut data, offset)?;
    Ok(pb::SnapshotData { file: number, offset, crc32c: crc32c::crc32c(&data), data: data.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{StoredMembership, raft_log_id};
    use crate::machine::LogId;

    fn meta(index: u64) -> SnapshotMeta {
        let last_log_id = Some(raft_log_id(LogId { term: 1, index }));
        SnapshotMeta { last_log_id, last_membership: StoredMembership::default() }
    }

    fn adopt(snapshots: &Snapshots, index: u64) -> Arc<SnapshotDir> {
        let temporary = snapshots.temporary().expect("temporary");
        fs::write(temporary.data().join("file"), b"content").expect("write");
        snapshots.adopt(temporary, &meta(index)).expect("adopt")
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(dir.join(DIR))
            .expect("list")
            .map(|entry| entry.expect("entry").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn open_deletes_nothing_before_verification() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (sweeper, waiting) = Sweeper::detached();
        let snapshots = Snapshots::with(dir.path(), sweeper.clone()).expect("open");
        adopt(&snapshots, 7);
        let unfinished = snapshots.temporary().expect("temporary").into_path();
        drop(snapshots);
        let broken = dir.path().join(DIR).join("0000000000000009-1");
        fs::create_dir(&broken).expect("create");
        fs::write(broken.join(MANIFEST), b"no manifest").expect("write");
        let before = names(dir.path());

        let snapshots = Snapshots::with(dir.path(), sweeper).expect("open");
        assert_eq!(snapshots.current().expect("the readable one").last_log_id(), meta(7).last_log_id);
        assert_eq!(names(dir.path()), before);
        let next = snapshots.temporary().expect("its name is not that of a leftover");
        assert!(waiting.try_recv().is_err());
        snapshots.sweep();
        let mut swept: Vec<PathBuf> = waiting.try_iter().collect();
        swept.sort();
        assert_eq!(swept, [broken, unfinished]);
        drop(next);
    }

    #[test]
    fn replaced_snapshot_is_deleted_by_sweeper_after_last_use() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (sweeper, waiting) = Sweeper::detached();
        let snapshots = Snapshots::with(dir.path(), sweeper).expect("open");
        let first = adopt(&snapshots, 7);
        let path = first.path.lock().clone();
        adopt(&snapshots, 8);
        assert!(waiting.try_recv().is_err(), "somebody still sends it");
        drop(first);
        assert!(path.exists(), "its last user, who may be Raft's core, only gave it up");
        assert_eq!(waiting.try_recv(), Ok(path));
    }

    #[test]
    fn unreadable_snapshot_does_not_block_new_one_with_same_name() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let broken = dir.path().join(DIR).join("0000000000000007-1");
        fs::create_dir_all(&broken).expect("create");
        let (sweeper, waiting) = Sweeper::detached();
        let snapshots = Snapshots::with(dir.path(), sweeper).expect("open");
        adopt(&snapshots, 7);
        assert!(read_snapshot(&broken, &snapshots.sweeper, &snapshots.integrity).is_ok(), "the new one");
        assert_eq!(waiting.try_iter().count(), 1);
        snapshots.sweep();
        assert!(waiting.try_recv().is_err(), "what is at its place now is no leftover");
    }

    fn verify_content(dir: &Path, _: &mut Pace<'_>) -> io::Result<()> {
        if fs::read(dir.join("file"))? == b"content" { Ok(()) } else { Err(invalid("wrong content")) }
    }

    #[tokio::test]
    async fn damaged_snapshot_is_refused_on_both_sides_and_impairs_only_its_sender() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("temporary directory"));
        let [sender, receiver] = dirs.each_ref().map(|dir| Snapshots::open(dir.path()).expect("open"));
        assert!(sender.integrity.verifier.set(verify_content).is_ok());
        assert!(receiver.integrity.verifier.set(verify_content).is_ok());
        let snapshot = adopt(&sender, 7);
        snapshot.verify_for_sending(async { Ok(()) }).await.expect("intact");
        fs::write(snapshot.data().join("file"), b"contenu").expect("write");

        let mut incoming = Incoming::new(&receiver, snapshot.manifest.clone()).expect("begin");
        incoming.write(&chunks(&snapshot)[0]).expect("the chunk matches its own checksum");
        incoming.finish().expect("complete").verify(&mut |_| Ok(())).expect_err("damaged");
        assert!(receiver.integrity.damage.borrow().is_none());

        snapshot.distrust().await;
        snapshot.verify_for_sending(async { Ok(()) }).await.expect_err("damaged");
        assert!(sender.integrity.damage.borrow().is_some());
    }

    /// The messages in which `snapshot` is sent.
    fn chunks(snapshot: &SnapshotDir) -> Vec<pb::SnapshotData> {
        let files = snapshot.manifest.files.iter().zip(0..);
        files
            .map(|(file, number)| read_chunk(&snapshot.open(file).expect("open"), number, 0, file.size).expect("read"))
            .collect()
    }

    /// An etcd member panicked when it was sent a second snapshot while still receiving the first. Here each is
    /// received into its own directory. They become current one at a time, and the newer one wins in either order.
    #[test]
    fn etcd_18055_two_snapshots_that_are_received_at_once_do_not_disturb_each_other() {
        let there = tempfile::tempdir().expect("temporary directory");
        let sent: Vec<Arc<SnapshotDir>> = {
            let snapshots = Snapshots::open(there.path()).expect("open");
            [7, 9].map(|index| adopt(&snapshots, index)).into()
        };
        for (first, second) in [(0, 1), (1, 0), (0, 0)] {
            let here = tempfile::tempdir().expect("temporary directory");
            let snapshots = Snapshots::open(here.path()).expect("open");
            let mut incoming = [first, second].map(|which: usize| {
                (Incoming::new(&snapshots, sent[which].manifest.clone()).expect("begin"), chunks(&sent[which]))
            });
            for (incoming, chunks) in &mut incoming {
                incoming.write(&chunks[0]).expect("the first chunk of each, before either ends");
            }
            let [one, other] = incoming.map(|(incoming, _)| incoming.finish().expect("finish"));
            let held = snapshots.promote(one).expect("promote");
            assert_eq!(held.last_log_id(), sent[first].last_log_id());
            let (one_id, other_id) = (sent[first].last_log_id(), sent[second].last_log_id());
            let further = if one_id >= other_id { one_id } else { other_id };
            assert_eq!(snapshots.promote(other).expect("promote").last_log_id(), further);
            let current = snapshots.current().expect("current");
            assert_eq!(current.last_log_id(), further);
            let copy = snapshots.copy(&current).expect("copy");
            assert_eq!(fs::read(copy.data().join("file")).expect("read"), b"content");
        }
    }
}
