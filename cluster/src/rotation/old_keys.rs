//! Proves that the store needs no old encryption key, before those are dropped.
//!
//! Backups need no proof: each holds the keys of its data, and key records hold those of the recorded changes.

use anyhow::{Result, bail};
use bytes::Bytes;
use pintle_apiserver::storage::encryption::RotatedKeys;
use pintle_apiserver::storage::keys::{ROOT, ROOT_END};
use pintle_proto::etcdserverpb::{CompactionRequest, RangeRequest};
use pintle_proto::mvccpb::KeyValue;
use pintle_store::{Store, StoreError};

pub(super) const PAGE_KEYS: i64 = 100;

/// The name of the key that has encrypted `value`, if that is of the kind that keyrings hold.
pub(crate) fn key_name(value: &[u8]) -> Option<&str> {
    let name = value.strip_prefix(b"k8s:enc:secretbox:v1:")?.split(|byte| *byte == b':').next()?;
    std::str::from_utf8(name).ok()
}

/// Fails if one of the inactive `keys` has encrypted `pair`.
pub(super) fn check(pair: &KeyValue, keys: &RotatedKeys) -> Result<()> {
    let Some(name) = key_name(&pair.value) else { return Ok(()) };
    if keys.active.as_deref() != Some(name) && keys.keys.iter().any(|key| key.name == name) {
        bail!("{} still needs the old key {name}; replace or delete that object", pair.key.escape_ascii());
    }
    Ok(())
}

/// Checks every object. Each server does this itself, and so does not rely on the cursor that a client has sent.
pub(super) async fn check_all(store: &Store, keys: &RotatedKeys) -> Result<()> {
    let mut key = Bytes::from(ROOT);
    loop {
        let request = RangeRequest { key, range_end: ROOT_END.into(), limit: PAGE_KEYS, ..RangeRequest::default() };
        let page = store.page(request).await?;
        page.kvs.iter().try_for_each(|pair| check(pair, keys))?;

        match page.kvs.last() {
            Some(last) if page.more => key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(()),
        }
    }
}

/// Discards the earlier revisions, which lists and watches could otherwise still ask for.
pub(super) async fn compact(store: &Store) -> Result<(), StoreError> {
    let revision = store.read_barrier().await?;
    match store.compact(CompactionRequest { revision, physical: false }).await {
        Ok(_) | Err(StoreError::Compacted { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
