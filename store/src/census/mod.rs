//! The census: counts the keys of an interval without reading each one. Ranges with a limit or `count_only` need that
//! number.
//!
//! The key space is divided into buckets of a few hundred live keys. A count adds up the buckets that lie within the
//! interval, and reads only the parts of the two buckets at its ends. A bucket is first counted when a request needs
//! it. Each reader shares the count of a bucket at once, so that concurrent requests divide the work. From then on the
//! apply thread reports every created and deleted key. The latest of these reports are kept, to count at recent
//! revisions.
//!
//! Always holds: a counted bucket holds its count at the newest reported revision. A result equals what a scan at its
//! revision would count, or there is none. Applying never depends on the census (I4).

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::apply::Change;
use crate::limits;
use crate::mvcc::key::{Interval, Span};
use crate::mvcc::view::Source;

pub(crate) struct Census {
    inner: Mutex<Inner>,
    sizes: Sizes,
}

#[derive(Clone, Copy)]
struct Sizes {
    /// Keys of a new bucket while there are few buckets.
    bucket: i64,
    buckets: usize,
    recent: usize,
}

struct Inner {
    /// Number of keys of each bucket, by its first key; `None` was never counted. A bucket reaches to the next one, the
    /// last has no end.
    buckets: BTreeMap<Bytes, Option<i64>>,
    /// Keys of a new bucket now.
    size: i64,
    /// All created and deleted keys after `since`, in order.
    recent: VecDeque<KeyDelta>,
    since: i64,
    /// Changes whenever the census was emptied.
    epoch: u64,
}

struct KeyDelta {
    revision: i64,
    /// A copy, since the key of a change is a part of its whole log entry and would keep that in memory.
    key: Box<[u8]>,
    /// 1 for a created key, -1 for a deleted one.
    by: i64,
}

/// The revision that a request counts at, and the epoch in which it began.
#[derive(Clone, Copy)]
struct Moment {
    at: i64,
    epoch: u64,
}

/// The part of a bucket that a count has to read next.
struct Unread {
    span: Span,
    /// End of the bucket.
    bucket_end: Option<Bytes>,
    /// Whether the bucket was never counted.
    fresh: bool,
}

impl Census {
    pub fn new() -> Self {
        Self::with(Sizes {
            bucket: limits::CENSUS_BUCKET,
            buckets: limits::CENSUS_BUCKETS,
            recent: limits::CENSUS_RECENT,
        })
    }

    fn with(sizes: Sizes) -> Self {
        let buckets = BTreeMap::new();
        let inner = Inner { buckets, size: sizes.bucket, recent: VecDeque::new(), since: i64::MAX, epoch: 0 };
        Self { inner: Mutex::new(inner), sizes }
    }

    /// Empties the census for another state, which is at `revision`. It cannot count at earlier revisions of that.
    pub fn reset(&self, revision: i64) {
        let mut inner = self.inner.lock();
        inner.forget();
        inner.size = self.sizes.bucket;
        inner.recent.clear();
        inner.since = revision;
        inner.epoch += 1;
    }

    /// Reports changes that are about to be written, before anybody can read them.
    pub fn record(&self, changes: &[Change]) {
        let mut inner = self.inner.lock();
        for change in changes {
            let by = match (&change.version.live, &change.previous) {
                (Some(_), None) => 1,
                (None, Some(_)) => -1,
                _ => continue,
            };
            inner.happened(KeyDelta { revision: change.version.modified, key: change.key[..].into(), by });
        }
        while inner.recent.len() > self.sizes.recent {
            if let Some(first) = inner.recent.pop_front() {
                inner.since = first.revision;
            }
        }
    }

    /// Number of keys in `interval` at revision `at`. `None` if it takes a full scan, or if the read was interrupted;
    /// the next request reuses the buckets counted so far.
    pub fn count(
        &self,
        source: &dyn Source,
        is_interrupted: &dyn Fn() -> bool,
        interval: &Interval,
        at: i64,
    ) -> io::Result<Option<i64>> {
        let Some(mut rest) = Span::of(interval) else { return Ok(None) };
        let moment = Moment { at, epoch: self.inner.lock().epoch };
        let mut count = 0;
        loop {
            let survey = self.inner.lock().survey(&rest, moment);
            let Some((known, unread)) = survey else { return Ok(None) };
            count += known;
            let Some(unread) = unread else { return Ok(Some(count)) };
            let (keys, end) = match unread.fresh {
                true => self.read_fresh(source, is_interrupted, &unread, moment)?,
                false => (keys_of(source, &unread.span, at)?, unread.span.to),
            };
            count += keys;
            match end {
                _ if is_interrupted() => return Ok(None),
                Some(end) if rest.has(&end) => rest.from = end,
                _ => return Ok(Some(count)),
            }
        }
    }

    /// Counts uncounted buckets in pieces and shares each piece, until it meets one that another reader has counted.
    /// Returns the number of requested keys and the key where it stopped.
    fn read_fresh(
        &self,
        source: &dyn Source,
        is_interrupted: &dyn Fn() -> bool,
        unread: &Unread,
        moment: Moment,
    ) -> io::Result<(i64, Option<Bytes>)> {
        let learn = |piece: &Span, keys| self.inner.lock().learn(piece, keys, moment, self.sizes);
        let size = self.inner.lock().size;
        let bucket = Span { from: unread.span.from.clone(), to: unread.bucket_end.clone() };
        let (mut from, mut end) = (bucket.from.clone(), None);
        let (mut count, mut in_piece, mut beyond) = (0, 0, 0);
        source.scan_once(&bucket.interval(), moment.at, &mut |row| {
            let requested = unread.span.has(row.key);
            // A small piece would be looked up as often as it is read. Large values are not worth reading on for.
            if in_piece >= size || beyond >= limits::CENSUS_BEYOND_BYTES {
                let to = Bytes::copy_from_slice(row.key);
                let go_on = learn(&Span { from: from.clone(), to: Some(to.clone()) }, in_piece);
                (from, in_piece) = (to, 0);
                if !go_on || !requested {
                    end = Some(from.clone());
                    return ControlFlow::Break(());
                }
            }
            in_piece += 1;
            match requested {
                true => count += 1,
                false => beyond += row.key.len() + row.value.len(),
            }
            ControlFlow::Continue(())
        })?;
        if end.is_none() && !is_interrupted() {
            learn(&Span { from, to: bucket.to.clone() }, in_piece);
            end = bucket.to;
        }
        Ok((count, end))
    }
}

