//! Reads past events from disk for watches that are behind.

use std::io;

use bytes::Bytes;
use pintle_base::planted::{self, Bug};

use super::event::event;
use super::{Events, Selector, SharedEvent, WatchBatch, WatchError};
use crate::engine::Engine;
use crate::limits;
use crate::mvcc::key;
use crate::mvcc::lookup::Lookup;
use crate::mvcc::record::{Change, corrupt, decode_change};
use crate::mvcc::view::{Source, View};

/// Changes per read, so that a watch of a quiet key in a busy store frees its thread now and then.
const CHANGES_PER_READ: usize = 20_000;

/// Rows of `kv` that a read may look at to learn which revisions concern its keys. After a failover, thousands of
/// watches of single keys resume at once, and each would otherwise read every change since its start.
const LOOKAHEAD_ROWS: usize = 128;

/// The result of a read: events of whole revisions, and the first revision that was not read.
pub(crate) struct Read {
    pub batch: WatchBatch,
    pub next: i64,
}

/// Reads matching events from revision `from` on, up to a bound, in whole revisions.
pub(super) fn read(engine: &Engine, selector: &Selector, from: i64) -> Result<Read, WatchError> {
    let failed = |error: io::Error| {
        engine.report(&error);
        WatchError::Storage(error.to_string())
    };
    let generation = engine.current();
    let view = generation.view().map_err(failed)?;
    let compacted = view.compacted();
    // A compaction may have overtaken a slow watcher. As in etcd, the watch is cancelled rather than given a gap.
    if from < compacted {
        return Err(WatchError::Compacted { compact_revision: compacted });
    }
    walk(&view, selector, from).map_err(failed)
}

fn walk(view: &View<'_>, selector: &Selector, from: i64) -> io::Result<Read> {
    let mut batch = WatchBatch { revision: from - 1, events: Events::new() };
    let (mut bytes, mut looked_at, mut matched) = (0, 0, 0);
    let mut drops = planted::is(Bug::EventDropped) && view.compacted() > 0;
    let is_far_behind = usize::try_from(view.revision() - from).is_ok_and(|behind| behind > LOOKAHEAD_ROWS);
    let relevant = if is_far_behind { view.revisions_since(&selector.interval, from, LOOKAHEAD_ROWS)? } else { None };
    let mut lookup = Lookup::new(view);
    let mut changes = view.changes(from)?;
    while let Some((raw, change)) = changes.item() {
        let (main, _) = key::parse_revision(raw).ok_or_else(|| corrupt("revision key"))?;
        match relevant.as_ref().map(|relevant| relevant.range(main..).next()) {
            Some(None) => break,
            Some(Some(&next)) if next > main => {
                changes.seek(key::revision(next, 0));
                continue;
            }
            _ => (),
        }
        // A batch ends only between revisions, so that the events of a transaction arrive together (I8).
        if main != batch.revision {
            let full = matched >= limits::WATCH_BATCH_REVISIONS || bytes >= limits::WATCH_BATCH_BYTES;
            if full || looked_at >= CHANGES_PER_READ {
                return Ok(Read { next: main, batch });
            }
            batch.revision = main;
        }
        looked_at += 1;
        let Change { deleted, key: changed, .. } = decode_change(change)?;
        if selector.interval.contains(changed) && selector.wants(deleted) && !std::mem::take(&mut drops) {
            let event = load(view, &mut lookup, selector, main, deleted, changed)?;
            bytes += event.encoded_len();
            matched += 1;
            batch.events.push(event);
        }
        changes.next();
    }
    changes.status().map_err(io::Error::other)?;
    batch.revision = view.revision().max(from - 1);
    Ok(Read { next: batch.revision + 1, batch })
}

fn load(
    view: &View<'_>,
    lookup: &mut Lookup<'_>,
    selector: &Selector,
    main: i64,
    deleted: bool,
    changed: &[u8],
) -> io::Result<SharedEvent> {
    let key = Bytes::copy_from_slice(changed);
    let kv = if deleted {
        None
    } else {
        let version = view.version(changed, main)?.ok_or_else(|| corrupt("history: a version is missing"))?;
        version.to_kv(key.clone())
    };
    // As in etcd, a compacted previous value is silently missing.
    let previous = if selector.prev_kv && main > view.compacted() {
        lookup.version_at(changed, main - 1)?.and_then(|version| version.to_kv(key.clone()))
    } else {
        None
    };
    Ok(event(main, &key, kv, previous).into())
}

#[cfg(test)]
mod tests {
    use pintle_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
    use prost::Message;

    use super::*;
    use crate::command::Operation;
    use crate::mvcc::key::Interval;
    use crate::tests::local::Local;
    use crate::watch::Filters;

    fn put(key: &str) -> Operation {
        Operation::Put(PutRequest { key: key.to_owned().into(), ..PutRequest::default() }.encode_to_vec().into())
    }

    #[test]
    fn narrow_watch_skips_changes_of_other_keys() {
        let local = Local::open();
        let mut changed: Vec<(i64, &str)> = Vec::new();
        for key in ["a", "p/1", "p/2", "a", "z", "p/1"] {
            changed.push((local.one(put(key)).0, key));
            local.apply(&vec![put("busy"); CHANGES_PER_READ / 4]);
        }
        let delete = DeleteRangeRequest { key: "p/2".into(), ..DeleteRangeRequest::default() };
        changed.push((local.one(Operation::DeleteRange(delete.encode_to_vec().into())).0, "p/2"));
        let last = local.one(put("busy")).0;

        let prefix = Interval::Range("p/".into(), "p0".into());
        for interval in [Interval::Key("a".into()), Interval::Key("none".into()), prefix, Interval::From("p".into())] {
            let selector = Selector { interval, filters: Filters::default(), prev_kv: false };
            for from in changed.iter().flat_map(|(revision, _)| [*revision, revision + 1]) {
                let Read { batch, next } = read(&local.store.shared().engine, &selector, from).unwrap();
                let revisions: Vec<i64> =
                    batch.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
                let expected: Vec<i64> = (changed.iter())
                    .filter(|(revision, key)| *revision >= from && selector.interval.contains(key.as_bytes()))
                    .map(|(revision, _)| *revision)
                    .collect();
                assert_eq!((revisions, next), (expected, last + 1), "{:?} from {from}", selector.interval);
            }
        }
    }
}
