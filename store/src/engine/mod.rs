//! The state database: one RocksDB without a write-ahead log, and the installation of a received checkpoint.
//!
//! Always holds: the Raft log replays what was not flushed before the process died. All column families are flushed
//! together, so a crash leaves the state after some entry, never between two.

mod directories;
mod integrity;
mod stalls;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use pintle_base::dbfiles;
use pintle_base::durable::sync_dir;
use pintle_proto::store_v1::StateRecord;
use pintle_raft::repair::is_unreadable;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DB, DBCompressionType, FlushOptions, IteratorMode, LruCacheOptions, Options, Range, SliceTransform,
    WriteBatch, WriteOptions,
};
use tokio::sync::watch;

use crate::background::start_compaction_threads;
use crate::error::OpenError;
use crate::limits;
use crate::mvcc::key;
use crate::mvcc::record::{corrupt, decode_checked};
pub(crate) use directories::current_dir;
use directories::{FIRST, copy_checkpoint, first_generation, generation_dir, remove_others, write_current};
pub(crate) use integrity::verify_checkpoint;

/// Versions of keys.
pub(crate) const KV: &str = "kv";
/// Changes in revision order.
pub(crate) const REV: &str = "rev";
/// Leases and the keys attached to them.
pub(crate) const LEASE: &str = "lease";
/// The state record, the membership, the scrub's progress.
pub(crate) const META: &str = "meta";
pub(crate) const FAMILIES: [&str; 4] = [KV, REV, LEASE, META];

pub(crate) const STATE_KEY: &[u8] = b"state";
pub(crate) const MEMBERSHIP_KEY: &[u8] = b"membership";
/// Prefix of members' names and URLs; the id follows, big-endian.
pub(crate) const MEMBER_PREFIX: &[u8] = b"member/";
/// Key prefix of learners that are promoted once they have caught up; the id follows, big-endian.
pub(crate) const EXPECTED_PREFIX: &[u8] = b"voter/";
pub(crate) const SCRUBBED_KEY: &[u8] = b"scrubbed";
pub(crate) const IMPORT_KEY: &[u8] = b"import";
/// Present while an import loads a snapshot, whose history is incomplete until then.
pub(crate) const LOADING_KEY: &[u8] = b"loading";

/// Length of the revision that follows the user's key in a stored key.
const REVISION_BYTES: usize = 8;

/// Ten minutes. Rows that a long-lived view protected during a reclaim are removed after this time.
const SETTLED_SECONDS: &str = "600";
/// Number of recent tables that are merged with the older ones. Each checkpoint adds two, mostly small ones.
const RECENT_TABLES: i32 = 8;
/// A table of leases is compacted if half of this many adjacent rows are tombstones.
const DELETIONS_WINDOW: usize = 1024;

/// Sizes of the state database.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// Bytes of decompressed blocks kept in memory.
    pub block_cache_bytes: usize,
    /// Bytes of recent writes in memory, per column family; half as much again for all together. Bounds what a restart
    /// has to replay.
    pub write_buffer_bytes: usize,
    pub max_open_files: i32,
    pub background_jobs: i32,
    /// For simulations: closing leaves what a crash would, and long reads run on threads for which a simulated clock
    /// waits.
    pub simulated: bool,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 32 << 20,
            write_buffer_bytes: 16 << 20,
            max_open_files: 512,
            background_jobs: 2,
            simulated: false,
        }
    }
}

/// The open database. A reader keeps the generation that it began with.
pub(crate) struct Engine {
    root: PathBuf,
    options: EngineOptions,
    current: ArcSwap<Generation>,
    /// The first corruption that was found; nothing may be read after it.
    failed: watch::Sender<Option<String>>,
    /// The first error that was caused by damaged files.
    damage: OnceLock<String>,
}

