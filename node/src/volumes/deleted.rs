//! Keeps the directories of deleted local volumes for a while, so that a restore can bring them back.
//!
//! Servers keep and recover a volume by its name, under [`PATH`]. `pressure` discards volumes when they expire, or when
//! the disk fills.
//!
//! Invariants: a kept directory is complete, because it is renamed before its files are deleted. No volume name and no
//! PersistentVolume leads to one. Each change is one rename, so a recovery and a discard cannot both succeed.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use http::Method;
use pintle_base::clock;
use serde_json::{Value, json};

use super::local;
use crate::tree;

/// Where the agent's API serves these volumes.
pub(crate) const PATH: &str = "/deleted-volumes";

/// A kept volume. Its directory's name holds all of this, so no second file can disagree with it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeletedVolume {
    /// When it is discarded, in Unix seconds by this machine's clock.
    pub expires: i64,
    /// When its PersistentVolume was deleted, in Unix seconds by the servers' clock.
    pub deleted: i64,
    pub name: String,
}

impl DeletedVolume {
    fn parse(file_name: &str) -> Option<Self> {
        let (expires, rest) = file_name.split_once('_')?;
        let (deleted, name) = rest.split_once('_')?;
        Some(Self { expires: expires.parse().ok()?, deleted: deleted.parse().ok()?, name: name.to_owned() })
    }

    fn path(&self, data_dir: &Path) -> PathBuf {
        local::kept_dir(data_dir).join(format!("{}_{}_{}", self.expires, self.deleted, self.name))
    }

    /// Deletes its files. May take long. Returns false if it was recovered or discarded meanwhile.
    pub(crate) fn discard(&self, data_dir: &Path) -> io::Result<bool> {
        let removed = local::new_removed_dir(data_dir);
        match fs::rename(self.path(data_dir), &removed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            renamed => renamed?,
        }
        sync_parents(data_dir)?;
        tree::remove(&removed).map(|()| true)
    }
}

/// The kept volumes, in the order in which they expire.
pub(crate) fn list(data_dir: &Path) -> io::Result<Vec<DeletedVolume>> {
    let entries = match fs::read_dir(local::kept_dir(data_dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut volumes = Vec::new();
    for entry in entries {
        volumes.extend(DeletedVolume::parse(&entry?.file_name().to_string_lossy()));
    }
    volumes.sort();
    Ok(volumes)
}

/// Serves a request whose path begins with [`PATH`]. Blocks.
///
/// | request | effect | response |
/// |---|---|---|
/// | `GET` | | `items`, with `name` and `deleted` |
/// | `GET /NAME` | | `state`: `present`, `absent`, or `kept` with `deleted` |
/// | `PUT /NAME?deleted=TIME&seconds=N` | keeps the volume | `state` |
/// | `POST /NAME` | recovers it | `state`, and `path` if that is `present` |
/// | `DELETE /NAME` | discards it | `state` |
pub(crate) fn respond(method: &Method, path: &str, query: &str, data_dir: &Path) -> io::Result<Value> {
    let rest = path.strip_prefix(PATH).unwrap_or(path);
    if rest.is_empty() && method == Method::GET {
        let item = |volume: DeletedVolume| json!({"name": volume.name, "deleted": volume.deleted});
        return Ok(json!({"items": list(data_dir)?.into_iter().map(item).collect::<Vec<_>>()}));
    }

    let name = rest.strip_prefix('/').unwrap_or_default();
    let directory = local::volume_dir(data_dir, name)?;
    match *method {
        Method::GET => (),
        Method::PUT => {
            let expires = clock::unix_seconds().saturating_add(parameter(query, "seconds")?);
            let volume = DeletedVolume { expires, deleted: parameter(query, "deleted")?, name: name.to_owned() };
            keep(data_dir, &directory, &volume)?;
        }
        Method::POST => recover(data_dir, &directory, name)?,
        Method::DELETE => {
            for volume in copies_of(data_dir, name)? {
                volume.discard(data_dir)?;
            }
        }
        _ => return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{method} is not allowed"))),
    }

    // In this order, so that a concurrent recovery does not make the volume seem absent.
    let deleted = copies_of(data_dir, name)?.iter().map(|volume| volume.deleted).max();
    if directory.try_exists()? {
        return Ok(json!({"state": "present", "path": directory}));
    }
    Ok(match deleted {
        Some(deleted) => json!({"state": "kept", "deleted": deleted}),
        None => json!({"state": "absent"}),
    })
}

fn parameter(query: &str, name: &str) -> io::Result<i64> {
    let text = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    let number = text.and_then(|text| text.parse().ok());
    number.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("the query needs a number for {name}")))
}

