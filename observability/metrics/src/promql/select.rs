//! The leaves of the evaluator: selectors and subqueries, which turn samples into the values of steps.
//!
//! A range is open on the left and closed on the right. The samples of a series are dropped once it has been processed.

use std::ops::{ControlFlow, Range, RangeInclusive};

use super::budget::bytes_of;
use super::column::{Collector, Column, Series, Steps};
use super::eval::{Evaluator, Sink, mistyped};
use super::functions::Body;
use super::syntax::{self, Expr, Selector, Shift};
use super::window::Window;
use super::{Error, Result, limits, views};
use crate::series::{Labels, Matcher, Millis, NAME, Sample};

/// Receives the series of a range vector.
type Each<'e> = &'e mut dyn FnMut(&Labels, &[Sample]) -> Result<()>;

impl Evaluator<'_> {
    /// Streams an instant selector. `value` extracts the value from the latest sample at each step.
    pub fn select(&self, selector: &Selector, steps: Steps, value: fn(Sample) -> f64, sink: Sink<'_>) -> Result<()> {
        let Selector { matchers, shift } = selector;
        if let Some(view) = views::expand(matchers)? {
            let start = shift.apply(steps.start);
            let shifted = if shift.at.is_some() { Steps::single(start) } else { Steps { start, ..steps } };
            return self.view(&view, matchers, shifted, &mut |Series { labels, mut column }| {
                column.update(|step, found| Some(value(Sample { at: shifted.at(step), value: found })));
                if shift.at.is_some() {
                    column = Column::of(0..steps.count, |_| column.get(0));
                }
                sink(Series { labels, column })
            });
        }
        self.read(matchers, times(steps, *shift, self.lookback), &mut |labels, samples| {
            let mut seen = 0;
            let column = Column::of(reach(samples, steps, *shift, self.lookback), |step| {
                let end = shift.apply(steps.at(step));
                seen += samples[seen..].iter().take_while(|sample| sample.at <= end).count();
                let last = samples[..seen].last()?;
                (last.at > end - self.lookback && !last.is_stale()).then(|| value(*last))
            });
            sink(Series { labels: labels.clone(), column })
        })
    }

    /// Streams the result of `reduce` for each non-empty window of the range vector `expr`.
    pub fn windows(
        &self,
        expr: &Expr,
        steps: Steps,
        reduce: impl Fn(usize, &Window<'_>) -> Option<f64>,
        sink: Sink<'_>,
    ) -> Result<()> {
        let (range, shift) = extent(expr)?;
        self.ranges(expr, steps, &mut |labels, samples| {
            let mut column = Column::of(reach(samples, steps, shift, range), |_| None);
            let (mut from, mut to) = (0, 0);
            for (step, cell) in column.steps().zip(&mut column.cells) {
                let now = steps.at(step);
                let end = shift.apply(now);
                to += samples[to..].iter().take_while(|sample| sample.at <= end).count();
                from += samples[from..to].iter().take_while(|sample| sample.at <= end - range).count();
                if from < to {
                    self.budget.spend(to - from)?;
                    *cell = reduce(step, &Window { samples: &samples[from..to], range, end, now }).unwrap_or(*cell);
                }
            }
            sink(Series { labels: labels.clone(), column })
        })
    }

    /// Visits each series of the range vector `expr` once, with the samples that any step sees: at least one, none
    /// stale.
    pub fn ranges(&self, expr: &Expr, steps: Steps, each: Each<'_>) -> Result<()> {
        let (range, shift) = extent(expr)?;
        let time = times(steps, shift, range);
        let matchers = match expr {
            Expr::Range(selector, _) => &selector.matchers,
            Expr::Subquery(subquery) => return self.sample(&subquery.inner, time, subquery.step, each),
            _ => return Err(mistyped(expr)),
        };
        if views::is_view(matchers) {
            let view = Expr::Select(Selector { matchers: matchers.clone(), shift: Shift::default() });
            return self.sample(&view, time, limits::VIEW_STEP, each);
        }
        self.read(matchers, time, &mut |labels, samples| {
            if !samples.iter().any(Sample::is_stale) {
                return each(labels, samples);
            }
            let fresh: Vec<Sample> = samples.iter().filter(|sample| !sample.is_stale()).copied().collect();
            if fresh.is_empty() { Ok(()) } else { each(labels, &fresh) }
        })
    }

    /// Evaluates `inner` at the multiples of `step` within `time`.
    fn sample(&self, inner: &Expr, time: RangeInclusive<Millis>, step: Millis, each: Each<'_>) -> Result<()> {
        let (first, last) = ((time.start() - 1).div_euclid(step) + 1, time.end().div_euclid(step));
        if last < first {
            return Ok(());
        }
        if last - first > limits::SUBQUERY_STEPS {
            return Err(Error::Limit("take too many steps in a subquery"));
        }
        let steps = Steps { start: first * step, step, count: (last - first) as usize + 1 };
        let mut give = |series: Series| each(&series.labels, &series.column.samples(steps));
        if comes_whole(inner) {
            return self.stream(inner, steps, &mut give);
        }
        let mut whole = Collector::new(self.memory);
        self.stream(inner, steps, &mut |series| whole.add(series))?;
        whole.take().try_for_each(give)
    }

    fn view(&self, view: &Expr, matchers: &[Matcher], steps: Steps, sink: Sink<'_>) -> Result<()> {
        let name = syntax::metric(matchers).unwrap_or_default();
        // A recording rule does not depend on the lookback delta of the query that reads it.
        Evaluator { lookback: limits::LOOKBACK, ..*self }.stream(view, steps, &mut |mut series| {
            self.budget.spend(matchers.len())?;
            series.labels.set(NAME, name);
            let is_wanted = matchers.iter().all(|matcher| matcher.accepts(series.labels.get(&matcher.name)));
            if is_wanted { sink(series) } else { Ok(()) }
        })
    }

    fn read(&self, matchers: &[Matcher], time: RangeInclusive<Millis>, each: Each<'_>) -> Result<()> {
        self.budget.check_cancelled()?;
        let mut outcome = Ok(());
        self.source.select(matchers, time, &mut |labels, samples| {
            let paid = self.budget.read(samples.len()).and_then(|()| self.budget.spend(bytes_of(labels)));
            outcome = paid.and_then(|()| each(labels, samples));
            flow(&outcome)
        })?;
        outcome
    }
}

