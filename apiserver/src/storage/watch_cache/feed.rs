//! Keeps the watch cache up to date: lists the store once, then follows one watch over the whole key space.
//!
//! The list is read [`limits::HISTORY_REVISIONS`] in the past and replayed from there, so that watches from another
//! server can resume here after a restart or failover. Readers never see that past state: it is published only after it
//! has caught up with the store. The Events of a large cluster are added later.
//!
//! Objects that cannot be decrypted are retried periodically.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::OptionFuture;
use pintle_base::error::Chain;
use pintle_base::{clock, rng};
use pintle_proto::etcdserverpb::RangeRequest;
use pintle_store::{SharedEvent, Store, WatchBatch, WatchError, Watcher};
use tokio_util::sync::CancellationToken;

use super::load::{self, LoadError, Scope};
pub use super::load::{after, object};
use super::state::{Input, State};
use super::{Cache, deferred};
use crate::limits;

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

async fn follow(cache: &Arc<Cache>, store: &Store, history: i64) -> Result<(), LoadError> {
    let newest = store.read_barrier().await.map_err(LoadError::Read)?;
    tracing::info!("filling the watch cache");
    let history = history * (1 + count_nodes(store).await? / limits::HISTORY_NODES);
    let past = (newest - history).max(store.compact_revision()).max(1);
    let scope = deferred::first_scope(store).await?;
    let fill = |revision| {
        cache.unreadable.clear();
        load::fill(cache, store, scope, revision)
    };
    let state = match fill(past).await {
        Err(_) if past < newest => fill(newest).await?,
        filled => filled?,
    };
    let (from, mut watcher) = (state.revision, load::watch_after(store, state.revision)?);
    replay(cache, state, scope, newest, &mut watcher).await?;
    keep_current(cache, store, scope, from, watcher).await
}

async fn count_nodes(store: &Store) -> Result<i64, LoadError> {
    let (key, range_end) = (Bytes::from_static(b"/registry/minions/"), Bytes::from_static(b"/registry/minions0"));
    let request = RangeRequest { key, range_end, count_only: true, serializable: true, ..RangeRequest::default() };
    Ok(store.range(request).await.map_err(LoadError::Read)?.count)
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

/// Advances `state` to `newest`, and installs it in the cache.
async fn replay(
    cache: &Cache,
    mut state: State,
    scope: Scope,
    newest: i64,
    batches: &mut impl Batches,
) -> Result<(), LoadError> {
    let from = state.revision;
    while state.revision < newest {
        let batch = batches.next().await.map_err(LoadError::Watch)?;
        state.apply(batch.revision, inputs(cache, scope, &batch.events).await);
    }
    let revision = state.revision;
    tracing::info!(from, revision, objects = state.objects(), ?scope, "watch cache filled");
    if scope == Scope::WithoutEvents {
        state.defer(*super::EVENTS);
    }
    cache.replace(state);
    cache.publish(revision);
    Ok(())
}

/// Applies the store's changes until an error. If `scope` lacks the Events, it adds them with their history since
/// `past`.
async fn keep_current(
    cache: &Arc<Cache>,
    store: &Store,
    mut scope: Scope,
    past: i64,
    mut watcher: Watcher,
) -> Result<(), LoadError> {
    let mut events = (scope == Scope::WithoutEvents).then(|| deferred::start(Arc::clone(cache), store.clone(), past));
    let (mut ticker, mut is_aged) = (clock::ticker(limits::RING_TICK), true);
    let mut decrypt = clock::ticker(limits::DECRYPT_RETRY);
    loop {
        tokio::select! {
            batch = watcher.next() => {
                let batch = batch.map_err(LoadError::Watch)?;
                cache.apply(batch.revision, inputs(cache, scope, &batch.events).await);
                cache.publish(batch.revision);
            }
            Some(state) = OptionFuture::from(events.as_mut()) => {
                deferred::install(cache, store, state.map_err(LoadError::Decode)?).await?;
                (events, scope) = (None, Scope::All);
            }
            _ = ticker.tick() => is_aged = false,
            () = tokio::task::yield_now(), if !is_aged => is_aged = cache.age(),
            _ = decrypt.tick() => retry_decryption(cache, store).await,
        }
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

async fn inputs(cache: &Cache, scope: Scope, events: &[SharedEvent]) -> Vec<Input> {
    let mut inputs = Vec::with_capacity(events.len());
    for event in events {
        let Some(kv) = &event.kv else { continue };
        // Also outside the scope, or the draft would stay.
        let draft = cache.pending.take(&kv.key);
        if scope.contains(&kv.key) {
            inputs.extend(load::input(cache, event, draft).await);
        }
    }
    inputs
}

#[cfg(test)]
mod tests {
    use pintle_api::kinds::{self, Kind};
    use pintle_proto::mvccpb::{self, event::EventType};
    use tokio::sync::mpsc;

    use super::super::{Interest, TooOld};
    use super::*;
    use crate::storage::encryption::Encryption;
    use crate::storage::keys;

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
    fn old_events_expire_and_newest_are_kept() {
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
    async fn cache_exposes_no_past_state_during_replay() {
        let cache = Arc::new(Cache::default());
        let (send, mut receive) = mpsc::channel(1);
        let old = object(&Encryption::default(), &kv("revoked", 5)).await.expect("readable").expect("an object");
        let filling = Arc::clone(&cache);
        tokio::spawn(async move { replay(&filling, State::filled(5, vec![old]), Scope::All, 7, &mut receive).await });
        send.send(batch("granted", 6, EventType::Put)).await.expect("taken");
        // The second is taken from the channel once the first was applied.
        send.send(batch("revoked", 7, EventType::Delete)).await.expect("taken");
        assert!(!cache.is_ready() && cache.list(maps(), "").is_empty());
        assert_eq!(cache.wait(7, limits::CACHE_WAIT).await, Ok(7));
        assert!(cache.get(maps(), "a", "revoked").is_none() && cache.get(maps(), "a", "granted").is_some());
    }
}
