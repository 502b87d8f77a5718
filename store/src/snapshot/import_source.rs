//! Reads a snapshot file as the steps of an import (docs/internals/adr/0048). Blocks.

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
                let compacted = ChangeKey::parse(&value).ok_or_else(|| damaged(schema::META))?;
                load.compact_revision = load.compact_revision.max(compacted.main);
            }
            Ok(())
        })?;
        self.rows(schema::KEY, &mut |key, _| {
            load.revision = ChangeKey::parse(&key).ok_or_else(|| damaged(schema::KEY))?.main;
            changes += 1;
            Ok(())
        })?;
        load.revision = load.revision.max(load.compact_revision);
        Ok((load, changes))
    }

    /// Visits every change, oldest first.
    pub fn changes(&self, visit: &mut dyn FnMut(ImportChange) -> io::Result<()>) -> io::Result<()> {
        self.rows(schema::KEY, &mut |position, value| {
            let position = ChangeKey::parse(&position).ok_or_else(|| damaged(schema::KEY))?;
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
