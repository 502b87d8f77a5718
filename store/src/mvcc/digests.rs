//! The CRCs of single changes, from one scan of `kv`. etcd's hash takes the changes in revision order, in which each value
//! would cost a lookup and the decompression of a block.
//!
//! A CRC is affine: appending some bytes gives the result of appending as many zeros, XOR a term that depends only on
//! those bytes. So that term can be computed in any order.

use std::io;
use std::ops::ControlFlow;

use super::key;
use super::record::{Row, corrupt};
use super::view::{Source, View};
use crate::limits;

/// The part that one change has in a hash.
#[derive(Clone, Copy)]
pub(super) struct Digest {
    /// Revision and sub-revision.
    pub position: (i64, i64),
    pub key_crc: u32,
    term: u32,
    pub bytes: u32,
}

impl Digest {
    fn of(row: Row<'_>, buffer: &mut Vec<u8>) -> Self {
        buffer.clear();
        buffer.extend(key::etcd_revision(row.modified, row.sub, !row.live));
        // etcd stores only the key of a deletion.
        let stored = if row.live { row } else { Row { modified: 0, ..row } };
        stored.encode(buffer);

        let term = crc32c::crc32c(buffer) ^ append_zeros(0, buffer.len());
        Self { position: (row.modified, row.sub), key_crc: crc32c::crc32c(row.key), term, bytes: buffer.len() as u32 }
    }

    /// The CRC of an input whose CRC is `before`, followed by this change.
    pub fn after(self, before: u32) -> u32 {
        append_zeros(before, self.bytes as usize) ^ self.term
    }
}

fn append_zeros(mut crc: u32, mut count: usize) -> u32 {
    static ZEROS: [u8; 4096] = [0; 4096];
    while count > 0 {
        let length = count.min(ZEROS.len());
        crc = crc32c::crc32c_append(crc, &ZEROS[..length]);
        count -= length;
    }
    crc
}

/// The digests of the changes up to `last` that a hash includes, in revision order. Of those up to the compact revision,
/// these are the puts that are the newest of their key at `kept_at`. `None` if there are too many rows to hold in memory.
pub(super) fn scan(
    view: &View<'_>,
    kept_at: i64,
    last: i64,
    pace: &dyn Fn(usize) -> ControlFlow<()>,
) -> io::Result<Option<Vec<Digest>>> {
    let compacted = view.compacted();
    if view.key_count().max(view.revision() - compacted) > limits::HASH_SCAN_ROWS {
        return Ok(None);
    }

    let mut digests = Vec::new();
    let mut key = Vec::new();
    let mut previous_key = Vec::new();
    let mut buffer = Vec::new();
    let mut is_superseded = false;
    let mut versions = view.every_version(&[])?;
    while let Some((raw, value)) = versions.item() {
        let modified = key::parse_version(raw, &mut key).ok_or_else(|| corrupt("version key"))?;
        if key != previous_key {
            previous_key.clone_from(&key);
            is_superseded = false;
        }

        let row = Row::parse(&key, modified, value)?;
        let is_kept = modified > compacted || (row.live && !is_superseded);
        if is_kept && modified <= last {
            digests.push(Digest::of(row, &mut buffer));
        }
        is_superseded |= modified <= kept_at;

        if digests.len() as i64 > limits::HASH_SCAN_ROWS {
            return Ok(None);
        }
        if pace(raw.len() + value.len()).is_break() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        versions.next();
    }
    versions.status().map_err(io::Error::other)?;

    digests.sort_unstable_by_key(|digest| digest.position);
    Ok(Some(digests))
}
