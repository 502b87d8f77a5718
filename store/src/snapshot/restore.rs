//! Creates the data directory of a new cluster's member from a snapshot of this store or of an etcd.
//!
//! Always holds: the directory appears complete, by a rename, or not at all. All members restored from one file with
//! the same member list hold the same state. The file is not trusted: a row that is impossible or contradicts those
//! before it is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use pintle_proto::etcdserverpb::AlarmType;
use pintle_proto::mvccpb::KeyValue;
use pintle_proto::store_v1::{
    Alarm, AuthRecord, Fingerprint, LeaseRecord, QuotaChange, StateRecord, UserRecord, quota_change,
};
use pintle_raft::offline::{Founding, OfflineError, found_from};
use prost::Message;
use rocksdb::WriteBatch;

use super::schema::{self, ChangeKey, damaged};
use crate::auth::{HEAD_KEY, ROLE_PREFIX, USER_PREFIX};
use crate::bolt::{Bolt, BoltError};
use crate::engine::{Engine, EngineOptions, Generation, KV, LEASE, MEMBERSHIP_KEY, META, REV, STATE_KEY};
use crate::error::OpenError;
use crate::lease::hold::MIGRATION_HOLD_LEASE;
use crate::limits;
use crate::mvcc::hash::{self, PartialHash};
use crate::mvcc::key::{self, Interval};
use crate::mvcc::record::{Live, Version, encode_change, encode_checked};
use crate::mvcc::view::{Source, attachment_key, lease_key};
use crate::quota::{self, Planned, Size};

/// Subdirectories of a member's data directory.
pub const STATE_DIR: &str = "state";
pub const RAFT_DIR: &str = "raft";

/// Settings of a restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Accepts a file without a valid checksum: a copy of etcd's database has none.
    pub skip_hash_check: bool,
    /// Added to the revision, so that clients never see revisions repeat that they know from after the snapshot.
    pub bump_revision: i64,
    /// Marks everything before the new revision as compacted, which ends older watches with an error.
    pub mark_compacted: bool,
    pub engine: EngineOptions,
}

/// Summary of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    pub revision: i64,
    pub compact_revision: i64,
    /// Number of retained changes, and of live keys.
    pub changes: u64,
    pub keys: u64,
    pub leases: u64,
    pub users: u64,
    pub roles: u64,
    pub quotas: u64,
    pub auth_enabled: bool,
    /// The result of `HashKV`.
    pub hash: u32,
    /// Number of keys whose lease is not in the file. They stay for ever.
    pub without_lease: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("data-dir {:?} not empty or could not be read", .dir.display())]
    Occupied { dir: PathBuf },
    #[error("read the snapshot {}", .file.display())]
    File {
        file: PathBuf,
        #[source]
        source: BoltError,
    },
    #[error("make the data directory {}", .dir.display())]
    Directory {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Row(#[from] io::Error),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Log(#[from] OfflineError),
}

/// Creates `data_dir`. Calls `progress` with the number of changes restored so far. Blocks.
pub fn restore(
    file: &Path,
    data_dir: &Path,
    founding: &Founding,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(u64),
) -> Result<Restored, RestoreError> {
    if fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some()) || data_dir.is_file() {
        return Err(RestoreError::Occupied { dir: data_dir.to_owned() });
    }
    let failed = |source| RestoreError::File { file: file.to_owned(), source };
    let verify = !options.skip_hash_check;
    let bolt = if verify { Bolt::open_unverified(file) } else { Bolt::open(file) }.map_err(failed)?;
    let draft = Draft::make(data_dir)?;
    // SHA-256 takes as long as all other work. Nothing depends on it until the directory is renamed.
    let (verified, restored) = thread::scope(|scope| {
        let verifying = scope.spawn(|| if verify { bolt.verify_checksum() } else { Ok(()) });
        let restored = populate(&draft.path, &bolt, founding, options, progress);
        (verifying.join().unwrap_or_else(|panic| resume_unwind(panic)), restored)
    });
    // First, because a wrong checksum explains other errors.
    verified.map_err(failed)?;
    let restored = restored?;
    draft.finish(data_dir)?;
    Ok(restored)
}

/// Writes the state and the Raft log into the empty directory `dir`.
fn populate(
    dir: &Path,
    bolt: &Bolt,
    founding: &Founding,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(u64),
) -> Result<Restored, RestoreError> {
    let engine = Engine::open(&dir.join(STATE_DIR), options.engine.clone())?;
    let generation = engine.current();
    let restored = Restoring::new(bolt, &generation, founding).run(options, progress)?;
    let digest = restored.revision.unsigned_abs().rotate_left(32) ^ u64::from(restored.hash);
    found_from(&dir.join(RAFT_DIR), founding, digest, |dir| generation.checkpoint(dir))?;
    Ok(restored)
}

