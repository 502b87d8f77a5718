//! The state of one open store, shared by the handle ([`crate::Store`]), the state machine and the background tasks.
//!
//! Always holds: everything published here (revision, users, quotas, leases) has already been written.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pintle_base::task;
use pintle_proto::store_v1::{ImportRecord, StateRecord};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::apply::{Plan, Policies};
use crate::audit::AuditLog;
use crate::auth::{AuthState, Passwords, Tokens};
use crate::budget::{MemoryBudget, SoftBudget};
use crate::cache::RangeCache;
use crate::census::Census;
use crate::cluster_info::ClusterInfo;
use crate::consensus::Consensus;
use crate::corruption::Corruption;
use crate::disk::{DiskState, Volume};
use crate::engine::Engine;
use crate::error::{OpenError, StoreError};
use crate::key_index::KeyIndex;
use crate::lease::LeaseTimes;
use crate::lease_file::LeaseFile;
use crate::limits;
use crate::metrics::{self, Metrics};
use crate::mvcc::head::Heads;
use crate::mvcc::scrub::Scrub;
use crate::mvcc::view::Source;
use crate::options::StoreOptions;
use crate::quota::Quotas;
use crate::quota::rates::Rates;
use crate::readers::{Caches, Readers};
use crate::top::Top;
use crate::version::{CLUSTER_VERSION, VERSION};
use crate::watch::{Revision, Watches};

/// The role of this member and its term, which fences the writes of leaders (I9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leading: bool,
    pub term: u64,
    pub leader: Option<u64>,
}

/// Lease ids, and where to send their TTLs, or `None` if the renewals have to be logged.
pub(crate) type QueuedRenewals = (Vec<i64>, oneshot::Sender<Option<Vec<i64>>>);

/// The state of an open store. The handle, the machine and the tasks each hold it.
pub(crate) struct Shared {
    pub engine: Arc<Engine>,
    pub watches: Arc<Watches>,
    pub leases: LeaseTimes,
    pub lease_file: LeaseFile,
    /// Renewals that wait to be sent to the leader.
    pub renewals: OnceLock<mpsc::Sender<QueuedRenewals>>,
    /// Leases whose renewal is slow, and which the leader is to extend meanwhile.
    pub extensions: OnceLock<mpsc::Sender<Vec<i64>>>,
    pub import: ArcSwap<ImportRecord>,
    pub cluster_info: ClusterInfo,
    pub corruption: Corruption,
    pub disk: DiskState,
    /// This member has started without data, and is not known to have caught up.
    pub is_rejoining: AtomicBool,
    pub metrics: Metrics,
    pub auth: ArcSwap<AuthState>,
    pub quotas: ArcSwap<Quotas>,
    pub rates: Rates,
    pub top: Top,
    pub census: Census,
    pub cache: Arc<RangeCache>,
    pub key_index: Arc<KeyIndex>,
    pub heads: Heads,
    pub passwords: Passwords,
    pub tokens: Tokens,
    pub leadership: watch::Sender<Leadership>,
    pub options: StoreOptions,
    pub scrub: Arc<Scrub>,
    scrub_thread: Mutex<Option<JoinHandle<()>>>,
    revision: AtomicI64,
    /// The revision that the database has, or is about to have. `i64::MAX` while the state is being replaced.
    writing: AtomicI64,
    compacted: AtomicI64,
    consensus: OnceLock<Arc<dyn Consensus>>,
    /// Tasks that outlive their request.
    group: OnceLock<task::Group>,
    pub readers: Arc<Readers>,
    pub audit: Option<AuditLog>,
    /// Memory for responses to reads that wait to be sent.
    pub responses: MemoryBudget,
    /// The same for responses to writes.
    pub write_responses: SoftBudget,
    /// Limits the snapshots that are sent at once.
    pub snapshots: Arc<Semaphore>,
}

