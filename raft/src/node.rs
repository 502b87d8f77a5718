//! State that the tasks of a running member share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::apply::{Applying, Raft};
use crate::core::{Record, StoredMembership, Vote, next_index};
use crate::fatal::{FatalCell, StopReason};
use crate::identity::Identity;
use crate::leading::Leading;
use crate::limits;
use crate::liveness::{Heartbeats, Liveness};
use crate::log::Shared;
use crate::machine::LeaderHandler;
use crate::snapshot::Snapshots;
use crate::status::{Status, status};
use crate::transport::client::Link;
use crate::transport::{Caller, Links, Me};

/// Identity, timing and known members that a [`Node`] starts with.
pub(crate) struct Setup {
    pub data_dir: PathBuf,
    pub identity: Identity,
    pub founded_alone: bool,
    /// Founders of the cluster, if this member is one of them; otherwise empty.
    pub founders: BTreeMap<u64, Record>,
    /// All members given at start.
    pub given: BTreeMap<u64, Record>,
    /// How long a leader keeps leading without hearing from a quorum. No election timeout fires sooner.
    pub lease: Duration,
    pub heartbeat: Duration,
    pub callers: tokio::runtime::Handle,
}

/// A running member, shared by its tasks.
pub(crate) struct Node {
    pub raft: Raft,
    pub links: Arc<Links>,
    /// Weak, because the node may be held longer than the log is open.
    log: Weak<Shared>,
    pub applying: Arc<Applying>,
    pub snapshots: Arc<Snapshots>,
    /// Held while a snapshot is received: one at a time.
    pub receiving: tokio::sync::Mutex<()>,
    /// Held while members are changed: one change at a time.
    pub changing: Arc<tokio::sync::Mutex<()>>,
    /// The members given at start, for as long as the log names none.
    pub founders: BTreeMap<u64, Record>,
    pub given: BTreeMap<u64, Record>,
    pub data_dir: PathBuf,
    pub identity: Mutex<Identity>,
    /// This process started empty, as the only founder.
    pub founded_alone: bool,
    /// The last foreign history that was logged: its members call many times a second.
    pub refused: Mutex<Option<u64>>,
    /// Must not vote yet, see [`crate::identity`].
    pub joining: AtomicBool,
    /// May take entries, see [`crate::fence`].
    fenced: AtomicBool,
    /// Ends the tasks.
    pub stop: CancellationToken,
    pub fatal: FatalCell,
    /// Longest time that a leader leads without hearing from a quorum.
    pub lease: Duration,
    /// Detects that the leader's process has ended.
    pub liveness: Liveness,
    pub heartbeats: Heartbeats,
    pub leading: Leading,
    pub leader_handler: OnceLock<LeaderHandler>,
    /// The directory is marked, so that releases up to `db24b0b` refuse it.
    pub is_upgraded: AtomicBool,
    /// Runtime of the callers. Replies are delivered there, to keep Raft's thread free.
    pub callers: tokio::runtime::Handle,
    pub status: watch::Sender<Status>,
}

impl Node {
    pub fn new(
        raft: Raft,
        links: Arc<Links>,
        log: &Arc<Shared>,
        applying: Arc<Applying>,
        snapshots: Arc<Snapshots>,
        setup: Setup,
        leading: Leading,
        fatal: FatalCell,
    ) -> Self {
        let Setup { data_dir, identity, founded_alone, founders, given, lease, heartbeat, callers } = setup;
        let unknown = Status { joining: identity.joining, ..Status::default() };
        let first = status(&raft.metrics().borrow_watched(), applying.last(), &unknown, lease, false);
        Self {
            raft,
            links,
            log: Arc::downgrade(log),
            applying,
            snapshots,
            receiving: tokio::sync::Mutex::new(()),
            changing: Arc::default(),
            founders,
            given,
            data_dir,
            identity: Mutex::new(identity),
            founded_alone,
            refused: Mutex::new(None),
            joining: AtomicBool::new(identity.joining),
            fenced: AtomicBool::new(!identity.joining),
            stop: CancellationToken::new(),
            fatal,
            lease,
            liveness: Liveness::new(heartbeat, lease),
            heartbeats: Heartbeats::default(),
            leading,
            leader_handler: OnceLock::new(),
            is_upgraded: AtomicBool::new(false),
            callers,
            status: watch::Sender::new(first),
        }
    }

    pub fn me(&self) -> &Me {
        &self.links.me
    }