/// The directory while it is being written. Removed unless completed.
struct Draft {
    path: PathBuf,
    /// Lock against a second restore into the same directory.
    _held: File,
    parent: PathBuf,
    finished: bool,
}

impl Draft {
    fn make(target: &Path) -> Result<Self, RestoreError> {
        let failed = |source| RestoreError::Directory { dir: target.to_owned(), source };
        let absolute = std::path::absolute(target).map_err(failed)?;
        let (Some(parent), Some(name)) = (absolute.parent(), absolute.file_name()) else {
            return Err(failed(io::ErrorKind::InvalidInput.into()));
        };
        fs::create_dir_all(parent).map_err(failed)?;
        let path = parent.join(format!(".{}.restoring", name.to_string_lossy()));
        let busy = || io::Error::new(io::ErrorKind::ResourceBusy, "another restore writes into it now");
        let hold = |path: &Path| {
            let dir = File::open(path)?;
            match dir.try_lock() {
                // Another process may have replaced the directory before it was locked.
                Ok(()) if fs::metadata(path)?.ino() != dir.metadata()?.ino() => Err(busy()),
                Ok(()) => Ok(dir),
                Err(TryLockError::WouldBlock) => Err(busy()),
                Err(TryLockError::Error(error)) => Err(error),
            }
        };
        if path.exists() {
            let _of_a_run_that_was_cut_off = hold(&path).map_err(failed)?;
            fs::remove_dir_all(&path).map_err(failed)?;
        }
        fs::DirBuilder::new().mode(0o700).create(&path).map_err(failed)?;
        let held = hold(&path).map_err(failed)?;
        Ok(Self { path, _held: held, parent: parent.to_owned(), finished: false })
    }

    fn finish(mut self, target: &Path) -> Result<(), RestoreError> {
        let failed = |source| RestoreError::Directory { dir: target.to_owned(), source };
        let sync = |dir: &Path| File::open(dir).and_then(|dir| dir.sync_all());
        sync(&self.path).map_err(failed)?;
        if target.exists() {
            fs::remove_dir(target).map_err(failed)?; // fails if the directory is not empty
        }
        fs::rename(&self.path, target).map_err(failed)?;
        self.finished = true;
        sync(&self.parent).map_err(failed)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.finished
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "an unfinished directory is left behind");
        }
    }
}

struct Restoring<'a> {
    bolt: &'a Bolt,
    generation: &'a Generation,
    founding: &'a Founding,
    leases: BTreeMap<i64, LeaseRecord>,
    quotas: Planned,
    batch: WriteBatch,
    found: Restored,
}

impl<'a> Restoring<'a> {
    fn new(bolt: &'a Bolt, generation: &'a Generation, founding: &'a Founding) -> Self {
        let (leases, quotas, batch) = (BTreeMap::new(), Planned::new(Arc::default()), WriteBatch::default());
        Self { bolt, generation, founding, leases, quotas, batch, found: Restored::default() }
    }

    fn run(mut self, options: &RestoreOptions, progress: &mut dyn FnMut(u64)) -> io::Result<Restored> {
        self.read_compaction()?;
        self.read_leases()?;
        let mut recent = self.read_changes(progress)?;
        self.read_auth()?;
        self.found.revision = self.found.revision.max(self.found.compact_revision).max(1);
        self.found.revision = self.found.revision.checked_add(options.bump_revision).ok_or_else(too_large)?;
        if self.found.revision > limits::RESTORE_REVISION {
            return Err(too_large());
        }
        if options.mark_compacted {
            self.found.compact_revision = self.found.revision;
            recent = PartialHash::default();
        }
        self.read_quotas()?;
        self.attach_leases()?;
        self.write_quotas()?;
        self.write_state()?;
        let view = self.generation.view()?;
        self.found.hash = hash::hash_kv_with(&view, recent)?;
        // Starts from the hash of the data, so that members restored from different files notice it.
        let fingerprint = Some(Fingerprint { hash: self.found.hash, ..Fingerprint::default() });
        let state = StateRecord { fingerprint, ..view.state.clone() };
        drop(view);
        self.batch.put_cf(self.generation.family(META)?, STATE_KEY, encode_checked(&state));
        self.generation.write(self.batch)?;
        self.generation.flush()?;
        Ok(self.found)
    }

    fn rows(&self, bucket: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        let Some(rows) = self.bolt.bucket(bucket).map_err(unreadable)? else { return Ok(()) };
        for row in rows {
            let (key, value) = row.map_err(unreadable)?;
            visit(&key, &value)?;
        }
        Ok(())
    }

    fn read_compaction(&mut self) -> io::Result<()> {
        let mut compacted = 0;
        self.rows(schema::META, &mut |key, value| {
            if [schema::COMPACT_SCHEDULED, schema::COMPACT_FINISHED].contains(&key) {
                compacted = schema::parse_compaction(value)?.max(compacted);
            }
            Ok(())
        })?;
        self.found.compact_revision = compacted;
        Ok(())
    }

