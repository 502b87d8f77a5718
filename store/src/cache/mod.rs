//! The range cache: newest versions of recently listed keys, in memory and in key order. A list costs only what it
//! returns, however many old versions its keys have.
//!
//! The key space is cached in parts of some hundred keys. Each part holds the rows of one revision and the changes
//! since. The apply thread reports changes before they are written; readers add the parts that they had to read from
//! the database, and rebuild parts with many changes. Parts that are written more often than read are dropped.
//!
//! Always holds: a read gets from here exactly what its view of the database has at its revision. A part has every
//! change since it was read, because a reader registers for changes before it takes its view. Applying never depends on
//! this cache (I4).

mod part;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use self::part::{Changed, Draft, Part};
use crate::apply::Change;
use crate::limits;
use crate::mvcc::key::{Interval, Span, successor};
use crate::mvcc::record::Row;
use crate::mvcc::view::Visit;

pub(crate) struct RangeCache {
    inner: Mutex<Inner>,
    sizes: Sizes,
}

#[derive(Clone, Copy)]
struct Sizes {
    /// Bytes of the whole cache.
    bytes: usize,
    /// Rows and bytes of a new part. With fewer rows than `rows_least` none is made.
    rows: usize,
    rows_least: usize,
    part_bytes: usize,
    /// Number of changes after which readers rebuild a part, and after which it is dropped.
    changes: usize,
    changes_most: usize,
    /// Number and bytes of recent changes kept for reads under way.
    recent: usize,
    recent_bytes: usize,
}

struct Inner {
    /// Parts by their first key. They do not overlap.
    parts: BTreeMap<Bytes, CachedPart>,
    bytes: usize,
    /// Recent changes: all since the oldest running read began, and at least the latest batch, which may not be written
    /// yet.
    recent: VecDeque<Changed>,
    recent_bytes: usize,
    /// Sequence numbers of the first change in `recent`, and of the first change of the latest batch.
    first: u64,
    last: u64,
    /// Reads under way, by the number of the first change that each may miss.
    reading: BTreeMap<u64, usize>,
    /// Changes whenever the cache was emptied; `None` while the state is being replaced.
    epoch: Option<u64>,
    epochs: u64,
    /// Logical clock for LRU eviction.
    clock: u64,
    /// `clock` at the last call of [`RangeCache::age`].
    aged: u64,
}

struct CachedPart {
    part: Part,
    used: u64,
}

impl RangeCache {
    pub fn new() -> Arc<Self> {
        Self::with(Sizes {
            bytes: limits::RANGE_CACHE_BYTES,
            rows: limits::CACHED_PART_ROWS,
            rows_least: limits::CACHED_PART_ROWS_LEAST,
            part_bytes: limits::CACHED_PART_BYTES,
            changes: limits::CACHED_PART_CHANGES,
            changes_most: limits::CACHED_PART_CHANGES_MOST,
            recent: limits::CACHE_RECENT_CHANGES,
            recent_bytes: limits::CACHE_RECENT_BYTES,
        })
    }

    fn with(sizes: Sizes) -> Arc<Self> {
        let inner = Inner {
            parts: BTreeMap::new(),
            bytes: 0,
            recent: VecDeque::new(),
            recent_bytes: 0,
            first: 0,
            last: 0,
            reading: BTreeMap::new(),
            epoch: Some(0),
            epochs: 0,
            clock: 0,
            aged: 0,
        };
        Arc::new(Self { inner: Mutex::new(inner), sizes })
    }

