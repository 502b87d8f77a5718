//! Reads the keys of a snapshot file without restoring it.

use std::io;
use std::path::Path;

use bytes::Bytes;

use super::restore::{parse_change, unreadable};
use super::schema::{self, ChangeKey, damaged};
use crate::bolt::Bolt;

/// Calls `visit` with every change that the file keeps, oldest first: the key, and its value unless it was deleted.
/// Returns the file's revision. Checks the checksum first. Blocks.
pub fn scan(file: &Path, visit: &mut dyn FnMut(Bytes, Option<Bytes>)) -> io::Result<i64> {
    let bolt = Bolt::open_snapshot(file, true).map_err(unreadable)?;
    let mut revision = 1;
    for row in bolt.bucket(schema::META).map_err(unreadable)?.into_iter().flatten() {
        let (key, value) = row.map_err(unreadable)?;
        if [schema::COMPACT_SCHEDULED, schema::COMPACT_FINISHED].contains(&&key[..]) {
            revision = revision.max(schema::parse_compaction(&value)?);
        }
    }
    for row in bolt.bucket(schema::KEY).map_err(unreadable)?.into_iter().flatten() {
        let (position, value) = row.map_err(unreadable)?;
        let position = ChangeKey::parse(&position).ok_or_else(|| damaged(schema::KEY))?;
        revision = revision.max(position.main);
        if position.is_revision_bump(&value) {
            continue;
        }
        let (key, version) = parse_change(position, &value)?;
        visit(key, version.live.map(|live| live.value));
    }
    Ok(revision)
}
