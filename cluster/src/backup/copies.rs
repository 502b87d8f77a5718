//! The files of all servers, wherever they are: in directories, in a bucket, or on other running servers.
//!
//! Invariant: a file counts as lost only once each of its copies has failed, and every failure is recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::join_all;
use pintle_backup::name::BackupName;
use pintle_backup::{OtherSecret, Secret, Target};
use pintle_common::admin_api::BackupEntry;

use super::catalogue::Catalogue;
use super::name::FileName;
use super::peers::Peer;
use super::{file, listing};
use crate::limits;

#[derive(Clone)]
pub enum Location {
    Target(Target),
    Server(Peer),
    /// One backup under any name, such as that of `pintle backup save FILE`.
    File(PathBuf),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Target(target) => target.fmt(f),
            Self::Server(peer) => write!(f, "server/{}", peer.name),
            Self::File(path) => path.display().fmt(f),
        }
    }
}

impl Location {
    async fn list(&self) -> Result<Vec<(FileName, u64)>> {
        match self {
            Self::Target(target) => listing::files(target).await,
            Self::Server(peer) => {
                let files = peer.list().await.with_context(|| format!("list the backups on server {}", peer.name))?;
                Ok(files.iter().filter_map(|file| Some((FileName::parse(&file.name)?, file.bytes))).collect())
            }
            Self::File(_) => Ok(Vec::new()),
        }
    }
}

/// A copy of a file that could not be read.
#[derive(Clone, Debug)]
pub struct Damage {
    pub name: FileName,
    pub location: String,
    pub kind: DamageKind,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageKind {
    /// Its content is wrong.
    Corrupt,
    /// Another secret, or a corrupt header.
    WrongSecret,
    /// Its header names another secret.
    OtherSecret,
    /// Deleted since it was listed, which is how files expire.
    Missing,
    /// The location does not respond, or refuses. Nothing is known about the file.
    Unavailable,
    /// This machine has no room for the download.
    NoSpace,
}

impl DamageKind {
    pub(crate) fn of(error: &io::Error) -> Self {
        match error.kind() {
            _ if error.raw_os_error() == Some(libc::EIO) => Self::Corrupt,
            ErrorKind::NotFound => Self::Missing,
            ErrorKind::StorageFull => Self::NoSpace,
            _ => Self::Unavailable,
        }
    }

    /// For an error in content that was fetched.
    pub(crate) fn of_content(error: &io::Error) -> Self {
        match error.kind() {
            _ if error.raw_os_error().is_some() => Self::of(error),
            _ if error.get_ref().is_some_and(|cause| cause.is::<OtherSecret>()) => Self::OtherSecret,
            ErrorKind::PermissionDenied => Self::WrongSecret,
            _ => Self::Corrupt,
        }
    }

    /// Whether the copy is known to be bad.
    pub fn is_proven(self) -> bool {
        self == Self::Corrupt || self.is_locked()
    }

    /// Whether the secret does not fit.
    pub fn is_locked(self) -> bool {
        matches!(self, Self::WrongSecret | Self::OtherSecret)
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "read {} in {}: {}", self.name, self.location, self.reason)
    }
}

/// A listed location.
pub(crate) struct Holder {
    location: Location,
    /// Reads that have failed in a row. Without a limit, a restore would wait for a timeout for each file.
    failures: AtomicUsize,
}

#[expect(clippy::result_large_err, reason = "each call reads a file")]
impl Holder {
    /// The payload of a segment or key record.
    pub async fn read(&self, name: &FileName, secret: &Secret) -> Result<Bytes, Damage> {
        let text = name.to_string();
        let content = self.request(name, async {
            match &self.location {
                Location::Target(target) => target.read(&text).await,
                Location::Server(peer) => peer.read(&text).await,
                Location::File(path) => tokio::fs::read(path).await.map(Bytes::from),
            }
        });
        let content = content.await?;

        let (owned, secret) = (name.clone(), secret.clone());
        let unsealed = tokio::task::spawn_blocking(move || file::unseal(&owned, &secret, &content)).await;
        match unsealed {
            Ok(Ok(payload)) => Ok(payload),
            Ok(Err(error)) => Err(self.damage(name, DamageKind::of_content(&error), &error)),
            Err(error) => Err(self.damage(name, DamageKind::Unavailable, &error.into())),
        }
    }

