//! Plans compaction and retention: which blocks to merge, which to drop, and where the gaps are. Pure: summaries and
//! times go in, decisions come out.

use std::io;
use std::ops::Range;

use super::block::Summary;
use super::bytes::{Put, Reader, ensure};
use super::limits;
use crate::series::Millis;

pub fn hull(a: Option<Range<Millis>>, b: Range<Millis>) -> Range<Millis> {
    a.map_or(b.clone(), |a| a.start.min(b.start)..a.end.max(b.end))
}

/// The milliseconds that two ranges share.
pub fn overlap(a: &Range<Millis>, b: &Range<Millis>) -> Millis {
    a.end.min(b.end).saturating_sub(a.start.max(b.start)).max(0)
}

pub fn bounded(time: Millis) -> Millis {
    time.clamp(-limits::TIME, limits::TIME)
}

/// Sorted time ranges, with a gap between each two.
#[derive(Clone, Debug, Default)]
pub struct TimeRanges(Vec<Range<Millis>>);

impl TimeRanges {
    pub fn of(stretch: Range<Millis>) -> Self {
        Self(vec![stretch])
    }

    pub fn union<'a>(all: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut union = Self::default();
        all.into_iter().flat_map(|one| &one.0).for_each(|stretch| union.add(stretch.clone()));
        union
    }

    pub fn add(&mut self, new: Range<Millis>) {
        let start = self.0.partition_point(|old| old.end + limits::GAP < new.start);
        let end = self.0.partition_point(|old| old.start - limits::GAP <= new.end);
        let joined = self.0[start..end].iter().fold(new, |joined, old| hull(Some(joined), old.clone()));
        self.0.splice(start..end, [joined]);
    }

    pub fn hull(&self) -> Option<Range<Millis>> {
        Some(self.0.first()?.start..self.0.last()?.end)
    }

    pub fn gaps(&self, within: Range<Millis>) -> Vec<Range<Millis>> {
        let starts = [within.start].into_iter().chain(self.0.iter().map(|stretch| stretch.end));
        let ends = self.0.iter().map(|stretch| stretch.start).chain([within.end]);
        let gaps = starts.zip(ends).map(|(start, end)| start.max(within.start)..end.min(within.end));
        gaps.filter(|gap| gap.end - gap.start > limits::GAP).collect()
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        out.number(self.0.len() as u64);
        self.0.iter().flat_map(|stretch| [stretch.start, stretch.end]).for_each(|time| out.signed(time));
    }

    pub fn read(reader: &mut Reader<'_>) -> io::Result<Self> {
        let mut all: Vec<Range<Millis>> = Vec::new();
        for _ in 0..reader.number()? {
            let stretch = reader.time(0)?..reader.time(0)?;
            let is_apart = all.last().is_none_or(|last| last.end + limits::GAP < stretch.start);
            ensure(is_apart && !stretch.is_empty(), "stretches are not in order")?;
            all.push(stretch);
        }
        Ok(Self(all))
    }
}

/// The retention limits.
pub struct Policy {
    pub bytes: u64,
    pub age: Millis,
    pub series: usize,
}

impl Policy {
    /// Shortens a time window if the retention period is short.
    pub fn window(&self, usual: Millis) -> Millis {
        usual.min(self.age / limits::AGE_PARTS).max(limits::WINDOW_LEAST)
    }

    /// The bytes that a merged block or the log may have, and that stay free for writing.
    pub fn part(&self) -> u64 {
        self.bytes / limits::SPACE_PARTS
    }

    /// The blocks to merge next: adjacent ones in a window that has passed, or a full batch in any window. `blocks` are
    /// sorted by [`middle`].
    pub fn merge(&self, blocks: &[&Summary], now: Millis) -> Option<Range<usize>> {
        limits::WINDOWS.iter().find_map(|&usual| {
            let (window, mut start) = (self.window(usual), 0);
            while start < blocks.len() {
                let count = self.fitting(&blocks[start..], window);
                let opened = middle(blocks[start]).div_euclid(window) * window;
                // The head can add a block to the window for a while after its end.
                let is_open = (opened..opened + window + self.window(limits::HEAD_SPAN)).contains(&now);
                if count == limits::MERGE_BLOCKS || (count > 1 && !is_open) {
                    return Some(start..start + count);
                }
                start += count.max(1);
            }
            None
        })
    }

    /// How many of the first blocks lie in one window and fit into one block.
    fn fitting(&self, blocks: &[&Summary], window: Millis) -> usize {
        let (mut bytes, mut longest) = (0, 0);
        let fits = |block: &&&Summary| {
            (bytes, longest) = (bytes + block.bytes, longest + block.longest);
            middle(block).div_euclid(window) == middle(blocks[0]).div_euclid(window)
                && block.span().end - block.span().start <= 2 * window
                && bytes <= self.part().min(limits::MERGE_BYTES)
                && longest <= limits::BLOCK_SAMPLES
        };
        blocks.iter().take(limits::MERGE_BLOCKS).take_while(fits).count()
    }

    /// The range of end times of the blocks that have expired.
    ///
    /// Blocks that are suddenly far beyond the retention period stay for a while, in case the clock is wrong. `doubt`
    /// holds the time when that was first seen.
    pub fn expired(&self, blocks: &[&Summary], now: Millis, doubt: &mut Option<Millis>) -> Range<Millis> {
        let horizon = now - self.age;
        let is_overdue = blocks.iter().any(|block| block.end() < horizon - limits::OVERDUE);
        *doubt = is_overdue.then(|| doubt.map_or(now, |since| since.min(now)));
        let is_in_doubt = doubt.is_some_and(|since| now - since < limits::DOUBT.min(self.age));
        if is_in_doubt { horizon - limits::OVERDUE..horizon + 1 } else { Millis::MIN..horizon + 1 }
    }

    /// The block to drop for lack of space: the one farthest from now, which a wrong clock may have put in the future.
    pub fn surplus(&self, blocks: &[&Summary], other_bytes: u64, now: Millis) -> Option<usize> {
        let bytes = other_bytes + blocks.iter().map(|block| block.bytes).sum::<u64>();
        let farthest = (0..blocks.len()).max_by_key(|&index| (middle(blocks[index]) - now).abs());
        farthest.filter(|_| bytes > self.bytes - self.part())
    }
}

/// The time by which a block is sorted and put in a window.
pub fn middle(block: &Summary) -> Millis {
    block.span().start.midpoint(block.span().end)
}

/// The time at which an export of `time` should end. `parts` are the time range and the weight of each block or head
/// with samples.
pub fn export_end(parts: &[(Range<Millis>, u64)], time: &Range<Millis>, window: Millis) -> Millis {
    let starts = parts.iter().filter(|(span, _)| overlap(span, time) > 0).map(|(span, _)| span.start.max(time.start));
    let Some(first) = starts.min() else { return time.end };
    let weight = |end: Millis| -> f64 {
        let share = |span: &Range<Millis>| overlap(span, &(first..end)) as f64 / (span.end - span.start) as f64;
        parts.iter().map(|(span, weight)| share(span) * *weight as f64).sum()
    };
    let mut end = time.end.min(first + window);
    // Leave a margin: weight is not spread evenly, and an export that turns out too large has to be redone.
    while end - first > 8 && weight(end) > limits::EXPORT_WEIGHT as f64 * 0.75 {
        end -= (end - first) / 8;
    }
    end
}
