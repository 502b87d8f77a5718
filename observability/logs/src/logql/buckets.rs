//! Range aggregations such as `count_over_time`: lines are counted into buckets while the source scans them.
//!
//! Always holds: no line is buffered, and the work for a line does not grow with how many steps its range covers. The
//! step at `t` has the lines of `(t - range, t]`.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use parking_lot::Mutex;

use super::limits::{POINTS, SERIES, SERIES_BYTES, STEPS};
use super::metric::{Grouping, Series};
use super::pipeline::{ERROR, Pipeline, Row, Value};
use super::{QueryError, SECOND, Search, bytes_of, quote, refuse};
use crate::batch::{Labels, Nanos};

/// The times at which a metric query has values.
#[derive(Clone, Copy)]
pub(crate) struct Steps {
    start: Nanos,
    step: Nanos,
    pub count: usize,
}

impl Steps {
    pub(crate) fn new(start: Nanos, end: Nanos, step: Nanos) -> Result<Self, QueryError> {
        match end.checked_sub(start).and_then(|span| span.checked_div(step)) {
            Some(later @ 0..=STEPS) if step > 0 => Ok(Self { start, step, count: later as usize + 1 }),
            _ => refuse("exceeded maximum resolution of 11,000 points per time series; use a larger step"),
        }
    }

    pub(crate) fn at(self, index: usize) -> Nanos {
        self.start + self.step * index as i64
    }
}

/// Usage of the query's limits, summed over all its range aggregations.
#[derive(Default)]
pub(super) struct LimitUsage {
    series: usize,
    bytes: usize,
}

pub(crate) struct Window {
    pub(super) pipeline: Pipeline,
    pub(super) range: Nanos,
    pub(super) offset: Nanos,
    pub(super) measure: Measure,
    pub(super) fold: Fold,
    pub(super) is_rate: bool,
    pub(super) grouping: Grouping,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Measure {
    Lines,
    Bytes,
    Unwrapped,
    Absence,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fold {
    Sum,
    Mean,
    Min,
    Max,
    Count,
}

/// Values that have been folded into one.
#[derive(Clone, Copy, Default)]
pub(super) struct Bucket {
    count: u64,
    value: f64,
}

impl Bucket {
    pub(super) fn of(value: f64) -> Self {
        Self { count: 1, value }
    }

    pub(super) fn add(&mut self, other: Self, fold: Fold) {
        self.value = match fold {
            _ if other.count == 0 => self.value,
            _ if self.count == 0 => other.value,
            Fold::Min => self.value.min(other.value),
            Fold::Max => self.value.max(other.value),
            Fold::Sum | Fold::Mean | Fold::Count => self.value + other.value,
        };
        self.count += other.count;
    }

    pub(super) fn result(self, fold: Fold) -> Option<f64> {
        (self.count > 0).then(|| match fold {
            Fold::Mean => self.value / self.count as f64,
            Fold::Count => self.count as f64,
            Fold::Sum | Fold::Min | Fold::Max => self.value,
        })
    }
}

impl Window {
    pub(super) fn evaluate(
        &self,
        search: &Search<'_>,
        steps: Steps,
        taken: &mut LimitUsage,
    ) -> Result<Vec<Series>, QueryError> {
        let Some(time) = self.time(steps) else { return refuse("the range or the offset reaches too far") };
        let counts = Mutex::new(Counts {
            steps: steps.count,
            fold: self.fold,
            taken,
            slots: BTreeMap::new(),
            trees: Vec::new(),
        });
        let (failure, may_be_slow) = (Mutex::new(None), self.pipeline.may_be_slow());
        let needs_text = self.measure == Measure::Bytes || self.pipeline.needs_text();
        search.select(&self.pipeline, time.clone(), |selection| {
            search.source.scan(selection, needs_text, &|stream, lines| {
                let lines = lines.take_while(|_| !(may_be_slow && (search.is_given_up)()));
                let Err(error) = self.count(stream, lines, &time, steps, &counts) else {
                    return ControlFlow::Continue(());
                };
                failure.lock().get_or_insert(error);
                ControlFlow::Break(())
            })
        })?;
        if let Some(error) = failure.into_inner() {
            return Err(error);
        }
        let series =
            counts.into_inner().into_series(if self.is_rate { self.range as f64 / SECOND as f64 } else { 1.0 });
        Ok(if self.measure == Measure::Absence { vec![self.absence(series.first(), steps)] } else { series })
    }

    /// The time range of the lines that any step may cover. `None` if it or its length overflows.
    fn time(&self, steps: Steps) -> Option<Range<Nanos>> {
        let start = steps.start.checked_sub(self.offset)?.checked_sub(self.range - 1)?;
        let end = steps.at(steps.count - 1).checked_sub(self.offset)?.checked_add(1)?;
        end.checked_sub(start).map(|_| start..end)
    }

    /// Counts some lines of one stream. Adjacent lines of the same series and steps are folded before the lock is
    /// taken.
    fn count<'a>(
        &self,
        stream: &Labels,
        lines: impl Iterator<Item = (Nanos, &'a [u8])>,
        time: &Range<Nanos>,
        steps: Steps,
        counts: &Mutex<Counts<'_>>,
    ) -> Result<(), QueryError> {
        let (mut run, mut bucket, mut of_stream) = ((0, 0..0), Bucket::default(), None);
        for (at, line) in lines.filter(|(at, line)| time.contains(at) && self.pipeline.passes_filters(line)) {
            let since = at - time.start;
            let first = if since < self.range { 0 } else { (since - self.range) / steps.step + 1 };
            let covered = first as usize..(since / steps.step + 1).min(steps.count as i64) as usize;
            if covered.is_empty() {
                continue;
            }
            let (slot, unwrapped, bytes) = match of_stream {
                Some((slot, unwrapped)) => (slot, unwrapped, line.len()),
                None => {
                    let Some(row) = self.pipeline.run(stream, line) else { continue };
                    let labels = self.series_of(&row)?;
                    let slot = counts.lock().slot(labels)?;
                    of_stream = (!self.pipeline.stages_read_line).then_some((slot, row.unwrapped));
                    (slot, row.unwrapped, row.line.len())
                }
            };
            let value = match (self.measure, unwrapped) {
                (Measure::Lines | Measure::Absence, _) => 1.0,
                (Measure::Bytes, _) => bytes as f64,
                (Measure::Unwrapped, Some(value)) => value,
                (Measure::Unwrapped, None) => continue,
            };
            if run != (slot, covered.clone()) {
                counts.lock().add(std::mem::replace(&mut run, (slot, covered)), std::mem::take(&mut bucket));
            }
            bucket.add(Bucket::of(value), self.fold);
        }
        counts.lock().add(run, bucket);
        Ok(())
    }

    fn series_of(&self, row: &Row<'_>) -> Result<Labels, QueryError> {
        if row.get(ERROR).is_empty() {
            return Ok(row.labels(|name| self.grouping.keeps(name)));
        }
        let labels: Vec<_> =
            row.labels(|_| true).iter().map(|(name, value)| format!("{name}={}", quote(value))).collect();
        let (error, labels) = (row.get(ERROR), labels.join(", "));
        refuse(format!(
            "pipeline error: '{error:.100}' for series: '{{{labels:.2000}}}'. The stage | __error__=\"\" leaves such lines out"
        ))
    }

    /// The result of `absent_over_time`: 1 wherever `present` has no value, with the labels of the selector's equality
    /// matchers.
    fn absence(&self, present: Option<&Series>, steps: Steps) -> Series {
        let fixed = self.pipeline.matchers.iter().filter_map(|matcher| match &matcher.value {
            Value::Text(text) if !matcher.is_negated && !text.is_empty() => Some((matcher.name.clone(), text.clone())),
            _ => None,
        });
        let values =
            (0..steps.count).map(|step| present.and_then(|series| series.values[step]).is_none().then_some(1.0));
        Series { labels: fixed.collect(), values: values.collect() }
    }
}

/// The buckets of all series of one function.
struct Counts<'a> {
    steps: usize,
    fold: Fold,
    taken: &'a mut LimitUsage,
    slots: BTreeMap<Labels, usize>,
    /// A segment tree for each series: the second half holds the steps, and the contents of bucket `n` also count for
    /// `2n` and `2n + 1`.
    trees: Vec<Vec<Bucket>>,
}

impl Counts<'_> {
    fn slot(&mut self, labels: Labels) -> Result<usize, QueryError> {
        if let Some(slot) = self.slots.get(&labels) {
            return Ok(*slot);
        }
        let most = SERIES.min(POINTS / self.steps);
        (self.taken.series, self.taken.bytes) = (self.taken.series + 1, self.taken.bytes + bytes_of(&labels));
        if self.taken.series > most {
            return refuse(format!(
                "maximum of series ({most}) reached for a single query; sum by fewer labels, or use a larger step"
            ));
        }
        if self.taken.bytes > SERIES_BYTES {
            return refuse("the labels of the series are too large for a single query; sum by fewer labels");
        }
        self.slots.insert(labels, self.trees.len());
        self.trees.push(vec![Bucket::default(); 2 * self.steps]);
        Ok(self.trees.len() - 1)
    }

