//! The PromQL engine, compatible with Prometheus 3, for float samples.
//!
//! Flow: text → [`lexer`] → [`parser`] → [`syntax`] → [`eval`], which reads through [`select`] and [`views`] →
//! [`Value`]. Series come only from the [`Source`], and calls to it are never nested. [`limits`] bound every query.

pub mod limits;

mod lexer;
mod parser;
mod syntax;

mod budget;
mod column;
mod eval;
mod select;
mod views;

mod aggregate;
mod best;
mod binary;
mod call;
mod fold;
mod functions;
mod histogram;
mod window;

#[cfg(test)]
pub(crate) mod memory;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::RangeInclusive;

use crate::series::{Labels, Millis, Sample, Source};
use budget::{Budget, MemoryBudget};
use column::{Collector, Steps};
use eval::Evaluator;
use syntax::{Expr, Type};

pub(crate) use lexer::duration;

/// Evaluates queries. All calls of one engine share one budget of samples and work, so each request creates its own
/// engine.
pub struct Engine<'a> {
    source: &'a dyn Source,
    budget: Budget<'a>,
    bytes_held: usize,
    /// The lookback delta, the age at which a sample no longer represents its series: from 1 to [`limits::DURATION`].
    pub lookback: Millis,
}

/// The result of an instant query.
#[derive(Debug, PartialEq)]
pub enum Value {
    Scalar(f64),
    Text(String),
    /// Sorted by labels, unless the query sorts.
    Vector(Vec<(Labels, f64)>),
    Matrix(Matrix),
}

/// Series sorted by labels, each with at least one sample.
pub type Matrix = Vec<(Labels, Vec<Sample>)>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Lines and columns count from 1.
    #[error("{line}:{column}: parse error: {what}")]
    Parse { line: usize, column: usize, what: String },
    /// The times or the type of the query do not fit the call.
    #[error("{0}")]
    Invalid(String),
    /// The query cannot be evaluated on the series that it found.
    #[error("{0}")]
    Execution(String),
    #[error("query would {0}: select fewer series or a shorter time")]
    Limit(&'static str),
    #[error("query would hold too many points in memory: select fewer series or take a longer step")]
    Memory,
    #[error("query was cancelled or timed out")]
    GivenUp,
    #[error("read series")]
    Source(#[from] io::Error),
}

type Result<T, E = Error> = std::result::Result<T, E>;

impl<'a> Engine<'a> {
    /// Creates an engine. `is_given_up` is polled for cancellation about once per millisecond of work.
    pub fn new(source: &'a dyn Source, is_given_up: &'a dyn Fn() -> bool) -> Self {
        Self { source, budget: Budget::new(is_given_up), bytes_held: limits::BYTES_HELD, lookback: limits::LOOKBACK }
    }

    /// Evaluates `query` at one time.
    ///
    /// # Errors
    /// Any of [`Error`].
    pub fn instant(&self, query: &str, at: Millis) -> Result<Value> {
        let steps = Steps::single(checked(at)?);
        let expr = parser::parse(query, at..=at, 0)?;
        let (memory, result_memory) = (MemoryBudget::new(self.bytes_held), MemoryBudget::new(self.bytes_held));
        let evaluator = self.evaluator(self.source, &memory);
        match expr.kind() {
            Type::Scalar => Ok(Value::Scalar(evaluator.scalar(&expr, steps)?.values[0])),
            Type::Text | Type::Pattern => Ok(Value::Text(expr.text().to_owned())),
            Type::Vector => {
                let mut result = Collector::new(&result_memory);
                evaluator.stream(&expr, steps, &mut |series| result.add(series))?;
                let series = if expr.sorts() { result.in_order_of_arrival() } else { result.take().collect() };
                Ok(Value::Vector(series.into_iter().filter_map(|one| Some((one.labels, one.column.get(0)?))).collect()))
            }
            Type::Matrix => {
                let (mut matrix, mut held) = (Matrix::new(), result_memory.hold());
                evaluator.ranges(&expr, steps, &mut |labels, samples| {
                    held.take(budget::bytes_of(labels) + size_of_val(samples))?;
                    matrix.push((labels.clone(), samples.to_vec()));
                    Ok(())
                })?;
                matrix.sort_by(|a, b| a.0.cmp(&b.0));
                Ok(Value::Matrix(matrix))
            }
        }
    }

    /// Evaluates `query` at the start of `time` and after each `step` within it.
    ///
    /// Steps are independent. If the operators cannot hold all steps in memory at once, the range is evaluated in
    /// parts.
    /// # Errors
    /// Any of [`Error`].
    pub fn range(&self, query: &str, time: RangeInclusive<Millis>, step: Millis) -> Result<Matrix> {
        let steps = steps_of(&time, step)?;
        let expr = match parser::parse(query, time, step)? {
            expr if matches!(expr.kind(), Type::Scalar | Type::Vector) => expr,
            expr => {
                let kind = expr.kind().name();
                let what =
                    format!("invalid expression type {kind:?} for range query, must be scalar or instant vector");
                return Err(Error::Invalid(what));
            }
        };
        let (memory, result_memory) = (MemoryBudget::new(self.bytes_held), MemoryBudget::new(self.bytes_held));
        let evaluator = self.evaluator(self.source, &memory);
        let mut result = Collector::new(&result_memory);
        let (mut done, mut width) = (0, steps.count);
        while done < steps.count {
            let part = Steps { start: steps.at(done), count: width.min(steps.count - done), ..steps };
            let outcome = evaluator.stream(&expr, part, &mut |mut series| {
                series.column.first += done;
                result.add(series)
            });
            match outcome {
                // Points that the failed part added to the result are correct, and the retry only overwrites them.
                Err(Error::Memory) if part.count > 1 && !result_memory.has_refused() => width = part.count.div_ceil(4),
                outcome => done += outcome.map(|()| part.count)?,
            }
        }
        Ok(result.take().map(|series| (series.labels, series.column.samples(steps))).collect())
    }

    /// Visits the labels of the series that `selector` matches, or of all stored series without one.
    ///
    /// Series that ended or began within a few hours of `time` may be included.
    /// # Errors
    /// Any of [`Error`], and errors of `each`.
    pub fn series(
        &self,
        selector: Option<&str>,
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels) -> Result<()>,
    ) -> Result<()> {
        self.budget.check_cancelled()?;
        let selector = selector.map(parser::parse_selector).transpose()?.unwrap_or_default();
        if views::is_view(&selector.matchers) {
            let (timeless, memory) =
                (views::Timeless { source: self.source, time }, MemoryBudget::new(self.bytes_held));
            let evaluator = self.evaluator(&timeless, &memory);
            return evaluator.stream(&Expr::Select(selector), Steps::single(0), &mut |series| each(&series.labels));
        }
        let mut outcome = Ok(());
        self.source.series(&selector.matchers, time, &mut |labels| {
            outcome = self.budget.spend(budget::bytes_of(labels)).and_then(|()| each(labels));
            select::flow(&outcome)
        })?;
        outcome
    }

    /// The names of the views (built-in recording rules) whose input series exist.
    ///
    /// # Errors
    /// Errors of the source.
    pub fn views(&self, time: RangeInclusive<Millis>) -> Result<Vec<&'static str>> {
        views::names(self.source, &time)
    }

    fn evaluator<'e>(&'e self, source: &'e dyn Source, memory: &'e MemoryBudget) -> Evaluator<'e> {
        Evaluator { source, budget: &self.budget, memory, lookback: self.lookback.clamp(1, limits::DURATION) }
    }
}

