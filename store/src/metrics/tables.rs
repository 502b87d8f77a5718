//! The table of metrics that are updated where something happens.

use prometheus::{Histogram, HistogramOpts, IntCounter, IntGauge, Registry, exponential_buckets};

use super::registered;

/// Generates a struct with a field for each line, and its registration. A histogram's numbers are its first bucket and
/// the number of buckets; each bucket is twice the one before.
macro_rules! measured {
    ($($field:ident: $kind:ident = $name:literal $(in $buckets:expr)?, $help:literal;)*) => {
        /// Metrics that are updated where something happens.
        pub(crate) struct Counters {
            $(pub $field: $kind,)*
        }

        impl Counters {
            pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
                Ok(Self { $($field: registered(registry, <$kind>::made($name, $help, ($($buckets)?))?)?,)* })
            }
        }
    };
}

/// Creates a metric from a line of the table.
trait Made<Buckets>: Sized {
    fn made(name: &str, help: &str, buckets: Buckets) -> prometheus::Result<Self>;
}

impl Made<()> for IntCounter {
    fn made(name: &str, help: &str, (): ()) -> prometheus::Result<Self> {
        Self::new(name, help)
    }
}

impl Made<()> for IntGauge {
    fn made(name: &str, help: &str, (): ()) -> prometheus::Result<Self> {
        Self::new(name, help)
    }
}

impl Made<(f64, usize)> for Histogram {
    fn made(name: &str, help: &str, (first, count): (f64, usize)) -> prometheus::Result<Self> {
        Self::with_opts(HistogramOpts::new(name, help).buckets(exponential_buckets(first, 2.0, count)?))
    }
}

measured! {
    puts: IntCounter = "etcd_mvcc_put_total", "Puts applied by this member.";
    deletes: IntCounter = "etcd_mvcc_delete_total", "Deletes of keys applied by this member.";
    ranges: IntCounter = "etcd_mvcc_range_total", "Ranges read by this member.";
    txns: IntCounter = "etcd_mvcc_txn_total", "Transactions served by this member.";
    hashes: Histogram = "etcd_mvcc_hash_duration_seconds" in (0.01, 15), "Time a hash of everything took.";
    hashes_at: Histogram = "etcd_mvcc_hash_rev_duration_seconds" in (0.01, 15), "Time a hash at a revision took.";
    events: IntCounter = "etcd_debugging_mvcc_events_total", "Events sent to watchers.";
    put_bytes: IntGauge = "etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values put.";
    compactions: Histogram = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" in (100.0, 14),
        "Milliseconds until a compaction's history was removed here.";
    compaction_steps: Histogram = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" in (1.0, 13),
        "Milliseconds of one step of removing history. Nobody waits for it.";
    committed: Histogram = "etcd_disk_backend_commit_duration_seconds" in (0.001, 14),
        "The latency distributions of writes of applied entries to the state.";
    defragmented: Histogram = "etcd_disk_backend_defrag_duration_seconds" in (0.1, 13),
        "Time a request to defragment took.";
    snapshots: Histogram = "etcd_disk_backend_snapshot_duration_seconds" in (0.01, 17),
        "Time until a snapshot was sent to a client.";
    leader_changes: IntCounter = "etcd_server_leader_changes_seen_total", "Leader changes seen.";
    proposals_failed: IntCounter = "etcd_server_proposals_failed_total",
        "Proposals that were not logged, or whose response was lost.";
    slow_applies: IntCounter = "etcd_server_slow_apply_total",
        "The total number of slow apply requests (likely overloaded from slow disk).";
    slow_reads: IntCounter = "etcd_server_slow_read_indexes_total", "Read indexes that took longer than a second.";
    failed_reads: IntCounter = "etcd_server_read_indexes_failed_total", "Read indexes that no leader confirmed in time.";
    health_success: IntCounter = "etcd_server_health_success", "Health checks that succeeded.";
    health_failures: IntCounter = "etcd_server_health_failures", "Health checks that failed.";
    promoted: IntCounter = "etcd_server_learner_promote_successes", "Successful learner promotions requested through this member.";
    installing: IntGauge = "etcd_server_snapshot_apply_in_progress_total", "1 while a leader's snapshot replaces the state.";
    leases_granted: IntCounter = "etcd_debugging_lease_granted_total", "Leases granted.";
    lease_ttls: Histogram = "etcd_debugging_lease_ttl_total" in (1.0, 24), "Seconds that leases were granted for.";
    leases_revoked: IntCounter = "etcd_debugging_lease_revoked_total", "Leases ended.";
    leases_renewed: IntCounter = "etcd_debugging_lease_renewed_total", "Lease keep-alives received by this member.";
    leases_expired: IntCounter = "etcd_debugging_server_lease_expired_total", "Leases that this member found expired.";
    write_stalls: IntCounter = "pintle_store_rocksdb_write_stalls_total", "Times that RocksDB delayed or stopped writes.";
    audit_dropped: IntCounter = "pintle_store_audit_dropped_total", "Lines of the audit log that were dropped.";
    received: IntCounter = "etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients.";
    sent: IntCounter = "etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients.";
}
