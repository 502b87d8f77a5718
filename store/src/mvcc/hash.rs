//! The hash of the key space up to a revision. It is computed as etcd does, so that members can be compared, also with
//! an etcd that got the same requests.
//!
//! The result depends on the replicated compact revision, and never on how much history a member has removed: removable
//! versions are left out.

use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::digests::{self, Digest};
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

    let kept_at = kept_at(view, revision)?;
    let hash = match digests::scan(view, kept_at, revision, &pace)? {
        Some(digests) => hash_digests(view, &digests, pace)?,
        None => hash_changes(view, kept_at, revision, pace)?,
    };
    Ok(hash.after(crc32c::crc32c(BUCKET)))
}

/// [`hash_kv`] at the view's revision, for a caller that has hashed all changes after the compact revision as `recent`.
pub(crate) fn hash_kv_with(view: &View<'_>, recent: PartialHash) -> io::Result<u32> {
    let compacted =
        hash_changes(view, kept_at(view, view.revision())?, view.compacted(), |_| ControlFlow::Continue(()))?;
    Ok(recent.after(compacted.after(crc32c::crc32c(BUCKET))))
}

/// The revision whose keys the hash at `revision` includes from before the compaction.
fn kept_at(view: &View<'_>, revision: i64) -> io::Result<i64> {
    Ok(if anything_lives(view, revision)? { revision } else { view.compacted() })
}

/// Combines the digests of the changes that `rev` has, so that a member whose `rev` lacks one gets another hash.
fn hash_digests(
    view: &View<'_>,
    digests: &[Digest],
    pace: impl Fn(usize) -> ControlFlow<()>,
) -> io::Result<PartialHash> {
    let mut hash = PartialHash::default();
    let mut digests = digests.iter().peekable();
    let mut changes = view.changes(0)?;
    while let (Some((raw, change)), Some(digest)) = (changes.item(), digests.peek()) {
        let position = key::parse_revision(raw).ok_or_else(|| corrupt("revision key"))?;
        if position == digest.position && crc32c::crc32c(decode_change(change)?.key) == digest.key_crc {
            hash.crc = digest.after(hash.crc);
            hash.bytes += digest.bytes as usize;
        }

        if position >= digest.position {
            digests.next();
        } else if pace(0).is_break() {
            break;
        } else {
            changes.next();
        }
    }
    changes.status().map_err(io::Error::other)?;
    Ok(hash)
}

/// The part of a hash that covers the changes up to `last`.
fn hash_changes(
    view: &View<'_>,
    kept_at: i64,
    last: i64,
    pace: impl Fn(usize) -> ControlFlow<()>,
) -> io::Result<PartialHash> {
    let compacted = view.compacted();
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

#[cfg(test)]
mod tests {
    use pintle_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

    use super::*;
    use crate::command::Operation;
    use crate::mvcc::scrub;
    use crate::tests::local::Local;

    #[test]
    fn scan_in_key_order_gives_the_hash_of_lookups_in_revision_order() {
        let local = Local::open();
        let go_on = |_| ControlFlow::Continue(());
        for step in 0..60_usize {
            let key = Bytes::from(format!("k{}", step * 7 % 5));
            let operation = if step % 4 == 3 {
                // Sometimes no key is left.
                let delete = DeleteRangeRequest { key, range_end: "l".into(), prev_kv: false };
                Operation::DeleteRange(delete.encode_to_vec().into())
            } else {
                let put = PutRequest { key, value: vec![b'v'; step * 150].into(), ..PutRequest::default() };
                Operation::Put(put.encode_to_vec().into())
            };
            let (revision, _) = local.one(operation);
            if step % 9 == 8 {
                local.one(Operation::Compact(revision - 2));
            }
            if step % 18 == 17 {
                scrub::run_now(local.engine(), true).unwrap();
            }

            let generation = local.engine().current();
            let view = generation.view().unwrap();
            for at in view.compacted().max(1)..=revision {
                let by_lookups = hash_changes(&view, kept_at(&view, at).unwrap(), at, go_on).unwrap();
                let expected = by_lookups.after(crc32c::crc32c(BUCKET));
                assert_eq!(hash_kv(&view, at, go_on).unwrap(), expected, "step {step}, revision {at}");
            }
        }
    }
}