pub(super) fn flow(outcome: &Result<()>) -> ControlFlow<()> {
    if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

fn extent(expr: &Expr) -> Result<(Millis, Shift)> {
    match expr {
        Expr::Range(selector, range) => Ok((*range, selector.shift)),
        Expr::Subquery(subquery) => Ok((subquery.range, subquery.shift)),
        _ => Err(mistyped(expr)),
    }
}

/// The times that the steps see when each looks `range` back.
fn times(steps: Steps, shift: Shift, range: Millis) -> RangeInclusive<Millis> {
    shift.apply(steps.start) - range + 1..=shift.apply(steps.end())
}

/// The steps that can see one of `samples`.
fn reach(samples: &[Sample], steps: Steps, shift: Shift, range: Millis) -> Range<usize> {
    let (Some(first), Some(last), None) = (samples.first(), samples.last(), shift.at) else { return 0..steps.count };
    let offset = shift.offset.unwrap_or(0);
    steps.before(first.at + offset)..steps.before(last.at + offset + range)
}

/// Whether every series of `expr` is streamed in one piece, so that a subquery need not buffer them.
fn comes_whole(expr: &Expr) -> bool {
    match expr {
        Expr::Select(selector) => !views::is_view(&selector.matchers),
        Expr::Aggregate(_) => true,
        Expr::Call(function, arguments) if matches!(function.body, Body::Window(_)) => arguments.iter().any(
            |argument| matches!(argument, Expr::Range(selector, _) if syntax::metric(&selector.matchers).is_some()),
        ),
        _ => false,
    }
}