    fn read_leases(&mut self) -> io::Result<()> {
        let mut leases = BTreeMap::new();
        self.rows(schema::LEASE, &mut |_, value| {
            let (id, ttl) = schema::parse_lease(value)?;
            // A snapshot has no stamps, so a migration's marker would hold leases that were never migrated.
            if id == MIGRATION_HOLD_LEASE {
                return Ok(());
            }
            let stamp = leases.len() as u64 + 1;
            leases.insert(id, LeaseRecord { ttl_seconds: ttl.min(limits::LEASE_TTL_MAX), stamp });
            Ok(())
        })?;
        let family = self.generation.family(LEASE)?;
        for (id, record) in &leases {
            self.batch.put_cf(family, lease_key(*id), encode_checked(record));
        }
        self.found.leases = leases.len() as u64;
        self.leases = leases;
        Ok(())
    }

    /// Returns the hash of the changes after the compact revision, which saves reading them again.
    fn read_changes(&mut self, progress: &mut dyn FnMut(u64)) -> io::Result<PartialHash> {
        let (kv, rev) = (self.generation.family(KV)?, self.generation.family(REV)?);
        let mut batch = std::mem::take(&mut self.batch);
        let (mut changes, mut last, mut recent) = (0, None::<ChangeKey>, PartialHash::default());
        // Keys changed in the current revision: each may change only once.
        let mut changed = BTreeSet::new();
        self.rows(schema::KEY, &mut |raw, value| {
            let position = ChangeKey::parse(raw).ok_or_else(|| damaged(schema::KEY))?;
            if last.is_some_and(|last| (last.main, last.sub) >= (position.main, position.sub)) {
                return Err(damaged(schema::KEY));
            }
            if last.is_none_or(|last| last.main != position.main) {
                changed.clear();
            }
            last = Some(position);
            if position.is_revision_bump(value) {
                return Ok(());
            }

            let (key, version) = parse_change(position, value)?;
            if !changed.insert(key.clone()) {
                return Err(changed_twice(position.main));
            }
            batch.put_cf(rev, key::revision(position.main, position.sub), encode_change(&key, &version));
            batch.put_cf(kv, key::version(&key, position.main), version.encode());
            if position.main > self.found.compact_revision {
                recent.add(&key, &version);
            }
            changes += 1;
            if batch.size_in_bytes() >= limits::RESTORE_BATCH {
                self.generation.write(std::mem::take(&mut batch))?;
                progress(changes);
            }
            Ok(())
        })?;
        progress(changes);
        self.batch = batch;
        (self.found.changes, self.found.revision) = (changes, last.map_or(0, |last| last.main));
        Ok(recent)
    }

    fn read_auth(&mut self) -> io::Result<()> {
        let (mut enabled, mut revision) = (false, 1);
        self.rows(schema::AUTH, &mut |key, value| {
            match key {
                schema::AUTH_ENABLED => enabled = value == [1],
                schema::AUTH_REVISION => revision = schema::parse_number(schema::AUTH, value)?.max(1),
                _ => (),
            }
            Ok(())
        })?;
        let mut users: BTreeMap<String, UserRecord> = BTreeMap::new();
        self.rows(schema::AUTH_USERS, &mut |_, value| {
            let (name, record) = schema::parse_user(value, revision)?;
            users.insert(name, record);
            Ok(())
        })?;
        let mut roles = BTreeMap::new();
        self.rows(schema::AUTH_ROLES, &mut |_, value| {
            let (name, role) = schema::parse_role(value)?;
            roles.insert(name, role);
            Ok(())
        })?;
        let meta = self.generation.family(META)?;
        // The file has no signing key for logins. The first leader creates one, and users log in again.
        let head = AuthRecord { enabled, revision, token_key: Bytes::new() };
        self.batch.put_cf(meta, HEAD_KEY, encode_checked(&head));
        for (name, record) in &users {
            self.batch.put_cf(meta, [USER_PREFIX, name.as_bytes()].concat(), encode_checked(record));
        }
        for (name, role) in &roles {
            self.batch.put_cf(meta, [ROLE_PREFIX, name.as_bytes()].concat(), encode_checked(role));
        }
        (self.found.users, self.found.roles) = (users.len() as u64, roles.len() as u64);
        self.found.auth_enabled = enabled;
        Ok(())
    }

    fn read_quotas(&mut self) -> io::Result<()> {
        let (mut quotas, mut found, since) = (Planned::new(Arc::default()), 0, self.found.revision);
        self.rows(schema::QUOTAS, &mut |_, value| {
            let change = QuotaChange { change: Some(quota_change::Change::Set(schema::parse_quota(value)?)) };
            found += 1;
            quotas.change(&change, since).map_err(|_| damaged(schema::QUOTAS))
        })?;
        (self.quotas, self.found.quotas) = (quotas, found);
        Ok(())
    }

