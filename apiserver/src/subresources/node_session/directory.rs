//! The session directory: store keys that record the live servers, and which of them holds each node's session.
//!
//! An entry is written when a session begins and deleted when it ends. It is attached to the server's store lease, so
//! it expires seconds after that server dies. A new session overwrites the old entry, so the directory follows a moved
//! agent at once.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op,
};
use pintle_store::{Store, StoreError};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Sessions, limits};

/// Key prefix of the nodes that have a session.
pub(crate) const SESSIONS: &str = "/pintle/sessions/";
pub(crate) const SESSIONS_END: &str = "/pintle/sessions0";
/// Key prefix of the live servers. The value is the server's API address.
pub(crate) const SERVERS: &str = "/pintle/servers/";
pub(crate) const SERVERS_END: &str = "/pintle/servers0";
/// Key prefix of the live servers that release the Leases of nodes without a session (`controllers::node_lease`).
/// Servers of earlier releases do not.
const ATTENTIVE: &str = "/pintle/attentive/";
const ATTENTIVE_END: &str = "/pintle/attentive0";

/// The consistency of a directory read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// A linearizable read.
    Newest,
    /// A serializable read, which may be stale.
    Local,
}

/// Whether the server is registered as live.
pub(crate) async fn has_server(store: &Store, server: u64) -> Result<bool, StoreError> {
    let request =
        RangeRequest { key: format!("{SERVERS}{server}").into(), count_only: true, ..RangeRequest::default() };
    Ok(store.range(request).await?.count > 0)
}

/// This server's part of the directory. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Directory {
    store: Store,
    server: u64,
    advertise: SocketAddr,
    /// 0: none yet. Held across the grant, so that sessions that begin together share one lease.
    lease: Arc<Mutex<i64>>,
}

impl Directory {
    pub fn new(store: Store, server: u64, advertise: SocketAddr) -> Self {
        Self { store, server, advertise, lease: Arc::default() }
    }

    /// The server that holds the node's session, as far as the store knows.
    pub async fn holder(&self, node: &str) -> Result<Option<u64>, StoreError> {
        self.look_up(node, Read::Newest).await
    }

    pub async fn look_up(&self, node: &str, read: Read) -> Result<Option<u64>, StoreError> {
        let request = RangeRequest { key: key(node), serializable: read == Read::Local, ..RangeRequest::default() };
        let found = self.store.range(request).await?;
        let value = found.kvs.first().and_then(|kv| std::str::from_utf8(&kv.value).ok());
        Ok(value.and_then(|text| text.parse().ok()))
    }

    /// Returns true if every live server detects lost sessions, so that Leases need not signal node failure.
    pub async fn detects_lost_sessions(&self) -> bool {
        let count = async |key: &'static str, end: &'static str| {
            let request =
                RangeRequest { key: key.into(), range_end: end.into(), count_only: true, ..RangeRequest::default() };
            self.store.range(request).await.map(|found| found.count)
        };
        let (servers, attentive) = (count(SERVERS, SERVERS_END).await, count(ATTENTIVE, ATTENTIVE_END).await);
        matches!((servers, attentive), (Ok(servers), Ok(attentive)) if servers > 0 && servers == attentive)
    }

    /// Writes a node's entry, attached to this server's lease.
    pub async fn enter(&self, node: &str) -> Result<(), StoreError> {
        self.put(key(node), self.value(), Vec::new()).await
    }

