//! Counts the tombstones that RocksDB's iterators skip. The scrub leaves one for each version that it removes, and a scan
//! notices them only by its duration.

use rocksdb::perf::set_perf_stats;
use rocksdb::{PerfContext, PerfMetric, PerfStatsLevel};

/// Counts for the current thread, from its start on.
pub(super) struct TombstoneCounter {
    context: PerfContext,
    before: u64,
}

impl TombstoneCounter {
    pub fn start() -> Self {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let context = PerfContext::default();
        let before = context.metric(PerfMetric::InternalDeleteSkippedCount);
        Self { context, before }
    }

    pub fn count(&self) -> u64 {
        self.context.metric(PerfMetric::InternalDeleteSkippedCount).saturating_sub(self.before)
    }
}
