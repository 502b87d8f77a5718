//! The hub: hands each applied revision to the matching subscriptions, and keeps the latest ones in a ring.
//!
//! Always holds: `published` is the last revision handed out. A synced subscription has everything up to it queued or
//! delivered. Lock order: hub, then queue.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::index::Index;
use super::queue::{Position, Ready, Subscription};
use super::{Events, Revision, Selector, WatchBatch, WatchError};
use crate::apply::Change;
use crate::limits;

pub(crate) struct Hub {
    inner: Mutex<Inner>,
    /// Number of subscriptions in the index, readable without waiting for the lock.
    open: Arc<AtomicUsize>,
}

struct Inner {
    published: i64,
    /// The latest revisions without gaps; may be empty.
    ring: VecDeque<Arc<Revision>>,
    ring_bytes: usize,
    /// `published` at the last call of [`Hub::age`].
    aged: i64,
    index: Index,
    next_id: u64,
    stopped: bool,
}

/// The next step for a subscription that is behind.
pub(crate) enum Rejoin {
    /// Nothing: the subscription is synced again, or its queue was filled from the ring and it rejoins later.
    Done,
    /// Read history from this revision on.
    History { next: i64 },
}

impl Hub {
    pub fn new(published: i64) -> Self {
        let inner = Inner {
            published,
            ring: VecDeque::new(),
            ring_bytes: 0,
            aged: published,
            index: Index::default(),
            next_id: 1,
            stopped: false,
        };
        Self { inner: Mutex::new(inner), open: Arc::default() }
    }

    /// Adds a subscription and returns it with the revision it was created at.
    pub fn subscribe(
        &self,
        selector: Selector,
        start: i64,
        compacted: i64,
        ready: Arc<Ready>,
    ) -> Result<(Arc<Subscription>, i64), WatchError> {
        if start < 0 {
            return Err(WatchError::Compacted { compact_revision: 0 });
        }
        let mut inner = self.inner.lock();
        if inner.stopped {
            return Err(WatchError::Stopped);
        }
        if inner.index.len() >= limits::WATCHERS {
            return Err(WatchError::TooMany);
        }
        let position = match start {
            0 => Position::Synced { from: inner.published + 1 },
            start if start < compacted => Position::Ended(WatchError::Compacted { compact_revision: compacted }),
            start if start > inner.published => Position::Synced { from: start },
            next => Position::Behind { next },
        };
        let id = inner.next_id;
        inner.next_id += 1;
        let synced = matches!(position, Position::Synced { .. });
        let subscription = Subscription::new(id, selector, start, position, ready);
        inner.index.insert(Arc::clone(&subscription));
        self.open.store(inner.index.len(), Ordering::Relaxed);
        if !synced {
            let mut queue = subscription.lock();
            subscription.list(&mut queue);
        }
        Ok((subscription, inner.published))
    }

    pub fn unsubscribe(&self, subscription: &Subscription) {
        let mut inner = self.inner.lock();
        inner.index.remove(subscription);
        self.open.store(inner.index.len(), Ordering::Relaxed);
    }

    /// Asserts that the revisions of `changes` ascend from the one published last. The apply thread calls it before it
    /// writes an entry, so that no member stores revisions that it cannot hand out.
    pub fn assert_next(&self, changes: &[Change]) {
        let Some(first) = changes.first() else { return };
        let published = self.inner.lock().published;
        assert!(
            first.version.modified > published && changes.is_sorted_by_key(|change| change.version.modified),
            "revisions ascend from {published}"
        );
    }

    /// Hands out the revisions of an entry. The apply thread calls it after the write.
    pub fn publish(&self, revisions: Vec<Arc<Revision>>) {
        let mut inner = self.inner.lock();
        for revision in revisions {
            inner.published = revision.revision;
            inner.dispatch(&revision);
            inner.remember(revision);
        }
    }

    /// Drops revisions from the ring that were there at the call before. Watchers that are further behind read history.
    pub fn age(&self) {
        let mut inner = self.inner.lock();
        let published = inner.published;
        let old = std::mem::replace(&mut inner.aged, published);
        while inner.ring.front().is_some_and(|revision| revision.revision <= old) {
            inner.forget_oldest();
        }
    }

