//! The three searches of a [`Source`], each a sink of the [`walk`].
//!
//! Always holds: [`First`] holds every line it received that ranks before its cutoff, and never more than fits in one
//! result.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use foldhash::fast::RandomState;
use parking_lot::{Mutex, RwLock};

use super::Archive;
use super::limits::{FOUND_LINES, FOUND_STREAMS};
use super::walk::{Depth, Found, Rank, Sink, Stop, rank, walk};
use crate::batch::Labels;
use crate::search::{Direction, Each, Entry, FOUND_BYTES, LineFilter, SearchError, Selection, Source};

impl Source for Archive {
    fn streams(&self, selection: &Selection<'_>) -> Result<Vec<Arc<Labels>>, SearchError> {
        let streams = Streams::default();
        walk(&self.store, selection, Direction::Forward, Depth::Labels, &streams)?;
        let mut streams: Vec<_> = streams.0.into_inner().0.into_values().collect();
        streams.sort_unstable();
        Ok(streams)
    }

    fn first(
        &self,
        selection: &Selection<'_>,
        direction: Direction,
        limit: usize,
        keep: LineFilter<'_>,
    ) -> Result<Vec<Entry>, SearchError> {
        if limit == 0 {
            return Ok(Vec::new());
        }
        let first = First { direction, limit, keep, best: Mutex::default() };
        walk(&self.store, selection, direction, Depth::Text, &first)?;
        let best = first.best.into_inner();
        if best.cut.is_some() && best.entries.len() < limit {
            return Err(SearchError::TooLarge);
        }
        Ok(best.entries.into_values().collect())
    }

    fn scan(&self, selection: &Selection<'_>, needs_text: bool, each: Each<'_>) -> Result<(), SearchError> {
        let depth = if needs_text { Depth::Text } else { Depth::Times };
        walk(&self.store, selection, Direction::Forward, depth, &Scan(each))
    }
}

/// The streams by their encoded labels, and the total size of those labels.
#[derive(Default)]
struct Streams(RwLock<(HashMap<Box<[u8]>, Arc<Labels>, RandomState>, usize)>);

impl Sink for Streams {
    fn take(&self, found: &Found<'_>) -> Result<(), Stop> {
        if self.0.read().0.contains_key(found.encoded_labels) {
            return Ok(());
        }
        let (streams, bytes) = &mut *self.0.write();
        if streams.insert(found.encoded_labels.into(), found.labels.clone()).is_none() {
            *bytes += found.encoded_labels.len();
        }
        let fits = streams.len() <= FOUND_STREAMS && *bytes <= FOUND_BYTES;
        fits.then_some(()).ok_or(Stop::Failed(SearchError::TooLarge))
    }
}

struct First<'a> {
    direction: Direction,
    limit: usize,
    keep: LineFilter<'a>,
    best: Mutex<Best>,
}

#[derive(Default)]
struct Best {
    entries: BTreeMap<Rank, Entry>,
    bytes: usize,
    /// The cutoff: lines from this rank on exceed the limit, or make the result too large. Better lines may still fill
    /// the limit before it.
    cut: Option<Rank>,
}

impl Sink for First<'_> {
    fn wants(&self, rank: Rank) -> bool {
        self.best.lock().cut.is_none_or(|cut| rank < cut)
    }

    fn take(&self, found: &Found<'_>) -> Result<(), Stop> {
        let (count, mut cut) = (found.lines.len(), self.best.lock().cut);
        // Visit the likely best lines first, so that the cutoff skips the rest.
        for index in (0..count).map(|step| if self.direction == Direction::Forward { step } else { count - 1 - step }) {
            let (at, line) = &found.lines[index];
            let rank = rank(self.direction, *at, found.file, found.position + index as u64);
            let line = &found.text[line.clone()];
            if cut.is_none_or(|cut| rank < cut) && (self.keep)(found.labels, line) {
                let entry = Entry { labels: found.labels.clone(), at: *at, line: line.to_vec() };
                cut = self.best.lock().add(rank, entry, self.limit);
            }
        }
        Ok(())
    }
}

impl Best {
    /// Adds a line, and returns the cutoff.
    fn add(&mut self, rank: Rank, entry: Entry, limit: usize) -> Option<Rank> {
        if self.cut.is_some_and(|cut| rank >= cut) {
            return self.cut;
        }
        self.bytes += entry.line.len();
        self.entries.insert(rank, entry);
        while (self.entries.len() > limit.min(FOUND_LINES) || self.bytes > FOUND_BYTES)
            && let Some((rank, entry)) = self.entries.pop_last()
        {
            (self.bytes, self.cut) = (self.bytes - entry.line.len(), Some(rank));
        }
        if self.entries.len() == limit {
            self.cut = self.entries.last_key_value().map(|(rank, _)| *rank);
        }
        self.cut
    }
}

struct Scan<'a>(Each<'a>);

impl Sink for Scan<'_> {
    fn take(&self, found: &Found<'_>) -> Result<(), Stop> {
        let mut lines = found.lines.iter().map(|(at, line)| (*at, &found.text[line.clone()]));
        (self.0)(found.labels, &mut lines).continue_value().ok_or(Stop::Enough)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_and_lines_stop_exactly_at_their_limits() {
        let labels = Arc::new(Labels::default());
        let streams = Streams::default();
        for count in 1..=FOUND_STREAMS + 1 {
            let encoded_labels = &count.to_be_bytes();
            let found = Found { labels: &labels, encoded_labels, file: 0, position: 0, text: &[], lines: &[] };
            assert_eq!(streams.take(&found).is_ok(), count <= FOUND_STREAMS, "{count}");
        }

        let mut best = Best::default();
        for count in 1..=FOUND_LINES + 1 {
            let entry = Entry { labels: Arc::clone(&labels), at: 0, line: Vec::new() };
            assert_eq!(best.add((0, 0, count as u64), entry, usize::MAX).is_none(), count <= FOUND_LINES, "{count}");
        }
    }
}
