//! The threads on which RocksDB compacts the state. The whole process shares them; they are started here once.
//!
//! Always holds: serving requests has priority over compaction, whose data was acknowledged long ago. Otherwise each
//! put would wait for compaction threads whenever much was deleted. They still get a share: writes stall if a busy
//! database is never compacted.

use std::sync::Once;

use pintle_base::priority::set_niceness;
use rocksdb::Env;

use crate::limits;

/// Starts the threads with a lower priority than those that serve. Call it before a database is opened.
pub(crate) fn start_compaction_threads() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        // A thread inherits the niceness of the thread that creates it, and RocksDB creates these at once.
        let started = std::thread::spawn(|| {
            set_niceness(limits::COMPACTION_NICENESS);
            Env::new().map(|mut env| env.set_low_priority_background_threads(limits::COMPACTION_THREADS))
        });
        if !matches!(started.join(), Ok(Ok(()))) {
            tracing::warn!("RocksDB compacts at the priority of requests");
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use pintle_base::priority::{niceness, own_niceness};

    #[test]
    fn database_opened_afterwards_compacts_at_low_priority() {
        start_compaction_threads();
        let dir = tempfile::tempdir().unwrap();
        let db = rocksdb::DB::open_default(dir.path()).unwrap();
        let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let named = |task: &std::path::Path| std::fs::read_to_string(task.join("comm")).unwrap_or_default();
        let low: Vec<_> = threads.map(|task| task.path()).filter(|task| named(task).trim() == "rocksdb:low").collect();
        assert!(low.len() >= 2, "{low:?}");
        // If the tests themselves run with a lower priority, it cannot be raised.
        let expected = own_niceness().unwrap().max(limits::COMPACTION_NICENESS);
        assert!(low.iter().all(|task| niceness(task) == Some(expected)), "{low:?}");
        drop(db);
    }
}
