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
use super::record::{Change, corrupt, decode_change};
use super::view::{Source, View};

/// First input of etcd's hash: the name of the bucket with the keys.
const BUCKET: &[u8] = b"key";

/// The CRC-32C over all retained changes up to `revision`.
///
/// Of the changes up to the compact revision it counts those that a compaction at `revision` would keep. If no key
/// lives at `revision`, it counts those that the last compaction kept. `pace` is called for every change and may stop
/// the read.
pub(crate) fn hash_kv(view: &View<'_>, revision: i64, pace: impl Fn(usize) -> ControlFlow<()>) -> io::Result<u32> {
    if revision < 0 {
        return Ok(crc32c::crc32c(BUCKET)); // negative revisions come before any change
    }
    let compacted = view.compacted();
    let kept_at = if anything_lives(view, revision)? { revision } else { compacted };
    let mut sum = crc32c::crc32c(BUCKET);
    let mut changes = view.changes(0)?;
    while let Some((raw, change)) = changes.item() {
        let (main, sub) = key::parse_revision(raw).ok_or_else(|| corrupt("revision key"))?;
        if main > revision {
            break;
        }
        let Change { deleted, key: changed, .. } = decode_change(change)?;
        let kept = main > compacted || (!deleted && view.is_newest(changed, main, kept_at)?);
        if kept && let Some(version) = view.version(changed, main)? {
            sum = crc32c::crc32c_append(sum, &key::etcd_revision(main, sub, deleted));
            sum = crc32c::crc32c_append(sum, &version.to_stored_kv(changed).encode_to_vec());
        }
        if pace(change.len()).is_break() {
            break;
        }
        changes.next();
    }
    changes.status().map_err(io::Error::other)?;
    Ok(sum)
}

fn anything_lives(view: &View<'_>, at: i64) -> io::Result<bool> {
    let mut found = false;
    view.scan(&Interval::From(Bytes::new()), at, &mut |_| {
        found = true;
        ControlFlow::Break(())
    })?;
    Ok(found)
}
