//! A store whose log is a queue in memory: each proposal is applied at once, as the next entry of one term.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pintle_base::task;
use pintle_proto::store_v1::Reply;
use pintle_proto::store_v1::reply::Outcome;
use pintle_raft::offline::Founding;
use pintle_raft::{Committed, Lane, LeaderCallError, LeaderHandler, LogId, Payload, Peer, StateMachine};
use prost::Message;
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use crate::command::{Command, Operation};
use crate::consensus::{ChangeFailure, Consensus, Member, MemberChange, ProposeFailure, ReadFailure, Standing};
use crate::machine::StoreMachine;
use crate::options::StoreOptions;
use crate::shared::Leadership;
use crate::snapshot::save::Saving;
use crate::snapshot::{RestoreOptions, STATE_DIR, restore};
use crate::store::Store;

pub(crate) struct Local {
    pub store: Store,
    pub log: Arc<LocalLog>,
    pub group: task::Group,
    pub dir: TempDir,
}

pub(crate) struct LocalLog {
    pub machine: Mutex<StoreMachine>,
    pub index: AtomicU64,
    pub term: AtomicU64,
    /// While this is set, there is no leader and proposals fail.
    pub leaderless: AtomicBool,
    /// Whether this member is a learner by its own Raft status, and by the member list.
    pub learner: [AtomicBool; 2],
    /// Whether a release up to `db24b0b` founded the cluster.
    pub is_legacy: AtomicBool,
    /// Whether all members of such a cluster run a later release.
    pub is_upgraded: AtomicBool,
    /// While a test holds this, proposals wait.
    pub stall: tokio::sync::Mutex<()>,
    /// Commands that count as committed and not applied.
    pub unapplied: Mutex<Vec<Bytes>>,
    handler: OnceLock<LeaderHandler>,
}

impl Local {
    pub fn open() -> Self {
        Self::with(StoreOptions::default())
    }

    pub fn with(options: StoreOptions) -> Self {
        let dir = temporary();
        let (store, machine) = Store::open(&dir.path().join("state"), options).expect("open store");
        let log = Arc::new(LocalLog::new(machine));
        Self { store, log, group: task::Group::new("local"), dir }
    }

    /// Starts the tasks, which need a runtime.
    pub fn attached(self) -> Self {
        self.store.attach_consensus(Arc::clone(&self.log) as Arc<dyn Consensus>, &self.group);
        self.store.shared().set_leadership(Leadership { leading: true, term: 1, leader: Some(1) });
        self
    }

    pub fn apply(&self, operations: &[Operation]) -> Vec<(i64, Outcome)> {
        let commands: Vec<Bytes> = operations.iter().map(|operation| command(operation.clone(), None)).collect();
        self.log.entry(&commands).into_iter().map(read).collect()
    }

    /// Offers all of `entries`, each with its term, to the state machine at once, as a follower that is behind does.
    /// Returns the replies of each entry, grouped by the write that had it.
    pub fn apply_batches(&self, entries: &[(u64, Vec<Operation>)]) -> Vec<Vec<Vec<(i64, Outcome)>>> {
        let committed = |(term, operations): &(u64, Vec<Operation>)| {
            let log_id = LogId { term: *term, index: self.log.index.fetch_add(1, Ordering::SeqCst) + 1 };
            let commands = operations.iter().map(|operation| command(operation.clone(), None));
            Committed { log_id, payload: Payload::Commands(commands.collect()) }
        };
        let mut left: Vec<Committed> = entries.iter().map(committed).collect();

        let mut writes = Vec::new();
        while !left.is_empty() {
            let applied = self.log.machine.lock().apply_batch(&left).expect("apply");
            left.drain(..applied.len());
            writes.push(applied.into_iter().map(|replies| replies.into_iter().map(read).collect()).collect());
        }
        writes
    }

    pub fn one(&self, operation: Operation) -> (i64, Outcome) {
        self.apply(&[operation]).remove(0)
    }

    /// Closes the store after a flush and opens it again.
    pub fn reopened(self) -> Self {
        let index = self.log.index.load(Ordering::SeqCst);
        self.log.machine.lock().flush().expect("flush");
        let dir = self.dir.path().join("state");
        let mut local = self;
        let closed = temporary();
        let (store, machine) = Store::open(closed.path(), StoreOptions::default()).expect("open store");
        drop(std::mem::replace(&mut local.store, store));
        drop(std::mem::replace(&mut local.log, Arc::new(LocalLog::new(machine))));
        let (store, machine) = Store::open(&dir, StoreOptions::default()).expect("open store again");
        local.store = store;
        local.log = Arc::new(LocalLog::new(machine));
        local.log.index.store(index, Ordering::SeqCst);
        local
    }

    /// Saves a snapshot and continues with the cluster that is restored from it.
    pub fn restored(self) -> Self {
        let file = self.path().join("snapshot.db");
        self.save(&file);
        let founding = founding();
        let (target, options) = (temporary(), RestoreOptions::default());
        let restored = restore(&file, target.path(), &founding, &options, &mut |_| ()).expect("restore");
        let (store, machine) =
            Store::open(&target.path().join(STATE_DIR), StoreOptions::default()).expect("open store");
        assert_eq!(store.revision(), restored.revision);
        let log = LocalLog::new(machine);
        log.index.store(founding.at.index, Ordering::SeqCst);
        Self { store, log: Arc::new(log), group: task::Group::new("local"), dir: target }
    }