fn steps_of(time: &RangeInclusive<Millis>, step: Millis) -> Result<Steps> {
    let (start, end) = (checked(*time.start())?, checked(*time.end())?);
    let what = if end < start {
        "end timestamp must not be before start time"
    } else if !(1..=limits::DURATION).contains(&step) {
        "step must be from a millisecond to 292 years"
    } else if (end - start) / step > limits::STEPS {
        "exceeded maximum resolution of 11,000 points per timeseries: take a longer step"
    } else {
        return Ok(Steps { start, step, count: ((end - start) / step) as usize + 1 });
    };
    Err(Error::Invalid(what.to_owned()))
}

fn checked(at: Millis) -> Result<Millis> {
    let is_near = (-limits::TIME..=limits::TIME).contains(&at);
    is_near.then_some(at).ok_or_else(|| Error::Invalid("time is out of range".to_owned()))
}

/// Formats a value as Prometheus does in its responses: the shortest digits, with an exponent only below 1e-6 and from
/// 1e21.
pub(crate) struct Number(pub f64);

impl std::fmt::Display for Number {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.0;
        if value.is_infinite() {
            return out.write_str(if value > 0.0 { "+Inf" } else { "-Inf" });
        }
        if value == 0.0 || value.is_nan() || (1e-6..1e21).contains(&value.abs()) {
            return write!(out, "{value}");
        }
        let text = format!("{value:e}");
        let (digits, exponent) = text.split_once('e').unwrap_or_default();
        write!(out, "{digits}e{:+03}", exponent.parse::<i32>().unwrap_or_default())
    }
}