    pub fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    pub fn watch(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// The status with the indexes of this moment.
    pub fn current(&self) -> Status {
        let mut status = self.status.borrow().clone();
        {
            let metrics = self.raft.data_metrics();
            let metrics = metrics.borrow_watched();
            status.last_log = metrics.last_log.map_or(0, |id| id.index);
            status.committed = metrics.local_committed.map_or(0, |id| id.index);
        }
        status.applied = self.applying.last();
        status
    }

    /// The status from openraft's latest metrics, not the last published one.
    pub fn fresh(&self) -> Status {
        let silent = self.liveness.is_silent();
        // Copied first: `publish_status` takes the two locks in the other order.
        let previous = self.status.borrow().clone();
        status(&self.raft.metrics().borrow_watched(), self.applying.last(), &previous, self.lease, silent)
    }

    /// The newest vote on stable storage; `None` also if the log is closed.
    pub fn persisted_vote(&self) -> Option<Vote> {
        self.log.upgrade()?.vote()
    }

    /// The newest membership in the log, committed or not.
    pub fn membership(&self) -> StoredMembership {
        StoredMembership::clone(&self.raft.metrics().borrow_watched().membership_config)
    }

    pub fn leader(&self) -> Option<u64> {
        self.status.borrow().leader
    }

    /// Whether this member leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.leader() == Some(self.me().id)
    }

    /// Waits until [`Node::leads`] equals `leads`.
    pub async fn leads_or_not(&self, leads: bool) {
        let me = self.me().id;
        // The sender lives in `self`, so this cannot fail.
        let _ = self.watch().wait_for(|status| (status.leader == Some(me)) == leads).await;
    }

    /// Returns once `leader` is not known to lead any more.
    pub async fn loses(&self, leader: u64) {
        // The sender lives in `self`, so this cannot fail.
        let _ = self.watch().wait_for(|status| status.leader != Some(leader)).await;
    }

    /// Connections to a member, if it is known.
    pub fn link(&self, id: u64) -> Option<Arc<Link>> {
        Some(self.links.link(id, &self.peer(id)?))
    }

    fn peer(&self, id: u64) -> Option<Record> {
        let recorded = self.status.borrow().peer(id).cloned();
        recorded.map(Record::from).or_else(|| self.given.get(&id).cloned())
    }

    /// Waits until another leader is known, or for `pause`.
    pub async fn leader_changed_or(&self, pause: Duration) {
        let before = self.leader();
        let mut status = self.watch();
        let changed = status.wait_for(|status| status.leader.is_some() && status.leader != before);
        tokio::select! {
            biased;
            () = self.stop.cancelled() => (),
            _ = changed => (),
            () = clock::sleep(pause) => (),
        }
    }

