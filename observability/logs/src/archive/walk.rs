//! Walks the files for a search: skips by time, Bloom filter and labels, and passes the remaining lines to a [`Sink`].
//!
//! Threads take files in time order, and likewise the chunks of a file. Always holds: a search sees a snapshot of the
//! archive, minus segments that are dropped meanwhile; a thread holds one table of contents and one chunk.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;

use foldhash::fast::RandomState;
use parking_lot::RwLock;

use super::limits::{FILES_ALONE, LABEL_CACHE_BYTES, PARSED_LABELS_BYTES, THREADS};
use super::log::Log;
use super::matcher::{Matcher, Text};
use super::record::Record;
use super::segment::{Chunk, Piece, SegmentFile, Unpacker};
use super::store::{Segment, Store};
use super::{Times, unless_damaged};
use crate::batch::{Labels, Nanos, Reader};
use crate::search::{Direction, SearchError, Selection};

/// How much of the lines a sink needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Labels,
    Times,
    Text,
}

/// The sort key of a line in a result: its timestamp, its file and its position there, all inverted for a backward
/// search.
pub(super) type Rank = (Nanos, u64, u64);

pub(super) fn rank(direction: Direction, at: Nanos, file: u64, position: u64) -> Rank {
    match direction {
        Direction::Forward => (at, file, position),
        Direction::Backward => (!at, !file, !position),
    }
}

/// Some selected lines of one stream, in the order in which they were written.
pub(super) struct Found<'a> {
    pub labels: &'a Arc<Labels>,
    pub encoded_labels: &'a [u8],
    pub file: u64,
    /// Position of the first line. With a line's index added, it increases with each line of the stream in the file.
    pub position: u64,
    pub text: &'a [u8],
    /// The timestamp of each line, and its range in `text`. Empty at [`Depth::Labels`].
    pub lines: &'a [(Nanos, Range<usize>)],
}

pub(super) trait Sink: Sync {
    /// Whether a line of this rank could still enter the result. If not, no later one can.
    fn wants(&self, _rank: Rank) -> bool {
        true
    }

    fn take(&self, found: &Found<'_>) -> Result<(), Stop>;
}

/// Why a search ends before its last file.
pub(super) enum Stop {
    Enough,
    Failed(SearchError),
}

impl From<std::io::Error> for Stop {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.into())
    }
}

pub(super) fn walk(
    store: &Store,
    selection: &Selection<'_>,
    direction: Direction,
    depth: Depth,
    sink: &dyn Sink,
) -> Result<(), SearchError> {
    let needles = if depth == Depth::Labels { &[] } else { selection.needles };
    let Some(matcher) = Matcher::new(needles) else { return Ok(()) };
    let depth = if matcher.has_needles() { Depth::Text } else { depth };
    let (label_cache, stop) = (RwLock::default(), OnceLock::new());
    let walk = Walk { store, selection, direction, depth, sink, matcher, label_cache, stop };

    let (log, segments) = store.snapshot(&selection.time);
    let sealed = segments.iter().map(|segment| (segment.summary.times, segment.number, Some(segment)));
    let files = walk.in_order(sealed.chain([(log.times(), log.number, None)]));
    let next = AtomicUsize::new(0);
    // Searches up to `most` files, and returns whether more may be left.
    let work = |most: usize, buffers: &mut Buffers| {
        (0..most).all(|_| {
            let file = files.get(next.fetch_add(1, Ordering::Relaxed)).filter(|(best, _)| sink.wants(*best));
            let Some((_, segment)) = file else { return false };
            let done = walk.check_cancelled().and_then(|()| match segment {
                Some(segment) => walk.segment(segment, buffers),
                None => walk.log(&log, buffers),
            });
            done.map_err(|stop| walk.stop.set(stop)).is_ok()
        })
    };
    let mut buffers = Buffers::default();
    if work(FILES_ALONE, &mut buffers) && files.get(FILES_ALONE).is_some_and(|(best, _)| sink.wants(*best)) {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS);
        thread::scope(|scope| {
            for _ in 1..threads.min(files.len() - FILES_ALONE) {
                let helper = thread::Builder::new().name("logs-search".to_owned());
                // If a thread cannot be spawned, the others do its work.
                drop(helper.spawn_scoped(scope, || work(usize::MAX, &mut Buffers::default())));
            }
            work(usize::MAX, &mut buffers);
        });
    }
    match walk.stop.into_inner() {
        Some(Stop::Failed(error)) => Err(error),
        Some(Stop::Enough) | None => Ok(()),
    }
}

