//! Keeps the watch cache up to date: lists the store once, then follows one watch over the whole key space.
//!
//! The list is read [`limits::HISTORY_REVISIONS`] in the past and replayed from there, so that watches from another
//! server can resume here after a restart or failover. Readers never see that past state: it is published only after it
//! has caught up with the store.
//!
//! An object that does not decode is skipped and raises an alert. One that cannot be decrypted is marked and retried
//! periodically.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use pintle_base::error::Chain;
use pintle_base::{clock, rng};
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use pintle_proto::mvccpb::{self, event::EventType};
use pintle_store::{SharedEvent, Store, StoreError, WatchBatch, WatchError, WatchOptions, Watcher};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::state::{Input, State};
use super::unreadable::Unreadable;
use super::{Cache, Draft, Object};
use crate::limits;
use crate::storage::encryption::{Encryption, Sealed};
use crate::storage::keys;

#[derive(Debug, thiserror::Error)]
enum FeedError {
    #[error("read the store")]
    Read(#[source] StoreError),
    #[error("watch the store")]
    Watch(#[source] WatchError),
    #[error("decode objects")]
    Decode(#[source] tokio::task::JoinError),
}

/// Runs until `stop`. If the feed fails, the cache becomes unready and is refilled, with the events of up to `history`
/// revisions.
pub async fn run(cache: Arc<Cache>, store: Store, history: i64, stop: CancellationToken) {
    let mut backoff =
        pintle_base::backoff::Backoff::new(std::time::Duration::from_millis(20), std::time::Duration::from_secs(2));
    loop {
        let result = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            result = follow(&cache, &store, history) => result,
        };
        if let Err(error) = result {
            tracing::warn!(error = %Chain(&error), "watch cache failed, refilling");
        }
        cache.invalidate();
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = clock::sleep(backoff.next_delay()) => (),
        }
    }
    cache.invalidate();
}

async fn follow(cache: &Cache, store: &Store, history: i64) -> Result<(), FeedError> {
    let newest = store.read_barrier().await.map_err(FeedError::Read)?;
    tracing::info!("filling the watch cache");
    let history = history * (1 + count_nodes(store).await? / limits::HISTORY_NODES);
    let past = (newest - history).max(store.compact_revision()).max(1);
    let state = match fill(cache, store, past).await {
        Err(_) if past < newest => fill(cache, store, newest).await?,
        filled => filled?,
    };
    let options = WatchOptions {
        // Watch all keys, including those that are not objects. Otherwise the cache would not learn of a revision that
        // changed no object, and consistent reads would wait for it.
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision: state.revision + 1,
        progress_notify: true,
        ..WatchOptions::default()
    };
    let watcher = store.watch(options).map_err(FeedError::Watch)?;
    replay(cache, state, newest, watcher, Some(store)).await
}

async fn count_nodes(store: &Store) -> Result<i64, FeedError> {
    let (key, range_end) = (Bytes::from_static(b"/registry/minions/"), Bytes::from_static(b"/registry/minions0"));
    let request = RangeRequest { key, range_end, count_only: true, serializable: true, ..RangeRequest::default() };
    Ok(store.range(request).await.map_err(FeedError::Read)?.count)
}

/// A source of watch batches from the store.
trait Batches {
    fn next(&mut self) -> impl Future<Output = Result<WatchBatch, WatchError>> + Send;
}

impl Batches for Watcher {
    fn next(&mut self) -> impl Future<Output = Result<WatchBatch, WatchError>> + Send {
        Self::next(self)
    }
}

/// Advances `state` to `newest`, installs it in the cache and keeps it current. Undecryptable objects are reread from
/// `store`.
async fn replay(
    cache: &Cache,
    mut state: State,
    newest: i64,
    mut batches: impl Batches,
    store: Option<&Store>,
) -> Result<(), FeedError> {
    let from = state.revision;
    while state.revision < newest {
        let batch = batches.next().await.map_err(FeedError::Watch)?;
        state.apply(batch.revision, inputs(cache, &batch.events).await);
    }
    let revision = state.revision;
    tracing::info!(from, revision, objects = state.objects(), "watch cache filled");
    cache.replace(state);
    cache.publish(revision);
    let (mut ticker, mut is_aged) = (clock::ticker(limits::RING_TICK), true);
    let mut look = clock::ticker(limits::DECRYPT_RETRY);
    loop {
        let batch = tokio::select! {
            batch = batches.next() => batch.map_err(FeedError::Watch)?,
            _ = ticker.tick() => {
                is_aged = false;
                continue;
            }
            () = tokio::task::yield_now(), if !is_aged => {
                is_aged = cache.age();
                continue;
            }
            _ = look.tick() => {
                if let Some(store) = store {
                    retry_decryption(cache, store).await;
                }
                continue;
            }
        };
        cache.apply(batch.revision, inputs(cache, &batch.events).await);
        cache.publish(batch.revision);
    }
}

/// Retries undecryptable objects: a new key may have been added, or the KMS plugin may have recovered.
async fn retry_decryption(cache: &Cache, store: &Store) {
    let (revision, mut all) = cache.all_sealed();
    let Some(first) = all.first() else { return };
    tracing::error!(
        objects = all.len(),
        error = %first,
        "objects in the store cannot be decrypted here: this server needs the keys of the others (--encryption-provider-config)"
    );
    // Start at a random object, so that permanent failures do not use up the time budget every round.
    let middle = usize::try_from(rng::below(all.len() as u64)).unwrap_or(0);
    all.rotate_left(middle);
    let (mut revealed, ends) = (Vec::new(), clock::now() + limits::SEALED_TIME);
    for sealed in all {
        let key = Bytes::copy_from_slice(sealed.key.as_bytes());
        let request = RangeRequest { key, revision, serializable: true, ..RangeRequest::default() };
        let Ok(response) = store.range(request).await else { break };
        if let Some(kv) = response.kvs.first()
            && let Ok(Some(object)) = object(&cache.encryption, kv).await
        {
            revealed.push(object);
        }
        if clock::now() > ends {
            break;
        }
    }
    if !revealed.is_empty() {
        tracing::info!(objects = revealed.len(), "objects can be decrypted again");
        cache.reveal(revealed);
    }
}

/// Lists all objects at `revision`, page by page. Pages are decoded on other tasks meanwhile.
async fn fill(cache: &Cache, store: &Store, revision: i64) -> Result<State, FeedError> {
    cache.unreadable.clear();
    let (mut state, mut sealed, mut pages) = (State::filled(revision, Vec::new()), Vec::new(), FuturesOrdered::new());
    let mut key = Bytes::from_static(keys::ROOT.as_bytes());
    loop {
        let request = RangeRequest {
            key: key.clone(),
            range_end: Bytes::from_static(keys::ROOT_END.as_bytes()),
            limit: limits::PAGE_KEYS,
            revision,
            serializable: true,
            ..RangeRequest::default()
        };
        let RangeResponse { kvs, more, .. } = store.page(request).await.map_err(FeedError::Read)?;
        let next = kvs.last().filter(|_| more).map(|last| after(&last.key));
        let (encryption, unreadable) = (cache.encryption.clone(), cache.unreadable.clone());
        let page = tokio::spawn(async move { decode(&encryption, &unreadable, &kvs, revision).await });
        pages.push_back(AbortOnDropHandle::new(page));
        while pages.len() >= limits::PAGES_AHEAD || (next.is_none() && !pages.is_empty()) {
            let Some(page) = pages.next().await else { break };
            let (found, hidden) = page.map_err(FeedError::Decode)?;
            state.fill(found);
            sealed.extend(hidden);
        }
        match next {
            Some(next) => key = next,
            None => break,
        }
    }
    state.apply(revision, sealed);
    Ok(state)
}

/// Decodes a page. Returns its objects, and the entries that cannot be decrypted.
async fn decode(
    encryption: &Encryption,
    unreadable: &Unreadable,
    kvs: &[mvccpb::KeyValue],
    revision: i64,
) -> (Vec<Arc<Object>>, Vec<Input>) {
    let (mut objects, mut sealed) = (Vec::with_capacity(kvs.len()), Vec::new());
    for kv in kvs {
        match object(encryption, kv).await {
            Ok(Some(object)) => objects.push(object),
            Ok(None) => unreadable.set(&kv.key, keys::split(&kv.key).is_some()),
            Err(error) => sealed.extend(keys::split(&kv.key).map(|(slot, local)| Input {
                slot,
                key: local.into(),
                revision,
                object: Err(error),
            })),
        }
    }
    (objects, sealed)
}

/// The first key after `key`.
pub fn after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

/// Decrypts and decodes a stored value; `None` if the key is not an API object or the value does not decode.
///
/// # Errors
/// [`Sealed`] if the value cannot be decrypted.
pub async fn object(encryption: &Encryption, kv: &mvccpb::KeyValue) -> Result<Option<Arc<Object>>, Sealed> {
    drafted_or_decoded(encryption, kv, None).await
}

async fn drafted_or_decoded(
    encryption: &Encryption,
    kv: &mvccpb::KeyValue,
    draft: Option<Arc<Draft>>,
) -> Result<Option<Arc<Object>>, Sealed> {
    let Some((slot, local)) = keys::split(&kv.key) else { return Ok(None) };
    let opened = encryption.open(&kv.key, &kv.value).await?;
    if let Some(draft) = draft.filter(|draft| !opened.stale && draft.is_stored_as(&opened.value)) {
        let object = draft.at(kv.mod_revision);
        debug_assert_eq!(
            Object::decode(slot, local, kv.mod_revision, &opened.value).ok().map(|decoded| decoded.text(true)),
            Some(object.text(true)),
            "other servers would cache something else"
        );
        return Ok(Some(object));
    }
    Ok(match Object::decode(slot, local, kv.mod_revision, &opened.value) {
        Ok(mut object) => {
            object.stale = opened.stale;
            Some(Arc::new(object))
        }
        Err(error) => {
            tracing::warn!(key = %String::from_utf8_lossy(&kv.key), error = %Chain(&error), "stored object is unreadable");
            None
        }
    })
}

async fn inputs(cache: &Cache, events: &[SharedEvent]) -> Vec<Input> {
    let mut inputs = Vec::with_capacity(events.len());
    for event in events {
        inputs.extend(input(cache, event).await);
    }
    inputs
}

async fn input(cache: &Cache, event: &mvccpb::Event) -> Option<Input> {
    let kv = event.kv.as_ref()?;
    let (slot, local) = keys::split(&kv.key)?;
    let deleted = event.r#type == EventType::Delete as i32;
    let draft = cache.pending.take(&kv.key);
    let object = if deleted { Ok(None) } else { drafted_or_decoded(&cache.encryption, kv, draft).await };
    cache.unreadable.set(&kv.key, !deleted && matches!(object, Ok(None)));
    Some(Input { slot, key: local.into(), revision: kv.mod_revision, object })
}

#[cfg(test)]
mod tests {
    use pintle_api::kinds::{self, Kind};
    use tokio::sync::mpsc;