/// One opened database directory. If another one replaced it, it is deleted with its last reader.
pub(crate) struct Generation {
    db: Option<DB>,
    /// Decompressed blocks, and how many bytes they may have.
    blocks: (Cache, usize),
    dir: PathBuf,
    pub number: u64,
    retired: AtomicBool,
}

impl Engine {
    pub fn open(root: &Path, options: EngineOptions) -> Result<Self, OpenError> {
        let directory = |source| OpenError::Directory { dir: root.display().to_string(), source };
        fs::create_dir_all(root).map_err(directory)?;
        let number = match current_dir(root) {
            Ok(Some((number, _))) => number,
            Ok(None) => first_generation(root)?,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let reason = error.to_string();
                return Err(OpenError::Contradiction { dir: root.display().to_string(), reason });
            }
            Err(error) => return Err(directory(error)),
        };
        let failed = |source| OpenError::Engine { dir: root.display().to_string(), source };
        let generation = Generation::open(root, number, &options, number == FIRST).map_err(failed)?;
        if generation.lacks_state().map_err(failed)? {
            let reason = "there are rows but no state record".to_owned();
            return Err(OpenError::Contradiction { dir: root.display().to_string(), reason });
        }
        // Old directories are removed only after the current one opened: until then somebody may need them.
        remove_others(root, number).map_err(directory)?;
        integrity::remove_checkpoint(root).map_err(directory)?;
        let current = ArcSwap::from_pointee(generation);
        Ok(Self { root: root.to_owned(), options, current, failed: watch::Sender::new(None), damage: OnceLock::new() })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Stops the member after a read found corruption or the disk failed (I4): data that was read before may be
    /// corrupt, too.
    pub fn report(&self, error: &io::Error) {
        if !matches!(error.kind(), io::ErrorKind::Other | io::ErrorKind::InvalidData) {
            return;
        }
        self.note_damage(error);
        self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            if first {
                tracing::error!(%error, "the state cannot be read, the process must end");
                *failed = Some(error.to_string());
            }
            first
        });
    }

    /// The damage that was found, once there is any.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.failed.subscribe()
    }

    pub fn current(&self) -> Arc<Generation> {
        self.current.load_full()
    }

    /// Replaces the state by the checkpoint in `dir`. The checkpoint itself stays; its data files are shared by hard
    /// links.
    pub fn install(&self, dir: &Path) -> io::Result<()> {
        self.replace(|number, target| {
            copy_checkpoint(dir, target)?;
            // `make` is false: a checkpoint without its files is damaged, not empty.
            Generation::open(&self.root, number, &self.options, false)
        })
    }

    /// Replaces the state by an empty database that `fill` writes to.
    pub fn recreate(&self, fill: impl FnOnce(&Generation) -> io::Result<()>) -> io::Result<()> {
        self.replace(|number, target| {
            fs::create_dir(target)?;
            let next = Generation::open(&self.root, number, &self.options, true)?;
            fill(&next)?;
            next.flush()?;
            Ok(next)
        })
    }

    /// Makes the generation current that `make` creates, given its number and directory.
    fn replace(&self, make: impl FnOnce(u64, &Path) -> io::Result<Generation>) -> io::Result<()> {
        let number = self.current.load().number + 1;
        let target = generation_dir(&self.root, number);
        if target.exists() {
            fs::remove_dir_all(&target)?;
        }
        let next = make(number, &target)?;
        next.check_state()?; // a checkpoint without a readable state never becomes current
        write_current(&self.root, number)?;
        let before = self.current.swap(Arc::new(next));
        before.retired.store(true, Ordering::Release);
        Ok(())
    }
}

