//! RocksDB's write stalls: it delays or stops writes while its flushes and compactions are behind.

use super::{FAMILIES, Generation};
use crate::metrics::WriteStalls;

impl Generation {
    /// `None` if RocksDB does not provide the numbers.
    pub fn write_stalls(&self) -> Option<WriteStalls> {
        let db = self.db();
        let mut stalls = WriteStalls {
            generation: self.number,
            is_delayed: db.property_int_value("rocksdb.actual-delayed-write-rate").ok()?? > 0,
            is_stopped: db.property_int_value("rocksdb.is-write-stopped").ok()?? > 0,
            ..WriteStalls::default()
        };
        for name in FAMILIES {
            let family = self.family(name).ok()?;
            let counts = db.property_value_cf(family, "rocksdb.cf-write-stall-stats").ok()??;
            stalls.count += count_after(&counts, "total-delays: ")? + count_after(&counts, "total-stops: ")?;
            stalls.pending_compaction_bytes +=
                db.property_int_value_cf(family, "rocksdb.estimate-pending-compaction-bytes").ok()??;
        }
        Some(stalls)
    }
}

/// Reads one number from a list such as `a: 1, b: 2`. RocksDB's C API has these counts only as text.
fn count_after(counts: &str, label: &str) -> Option<u64> {
    counts.split_once(label)?.1.split(',').next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use crate::engine::{Engine, EngineOptions, KV};

    #[test]
    fn write_stall_is_counted() {
        let dir = tempfile::tempdir().expect("directory");
        let engine = Engine::open(dir.path(), EngineOptions::default()).expect("open");
        let generation = engine.current();
        let family = generation.family(KV).expect("family");
        assert_eq!(generation.write_stalls().expect("numbers").count, 0);

        let one_table = [("level0_file_num_compaction_trigger", "1"), ("level0_slowdown_writes_trigger", "1")];
        generation.db().set_options_cf(family, &one_table).expect("options");
        generation.db().put_cf(family, b"a key and its revision", b"value").expect("put");
        generation.flush().expect("flush");
        assert!(generation.write_stalls().expect("numbers").count > 0);
    }
}
