//! Finds what a restore takes from the newest files, whichever moment it restores: keys, settings and revocations.
//!
//! Going back in time must not bring a retired key or a revoked user back, and nodes have only the latest CA.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use pintle_backup::Secret;
use pintle_backup::name::{KeysName, Kind};

use super::lookup::Recovery;
use super::replay;
use crate::backup::catalogue::{HistoryId, Moment};
use crate::backup::copies::Copies;
use crate::backup::keys::KeyRecord;
use crate::backup::name::FileName;
use crate::blocking::blocking;
use crate::bundle::{Bundle, ENCRYPTION};
use crate::view::{History, Rotation, View};
use crate::{limits, shared};

/// Holds private keys, so it has no `Debug`.
#[derive(Default)]
pub struct NewestKeys {
    /// Every bundle that was found, oldest first. The last has the newest keys and settings. Empty for a standalone
    /// store.
    pub bundles: Vec<Bundle>,
    /// By user, the Unix milliseconds up to which their certificates are revoked.
    pub revoked: BTreeMap<String, u64>,
    pub rotation: Option<Rotation>,
    sources: Vec<Source>,
    /// The bundle of the restored backup, and its revision.
    base: Option<(Bundle, i64)>,
}

/// A record, and the server and revision at which it held.
pub(super) struct Source {
    server: String,
    revision: i64,
    record: KeyRecord,
    /// As for a history that ran beside the one that the operator has chosen.
    counts_only_revocations: bool,
}

impl NewestKeys {
    pub(super) fn new(mut sources: Vec<Source>, base: Option<(Bundle, i64)>) -> Self {
        sources.sort_by_key(|source| source.revision);

        let mut revoked: BTreeMap<String, u64> = BTreeMap::new();
        for (user, until) in sources.iter().flat_map(|source| &source.record.revoked) {
            let known = revoked.entry(user.clone()).or_default();
            *known = (*known).max(*until);
        }

        let own: Vec<&Source> = sources.iter().filter(|source| !source.counts_only_revocations).collect();
        let rotations = of_newest_history(&own).filter_map(|source| source.record.rotation.clone());
        let rotation = rotations.max_by_key(|it| it.serial);
        let bundles = bundles(&own, base.as_ref());
        Self { bundles, revoked, rotation, sources, base }
    }

    /// Adds what another target knows.
    pub fn include(&mut self, mut other: Self) {
        other.sources.append(&mut self.sources);
        *self = Self::new(other.sources, self.base.take());
    }

    /// Whether anything but the restored backup itself has told of keys and revocations.
    pub fn knows_more_than_base(&self) -> bool {
        let base_revision = self.base.as_ref().map(|(_, revision)| *revision);
        self.sources.iter().any(|source| Some(source.revision) != base_revision)
    }
}

impl Recovery<'_> {
    /// Reads all key records. Returns them with any warning.
    ///
    /// This may unpack another backup, so it precedes the lookup of the moment.
    pub(super) async fn key_sources(&mut self) -> (Vec<Source>, Option<String>) {
        let chosen = self.history.filter(|_| !self.has_named_file);
        let rivals = chosen.map(|id| self.copies.catalogue(self.cluster).rivals(id)).unwrap_or_default();
        let names = key_names(&self.copies, self.cluster);
        let records = read_key_records(&mut self.copies, &self.secret, &names).await;
        let is_complete = records.iter().all(Option::is_some) && self.has_current_records(&names);

        let mut sources = Vec::new();
        for (name, record) in names.into_iter().zip(records) {
            let is_rival = name.origin.history.is_some_and(|id| rivals.contains(&HistoryId(id)));
            let Some(record) = record else { continue };
            sources.push(Source {
                server: name.origin.server,
                revision: name.revision,
                record,
                counts_only_revocations: is_rival,
            });
        }
        if is_complete && !self.checks_revocations {
            return (sources, None);
        }

        // The latest state has the same facts, at a higher cost.
        let history = chosen.filter(|_| !rivals.is_empty());
        match self.read_latest_state(history).await {
            Ok(source) => {
                sources.extend(source.map(|source| Source { counts_only_revocations: is_complete, ..source }));
                (sources, None)
            }
            Err(_) if is_complete => (sources, None),
            Err(error) => {
                let warning = format!("later revocations and key changes may be undone, so repeat them: {error:#}");
                (sources, Some(warning))
            }
        }
    }

    /// Whether the server that wrote last also keeps records. Releases up to `98433dc5` do not, also after a rollback,
    /// and without recorded changes there is only a backup to read.
    fn has_current_records(&self, records: &[KeysName]) -> bool {
        let written = |name: &FileName| match name {
            FileName::Backup(backup) if backup.kind != Kind::Upgrade => Some(backup.time),
            FileName::Segment(segment) => Some(segment.time),
            _ => None,
        };
        match self.copies.names(self.cluster).into_iter().max_by_key(|name| written(name)) {
            Some(FileName::Segment(last)) => records.iter().any(|name| name.origin == last.origin),
            Some(FileName::Backup(_)) => false,
            Some(FileName::Keys(_)) | None => true,
        }
    }

    /// `None` for a standalone store.
    async fn read_latest_state(&mut self, history: Option<HistoryId>) -> Result<Option<Source>> {
        if self.unpacked.as_ref().is_some_and(|unpacked| unpacked.manifest.bundle.is_none()) {
            return Ok(None);
        }
        let hoped = self.plan(Moment::Latest, history)?;
        if let Ok(base) = self.open(&hoped.base.name).await?
            && base.manifest.bundle.is_none()
        {
            return Ok(None);
        }

        let is_shared = |key: &[u8]| key.starts_with(shared::PREFIX.as_bytes());
        let found = self.find(&hoped, Moment::Latest, history, &is_shared).await?;
        let Some(bundle) = found.base.manifest.bundle else { return Ok(None) };

        let (snapshot, scan) = (self.base_path(), self.scan);
        let mut values: BTreeMap<Bytes, Option<Bytes>> = blocking(move || {
            let mut values = BTreeMap::new();
            scan(&snapshot, &mut |key, value| {
                if is_shared(&key) {
                    values.insert(key, value);
                }
            })?;
            Ok(values)
        })
        .await?;
        values.extend(found.changes);

        let mut view = View::default();
        for (key, value) in values {
            let key = String::from_utf8_lossy(&key[shared::PREFIX.len()..]);
            // Servers also ignore an entry that they cannot decode.
            if let Some(value) = value {
                view.insert(&key, &String::from_utf8_lossy(&value));
            }
        }
        let record = KeyRecord { bundle, revoked: view.policy.revoked, rotation: view.rotation, branch: view.branch };
        Ok(Some(Source {
            server: found.base.name.origin.server,
            revision: found.base.revision,
            record,
            counts_only_revocations: false,
        }))
    }
}

