//! The hash of the key space up to a revision. It is computed as etcd does, so that members can be compared, also with
//! an etcd that got the same requests.
//!
//! The result depends on the replicated compact revision, and never on how much history a member has removed: removable
//! versions are left out.

use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::key::{self, Interval};
use super::lookup::Lookup;
use super::record::{Change, Version, corrupt, decode_change};
use super::view::{Source, View};

/// First input of etcd's hash: the name of the bucket with the keys.
const BUCKET: &[u8] = b"key";

/// The CRC-32C over a sequence of changes, as a part of [`hash_kv`].
#[derive(Clone, Copy, Default)]
pub(crate) struct PartialHash {
    crc: u32,
    bytes: usize,
}

impl PartialHash {
    pub fn add(&mut self, key: &[u8], version: &Version) {
        let position = key::etcd_revision(version.modified, version.sub, version.live.is_none());
        for input in [position, version.to_stored_kv(key).encode_to_vec()] {
            self.crc = crc32c::crc32c_append(self.crc, &input);
            self.bytes += input.len();
        }
    }

    /// The CRC of an input whose CRC is `before`, followed by these changes.
    fn after(self, before: u32) -> u32 {
        crc32c::crc32c_combine(before, self.crc, self.bytes)
    }
}

/// The CRC-32C over all retained changes up to `revision`.
///
/// Of the changes up to the compact revision it counts those that a compaction at `revision` would keep. If no key
/// lives at `revision`, it counts those that the last compaction kept. `pace` is called for every change and may stop
/// the read.
pub(crate) fn hash_kv(view: &View<'_>, revision: i64, pace: impl Fn(usize) -> ControlFlow<()>) -> io::Result<u32> {
    if revision < 0 {
        return Ok(crc32c::crc32c(BUCKET)); // negative revisions come before any change
    }
    Ok(hash_changes(view, revision, revision, pace)?.after(crc32c::crc32c(BUCKET)))
}

/// [`hash_kv`] at the view's revision, for a caller that has hashed all changes after the compact revision as `recent`.
pub(crate) fn hash_kv_with(view: &View<'_>, recent: PartialHash) -> io::Result<u32> {
    let compacted = hash_changes(view, view.revision(), view.compacted(), |_| ControlFlow::Continue(()))?;
    Ok(recent.after(compacted.after(crc32c::crc32c(BUCKET))))
}

/// The part of the hash at `revision` that covers the changes up to `last`.
fn hash_changes(
    view: &View<'_>,
    revision: i64,
    last: i64,
    pace: impl Fn(usize) -> ControlFlow<()>,
) -> io::Result<PartialHash> {
    let compacted = view.compacted();
    let kept_at = if anything_lives(view, revision)? { revision } else { compacted };
    let (mut hash, mut lookup) = (PartialHash::default(), Lookup::new(view));
    let mut changes = view.changes(0)?;
    while let Some((raw, change)) = changes.item() {
        let (main, _) = key::parse_revision(raw).ok_or_else(|| corrupt("revision key"))?;
        if main > last {
            break;
        }
        let Change { deleted, key: changed, .. } = decode_change(change)?;
        let kept = match (main > compacted, deleted) {
            (true, _) => view.version(changed, main)?,
            (false, false) => lookup.version_at(changed, kept_at)?.filter(|newest| newest.modified == main),
            (false, true) => None,
        };
        if let Some(version) = kept {
            hash.add(changed, &version);
        }
        if pace(change.len()).is_break() {
            break;
        }
        changes.next();
    }
    changes.status().map_err(io::Error::other)?;
    Ok(hash)
}

fn anything_lives(view: &View<'_>, at: i64) -> io::Result<bool> {
    let mut found = false;
    view.scan(&Interval::From(Bytes::new()), at, &mut |_| {
        found = true;
        ControlFlow::Break(())
    })?;
    Ok(found)
}
