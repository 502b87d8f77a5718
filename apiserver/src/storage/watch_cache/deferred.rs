//! Fills the Events of a large cluster after all other kinds. They can be four fifths of its objects, and neither nodes
//! nor controllers read them, so a restarted server would be unready for their sake alone.
//!
//! The feed skips Events meanwhile. They are read into a state of their own, which is advanced to the cache's revision
//! and then [installed](install).
//!
//! Invariant: only the feed installs them, between two batches, so no change is lost or applied twice (I8).

use std::sync::Arc;

use bytes::Bytes;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Outage;
use pintle_proto::etcdserverpb::RangeRequest;
use pintle_store::Store;
use tokio_util::task::AbortOnDropHandle;

use super::load::{self, LoadError, Scope};
use super::state::State;
use super::{Cache, EventsFill};
use crate::limits;
use crate::storage::keys;

/// Returns the kinds that the cache must hold before it is ready.
pub(super) async fn first_scope(store: &Store) -> Result<Scope, LoadError> {
    let request = RangeRequest {
        key: Bytes::from_static(keys::EVENTS.as_bytes()),
        range_end: Bytes::from_static(keys::EVENTS_END.as_bytes()),
        limit: limits::EVENTS_DEFERRED_ABOVE,
        keys_only: true,
        serializable: true,
        ..RangeRequest::default()
    };
    let page = store.page(request).await.map_err(LoadError::Read)?;
    Ok(if page.more { Scope::WithoutEvents } else { Scope::All })
}

/// Starts a task that returns the Events, with their changes after `past`. It waits for their first reader, or for
/// [`limits::EVENTS_DELAY`].
pub(super) fn start(cache: Arc<Cache>, store: Store, past: i64) -> AbortOnDropHandle<State> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut fill = cache.events.subscribe();
        drop(clock::timeout(limits::EVENTS_DELAY, fill.wait_for(|fill| *fill == EventsFill::Requested)).await);
        tracing::info!("filling the watch cache with Events");
        retry(Outage::INFORMERS, || read(&cache, &store, past)).await
    }))
}

/// Repeats `read` until it succeeds. Requests for Events fail meanwhile, so a lasting failure is an outage.
async fn retry<T, F: Future<Output = Result<T, LoadError>>>(component: &'static str, read: impl Fn() -> F) -> T {
    let mut failures = 0;
    let mut _outage = None;
    loop {
        match read().await {
            Ok(state) => return state,
            Err(error) => tracing::warn!(error = %Chain(&error), "cannot read Events, will retry"),
        }
        failures += 1;
        if failures == limits::EVENTS_FAILURES {
            _outage = Some(Outage::begin(component, "the watch cache cannot read Events".to_owned()));
        }
        clock::sleep(limits::EVENTS_RETRY).await;
    }
}

async fn read(cache: &Cache, store: &Store, past: i64) -> Result<State, LoadError> {
    // Never ahead of the cache, because a state cannot go back.
    let revision = past.max(store.compact_revision()).min(cache.revision());
    let mut state = load::fill(cache, store, Scope::Events, revision).await?;
    // This leaves little for `install`, which holds up the feed.
    advance(cache, store, &mut state).await?;
    Ok(state)
}

/// Adds the Events of `state` to the cache, whose revision must not change meanwhile.
pub(super) async fn install(cache: &Cache, store: &Store, mut state: State) -> Result<(), LoadError> {
    advance(cache, store, &mut state).await?;
    tracing::info!(revision = state.revision, objects = state.objects(), "watch cache filled with Events");
    cache.install_events(state);
    Ok(())
}

/// Applies the changes of Events up to exactly the revision that the cache has now.
async fn advance(cache: &Cache, store: &Store, state: &mut State) -> Result<(), LoadError> {
    let target = cache.revision();
    if state.revision >= target {
        return Ok(());
    }
    let mut watcher = load::watch_after(store, state.revision)?;
    while state.revision < target {
        let batch = watcher.next().await.map_err(LoadError::Watch)?;
        let mut inputs = Vec::new();
        for event in batch.events.iter() {
            if event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= target && Scope::Events.contains(&kv.key)) {
                inputs.extend(load::input(cache, event, None).await);
            }
        }
        state.apply(batch.revision.min(target), inputs);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use pintle_store::WatchError;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lasting_failure_to_read_events_is_an_outage_until_a_read_succeeds() {
        // The real component would make the servers of other tests unready.
        const COMPONENT: &str = "deferred-events";
        let reads = Cell::new(0);
        let read = || {
            let failures = reads.replace(reads.get() + 1);
            assert_eq!(Outage::of(COMPONENT).is_empty(), failures < limits::EVENTS_FAILURES);
            ready(if failures < 2 * limits::EVENTS_FAILURES {
                Err(LoadError::Watch(WatchError::TooMany))
            } else {
                Ok(())
            })
        };

        retry(COMPONENT, read).await;
        assert!(Outage::of(COMPONENT).is_empty());
    }
}