    /// Writes the quotas. Their use is known once all keys were visited.
    fn write_quotas(&mut self) -> io::Result<()> {
        let meta = self.generation.family(META)?;
        let quotas = std::mem::replace(&mut self.quotas, Planned::new(Arc::default()));
        let mut batch = WriteBatch::default();
        for (key, row) in quota::rows(&quotas.into_counted()) {
            row.into_iter().for_each(|row| batch.put_cf(meta, &key, row));
        }
        self.generation.write(batch)
    }

    fn write_state(&mut self) -> io::Result<()> {
        let mut alarms = Vec::new();
        self.rows(schema::ALARM, &mut |key, _| {
            alarms.push(schema::parse_alarm(key)?);
            Ok(())
        })?;
        // Alarms for space are left out: the new members check their own.
        alarms.retain(|alarm: &Alarm| alarm.kind == AlarmType::Corrupt as i32);
        alarms.sort_by_key(|alarm| (alarm.kind, alarm.member));
        let state = StateRecord {
            revision: self.found.revision,
            compact_revision: self.found.compact_revision,
            applied_term: self.founding.at.term,
            applied_index: self.founding.at.index,
            has_applied: true,
            lease_stamp: self.leases.len() as u64,
            keys: i64::try_from(self.found.keys).unwrap_or(i64::MAX),
            alarms,
            fingerprint: None,
        };
        let meta = self.generation.family(META)?;
        self.batch.put_cf(meta, STATE_KEY, encode_checked(&state));
        self.batch.put_cf(meta, MEMBERSHIP_KEY, self.founding.membership().map_err(io::Error::other)?);
        self.generation.write(std::mem::take(&mut self.batch))
    }

    /// Attaches keys to their leases, by the live keys: the file does not list it.
    fn attach_leases(&mut self) -> io::Result<()> {
        let family = self.generation.family(LEASE)?;
        self.generation.write(std::mem::take(&mut self.batch))?; // later checks read everything
        let view = self.generation.view()?;
        let mut batch = WriteBatch::default();
        let mut failed = None;
        view.scan(&Interval::From(Bytes::new()), self.found.revision, &mut |row| {
            self.found.keys += 1;
            self.quotas.count(row.key, Size::of(row.key, row.value));
            if row.lease != 0 && self.leases.contains_key(&row.lease) {
                batch.put_cf(family, attachment_key(row.lease, row.key), []);
            } else if row.lease != 0 {
                self.found.without_lease += 1;
            }
            if batch.size_in_bytes() < limits::RESTORE_BATCH {
                return ControlFlow::Continue(());
            }
            failed = self.generation.write(std::mem::take(&mut batch)).err();
            if failed.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        drop(view);
        failed.map_or(Ok(()), Err)?;
        self.generation.write(batch)
    }
}

/// Decodes a row of the bucket `key`, and checks it against its position.
pub(super) fn parse_change(position: ChangeKey, value: &[u8]) -> io::Result<(Bytes, Version)> {
    let KeyValue { key, create_revision, mod_revision, version, value, lease } =
        KeyValue::decode(value).map_err(|_| damaged(schema::KEY))?;
    let live = (!position.deleted).then_some(Live { created: create_revision, version, lease, value });
    let fits = position.deleted || (mod_revision == position.main && create_revision > 0 && version > 0);
    if key.is_empty() || !fits || create_revision > position.main {
        return Err(damaged(schema::KEY));
    }
    Ok((key, Version { modified: position.main, sub: position.sub, live }))
}

pub(super) fn unreadable(error: BoltError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// etcd accepts some transactions that change a key twice. This store has one version of a key for each revision.
fn changed_twice(revision: i64) -> io::Error {
    let text = format!(
        "snapshot: revision {revision} changes a key twice; compact the source past it and save another snapshot, or \
         copy the keys without their history with `pintle store migrate --from-etcd FILE`"
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn too_large() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "the revision would be too large")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_restore_into_same_directory_fails_and_crash_leftovers_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("data");
        let first = Draft::make(&target).unwrap();
        fs::write(first.path.join("row"), "of the first").unwrap();
        let second = Draft::make(&target).err().map(|error| pintle_base::error::Chain(&error).to_string()).unwrap();
        assert!(second.contains("another restore writes into it now"), "{second}");
        first.finish(&target).unwrap();
        assert!(target.join("row").exists());
        fs::remove_dir_all(&target).unwrap();
        fs::create_dir_all(dir.path().join(".data.restoring/left")).unwrap();
        let third = Draft::make(&target).unwrap();
        assert!(!third.path.join("left").exists());
    }
}