/// A restore of the whole cluster can lead to a second volume of the same name.
fn copies_of(data_dir: &Path, name: &str) -> io::Result<Vec<DeletedVolume>> {
    let mut volumes = list(data_dir)?;
    volumes.retain(|volume| volume.name == name);
    Ok(volumes)
}

/// Moves `directory` among the kept ones. It stays in place if the disk has no room even for that.
fn keep(data_dir: &Path, directory: &Path, volume: &DeletedVolume) -> io::Result<()> {
    if !directory.try_exists()? {
        return Ok(());
    }

    let made = DirBuilder::new().recursive(true).mode(0o700).create(local::kept_dir(data_dir));
    match made.and_then(|()| fs::rename(directory, volume.path(data_dir))) {
        Ok(()) => sync_parents(data_dir),
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            tracing::warn!(%error, volume = volume.name, "a deleted volume is not kept");
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Moves the latest kept volume `name` back to `directory`, unless that exists.
fn recover(data_dir: &Path, directory: &Path, name: &str) -> io::Result<()> {
    let Some(volume) = copies_of(data_dir, name)?.into_iter().max_by_key(|volume| volume.deleted) else {
        return Ok(());
    };
    if directory.try_exists()? {
        return Ok(());
    }

    match fs::rename(volume.path(data_dir), directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    tracing::info!(volume = name, "a deleted volume is recovered");
    sync_parents(data_dir)
}

/// Makes a rename into or out of the directory of kept volumes durable.
fn sync_parents(data_dir: &Path) -> io::Result<()> {
    File::open(local::kept_dir(data_dir))?.sync_all()?;
    File::open(local::base_dir(data_dir))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(data_dir: &Path, method: Method, query: &str) -> Value {
        respond(&method, "/deleted-volumes/pvc-1", query, data_dir).expect("a response")["state"].clone()
    }

    fn make_and_keep(data_dir: &Path, content: &str, deleted: i64) -> PathBuf {
        let row = local::make(data_dir, "pvc-1").expect("made").join("row");
        fs::write(&row, content).expect("written");
        assert_eq!(state(data_dir, Method::PUT, &format!("deleted={deleted}&seconds=60")), "kept");
        row
    }

    #[test]
    fn kept_volume_survives_a_sweep_and_is_recovered_with_its_files() {
        let data = tempfile::tempdir().expect("directory");
        let row = make_and_keep(data.path(), "1", 7);
        assert_eq!(state(data.path(), Method::PUT, "deleted=7&seconds=60"), "kept", "a repeated request");
        local::retire(data.path(), "pvc-1").expect("nothing to do");
        local::sweep(data.path()).expect("swept");
        assert!(!row.exists());

        let listed = respond(&Method::GET, PATH, "", data.path()).expect("listed");
        assert_eq!(listed, json!({"items": [{"name": "pvc-1", "deleted": 7}]}));
        assert_eq!(state(data.path(), Method::GET, ""), "kept");
        assert_eq!(state(data.path(), Method::POST, ""), "present");
        assert_eq!(fs::read_to_string(row).expect("read"), "1");
    }

    #[test]
    fn recovery_takes_the_latest_copy_and_replaces_no_volume() {
        let data = tempfile::tempdir().expect("directory");
        make_and_keep(data.path(), "earlier", 7);
        let row = make_and_keep(data.path(), "later", 8);

        for _ in 0..2 {
            assert_eq!(state(data.path(), Method::POST, ""), "present");
            assert_eq!(fs::read_to_string(&row).expect("read"), "later");
        }
    }

    #[test]
    fn discarded_volume_is_absent_and_is_not_replaced_by_an_empty_one() {
        let data = tempfile::tempdir().expect("directory");
        make_and_keep(data.path(), "1", 7);

        assert_eq!(state(data.path(), Method::DELETE, ""), "absent");
        assert_eq!(state(data.path(), Method::POST, ""), "absent");
        assert_eq!(fs::read_dir(local::base_dir(data.path())).expect("listed").count(), 1);
    }

    #[test]
    fn invalid_requests_are_refused() {
        let data = tempfile::tempdir().expect("directory");
        let requests = [
            (Method::POST, "/deleted-volumes/..", ""),
            (Method::DELETE, "/deleted-volumes", ""),
            (Method::GET, "/deleted-volumes/a/b", ""),
            (Method::PUT, "/deleted-volumes/a", "seconds=1"),
            (Method::PATCH, "/deleted-volumes/a", ""),
        ];
        for (method, path, query) in requests {
            let error = respond(&method, path, query, data.path()).expect_err(path);
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{method} {path}");
        }
    }
}
