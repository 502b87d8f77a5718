//! The bounded queue between the hub and the reader of one watch, with the watch's position.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{Events, Revision, Selector, SharedEvent, WatchBatch, WatchError};
use crate::limits;

/// Position of a subscription. Everything before its revision is queued or delivered.
#[derive(Clone, Debug)]
pub(crate) enum Position {
    /// The hub queues matching events from this revision on.
    Synced {
        from: i64,
    },
    /// The feed has to read from this revision on.
    Behind {
        next: i64,
    },
    Ended(WatchError),
}

impl Position {
    /// 1 if it is behind, otherwise 0, for counting.
    fn is_behind(&self) -> usize {
        usize::from(matches!(self, Self::Behind { .. }))
    }
}

pub(crate) struct Subscription {
    pub id: u64,
    pub selector: Selector,
    /// The requested start revision; 0 for none.
    pub start: i64,
    ready: Arc<Ready>,
    queue: Mutex<Queue>,
}

pub(crate) struct Queue {
    batches: VecDeque<WatchBatch>,
    bytes: usize,
    position: Position,
    /// Whether the subscription is in its feed's ready list.
    listed: bool,
    /// The feed dropped the subscription.
    left: bool,
}

/// The item that a feed takes from a ready subscription.
pub(crate) enum ReadyItem {
    Batch(WatchBatch),
    Behind,
    Ended(WatchError),
    Nothing,
}

impl Subscription {
    pub fn new(id: u64, selector: Selector, start: i64, position: Position, ready: Arc<Ready>) -> Arc<Self> {
        ready.behind.fetch_add(position.is_behind(), Ordering::Relaxed);
        let queue = Queue { batches: VecDeque::new(), bytes: 0, position, listed: false, left: false };
        Arc::new(Self { id, selector, start, ready, queue: Mutex::new(queue) })
    }

    pub fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Changes the position.
    pub fn set_position(&self, queue: &mut Queue, position: Position) {
        self.ready.behind.fetch_add(position.is_behind(), Ordering::Relaxed);
        self.ready.behind.fetch_sub(queue.position.is_behind(), Ordering::Relaxed);
        queue.position = position;
    }

    /// Queues the next batch.
    pub fn push(&self, queue: &mut Queue, batch: WatchBatch) {
        self.ready.events.fetch_add(batch.events.len(), Ordering::Relaxed);
        queue.push(batch);
    }

    /// Adds the subscription to the ready list, unless it is there.
    pub fn list(self: &Arc<Self>, queue: &mut Queue) {
        if !queue.listed {
            queue.listed = true;
            self.ready.push(Arc::clone(self));
        }
    }

    /// Returns a subscription to the ready list that was taken off but not read.
    pub fn relist(self: &Arc<Self>) {
        let mut queue = self.lock();
        queue.listed = false;
        self.list(&mut queue);
    }

    /// Queues the events of one revision from the hub. If the queue is full, or the events lack values that it needs, the
    /// subscription falls behind at this revision and reads it later, so the apply thread never waits.
    pub fn offer(self: &Arc<Self>, of: &Revision, events: Events) {
        let revision = of.revision;
        let mut queue = self.lock();
        let Position::Synced { from } = queue.position else { return };
        if revision < from || events.is_empty() {
            return;
        }
        if queue.is_full() || (of.lacks_values && self.selector.prev_kv) {
            self.set_position(&mut queue, Position::Behind { next: revision });
        } else {
            self.push(&mut queue, WatchBatch { revision, events });
        }
        self.list(&mut queue);
    }

    /// Takes queued batches, several revisions at once up to a bound, but none after `within`. The subscription stays
    /// in the ready list while something is left.
    pub fn take(self: &Arc<Self>, within: i64) -> ReadyItem {
        let mut queue = self.lock();
        queue.listed = false;
        let taken = queue.take(within);
        if let ReadyItem::Batch(batch) = &taken {
            self.ready.events.fetch_sub(batch.events.len(), Ordering::Relaxed);
        }
        let pending = !queue.batches.is_empty() || !matches!(queue.position, Position::Synced { .. });
        if pending && matches!(taken, ReadyItem::Batch(_)) {
            self.list(&mut queue);
        }
        taken
    }

