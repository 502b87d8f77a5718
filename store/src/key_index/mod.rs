//! The key index: the live keys of some spans in memory, without their values. Scans of those spans pass over no deleted
//! keys and no removed versions, and counts read no values (docs/internals/adr/0086).
//!
//! Only spans that were expensive to scan are indexed, so neither memory nor the time to start grows with the database.
//! The first such scan registers a *segment*, which from then on collects the changes of its span. The next scan loads
//! the keys into it, and later ones are served by it.
//!
//! Always holds: a scan gets exactly what its view of the database has at its revision. The apply thread reports changes
//! before it writes them, so a segment is never behind a view. Where an entry is ahead of the scan's revision, the view is
//! asked for that key. So no result depends on what is indexed (I4).

mod scan;
mod segment;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

pub(crate) use self::scan::{Detail, Session};
use self::segment::{Loaded, Segment};
use self::survey::Surveyed;
use crate::apply::Change;
use crate::limits;
use crate::mvcc::key::Span;
use crate::mvcc::record::Row;

pub(crate) struct KeyIndex {
    inner: Mutex<Inner>,
}

#[derive(Clone, Copy)]
struct Sizes {
    bytes: usize,
    /// Keys of a new segment. One with twice as many entries is split.
    keys: usize,
    /// A span of small values is indexed from this many keys on, and any other from this many bytes of values.
    keys_least: usize,
    value_bytes_least: usize,
    /// Bytes of values in the span of a new segment. A load ends after twice as many bytes of keys and values.
    load_bytes: usize,
    dead_rows_least: u64,
    dead_rows_per_key: u64,
    /// A segment with this many deletions forgets those that are `deletion_revisions` old.
    deletions: usize,
    deletion_revisions: i64,
}

impl Sizes {
    fn is_sparse(self, keys: usize, dead_rows: u64) -> bool {
        dead_rows >= self.dead_rows_least + self.dead_rows_per_key * keys as u64
    }
}

struct Inner {
    sizes: Sizes,
    /// Segments by their first key. They do not overlap.
    segments: BTreeMap<Bytes, Slot>,
    bytes: usize,
    /// The revision of the last reported change, which may not be written yet.
    revision: i64,
    /// Differs for each state; `None` while the state is being replaced.
    epoch: Option<u64>,
    epochs: u64,
    /// Logical clock for LRU eviction.
    clock: u64,
    /// `clock` at the last call of [`KeyIndex::age`].
    aged: u64,
}

struct Slot {
    /// Copied on write, so that scans need no lock.
    segment: Arc<Segment>,
    used: u64,
}

/// What the index has at a key.
struct Found {
    segment: Option<Arc<Segment>>,
    /// The end of that segment, or else the start of the next.
    end: Option<Bytes>,
}

impl KeyIndex {
    /// Returns an index that stays empty until [`Self::open`].
    pub fn new() -> Arc<Self> {
        Self::with(Sizes {
            bytes: limits::KEY_INDEX_BYTES,
            keys: limits::KEY_SEGMENT_KEYS,
            keys_least: limits::KEY_SEGMENT_KEYS_LEAST,
            value_bytes_least: limits::KEY_SEGMENT_VALUE_BYTES_LEAST,
            load_bytes: limits::KEY_SEGMENT_LOAD_BYTES,
            dead_rows_least: limits::KEY_SEGMENT_DEAD_ROWS,
            dead_rows_per_key: limits::KEY_SEGMENT_DEAD_ROWS_PER_KEY,
            deletions: limits::KEY_SEGMENT_DELETIONS,
            deletion_revisions: limits::KEY_SEGMENT_DELETION_REVISIONS,
        })
    }

    fn with(sizes: Sizes) -> Arc<Self> {
        let segments = BTreeMap::new();
        let inner = Inner { sizes, segments, bytes: 0, revision: 0, epoch: None, epochs: 0, clock: 0, aged: 0 };
        Arc::new(Self { inner: Mutex::new(inner) })
    }

    /// Empties the index before the state is replaced.
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.segments.clear();
        inner.bytes = 0;
        inner.epoch = None;
    }

    /// Lets the index fill again, from a state that is at `revision`.
    pub fn open(&self, revision: i64) {
        self.close();
        let mut inner = self.inner.lock();
        inner.revision = revision;
        inner.epochs += 1;
        inner.epoch = Some(inner.epochs);
    }

    /// Records changes that are about to be written.
    pub fn record(&self, changes: &[Change]) {
        let Some(last) = changes.last() else { return };
        let mut inner = self.inner.lock();
        inner.revision = last.version.modified;
        for change in changes {
            inner.set(&Row::of(&change.key, &change.version));
        }
        inner.shrink();
    }

    /// Drops the segments that no scan has used since the call before.
    pub fn age(&self) {
        let mut inner = self.inner.lock();
        let aged = inner.aged;
        inner.aged = inner.clock;
        inner.segments.retain(|_, slot| slot.used > aged);
        // RocksDB drops dead rows over time. If they are still there, the next scan counts them again.
        for slot in inner.segments.values_mut() {
            Arc::make_mut(&mut slot.segment).dead_rows /= 2;
        }
        inner.bytes = inner.segments.values().map(|slot| slot.segment.bytes()).sum();
    }

    /// Begins a read. Take the view of the current state after this call.
    pub fn begin(self: &Arc<Self>) -> Session {
        let inner = self.inner.lock();
        Session::new(Arc::clone(self), inner.epoch, inner.sizes)
    }
}