    /// Waits while too much is committed and not applied.
    pub async fn wait_until_applied_enough(&self) {
        let committed = next_index(self.raft.data_metrics().borrow_watched().local_committed);
        if let Some(index) = committed.checked_sub(limits::APPLY_LAG) {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => (),
                () = self.applying.reached(index) => (),
            }
        }
    }

    /// Rejects messages of another cluster or group, for another member, or whose sender does not match the
    /// certificate. If the connection carries no name, the header is trusted. Returns the sender's id.
    pub fn check_header(&self, header: Option<&pb::Header>, sender: &Caller) -> Result<u64, tonic::Status> {
        let header = header.ok_or_else(|| tonic::Status::invalid_argument("message has no header"))?;
        let me = self.me();
        let certificate = sender.name.as_deref().unwrap_or(&header.from_name);
        let named = sender.name.is_some();
        if ![me.cluster_id, !me.cluster_id].contains(&header.cluster_id) || header.group_id != me.group_id {
            tracing::warn!(from = certificate, cluster = header.cluster_id, "refused a message of another cluster");
            return Err(tonic::Status::permission_denied("this is another cluster"));
        }
        if header.to != me.id {
            return Err(tonic::Status::failed_precondition(format!("this is member {}", me.id)));
        }
        // If certificates carry no names, the header is trusted: the member may have been added before it had a name.
        let recorded = self.peer(header.from);
        let other = recorded.as_ref().is_some_and(|peer| named && peer.name != certificate);
        if header.from_name != certificate || other {
            tracing::warn!(from = certificate, claimed = header.from, "refused a message: the sender is somebody else");
            return Err(tonic::Status::permission_denied("the certificate is another member's"));
        }
        if recorded.is_some() && !sender.traffic.is_claimed() {
            self.links.metrics.claim(&sender.traffic, header.from);
        }
        Ok(header.from)
    }

    /// Refuses to vote while joining.
    pub fn check_may_vote(&self) -> Result<(), tonic::Status> {
        if self.joining.load(Ordering::Acquire) {
            return Err(tonic::Status::failed_precondition("this member is joining and does not vote yet"));
        }
        Ok(())
    }

    /// Rejects entries and snapshots until stale leaders are fenced off, see [`crate::fence`].
    pub fn check_may_receive(&self) -> Result<(), tonic::Status> {
        if self.fenced.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(tonic::Status::unavailable("this member is joining and does not know yet which leaders are too old"))
    }

    /// Lets this member receive entries and snapshots.
    pub fn set_fenced(&self) {
        self.fenced.store(true, Ordering::Release);
    }

    /// How long the log write in progress has taken so far.
    pub fn write_takes(&self) -> Duration {
        self.log.upgrade().map_or(Duration::ZERO, |log| log.write_takes())
    }

    /// Index of the first entry that no majority has yet. Only meaningful on the leader.
    pub fn uncommitted(&self) -> Option<u64> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let next = next_index(metrics.cluster_committed);
        (next_index(metrics.last_log) > next).then_some(next)
    }

    /// Whether this member knows of a cluster that had a leader: its first entry follows the founding one.
    pub fn is_established(&self) -> bool {
        self.raft.metrics().borrow_watched().last_log_index.is_some_and(|last| last > 0)
    }

    /// Lets this member vote.
    pub fn set_admitted(&self) {
        self.set_fenced();
        self.joining.store(false, Ordering::Release);
        self.raft.runtime_config().elect(true);
        self.status.send_modify(|status| status.joining = false);
    }

    /// Keeps the status current, and reports when openraft's core has ended.
    pub async fn run_status(self: Arc<Self>) {
        // These change with role, term, leader and members, not with every entry.
        let mut metrics = self.raft.server_metrics();
        let mut ticker = clock::ticker(self.lease / Liveness::TICKS_IN_LEASE);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                changed = metrics.changed() => {
                    if changed.is_err() {
                        self.publish_status(); // the metrics may hold the cause
                        self.fatal.report(StopReason::Core("raft's core has ended".to_owned()));
                        self.stop.cancel();
                        return;
                    }
                }
                _ = ticker.tick() => self.liveness.tick(),
            };
            if !self.publish_status() {
                return;
            }
        }
    }

    pub fn publish_status(&self) -> bool {
        if let Err(error) = &self.raft.metrics().borrow_watched().running_state {
            self.fatal.report(StopReason::Core(error.to_string()));
            self.stop.cancel();
            return false;
        }
        self.status.send_if_modified(|current| {
            // Read under the status lock: several tasks publish, and an older view must not replace a newer one.
            let metrics = self.raft.metrics().borrow_watched().clone();
            let mut new = status(&metrics, self.applying.last(), current, self.lease, self.liveness.is_silent());
            // Callers wait for a leader, so no command enters a log whose history may still change.
            new.leader = new.leader.filter(|_| self.history().settled);
            if (current.role, current.term, current.leader) != (new.role, new.term, new.leader) {
                tracing::info!(role = ?new.role, term = new.term, leader = new.leader, "raft role");
            }
            if !Arc::ptr_eq(&current.peers, &new.peers) {
                for known in new.peers.iter() {
                    self.links.refresh(known.peer.id, &Record::from(known.peer.clone()));
                }
            }
            let modified = new != *current;
            *current = new;
            modified
        });
        true
    }

    /// Triggers a snapshot whenever one is due, and purges the log behind it (log compaction).
    pub async fn run_snapshots(self: Arc<Self>) {
        let mut ticker = clock::ticker(limits::PURGE_INTERVAL);
        let mut cut = None;
        loop {
            let made = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = self.applying.snapshot_due.notified() => self.make_snapshot().await,
                _ = ticker.tick() => Ok(()),
            };
            let upto = self.upto();
            let purged = match upto {
                Some(index) if made.is_ok() && upto > cut => self.raft.trigger().purge_log(index).await,
                _ => Ok(()),
            };
            if made.is_err() || purged.is_err() {
                return; // the core has ended
            }
            cut = cut.max(upto);
        }
    }

    async fn make_snapshot(&self) -> Result<(), StopReason> {
        self.applying.flush_ahead().await;
        let due = self.applying.applied();
        self.raft.trigger().snapshot().await.map_err(|error| StopReason::Core(error.to_string()))?;
        let mut progress = self.raft.watch_snapshot_progress();
        let made = progress.wait_until_ge(&due);
        tokio::select! {
            biased;
            () = self.stop.cancelled() => (),
            _ = clock::timeout(limits::SNAPSHOT_MADE, made) => (),
        }
        if self.applying.is_due() {
            self.applying.snapshot_due.notify_one(); // the snapshot failed, or many entries were applied meanwhile
        }
        Ok(())
    }

    /// Index of the last entry that can be purged.
    fn upto(&self) -> Option<u64> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let snapshot = metrics.snapshot?.index;
        let responses = metrics.heartbeat.iter().flatten();
        let there = responses.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < limits::ALIVE_WINDOW));
        let matched = metrics.replication.as_ref();
        let missing = there.map(|(id, _)| {
            let has = next_index(matched.and_then(|matched| *matched.get(id)?));
            has.max(self.links.snapshot_of(*id).map_or(0, |last| last + 1))
        });
        self.applying.kept(snapshot).cut(missing)
    }
}
