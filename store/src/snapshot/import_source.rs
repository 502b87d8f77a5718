//! Reads a snapshot file as the steps of an import (docs/internals/adr/0048). Blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use pintle_proto::store_v1::{ImportAuth, ImportChange, ImportLoad};

use super::restore::{parse_change, unreadable};
use super::schema::{self, ChangeKey, damaged};
use crate::bolt::Bolt;

/// A snapshot whose checksum was verified.
pub struct ImportSource(Bolt);

impl ImportSource {
    pub fn open(file: &Path) -> io::Result<Self> {
        Bolt::open_snapshot(file, true).map(Self).map_err(unreadable)
    }

    /// Returns the snapshot's revisions, and the number of its changes.
    pub fn outline(&self) -> io::Result<(ImportLoad, u64)> {
        let (mut load, mut changes) = (ImportLoad { revision: 1, compact_revision: 0 }, 0);
        self.rows(schema::META, &mut |key, value| {
            if [schema::COMPACT_SCHEDULED, schema::COMPACT_FINISHED].contains(&&key[..]) {
                load.compact_revision = load.compact_revision.max(schema::parse_compaction(&value)?);
            }
            Ok(())
        })?;
        self.rows(schema::KEY, &mut |key, value| {
            let position = ChangeKey::parse(&key).ok_or_else(|| damaged(schema::KEY))?;
            load.revision = position.main;
            changes += u64::from(!position.is_revision_bump(&value));
            Ok(())
        })?;
        load.revision = load.revision.max(load.compact_revision);
        Ok((load, changes))
    }

    /// Visits every change, oldest first.
    pub fn changes(&self, visit: &mut dyn FnMut(ImportChange) -> io::Result<()>) -> io::Result<()> {
        self.rows(schema::KEY, &mut |position, value| {
            let position = ChangeKey::parse(&position).ok_or_else(|| damaged(schema::KEY))?;
            if position.is_revision_bump(&value) {
                return Ok(());
            }
            let (key, stored) = parse_change(position, &value)?;
            let mut change =
                ImportChange { revision: position.main, sub: position.sub, key, ..ImportChange::default() };
            if let Some(live) = stored.live {
                (change.version, change.create_revision) = (live.version, live.created);
                (change.lease, change.value) = (live.lease, live.value);
            }
            visit(change)
        })
    }

    /// Internal. Returns the `HashKV` and the number of keys at `revision` of a store that has imported the snapshot and
    /// is compacted at `compacted`. Unlike etcd's hash, it omits the row of a revision bump, which is not imported.
    #[doc(hidden)]
    pub fn hash_and_count(&self, revision: i64, compacted: i64) -> io::Result<(u32, usize)> {
        // The same choice of compacted changes as in `mvcc::hash`.
        let mut retained = self.live_at(revision)?;
        let keys = retained.len();
        if retained.is_empty() {
            retained = self.live_at(compacted)?;
        }

        let mut hash = crc32c::crc32c(schema::KEY);
        self.rows(schema::KEY, &mut |key, value| {
            let position = ChangeKey::parse(&key).ok_or_else(|| damaged(schema::KEY))?;
            let is_recent = position.main > compacted && position.main <= revision;
            let is_kept = is_recent || retained.contains(&(position.main, position.sub));
            if is_kept && !position.is_revision_bump(&value) {
                hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &value);
            }
            Ok(())
        })?;
        Ok((hash, keys))
    }

    /// Returns the position of the last change of each key that exists at `revision`.
    fn live_at(&self, revision: i64) -> io::Result<BTreeSet<(i64, i64)>> {
        let mut live: BTreeMap<Bytes, (i64, i64)> = BTreeMap::new();
        self.changes(&mut |change| {
            if change.revision > revision {
                return Ok(());
            }
            if change.version > 0 {
                live.insert(change.key, (change.revision, change.sub));
            } else {
                live.remove(&change.key);
            }
            Ok(())
        })?;
        Ok(live.into_values().collect())
    }

    pub fn auth(&self) -> io::Result<ImportAuth> {
        let mut auth = ImportAuth { revision: 1, ..ImportAuth::default() };
        self.rows(schema::AUTH, &mut |key, value| {
            match &key[..] {
                schema::AUTH_ENABLED => auth.enabled = value[..] == [1],
                schema::AUTH_REVISION => auth.revision = schema::parse_number(schema::AUTH, &value)?.max(1),
                _ => (),
            }
            Ok(())
        })?;
        for (bucket, rows) in [(schema::AUTH_USERS, &mut auth.users), (schema::AUTH_ROLES, &mut auth.roles)] {
            self.rows(bucket, &mut |_, value| {
                rows.push(value);
                Ok(())
            })?;
        }
        Ok(auth)
    }

    fn rows(&self, bucket: &[u8], visit: &mut dyn FnMut(Bytes, Bytes) -> io::Result<()>) -> io::Result<()> {
        for row in self.0.bucket(bucket).map_err(unreadable)?.into_iter().flatten() {
            let (key, value) = row.map_err(unreadable)?;
            visit(key, value)?;
        }
        Ok(())
    }
}
