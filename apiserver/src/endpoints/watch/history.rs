//! Replays a watch from the store's MVCC history when the watch cache no longer has its events.
//!
//! After startup or under heavy writes, the cache's history is short. Replaying saves a relist for a watch that began
//! on another server. Batches are read as the client consumes them, until the cache can take over.
//!
//! Invariant: every event between the requested revision and the cache's watcher is delivered once, in order (I8). An
//! event whose previous version was compacted ends the watch, because selectors need that version. So does the deletion
//! of an object that does not decode.

use std::sync::Arc;

use bytes::Bytes;
use pintle_api::kinds::Kind;
use pintle_proto::mvccpb::{self, event::EventType};
use pintle_store::{Store, WatchOptions};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::limits;
use crate::storage::encryption::Encryption;
use crate::storage::keys;
use crate::storage::watch_cache::{Cache, Change, Event, Interest, Object, Slot, TooOld, Watcher, feed};

pub(super) struct History {
    batches: pintle_store::Watcher,
    store: Store,
    cache: Arc<Cache>,
    slot: Slot,
    interest: Interest,
    /// All events up to this revision have been delivered.
    given: i64,
    _permit: SemaphorePermit<'static>,
}

/// The reason why a replay cannot continue.
#[derive(Debug)]
pub(super) enum Lost {
    /// The history is compacted or unreadable. The client must list again.
    TooOld,
    /// The store or the cache is temporarily unavailable. The client can resume later.
    Later,
}

impl History {
    /// Starts a replay after `revision`. Returns `None` if the store lacks the events or too many replays are running.
    pub fn after(
        revision: i64,
        kind: &Arc<Kind>,
        interest: Interest,
        store: &Store,
        cache: &Arc<Cache>,
    ) -> Option<Self> {
        static PERMITS: Semaphore = Semaphore::const_new(limits::PAST_WATCHES);
        let slot = keys::slot(kind)?;
        let reach = cache.revision().saturating_sub(revision);
        let most = match interest {
            Interest::Node(_) | Interest::Object(_) => limits::PAST_REVISIONS_OF_FEW,
            Interest::All | Interest::Namespace(_) => limits::PAST_REVISIONS,
        };
        if revision < store.compact_revision() || reach > most {
            return None;
        }
        let permit = PERMITS.try_acquire().ok()?;
        let (key, range_end) = range(kind, &interest);
        let options = WatchOptions {
            key,
            range_end,
            start_revision: revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchOptions::default()
        };
        let batches = store.watch(options).ok()?;
        let (store, cache) = (store.clone(), Arc::clone(cache));
        Some(Self { batches, store, cache, slot, interest, given: revision, _permit: permit })
    }

    /// Returns the next events. Not cancel-safe: drop the future only when the watch ends.
    pub async fn next(&mut self) -> Result<Vec<Event>, Lost> {
        let batch = self.batches.next().await.map_err(|error| match error {
            pintle_store::WatchError::Compacted { .. } => Lost::TooOld,
            _ => Lost::Later,
        })?;
        if self.store.compact_revision() > self.given {
            return Err(Lost::TooOld);
        }
        let (encryption, mut events) = (self.cache.encryption.clone(), Vec::with_capacity(batch.events.len()));
        for event in batch.events.iter() {
            tokio::task::coop::consume_budget().await;
            events.extend(read(&encryption, self.slot, event).await?);
        }
        self.given = batch.revision;
        Ok(events)
    }

    /// Returns a cache watcher from the current position, once the cache has all events since.
    pub async fn switch_to_cache(&mut self) -> Result<Option<Watcher>, Lost> {
        // The store may be ahead of the cache. Wait, so that no event is delivered twice.
        self.cache.wait(self.given, limits::CACHE_WAIT).await.map_err(|_| Lost::Later)?;
        match self.cache.watch_after(self.slot, self.interest.clone(), self.given) {
            Ok(watcher) => Ok(Some(watcher)),
            Err(TooOld { .. }) => Ok(None),
        }
    }
}

/// The event of an object in `slot`.
async fn read(encryption: &Encryption, slot: Slot, event: &mvccpb::Event) -> Result<Option<Event>, Lost> {
    let Some(kv) = &event.kv else { return Ok(None) };
    if keys::split(&kv.key).is_none_or(|(found, _)| found != slot) {
        return Ok(None);
    }
    // Old versions may be encrypted with a key that has been removed.
    let previous = match &event.prev_kv {
        Some(previous) => feed::object(encryption, previous).await.map_err(|_| Lost::TooOld)?,
        None => None,
    };
    let deleted = event.r#type == EventType::Delete as i32;
    let written = if deleted { None } else { feed::object(encryption, kv).await.map_err(|_| Lost::TooOld)? };
    let revision = kv.mod_revision;
    let (change, object) = match (written, &previous) {
        (Some(object), None) => (Change::Added, object),
        (Some(object), Some(_)) => (Change::Modified, object),
        (None, Some(previous)) if deleted => (Change::Deleted, Arc::new(Object::deleted_at(previous, revision))),
        (None, None) if deleted => return Err(Lost::TooOld),
        (None, _) => return Ok(None),
    };
    Ok(Some(Event { change, revision, object, previous }))
}

/// Returns the key range that contains `interest`.
fn range(kind: &Kind, interest: &Interest) -> (Bytes, Bytes) {
    let prefix = kind.storage_prefix();
    match interest {
        Interest::Object(key) => (format!("{prefix}/{key}").into(), Bytes::new()),
        Interest::Namespace(namespace) => {
            (format!("{prefix}/{namespace}/").into(), format!("{prefix}/{namespace}0").into())
        }
        Interest::All | Interest::Node(_) => (format!("{prefix}/").into(), format!("{prefix}0").into()),
    }
}
