//! Support for the bugs that test builds inject on purpose ([`pintle_base::planted`]).

use std::io;

use pintle_base::planted::{self, Bug};
use rocksdb::{IteratorMode, WriteBatch};

use crate::engine::{Generation, KV, REV};
use crate::mvcc::key;
use crate::mvcc::record::{corrupt, decode_change};

/// Takes the last write out of a snapshot that was just installed, in a build with that bug.
pub(crate) fn shorten(generation: &Generation) -> io::Result<()> {
    if !planted::is(Bug::ShortSnapshot) {
        return Ok(());
    }
    let (kv, rev) = (generation.family(KV)?, generation.family(REV)?);
    let Some(last) = generation.db().iterator_cf(rev, IteratorMode::End).next() else { return Ok(()) };
    let (revision, change) = last.map_err(io::Error::other)?;
    let (main, _) = key::parse_revision(&revision).ok_or_else(|| corrupt("revision key"))?;
    let mut batch = WriteBatch::default();
    batch.delete_cf(kv, key::version(decode_change(&change)?.key, main));
    batch.delete_cf(rev, &revision);
    generation.write(batch)
}