impl Inner {
    fn set(&mut self, row: &Row<'_>) {
        let Some(from) = self.segment_with(row.key) else { return };
        let sizes = self.sizes;
        let is_full = self.modify(&from, |segment| {
            segment.set(row);
            segment.len() > 2 * sizes.keys
        });
        if is_full == Some(true) {
            self.purge(&from);
            self.split_if_full(&from);
        }
    }

    fn find(&mut self, key: &[u8], detail: Detail) -> Found {
        let Some(from) = self.segment_with(key) else {
            return Found { segment: None, end: self.segment_after(key) };
        };
        self.purge(&from);
        while self.merge_with_next(&from) {}

        self.clock += 1;
        let Some(slot) = self.segments.get_mut(&from) else { return Found { segment: None, end: None } };
        let end = slot.segment.span.to.clone();
        if detail == Detail::Values && !slot.segment.is_sparse(self.sizes) {
            return Found { segment: None, end };
        }
        slot.used = self.clock;
        Found { segment: Some(Arc::clone(&slot.segment)), end }
    }

    /// Begins to collect the changes of a span, or of its part before the next segment.
    fn register(&mut self, surveyed: &Surveyed) {
        if let Some(from) = self.segment_with(&surveyed.span.from) {
            self.modify(&from, |segment| segment.dead_rows = segment.dead_rows.max(surveyed.dead_rows));
            return;
        }

        let gap = Span { from: surveyed.span.from.clone(), to: self.segment_after(&surveyed.span.from) };
        let Span { from, to } = surveyed.span.intersection(&gap);
        // Copies, because the keys of a request keep all of it in memory.
        let span = Span { from: Bytes::copy_from_slice(&from), to: to.map(|to| Bytes::copy_from_slice(&to)) };
        if !span.has(&span.from) {
            return;
        }

        self.clock += 1;
        self.insert(Segment::unloaded(span, self.revision, surveyed.dead_rows), self.clock);
        self.shrink();
    }

    fn load(&mut self, loaded: Loaded) {
        // Since the scan found the segment, another one may have loaded it, or it may have been replaced.
        let from = loaded.span.from.clone();
        let is_wanted = |slot: &Slot| !slot.segment.is_loaded && slot.segment.since <= loaded.revision;
        if self.segments.get(&from).is_some_and(is_wanted) {
            self.modify(&from, |segment| segment.load(loaded));
            self.shrink();
        }
    }

    /// Recent deletions stay, for reads whose view is a moment old.
    fn purge(&mut self, from: &Bytes) {
        let through = self.revision - self.sizes.deletion_revisions;
        if self.segments.get(from).is_some_and(|slot| slot.segment.has_deletions_through(through, self.sizes)) {
            self.modify(from, |segment| segment.purge(through));
        }
    }

    fn split_if_full(&mut self, from: &Bytes) {
        let Some(slot) = self.segments.get(from).filter(|slot| slot.segment.len() > 2 * self.sizes.keys) else {
            return;
        };
        let used = slot.used;
        if let Some(upper) = self.modify(from, Segment::split) {
            self.insert(upper, used);
        }
    }

    /// Without merging, a queue would leave a trail of empty segments. Returns whether it merged.
    fn merge_with_next(&mut self, from: &Bytes) -> bool {
        let Some(slot) = self.segments.get(from).filter(|slot| slot.segment.is_loaded) else { return false };
        let Some(next_from) = slot.segment.span.to.clone() else { return false };
        let room = self.sizes.keys.saturating_sub(slot.segment.len());

        self.purge(&next_from);
        let fits = |next: &Slot| next.segment.is_loaded && next.segment.len() <= room;
        if !self.segments.get(&next_from).is_some_and(fits) {
            return false;
        }
        let Some(next) = self.remove(&next_from) else { return false };
        self.modify(from, |segment| segment.append(&next));
        true
    }

    /// Drops the segments unused for longest, until an eighth of the budget is free.
    fn shrink(&mut self) {
        if self.bytes <= self.sizes.bytes {
            return;
        }
        let mut by_use: Vec<(u64, Bytes)> =
            self.segments.iter().map(|(from, slot)| (slot.used, from.clone())).collect();
        by_use.sort_unstable();
        for (_, from) in by_use {
            if self.bytes <= self.sizes.bytes / 8 * 7 {
                break;
            }
            self.remove(&from);
        }
    }

    /// The first key of the segment that has `key`.
    fn segment_with(&self, key: &[u8]) -> Option<Bytes> {
        let (from, slot) = self.segments.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        slot.segment.span.has(key).then(|| from.clone())
    }

    fn segment_after(&self, key: &[u8]) -> Option<Bytes> {
        let (from, _) = self.segments.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next()?;
        Some(from.clone())
    }

    fn modify<T>(&mut self, from: &Bytes, change: impl FnOnce(&mut Segment) -> T) -> Option<T> {
        let segment = Arc::make_mut(&mut self.segments.get_mut(from)?.segment);
        self.bytes -= segment.bytes();
        let result = change(segment);
        self.bytes += segment.bytes();
        Some(result)
    }

    fn insert(&mut self, segment: Segment, used: u64) {
        self.bytes += segment.bytes();
        self.segments.insert(segment.span.from.clone(), Slot { segment: Arc::new(segment), used });
    }

    fn remove(&mut self, from: &Bytes) -> Option<Arc<Segment>> {
        let slot = self.segments.remove(from)?;
        self.bytes -= slot.segment.bytes();
        Some(slot.segment)
    }
}
