//! The interface between storage and the query language: a [`Selection`] of lines, and the [`Source`] that finds them.

use std::cmp::Reverse;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::batch::{Labels, Nanos};

#[doc(hidden)]
pub use crate::compat::search::*;

/// The streams, time range and substrings that a search selects.
pub struct Selection<'a> {
    pub streams: &'a (dyn Fn(&Labels) -> bool + Sync),
    pub time: Range<Nanos>,
    /// Substrings that every matching line contains. A source may skip lines that lack one where that saves work;
    /// callers still filter the lines they get.
    pub needles: &'a [Needle],
    /// Polled between units of work. If it returns true, the search ends with [`SearchError::GivenUp`].
    pub is_given_up: &'a (dyn Fn() -> bool + Sync),
}

/// A substring of a line, not necessarily a whole word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Needle {
    pub text: Vec<u8>,
    /// Whether ASCII letters match case-insensitively.
    pub ignores_case: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The oldest first.
    Forward,
    Backward,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub labels: Arc<Labels>,
    pub at: Nanos,
    pub line: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    #[error("the search was cancelled or timed out")]
    GivenUp,
    /// The lines that [`Source::first`] would return take more than [`FOUND_BYTES`].
    #[error("the matching lines are too large for one response; request fewer")]
    TooLarge,
    #[error("read the stored logs")]
    Read(#[from] io::Error),
}

/// Maximum bytes of the lines in one result.
pub const FOUND_BYTES: usize = 32 << 20;

/// A predicate over a stream's labels and one of its lines.
pub type LineFilter<'a> = &'a (dyn Fn(&Labels, &[u8]) -> bool + Sync);
/// A callback that receives some lines of one stream.
pub type Each<'a> = &'a (dyn Fn(&Arc<Labels>, &mut dyn Iterator<Item = (Nanos, &[u8])>) -> ControlFlow<()> + Sync);

/// The storage that queries read lines from. A source may call back from several threads at once.
pub trait Source: Sync {
    /// The selected streams that have lines in or near the time range, each once.
    ///
    /// # Errors
    /// See [`SearchError`].
    fn streams(&self, selection: &Selection<'_>) -> Result<Vec<Arc<Labels>>, SearchError>;

    /// The first `limit` lines in `direction` that `keep` accepts, in that order. Lines of one stream with equal
    /// timestamps come in write order, or in its reverse for a backward search.
    ///
    /// # Errors
    /// See [`SearchError`].
    fn first(
        &self,
        selection: &Selection<'_>,
        direction: Direction,
        limit: usize,
        keep: LineFilter<'_>,
    ) -> Result<Vec<Entry>, SearchError>;

    /// Visits all selected lines, in chunks and in no order, until `each` breaks. Without `needs_text` and needles the
    /// lines may be passed as empty, which is faster.
    ///
    /// # Errors
    /// See [`SearchError`].
    fn scan(&self, selection: &Selection<'_>, needs_text: bool, each: Each<'_>) -> Result<(), SearchError>;
}

/// The union of sources that have no stream in common.
pub struct Several<'a>(pub Vec<&'a dyn Source>);

impl Source for Several<'_> {
    fn streams(&self, selection: &Selection<'_>) -> Result<Vec<Arc<Labels>>, SearchError> {
        Ok(self.0.iter().map(|source| source.streams(selection)).collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn first(
        &self,
        selection: &Selection<'_>,
        direction: Direction,
        limit: usize,
        keep: LineFilter<'_>,
    ) -> Result<Vec<Entry>, SearchError> {
        let mut found = Vec::new();
        for source in &self.0 {
            found.extend(source.first(selection, direction, limit, keep)?);
        }
        match direction {
            Direction::Forward => found.sort_by_key(|entry| entry.at),
            Direction::Backward => found.sort_by_key(|entry| Reverse(entry.at)),
        }
        found.truncate(limit);
        Ok(found)
    }

    fn scan(&self, selection: &Selection<'_>, needs_text: bool, each: Each<'_>) -> Result<(), SearchError> {
        let has_broken = AtomicBool::new(false);
        for source in self.0.iter().take_while(|_| !has_broken.load(Ordering::Relaxed)) {
            source.scan(selection, needs_text, &|labels, lines| {
                let flow = each(labels, lines);
                has_broken.fetch_or(flow.is_break(), Ordering::Relaxed);
                flow
            })?;
        }
        Ok(())
    }
}
