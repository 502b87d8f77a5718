//! A symbol table: interned words, each known by a number. The head interns label names and values in it, and the index
//! label pairs.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::bytes::grow;

#[derive(Clone, Default)]
pub struct Symbols {
    text: Vec<u8>,
    ends: Vec<u32>,
    table: HashTable<u32>,
    hasher: RandomState,
}

impl Symbols {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Approximate memory usage.
    pub fn bytes(&self) -> usize {
        self.text.len() + 12 * self.len()
    }

    pub fn get(&self, symbol: u32) -> &[u8] {
        word(&self.text, &self.ends, symbol)
    }

    pub fn find(&self, word: &[u8]) -> Option<u32> {
        self.table.find(self.hasher.hash_one(word), |&symbol| self.get(symbol) == word).copied()
    }

    /// Adds a word that is not there yet. Symbols count up from 0.
    pub fn add(&mut self, new: &[u8]) -> u32 {
        let Self { text, ends, table, hasher } = self;
        let symbol = ends.len() as u32;
        grow(text, new.len());
        text.extend_from_slice(new);
        grow(ends, 1);
        ends.push(text.len() as u32);
        table.insert_unique(hasher.hash_one(new), symbol, |&other| hasher.hash_one(word(text, ends, other)));
        symbol
    }
}

fn word<'a>(text: &'a [u8], ends: &[u32], symbol: u32) -> &'a [u8] {
    let start = symbol.checked_sub(1).map_or(0, |before| ends[before as usize]);
    &text[start as usize..ends[symbol as usize] as usize]
}