struct Walk<'a> {
    store: &'a Store,
    selection: &'a Selection<'a>,
    direction: Direction,
    depth: Depth,
    sink: &'a dyn Sink,
    matcher: Matcher,
    label_cache: RwLock<LabelCache>,
    stop: OnceLock<Stop>,
}

/// Caches parsed label sets by their encoding, `None` if they are not selected. Most streams are in many files.
#[derive(Default)]
struct LabelCache {
    labels: HashMap<Box<[u8]>, Option<Arc<Labels>>, RandomState>,
    bytes: usize,
}

#[derive(Default)]
struct Buffers {
    unpacker: Unpacker,
    contents: Vec<u8>,
    text: Vec<u8>,
    small: Vec<u8>,
    hits: Vec<(usize, Range<usize>)>,
    lines: Vec<(Nanos, Range<usize>)>,
}

impl Walk<'_> {
    /// Keeps the `parts`, each with its time span and its file, that overlap the selected time, and sorts them by the
    /// best rank that a line of theirs can have.
    fn in_order<T>(&self, parts: impl Iterator<Item = (Times, u64, T)>) -> Vec<(Rank, T)> {
        let mut ranked: Vec<_> =
            parts.filter_map(|(times, file, part)| Some((self.best(times, file)?, part))).collect();
        ranked.sort_by_key(|(best, _)| *best);
        ranked
    }

    fn best(&self, times: Times, file: u64) -> Option<Rank> {
        let Times { min, max } = times.within(&self.selection.time)?;
        Some(rank(self.direction, min, file, 0).min(rank(self.direction, max, file, u64::MAX)))
    }

    fn check_cancelled(&self) -> Result<(), Stop> {
        if self.stop.get().is_some() {
            Err(Stop::Enough)
        } else if (self.selection.is_given_up)() {
            Err(Stop::Failed(SearchError::GivenUp))
        } else {
            Ok(())
        }
    }

    fn log(&self, log: &Log, buffers: &mut Buffers) -> Result<(), Stop> {
        let Buffers { text: bytes, small, hits, lines, .. } = buffers;
        let spans = self.in_order(log.spans.iter().map(|span| (span.times, log.number, span)));
        for (_, span) in spans.into_iter().take_while(|(best, _)| self.sink.wants(*best)) {
            self.check_cancelled()?;
            let Some(()) = unless_damaged(log.read(span, bytes), log.number, &log.has_warned)? else { continue };
            let (mut rest, mut position) = (&bytes[..], span.range.start);
            while !rest.is_empty()
                && let Some(record) = unless_damaged(Record::take(&mut rest), log.number, &log.has_warned)?
            {
                for run in record.runs {
                    position += run.times.len() as u64;
                    self.find_hits(self.matcher.prepare(run.text, small), hits);
                    if self.depth == Depth::Text && hits.is_empty() {
                        continue;
                    }
                    let Some((_, labels)) = self.select(run.labels, Times::of(&run.times), log.number) else {
                        continue;
                    };
                    let (position, text) = (position - run.times.len() as u64, run.text);
                    let found = Found {
                        labels: &labels,
                        encoded_labels: run.labels,
                        file: log.number,
                        position,
                        text,
                        lines: &[],
                    };
                    self.hand_over(found, &run.times, hits, lines)?;
                }
            }
        }
        Ok(())
    }

    fn segment(&self, segment: &Segment, buffers: &mut Buffers) -> Result<(), Stop> {
        let Segment { number, has_warned, .. } = segment;
        let opened = SegmentFile::open(&self.store.path(segment), segment.summary);
        let Some(file) = unless_damaged(opened, *number, has_warned)? else { return Ok(()) };
        let candidates = file.candidates(&self.matcher.probes);
        if candidates.is_empty() {
            return Ok(());
        }
        let mut contents = std::mem::take(&mut buffers.contents);
        let chunks = unless_damaged(file.chunks(&mut buffers.unpacker, &mut contents), *number, has_warned)?;
        let chunks = chunks.iter().flatten().enumerate().filter(|(index, _)| candidates.contains(*index));
        let times = |chunk: &Chunk<'_>| chunk.pieces.iter().map(|piece| piece.times).fold(Times::NONE, Times::join);
        let chunks = self.in_order(chunks.map(|(index, chunk)| (times(chunk), *number, (index, chunk))));
        for (_, (index, chunk)) in chunks.into_iter().take_while(|(best, _)| self.sink.wants(*best)) {
            self.check_cancelled()?;
            self.chunk(segment, &file, index, chunk, buffers)?;
        }
        buffers.contents = contents;
        Ok(())
    }

    fn chunk(
        &self,
        segment: &Segment,
        file: &SegmentFile,
        index: usize,
        chunk: &Chunk<'_>,
        buffers: &mut Buffers,
    ) -> Result<(), Stop> {
        let (Segment { number, has_warned, .. }, Buffers { unpacker, text, small, hits, lines, .. }) =
            (segment, buffers);
        let select = |piece: &Piece<'_>| self.select(piece.labels, piece.times, *number);
        let mut pieces: Vec<_> = chunk.pieces.iter().filter_map(|piece| Some((select(piece)?, piece))).collect();
        pieces.sort_by_key(|((best, _), _)| *best);
        let has_text = self.depth == Depth::Text && !pieces.is_empty();
        if has_text && unless_damaged(file.text(chunk, unpacker, text), *number, has_warned)?.is_none() {
            return Ok(());
        }
        let whole = self.matcher.prepare(if has_text { text } else { &[] }, small);
        let mut times = Vec::new();
        for ((_, labels), piece) in pieces.into_iter().take_while(|((best, _), _)| self.sink.wants(*best)) {
            let text = if has_text { whole.part(piece.text.clone()) } else { whole };
            self.find_hits(text, hits);
            if has_text && hits.is_empty() {
                continue;
            }
            if times.is_empty() && self.depth != Depth::Labels {
                let Some(read) = unless_damaged(file.times(chunk, unpacker), *number, has_warned)? else { break };
                times = read;
            }
            let (file, position) = (*number, (index as u64) << 32 | piece.lines.start as u64);
            let found =
                Found { labels: &labels, encoded_labels: piece.labels, file, position, text: text.exact, lines: &[] };
            self.hand_over(found, times.get(piece.lines.clone()).unwrap_or_default(), hits, lines)?;
        }
        Ok(())
    }

    /// The best rank and the labels of some lines, if they are selected and could still matter.
    fn select(&self, encoded: &[u8], times: Times, file: u64) -> Option<(Rank, Arc<Labels>)> {
        let best = self.best(times, file).filter(|best| self.sink.wants(*best))?;
        if let Some(labels) = self.label_cache.read().labels.get(encoded) {
            return Some((best, labels.clone()?));
        }
        let labels = Reader(encoded).labels().ok().filter(self.selection.streams).map(Arc::new);
        let mut label_cache = self.label_cache.write();
        if label_cache.bytes > LABEL_CACHE_BYTES {
            *label_cache = LabelCache::default();
        }
        label_cache.bytes +=
            2 * encoded.len() + labels.as_ref().map_or(size_of::<LabelCache>(), |_| PARSED_LABELS_BYTES);
        Some((best, label_cache.labels.entry(encoded.into()).or_insert(labels).clone()?))
    }

    fn find_hits(&self, text: Text<'_>, hits: &mut Vec<(usize, Range<usize>)>) {
        hits.clear();
        if self.depth == Depth::Text {
            self.matcher.lines(text, |index, line| hits.push((index, line)));
        }
    }

    /// Passes the sink the `hits` that are in the selected time; all such lines if no text is needed.
    fn hand_over(
        &self,
        found: Found<'_>,
        times: &[Nanos],
        hits: &[(usize, Range<usize>)],
        lines: &mut Vec<(Nanos, Range<usize>)>,
    ) -> Result<(), Stop> {
        let is_selected = |(at, _): &(Nanos, Range<usize>)| self.selection.time.contains(at);
        lines.clear();
        match self.depth {
            Depth::Labels => return self.sink.take(&found),
            Depth::Times => lines.extend(times.iter().map(|at| (*at, 0..0)).filter(is_selected)),
            Depth::Text => {
                let timed = hits.iter().filter_map(|(index, line)| Some((*times.get(*index)?, line.clone())));
                lines.extend(timed.filter(is_selected));
            }
        }
        if lines.is_empty() { Ok(()) } else { self.sink.take(&Found { lines, ..found }) }
    }
}
