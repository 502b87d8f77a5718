//! The status of a member, for its clients and in its metrics.

use std::sync::atomic::Ordering;

use crate::consensus::Standing;
use crate::disk::Volume;
use crate::metrics::Readings;
use crate::store::Store;

/// The current status of a member.
#[derive(Clone, Debug)]
pub struct StoreStatus {
    pub cluster_id: u64,
    pub member_id: u64,
    pub revision: i64,
    pub compact_revision: i64,
    pub standing: Standing,
    /// Bytes on disk and in memory tables, and the part of them that live data needs.
    pub db_size: u64,
    pub db_size_in_use: u64,
    pub watchers: usize,
}

impl Store {
    /// Returns the current status of this member.
    pub fn status(&self) -> StoreStatus {
        // Measuring takes RocksDB's mutex, which a thread of low priority may hold while it waits for a core.
        let reported = self.shared().cluster_info.reported_sizes();
        let (db_size, db_size_in_use) = reported.unwrap_or_else(|| self.shared().engine.current().size());
        StoreStatus {
            cluster_id: self.options().cluster_id,
            member_id: self.options().member_id,
            revision: self.revision(),
            compact_revision: self.compact_revision(),
            standing: self.standing(),
            db_size,
            db_size_in_use,
            watchers: self.shared().watches.hub.len(),
        }
    }

    /// This member's metrics in Prometheus' text format.
    pub fn metrics_text(&self) -> String {
        let (shared, metrics, status) = (self.shared(), self.metrics(), self.status());
        let backlog = shared.watches.backlog();
        metrics.render(&Readings {
            standing: status.standing,
            member_id: status.member_id,
            members: self.members().iter().map(|member| member.id).collect(),
            revision: status.revision,
            compact_revision: status.compact_revision,
            keys: shared.engine.current().state().ok().map(|state| state.keys),
            db_size: status.db_size,
            db_size_in_use: status.db_size_in_use,
            quota_bytes: self.options().quota_bytes.or_else(|| self.disk_capacity(status.db_size)),
            sync_time: shared.consensus().map(|consensus| consensus.sync_time()).unwrap_or_default(),
            is_damaged: shared.consensus().map(|consensus| consensus.is_damaged()).unwrap_or_default(),
            damaged_directories: self.damaged_directories(),
            is_short_of_space: self.is_short_of_space(),
            write_stalls: shared.engine.current().write_stalls(),
            alarms: self.alarms(),
            auth_revision: self.auth().revision,
            held_leases: shared.leases.held(),
            proposals_pending: metrics.pending.load(Ordering::Relaxed),
            ranges: metrics.counters.ranges.get(),
            long_ranges: shared.readers.reading(),
            watchers: status.watchers,
            watchers_behind: backlog.behind,
            watch_streams: metrics.watch_streams.load(Ordering::Relaxed),
            events_pending: backlog.events,
            scrubbed_revision: shared.scrubbed(),
            scrubbed_at: shared.scrub.last(),
            versions_removed: shared.scrub.removed(),
        })
    }

    /// The size to which the database can grow on its disk; `None` if the disk cannot be measured. etcd always has a
    /// quota, and its alerts divide by it. With this in its place, they warn of a full disk.
    fn disk_capacity(&self, size: u64) -> Option<u64> {
        let volume = Volume::of(self.shared().engine.root()).ok()?;
        Some(size.saturating_add(volume.free.saturating_sub(volume.reserve(size))))
    }
}
