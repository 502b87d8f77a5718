//! State that the tasks of a running member share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::apply::{Applying, Raft};
use crate::backlog::Backlog;
use crate::core::{RaftLogId, Record, StoredMembership, TypeConfig, Vote, next_index};
use crate::fatal::{FatalCell, StopReason};
use crate::identity::Identity;
use crate::leading::Leading;
use crate::lease::LeaderLease;
use crate::limits;
use crate::liveness::{Liveness, PreVotes};
use crate::log::Shared;
use crate::machine::LeaderHandler;
use crate::snapshot::Snapshots;
use crate::status::{Status, status};
use crate::timing::Timing;
use crate::transport::client::Link;
use crate::transport::peer_policy::PeerPolicy;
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
    pub timing: Timing,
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
    timing: Mutex<Timing>,
    pub pre_votes: Mutex<PreVotes>,
    /// Detects that the leader's process has ended.
    pub liveness: Liveness,
    /// Whether openraft regards this member as the leader. Unlike the status, this holds without a quorum, too.
    pub elected: watch::Sender<bool>,
    /// A leader's periodic checks wait for its next heartbeat, and so share that wakeup.
    pub heartbeat_due: Notify,
    /// A leadership transfer holds the only permit, which pauses proposals.
    pub proposing: Semaphore,
    pub backlog: Mutex<Backlog>,
    /// Members that last reported that they dial with their server certificate, see [`crate::peer_certificates`].
    pub single_certificate: Mutex<BTreeSet<u64>>,
    pub peer_policy: watch::Sender<Option<PeerPolicy>>,
    pub leading: Leading,
    pub lease: Mutex<Option<LeaderLease>>,
    pub leader_handler: OnceLock<LeaderHandler>,
    /// Takes precedence over `leader_handler`; see [`crate::leader_call`].
    pub unconfirmed_handler: OnceLock<LeaderHandler>,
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
        let Setup { data_dir, identity, founded_alone, founders, given, timing, callers } = setup;
        let unknown = Status { joining: identity.joining, ..Status::default() };
        let first = status(&raft.metrics().borrow_watched(), applying.last(), &unknown, timing.timeout(), false);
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
            timing: Mutex::new(timing),
            pre_votes: Mutex::default(),
            backlog: Mutex::default(),
            single_certificate: Mutex::default(),
            peer_policy: watch::Sender::new(None),
            liveness: Liveness::new(timing.heartbeat, timing.configured_timeout()),
            elected: watch::Sender::new(false),
            heartbeat_due: Notify::new(),
            proposing: Semaphore::new(1),
            leading,
            leader_handler: OnceLock::new(),
            unconfirmed_handler: OnceLock::new(),
            lease: Mutex::default(),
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
        status(&self.raft.metrics().borrow_watched(), self.applying.last(), &previous, self.timing().timeout(), silent)
    }

    /// The log, unless it is closed.
    pub fn open_log(&self) -> Option<Arc<Shared>> {
        self.log.upgrade()
    }

    /// The newest vote on stable storage; `None` also if the log is closed.
    pub fn persisted_vote(&self) -> Option<Vote> {
        self.log.upgrade()?.vote()
    }

    /// The same, or a vote for nobody in term 0.
    pub fn vote(&self) -> Vote {
        self.persisted_vote().unwrap_or(Vote::new(0, 0))
    }

    pub fn is_syncing_vote(&self) -> bool {
        self.log.upgrade().is_some_and(|log| log.is_syncing_vote())
    }

    /// When this process last synced a vote.
    pub fn voted_at(&self) -> Option<clock::Instant> {
        self.log.upgrade()?.voted_at()
    }

    /// Lets openraft decide on a vote by term and log alone. Its leader lease is bypassed: no read relies on it, and a
    /// majority has given up the leader before anyone asks for votes.
    pub async fn serve_vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        request.leadership_transfer_from = self.persisted_vote();
        self.raft.vote(request).await
    }

    /// Durably replaces this member's vote with `vote`, if that is higher. No candidate learns of it.
    pub async fn adopt_vote(&self, vote: Vote) {
        let longest_log = RaftLogId::new_term_index(u64::MAX, u64::MAX);
        // An error means that the core has ended, which stops the node.
        let _ = self.serve_vote(VoteRequest::new(vote, Some(longest_log))).await;
    }

    pub fn last_entry(&self) -> Option<RaftLogId> {
        self.raft.data_metrics().borrow_watched().last_log
    }

    pub fn timing(&self) -> Timing {
        *self.timing.lock()
    }

    /// Restarts the election timer, unless the message is from a deposed leader.
    pub fn record_leader_message(&self, leader: Vote) {
        if leader.leader_id.term >= self.vote().leader_id.term {
            self.liveness.record_leader_message();
            if self.liveness.is_serving_heartbeat() {
                // The leader has been waiting for this member, so this is no gap.
                self.record_heartbeat_response(leader);
            }
            self.timing.lock().record_contact(leader.leader_id.term, clock::now());
        }
    }

    /// Restarts the election timer again: the leader could not send the next heartbeat before.
    pub fn record_heartbeat_response(&self, leader: Vote) {
        self.timing.lock().extend_contact(leader.leader_id.term, clock::now());
    }

    /// Updates the timing from the round trips that the links have measured.
    fn update_timing(&self) {
        let (voters, leader) = {
            let status = self.status.borrow();
            (status.voters().map(|voter| voter.id).collect::<Vec<_>>(), status.leader)
        };
        let round_trip = self.links.quorum_round_trip(&voters, leader);

        let mut timing = self.timing.lock();
        timing.round_trip = round_trip;
        timing.forget_old_gap(clock::now());
    }

    /// All members but this one; those given at start while the log names none.
    pub fn other_members(&self) -> BTreeSet<u64> {
        let mut members: BTreeSet<u64> = self.status.borrow().peers.iter().map(|known| known.peer.id).collect();
        if members.is_empty() {
            members.extend(self.given.keys());
        }
        members.remove(&self.me().id);
        members
    }

    /// The newest membership in the log, committed or not.
    pub fn membership(&self) -> StoredMembership {
        StoredMembership::clone(&self.raft.metrics().borrow_watched().membership_config)
    }

    /// The entry that has the current membership.
    pub fn membership_id(&self) -> Option<RaftLogId> {
        *self.raft.metrics().borrow_watched().membership_config.log_id()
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

    /// How long a write of the log takes at present.
    pub fn sync_time(&self) -> Duration {
        self.log.upgrade().map_or(Duration::ZERO, |log| log.sync_time())
    }

    pub fn has_unsynced_entries(&self) -> bool {
        let next = next_index(self.last_entry());
        self.log.upgrade().is_some_and(|log| *log.flushed().borrow() < next)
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
        self.status.send_modify(|status| status.joining = false);
    }

    /// Keeps the status current, and reports when openraft's core has ended.
    pub async fn run_status(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        let mut published = None;
        let mut tick = std::pin::pin!(clock::sleep(Duration::ZERO));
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
                    // On a follower, the time of the last contact changes with every entry.
                    let mut current = metrics.borrow_watched().clone();
                    current.last_leader_contact = None;
                    if published.as_ref() == Some(&current) {
                        continue;
                    }
                    self.elected.send_replace(current.state.is_leader());
                    published = Some(current);
                }
                () = &mut tick => {
                    self.liveness.tick();
                    self.update_timing();
                    tick.as_mut().reset(clock::now() + self.timing().timeout() / Liveness::TICKS_IN_LEASE);
                }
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
            let mut new =
                status(&metrics, self.applying.last(), current, self.timing().timeout(), self.liveness.is_silent());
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
