//! Downloads a snapshot of the source, and writes its users and changes to the target, or hashes them.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use pintle_base::clock;
use pintle_cluster::data_dir::Scratch;
use pintle_etcdctl::go;
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportChanges, ImportLoad};
use pintle_store::snapshot::ImportSource;
use prost::Message;
use tokio::sync::mpsc;

use super::super::slow_step;
use super::POLL_INTERVAL;
use super::events::STEP_BYTES;
use super::session::{Error, Session};

struct Snapshot {
    contents: Arc<ImportSource>,
    /// Deletes the file.
    _directory: Scratch,
}

/// What a snapshot of the source contains at one revision.
pub(super) struct Digest {
    /// The `HashKV` of a store that is compacted at `compact_revision`.
    pub hash: u32,
    pub compact_revision: i64,
    pub keys: usize,
}

pub(super) async fn load(session: &Session) -> Result<(), Error> {
    let snapshot = download(session).await?;
    // First, so that the data is never served without its permissions.
    import_auth(session, &snapshot).await?;
    let (revisions, total) = snapshot.outline().await?;
    session.apply(Step::Load(revisions)).await?;
    let (steps, mut queue) = mpsc::channel(2);
    let reading = snapshot.read(move |contents| {
        let send = |changes| steps.blocking_send(ImportChanges { changes }).map_err(io::Error::other);
        let (mut changes, mut bytes) = (Vec::new(), 0);
        contents.changes(&mut |change| {
            if bytes + change.encoded_len() > STEP_BYTES && !changes.is_empty() {
                send(std::mem::take(&mut changes))?;
                bytes = 0;
            }
            bytes += change.encoded_len();
            changes.push(change);
            Ok(())
        })?;
        send(changes)
    });
    let writing = async move {
        let mut reported = clock::now();
        while let Some(changes) = queue.recv().await {
            let loaded = session.apply(Step::Changes(changes)).await?.record.unwrap_or_default().loaded;
            if reported.elapsed() >= POLL_INTERVAL {
                reported = clock::now();
                eprintln!("loading: {loaded} of {total} changes");
            }
        }
        Ok(())
    };
    tokio::try_join!(biased; writing, reading)?;
    session.apply(Step::Loaded(total)).await?;
    eprintln!("loaded revision {} with {total} changes; the target serves reads", revisions.revision);
    Ok(())
}

/// Copies the users and roles again. Only a snapshot has their password hashes.
pub(super) async fn reload_auth(session: &Session) -> Result<(), Error> {
    eprintln!("users or roles have changed at the source");
    import_auth(session, &download(session).await?).await
}

/// Hashes a new snapshot at `revision`. etcd's own `HashKV` would block the member's writes while it reads all data.
pub(super) async fn digest(session: &Session, revision: i64) -> Result<Digest, Error> {
    let snapshot = download(session).await?;
    let (found, _) = snapshot.outline().await?;
    let compact_revision = found.compact_revision.max(session.compact_revision.get());
    if !(compact_revision..=found.revision).contains(&revision) {
        return Err(Error::Transient(format!("the source's snapshot lacks revision {revision}")));
    }

    let hashing = snapshot.read(move |contents| contents.hash_and_count(revision, compact_revision));
    let (hash, keys) = slow_step::run("hashing the source's snapshot (1 of 2 hashes)", hashing).await?;
    Ok(Digest { hash, compact_revision, keys })
}

async fn import_auth(session: &Session, snapshot: &Snapshot) -> Result<(), Error> {
    session.apply(Step::Auth(snapshot.read(ImportSource::auth).await?)).await?;
    session.target.authenticate().await.map_err(|error| Error::of("log in to the target", &error))
}

async fn download(session: &Session) -> Result<Snapshot, Error> {
    let directory = Scratch::temporary().map_err(|error| Error::Fatal(format!("{error:#}")))?;
    let path = directory.join("snapshot");
    let received = Cell::new(0);
    let mut count = |bytes: u64| received.set(bytes);
    let downloading = pintle_etcdctl::download_snapshot(&session.source, &path, &mut count);
    let report = |_elapsed| eprintln!("downloading a snapshot: {}", go::size(received.get()));
    let downloaded = slow_step::run_with(report, downloading).await;
    downloaded.map_err(|failure| Error::Transient(format!("download a snapshot of the source: {}", failure.text)))?;

    let opening = blocking(move || ImportSource::open(&path));
    let contents = slow_step::run("verifying the snapshot's checksum", opening).await?;
    Ok(Snapshot { contents: Arc::new(contents), _directory: directory })
}

impl Snapshot {
    async fn outline(&self) -> Result<(ImportLoad, u64), Error> {
        slow_step::run("counting the snapshot's changes", self.read(ImportSource::outline)).await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ImportSource) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let contents = Arc::clone(&self.contents);
        blocking(move || read(&contents)).await
    }
}

async fn blocking<T: Send + 'static>(read: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Error> {
    let read = tokio::task::spawn_blocking(read).await.unwrap_or_else(|panic| Err(panic.into()));
    read.map_err(|error| Error::Fatal(format!("read the source's snapshot: {error}")))
}
