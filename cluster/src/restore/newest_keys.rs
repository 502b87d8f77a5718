//! Finds what a restore takes from the newest files, whichever moment it restores: keys, settings and revocations.
//!
//! Going back in time must not bring a retired key or a revoked user back, and nodes have only the latest CA.
//!
//! Serials and revisions do not order histories: a restore of a single old file sets the keys back, and one that is
//! abandoned has the highest revisions. So keys and settings are those of the history that ran last.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use jiff::Timestamp;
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
    base: Option<Base>,
}

/// What the restored backup itself says.
pub(super) struct Base {
    pub bundle: Bundle,
    pub revision: i64,
    pub history: Option<u64>,
    pub taken: Timestamp,
}

/// A record, and the server and revision at which it held.
pub(super) struct Source {
    server: String,
    revision: i64,
    /// The revision of its revocations, which is later if recorded changes were replayed for them.
    revoked_revision: i64,
    history: Option<u64>,
    /// The time of the last file of that history.
    last_written: Timestamp,
    record: KeyRecord,
    /// As for a history that ran beside the one that the operator has chosen.
    counts_only_revocations: bool,
}

impl NewestKeys {
    pub(super) fn new(mut sources: Vec<Source>, base: Option<Base>) -> Self {
        sources.sort_by_key(|source| source.revision);

        let mut revoked: BTreeMap<String, u64> = BTreeMap::new();
        for (user, until) in sources.iter().flat_map(|source| &source.record.revoked) {
            let known = revoked.entry(user.clone()).or_default();
            *known = (*known).max(*until);
        }

        let own: Vec<&Source> = sources.iter().filter(|source| !source.counts_only_revocations).collect();
        let current = of_current_history(&own, base.as_ref());
        let rotation = current.iter().filter_map(|source| source.record.rotation.clone()).max_by_key(|it| it.serial);

        let recorded = own.iter().map(|source| &source.record.bundle);
        let mut bundles: Vec<Bundle> = base.iter().map(|base| &base.bundle).chain(recorded).cloned().collect();
        bundles.extend(installed(&current, base.as_ref()));
        Self { bundles, revoked, rotation, sources, base }
    }

    /// Adds what another target knows.
    pub fn include(&mut self, mut other: Self) {
        other.sources.append(&mut self.sources);
        *self = Self::new(other.sources, self.base.take());
    }

    /// Whether anything but the restored backup itself has told of keys and revocations.
    pub fn knows_more_than_base(&self) -> bool {
        let base_revision = self.base.as_ref().map(|base| base.revision);
        self.sources.iter().any(|source| Some(source.revoked_revision) != base_revision)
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

        let ends = self.ends_of_histories();
        let mut sources = Vec::new();
        for (name, record) in names.into_iter().zip(records) {
            let is_rival = name.origin.history.is_some_and(|id| rivals.contains(&HistoryId(id)));
            let Some(record) = record else { continue };
            sources.push(Source {
                history: name.origin.history,
                last_written: ends.get(&name.origin.history).copied().unwrap_or(name.time),
                server: name.origin.server,
                revision: name.revision,
                revoked_revision: name.revision,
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

    /// The time of the last file of each history. A server takes its backup before an upgrade without a quorum.
    fn ends_of_histories(&self) -> BTreeMap<Option<u64>, Timestamp> {
        let mut ends = BTreeMap::new();
        for name in self.copies.names(self.cluster) {
            if !matches!(name, FileName::Backup(backup) if backup.kind == Kind::Upgrade) {
                let end = ends.entry(name.origin().history).or_insert(name.time());
                *end = name.time().max(*end);
            }
        }
        ends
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
            history: found.base.manifest.history,
            last_written: found.point.time,
            server: found.base.name.origin.server,
            revision: found.base.revision,
            revoked_revision: found.point.revision,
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

/// Adds the secrets in each cluster's newest key record that `secret` opens. Later reads report damaged files.
pub(super) async fn learn_former_secrets(copies: &Copies, secret: &mut Secret) {
    for cluster in copies.clusters() {
        for name in key_names(copies, cluster).into_iter().rev() {
            let (payload, _) = copies.read(&FileName::Keys(name), secret).await;
            let record = payload.and_then(|payload| serde_json::from_slice::<KeyRecord>(&payload).ok());
            if let Some(recorded) = record.and_then(|record| record.bundle.keys.backup_secret().ok()) {
                secret.add_fallback(&recorded);
                break;
            }
        }
    }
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

/// Those of `sources` that are of the history that ran last. None if only `base` is of that one.
fn of_current_history<'a>(sources: &[&'a Source], base: Option<&Base>) -> Vec<&'a Source> {
    let Some(last) = sources.iter().max_by_key(|source| (source.last_written, source.revision)) else {
        return Vec::new();
    };
    // A release names no history, but may have continued this one after a rollback.
    let is_of_another = |base: &Base| base.history.is_some() && last.history.is_some() && base.history != last.history;
    if base.is_some_and(|base| is_of_another(base) && base.taken > last.last_written) {
        return Vec::new();
    }

    // Each history has the time of its own restore.
    sources.iter().copied().filter(|source| source.record.branch == last.record.branch).collect()
}

/// The bundle that a restore installs. `current` is oldest first.
fn installed(current: &[&Source], base: Option<&Base>) -> Option<Bundle> {
    let encrypts = |bundle: &Bundle| bundle.files.contains_key(ENCRYPTION);
    let Some(last) = current.last() else { return base.map(|base| base.bundle.clone()) };

    // The records may lack what only a later backup has, because their upload failed or they were deleted.
    let is_later = |base: &&Base| match base.history.zip(last.history) {
        Some((own, current)) => own == current && base.revision > last.revision,
        None => base.revision > last.revision,
    };
    let later_base = base.filter(is_later).map(|base| &base.bundle);

    // The last word of any server counts. One that still waits for its restart must not turn encryption off.
    let last_of_server: BTreeMap<&str, &Source> = current.iter().map(|source| (&*source.server, *source)).collect();
    let newest = last_of_server.into_values().max_by_key(|it| (encrypts(&it.record.bundle), it.revision))?;
    let recorded = &newest.record.bundle;
    let mut bundle = later_base.filter(|base| encrypts(base) >= encrypts(recorded)).unwrap_or(recorded).clone();

    for other in current.iter().map(|source| &source.record.bundle).chain(later_base) {
        if other.keys.keyring.serial > bundle.keys.keyring.serial {
            bundle.keys = other.keys.clone();
        }
    }
    Some(bundle)
}
