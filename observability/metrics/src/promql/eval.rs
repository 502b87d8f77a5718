//! Evaluates the syntax tree of a query. An instant vector is a stream of series, each with all its steps; a scalar is
//! one column.
//!
//! An operator buffers only what it must: an aggregation its groups, a binary operator one side. It evaluates all other
//! operands before it streams one, so calls to the source are never nested.

use super::budget::{Budget, MemoryBudget, Reservation, bytes_of};
use super::column::{Column, Distinct, Series, Steps, drop_name};
use super::functions::Body;
use super::syntax::{Expr, Type};
use super::{Error, Result};
use crate::series::{Labels, Millis, Source};

/// Receives the series of an instant vector.
pub(super) type Sink<'s> = &'s mut dyn FnMut(Series) -> Result<()>;

#[derive(Clone, Copy)]
pub(super) struct Evaluator<'a> {
    pub source: &'a dyn Source,
    pub budget: &'a Budget<'a>,
    pub memory: &'a MemoryBudget,
    pub lookback: Millis,
}

/// The value of a scalar at each step.
pub(super) struct Scalars<'a> {
    pub values: Vec<f64>,
    _held: Reservation<'a>,
}

impl<'a> Evaluator<'a> {
    /// Passes the series of an instant vector to `sink`, none of them empty. A scalar is one series without labels.
    pub fn stream(&self, expr: &Expr, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let sink: Sink<'_> = &mut |mut series| {
            self.budget.spend(series.column.cells.len() + bytes_of(&series.labels))?;
            series.column.trim();
            if series.column.cells.is_empty() { Ok(()) } else { sink(series) }
        };
        match expr {
            _ if expr.kind() == Type::Scalar => {
                let column = Column { first: 0, cells: self.scalar(expr, steps)?.values };
                sink(Series { labels: Labels::default(), column })
            }
            Expr::Select(selector) => self.select(selector, steps, |sample| sample.value, sink),
            Expr::Negate(inner) => self.map(inner, steps, |_, value| Some(-value), sink),
            Expr::Call(function, arguments) => self.call(function, arguments, steps, sink),
            Expr::Aggregate(aggregate) => self.aggregate(aggregate, steps, sink),
            Expr::Binary(binary) => self.binary(binary, steps, sink),
            _ => Err(mistyped(expr)),
        }
    }

    /// Changes each value of `inner`, and drops the name of the metric.
    pub fn map(
        &self,
        inner: &Expr,
        steps: Steps,
        change: impl Fn(usize, f64) -> Option<f64>,
        sink: Sink<'_>,
    ) -> Result<()> {
        let mut distinct = Distinct::new(self.memory);
        self.stream(inner, steps, &mut |mut series| {
            series.column.update(&change);
            drop_name(&mut series.labels);
            sink(distinct.check(series)?)
        })
    }

    pub fn scalar(&self, expr: &Expr, steps: Steps) -> Result<Scalars<'a>> {
        match expr {
            Expr::Number(value) => self.scalars(steps, |_| *value),
            Expr::Negate(inner) => {
                let inner = self.scalar(inner, steps)?;
                self.scalars(steps, |step| -inner.values[step])
            }
            Expr::Binary(binary) => {
                let (left, right) = (self.scalar(&binary.left, steps)?, self.scalar(&binary.right, steps)?);
                self.scalars(steps, |step| binary.apply(left.values[step], right.values[step]).unwrap_or(f64::NAN))
            }
            Expr::Call(function, arguments) => match function.body {
                Body::OfTime(value) => self.scalars(steps, |step| value(steps.at(step) as f64 / 1000.0)),
                Body::Scalar => self.only_value(&arguments[0], steps),
                _ => Err(mistyped(expr)),
            },
            _ => Err(mistyped(expr)),
        }
    }

    pub fn scalars(&self, steps: Steps, value: impl Fn(usize) -> f64) -> Result<Scalars<'a>> {
        let mut held = self.memory.hold();
        held.take(steps.count * size_of::<f64>())?;
        self.budget.spend(steps.count)?;
        Ok(Scalars { values: (0..steps.count).map(value).collect(), _held: held })
    }

    /// The value of `inner` where it has exactly one series, and NaN elsewhere.
    fn only_value(&self, inner: &Expr, steps: Steps) -> Result<Scalars<'a>> {
        let (mut only, mut counts) = (self.scalars(steps, |_| f64::NAN)?, self.scalars(steps, |_| 0.0)?);
        self.stream(inner, steps, &mut |series| {
            for (step, value) in series.column.points() {
                counts.values[step] += 1.0;
                only.values[step] = if counts.values[step] == 1.0 { value } else { f64::NAN };
            }
            Ok(())
        })?;
        Ok(only)
    }
}

/// The error for a tree that the parser's type checks would have rejected.
pub(super) fn mistyped(expr: &Expr) -> Error {
    Error::Execution(format!("unexpected {} in expression", expr.kind().name()))
}
