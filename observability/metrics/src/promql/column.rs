//! The data that operators pass to each other: the values of one series at all steps, and the maps that collect them.
//!
//! A column covers only the steps from its first value to its last, so a short-lived pod costs little in a long query.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::quality::RandomState;

use super::budget::{MemoryBudget, Reservation, bytes_of};
use super::syntax::is_naming;
use super::{Error, Result};
use crate::series::{Labels, Millis, Sample};

/// Marks a step without a value. Selectors let no staleness marker through, and arithmetic produces none.
pub(super) const ABSENT: f64 = Sample::STALE;

/// The times at which an expression is evaluated: at least one.
#[derive(Clone, Copy)]
pub(super) struct Steps {
    pub start: Millis,
    pub step: Millis,
    pub count: usize,
}

/// One cell for each step from `first` on.
#[derive(Clone, Default)]
pub(super) struct Span<T> {
    pub first: usize,
    pub cells: Vec<T>,
}

pub(super) type Column = Span<f64>;

/// A series, or a piece of it. Pieces with the same labels have no step in common.
pub(super) struct Series {
    pub labels: Labels,
    pub column: Column,
}

/// A bit set of steps, 64 to a cell.
#[derive(Default)]
pub(super) struct Marks(Span<u64>);

/// A value for each label set, with the memory reservation for all of them.
pub(super) struct Groups<'a, T> {
    pub map: BTreeMap<Labels, T>,
    pub held: Reservation<'a>,
}

/// Joins the pieces of series.
pub(super) struct Collector<'a>(Groups<'a, (usize, Column)>);

/// Detects two series with the same labels at one step. It stores a hash per label set and a bit per value.
pub(super) struct Distinct<'a> {
    hasher: RandomState,
    seen: BTreeMap<u64, Marks>,
    held: Reservation<'a>,
}

pub(super) fn present(value: f64) -> Option<f64> {
    (value.to_bits() != ABSENT.to_bits()).then_some(value)
}

/// Removes the metric name, type and unit, which no longer describe a transformed value.
pub(super) fn drop_name(labels: &mut Labels) {
    labels.retain(|name| !is_naming(name));
}

impl Steps {
    pub fn single(at: Millis) -> Self {
        Self { start: at, step: 1, count: 1 }
    }

    pub fn at(self, index: usize) -> Millis {
        self.start + self.step * index as Millis
    }

    pub fn end(self) -> Millis {
        self.at(self.count - 1)
    }

    /// The number of steps before `time`.
    pub fn before(self, time: Millis) -> usize {
        let steps = time.saturating_sub(self.start).saturating_add(self.step - 1) / self.step;
        steps.clamp(0, self.count as Millis) as usize
    }
}

impl<T: Clone> Span<T> {
    pub fn steps(&self) -> Range<usize> {
        self.first..self.first + self.cells.len()
    }

    pub fn cell(&self, step: usize) -> Option<&T> {
        self.cells.get(step.wrapping_sub(self.first))
    }

    /// Extends the span to cover `steps`, filling new cells with `blank`, and returns their cells.
    pub fn cover(&mut self, steps: Range<usize>, blank: T, held: &mut Reservation<'_>) -> Result<&mut [T]> {
        if self.cells.is_empty() {
            self.first = steps.start;
        }
        let (before, after) = (self.first.saturating_sub(steps.start), steps.end.saturating_sub(self.steps().end));
        held.take((before + after) * size_of::<T>())?;
        self.cells.reserve_exact(before + after);
        if before > 0 {
            self.cells.splice(..0, std::iter::repeat_n(blank.clone(), before));
            self.first = steps.start;
        }
        self.cells.resize(self.cells.len() + after, blank);
        Ok(&mut self.cells[steps.start - self.first..steps.end - self.first])
    }
}

impl Column {
    pub fn of(steps: Range<usize>, mut value: impl FnMut(usize) -> Option<f64>) -> Self {
        Self { first: steps.start, cells: steps.map(|step| value(step).unwrap_or(ABSENT)).collect() }
    }

    pub fn get(&self, step: usize) -> Option<f64> {
        self.cell(step).copied().and_then(present)
    }

    /// The steps that have a value, each with that value.
    pub fn points(&self) -> impl Iterator<Item = (usize, f64)> {
        self.steps().zip(&self.cells).filter_map(|(step, value)| Some((step, present(*value)?)))
    }

    pub fn samples(&self, steps: Steps) -> Vec<Sample> {
        let mut samples = Vec::with_capacity(self.points().count());
        samples.extend(self.points().map(|(step, value)| Sample { at: steps.at(step), value }));
        samples
    }

