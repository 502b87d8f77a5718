//! A map of bounded size that evicts the least recently used entry.
//!
//! Clients choose the keys, so only their hashes are kept.

use std::collections::{BTreeMap, HashMap};

use sha2::{Digest, Sha256};

type Hash = [u8; 32];

#[derive(Debug)]
pub(crate) struct Lru<V> {
    capacity: usize,
    /// Each value with the number of its last use.
    entries: HashMap<Hash, (u64, V)>,
    by_use: BTreeMap<u64, Hash>,
    uses: u64,
}

impl<V> Lru<V> {
    pub fn new(capacity: usize) -> Self {
        Self { capacity, entries: HashMap::new(), by_use: BTreeMap::new(), uses: 0 }
    }

    pub fn get(&mut self, key: &str) -> Option<&mut V> {
        let hash: Hash = Sha256::digest(key).into();
        let (last_use, value) = self.entries.get_mut(&hash)?;

        self.uses += 1;
        self.by_use.remove(last_use);
        self.by_use.insert(self.uses, hash);
        *last_use = self.uses;
        Some(value)
    }

    pub fn insert(&mut self, key: &str, value: V) {
        let hash: Hash = Sha256::digest(key).into();
        self.uses += 1;
        self.by_use.insert(self.uses, hash);
        if let Some((last_use, _)) = self.entries.insert(hash, (self.uses, value)) {
            self.by_use.remove(&last_use);
        }

        if self.entries.len() > self.capacity
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.entries.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_entry_is_evicted() {
        let mut lru = Lru::new(2);
        for (key, value) in [("a", 0), ("a", 1), ("b", 2)] {
            lru.insert(key, value);
        }
        lru.get("a");
        lru.insert("c", 3);

        assert_eq!(["a", "b", "c"].map(|key| lru.get(key).copied()), [Some(1), None, Some(3)]);
        assert_eq!(lru.by_use.len(), 2);
    }
}
