//! The lines that a user may read.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use pintle_logs::batch::{Labels, Nanos};
use pintle_logs::search::{Direction, Each, Entry, FOUND_BYTES, LineFilter, SearchError, Selection, Source};

pub(crate) struct VisibleLines<'a> {
    pub source: &'a dyn Source,
    /// The time from which a stream is visible, if at all.
    pub since: &'a (dyn Fn(&Labels) -> Option<Nanos> + Sync),
}

impl VisibleLines<'_> {
    /// Searches the streams that are visible throughout, and then those of each later start. Only streams that an
    /// earlier release stored have one, so there is usually a single search.
    fn search(
        &self,
        selection: &Selection<'_>,
        mut search: impl FnMut(&Selection<'_>) -> Result<(), SearchError>,
    ) -> Result<(), SearchError> {
        let time = &selection.time;
        let since = |labels: &Labels| if (selection.streams)(labels) { (self.since)(labels) } else { None };

        let starts = Mutex::new(BTreeSet::new());
        let is_visible_throughout = |labels: &Labels| {
            let Some(start) = since(labels) else { return false };
            if time.start < start && start < time.end {
                starts.lock().insert(start);
            }
            start <= time.start
        };
        search(&Selection { streams: &is_visible_throughout, time: time.clone(), ..*selection })?;

        for start in starts.into_inner() {
            search(&Selection {
                streams: &|labels| since(labels) == Some(start),
                time: start..time.end,
                ..*selection
            })?;
        }
        Ok(())
    }
}

impl Source for VisibleLines<'_> {
    fn streams(&self, selection: &Selection<'_>) -> Result<Vec<Arc<Labels>>, SearchError> {
        let mut found = Vec::new();
        self.search(selection, |part| self.source.streams(part).map(|streams| found.extend(streams)))?;
        Ok(found)
    }

    fn first(
        &self,
        selection: &Selection<'_>,
        direction: Direction,
        limit: usize,
        keep: LineFilter<'_>,
    ) -> Result<Vec<Entry>, SearchError> {
        let mut found = Vec::new();
        self.search(selection, |part| {
            found.extend(self.source.first(part, direction, limit, keep)?);
            match direction {
                Direction::Forward => found.sort_by_key(|entry| entry.at),
                Direction::Backward => found.sort_by_key(|entry| Reverse(entry.at)),
            }
            found.truncate(limit);

            let bytes: usize = found.iter().map(|entry| entry.line.len()).sum();
            if bytes > FOUND_BYTES { Err(SearchError::TooLarge) } else { Ok(()) }
        })?;
        Ok(found)
    }

    fn scan(&self, selection: &Selection<'_>, needs_text: bool, each: Each<'_>) -> Result<(), SearchError> {
        let has_broken = AtomicBool::new(false);
        self.search(selection, |part| {
            if has_broken.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.source.scan(part, needs_text, &|labels, lines| {
                let flow = each(labels, lines);
                has_broken.fetch_or(flow.is_break(), Ordering::Relaxed);
                flow
            })
        })
    }
}