    /// Empties the cache before the state is replaced. It stays empty until [`RangeCache::open`].
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.parts.clear();
        inner.bytes = 0;
        inner.first += inner.recent.len() as u64;
        inner.last = inner.first;
        inner.recent.clear();
        inner.recent_bytes = 0;
        inner.epoch = None;
    }

    /// Lets the cache fill again, from the new state.
    pub fn open(&self) {
        let mut inner = self.inner.lock();
        inner.epochs += 1;
        inner.epoch = Some(inner.epochs);
    }

    /// Records changes that are about to be written, before any reader can see them. All earlier batches are written by
    /// now.
    pub fn record(&self, changes: &[Change]) {
        let mut inner = self.inner.lock();
        inner.last = inner.first + inner.recent.len() as u64;
        for change in changes {
            let changed = Changed { key: change.key.clone(), version: change.version.clone() };
            inner.change(&changed, self.sizes, |_| true);
            inner.recent_bytes += changed.bytes();
            inner.recent.push_back(changed);
        }
        inner.trim(self.sizes);
        inner.shrink(self.sizes);
    }

    /// Drops parts that were not used since the call before.
    pub fn age(&self) {
        let mut inner = self.inner.lock();
        let clock = inner.clock;
        let since = std::mem::replace(&mut inner.aged, clock);
        let unused: Vec<Bytes> =
            inner.parts.iter().filter(|(_, part)| part.used <= since).map(|(from, _)| from.clone()).collect();
        unused.iter().for_each(|from| inner.remove(from));
    }

    /// Begins a read. Take the view of the current state after this call.
    pub fn begin(self: &Arc<Self>) -> Session {
        let mut inner = self.inner.lock();
        let first = inner.last;
        *inner.reading.entry(first).or_default() += 1;
        Session { cache: Arc::clone(self), first, epoch: inner.epoch }
    }
}

impl Inner {
    /// Drops recent changes that no read needs, and the oldest ones beyond the bounds. Those reported last stay: a read
    /// that begins now may not find them in the database.
    fn trim(&mut self, sizes: Sizes) {
        let needed = self.reading.keys().next().map_or(self.last, |first| self.last.min(*first));
        while self.first < self.last {
            if self.first >= needed && self.recent.len() <= sizes.recent && self.recent_bytes <= sizes.recent_bytes {
                break;
            }
            let Some(changed) = self.recent.pop_front() else { break };
            self.recent_bytes -= changed.bytes();
            self.first += 1;
        }
    }

    /// Adds a change to the part that has its key, if that part is one of the `wanted`.
    fn change(&mut self, changed: &Changed, sizes: Sizes, wanted: impl Fn(&CachedPart) -> bool) {
        let Some((from, held)) = self.parts.range_mut::<[u8], _>(up_to(&changed.key)).next_back() else { return };
        if !held.part.span.has(&changed.key) || !wanted(held) {
            return;
        }
        if held.part.changes() < sizes.changes_most && held.part.changed_bytes() < sizes.part_bytes {
            held.part.change(changed);
            self.bytes += changed.bytes();
            return;
        }
        let from = from.clone();
        self.remove(&from);
    }

    fn remove(&mut self, from: &Bytes) {
        if let Some(held) = self.parts.remove(from) {
            self.bytes -= held.part.bytes();
        }
    }

    /// The part that has `key`, or the first key of the next part.
    fn find(&mut self, key: &Bytes) -> Result<Part, Option<Bytes>> {
        self.clock += 1;
        let clock = self.clock;
        if let Some((_, held)) = self.parts.range_mut::<[u8], _>(up_to(key)).next_back()
            && held.part.span.has(key)
        {
            held.used = clock;
            return Ok(held.part.clone());
        }
        Err(self.parts.range::<Bytes, _>(key..).next().map(|(next, _)| next.clone()))
    }

    /// Adds parts that were read at revision `at` by a read that knows all changes from number `first` on.
    fn learn(&mut self, parts: Vec<Part>, at: i64, first: u64, sizes: Sizes) {
        if parts.is_empty() || first < self.first {
            return;
        }
        self.clock += 1;
        let clock = self.clock;
        for part in parts {
            self.clear_span(&part.span);
            self.bytes += part.bytes();
            self.parts.insert(part.span.from.clone(), CachedPart { part, used: clock });
        }
        let recent = std::mem::take(&mut self.recent);
        for changed in recent.iter().filter(|changed| changed.version.modified > at) {
            self.change(changed, sizes, |held| held.used == clock);
        }
        self.recent = recent;
        self.shrink(sizes);
    }

    /// Drops the parts that overlap `span`.
    fn clear_span(&mut self, span: &Span) {
        let before = self.parts.range::<[u8], _>(up_to(&span.from)).next_back();
        let mut gone: Vec<Bytes> = before
            .filter(|(_, held)| held.part.span.has(&span.from))
            .map(|(from, _)| from.clone())
            .into_iter()
            .collect();
        gone.extend(
            self.parts.range::<Bytes, _>(&span.from..).map(|(from, _)| from).take_while(|from| span.has(from)).cloned(),
        );
        gone.iter().for_each(|from| self.remove(from));
    }

