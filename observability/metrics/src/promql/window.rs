//! The arithmetic of the functions that take a range vector: one window of one series in, one value out.

use super::fold::{Fold, Sum};
use crate::series::{Millis, Sample};

/// The samples of one series in the range of one step.
pub(super) struct Window<'a> {
    /// At least one, none stale.
    pub samples: &'a [Sample],
    pub range: Millis,
    pub end: Millis,
    /// The time of the step. `offset` and `@` move the end away from it.
    pub now: Millis,
}

impl Window<'_> {
    pub fn values(&self) -> impl DoubleEndedIterator<Item = f64> {
        self.samples.iter().map(|sample| sample.value)
    }

    /// The number of adjacent sample pairs, earlier and later, for which `counts` holds.
    pub fn count_pairs(&self, counts: impl Fn(f64, f64) -> bool) -> f64 {
        self.samples.windows(2).filter(|pair| counts(pair[0].value, pair[1].value)).count() as f64
    }

    /// The change over the whole range, extrapolated from the samples, and divided by `per`.
    // Rule: a gap at an edge of less than 1.1 mean sample intervals is extrapolated in full. A longer one means that
    // the series began or ended, half an interval away. A counter is never extrapolated below zero.
    pub fn change(&self, is_counter: bool, per: f64) -> Option<f64> {
        let [first, .., last] = self.samples else { return None };
        let mut change = last.value - first.value;
        if is_counter {
            let resets = self.samples.windows(2).filter(|pair| pair[1].value < pair[0].value);
            change = resets.fold(change, |change, pair| change + pair[0].value);
        }
        let covered = seconds(last.at - first.at);
        let distance = covered / (self.samples.len() - 1) as f64;
        let edge = |gap: Millis| if seconds(gap) < distance * 1.1 { seconds(gap) } else { distance / 2.0 };
        let mut before = edge(first.at - (self.end - self.range));
        if is_counter && change > 0.0 && first.value >= 0.0 {
            before = before.min(covered * (first.value / change));
        }
        Some(change * ((covered + before + edge(self.end - last.at)) / covered / per))
    }

    /// The rate of a counter between the last two samples.
    pub fn last_rate(&self) -> Option<f64> {
        let [before, last] = self.samples.last_chunk()?;
        let change = if last.value < before.value { last.value } else { last.value - before.value };
        Some(change / seconds(last.at - before.at))
    }

    /// The least-squares regression line: its slope per second, and its value at `origin`.
    pub fn line(&self, origin: Millis) -> Option<(f64, f64)> {
        let [first, _, ..] = self.samples else { return None };
        if first.value.is_finite() && self.values().all(|value| value == first.value) {
            return Some((0.0, first.value));
        }
        let mut sums = [Sum::default(); 4];
        for sample in self.samples {
            let (x, y) = (seconds(sample.at - origin), sample.value);
            sums.iter_mut().zip([x, y, x * y, x * x]).for_each(|(sum, term)| sum.add(term));
        }
        let ([x, y, xy, xx], count) = (sums.map(|sum| sum.total()), self.samples.len() as f64);
        let slope = (xy - x * y / count) / (xx - x * x / count);
        Some((slope, y / count - slope * x / count))
    }
}

pub(super) fn seconds(millis: Millis) -> f64 {
    millis as f64 / 1000.0
}
