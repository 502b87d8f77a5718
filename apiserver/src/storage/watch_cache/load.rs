//! Reads the store for the watch cache: its keys at one revision, and the changes that follow.
//!
//! An object that does not decode is recorded as unreadable. One that cannot be decrypted is marked.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use pintle_base::error::Chain;
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use pintle_proto::mvccpb::{self, event::EventType};
use pintle_store::{Store, StoreError, WatchError, WatchOptions, Watcher};
use tokio_util::task::AbortOnDropHandle;

use super::state::{Input, State};
use super::unreadable::Unreadable;
use super::{Cache, Draft, Object};
use crate::limits;
use crate::storage::encryption::{Encryption, Sealed};
use crate::storage::keys;

#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("read the store")]
    Read(#[source] StoreError),
    #[error("watch the store")]
    Watch(#[source] WatchError),
    #[error("decode objects")]
    Decode(#[source] tokio::task::JoinError),
}

/// The kinds that a fill reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    WithoutEvents,
    Events,
}

impl Scope {
    fn ranges(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::All => &[(keys::ROOT, keys::ROOT_END)],
            Self::WithoutEvents => &[(keys::ROOT, keys::EVENTS), (keys::EVENTS_END, keys::ROOT_END)],
            Self::Events => &[(keys::EVENTS, keys::EVENTS_END)],
        }
    }

    pub fn contains(self, key: &[u8]) -> bool {
        self.ranges().iter().any(|(first, end)| (first.as_bytes()..end.as_bytes()).contains(&key))
    }
}

/// Watches all keys after `revision`, including those that are not objects. Otherwise the cache would not learn of a
/// revision that changed no object, and consistent reads would wait for it.
pub(super) fn watch_after(store: &Store, revision: i64) -> Result<Watcher, LoadError> {
    let options = WatchOptions {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision: revision + 1,
        progress_notify: true,
        ..WatchOptions::default()
    };
    store.watch(options).map_err(LoadError::Watch)
}

/// Lists the objects of `scope` at `revision`, page by page. Pages are decoded on other tasks meanwhile.
pub(super) async fn fill(cache: &Cache, store: &Store, scope: Scope, revision: i64) -> Result<State, LoadError> {
    // Events alone are read beside requests, and must not take every thread.
    let ahead = if scope == Scope::Events { 1 } else { limits::PAGES_AHEAD };
    let (mut state, mut sealed, mut pages) = (State::filled(revision, Vec::new()), Vec::new(), FuturesOrdered::new());
    for (first, end) in scope.ranges() {
        let mut next = Some(Bytes::from_static(first.as_bytes()));
        while let Some(key) = next {
            let request = RangeRequest {
                key,
                range_end: Bytes::from_static(end.as_bytes()),
                limit: limits::PAGE_KEYS,
                revision,
                serializable: true,
                ..RangeRequest::default()
            };
            let RangeResponse { kvs, more, .. } = store.page(request).await.map_err(LoadError::Read)?;
            next = kvs.last().filter(|_| more).map(|last| after(&last.key));
            let (encryption, unreadable) = (cache.encryption.clone(), cache.unreadable.clone());
            let page = tokio::spawn(async move { decode(&encryption, &unreadable, &kvs, revision).await });
            pages.push_back(AbortOnDropHandle::new(page));
            while pages.len() >= ahead || next.is_none() {
                let Some(page) = pages.next().await else { break };
                let (found, hidden) = page.map_err(LoadError::Decode)?;
                state.fill(found);
                sealed.extend(hidden);
            }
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
            Ok(None) => unreadable.insert(&kv.key),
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

/// Decodes a change, unless `draft` is the object that it stored. `None` if the key is not an API object, or if the
/// value does not decode: watchers must not take that for a deletion.
pub(super) async fn input(cache: &Cache, event: &mvccpb::Event, draft: Option<Arc<Draft>>) -> Option<Input> {
    let kv = event.kv.as_ref()?;
    let (slot, local) = keys::split(&kv.key)?;
    let deleted = event.r#type == EventType::Delete as i32;
    let object = if deleted { Ok(None) } else { drafted_or_decoded(&cache.encryption, kv, draft).await };
    if !deleted && matches!(object, Ok(None)) {
        cache.unreadable.insert(&kv.key);
        return None;
    }

    cache.unreadable.resolve(&kv.key);
    Some(Input { slot, key: local.into(), revision: kv.mod_revision, object })
}