impl Generation {
    /// Opens a database. `make` creates one if there is none.
    fn open(root: &Path, number: u64, options: &EngineOptions, make: bool) -> io::Result<Self> {
        let dir = generation_dir(root, number);
        start_compaction_threads();
        let (mut db_options, family_options, blocks) = rocksdb_options(options);
        // An existing state is never replaced by an empty one.
        let fresh = dbfiles::check(&dir).map_err(damaged)?.is_none();
        if fresh && !make {
            return Err(no_database(&dir));
        }
        db_options.create_if_missing(fresh);
        // An interrupted first start may have created only some of the families. Rows without a state record are
        // rejected by the caller.
        db_options.create_missing_column_families(make);
        // RocksDB would allocate tens of megabytes ahead for each new table, which is all of a nearly full disk.
        db_options = db_options.get_options_from_string("allow_fallocate=false").map_err(io::Error::other)?;
        if options.simulated {
            let changed = db_options.get_options_from_string("avoid_flush_during_shutdown=true");
            db_options = changed.map_err(io::Error::other)?;
        }
        let families = families(&family_options);
        let db = DB::open_cf_descriptors(&db_options, &dir, families).map_err(io::Error::other)?;
        let generation = Self { db: Some(db), blocks, dir, number, retired: AtomicBool::new(false) };
        generation.leave_settled_files()?;
        Ok(generation)
    }

