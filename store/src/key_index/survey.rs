//! Watches a scan of the database, and finds the spans that the key index would serve faster. Pure.

use bytes::Bytes;

use super::segment::ENTRY_OVERHEAD;
use super::{Detail, Sizes};
use crate::mvcc::key::Span;
use crate::mvcc::record::Row;

/// A span, with what a scan found in it.
#[derive(Clone, Debug)]
pub(super) struct Surveyed {
    pub span: Span,
    pub dead_rows: u64,
    keys: usize,
    value_bytes: usize,
    /// The memory that its keys would take in the index.
    pub index_bytes: usize,
}

impl Surveyed {
    fn starting_at(from: Bytes) -> Self {
        Self { span: Span { from, to: None }, dead_rows: 0, keys: 0, value_bytes: 0, index_bytes: 0 }
    }
}

pub(super) struct Survey {
    sizes: Sizes,
    detail: Detail,
    /// The span that the scan is in. Its end is not known yet.
    current: Surveyed,
    /// The dead rows before it.
    dead_rows_before: u64,
    wanted: Vec<Surveyed>,
}

impl Survey {
    pub fn new(from: Bytes, detail: Detail, sizes: Sizes) -> Self {
        Self { sizes, detail, current: Surveyed::starting_at(from), dead_rows_before: 0, wanted: Vec::new() }
    }

    /// Counts a live row. `dead_rows` is the number that the whole scan has passed over so far.
    pub fn on_row(&mut self, row: &Row<'_>, dead_rows: u64) {
        self.current.dead_rows = dead_rows - self.dead_rows_before;

        // Ending the span right after a run of dead rows keeps the dense keys behind it out of the index.
        let is_full = self.current.keys >= self.sizes.keys || self.current.value_bytes >= self.sizes.load_bytes;
        if self.is_sparse() || is_full {
            let key = Bytes::copy_from_slice(row.key);
            self.end_span(Some(key.clone()));
            self.current = Surveyed::starting_at(key);
            self.dead_rows_before = dead_rows;
        }

        self.current.keys += 1;
        self.current.value_bytes += row.value.len();
        self.current.index_bytes += ENTRY_OVERHEAD + row.key.len();
    }

    /// Returns the spans that are worth indexing, after a scan that ended below `to`.
    pub fn finish(mut self, to: Option<Bytes>, dead_rows: u64) -> Vec<Surveyed> {
        self.current.dead_rows = dead_rows - self.dead_rows_before;
        self.end_span(to);
        self.wanted
    }

    fn is_sparse(&self) -> bool {
        self.sizes.is_sparse(self.current.keys, self.current.dead_rows)
    }

    fn end_span(&mut self, to: Option<Bytes>) {
        let current = &self.current;
        let is_large = current.keys >= self.sizes.keys_least || current.value_bytes >= self.sizes.value_bytes_least;
        let has_unwanted_values = self.detail == Detail::Keys && is_large;
        if !self.is_sparse() && !has_unwanted_values {
            return;
        }

        if let Some(last) = self.wanted.last_mut()
            && last.span.to.as_ref() == Some(&current.span.from)
            && last.keys + current.keys <= self.sizes.keys
            && last.value_bytes + current.value_bytes <= self.sizes.load_bytes
        {
            last.span.to = to;
            last.dead_rows += current.dead_rows;
            last.keys += current.keys;
            last.value_bytes += current.value_bytes;
            last.index_bytes += current.index_bytes;
            return;
        }
        self.wanted.push(Surveyed { span: Span { from: current.span.from.clone(), to }, ..current.clone() });
    }
}