    /// A local path of the file. One that is elsewhere is downloaded to `spare`, and `progress` gets the bytes so far.
    pub async fn fetch(
        &self,
        name: &FileName,
        spare: &Path,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<PathBuf, Damage> {
        let text = name.to_string();
        let path = self.request(name, async {
            match &self.location {
                Location::Target(target) => target.fetch(&text, spare, progress).await,
                Location::Server(peer) => peer.download(&text, spare).await.map(|()| spare.to_owned()),
                Location::File(path) => Ok(path.clone()),
            }
        });
        path.await
    }

    pub fn damage(&self, name: &FileName, kind: DamageKind, error: &io::Error) -> Damage {
        Damage { name: name.clone(), location: self.location.to_string(), kind, reason: error.to_string() }
    }

    async fn request<T>(&self, name: &FileName, request: impl Future<Output = io::Result<T>>) -> Result<T, Damage> {
        if self.failures.load(Ordering::Relaxed) >= limits::BACKUP_READ_FAILURES {
            return Err(self.damage(name, DamageKind::Unavailable, &io::Error::other("earlier reads have failed")));
        }

        let response = request.await.map_err(|error| self.damage(name, DamageKind::of(&error), &error));
        if response.as_ref().is_err_and(|damage| damage.kind == DamageKind::Unavailable) {
            self.failures.fetch_add(1, Ordering::Relaxed);
        } else {
            self.failures.store(0, Ordering::Relaxed);
        }
        response
    }
}

struct Stored {
    bytes: u64,
    /// Indexes into [`Copies::holders`], in the order in which they are tried.
    holders: Vec<usize>,
}

#[derive(Default)]
pub struct Copies {
    holders: Vec<Holder>,
    files: BTreeMap<FileName, Stored>,
    /// The true revisions of the backups that were read.
    revisions: BTreeMap<BackupName, i64>,
    damage: Vec<Damage>,
}

impl Copies {
    pub async fn of(target: Target) -> Result<Self> {
        let mut copies = Self::default();
        match copies.add(vec![Location::Target(target)]).await.pop() {
            Some(error) => Err(error),
            None => Ok(copies),
        }
    }

    /// Lists further locations, and returns the errors of those that cannot be listed.
    pub async fn add(&mut self, mut locations: Vec<Location>) -> Vec<anyhow::Error> {
        let known: Vec<String> = self.holders.iter().map(|holder| holder.location.to_string()).collect();
        locations.retain(|location| !known.contains(&location.to_string()));
        let listings = join_all(locations.iter().map(Location::list)).await;

        let mut errors = Vec::new();
        for (location, listing) in locations.into_iter().zip(listings) {
            match listing {
                Ok(files) => self.insert(location, files),
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    pub(crate) fn insert(&mut self, location: Location, files: Vec<(FileName, u64)>) {
        let index = self.holders.len();
        self.holders.push(Holder { location, failures: AtomicUsize::new(0) });
        for (name, bytes) in files {
            self.files.entry(name).or_insert(Stored { bytes, holders: Vec::new() }).holders.push(index);
        }
    }

    /// The clusters that have a file. A standalone store that was just restored may have no backup yet, and must not be
    /// overlooked. The id 0 is of a backup before an upgrade from a release without ids, and counts only if no other
    /// has a backup.
    pub fn clusters(&self) -> Vec<u32> {
        let mut clusters: BTreeSet<u32> = self.files.keys().map(|name| name.origin().cluster).collect();
        if self.files.keys().any(|name| name.is_backup() && name.origin().cluster != 0) {
            clusters.remove(&0);
        }
        clusters.into_iter().collect()
    }

    /// The files of `cluster` that are not known to be lost.
    pub fn names(&self, cluster: u32) -> Vec<&FileName> {
        self.files.keys().filter(|name| name.origin().cluster == cluster).collect()
    }

    pub fn catalogue(&self, cluster: u32) -> Catalogue {
        Catalogue::new(&self.names(cluster), &self.revisions)
    }

    /// All backups, oldest first.
    pub fn backups(&self) -> Vec<BackupEntry> {
        let entry = |(name, stored): (&FileName, &Stored)| BackupEntry {
            name: name.to_string(),
            bytes: stored.bytes,
            targets: self.holders(name).iter().map(|holder| holder.location.to_string()).collect(),
        };
        self.files.iter().filter(|(name, _)| name.is_backup()).map(entry).collect()
    }

    /// Names the listed locations.
    pub fn describe(&self) -> String {
        let names: Vec<String> = self.holders.iter().map(|holder| holder.location.to_string()).collect();
        names.join(" with ")
    }

    /// The copies that could not be read so far.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    pub(crate) fn holders(&self, name: &FileName) -> Vec<&Holder> {
        let indexes = self.files.get(name).into_iter().flat_map(|stored| &stored.holders);
        indexes.map(|index| &self.holders[*index]).collect()
    }

    /// The payload of a segment or key record from its first intact copy, and the failures on the way, which the caller
    /// must [`Self::exclude`].
    pub(crate) async fn read(&self, name: &FileName, secret: &Secret) -> (Option<Bytes>, Vec<Damage>) {
        let mut failures = Vec::new();
        for holder in self.holders(name) {
            match holder.read(name, secret).await {
                Ok(payload) => return (Some(payload), failures),
                Err(damage) => failures.push(damage),
            }
        }
        (None, failures)
    }

    /// Stops using a copy. A file without copies leaves the catalogue.
    pub(crate) fn exclude(&mut self, damage: Damage) {
        if let Some(stored) = self.files.get_mut(&damage.name) {
            stored.holders.retain(|index| self.holders[*index].location.to_string() != damage.location);
            if stored.holders.is_empty() {
                self.files.remove(&damage.name);
            }
        }
        self.damage.push(damage);
    }

    pub(crate) fn correct_revision(&mut self, backup: BackupName, revision: i64) {
        self.revisions.insert(backup, revision);
    }
}
