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
}

impl NewestKeys {
    /// Adds what another target knows. The settings stay, and so do the keys, which a restore installs from its source.
    pub fn include(&mut self, mut other: Self) {
        self.revoke(&other.revoked);
        self.rotation = self.rotation.take().into_iter().chain(other.rotation).max_by_key(|it| it.serial);
        other.bundles.append(&mut self.bundles);
        self.bundles = other.bundles;
    }

    fn revoke(&mut self, revoked: &BTreeMap<String, u64>) {
        for (user, until) in revoked {
            let known = self.revoked.entry(user.clone()).or_default();
            *known = (*known).max(*until);
        }
    }
}

/// A record, and the server and revision at which it held.
pub(super) struct Source {
    pub server: String,
    pub revision: i64,
    pub record: KeyRecord,
}

impl Recovery<'_> {
    /// Reads all key records, except those of histories that ran beside `history`. Returns them with any warning.
    ///
    /// This may unpack another backup, so it precedes the lookup of the moment.
    pub(super) async fn key_sources(&mut self, history: Option<HistoryId>) -> (Vec<Source>, Option<String>) {
        let rivals = history.map(|id| self.copies.catalogue(self.cluster).rivals(id)).unwrap_or_default();
        let mut names = key_names(&self.copies, self.cluster);
        names.retain(|name| !name.origin.history.is_some_and(|id| rivals.contains(&HistoryId(id))));

        let mut sources = Vec::new();
        let records = read_key_records(&mut self.copies, &self.secret, &names).await;
        let is_complete = !records.is_empty() && records.iter().all(Option::is_some);
        for (name, record) in names.into_iter().zip(records) {
            sources.extend(record.map(|record| Source { server: name.origin.server, revision: name.revision, record }));
        }
        if is_complete && !self.has_older_release_written_last() {
            return (sources, None);
        }

        // The latest state has the same facts, at a higher cost.
        let history = history.filter(|_| !rivals.is_empty());
        match self.read_latest_state(history).await {
            Ok(source) => {
                sources.extend(source);
                (sources, None)
            }
            Err(error) => {
                let warning = format!("later revocations and key changes may be undone, so repeat them: {error:#}");
                (sources, Some(warning))
            }
        }
    }

    /// Releases up to `98433dc5` write no key records, also after a rollback.
    fn has_older_release_written_last(&self) -> bool {
        let written = |name: &FileName| match name {
            FileName::Backup(backup) if backup.kind != Kind::Upgrade => Some((backup.time, backup.origin.history)),
            FileName::Segment(segment) => Some((segment.time, segment.origin.history)),
            _ => None,
        };
        let last = self.copies.names(self.cluster).into_iter().filter_map(written).max();
        last.is_some_and(|(_, history)| history.is_none())
    }

    /// `None` for a standalone store.
    async fn read_latest_state(&mut self, history: Option<HistoryId>) -> Result<Option<Source>> {
        if self.unpacked.as_ref().is_some_and(|unpacked| unpacked.manifest.bundle.is_none()) {
            return Ok(None);
        }
        let is_shared = |key: &[u8]| key.starts_with(shared::PREFIX.as_bytes());
        let found = self.find(Moment::Latest, history, &is_shared).await?;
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
        Ok(Some(Source { server: found.base.name.origin.server, revision: found.base.revision, record }))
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

/// Combines the key records with the bundle of the `base` backup, which held at `base_revision`. Pure.
pub(super) fn combine(mut sources: Vec<Source>, base: Option<Bundle>, base_revision: i64) -> NewestKeys {
    sources.sort_by_key(|source| source.revision);

    let mut newest = NewestKeys::default();
    for source in &sources {
        newest.revoke(&source.record.revoked);
    }
    newest.rotation = sources.iter().filter_map(|source| source.record.rotation.clone()).max_by_key(|it| it.serial);

    // A server that still waits for its restart must not turn encryption off.
    let mut last_of_server: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, source) in sources.iter().enumerate() {
        last_of_server.insert(&source.server, index);
    }
    let current = last_of_server.into_values().filter(|index| is_same_history(&sources[*index], sources.last()));
    let chosen = current.max_by_key(|index| (sources[*index].record.bundle.files.contains_key(ENCRYPTION), *index));
    let mut settings = chosen.map(|index| sources[index].record.bundle.clone());

    // The records may lack what only a later backup has, because their upload failed or they were deleted.
    let last_revision = sources.last().map_or(i64::MIN, |source| source.revision);
    if let Some(base) = &base {
        let encrypts = |bundle: &Bundle| bundle.files.contains_key(ENCRYPTION);
        let is_as_safe = settings.as_ref().is_none_or(|recorded| encrypts(base) || !encrypts(recorded));
        if base_revision > last_revision && is_as_safe {
            settings = Some(base.clone());
        }
    }

    newest.bundles = base.into_iter().chain(sources.into_iter().map(|source| source.record.bundle)).collect();
    if let Some(mut settings) = settings {
        let keys = newest.bundles.iter().map(|bundle| &bundle.keys).max_by_key(|keys| keys.keyring.serial);
        if let Some(keys) = keys.filter(|keys| keys.keyring.serial > settings.keys.keyring.serial) {
            settings.keys = keys.clone();
        }
        newest.bundles.push(settings);
    }
    newest
}

/// Each history has the time of its own restore.
fn is_same_history(source: &Source, other: Option<&Source>) -> bool {
    other.is_some_and(|other| other.record.branch == source.record.branch)
}