    /// Replaces or removes each value.
    pub fn update(&mut self, mut change: impl FnMut(usize, f64) -> Option<f64>) {
        for (step, cell) in self.steps().zip(&mut self.cells) {
            *cell = present(*cell).and_then(|value| change(step, value)).unwrap_or(ABSENT);
        }
    }

    /// Removes the steps without a value from both ends.
    pub fn trim(&mut self) {
        let length = self.cells.len();
        self.cells.truncate(self.cells.iter().rposition(|cell| present(*cell).is_some()).map_or(0, |last| last + 1));
        let before = self.cells.iter().position(|cell| present(*cell).is_some()).unwrap_or(0);
        self.cells.drain(..before);
        self.first += before;
        if self.cells.len() < length {
            self.cells.shrink_to_fit();
        }
    }
}

impl Series {
    pub fn bytes(&self) -> usize {
        bytes_of(&self.labels) + size_of_val(&*self.column.cells)
    }
}

impl Marks {
    /// Adds the steps at which `column` has a value, and returns whether any of them was already set.
    pub fn add(&mut self, column: &Column, held: &mut Reservation<'_>) -> Result<bool> {
        let (first, end) = (column.first / 64, column.steps().end.div_ceil(64));
        let (words, mut common) = (self.0.cover(first..end, 0, held)?, 0);
        for (step, _) in column.points() {
            let (word, bit) = (&mut words[step / 64 - first], 1 << (step % 64));
            common |= *word & bit;
            *word |= bit;
        }
        Ok(common != 0)
    }

    pub fn has(&self, step: usize) -> bool {
        self.0.cell(step / 64).is_some_and(|word| word & (1 << (step % 64)) != 0)
    }
}

impl<'a, T: Default> Groups<'a, T> {
    pub fn new(memory: &'a MemoryBudget) -> Self {
        Self { map: BTreeMap::new(), held: memory.hold() }
    }

    /// The value of `key`, and the reservation that its growth is charged to.
    pub fn entry(&mut self, key: Labels) -> Result<(&mut T, &mut Reservation<'a>)> {
        let entry = self.map.entry(key);
        if let Entry::Vacant(vacant) = &entry {
            self.held.take(bytes_of(vacant.key()) + size_of::<T>())?;
        }
        Ok((entry.or_default(), &mut self.held))
    }
}

impl<T: Clone> Groups<'_, Span<T>> {
    /// Removes a group and releases its memory, so that the next operator can grow while this one shrinks.
    pub fn pop(&mut self) -> Option<(Labels, Span<T>)> {
        let (labels, span) = self.map.pop_first()?;
        self.held.give(bytes_of(&labels) + size_of_val(&*span.cells));
        Some((labels, span))
    }
}

impl<'a> Collector<'a> {
    pub fn new(memory: &'a MemoryBudget) -> Self {
        Self(Groups::new(memory))
    }

    pub fn add(&mut self, series: Series) -> Result<()> {
        let count = self.0.map.len();
        let ((arrival, column), held) = self.0.entry(series.labels)?;
        if column.cells.is_empty() {
            *arrival = count;
        }
        for (cell, value) in column.cover(series.column.steps(), ABSENT, held)?.iter_mut().zip(series.column.cells) {
            *cell = present(value).unwrap_or(*cell);
        }
        Ok(())
    }

    /// The series, sorted by labels. Their memory stays counted while the collector lives.
    pub fn take(&mut self) -> impl Iterator<Item = Series> + use<> {
        std::mem::take(&mut self.0.map).into_iter().map(|(labels, (_, column))| Series { labels, column })
    }

    pub fn in_order_of_arrival(&mut self) -> Vec<Series> {
        let mut all: Vec<_> = std::mem::take(&mut self.0.map).into_iter().collect();
        all.sort_by_key(|(_, (arrival, _))| *arrival);
        all.into_iter().map(|(labels, (_, column))| Series { labels, column }).collect()
    }
}

impl<'a> Distinct<'a> {
    pub fn new(memory: &'a MemoryBudget) -> Self {
        Self { hasher: RandomState::default(), seen: BTreeMap::new(), held: memory.hold() }
    }

    /// Records the steps of `column`, and returns whether `labels` already had a value at one of them.
    pub fn repeats(&mut self, labels: &Labels, column: &Column) -> Result<bool> {
        let entry = self.seen.entry(self.hasher.hash_one(labels));
        if let Entry::Vacant(_) = entry {
            self.held.take(2 * size_of::<Marks>())?;
        }
        entry.or_default().add(column, &mut self.held)
    }

    pub fn check(&mut self, series: Series) -> Result<Series> {
        if self.repeats(&series.labels, &series.column)? {
            let what = format!("vector cannot contain metrics with the same labelset {}", series.labels);
            return Err(Error::Execution(what));
        }
        Ok(series)
    }
}