    /// Writes a node's entry only if it has none.
    async fn enter_missing(&self, node: &str) -> Result<(), StoreError> {
        let absent = Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Create as i32,
            key: key(node),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };
        self.put(key(node), self.value(), vec![absent]).await
    }

    /// Writes on this server's lease, if all of `compare` is true.
    async fn put(&self, key: Bytes, value: Bytes, compare: Vec<Compare>) -> Result<(), StoreError> {
        let request = |lease| {
            let put = PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() };
            let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
            TxnRequest { compare: compare.clone(), success, failure: Vec::new() }
        };
        let lease = self.lease().await?;
        match self.store.txn(request(lease), None).await {
            Err(StoreError::LeaseNotFound) => {
                self.forget(lease).await;
                self.store.txn(request(self.lease().await?), None).await.map(drop)
            }
            other => other.map(drop),
        }
    }

    /// Removes a node's entry if it is this server's.
    pub async fn leave(&self, node: &str) -> Result<(), StoreError> {
        let delete = DeleteRangeRequest { key: key(node), ..DeleteRangeRequest::default() };
        let request = TxnRequest {
            compare: vec![Compare {
                result: CompareResult::Equal as i32,
                target: CompareTarget::Value as i32,
                key: key(node),
                target_union: Some(TargetUnion::Value(self.value())),
                ..Compare::default()
            }],
            success: vec![RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) }],
            failure: Vec::new(),
        };
        self.store.txn(request, None).await.map(|_| ())
    }

    /// Keeps the lease alive until stopped. If it is lost, registers all nodes again under a new one.
    pub async fn run(self, sessions: Sessions, stop: CancellationToken) {
        let renewals = async {
            loop {
                let pause = match self.renew(&sessions).await {
                    true => clock::until_multiple(limits::LEASE_RENEW),
                    false => limits::LEASE_RETRY,
                };
                clock::sleep(pause).await;
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => (),
            () = renewals => (),
        }
        let _ = clock::timeout(limits::SHUTDOWN_TIMEOUT, self.close()).await;
    }

    /// Renews the lease and repairs the entries. Returns true on success.
    async fn renew(&self, sessions: &Sessions) -> bool {
        let lease = *self.lease.lock().await;
        let renewed = match lease {
            0 => Err(StoreError::LeaseNotFound),
            // A time to live of 0 says that there is no such lease.
            lease => match self.store.lease_keep_alive(lease).await {
                Ok(response) if response.ttl <= 0 => Err(StoreError::LeaseNotFound),
                other => other.map(|_| ()),
            },
        };
        match renewed {
            Ok(()) => {
                let repaired = self.repair(sessions).await;
                if let Err(error) = &repaired {
                    tracing::debug!(error = %Chain(error), "session directory repair failed, will retry");
                }
                repaired.is_ok()
            }
            Err(StoreError::LeaseNotFound) => {
                self.forget(lease).await;
                let entered = self.enter_all(sessions).await;
                if let Err(error) = &entered {
                    tracing::warn!(error = %Chain(error), "registering in the session directory failed, will retry");
                    // Without a lease, the next round registers everything again.
                    *self.lease.lock().await = 0;
                }
                entered.is_ok()
            }
            Err(error) => {
                tracing::debug!(error = %Chain(&error), "directory lease not renewed, will retry");
                false
            }
        }
    }

    /// Removes this server's entry for a node that has no session here. Such an entry was committed after its session
    /// ended, for example across a leader change, and would hide the node's session on another server.
    pub async fn disown(&self, node: &str, sessions: &Sessions) -> Result<(), StoreError> {
        if sessions.holds(node) {
            return Ok(());
        }
        self.leave(node).await?;
        // The agent may have come back meanwhile.
        if sessions.holds(node) { self.enter_missing(node).await } else { Ok(()) }
    }

    /// Registers local sessions whose entry is missing, because its write failed or the end of an earlier session
    /// deleted it. Another server's entry is left alone, since the agent may have moved there.
    async fn repair(&self, sessions: &Sessions) -> Result<(), StoreError> {
        let request = RangeRequest {
            key: SESSIONS.into(),
            range_end: SESSIONS_END.into(),
            serializable: true,
            ..RangeRequest::default()
        };
        let entries = self.store.range(request).await?.kvs;
        for entry in entries.iter().filter(|entry| entry.value == self.value()) {
            let node = entry.key.strip_prefix(SESSIONS.as_bytes()).and_then(|node| std::str::from_utf8(node).ok());
            self.disown(node.unwrap_or_default(), sessions).await?;
        }
        let entered: HashSet<Bytes> = entries.into_iter().map(|kv| kv.key).collect();
        for node in sessions.nodes().into_iter().filter(|node| !entered.contains(&key(node))) {
            tracing::info!(node, "session registered in the directory again");
            self.enter_missing(&node).await?;
        }
        Ok(())
    }

    async fn enter_all(&self, sessions: &Sessions) -> Result<(), StoreError> {
        let own = format!("{SERVERS}{}", self.server);
        self.put(own.into(), self.advertise.to_string().into(), Vec::new()).await?;
        self.put(format!("{ATTENTIVE}{}", self.server).into(), Bytes::new(), Vec::new()).await?;
        for node in sessions.nodes() {
            self.enter(&node).await?;
        }
        Ok(())
    }

    /// Revokes the lease at shutdown, which removes the entries at once. Without a quorum, they expire later.
    async fn close(&self) {
        let lease = std::mem::take(&mut *self.lease.lock().await);
        if lease != 0
            && let Err(error) = self.store.lease_revoke(lease).await
        {
            tracing::debug!(error = %Chain(&error), "entries of this server stay in the directory until they expire");
        }
    }

    async fn lease(&self) -> Result<i64, StoreError> {
        let mut held = self.lease.lock().await;
        if *held == 0 {
            let request = LeaseGrantRequest { ttl: limits::LEASE_SECONDS, id: 0 };
            *held = self.store.lease_grant(request).await?.id;
        }
        Ok(*held)
    }

    async fn forget(&self, lease: i64) {
        let mut held = self.lease.lock().await;
        if *held == lease {
            *held = 0;
        }
    }

    fn value(&self) -> Bytes {
        self.server.to_string().into()
    }
}