    /// Saves a snapshot as a client does.
    pub fn save(&self, file: &Path) {
        let generation = self.engine().current();
        let view = generation.view().expect("view");
        let saving = Saving::begin(&view, &|| Ok(())).expect("lay out");
        let bytes = saving.bytes();
        let mut written = saving.write(Vec::new()).expect("write");
        assert_eq!(written.len() as u64, bytes, "the length was known before");
        written.extend_from_slice(digest(&SHA256, &written).as_ref());
        std::fs::write(file, written).expect("write the file");
    }

    /// Replaces the state by a checkpoint of itself.
    pub fn reinstall(&self) {
        let checkpoint = tempfile::tempdir_in(self.path()).expect("temporary directory");
        let mut machine = self.log.machine.lock();
        machine.checkpoint(checkpoint.path()).expect("checkpoint");
        machine.install(checkpoint.path()).expect("install");
    }

    pub fn engine(&self) -> &crate::engine::Engine {
        &self.store.shared().engine
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        self.group.token().cancel();
    }
}

impl LocalLog {
    pub fn new(machine: StoreMachine) -> Self {
        Self {
            machine: Mutex::new(machine),
            index: AtomicU64::new(0),
            term: AtomicU64::new(1),
            leaderless: AtomicBool::new(false),
            learner: Default::default(),
            is_legacy: AtomicBool::new(false),
            is_upgraded: AtomicBool::new(false),
            stall: tokio::sync::Mutex::default(),
            unapplied: Mutex::default(),
            handler: OnceLock::new(),
        }
    }

    pub fn entry(&self, commands: &[Bytes]) -> Vec<Bytes> {
        let mut machine = self.machine.lock();
        let log_id =
            LogId { term: self.term.load(Ordering::SeqCst), index: self.index.fetch_add(1, Ordering::SeqCst) + 1 };
        machine.apply_commands(log_id, commands).expect("apply")
    }
}

/// A cluster with one member.
pub(super) fn founding() -> Founding {
    let peer = Peer { id: 1, name: "one".to_owned(), peer_addr: "127.0.0.1:2380".to_owned(), ..Peer::default() };
    Founding { cluster_id: 1, group_id: 0, node_id: 1, peers: vec![peer], at: LogId { term: 1, index: 1 } }
}

/// In memory if possible: these tests check behaviour, and syncing a busy disk takes minutes.
fn temporary() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("temporary directory")
}

pub(super) fn command(operation: Operation, fence: Option<u64>) -> Bytes {
    Bytes::from(Command { fence, caller: None, operation: Some(operation) }.encode_to_vec())
}

pub(super) fn read(reply: Bytes) -> (i64, Outcome) {
    let reply = Reply::decode(reply).expect("reply");
    (reply.revision, reply.outcome.expect("outcome"))
}

impl Consensus for LocalLog {
    fn snapshot(&self) {}

    fn propose(&self, _: Lane, command: Bytes) -> BoxFuture<'_, Result<Bytes, ProposeFailure>> {
        async move {
            if self.leaderless.load(Ordering::SeqCst) {
                return Err(ProposeFailure::NotSent);
            }
            if self.stall.try_lock().is_err() {
                drop(self.stall.lock().await);
            }
            Ok(self.entry(&[command]).remove(0))
        }
        .boxed()
    }

    fn read_index(&self) -> BoxFuture<'_, Result<(), ReadFailure>> {
        async move { if self.leaderless.load(Ordering::SeqCst) { Err(ReadFailure::Unconfirmed) } else { Ok(()) } }
            .boxed()
    }

    fn call_leader(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, LeaderCallError>> {
        async move {
            self.read_index().await.map_err(|_| LeaderCallError::Unavailable)?;
            let handler = self.handler.get().expect("the store is attached");
            handler(self.term.load(Ordering::SeqCst), request).await.ok_or(LeaderCallError::Unavailable)
        }
        .boxed()
    }

    fn serve_leader_calls(&self, handler: LeaderHandler) {
        self.handler.get_or_init(|| handler);
    }

    fn confirm_term(&self, _: u64) -> BoxFuture<'_, Result<Vec<Bytes>, LeaderCallError>> {
        std::future::ready(Ok(self.unapplied.lock().clone())).boxed()
    }

    fn commit_ahead(&self, _: u64, _: Vec<Bytes>) -> BoxFuture<'_, Result<(), LeaderCallError>> {
        unreachable!("this log applies an entry as it commits it")
    }

    fn all_members_know_windows(&self) -> BoxFuture<'_, bool> {
        std::future::ready(self.is_upgraded.load(Ordering::SeqCst)).boxed()
    }

    fn admits_legacy_releases(&self) -> bool {
        self.is_legacy.load(Ordering::SeqCst)
    }

    fn standing(&self) -> Standing {
        let led = !self.leaderless.load(Ordering::SeqCst);
        let index = self.index.load(Ordering::SeqCst);
        Standing {
            term: self.term.load(Ordering::SeqCst),
            leader: led.then_some(1),
            leading: led,
            learner: self.learner[0].load(Ordering::SeqCst),
            last_log: index,
            committed: index,
            applied: index,
        }
    }

    fn members(&self) -> Vec<Member> {
        vec![Member {
            id: 1,
            name: "one".to_owned(),
            peer_addr: "127.0.0.1:2380".to_owned(),
            client_addr: "127.0.0.1:2379".to_owned(),
            api_addr: "127.0.0.1:6443".to_owned(),
            learner: self.learner[1].load(Ordering::SeqCst),
            client_urls: Vec::new(),
        }]
    }

    fn change(&self, change: MemberChange) -> BoxFuture<'_, Result<(), ChangeFailure>> {
        async move { Err(ChangeFailure::Refused(format!("{change:?}: this log has one member"))) }.boxed()
    }
}
