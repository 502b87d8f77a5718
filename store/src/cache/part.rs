//! One part of the range cache: the rows of a span of keys in one block of memory, and the changes since.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::Sizes;
use crate::mvcc::key::Span;
use crate::mvcc::record::{Row, Version};
use crate::mvcc::view::Visit;

/// Estimated bytes of a row or change besides key and value.
const OVERHEAD: usize = 64;

/// A change of a key. A part keeps all of them until it is rebuilt, so that it can serve every revision since.
#[derive(Clone, Debug)]
pub(super) struct Changed {
    pub key: Bytes,
    pub version: Version,
}

impl Changed {
    pub fn bytes(&self) -> usize {
        OVERHEAD + self.key.len() + self.version.live.as_ref().map_or(0, |live| live.value.len())
    }

    /// A copy in memory of its own. The original may keep a whole request in memory.
    pub fn detached(&self) -> Self {
        let mut version = self.version.clone();
        if let Some(live) = &mut version.live {
            live.value = Bytes::copy_from_slice(&live.value);
        }
        Self { key: Bytes::copy_from_slice(&self.key), version }
    }
}

/// The live keys of a span at revision `since`, and the changes afterwards. Cheap to clone while there are few changes.
#[derive(Clone)]
pub(super) struct Part {
    pub span: Span,
    pub since: i64,
    rows: Arc<Rows>,
    changes: Vec<Changed>,
    changed_bytes: usize,
}

impl Part {
    pub fn bytes(&self) -> usize {
        OVERHEAD * 2 + self.rows.bytes.len() + self.rows.positions.len() * OVERHEAD + self.changed_bytes
    }

    pub fn changes(&self) -> usize {
        self.changes.len()
    }

    /// Bytes of the changes.
    pub fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    pub fn change(&mut self, changed: &Changed) {
        self.changed_bytes += changed.bytes();
        self.changes.push(changed.detached());
    }

    /// Visits the live keys of `within` at revision `at`, which is not before `since`.
    pub fn visit(&self, within: &Span, at: i64, visit: &mut Visit<'_>) -> ControlFlow<()> {
        let mut changes: Vec<&Changed> =
            self.changes.iter().filter(|one| one.version.modified <= at && within.has(&one.key)).collect();
        changes.sort_by(|a, b| a.key.cmp(&b.key)); // the sort is stable, so the newest change of a key comes last
        let mut changes = changes.into_iter().peekable();
        let mut positions = self.rows.positions[self.rows.position(&within.from)..].iter().peekable();
        loop {
            let row = positions.peek().map(|position| self.rows.row(position)).filter(|row| within.has(row.key));
            let changed = changes.peek().filter(|one| row.is_none_or(|row| one.key[..] <= *row.key));
            let Some(&Changed { key, .. }) = changed else {
                let Some(row) = row else { return ControlFlow::Continue(()) };
                visit(row)?;
                positions.next();
                continue;
            };
            if row.is_some_and(|row| row.key == key) {
                positions.next();
            }
            let mut newest = None;
            while let Some(one) = changes.next_if(|one| one.key == *key) {
                newest = Some(&one.version);
            }
            if let Some(version) = newest.filter(|version| version.live.is_some()) {
                visit(Row::of(key, version))?;
            }
        }
    }
}

/// Rows in one block of memory.
#[derive(Default)]
struct Rows {
    bytes: Vec<u8>,
    positions: Vec<RowPosition>,
}

/// Position of a row in the block: its key, directly followed by its value; and the row's numbers.
struct RowPosition {
    at: usize,
    key: usize,
    value: usize,
    modified: i64,
    sub: i64,
    created: i64,
    version: i64,
    lease: i64,
}

impl Rows {
    fn push(&mut self, row: &Row<'_>) {
        self.positions.push(RowPosition {
            at: self.bytes.len(),
            key: row.key.len(),
            value: row.value.len(),
            modified: row.modified,
            sub: row.sub,
            created: row.created,
            version: row.version,
            lease: row.lease,
        });
        self.bytes.extend_from_slice(row.key);
        self.bytes.extend_from_slice(row.value);
    }

    fn row(&self, position: &RowPosition) -> Row<'_> {
        let (key, value) = self.bytes[position.at..position.at + position.key + position.value].split_at(position.key);
        Row {
            key,
            modified: position.modified,
            sub: position.sub,
            live: true,
            created: position.created,
            version: position.version,
            lease: position.lease,
            value,
        }
    }

    /// Index of the first row whose key is not below `key`.
    fn position(&self, key: &[u8]) -> usize {
        self.positions.partition_point(|position| self.bytes[position.at..position.at + position.key] < *key)
    }
}

/// Builds parts from rows as they are read.
pub(super) struct Draft {
    sizes: Sizes,
    /// First key of the next part; `None` if the rows read now are not cached.
    from: Option<Bytes>,
    rows: Rows,
    pub parts: Vec<Part>,
    bytes: usize,
}

impl Draft {
    pub fn new(sizes: Sizes) -> Self {
        Self { sizes, from: None, rows: Rows::default(), parts: Vec::new(), bytes: 0 }
    }

    /// Starts a part at `from`. All live rows follow, until [`Draft::end`].
    pub fn begin(&mut self, from: &Bytes) {
        if self.from.is_none() && !self.is_full() {
            self.from = Some(from.clone());
        }
    }

    pub fn push(&mut self, row: &Row<'_>, at: i64) {
        if self.from.is_none() {
            return;
        }
        if self.rows.positions.len() >= self.sizes.rows || self.rows.bytes.len() >= self.sizes.part_bytes {
            let next = Bytes::copy_from_slice(row.key);
            self.end(Some(next.clone()), at);
            self.from = (!self.is_full()).then_some(next);
        }
        if self.from.is_some() {
            self.rows.push(row);
        }
    }

    /// One list must not evict everything else, and several may be read at once.
    fn is_full(&self) -> bool {
        self.bytes >= self.sizes.bytes / 4
    }

    /// Ends a part: all rows below `to` were pushed.
    pub fn end(&mut self, to: Option<Bytes>, since: i64) {
        let Some(from) = self.from.take() else { return };
        let mut rows = std::mem::take(&mut self.rows);
        if rows.positions.len() < self.sizes.rows_least && rows.bytes.len() < self.sizes.part_bytes {
            // Reading a few small rows is as fast as finding them here. They are cached only if they extend the part
            // before.
            let Some(before) = self.parts.last_mut().filter(|part| part.span.to.as_ref() == Some(&from)) else {
                return;
            };
            let Some(before_rows) = Arc::get_mut(&mut before.rows) else { return };
            rows.positions.iter().for_each(|position| before_rows.push(&rows.row(position)));
            before.span.to = to;
            self.bytes += rows.bytes.len() + rows.positions.len() * OVERHEAD;
            return;
        }
        rows.bytes.shrink_to_fit();
        rows.positions.shrink_to_fit();
        let part = Part { span: Span { from, to }, since, rows: Arc::new(rows), changes: Vec::new(), changed_bytes: 0 };
        self.bytes += part.bytes();
        self.parts.push(part);
    }
}