fn key(node: &str) -> Bytes {
    format!("{SESSIONS}{node}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_store_that_does_not_answer_holds_no_server_that_stops() {
        let dir = tempfile::tempdir().expect("directory");
        let (store, _) = Store::open(dir.path(), pintle_store::StoreOptions::default()).expect("store");
        let directory = Directory::new(store, 1, ([127, 0, 0, 1], 0).into());
        // As while a lease is being granted.
        let _granting = directory.lease.lock().await;
        let stop = CancellationToken::new();
        stop.cancel();
        let kept = directory.clone().run(Sessions::default(), stop);
        clock::timeout(limits::SHUTDOWN_TIMEOUT * 2, kept).await.expect("ended");
    }

    #[test]
    fn a_session_without_an_entry_gets_one_and_leaves_those_of_other_servers() {
        crate::tests::with_store(async |store| {
            let of = |server| Directory::new(store.clone(), server, ([127, 0, 0, 1], 0).into());
            let (here, there, sessions) = (of(71), of(72), Sessions::default());
            for node in ["repair-lost", "repair-moved", "repair-moves"] {
                let (messages, _) = tokio::sync::mpsc::channel(1);
                sessions.enter(node, messages).expect("room for it");
            }
            there.enter("repair-moved").await.expect("entered");
            here.enter("repair-late").await.expect("entered"); // after its session had ended
            here.repair(&sessions).await.expect("repaired");
            assert_eq!(here.holder("repair-late").await.expect("read"), None);
            let holders = async || {
                let nodes = ["repair-lost", "repair-moved", "repair-moves"].map(|node| here.holder(node));
                futures::future::try_join_all(nodes).await.expect("read")
            };
            assert_eq!(holders().await, [Some(71), Some(72), Some(71)]);
            // An agent that moves on after the directory was read.
            there.enter("repair-moves").await.expect("entered");
            here.enter_missing("repair-moves").await.expect("looked");
            assert_eq!(holders().await, [Some(71), Some(72), Some(72)]);
            for directory in [here.clone(), there] {
                directory.close().await;
            }
            assert_eq!(holders().await, [None, None, None]);
        });
    }
}