/// The histories of `cluster` that have a readable key record, with their parents.
pub(super) async fn histories(copies: &mut Copies, cluster: u32, secret: &Secret) -> Vec<History> {
    let mut newest: BTreeMap<u64, KeysName> = BTreeMap::new();
    for name in key_names(copies, cluster) {
        if let Some(id) = name.origin.history {
            newest.insert(id, name);
        }
    }

    let (ids, names): (Vec<u64>, Vec<KeysName>) = newest.into_iter().unzip();
    let records = ids.into_iter().zip(read_key_records(copies, secret, &names).await);
    records.filter_map(|(id, record)| Some(History { id, branch: record?.branch })).collect()
}

/// Oldest first.
fn key_names(copies: &Copies, cluster: u32) -> Vec<KeysName> {
    let mut names = Vec::new();
    for name in copies.names(cluster) {
        if let FileName::Keys(name) = name {
            names.push(name.clone());
        }
    }
    names
}

async fn read_key_records(copies: &mut Copies, secret: &Secret, names: &[KeysName]) -> Vec<Option<KeyRecord>> {
    let names: Vec<FileName> = names.iter().cloned().map(FileName::Keys).collect();
    let mut records = Vec::new();
    for names in names.chunks(limits::PARALLEL_SEGMENTS) {
        let payloads = replay::read_files(copies, secret, names).await;
        for (name, payload) in names.iter().zip(payloads) {
            let record = payload.as_ref().and_then(|payload| serde_json::from_slice(payload).ok());
            if payload.is_some() && record.is_none() {
                // Not the parser's message, which may quote a key.
                let error = std::io::Error::other("it cannot be decoded; use the version of pintle that wrote it");
                replay::exclude_all(copies, name, &error);
            }
            records.push(record);
        }
    }
    records
}

/// The bundles of `base` and of `sources`, which are oldest first, and last the one that a restore installs.
fn bundles(sources: &[&Source], base: Option<&(Bundle, i64)>) -> Vec<Bundle> {
    let recorded = sources.iter().map(|source| &source.record.bundle);
    let mut all: Vec<Bundle> = base.map(|(bundle, _)| bundle).into_iter().chain(recorded).cloned().collect();
    let Some(mut newest) = newest_settings(sources, base).cloned() else { return all };

    // Serials count only within a history: a restore of a single old file sets the keys back.
    let began = of_newest_history(sources).next().map_or(0, |source| source.revision);
    let current_base = base.filter(|(_, revision)| *revision >= began).map(|(bundle, _)| bundle);
    let current = of_newest_history(sources).map(|source| &source.record.bundle).chain(current_base);
    let keys = current.map(|bundle| &bundle.keys).max_by_key(|keys| keys.keyring.serial);
    if let Some(keys) = keys.filter(|keys| keys.keyring.serial > newest.keys.keyring.serial) {
        newest.keys = keys.clone();
    }
    all.push(newest);
    all
}

/// Those of `sources`, which are oldest first, that are of the same history as the last.
fn of_newest_history<'a>(sources: &[&'a Source]) -> impl Iterator<Item = &'a Source> {
    // Each history has the time of its own restore.
    let branch = sources.last().map(|last| &last.record.branch);
    sources.iter().copied().filter(move |source| Some(&source.record.branch) == branch)
}

/// The last word of any server of the newest history. One that still waits for its restart must not turn encryption
/// off.
fn newest_settings<'a>(sources: &[&'a Source], base: Option<&'a (Bundle, i64)>) -> Option<&'a Bundle> {
    let encrypts = |bundle: &Bundle| bundle.files.contains_key(ENCRYPTION);
    let Some(last) = sources.last() else { return base.map(|(bundle, _)| bundle) };

    let mut last_of_server: BTreeMap<&str, &Source> = BTreeMap::new();
    for source in of_newest_history(sources) {
        last_of_server.insert(&source.server, source);
    }
    let newest =
        last_of_server.into_values().max_by_key(|source| (encrypts(&source.record.bundle), source.revision))?;

    // The records may lack what only a later backup has, because their upload failed or they were deleted.
    match base {
        Some((bundle, revision))
            if *revision > last.revision && encrypts(bundle) >= encrypts(&newest.record.bundle) =>
        {
            Some(bundle)
        }
        _ => Some(&newest.record.bundle),
    }
}
