//! One segment of the key index: the keys of a span, without their values. Pure.

use std::sync::Arc;

use bytes::Bytes;

use super::Sizes;
use crate::mvcc::key::Span;
use crate::mvcc::record::Row;

/// Bytes of an entry besides its key, with the spare capacity of its vector.
pub(super) const ENTRY_OVERHEAD: usize = 96;
const SEGMENT_OVERHEAD: usize = 256;

/// The newest version of a key, which may be its deletion.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub key: Arc<[u8]>,
    pub modified: i64,
    pub is_live: bool,
    /// The key did not live between the segment's `since` and this revision. 0 if that is unknown.
    pub appeared: i64,
    created: i64,
    version: i64,
    lease: i64,
}

impl Entry {
    pub fn of(row: &Row<'_>) -> Self {
        let Row { key, modified, live, created, version, lease, .. } = *row;
        Self { key: key.into(), modified, is_live: live, appeared: 0, created, version, lease }
    }

    pub fn to_row(&self) -> Row<'_> {
        let Self { modified, is_live, created, version, lease, .. } = *self;
        Row { key: &self.key, modified, sub: 0, live: is_live, created, version, lease, value: &[] }
    }
}

/// The keys of a span in one view of the database.
pub(super) struct Loaded {
    pub span: Span,
    pub revision: i64,
    /// No key of the span was deleted between this revision and `revision`, except those that live again.
    pub since: i64,
    pub entries: Vec<Entry>,
    pub dead_rows: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub span: Span,
    /// Until then, the entries are only the changes after `since`.
    pub is_loaded: bool,
    /// Every key that lived at this revision or a later one has an entry.
    pub since: i64,
    /// The rows that a scan of the database would pass over: an estimate.
    pub dead_rows: u64,
    /// In key order.
    entries: Vec<Entry>,
    deletions: usize,
    key_bytes: usize,
}

impl Segment {
    /// Returns a segment that collects the changes after `since`.
    pub fn unloaded(span: Span, since: i64, dead_rows: u64) -> Self {
        Self { span, is_loaded: false, since, dead_rows, entries: Vec::new(), deletions: 0, key_bytes: 0 }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn bytes(&self) -> usize {
        let span_bytes = self.span.from.len() + self.span.to.as_ref().map_or(0, Bytes::len);
        SEGMENT_OVERHEAD + span_bytes + self.key_bytes + self.entries.len() * ENTRY_OVERHEAD
    }

    /// Whether looking up each live key in the database is faster than scanning it.
    pub fn is_sparse(&self, sizes: Sizes) -> bool {
        sizes.is_sparse(self.entries.len() - self.deletions, self.dead_rows)
    }

    pub fn within(&self, span: &Span) -> &[Entry] {
        let first = self.position(&span.from);
        let end = span.to.as_ref().map_or(self.entries.len(), |to| self.position(to));
        &self.entries[first..end.max(first)]
    }

    /// Index of the first entry whose key is not below `key`.
    fn position(&self, key: &[u8]) -> usize {
        self.entries.partition_point(|entry| *entry.key < *key)
    }

    pub fn set(&mut self, row: &Row<'_>) {
        if !row.live {
            self.deletions += 1;
            self.dead_rows += 1;
        }

        let position = self.position(row.key);
        match self.entries.get_mut(position) {
            Some(entry) if *entry.key == *row.key => {
                self.deletions -= usize::from(!entry.is_live);
                *entry = Entry { appeared: entry.appeared, ..Entry::of(row) };
            }
            _ => {
                self.key_bytes += row.key.len();
                let appeared = if self.is_loaded { row.modified } else { 0 };
                self.entries.insert(position, Entry { appeared, ..Entry::of(row) });
            }
        }
    }

    /// Adds the keys of a view, whose revision is not before `since`. The segment ends where the keys end, if that is earlier.
    pub fn load(&mut self, loaded: Loaded) {
        debug_assert!(!self.is_loaded && self.since <= loaded.revision && self.span.from == loaded.span.from);
        self.span = self.span.intersection(&loaded.span);

        // The sort is stable, so a later change precedes the loaded version of its key, and is the one that stays.
        self.entries.retain(|entry| entry.modified > loaded.revision);
        self.entries.extend(loaded.entries);
        self.entries.retain(|entry| self.span.has(&entry.key));
        self.entries.sort_by(|a, b| a.key.cmp(&b.key));
        self.entries.dedup_by(|a, b| a.key == b.key);

        self.is_loaded = true;
        self.since = loaded.since;
        self.dead_rows = loaded.dead_rows;
        self.recount();
    }

    /// Whether it is worth calling [`Self::purge`].
    pub fn has_deletions_through(&self, revision: i64, sizes: Sizes) -> bool {
        self.deletions >= sizes.deletions
            && self.entries.iter().any(|entry| !entry.is_live && entry.modified <= revision)
    }

    /// Forgets the deletions up to `revision`, and with them the revisions before the last one.
    pub fn purge(&mut self, revision: i64) {
        let is_purged = |entry: &Entry| !entry.is_live && entry.modified <= revision;
        let purged = self.entries.iter().filter(|entry| is_purged(entry));
        self.since = purged.map(|entry| entry.modified).fold(self.since, i64::max);

        self.entries.retain(|entry| !is_purged(entry));
        self.recount();
    }

    /// Splits off the upper half of at least two entries.
    pub fn split(&mut self) -> Self {
        let entries = self.entries.split_off(self.entries.len() / 2);
        let middle = Bytes::copy_from_slice(&entries[0].key);
        let span = Span { from: middle.clone(), to: self.span.to.replace(middle) };
        self.dead_rows /= 2;
        self.recount();

        let mut upper = Self { entries, is_loaded: self.is_loaded, ..Self::unloaded(span, self.since, self.dead_rows) };
        upper.recount();
        upper
    }

    /// Takes over the segment that follows directly. Both are loaded.
    pub fn append(&mut self, next: &Self) {
        debug_assert!(self.is_loaded && next.is_loaded && self.span.to.as_ref() == Some(&next.span.from));
        self.span.to.clone_from(&next.span.to);
        self.since = self.since.max(next.since);
        self.dead_rows += next.dead_rows;
        self.entries.extend_from_slice(&next.entries);
        self.recount();
    }

    fn recount(&mut self) {
        self.entries.shrink_to_fit();
        self.deletions = self.entries.iter().filter(|entry| !entry.is_live).count();
        self.key_bytes = self.entries.iter().map(|entry| entry.key.len()).sum();
    }
}
