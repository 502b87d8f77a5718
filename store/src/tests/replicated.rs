//! The store on real Raft: one member with its log, TLS and client port, stopped and started again.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pintle_base::task::Group;
use pintle_proto::etcdserverpb::kv_client::KvClient;
use pintle_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use pintle_raft::{Applied, Committed, Handle, Options, Peer, StateMachine, Tls};
use tokio::sync::{Mutex, Notify};

use crate::auth::Actor;
use crate::etcd;
use crate::machine::StoreMachine;
use crate::options::StoreOptions;
use crate::store::Store;
use crate::watch::WatchOptions;

#[path = "../../../raft/tests/support/authority.rs"]
pub(super) mod authority;
use authority::Authority;

const DEADLINE: Duration = Duration::from_secs(30);

struct Running {
    store: Store,
    raft: Handle,
    group: Group,
    gate: Arc<Gate>,
}

#[derive(Default)]
struct Gate {
    /// While a test holds this, nothing is applied.
    closed: Mutex<()>,
    /// Notified when an entry has to wait.
    reached: Notify,
}

struct GatedMachine {
    machine: StoreMachine,
    gate: Arc<Gate>,
}

impl StateMachine for GatedMachine {
    fn applied(&self) -> io::Result<Applied> {
        self.machine.applied()
    }

    fn apply(&mut self, entry: Committed) -> io::Result<Vec<Bytes>> {
        if self.gate.closed.try_lock().is_err() {
            self.gate.reached.notify_one();
            drop(self.gate.closed.blocking_lock());
        }
        self.machine.apply(entry)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.machine.flush()
    }

    fn checkpoint(&mut self, dir: &Path) -> io::Result<()> {
        self.machine.checkpoint(dir)
    }

    fn install(&mut self, dir: &Path) -> io::Result<()> {
        self.machine.install(dir)
    }
}

async fn start(dir: &Path, address: SocketAddr, tls: Tls) -> Running {
    let group = Group::new("member");
    let options = StoreOptions { request_timeout: DEADLINE, ..StoreOptions::default() };
    let (store, machine) = Store::open(&dir.join("state"), options).expect("open");
    let peer = Peer { id: 1, name: "one".to_owned(), peer_addr: address.to_string(), ..Peer::default() };
    let options = Options::new(1, 1, dir.join("raft"), vec![address], vec![peer], tls);
    let gate = Arc::new(Gate::default());
    let machine = GatedMachine { machine, gate: Arc::clone(&gate) };
    let raft = pintle_raft::start(options, machine, &group).await.expect("start");
    store.attach(raft.clone(), &group);
    Running { store, raft, group, gate }
}

impl Running {
    async fn stop(self) {
        self.raft.shutdown().await;
        self.group.stop(DEADLINE).await.expect("stop");
    }
}

fn key(key: &'static [u8]) -> RangeRequest {
    RangeRequest { key: Bytes::from_static(key), ..RangeRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_single_member_restart() {
    let dir = tempfile::tempdir().unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], pintle_base::ports::free().unwrap()));
    let tls = Authority::new().tls("one");
    tokio::time::timeout(DEADLINE * 4, async {
        let running = start(dir.path(), address, tls.clone()).await;
        let put = |value: &'static str| PutRequest {
            key: Bytes::from_static(b"a"),
            value: Bytes::from_static(value.as_bytes()),
            ..PutRequest::default()
        };
        let mut watcher =
            running.store.watch(WatchOptions { key: Bytes::from_static(b"a"), ..WatchOptions::default() }).unwrap();
        assert_eq!(running.store.put(put("1")).await.unwrap().header.unwrap().revision, 2);
        assert_eq!(watcher.next().await.unwrap().revision, 2);
        running.store.lease_grant(LeaseGrantRequest { ttl: 600, id: 9 }).await.unwrap();
        assert!(running.store.leadership().borrow().leading);
        assert_eq!(running.store.members().len(), 1);

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (router, stop) = (etcd::router(&running.store), running.group.token());
        running.group.spawn("serve", async move { etcd::serve(router, listener, None, stop).await.unwrap() });
        let mut kv = KvClient::connect(endpoint).await.unwrap();
        let response = kv.range(key(b"a")).await.unwrap().into_inner();
        assert_eq!((response.kvs[0].value.as_ref(), response.header.unwrap().revision), (&b"1"[..], 2));
        drop((kv, watcher));
        running.stop().await;

        let running = start(dir.path(), address, tls).await;
        let response = running.store.range(key(b"a")).await.unwrap();
        assert_eq!((response.kvs[0].value.as_ref(), response.header.unwrap().revision), (&b"1"[..], 2));
        assert_eq!(running.store.lease_leases().await.unwrap().leases.len(), 1);
        assert_eq!(running.store.put(put("2")).await.unwrap().header.unwrap().revision, 3);
        running.stop().await;
    })
    .await
    .expect("in time");
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_apply_holds_up_no_renewal_of_old_new_or_revoked_lease() {
    let dir = tempfile::tempdir().unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], pintle_base::ports::free().unwrap()));
    tokio::time::timeout(DEADLINE * 4, async {
        let running = start(dir.path(), address, Authority::new().tls("one")).await;
        let client = running.store.acting_for(Actor::Anonymous, None);
        for id in [1, 2] {
            client.lease_grant(LeaseGrantRequest { ttl: 600, id }).await.unwrap();
            client.lease_keep_alive(id).await.unwrap();
        }
        client.lease_grant(LeaseGrantRequest { ttl: 600, id: 3 }).await.unwrap();

        let closed = running.gate.closed.lock().await;
        // The revocation takes effect even if its response times out.
        let _ = tokio::join!(client.lease_revoke(2), async {
            running.gate.reached.notified().await;
            assert_eq!(client.lease_keep_alive(1).await.unwrap().ttl, 600);
            assert_eq!(client.lease_keep_alive(2).await.unwrap().ttl, 0);
            assert_eq!(client.lease_keep_alive(3).await.unwrap().ttl, 600, "its first renewal needs a log entry");
            drop(closed);
        });
        assert_eq!(client.lease_keep_alive(2).await.unwrap().ttl, 0);
        running.stop().await;
    })
    .await
    .expect("in time");
}