    /// Drops the parts unused for longest until an eighth of the cache is free.
    fn shrink(&mut self, sizes: Sizes) {
        if self.bytes <= sizes.bytes {
            return;
        }
        let mut by_use: Vec<(u64, Bytes)> = self.parts.iter().map(|(from, held)| (held.used, from.clone())).collect();
        by_use.sort_unstable();
        for (_, from) in by_use {
            if self.bytes <= sizes.bytes / 8 * 7 {
                break;
            }
            self.remove(&from);
        }
    }
}

/// The access of one read to the cache.
pub(crate) struct Session {
    cache: Arc<RangeCache>,
    /// Number of the first change that its view may not have.
    first: u64,
    epoch: Option<u64>,
}

/// Scans an interval at a revision in the view of a read.
pub(crate) type ScanView<'a> = dyn Fn(&Interval, i64, &mut Visit<'_>) -> io::Result<()> + 'a;

impl Session {
    /// Visits the live keys of `interval` at revision `at`, or now if that revision does not exist yet, in key order.
    /// Keys that are not cached are read from the view of the read, which is at `revision`.
    pub fn scan(
        &self,
        scan_view: &ScanView<'_>,
        revision: i64,
        interval: &Interval,
        at: i64,
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        let Some(mut left) = Span::of(interval).filter(|_| self.epoch.is_some()) else {
            return scan_view(interval, at, visit);
        };
        // Parts may have changes that are newer than the view.
        let at = at.min(revision);
        // Only reads of the newest versions are cached.
        let (sizes, newest) = (self.cache.sizes, at == revision);
        let mut draft = Draft::new(sizes);
        let mut flow = ControlFlow::Continue(());
        let mut last = None;
        while flow.is_continue() {
            let found = self.find(&left.from);
            let (next, fresh) = match &found {
                Some(Ok(part)) if part.since <= at => (part.span.to.clone(), part.changes() >= sizes.changes),
                Some(Ok(part)) => (part.span.to.clone(), newest),
                Some(Err(next)) => (next.clone(), newest),
                None => (None, false),
            };
            let next = match (next, &left.to) {
                (Some(next), Some(to)) => Some(next.min(to.clone())),
                (next, to) => next.or_else(|| to.clone()),
            };
            let piece = Span { from: left.from.clone(), to: next.clone() };
            match fresh && newest {
                true => draft.begin(&piece.from),
                false => draft.end(Some(piece.from.clone()), at),
            }
            let mut each = |row: Row<'_>| {
                draft.push(&row, at);
                flow = visit(row);
                if flow.is_break() {
                    last = Some(Bytes::copy_from_slice(row.key));
                }
                flow
            };
            match &found {
                Some(Ok(part)) if part.since <= at => {
                    let _ = part.visit(&piece, at, &mut each);
                }
                _ => scan_view(&piece.interval(), at, &mut each)?,
            }
            match next {
                Some(next) if left.to.as_ref() != Some(&next) => left.from = next,
                _ => break,
            }
        }
        let end = last.map(|key| successor(&key)).or(left.to);
        draft.end(end, at);
        self.learn(draft.parts, at);
        Ok(())
    }

    /// `None` if the cache was emptied since the read began.
    fn find(&self, key: &Bytes) -> Option<Result<Part, Option<Bytes>>> {
        let mut inner = self.cache.inner.lock();
        (inner.epoch == self.epoch).then(|| inner.find(key))
    }

    fn learn(&self, parts: Vec<Part>, at: i64) {
        let mut inner = self.cache.inner.lock();
        if inner.epoch == self.epoch {
            inner.learn(parts, at, self.first, self.cache.sizes);
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut inner = self.cache.inner.lock();
        if let Some(count) = inner.reading.get_mut(&self.first) {
            *count -= 1;
            if *count == 0 {
                inner.reading.remove(&self.first);
            }
        }
    }
}

fn up_to(key: &[u8]) -> (std::ops::Bound<&[u8]>, std::ops::Bound<&[u8]>) {
    (std::ops::Bound::Unbounded, std::ops::Bound::Included(key))
}

#[cfg(test)]
mod tests;