    /// Delays RocksDB's rewriting of bottommost files. By default it rewrites each file once more as soon as no older
    /// snapshot exists, to clear sequence numbers; with constant reads that gains nothing.
    fn leave_settled_files(&self) -> io::Result<()> {
        for name in [KV, REV] {
            let delay = [("bottommost_file_compaction_delay", SETTLED_SECONDS)];
            self.db().set_options_cf(self.family(name)?, &delay).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Opens the database in `dir` read-only.
    pub fn inspect(dir: &Path, options: &EngineOptions) -> io::Result<Self> {
        if dbfiles::check(dir).map_err(damaged)?.is_none() {
            return Err(no_database(dir));
        }
        let (db_options, mut family_options, blocks) = rocksdb_options(options);
        // A scan must not seek past blocks of overwritten rows: a compaction will read them.
        family_options.set_max_sequential_skip_in_iterations(u64::from(u32::MAX));
        let families = families(&family_options);
        let db = DB::open_cf_descriptors_read_only(&db_options, dir, families, false).map_err(io::Error::other)?;
        Ok(Self { db: Some(db), blocks, dir: dir.to_owned(), number: 0, retired: AtomicBool::new(false) })
    }

    /// Whether there are rows but no state record, which means that part of the database is missing.
    fn lacks_state(&self) -> io::Result<bool> {
        if self.db().get_pinned_cf(self.family(META)?, STATE_KEY).map_err(io::Error::other)?.is_some() {
            return Ok(false);
        }
        // A member may write rows of its own to the meta family before the first entry.
        for name in [KV, REV, LEASE] {
            if let Some(row) = self.db().iterator_cf(self.family(name)?, IteratorMode::Start).next() {
                return row.map(|_| true).map_err(io::Error::other);
            }
        }
        Ok(false)
    }

    pub fn db(&self) -> &DB {
        self.db.as_ref().expect("the database is open until the generation is dropped")
    }

    pub fn family(&self, name: &'static str) -> io::Result<&ColumnFamily> {
        self.db().cf_handle(name).ok_or_else(|| corrupt("database: a column family is missing"))
    }

    fn check_state(&self) -> io::Result<()> {
        let raw = self.db().get_pinned_cf(self.family(META)?, STATE_KEY).map_err(io::Error::other)?;
        read_state(raw.as_deref()).map(drop)
    }

    pub fn write(&self, batch: WriteBatch) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db().write_opt(batch, &options).map_err(io::Error::other)
    }

    pub fn flush(&self) -> io::Result<()> {
        let mut families = Vec::with_capacity(FAMILIES.len());
        for name in FAMILIES {
            families.push(self.family(name)?);
        }
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db().flush_cfs_opt(&families, &options).map_err(io::Error::other)
    }

    /// Compacts the database, so that the space of deleted rows is freed now. This takes long. It runs in steps and
    /// stops soon after `going` returns false, because RocksDB does not let a process end during a compaction.
    pub fn reclaim(&self, going: &dyn Fn() -> bool) -> io::Result<()> {
        self.flush()?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        for name in [KV, REV] {
            let (family, mut from) = (self.family(name)?, None);
            for until in self.steps(name)? {
                if !going() {
                    return Ok(());
                }
                self.db().compact_range_cf_opt(family, from.as_ref(), until.as_ref(), &options);
                // Both ends of a step are inclusive; without this the next step would rewrite the last file of this
                // one.
                from = until.map(|key| [key.as_slice(), &[0]].concat());
            }
        }
        Ok(())
    }

    /// End keys of compaction steps of about [`limits::RECLAIM_STEP_BYTES`]; `None` ends the last one.
    fn steps(&self, name: &str) -> io::Result<Vec<Option<Vec<u8>>>> {
        let mut files = self.db().live_files().map_err(io::Error::other)?;
        files.retain(|file| file.column_family_name == name);
        files.sort_by(|a, b| a.end_key.cmp(&b.end_key));
        let (mut ends, mut bytes) = (Vec::new(), 0);
        for file in files {
            bytes += file.size;
            if bytes >= limits::RECLAIM_STEP_BYTES && file.end_key.is_some() {
                bytes = 0;
                ends.push(file.end_key);
            }
        }
        ends.push(None);
        Ok(ends)
    }

    /// Estimated number of versions; 0 if there is no estimate. It only decides how and when history is removed.
    pub fn rows(&self) -> u64 {
        self.rows_of(KV)
    }

    fn rows_of(&self, family: &'static str) -> u64 {
        let family = self.family(family).ok();
        let rows = |family| self.db().property_int_value_cf(family, "rocksdb.estimate-num-keys").ok().flatten();
        family.and_then(rows).unwrap_or(0)
    }

    /// Estimated number of changes between revisions `first` and `last`. Unflushed ones are not included.
    pub fn changes(&self, first: i64, last: i64) -> u64 {
        let Ok(family) = self.family(REV) else { return 0 };
        let [first, last, end] = [first, last.saturating_add(1), i64::MAX].map(|revision| key::revision(revision, 0));
        let sizes = self.db().get_approximate_sizes_cf(family, &[Range::new(&first, &last), Range::new(&[], &end)]);
        let [part, all] = sizes[..] else { return 0 };
        let rows = u128::from(self.rows_of(REV)) * u128::from(part) / u128::from(all.max(1));
        u64::try_from(rows).unwrap_or(u64::MAX)
    }

    /// Writes a consistent copy to `dir`, which must be empty or not exist.
    pub fn checkpoint(&self, dir: &Path) -> io::Result<()> {
        self.flush()?;
        if dir.exists() {
            fs::remove_dir(dir)?; // fails if the directory is not empty
        }
        let checkpoint = Checkpoint::new(self.db()).map_err(io::Error::other)?;
        checkpoint.create_checkpoint(dir).map_err(io::Error::other)?;
        sync_dir(dir)
    }

    pub fn state(&self) -> io::Result<StateRecord> {
        let raw = self.db().get_pinned_cf(self.family(META)?, STATE_KEY).map_err(io::Error::other)?;
        read_state(raw.as_deref())
    }

    /// Bytes of recent writes that are only in memory.
    pub fn unflushed(&self) -> u64 {
        let bytes = |name: &&str| {
            let family = self.db().cf_handle(name)?;
            self.db().property_int_value_cf(family, "rocksdb.cur-size-all-mem-tables").ok().flatten()
        };
        FAMILIES.iter().filter_map(bytes).sum()
    }

    /// Shrinks the block cache after mass deletes: blocks of deleted data stay cached until others evict them, which
    /// may never happen.
    pub fn age_blocks(&self) {
        let (mut blocks, most) = (self.blocks.0.clone(), self.blocks.1);
        let live = usize::try_from(self.size().1).unwrap_or(usize::MAX);
        let needed = live.saturating_mul(limits::BLOCK_EXPANSION).max(limits::BLOCKS_LEAST).min(most);
        if blocks.get_usage() > needed {
            // A smaller cache drops what was not used for the longest time.
            blocks.set_capacity(needed);
            blocks.set_capacity(most);
        }
    }

    /// Bytes of everything on disk, and bytes of live data.
    pub fn size(&self) -> (u64, u64) {
        let sum = |property: &str| {
            FAMILIES
                .iter()
                .filter_map(|name| self.db().cf_handle(name))
                .filter_map(|family| self.db().property_int_value_cf(family, property).ok().flatten())
                .sum::<u64>()
        };
        let memory = sum("rocksdb.cur-size-all-mem-tables");
        (sum("rocksdb.total-sst-files-size") + memory, sum("rocksdb.estimate-live-data-size") + memory)
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        drop(self.db.take());
        if self.retired.load(Ordering::Acquire)
            && let Err(error) = fs::remove_dir_all(&self.dir)
        {
            tracing::warn!(%error, "replaced state stays on disk until the next start");
        }
    }
}

/// Decodes the state record. Without one the store is empty, at revision 1.
pub(crate) fn read_state(raw: Option<&[u8]>) -> io::Result<StateRecord> {
    match raw {
        Some(raw) => decode_checked(raw, "state record"),
        None => Ok(StateRecord { revision: 1, ..StateRecord::default() }),
    }
}

fn rocksdb_options(options: &EngineOptions) -> (Options, Options, (Cache, usize)) {
    let mut table = BlockBasedOptions::default();
    // A block that is larger than its shard of the cache is read and unpacked for each seek. So there are few shards,
    // for the filters, and the index of a table, which has megabytes if its values pack well, is in parts of 4 KB.
    let mut cache = LruCacheOptions::default();
    cache.set_capacity(options.block_cache_bytes);
    cache.set_num_shard_bits(3);
    let blocks = Cache::new_lru_cache_opts(&cache);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_block_cache(&blocks);
    table.set_block_size(16 << 10);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_format_version(5);
    table.set_bloom_filter(10.0, false);
    table.set_whole_key_filtering(false);

    let mut family = Options::default();
    family.set_block_based_table_factory(&table);
    family.set_write_buffer_size(options.write_buffer_bytes);
    family.set_max_write_buffer_number(3);
    family.set_compression_type(DBCompressionType::Lz4);
    // Lists and comparisons mostly read the oldest data. With Zstd, decompressing it took a fifth of all CPU time.
    family.set_bottommost_compression_type(DBCompressionType::Lz4);
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_level_zero_file_num_compaction_trigger(RECENT_TABLES);
    family.set_level_zero_slowdown_writes_trigger(3 * RECENT_TABLES);
    family.set_level_zero_stop_writes_trigger(5 * RECENT_TABLES);

    let mut db = family.clone();
    db.set_atomic_flush(true);
    db.set_db_write_buffer_size(options.write_buffer_bytes / 2 * 3);
    db.set_allow_concurrent_memtable_write(false);
    db.set_enable_pipelined_write(false);
    db.set_max_open_files(options.max_open_files);
    db.set_max_background_jobs(options.background_jobs);
    db.set_keep_log_file_num(4);
    db.set_max_log_file_size(4 << 20);
    db.set_bytes_per_sync(1 << 20);
    family.set_allow_concurrent_memtable_write(false);
    (db, family, (blocks, options.block_cache_bytes))
}

fn families(options: &Options) -> [ColumnFamilyDescriptor; 4] {
    FAMILIES.map(|name| {
        let mut family = options.clone();
        if name == KV {
            find_keys_by_filter(&mut family);
        }
        if name == LEASE {
            // Detached keys leave tombstones, which every listing of their lease's keys would pass over. The family is
            // small, so compacting it early costs little.
            family.add_compact_on_deletion_collector_factory(DELETIONS_WINDOW, DELETIONS_WINDOW / 2, 0.0);
        }
        ColumnFamilyDescriptor::new(name, family)
    })
}

fn no_database(dir: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("there is no database in {}", dir.display()))
}

