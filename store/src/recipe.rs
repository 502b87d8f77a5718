//! Server-side locks and elections, the recipes of etcd's `concurrency` package: every contender writes a key attached
//! to its lease, and the owner of the oldest key wins.
//!
//! Always holds: a contender wins only if its key still existed when no older one was left. The key's create revision
//! grows from winner to winner, which makes it a fencing token. The lease alone is not one, since it may expire
//! unnoticed.

use std::time::Duration;

use bytes::Bytes;
use pintle_base::clock;
use pintle_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use pintle_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::response_op::Response;
use pintle_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse,
};
use pintle_proto::mvccpb::KeyValue;
use pintle_proto::mvccpb::event::EventType;

use crate::error::{StoreError, WatchError};
use crate::limits;
use crate::mvcc::key::prefix_end;
use crate::store::Store;
use crate::watch::{Filters, WatchOptions};

/// Why a lock or an election failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecipeError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Watch(#[from] WatchError),
    /// The contender's key disappeared while it waited: its lease ended, or somebody deleted the key.
    #[error("mutex: session is expired")]
    SessionExpired,
    #[error("election: not leader")]
    NotLeader,
    #[error("election: no leader")]
    NoLeader,
}

/// The lease of a contender's key, renewed while the contender waits.
pub(crate) struct Session {
    store: Store,
    pub lease: i64,
    granted_here: bool,
}

impl Session {
    /// Uses `lease`, or grants a new one if it is 0.
    pub async fn open(store: &Store, lease: i64) -> Result<Self, StoreError> {
        let granted_here = lease == 0;
        let lease = match lease {
            0 => {
                let ttl = i64::try_from(limits::SESSION_TTL.as_secs()).unwrap_or(i64::MAX);
                store.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?.id
            }
            lease => lease,
        };
        Ok(Self { store: store.clone(), lease, granted_here })
    }

    /// Renews the lease while it is polled. Returns when the lease has ended.
    async fn keep_alive(&self) {
        loop {
            let pause = match self.store.lease_keep_alive(self.lease).await {
                Ok(response) if response.ttl <= 0 => return,
                Err(StoreError::Auth(error)) => {
                    tracing::debug!(%error, lease = self.lease, "lease of a contender may not be renewed any more");
                    return;
                }
                Ok(response) => Duration::from_secs(response.ttl.unsigned_abs()) / 3,
                Err(error) => {
                    tracing::debug!(%error, lease = self.lease, "lease of a contender was not renewed, will retry");
                    limits::LEASE_TICK
                }
            };
            clock::sleep(pause).await;
        }
    }
}

/// A contender for a lock or an election, identified by its key.
pub(crate) struct Contender {
    session: Session,
    prefix: Bytes,
    pub key: Bytes,
    /// Create revision, by which contenders are ordered.
    pub created: i64,
    /// Value of the key if it existed already.
    found: Option<Bytes>,
}

