//! Metrics whose values are read at scrape time.

use std::time::Duration;

use pintle_proto::store_v1::Alarm;
use prometheus::{Counter, Gauge, Registry};

use super::registered;
use crate::consensus::Standing;

/// The state of a member at one moment. [`crate::Store::metrics_text`] fills it in.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readings {
    pub standing: Standing,
    pub member_id: u64,
    pub members: Vec<u64>,
    pub revision: i64,
    pub compact_revision: i64,
    /// `None` if the state could not be read.
    pub keys: Option<i64>,
    pub db_size: u64,
    pub db_size_in_use: u64,
    /// The size at which writes are rejected; `None` if it is unknown.
    pub quota_bytes: Option<u64>,
    pub sync_time: Duration,
    pub is_damaged: bool,
    pub damaged_directories: usize,
    pub is_short_of_space: bool,
    pub write_stalls: Option<WriteStalls>,
    pub alarms: Vec<Alarm>,
    pub auth_revision: u64,
    pub held_leases: usize,
    pub proposals_pending: u64,
    pub ranges: u64,
    /// Long range reads under way.
    pub long_ranges: u64,
    pub watchers: usize,
    pub watchers_behind: usize,
    pub watch_streams: u64,
    /// Events that wait to be sent.
    pub events_pending: usize,
    /// The revision up to which history was removed on this member.
    pub scrubbed_revision: i64,
    /// When history was last removed, as Unix time; 0 if never since the start.
    pub scrubbed_at: i64,
    /// Versions removed since the start.
    pub versions_removed: u64,
}

/// How the state database holds writes back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteStalls {
    /// The number of the database. `count` starts at 0 in each.
    pub generation: u64,
    pub count: u64,
    pub is_delayed: bool,
    pub is_stopped: bool,
    pub pending_compaction_bytes: u64,
}

/// One metric: its name, its help text, and how its value is taken from [`Readings`].
struct Metric {
    name: &'static str,
    help: &'static str,
    kind: Kind,
    value: fn(&Readings) -> f64,
}

/// Type of the metric, as etcd's dashboards expect it. The value of a counter never falls.
#[derive(Clone, Copy)]
enum Kind {
    Gauge,
    Counter,
}

const fn gauge(name: &'static str, help: &'static str, value: fn(&Readings) -> f64) -> Metric {
    Metric { name, help, kind: Kind::Gauge, value }
}

const fn counter(name: &'static str, help: &'static str, value: fn(&Readings) -> f64) -> Metric {
    Metric { name, help, kind: Kind::Counter, value }
}

