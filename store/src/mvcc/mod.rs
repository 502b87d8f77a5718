//! The MVCC key space on disk: keys, records, consistent views, range reads, hashes, and physical compaction.
//!
//! Every put or delete adds a version under its revision, and never overwrites one, so readers need no locks. The `kv`
//! column family orders versions by key, for ranges; `rev` orders the same changes by revision, for watches. Nothing
//! here changes the state, except that the scrub removes versions that can no longer be read.

mod digests;
pub(crate) mod hash;
pub(crate) mod head;
pub mod key;
pub(crate) mod lookup;
pub(crate) mod pieces;
pub(crate) mod range;
pub(crate) mod record;
mod removal;
pub(crate) mod scrub;
mod tombstones;
pub(crate) mod view;
