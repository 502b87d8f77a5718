//! The head index: an in-memory cache of the newest versions of recently used keys, which saves writes and single-key
//! reads a seek.
//!
//! It is only a cache: a miss is read from the database, and no result depends on its contents (I4).
//!
//! Always holds: a cached version is the newest of its key up to the published revision, or newer. The apply thread
//! stores its versions after the write and before it publishes the revision; readers use a version only if it is not
//! newer than the published revision. A version that a reader found in the database is added only if nothing was set in
//! its shard since the read began, because it could otherwise replace a newer one.

use std::collections::HashMap;
use std::hash::BuildHasher;

use bytes::Bytes;
use foldhash::fast::RandomState;
use parking_lot::Mutex;

use super::record::{Live, Version};
use crate::limits;

/// Bytes one entry costs besides key and value.
const ENTRY_OVERHEAD: usize = 128;

/// Clients choose the keys, so the hash is seeded. Nothing iterates over this map.
type Versions = HashMap<Box<[u8]>, Version, RandomState>;

/// The head index. The apply thread and readers share it.
pub(crate) struct Heads {
    shards: Vec<Mutex<Shard>>,
    hasher: RandomState,
}

struct Shard {
    versions: HeadIndex,
    /// Counts calls of [`Heads::set`].
    set: u64,
}

/// A miss, with the shard's counter at that time.
#[derive(Clone, Copy)]
pub(crate) struct Missed(u64);

impl Heads {
    const SHARDS: usize = 64;

    pub fn new(budget: usize) -> Self {
        let shard = || Mutex::new(Shard { versions: HeadIndex::new(budget / Self::SHARDS), set: 0 });
        Self { shards: (0..Self::SHARDS).map(|_| shard()).collect(), hasher: RandomState::default() }
    }

    fn shard(&self, key: &[u8]) -> &Mutex<Shard> {
        &self.shards[(self.hasher.hash_one(key) >> 58) as usize % Self::SHARDS]
    }

    pub fn get(&self, key: &[u8]) -> Result<Version, Missed> {
        let mut shard = self.shard(key).lock();
        let missed = Missed(shard.set);
        shard.versions.get(key).ok_or(missed)
    }

    /// Stores a version that the apply thread wrote.
    pub fn set(&self, key: &[u8], version: &Version) {
        let mut shard = self.shard(key).lock();
        shard.set += 1;
        shard.versions.set(key, version);
    }

    /// Stores a version that a reader found in a view taken after the miss.
    pub fn learn(&self, missed: Missed, key: &[u8], version: &Version) {
        let mut shard = self.shard(key).lock();
        if shard.set == missed.0 {
            shard.versions.set(key, version);
        }
    }

    /// Drops versions that were not used since the call before the last.
    pub fn age(&self) {
        for shard in &self.shards {
            let unused = shard.lock().versions.age();
            drop(unused); // outside the lock: there may be thousands
        }
    }

    /// Empties the index after the state was replaced.
    pub fn clear(&self) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.set += 1;
            shard.versions.clear();
        }
    }
}

/// The versions of a shard, in two generations. When the young one has half the budget, the old one is dropped and
/// replaced by it.
struct HeadIndex {
    young: Versions,
    old: Versions,
    young_bytes: usize,
    budget: usize,
}

impl HeadIndex {
    pub fn new(budget: usize) -> Self {
        Self { young: Versions::default(), old: Versions::default(), young_bytes: 0, budget }
    }

    pub fn get(&mut self, key: &[u8]) -> Option<Version> {
        if let Some(version) = self.young.get(key) {
            return Some(version.clone());
        }
        let (key, version) = self.old.remove_entry(key)?;
        self.insert(key, version.clone());
        Some(version)
    }

    /// Stores a copy of `version`, since the original may keep a whole request in memory.
    pub fn set(&mut self, key: &[u8], version: &Version) {
        if version.live.as_ref().is_some_and(|live| live.value.len() > limits::HEAD_VALUE_BYTES) {
            return self.forget(key);
        }
        let live =
            version.live.as_ref().map(|live| Live { value: Bytes::copy_from_slice(&live.value), ..live.clone() });
        let version = Version { live, ..*version };
        match self.young.get_mut(key) {
            Some(before) => {
                let freed = cost(key, before);
                self.young_bytes = (self.young_bytes + cost(key, &version)).saturating_sub(freed);
                *before = version;
                self.shrink();
            }
            None => {
                self.old.remove(key);
                self.insert(key.into(), version);
            }
        }
    }