impl Shared {
    /// Opens the state in `dir`, or begins an empty one.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<(Arc<Self>, StateRecord), OpenError> {
        let failed = |source| OpenError::Engine { dir: dir.display().to_string(), source };
        let engine = Arc::new(Engine::open(dir, options.engine.clone())?);
        let state = engine.current().state().map_err(failed)?;
        let settings = metrics::Settings {
            version: VERSION,
            cluster_version: CLUSTER_VERSION,
            member_id: options.member_id,
            slow_apply: options.slow_apply,
            slow_request: options.slow_request,
        };
        let metrics = Metrics::new(&settings).map_err(|error| failed(io::Error::other(error)))?;
        let audit = options.audit.as_ref().map(|to| {
            let opened = AuditLog::open(to, metrics.counters.audit_dropped.clone());
            opened.map_err(|source| OpenError::Audit { file: to.file.display().to_string(), source })
        });
        let audit = audit.transpose()?;
        let readers = Readers::start(options.engine.simulated).map_err(failed)?;
        // Nothing after this fails, so the thread is always stopped by `drop`.
        let scrub = Arc::new(Scrub::new(&metrics.counters));
        let thread = scrub.start(Arc::clone(&engine)).map_err(failed)?;
        let lease_file = LeaseFile::new(dir);
        let shared = Arc::new(Self {
            watches: Arc::new(Watches::new(Arc::clone(&engine), state.revision, state.compact_revision)),
            engine,
            leases: LeaseTimes::resuming(&lease_file.read()),
            lease_file,
            renewals: OnceLock::new(),
            extensions: OnceLock::new(),
            import: ArcSwap::default(),
            cluster_info: ClusterInfo::default(),
            corruption: Corruption::new(&state),
            disk: DiskState::default(),
            is_rejoining: AtomicBool::new(false),
            metrics,
            audit,
            auth: ArcSwap::default(),
            quotas: ArcSwap::default(),
            rates: Rates::default(),
            top: Top::default(),
            census: Census::new(),
            cache: RangeCache::new(),
            key_index: KeyIndex::new(),
            heads: Heads::new(limits::HEAD_INDEX_BYTES),
            passwords: Passwords::new(options.bcrypt_cost),
            tokens: Tokens::new(&options.tokens),
            leadership: watch::Sender::new(Leadership::default()),
            options,
            scrub,
            scrub_thread: Mutex::new(Some(thread)),
            revision: AtomicI64::new(state.revision),
            writing: AtomicI64::new(state.revision),
            compacted: AtomicI64::new(state.compact_revision),
            consensus: OnceLock::new(),
            group: OnceLock::new(),
            readers,
            responses: MemoryBudget::new(limits::RESPONSES_BYTES),
            write_responses: SoftBudget::new(limits::WRITE_RESPONSES_BYTES),
            snapshots: Arc::new(Semaphore::new(limits::SNAPSHOTS)),
        });
        shared.reload().map_err(failed)?;
        Ok((shared, state))
    }

    /// Connects the state to its member of the cluster; false if it was connected before.
    pub fn connect(&self, consensus: Arc<dyn Consensus>, group: &task::Group) -> bool {
        let connected = self.consensus.set(consensus).is_ok();
        if connected {
            self.group.get_or_init(|| group.child("store-requests"));
        }
        connected
    }

    /// Tasks of requests that go on, or are undone, after their client has gone.
    pub fn group(&self) -> &task::Group {
        self.group.get_or_init(|| task::Group::new("store-requests"))
    }

    /// The revision applied on this member.
    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    /// The compact revision: earlier revisions are unreadable. 0 if nothing was ever compacted.
    pub fn compact_revision(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// Publishes an entry that was written. Called on the apply thread.
    pub fn applied(&self, plan: &Plan, revisions: Vec<Arc<Revision>>) {
        for (id, record) in &plan.leases {
            if let (true, Some(record)) = (self.leases.changed(*id, *record, plan.windows.contains(id)), record) {
                self.metrics.granted(record.ttl_seconds);
            }
        }
        self.applied_metadata(plan);
        self.revision.store(plan.revision, Ordering::Release);
        let before = self.compacted.swap(plan.compacted, Ordering::AcqRel);
        self.watches.applied(revisions, plan.compacted);
        self.readers.served_another();
        if plan.compacted > before {
            self.scrub.wake();
        }
    }

    /// Publishes the part of an entry that concerns neither keys nor leases.
    pub fn applied_metadata(&self, plan: &Plan) {
        self.cluster_info.applied(&plan.alarms, &plan.published, &plan.expected);
        if !plan.auth_rows.is_empty() {
            self.auth.store(Arc::clone(&plan.auth));
        }
        if !plan.quotas.is_empty()
            && let Some(now) = self.quotas.load().applied(&plan.quotas)
        {
            self.quotas.store(Arc::new(now));
        }
    }

    /// Reads everything again after the state was replaced.
    pub fn reload(&self) -> io::Result<()> {
        let generation = self.engine.current();
        let view = generation.view()?;
        self.auth.store(Arc::new(view.auth()?)); // first, so that new data is never visible under old permissions
        self.quotas.store(Arc::new(view.quotas()?));
        self.top.reset();
        self.census.reset(view.revision());
        self.cache.open();
        self.key_index.open(view.revision());
        self.leases.load(view.leases()?);
        self.cluster_info.load(view.alarms(), view.members()?, view.expected_voters()?);
        self.revision.store(view.revision(), Ordering::Release);
        self.writing.store(view.revision(), Ordering::Release);
        self.compacted.store(view.compacted(), Ordering::Release);
        self.watches.replaced(view.revision(), view.compacted());
        self.import.store(Arc::new(view.import()?)); // last, because it allows reads and lease expiry
        self.scrub.wake();
        Ok(())
    }

    /// Begins a read. Take its view after this call.
    pub fn begin_read(&self) -> Caches {
        Caches { ranges: self.cache.begin(), keys: self.key_index.begin() }
    }

    /// Records that `revision` is about to be written.
    pub fn writes(&self, revision: i64) {
        self.writing.store(revision, Ordering::Release);
    }

    /// Whether no reader can have seen a revision newer than `revision`, the published one.
    pub fn has_nothing_after(&self, revision: i64) -> bool {
        self.writing.load(Ordering::Acquire) == revision
    }

    /// The part of the state that applying needs from memory.
    pub fn policies(&self) -> Policies {
        Policies { auth: self.auth.load_full(), quotas: self.quotas.load_full(), import: **self.import.load() }
    }

    /// The revision up to which history was removed on this member.
    pub fn scrubbed(&self) -> i64 {
        *self.scrub.progress().borrow()
    }

    /// Publishes the leadership. The lease clock runs only while there is a leader.
    pub fn set_leadership(&self, now: Leadership) {
        let mut restarted = false;
        self.leadership.send_if_modified(|before| {
            restarted = now.leader.is_some() && (before.leader, before.term) != (now.leader, now.term);
            let changed = *before != now;
            if restarted {
                // Leases are extended before this member can act as the new leader and expire any.
                self.leases.leader_elected(self.options.request_timeout);
            } else if now.leader.is_none() {
                self.leases.leader_lost();
            }
            *before = now;
            changed
        });
        if restarted {
            self.metrics.counters.leader_changes.inc();
            tracing::info!(term = now.term, leader = now.leader, leading = now.leading, "leader changed");
        }
    }

    /// Evicts unused cache entries, and flushes the memtables if they are large. Blocks.
    pub fn age_caches(&self) -> io::Result<()> {
        self.heads.age();
        self.cache.age();
        self.key_index.age();
        self.watches.hub.age();
        let generation = self.engine.current();
        generation.age_blocks();
        if generation.unflushed() >= limits::IDLE_WRITES_BYTES && self.has_room_to_flush() {
            generation.flush()?;
        }
        Ok(())
    }

    /// Whether a flush and a Raft snapshot fit on the disk, or it cannot be measured. Ask before each flush that can
    /// wait: a failed one ends the member, which could still serve reads and write to its allocated log file. Blocks.
    pub fn has_room_to_flush(&self) -> bool {
        let Ok(earlier) = Volume::of(self.engine.root()) else { return true };
        if self.disk.is_short.load(Ordering::Relaxed) {
            // A shortage often begins while another program is still filling the disk.
            std::thread::sleep(limits::DISK_TICK);
        }

        let volume = Volume::of(self.engine.root()).unwrap_or(earlier);
        volume.expected_free(earlier) >= self.engine.current().unflushed() + limits::DISK_SNAPSHOT_BYTES
    }

    pub fn consensus(&self) -> Result<&Arc<dyn Consensus>, StoreError> {
        self.consensus.get().ok_or(StoreError::NoLeader)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.scrub.stop();
        if let Some(thread) = self.scrub_thread.lock().take() {
            let _ = thread.join(); // closes the database, whose directory may be opened again at once
        }
    }
}