    use super::super::{Interest, TooOld};
    use super::*;

    impl Batches for mpsc::Receiver<WatchBatch> {
        async fn next(&mut self) -> Result<WatchBatch, WatchError> {
            self.recv().await.ok_or(WatchError::Stopped)
        }
    }

    fn maps() -> &'static Arc<Kind> {
        kinds::by_gvk("", "v1", "ConfigMap").expect("served")
    }

    fn kv(name: &str, revision: i64) -> mvccpb::KeyValue {
        let value =
            format!(r#"{{"kind":"ConfigMap","apiVersion":"v1","metadata":{{"namespace":"a","name":"{name}"}}}}"#);
        let key = keys::store_key(maps(), "a", name).into();
        mvccpb::KeyValue { key, value: value.into(), mod_revision: revision, ..mvccpb::KeyValue::default() }
    }

    fn batch(name: &str, revision: i64, r#type: EventType) -> WatchBatch {
        let event = mvccpb::Event { r#type: r#type as i32, kv: Some(kv(name, revision)), ..mvccpb::Event::default() };
        WatchBatch { revision, events: [event.into()].into_iter().collect() }
    }

    #[test]
    fn events_are_dropped_in_time_and_the_last_ones_stay() {
        let (cache, slot) = (Cache::stuck(1, Vec::new()), keys::slot(maps()).expect("stored"));
        for revision in [2, 3, 4] {
            cache.hear(maps(), "a/x", revision, serde_json::json!({"metadata": {"name": "x", "namespace": "a"}}));
            assert!(cache.age());
        }
        let after = |revision| cache.watch_after(slot, Interest::All, revision).map(drop);
        assert_eq!((after(2), after(3)), (Err(TooOld { oldest: 3 }), Ok(())));
        assert_eq!(cache.count(maps()), 1);
    }

    #[tokio::test]
    async fn the_past_is_nobodys_to_see() {
        let cache = Arc::new(Cache::default());
        let (send, receive) = mpsc::channel(1);
        let old = object(&Encryption::default(), &kv("revoked", 5)).await.expect("readable").expect("an object");
        let filling = Arc::clone(&cache);
        tokio::spawn(async move { replay(&filling, State::filled(5, vec![old]), 7, receive, None).await });
        send.send(batch("granted", 6, EventType::Put)).await.expect("taken");
        // The second is taken from the channel once the first was applied.
        send.send(batch("revoked", 7, EventType::Delete)).await.expect("taken");
        assert!(!cache.is_ready() && cache.list(maps(), "").is_empty());
        assert_eq!(cache.wait(7, limits::CACHE_WAIT).await, Ok(7));
        assert!(cache.get(maps(), "a", "revoked").is_none() && cache.get(maps(), "a", "granted").is_some());
        send.send(batch("granted", 8, EventType::Delete)).await.expect("taken");
        assert_eq!(cache.wait(8, limits::CACHE_WAIT).await, Ok(8));
        assert!(cache.list(maps(), "").is_empty());
    }
}