    /// Stops queueing, because the feed dropped the subscription.
    pub fn leave(&self) {
        let mut queue = self.lock();
        queue.left = true;
        let left: usize = queue.batches.drain(..).map(|batch| batch.events.len()).sum();
        self.ready.events.fetch_sub(left, Ordering::Relaxed);
        self.ready.behind.fetch_sub(queue.position.is_behind(), Ordering::Relaxed);
        queue.position = Position::Ended(WatchError::Stopped);
    }

    /// Queues the result of a history read, which covers everything before `next`.
    pub fn deliver(self: &Arc<Self>, batch: WatchBatch, next: i64) {
        let mut queue = self.lock();
        if let Position::Ended(_) = queue.position {
            return;
        }
        if !batch.events.is_empty() {
            self.push(&mut queue, batch);
        }
        self.set_position(&mut queue, Position::Behind { next });
        self.list(&mut queue);
    }

    pub fn end(self: &Arc<Self>, error: WatchError) {
        let mut queue = self.lock();
        self.set_position(&mut queue, Position::Ended(error));
        self.list(&mut queue);
    }
}

impl Queue {
    pub fn is_full(&self) -> bool {
        self.batches.len() >= limits::WATCHER_QUEUE_REVISIONS || self.bytes >= limits::WATCHER_QUEUE_BYTES
    }

    pub fn position(&self) -> &Position {
        &self.position
    }

    fn push(&mut self, batch: WatchBatch) {
        self.bytes += size(&batch);
        self.batches.push_back(batch);
    }

    /// The first queued revision.
    pub fn first(&self) -> Option<i64> {
        self.batches.front().map(|batch| batch.revision)
    }

    fn take(&mut self, within: i64) -> ReadyItem {
        if self.left {
            return ReadyItem::Nothing;
        }
        let Some(mut batch) = self.batches.pop_front() else {
            return match &self.position {
                Position::Synced { .. } => ReadyItem::Nothing,
                Position::Behind { .. } => ReadyItem::Behind,
                Position::Ended(error) => ReadyItem::Ended(error.clone()),
            };
        };
        let mut bytes = size(&batch);
        self.bytes = self.bytes.saturating_sub(bytes);
        for _ in 1..limits::WATCH_BATCH_REVISIONS {
            let fits =
                |next: &mut WatchBatch| next.revision <= within && bytes + size(next) <= limits::WATCH_BATCH_BYTES;
            let Some(more) = self.batches.pop_front_if(fits) else { break };
            let added = size(&more);
            bytes += added;
            self.bytes = self.bytes.saturating_sub(added);
            batch.revision = more.revision;
            batch.events.extend(more.events);
        }
        debug_assert!(!self.batches.is_empty() || self.bytes == 0, "`bytes` is the sum over the queued batches");
        ReadyItem::Batch(batch)
    }
}

fn size(batch: &WatchBatch) -> usize {
    batch.events.iter().map(SharedEvent::encoded_len).sum()
}

/// The ready list of a feed: subscriptions with something to do.
#[derive(Default)]
pub(crate) struct Ready {
    list: Mutex<VecDeque<Arc<Subscription>>>,
    notify: Notify,
    /// Totals of the feed: queued events, and subscriptions that are behind.
    events: AtomicUsize,
    behind: AtomicUsize,
}

/// Events and subscriptions that wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Events that are queued.
    pub events: usize,
    /// Watches that read history, because they started in the past or did not keep up.
    pub behind: usize,
}

impl Ready {
    fn push(&self, subscription: Arc<Subscription>) {
        self.list.lock().push_back(subscription);
        self.notify.notify_one();
    }

    /// Waits for a ready subscription. Dropping the future loses nothing. For one caller at a time.
    pub async fn pop(&self) -> Arc<Subscription> {
        loop {
            let next = self.list.lock().pop_front();
            match next {
                Some(subscription) => return subscription,
                None => self.notify.notified().await,
            }
        }
    }

    pub fn backlog(&self) -> Backlog {
        Backlog { events: self.events.load(Ordering::Relaxed), behind: self.behind.load(Ordering::Relaxed) }
    }

    pub fn pop_now(&self) -> Option<Arc<Subscription>> {
        self.list.lock().pop_front()
    }
}
