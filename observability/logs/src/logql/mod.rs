//! A subset of Loki's LogQL. Pure, on top of a [`Source`].
//!
//! Flow: text → [`parse`] → a [`pipeline`] for each stream selector → [`Search::lines`], or [`buckets`] → [`metric`].
//! Always holds: every selection that reaches the source is built by [`Search::select`], and so has only streams that
//! the user may see.

pub(crate) mod buckets;
mod extract;
mod json;
pub(crate) mod limits;
pub(crate) mod metric;
pub(crate) mod parse;
pub(crate) mod pipeline;
mod regexp;
mod scanner;
#[cfg(test)]
pub(crate) mod tests;
mod words;

use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) use self::words::{SECOND, scaled};
pub use self::words::{duration, quote};

use self::pipeline::Pipeline;
use crate::batch::{Labels, Nanos};
use crate::search::{Direction, FOUND_BYTES, SearchError, Selection, Source};

#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    /// The query is invalid, unsupported or over a limit; the user has to change it.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Search(#[from] SearchError),
}

pub(crate) fn refuse<T>(why: impl Into<String>) -> Result<T, QueryError> {
    Err(QueryError::Refused(why.into()))
}

/// A source, as one user sees it during one request.
pub(crate) struct Search<'a> {
    pub source: &'a dyn Source,
    pub may_see: &'a (dyn Fn(&Labels) -> bool + Sync),
    pub is_given_up: &'a (dyn Fn() -> bool + Sync),
}

impl Search<'_> {
    /// Builds the selection for `pipeline`, restricted to the user's streams, and passes it to `search`.
    pub(crate) fn select<T>(
        &self,
        pipeline: &Pipeline,
        time: Range<Nanos>,
        search: impl FnOnce(&Selection<'_>) -> T,
    ) -> T {
        let streams = |labels: &Labels| pipeline.selects(labels) && (self.may_see)(labels);
        search(&Selection { streams: &streams, time, needles: &pipeline.needles(), is_given_up: self.is_given_up })
    }

    /// The first `limit` lines that pass `pipeline`, grouped by the labels that they have at its end.
    pub(crate) fn lines(
        &self,
        pipeline: &Pipeline,
        time: Range<Nanos>,
        direction: Direction,
        limit: usize,
    ) -> Result<BTreeMap<Labels, Vec<(Nanos, String)>>, SearchError> {
        let may_be_slow = pipeline.may_be_slow();
        let keep =
            |stream: &Labels, line: &[u8]| !(may_be_slow && (self.is_given_up)()) && pipeline.accepts(stream, line);
        let entries = self.select(pipeline, time, |selection| self.source.first(selection, direction, limit, &keep))?;
        let (mut streams, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), 0);
        for entry in entries {
            self.check_cancelled()?;
            let Some(row) = pipeline.run(&entry.labels, &entry.line) else { continue };
            let lines = streams.entry(row.labels(|_| true)).or_insert_with_key(|labels| {
                bytes += bytes_of(labels);
                Vec::new()
            });
            lines.push((entry.at, String::from_utf8_lossy(&row.line).into_owned()));
            // Parsers and formatters enlarge lines after the source has applied its own limit.
            bytes += row.line.len();
            if bytes > FOUND_BYTES {
                return Err(SearchError::TooLarge);
            }
        }
        self.check_cancelled().map(|()| streams)
    }

    fn check_cancelled(&self) -> Result<(), SearchError> {
        if (self.is_given_up)() { Err(SearchError::GivenUp) } else { Ok(()) }
    }
}

fn bytes_of(labels: &Labels) -> usize {
    labels.iter().map(|(name, value)| name.len() + value.len() + limits::LABEL_OVERHEAD_BYTES).sum()
}