    fn forget(&mut self, key: &[u8]) {
        self.old.remove(key);
        if let Some(before) = self.young.remove(key) {
            self.young_bytes = self.young_bytes.saturating_sub(cost(key, &before));
        }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.budget);
    }

    fn insert(&mut self, key: Box<[u8]>, version: Version) {
        self.young_bytes += cost(&key, &version);
        self.young.insert(key, version);
        self.shrink();
    }

    fn shrink(&mut self) {
        if self.young_bytes > self.budget / 2 {
            self.age();
        }
    }

    /// Makes the young generation the old one, and returns that.
    fn age(&mut self) -> Versions {
        self.young_bytes = 0;
        std::mem::replace(&mut self.old, std::mem::take(&mut self.young))
    }
}

fn cost(key: &[u8], version: &Version) -> usize {
    ENTRY_OVERHEAD + key.len() + version.live.as_ref().map_or(0, |live| live.value.len())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;

    /// The key that a revision changes.
    fn key_of(revision: i64) -> [u8; 2] {
        [b'k', (revision % 40).to_be_bytes()[7]]
    }

    #[test]
    fn index_stays_within_budget_and_keeps_hot_keys() {
        let mut index = HeadIndex::new(20 * 200);
        let version = |modified| Version { modified, sub: 0, live: None };
        for n in 0..100i64 {
            index.set(format!("key-{n}").as_bytes(), &version(n));
            assert_eq!(index.get(b"key-0").map(|found| found.modified), Some(0));
            assert!(index.young.len() + index.old.len() <= 40);
        }
        assert!(index.get(b"key-5").is_none());
        index.set(b"key-0", &version(7));
        assert_eq!(index.get(b"key-0").map(|found| found.modified), Some(7));
    }

    #[test]
    fn unused_versions_are_eventually_evicted() {
        let heads = Heads::new(64 * 1000);
        let version = Version { modified: 1, sub: 0, live: None };
        ["used", "unused"].iter().for_each(|key| heads.set(key.as_bytes(), &version));
        for _ in 0..2 {
            heads.age();
            assert!(heads.get(b"used").is_ok());
        }
        assert!(heads.get(b"unused").is_err());
    }

    /// One writer acts like the apply thread on a map instead of a database; readers add what they missed.
    #[test]
    fn readers_never_cache_version_older_than_last_write() {
        let (heads, database) = (Heads::new(64 * 2 * 1000), Mutex::new(HashMap::new()));
        let published = AtomicI64::new(0);
        let version = |modified| Version { modified, sub: 0, live: None };
        let newest = |key, through: i64| (1..=through).rev().take(40).find(|revision| key_of(*revision) == key);
        let read = |mut at: i64| {
            let (mut found, mut learned) = (0, 0);
            while found < 2000 || learned < 200 {
                at = (at * 31 + 7) % 1000;
                let (key, revision) = (key_of(at), published.load(Ordering::Acquire));
                match heads.get(&key) {
                    Ok(version) if version.modified <= revision => {
                        assert_eq!(Some(version.modified), newest(key, revision));
                        found += 1;
                    }
                    Ok(_) => (),
                    Err(missed) => {
                        let stored = database.lock().get(&key).copied();
                        std::thread::yield_now();
                        stored.into_iter().for_each(|modified| heads.learn(missed, &key, &version(modified)));
                        learned += 1;
                    }
                }
            }
        };
        std::thread::scope(|scope| {
            let readers = [1, 2].map(|seed| scope.spawn(move || read(seed)));
            for revision in 1.. {
                database.lock().insert(key_of(revision), revision);
                if revision % 500 == 0 {
                    heads.clear();
                }
                heads.set(&key_of(revision), &version(revision));
                published.store(revision, Ordering::Release);
                if readers.iter().all(|reader| reader.is_finished()) {
                    break;
                }
            }
        });
    }

    #[test]
    fn rewritten_key_is_counted_once() {
        let mut index = HeadIndex::new(4 * 400);
        let live =
            |value: &'static [u8]| Some(Live { created: 1, version: 1, lease: 0, value: Bytes::from_static(value) });
        for modified in 0..100 {
            index.set(b"a", &Version { modified, sub: 0, live: live(b"some value") });
            index.set(b"b", &Version { modified, sub: 0, live: None });
            assert!(index.old.is_empty(), "two keys never fill it");
        }
        assert_eq!(index.young_bytes, 2 * ENTRY_OVERHEAD + 2 + 10);
        let large = vec![0; limits::HEAD_VALUE_BYTES + 1];
        let large = Some(Live { created: 1, version: 2, lease: 0, value: Bytes::from(large) });
        index.set(b"a", &Version { modified: 100, sub: 0, live: large });
        assert_eq!((index.get(b"a"), index.young_bytes), (None, ENTRY_OVERHEAD + 1));
    }
}
