//! The read position of each source. Pure. Every write-ahead log begins with all cursors, and its records advance them.

use std::collections::BTreeMap;

use super::UNSTAMPED;
use super::limits::CURSOR_BYTES;
use super::record::{take_text, take_time};
use crate::batch::{DecodeError, Nanos, Reader, put_bytes};

#[derive(Clone, Default)]
pub(super) struct Cursors {
    /// By source: the cursor, and when it was last used.
    all: BTreeMap<String, (String, Nanos)>,
    bytes: u64,
}

impl Cursors {
    /// The cursor of `source`, which is marked as used.
    pub(super) fn get(&mut self, source: &str) -> &str {
        self.all.get_mut(source).map_or("", |(cursor, used)| {
            *used = UNSTAMPED;
            cursor
        })
    }

    pub(super) fn set(&mut self, source: &str, cursor: &str, used: Nanos) {
        self.bytes = self.bytes_with(source, cursor);
        self.all.insert(source.to_owned(), (cursor.to_owned(), used));
    }

    /// Upper bound of the encoded size of all cursors once this one is set.
    pub(super) fn bytes_with(&self, source: &str, cursor: &str) -> u64 {
        self.bytes + bytes(source, cursor) - self.all.get(source).map_or(0, |(old, _)| bytes(source, old))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Timestamps the latest uses with `now`, and drops the cursors that were last used before `oldest`.
    pub(super) fn age(&mut self, now: Nanos, oldest: Nanos) {
        self.all.retain(|source, (cursor, used)| {
            if *used == UNSTAMPED {
                *used = now;
            } else if *used < oldest {
                self.bytes -= bytes(source, cursor);
            }
            *used >= oldest
        });
    }

    /// Encodes all cursors. Uses without a timestamp yet are written with `now`.
    pub(super) fn encode(&self, now: Nanos, out: &mut Vec<u8>) {
        for (source, (cursor, used)) in &self.all {
            put_bytes(out, source.as_bytes());
            put_bytes(out, cursor.as_bytes());
            out.extend(if *used == UNSTAMPED { now } else { *used }.to_le_bytes());
        }
    }

    pub(super) fn decode(mut reader: Reader<'_>) -> Result<Self, DecodeError> {
        let mut cursors = Self::default();
        while !reader.0.is_empty() {
            cursors.set(take_text(&mut reader)?, take_text(&mut reader)?, take_time(&mut reader)?);
        }
        Ok(cursors)
    }
}

fn bytes(source: &str, cursor: &str) -> u64 {
    (source.len() + cursor.len()) as u64 + CURSOR_BYTES
}