const METRICS: &[Metric] = &[
    gauge("etcd_server_has_leader", "Whether there is a leader.", |now| flag(now.standing.leader.is_some())),
    gauge("etcd_server_is_leader", "Whether this member leads.", |now| flag(now.standing.leading)),
    gauge("etcd_server_is_learner", "Whether this member is a learner.", |now| flag(now.standing.learner)),
    gauge("etcd_server_proposals_committed_total", "Entries committed.", |now| number(now.standing.committed)),
    gauge("etcd_server_proposals_applied_total", "Entries applied.", |now| number(now.standing.applied)),
    gauge("etcd_server_proposals_pending", "Proposals of this member that are pending.", |now| {
        number(now.proposals_pending)
    }),
    gauge("etcd_server_quota_backend_bytes", "Space quota in bytes; without one, what the disk can hold.", |now| {
        now.quota_bytes.map_or(f64::NAN, number)
    }),
    gauge("pintle_store_log_sync_seconds", "Duration of a recent log sync, or of a longer one in progress.", |now| {
        now.sync_time.as_secs_f64()
    }),
    gauge("pintle_store_damaged", "Whether this member runs on damaged files.", |now| flag(now.is_damaged)),
    gauge("pintle_store_damaged_directories", "Directories of damaged files that repairs have left.", |now| {
        number(now.damaged_directories as u64)
    }),
    gauge("pintle_store_disk_space_low", "Whether free space is below the reserve.", |now| flag(now.is_short_of_space)),
    gauge("pintle_store_rocksdb_writes_delayed", "Whether RocksDB limits the rate of writes.", |now| {
        now.write_stalls.map_or(f64::NAN, |stalls| flag(stalls.is_delayed))
    }),
    gauge("pintle_store_rocksdb_writes_stopped", "Whether RocksDB has stopped writes.", |now| {
        now.write_stalls.map_or(f64::NAN, |stalls| flag(stalls.is_stopped))
    }),
    gauge("pintle_store_rocksdb_pending_compaction_bytes", "Bytes that RocksDB has yet to compact.", |now| {
        now.write_stalls.map_or(f64::NAN, |stalls| number(stalls.pending_compaction_bytes))
    }),
    gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes the data takes.", |now| number(now.db_size)),
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes that live data needs.", |now| number(now.db_size_in_use)),
    gauge("etcd_mvcc_db_open_read_transactions", "Long ranges that are being read.", |now| number(now.long_ranges)),
    gauge("etcd_disk_defrag_inflight", "Whether anything waits for defragmentation: never.", |_| 0.0),
    gauge("etcd_debugging_mvcc_keys_total", "Live keys.", |now| {
        now.keys.map_or(f64::NAN, |keys| number(keys.unsigned_abs()))
    }),
    gauge("etcd_debugging_mvcc_current_revision", "The revision.", |now| number(now.revision.unsigned_abs())),
    gauge("etcd_debugging_mvcc_compact_revision", "The compact revision.", |now| {
        number(now.compact_revision.unsigned_abs())
    }),
    counter("etcd_debugging_mvcc_range_total", "Ranges read by this member.", |now| number(now.ranges)),
    gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "When history was removed here last, as Unix time; 0 for not since the start.",
        |now| number(now.scrubbed_at.unsigned_abs()),
    ),
    counter("etcd_debugging_mvcc_db_compaction_keys_total", "Versions that compactions removed here.", |now| {
        number(now.versions_removed)
    }),
    gauge("pintle_store_scrubbed_revision", "Up to which revision history was removed here.", |now| {
        number(now.scrubbed_revision.unsigned_abs())
    }),
    gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", |now| number(now.watchers as u64)),
    gauge("etcd_debugging_mvcc_slow_watcher_total", "Unsynced watchers, which read history to catch up.", |now| {
        number(now.watchers_behind as u64)
    }),
    gauge("etcd_debugging_mvcc_pending_events_total", "Events that wait to be sent.", |now| {
        number(now.events_pending as u64)
    }),
    gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", |now| number(now.watch_streams)),
    gauge("etcd_debugging_auth_revision", "The auth revision.", |now| number(now.auth_revision)),
    gauge("pintle_store_migration_held_leases", "Migrated leases that are on hold, and so do not expire.", |now| {
        number(now.held_leases as u64)
    }),
    gauge("os_fd_used", "Files and connections that are open.", |_| number(pintle_base::files::open())),
    gauge("os_fd_limit", "Files and connections that may be open.", |_| number(pintle_base::files::limit())),
];

fn flag(set: bool) -> f64 {
    if set { 1.0 } else { 0.0 }
}

#[allow(clippy::cast_precision_loss)] // metrics are floats
pub(super) fn number(value: u64) -> f64 {
    value as f64
}

/// The registered collectors of [`METRICS`], in the same order.
pub(super) struct Collectors(Vec<Collector>);

enum Collector {
    Gauge(Gauge),
    Counter(Counter),
}

impl Collectors {
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        let collectors = METRICS.iter().map(|Metric { name, help, kind, .. }| match kind {
            Kind::Gauge => registered(registry, Gauge::new(*name, *help)?).map(Collector::Gauge),
            Kind::Counter => registered(registry, Counter::new(*name, *help)?).map(Collector::Counter),
        });
        collectors.collect::<prometheus::Result<_>>().map(Self)
    }

    /// Sets all of them. Callers must not run concurrently.
    pub fn set(&self, now: &Readings) {
        for (Metric { value, .. }, collector) in METRICS.iter().zip(&self.0) {
            let value = value(now);
            match collector {
                Collector::Gauge(gauge) => gauge.set(value),
                Collector::Counter(counter) => counter.inc_by((value - counter.get()).max(0.0)),
            }
        }
    }
}