    /// Continues with a new state at revision `published`. The events in between are unknown here, so all subscriptions
    /// read history.
    pub fn reset(&self, published: i64) {
        let mut inner = self.inner.lock();
        let before = inner.published;
        inner.ring.clear();
        inner.ring_bytes = 0;
        inner.published = published;
        for subscription in inner.index.all() {
            let mut queue = subscription.lock();
            if let Position::Synced { from } = *queue.position() {
                let next = from.max(before + 1);
                if next <= published {
                    subscription.set_position(&mut queue, Position::Behind { next });
                    subscription.list(&mut queue);
                }
            }
        }
    }

    /// Ends every watch.
    pub fn stop(&self) {
        let mut inner = self.inner.lock();
        inner.stopped = true;
        for subscription in inner.index.all() {
            subscription.end(WatchError::Stopped);
        }
    }

    /// Lets a subscription that is behind catch up from the ring, if that reaches back far enough. The hub's lock is
    /// held throughout, so no revision can be published between the catch-up and becoming synced.
    pub fn rejoin(&self, subscription: &Arc<Subscription>) -> Rejoin {
        let inner = self.inner.lock();
        let mut queue = subscription.lock();
        let Position::Behind { mut next } = *queue.position() else { return Rejoin::Done };
        if next <= inner.published && inner.ring.front().is_none_or(|first| first.revision > next) {
            return Rejoin::History { next };
        }
        let skipped = inner.ring.partition_point(|revision| revision.revision < next);
        for revision in inner.ring.range(skipped..) {
            if queue.is_full() {
                break;
            }
            let events = subscription.selector.select(revision);
            if !events.is_empty() {
                subscription.push(&mut queue, WatchBatch { revision: revision.revision, events });
            }
            next = revision.revision + 1;
        }
        let synced = next > inner.published;
        let position = if synced { Position::Synced { from: next } } else { Position::Behind { next } };
        subscription.set_position(&mut queue, position);
        if !synced || queue.first().is_some() {
            subscription.list(&mut queue);
        }
        Rejoin::Done
    }

    /// The revision up to which all of `subscriptions` have everything queued; `None` if one is behind or starts later.
    pub fn progress<'a>(&self, mut subscriptions: impl Iterator<Item = &'a Arc<Subscription>>) -> Option<i64> {
        let inner = self.inner.lock();
        let synced = |subscription: &Arc<Subscription>| {
            subscription.start <= inner.published && matches!(subscription.lock().position(), Position::Synced { .. })
        };
        subscriptions.all(synced).then_some(inner.published)
    }

    /// Number of open watches.
    pub fn len(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Returns a function that reports whether any watch is open. It keeps nothing else alive.
    pub fn watched(&self) -> impl Fn() -> bool + Send + Sync + 'static {
        let open = Arc::clone(&self.open);
        move || open.load(Ordering::Relaxed) > 0
    }
}

impl Inner {
    fn dispatch(&self, revision: &Revision) {
        if let [only] = revision.events.as_slice() {
            self.index.matching(only.key(), |subscription| {
                if let Some(event) = subscription.selector.pick(only) {
                    subscription.offer(revision, Events::from([event]));
                }
            });
            return;
        }
        let mut picked: BTreeMap<u64, (Arc<Subscription>, Events)> = BTreeMap::new();
        for event in &revision.events {
            self.index.matching(event.key(), |subscription| {
                if let Some(event) = subscription.selector.pick(event) {
                    let entry = picked.entry(subscription.id);
                    entry.or_insert_with(|| (Arc::clone(subscription), Events::new())).1.push(event);
                }
            });
        }
        for (subscription, events) in picked.into_values() {
            subscription.offer(revision, events);
        }
    }

    fn remember(&mut self, revision: Arc<Revision>) {
        if revision.lacks_values {
            // The ring must not have gaps, so the older revisions go too.
            self.ring.clear();
            self.ring_bytes = 0;
            return;
        }

        self.ring_bytes += revision.bytes;
        self.ring.push_back(revision);
        while self.ring.len() > limits::RING_REVISIONS || self.ring_bytes > limits::RING_BYTES {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.ring.pop_front() {
            self.ring_bytes = self.ring_bytes.saturating_sub(oldest.bytes);
        }
        debug_assert!(!self.ring.is_empty() || self.ring_bytes == 0, "`ring_bytes` is the sum over the ring");
    }
}