    fn add(&mut self, (slot, covered): (usize, Range<usize>), bucket: Bucket) {
        let (mut from, mut to) = (covered.start + self.steps, covered.end + self.steps);
        while from < to {
            if from % 2 == 1 {
                self.trees[slot][from].add(bucket, self.fold);
            }
            if to % 2 == 1 {
                self.trees[slot][to - 1].add(bucket, self.fold);
            }
            (from, to) = (from.div_ceil(2), to / 2);
        }
    }

    fn into_series(mut self, divisor: f64) -> Vec<Series> {
        let series = self.slots.into_iter().map(|(labels, slot)| {
            let mut tree = std::mem::take(&mut self.trees[slot]);
            for below in 2..tree.len() {
                let above = tree[below / 2];
                tree[below].add(above, self.fold);
            }
            let values = tree[self.steps..].iter().map(|bucket| Some(bucket.result(self.fold)? / divisor));
            Series { labels, values: values.collect() }
        });
        series.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_points_and_label_bytes_stop_exactly_at_their_limits() {
        let labels = Labels::from([("a".to_owned(), "b".to_owned())]);
        // Adds the series with which the query reaches these totals.
        let fits = |steps: usize, series: usize, bytes: usize| {
            let taken = &mut LimitUsage { series: series - 1, bytes: bytes - bytes_of(&labels) };
            let mut counts = Counts { steps, fold: Fold::Sum, taken, slots: BTreeMap::new(), trees: Vec::new() };
            counts.slot(labels.clone()).is_ok()
        };
        let around = |limit: usize| [limit - 1, limit, limit + 1];

        assert_eq!(around(SERIES).map(|series| fits(1, series, 1000)), [true, true, false]);
        assert_eq!(around(POINTS / 1000).map(|series| fits(1000, series, 1000)), [true, true, false]);
        assert_eq!(around(SERIES_BYTES).map(|bytes| fits(1, 1, bytes)), [true, true, false]);
    }
}
