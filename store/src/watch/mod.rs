//! Watches: every event of a range exactly once, in revision order, with revisions never split (I8).
//!
//! Flow: apply → [`hub::Hub::publish`] → the queue of each matching subscription → [`feed::Feed`] → [`Watcher`] or an
//! etcd stream. The hub fills the queue of a *synced* subscription. A subscription falls *behind* (etcd's unsynced
//! watcher) if its queue overflows, if it starts in the past, or if the state is replaced; so a slow client never
//! blocks the apply thread. The feed then reads the hub's ring or the history on disk until the subscription is synced
//! again. Nothing is lost or repeated, because hub and feed agree on the first revision that is not queued yet.

mod event;
mod feed;
mod history;
mod hub;
mod index;
mod queue;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::event::{Events, SharedEvent};
pub(crate) use self::event::{Revision, Selector};
pub(crate) use self::feed::{Feed, Watches};
pub use crate::error::WatchError;
use crate::limits;
use crate::mvcc::key::Interval;

/// Range, start and options of a watch.
#[derive(Clone, Debug, Default)]
pub struct WatchOptions {
    pub key: Bytes,
    /// End of the range as in a range request: empty for one key, one zero byte for all keys from `key` on.
    pub range_end: Bytes,
    /// First revision to deliver; 0 for everything after the present one.
    pub start_revision: i64,
    /// Whether events carry the previous value.
    pub prev_kv: bool,
    pub filters: Filters,
    /// Whether an idle watch gets empty batches with its progress.
    pub progress_notify: bool,
}

impl WatchOptions {
    /// The watched keys. In watches only, an empty key means all keys.
    pub fn interval(&self) -> Interval {
        let key = if self.key.is_empty() { Bytes::from_static(&[0]) } else { self.key.clone() };
        Interval::new(&key, &self.range_end)
    }
}

/// Kinds of events to leave out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    pub no_put: bool,
    pub no_delete: bool,
}

/// Events of whole revisions, in order. After this batch everything up to `revision` is delivered. A batch without
/// events only reports progress.
#[derive(Clone, Debug, Default)]
pub struct WatchBatch {
    pub revision: i64,
    pub events: Events,
}

/// An open watch. Dropping it ends it.
pub struct Watcher {
    feed: Feed,
    id: u64,
    created: i64,
    progress: Option<Duration>,
}

impl Watcher {
    pub(crate) fn new(watches: &Arc<Watches>, options: &WatchOptions) -> Result<Self, WatchError> {
        let mut feed = Feed::new(Arc::clone(watches));
        let (id, created) = feed.add(options)?;
        Ok(Self { feed, id, created, progress: options.progress_notify.then_some(limits::PROGRESS_INTERVAL) })
    }

    /// The store's revision when the watch was created. Without a start revision, the first event comes after it.
    pub fn created_revision(&self) -> i64 {
        self.created
    }

    /// Waits for the next batch. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The watch has ended: its position was compacted, or the store stopped.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        loop {
            let Some(interval) = self.progress else {
                return self.feed.next().await.1;
            };
            match pintle_base::clock::timeout(interval, self.feed.next()).await {
                Ok((_, batch)) => return batch,
                Err(_) => {
                    if let Some(batch) = self.report() {
                        return batch;
                    }
                }
            }
        }
    }

    /// Reports progress. Events that arrived since the watch was found idle come first, because the report covers them
    /// (I8).
    pub(crate) fn report(&mut self) -> Option<Result<WatchBatch, WatchError>> {
        let revision = self.feed.progress(&[self.id])?;
        match self.feed.next_within(revision) {
            Some((_, batch)) => Some(batch),
            None => Some(Ok(WatchBatch { revision, events: Events::new() })),
        }
    }
}
