//! The keys of the head's series, by series id. A key is held as the interned symbols of its words, some 20 bytes.

use std::cmp::Ordering;
use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::bytes::{Put, Reader, grow};
use super::key;
use super::symbols::Symbols;

#[derive(Default)]
pub struct Names {
    /// Shared with running queries, and copied on write when a new word is added.
    pub symbols: Arc<Symbols>,
    packed: Vec<u8>,
    ends: Vec<u32>,
    table: HashTable<u32>,
    hasher: RandomState,
}

impl Names {
    /// The memory that grows with the length of labels.
    pub fn bytes(&self) -> usize {
        self.symbols.bytes() + self.packed.len()
    }

    pub fn packed(&self, id: u32) -> Packed<'_> {
        packed(&self.packed, &self.ends, id)
    }

    pub fn find(&self, key: &[u8]) -> Option<u32> {
        let is_it = |&id: &u32| {
            let rest =
                self.packed(id).symbols().try_fold(key, |rest, symbol| rest.strip_prefix(self.symbols.get(symbol)));
            rest.is_some_and(<[u8]>::is_empty)
        };
        self.table.find(self.hasher.hash_one(key), is_it).copied()
    }

    /// Adds a key that is not there yet. Numbers count up from 0.
    pub fn add(&mut self, key: &[u8]) -> u32 {
        let Self { symbols, packed: all, ends, table, hasher } = self;
        for word in key::words(key) {
            let symbol = symbols.find(word).unwrap_or_else(|| Arc::make_mut(symbols).add(word));
            grow(all, 5);
            all.number(symbol.into());
        }
        let id = ends.len() as u32;
        grow(ends, 1);
        ends.push(all.len() as u32);
        table.insert_unique(hasher.hash_one(key), id, |&other| {
            let mut key = Vec::with_capacity(key.len());
            packed(all, ends, other).unpack(symbols, &mut key);
            hasher.hash_one(key.as_slice())
        });
        id
    }

    /// A copy with only the keys of `ids`, renumbered in that order, and without the words of the others.
    pub fn only(&self, ids: impl Iterator<Item = u32> + Clone) -> Self {
        let mut names = Self { table: HashTable::with_capacity(ids.clone().count()), ..Self::default() };
        let mut key = Vec::new();
        for id in ids {
            self.packed(id).unpack(&self.symbols, &mut key);
            names.add(&key);
        }
        names
    }
}

fn packed<'a>(all: &'a [u8], ends: &[u32], id: u32) -> Packed<'a> {
    let start = id.checked_sub(1).map_or(0, |before| ends[before as usize]);
    Packed(&all[start as usize..ends[id as usize] as usize])
}

/// The symbols of one key.
#[derive(Clone, Copy)]
pub struct Packed<'a>(pub &'a [u8]);

impl Packed<'_> {
    fn symbols(self) -> impl Iterator<Item = u32> {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || if reader.is_empty() { None } else { Some(reader.number().ok()? as u32) })
    }

    /// Sets `key` to the key.
    pub fn unpack(self, symbols: &Symbols, key: &mut Vec<u8>) {
        key.clear();
        self.symbols().for_each(|symbol| key.extend_from_slice(symbols.get(symbol)));
    }

    pub fn has(self, label: (u32, u32)) -> bool {
        let mut symbols = self.symbols();
        std::iter::from_fn(|| symbols.next().zip(symbols.next())).any(|pair| pair == label)
    }

    /// Compares two keys. No word is a prefix of another, since each has its terminator.
    pub fn order(self, other: Self, symbols: &Symbols) -> Ordering {
        match self.symbols().zip(other.symbols()).find(|(a, b)| a != b) {
            Some((a, b)) => symbols.get(a).cmp(symbols.get(b)),
            None => self.0.len().cmp(&other.0.len()),
        }
    }
}