fn damaged(error: dbfiles::FilesError) -> io::Error {
    match error {
        dbfiles::FilesError::Io { file, source } => {
            let kind = if is_unreadable(&source) { io::ErrorKind::InvalidData } else { source.kind() };
            io::Error::new(kind, format!("read {}: {source}", file.display()))
        }
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}

/// Adds Bloom filters over user keys: every create checks whether its key exists, and the filter decides most of these
/// checks without a read.
fn find_keys_by_filter(family: &mut Options) {
    let transform = SliceTransform::create(
        "pintle.user-key",
        |stored: &[u8]| &stored[..stored.len().saturating_sub(REVISION_BYTES)],
        Some(|stored: &[u8]| stored.len() > REVISION_BYTES),
    );
    family.set_prefix_extractor(transform);
    family.set_memtable_prefix_bloom_ratio(0.02);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_does_not_load_whole_table_index() {
        let dir = tempfile::tempdir().expect("directory");
        let options = EngineOptions { block_cache_bytes: 1 << 20, ..EngineOptions::default() };
        let engine = Engine::open(dir.path(), options).expect("open");
        let generation = engine.current();
        let (db, family) = (generation.db(), generation.family(KV).expect("family"));
        // A block for each row, and keys that the index cannot shorten: it has 1.5 MB.
        let mut start = vec![0; 1000];
        pintle_base::rng::fill(&mut start);
        let key = |row: u32| [&start[..], &row.to_be_bytes(), &[0; REVISION_BYTES]].concat();
        (0..1500).for_each(|row| db.put_cf(family, key(row), [0; 16 << 10]).expect("put"));
        generation.flush().expect("flush");
        // A table that is only moved down keeps its index in memory, as a recent one does.
        let mut fresh = CompactOptions::default();
        fresh.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        db.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &fresh);
        let mut counts = rocksdb::PerfContext::default();
        rocksdb::perf::set_perf_stats(rocksdb::PerfStatsLevel::EnableCount);
        counts.reset();
        (0..100).for_each(|row| assert!(db.get_cf(family, key(row * 15)).expect("get").is_some()));
        let read = counts.metric(rocksdb::PerfMetric::BlockReadByte);
        assert!((1..1 << 20).contains(&read), "{read}");
    }

    #[test]
    fn blocks_of_deleted_data_are_dropped() {
        let dir = tempfile::tempdir().expect("directory");
        let engine = Engine::open(dir.path(), EngineOptions::default()).expect("open");
        let generation = engine.current();
        let (db, family) = (generation.db(), generation.family(KV).expect("family"));
        let read = || {
            let rows = db.iterator_cf(family, IteratorMode::Start).map(|row| row.expect("a row"));
            rows.count()
        };
        // Nothing that could be compressed.
        let mut value = vec![0; 64 << 10];
        for row in 0..128_u32 {
            pintle_base::rng::fill(&mut value);
            db.put_cf(family, row.to_be_bytes(), &value).expect("put");
        }
        generation.flush().expect("flush");
        assert_eq!(read(), 128);
        generation.age_blocks();
        let used = generation.blocks.0.get_usage();
        assert!(used > 4 << 20, "blocks of live data stay: {used}");
        for row in 0..128_u32 {
            db.delete_cf(family, row.to_be_bytes()).expect("delete");
        }
        generation.flush().expect("flush");
        db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
        assert_eq!(read(), 0);
        generation.age_blocks();
        let used = generation.blocks.0.get_usage();
        assert!(used <= limits::BLOCKS_LEAST, "{used}");
    }
}
