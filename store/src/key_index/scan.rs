//! Scans that combine the key index with a view of the database, and fill the index as they go.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::segment::{Entry, Loaded, Segment};
use super::survey::Survey;
use super::{Found, Inner, KeyIndex, Sizes};
use crate::mvcc::key::{Interval, Span, successor};
use crate::mvcc::lookup::Lookup;
use crate::mvcc::record::{Row, corrupt};
use crate::mvcc::view::{Source, View, Visit};

/// What a scan needs of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    Values,
    /// Rows may lack their value and sub-revision.
    Keys,
    /// The same, for a scan that will not be repeated. It indexes only spans with many dead rows.
    KeysOnce,
}

/// Gets the bytes of each row that a scan reads without visiting it. After a `Break`, the scan fails as interrupted.
pub(crate) type Pace<'a> = dyn Fn(usize) -> ControlFlow<()> + 'a;

/// The access of one read to the index.
pub(crate) struct Session {
    index: Arc<KeyIndex>,
    epoch: Option<u64>,
    sizes: Sizes,
}

impl Session {
    pub(super) fn new(index: Arc<KeyIndex>, epoch: Option<u64>, sizes: Sizes) -> Self {
        Self { index, epoch, sizes }
    }

    /// Visits the live keys of `interval` at revision `at`, or now if that revision does not exist yet, in key order.
    pub fn scan(
        &self,
        view: &View<'_>,
        interval: &Interval,
        at: i64,
        detail: Detail,
        pace: &Pace<'_>,
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        let Some(span) = Span::of(interval) else { return view.scan(interval, at, visit) };

        // Segments may have changes that are newer than the view.
        let at = at.min(view.revision());
        let allowance = self.sizes.bytes / 2;
        Scan { session: self, view, at, detail, pace, allowance }.run(span, visit)
    }

    /// `None` if the view may be of another state than the index.
    fn with_index<T>(&self, access: impl FnOnce(&mut Inner) -> T) -> Option<T> {
        let mut inner = self.index.inner.lock();
        (self.epoch.is_some() && inner.epoch == self.epoch).then(|| access(&mut inner))
    }
}

struct Scan<'a> {
    session: &'a Session,
    view: &'a View<'a>,
    at: i64,
    detail: Detail,
    pace: &'a Pace<'a>,
    /// The bytes of the index that this scan may still use. A range that is larger than the index would otherwise evict
    /// its own start each time.
    allowance: usize,
}

impl Scan<'_> {
    fn run(mut self, mut rest: Span, visit: &mut Visit<'_>) -> io::Result<()> {
        loop {
            let found = self.find_and_load(&rest.from)?;
            let piece = rest.intersection(&Span { from: rest.from.clone(), to: found.end });

            let flow = match found.segment {
                Some(segment) if self.can_use(&segment, &piece) => self.scan_segment(&segment, &piece, visit)?,
                _ => self.scan_database(&piece, visit)?,
            };

            match piece.to {
                Some(end) if flow.is_continue() && rest.has(&end) => rest.from = end,
                _ => return Ok(()),
            }
        }
    }

    fn find_and_load(&self, key: &[u8]) -> io::Result<Found> {
        let found = self.find(key);
        let Some(segment) = &found.segment else { return Ok(found) };
        if segment.is_loaded || segment.since > self.view.revision() {
            return Ok(found);
        }

        let loaded = self.read_keys(segment.span.clone())?;
        drop(found); // or loading would copy the segment
        self.session.with_index(|index| index.load(loaded));
        Ok(self.find(key))
    }

    fn find(&self, key: &[u8]) -> Found {
        let found = self.session.with_index(|index| index.find(key, self.detail));
        found.unwrap_or(Found { segment: None, end: None })
    }

    /// Reads the newest keys of `span`, or of its start if they are too many for a segment.
    fn read_keys(&self, span: Span) -> io::Result<Loaded> {
        // Deletions before the compact revision may be gone from the database.
        let since = self.view.compacted();
        let revision = self.view.revision();
        let mut loaded = Loaded { span: span.clone(), revision, since, entries: Vec::new(), dead_rows: 0 };

        let sizes = self.session.sizes;
        let mut read_bytes = 0;
        let mut paced = Ok(());
        loaded.dead_rows = self.view.walk(&span, revision, &mut |row, _| {
            if !row.live {
                loaded.since = loaded.since.max(row.modified);
                return ControlFlow::Continue(());
            }
            if loaded.entries.len() >= 2 * sizes.keys || read_bytes >= 2 * sizes.load_bytes {
                loaded.span.to = Some(Bytes::copy_from_slice(row.key));
                return ControlFlow::Break(());
            }

            let row_bytes = row.key.len() + row.value.len();
            read_bytes += row_bytes;
            loaded.entries.push(Entry::of(&row));
            paced = self.pace(row_bytes);
            if paced.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        paced.map(|()| loaded)
    }

    fn can_use(&self, segment: &Segment, piece: &Span) -> bool {
        if !segment.is_loaded || segment.since > self.at {
            return false;
        }

        // Each newer entry costs a seek, which is several times as much as a row of a scan.
        let entries = segment.within(piece);
        let newer = entries.iter().filter(|entry| entry.modified > self.at && entry.appeared <= self.at).count();
        segment.is_sparse(self.session.sizes) || newer <= entries.len().div_ceil(4)
    }

    fn scan_segment(&mut self, segment: &Segment, piece: &Span, visit: &mut Visit<'_>) -> io::Result<ControlFlow<()>> {
        self.allowance = self.allowance.saturating_sub(segment.bytes());

        let mut lookup = Lookup::new(self.view);
        for entry in segment.within(piece) {
            let flow = if entry.appeared > self.at {
                continue;
            } else if entry.modified > self.at {
                self.pace(entry.key.len())?;
                match lookup.version_at(&entry.key, self.at)? {
                    Some(version) if version.live.is_some() => visit(Row::of(&entry.key, &version)),
                    _ => continue,
                }
            } else if !entry.is_live {
                continue;
            } else if self.detail == Detail::Values {
                let version = self.view.version(&entry.key, entry.modified)?;
                let version = version.ok_or_else(|| corrupt("database: the version of a live key is missing"))?;
                visit(Row::of(&entry.key, &version))
            } else {
                visit(entry.to_row())
            };

            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn scan_database(&mut self, piece: &Span, visit: &mut Visit<'_>) -> io::Result<ControlFlow<()>> {
        let mut survey = Survey::new(piece.from.clone(), self.detail, self.session.sizes);
        let mut flow = ControlFlow::Continue(());
        let mut end = piece.to.clone();
        let dead_rows = self.view.walk(piece, self.at, &mut |row, dead_rows| {
            if row.live {
                survey.on_row(&row, dead_rows);
                flow = visit(row);
            }
            if flow.is_break() {
                end = Some(successor(row.key));
            }
            flow
        })?;

        for surveyed in survey.finish(end, dead_rows) {
            let Some(left) = self.allowance.checked_sub(surveyed.index_bytes) else { break };
            self.allowance = left;
            self.session.with_index(|index| index.register(&surveyed));
        }
        Ok(flow)
    }

    fn pace(&self, bytes: usize) -> io::Result<()> {
        match (self.pace)(bytes) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(io::ErrorKind::Interrupted.into()),
        }
    }
}