fn keys_of(source: &dyn Source, span: &Span, at: i64) -> io::Result<i64> {
    let mut count = 0;
    source.scan_keys(&span.interval(), at, &mut |_| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

impl Inner {
    fn forget(&mut self) {
        self.buckets = BTreeMap::from([(Bytes::new(), None)]);
    }

    fn happened(&mut self, happened: KeyDelta) {
        if let Some((first, Some(count))) = self.buckets.range_mut::<[u8], _>(up_to(&happened.key)).next_back() {
            *count += happened.by;
            if *count == 0 && !first.is_empty() {
                // The bucket before takes over the span of this one.
                let first = first.clone();
                self.buckets.remove(&first);
            }
        }
        self.recent.push_back(happened);
    }

    /// Adds up counted keys from the beginning of `rest` on, and returns the part that has to be read next. `None` if
    /// it is too late to count at that moment.
    fn survey(&mut self, rest: &Span, moment: Moment) -> Option<(i64, Option<Unread>)> {
        if moment.epoch != self.epoch || moment.at < self.since {
            return None;
        }
        let (mut known, mut unread) = (0, None);
        let first = self.bucket_of(&rest.from)?.0.from;
        let mut buckets = self.buckets.range_mut(first..).peekable();
        while let Some((from, count)) = buckets.next() {
            if rest.to.as_ref().is_some_and(|to| from >= to) {
                break;
            }
            let bucket = Span { from: from.clone(), to: buckets.peek().map(|(next, _)| (*next).clone()) };
            match count {
                Some(count) if rest.contains(&bucket) => known += *count,
                _ => {
                    // A bucket that grew too large is counted again, in pieces.
                    *count = count.filter(|keys| *keys <= self.size * 4);
                    let span = rest.intersection(&bucket);
                    unread = Some(Unread { span, bucket_end: bucket.to, fresh: count.is_none() });
                    break;
                }
            }
        }
        let end = unread.as_ref().map_or_else(|| rest.to.clone(), |unread| Some(unread.span.from.clone()));
        let counted = Span { from: rest.from.clone(), to: end };
        Some((known - self.later(&counted, moment.at), unread))
    }

    /// Stores the number of keys of a piece that was uncounted. Returns whether what follows is uncounted, too.
    fn learn(&mut self, piece: &Span, mut keys: i64, moment: Moment, sizes: Sizes) -> bool {
        let bucket = self.bucket_of(&piece.from);
        let fresh = bucket.is_some_and(|(bucket, count)| count.is_none() && bucket.contains(piece));
        if fresh && moment.epoch == self.epoch && moment.at >= self.since {
            keys += self.later(piece, moment.at);
            if let Some(to) = &piece.to {
                match self.buckets.get(to) {
                    // Without merging, requests whose intervals each begin a little earlier would fill the table with
                    // small buckets.
                    Some(Some(next)) if keys + next <= self.size * 2 => {
                        keys += next;
                        self.buckets.remove(to);
                    }
                    Some(_) => {}
                    None => drop(self.buckets.insert(to.clone(), None)),
                }
            }
            self.buckets.insert(piece.from.clone(), Some(keys));
            if self.buckets.len() > sizes.buckets {
                self.coarsen(sizes);
            }
        }
        piece.to.as_ref().and_then(|to| self.bucket_of(to)).is_some_and(|(_, count)| count.is_none())
    }

    /// Doubles the size of buckets. If that is not enough the census is emptied.
    fn coarsen(&mut self, sizes: Sizes) {
        self.size = self.size.saturating_mul(2);
        let mut merged: Vec<(Bytes, Option<i64>)> = Vec::new();
        for (first, count) in std::mem::take(&mut self.buckets) {
            match (merged.last_mut(), count) {
                (Some((_, None)), None) => {}
                (Some((_, Some(before))), Some(count)) if *before + count <= self.size => *before += count,
                _ => merged.push((first, count)),
            }
        }
        self.buckets = merged.into_iter().collect();
        if self.buckets.len() > sizes.buckets / 4 * 3 {
            self.size = sizes.bucket;
            self.forget();
        }
    }

    /// The bucket that has `key`, and its number of keys.
    fn bucket_of(&self, key: &[u8]) -> Option<(Span, Option<i64>)> {
        let (from, count) = self.buckets.range::<[u8], _>(up_to(key)).next_back()?;
        let after = (Bound::Excluded(&from[..]), Bound::Unbounded);
        let to = self.buckets.range::<[u8], _>(after).next().map(|(next, _)| next.clone());
        Some((Span { from: from.clone(), to }, *count))
    }

    /// The number of keys that `span` gained after revision `at`, which is not before `since`.
    fn later(&self, span: &Span, at: i64) -> i64 {
        let later = self.recent.range(self.recent.partition_point(|happened| happened.revision <= at)..);
        later.filter(|happened| span.has(&happened.key)).map(|happened| happened.by).sum()
    }
}

fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

#[cfg(test)]
mod tests;