impl Contender {
    /// Creates the key `NAME/LEASE`, unless it exists.
    pub async fn enter(store: &Store, name: &[u8], lease: i64, value: Bytes) -> Result<Self, StoreError> {
        let session = Session::open(store, lease).await?;
        let prefix = prefix(name);
        let key = [prefix.as_ref(), hex(session.lease).as_bytes()].concat().into();
        let put = PutRequest { key: Bytes::clone(&key), value, lease: session.lease, ..PutRequest::default() };
        let request = TxnRequest {
            compare: vec![is_created_at(&key, 0)],
            success: vec![op(Request::RequestPut(put))],
            failure: vec![op(Request::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() }))],
        };
        let response = store.txn(request, None).await?;
        let found = if response.succeeded { None } else { first_kv(&response) };
        let created = found.as_ref().map_or_else(|| revision(response.header), |kv| kv.create_revision);
        let found = found.map(|kv| kv.value);
        Ok(Self { session, prefix, key, created, found })
    }

    pub fn lease(&self) -> i64 {
        self.session.lease
    }

    fn store(&self) -> &Store {
        &self.session.store
    }

    /// Waits until no key is older, then checks that this one still exists. The header is that of the last read.
    pub async fn win(&self) -> Result<Option<ResponseHeader>, RecipeError> {
        let header = tokio::select! {
            header = self.wait_for_turn() => header?,
            () = self.session.keep_alive() => return Err(RecipeError::SessionExpired),
        };
        // Needed even without waiting: the key may have been deleted since it was written.
        let own = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        match self.store().range(own).await?.kvs.first() {
            Some(kv) if kv.create_revision == self.created => Ok(header),
            _ => Err(RecipeError::SessionExpired),
        }
    }

    /// Waits for the older keys one after the other, youngest first. So each contender watches one key, and deleting a
    /// key wakes one contender.
    async fn wait_for_turn(&self) -> Result<Option<ResponseHeader>, RecipeError> {
        loop {
            let older = RangeRequest {
                limit: 1,
                sort_order: SortOrder::Descend.into(),
                sort_target: SortTarget::Create.into(),
                max_create_revision: self.created - 1,
                keys_only: true,
                ..of_prefix(&self.prefix)
            };
            let response = self.store().range(older).await?;
            let Some(before) = response.kvs.first() else {
                return Ok(response.header);
            };
            wait_until_deleted(self.store(), before.key.clone(), revision(response.header)).await?;
        }
    }

    /// Writes the contender's value if its existing key had another one.
    pub async fn proclaim_found(&self, value: &Bytes) -> Result<(), RecipeError> {
        match &self.found {
            Some(found) if found != value => {
                proclaim(self.store(), &self.key, self.created, self.lease(), value.clone()).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Deletes the key; also revokes the lease if it was granted here.
    pub async fn withdraw(self) {
        let gone = match self.session.granted_here {
            true => self.store().lease_revoke(self.lease()).await.map(drop),
            false => resign(self.store(), &self.key, self.created).await.map(drop),
        };
        if let Err(error) = gone {
            tracing::debug!(%error, "a contender's key stays until its lease ends");
        }
    }
}

/// Waits until `key`, which existed at `revision`, is deleted.
async fn wait_until_deleted(store: &Store, key: Bytes, revision: i64) -> Result<(), RecipeError> {
    let mut watcher = store.watch(WatchOptions {
        key,
        start_revision: revision + 1,
        filters: Filters { no_put: true, no_delete: false },
        ..WatchOptions::default()
    })?;
    loop {
        match watcher.next().await {
            Ok(batch) if batch.events.is_empty() => (),
            // After a compaction the caller reads the keys again.
            Ok(_) | Err(WatchError::Compacted { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Writes a new value of the leader, if it still leads.
pub(crate) async fn proclaim(
    store: &Store,
    key: &Bytes,
    created: i64,
    lease: i64,
    value: Bytes,
) -> Result<Option<ResponseHeader>, RecipeError> {
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let success = vec![op(Request::RequestPut(put))];
    let response = store.txn(if_created_at(key, created, success), None).await?;
    if response.succeeded { Ok(response.header) } else { Err(RecipeError::NotLeader) }
}

/// Deletes a contender's key, if it is still the same one.
pub(crate) async fn resign(store: &Store, key: &Bytes, created: i64) -> Result<Option<ResponseHeader>, StoreError> {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    let success = vec![op(Request::RequestDeleteRange(delete))];
    Ok(store.txn(if_created_at(key, created, success), None).await?.header)
}

/// The oldest contender of `name`, and the header of the read.
pub(crate) async fn oldest(
    store: &Store,
    name: &[u8],
) -> Result<(Option<ResponseHeader>, Option<KeyValue>), StoreError> {
    let request = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..of_prefix(&prefix(name))
    };
    let response = store.range(request).await?;
    Ok((response.header, response.kvs.into_iter().next()))
}

/// Follows the leader of a name and its values.
pub(crate) struct Observer {
    store: Store,
    name: Bytes,
    leader: Option<crate::watch::Watcher>,
    waiting: std::collections::VecDeque<(i64, KeyValue)>,
}

impl Observer {
    pub fn new(store: Store, name: Bytes) -> Self {
        Self { store, name, leader: None, waiting: std::collections::VecDeque::new() }
    }

    /// The next leader, or the leader's next value, with its revision.
    pub async fn next(&mut self) -> Result<(i64, KeyValue), RecipeError> {
        loop {
            if let Some(seen) = self.waiting.pop_front() {
                return Ok(seen);
            }
            match &mut self.leader {
                None => self.find().await?,
                Some(watcher) => match watcher.next().await {
                    Ok(batch) => self.take(batch),
                    Err(WatchError::Compacted { .. }) => self.leader = None,
                    Err(error) => return Err(error.into()),
                },
            }
        }
    }

    fn take(&mut self, batch: crate::watch::WatchBatch) {
        for event in &batch.events {
            let Some(kv) = &event.kv else { continue };
            match event.r#type() {
                EventType::Put => self.waiting.push_back((batch.revision, kv.clone())),
                EventType::Delete => {
                    self.leader = None;
                    return;
                }
            }
        }
    }

    /// Finds the leader; without one, waits until a contender enters.
    async fn find(&mut self) -> Result<(), RecipeError> {
        let (header, found) = oldest(&self.store, &self.name).await?;
        let at = revision(header);
        let from = WatchOptions { start_revision: at + 1, ..WatchOptions::default() };
        if let Some(kv) = found {
            self.leader = Some(self.store.watch(WatchOptions { key: kv.key.clone(), ..from })?);
            self.waiting.push_back((at, kv));
            return Ok(());
        }
        let prefix = prefix(&self.name);
        let filters = Filters { no_put: false, no_delete: true };
        let range_end = prefix_end(&prefix);
        let mut entries = self.store.watch(WatchOptions { key: prefix, range_end, filters, ..from })?;
        loop {
            match entries.next().await {
                Ok(batch) if batch.events.is_empty() => (),
                Ok(_) | Err(WatchError::Compacted { .. }) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Formats a lease as etcd's clients do in keys: hexadecimal with a sign.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn of_prefix(prefix: &Bytes) -> RangeRequest {
    RangeRequest { key: prefix.clone(), range_end: prefix_end(prefix), ..RangeRequest::default() }
}

fn is_created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

fn if_created_at(key: &Bytes, revision: i64, success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { compare: vec![is_created_at(key, revision)], success, failure: Vec::new() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn first_kv(response: &TxnResponse) -> Option<KeyValue> {
    match &response.responses.first()?.response {
        Some(Response::ResponseRange(range)) => range.kvs.first().cloned(),
        _ => None,
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_match_etcd_clients() {
        let named = [(0x32_69_5a, "32695a"), (i64::MIN, "-8000000000000000"), (-31, "-1f")];
        for (lease, text) in named {
            assert_eq!(hex(lease), text);
        }
        assert_eq!(prefix(b"jobs").as_ref(), b"jobs/");
    }
}
