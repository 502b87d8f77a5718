//! Evaluates calls of functions that return an instant vector. [`super::functions`] defines what each computes.

use jiff::Timestamp;
use jiff::tz::Offset;

use super::column::{Collector, Column, Distinct, Groups, Marks, Series, Steps, drop_name};
use super::eval::{Evaluator, Sink, mistyped};
use super::functions::{Body, Function, Parameters};
use super::histogram::Bucket;
use super::syntax::{self, Expr, Type};
use super::window::seconds;
use super::{Error, Result, fold, limits};
use crate::series::Labels;

impl Evaluator<'_> {
    pub fn call(&self, function: &Function, arguments: &[Expr], steps: Steps, sink: Sink<'_>) -> Result<()> {
        let scalars = arguments.iter().filter(|argument| argument.kind() == Type::Scalar);
        let scalars = scalars.map(|argument| self.scalar(argument, steps)).collect::<Result<Vec<_>>>()?;
        let parameters = |step: usize| [0, 1].map(|index| scalars.get(index).map_or(1.0, |one| one.values[step]));
        let date = |part: fn(_) -> i16, seconds: f64| {
            let time = Timestamp::from_second(seconds as i64).ok().filter(|_| !seconds.is_nan());
            Some(time.map_or(f64::NAN, |time| part(Offset::UTC.to_datetime(time)).into()))
        };
        let Some(inner) = arguments.iter().find(|argument| argument.kind() != Type::Scalar) else {
            let column = Column::of(0..steps.count, |step| match function.body {
                Body::Date(part) => date(part, seconds(steps.at(step))),
                _ => Some(parameters(step)[0]),
            });
            return sink(Series { labels: Labels::default(), column });
        };
        match (function.body, inner) {
            (Body::Math(apply), _) => self.map(inner, steps, |_, value| Some(apply(value)), sink),
            (Body::Map(apply), _) => self.map(inner, steps, |step, value| apply(value, parameters(step)), sink),
            (Body::Date(part), _) => self.map(inner, steps, |_, value| date(part, value), sink),
            (Body::Timestamp, Expr::Select(selector)) => {
                self.select(selector, steps, |sample| seconds(sample.at), &mut self.unnamed(sink))
            }
            (Body::Timestamp, _) => self.map(inner, steps, |step, _| Some(seconds(steps.at(step))), sink),
            (Body::Window(reduce), _) => {
                self.windows(inner, steps, |step, window| reduce(window, parameters(step)), &mut self.unnamed(sink))
            }
            (Body::Pick(pick), _) => self.windows(inner, steps, |_, window| pick(window), sink),
            (Body::Histogram(reduce), _) => self.histograms(inner, steps, reduce, &parameters, &mut self.unnamed(sink)),
            (Body::Sort { is_falling }, _) => self.sort(inner, steps, is_falling, sink),
            (Body::Absent, _) => self.absent(inner, steps, sink),
            (Body::LabelJoin, _) => self.relabel(arguments, steps, joined, sink),
            (Body::LabelReplace, _) => self.relabel(arguments, steps, replaced, sink),
            (Body::OfTime(_) | Body::Scalar | Body::Vector, _) => Err(mistyped(inner)),
        }
    }

    /// Wraps `sink` so that the metric name is dropped first.
    fn unnamed(&self, sink: Sink<'_>) -> impl FnMut(Series) -> Result<()> {
        let mut distinct = Distinct::new(self.memory);
        move |mut series| {
            drop_name(&mut series.labels);
            sink(distinct.check(series)?)
        }
    }

    /// Evaluates a function over classic histograms. Series without a numeric `le` are skipped.
    fn histograms(
        &self,
        inner: &Expr,
        steps: Steps,
        reduce: fn(&mut [Bucket], Parameters) -> f64,
        parameters: &dyn Fn(usize) -> Parameters,
        sink: Sink<'_>,
    ) -> Result<()> {
        let mut groups: Groups<'_, Vec<(f64, Column)>> = Groups::new(self.memory);
        self.stream(inner, steps, &mut |Series { mut labels, column }| {
            let Some(bound) = labels.get("le").parse().ok().filter(|bound: &f64| !bound.is_nan()) else {
                return Ok(());
            };
            labels.set("le", "");
            let (columns, held) = groups.entry(labels)?;
            held.take(size_of::<(f64, Column)>() + size_of_val(&*column.cells))?;
            columns.push((bound, column));
            Ok(())
        })?;
        let mut buckets: Vec<Bucket> = Vec::new();
        for (labels, mut columns) in groups.map {
            columns.sort_by(|a, b| fold::rising(a.0, b.0));
            let first = columns.iter().map(|(_, column)| column.first).min().unwrap_or(0);
            let end = columns.iter().map(|(_, column)| column.steps().end).max().unwrap_or(0);
            self.budget.spend(columns.len() * (end - first))?;
            let column = Column::of(first..end, |step| {
                buckets.clear();
                for (bound, count) in columns.iter().filter_map(|(bound, column)| Some((*bound, column.get(step)?))) {
                    match buckets.last_mut() {
                        Some(last) if last.bound == bound => last.count += count, // `1` and `1.0`
                        _ => buckets.push(Bucket { bound, count }),
                    }
                }
                (!buckets.is_empty()).then(|| reduce(&mut buckets, parameters(step)))
            });
            sink(Series { labels, column })?;
        }
        Ok(())
    }

    /// Evaluates `sort` and `sort_desc`. NaN comes last in both. Range queries have no single order, and stay unsorted.
    fn sort(&self, inner: &Expr, steps: Steps, is_falling: bool, sink: Sink<'_>) -> Result<()> {
        if steps.count > 1 {
            return self.stream(inner, steps, sink);
        }
        let mut all = Collector::new(self.memory);
        self.stream(inner, steps, &mut |series| all.add(series))?;
        let mut sorted: Vec<Series> = all.take().collect();
        let key =
            |series: &Series| series.column.get(0).map_or(f64::NAN, |value| if is_falling { value } else { -value });
        sorted.sort_by(|a, b| fold::rising(key(b), key(a)));
        sorted.into_iter().try_for_each(sink)
    }

    fn absent(&self, inner: &Expr, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let (mut found, mut held) = (Marks::default(), self.memory.hold());
        let note: Sink<'_> = &mut |series| found.add(&series.column, &mut held).map(drop);
        match inner.kind() {
            Type::Matrix => self.windows(inner, steps, |_, _| Some(1.0), note)?,
            _ => self.stream(inner, steps, note)?,
        }
        let column = Column::of(0..steps.count, |step| (!found.has(step)).then_some(1.0));
        sink(Series { labels: missed(inner), column })
    }

    /// Sets the label that the second argument names to the result of `value`.
    fn relabel(
        &self,
        arguments: &[Expr],
        steps: Steps,
        value: fn(&Labels, &[Expr]) -> Result<Option<String>>,
        sink: Sink<'_>,
    ) -> Result<()> {
        let target = label_name(&arguments[1])?;
        let work = arguments.iter().map(|argument| 1 + argument.text().len()).sum();
        let mut distinct = Distinct::new(self.memory);
        self.stream(&arguments[0], steps, &mut |mut series| {
            self.budget.spend(work)?;
            if let Some(value) = value(&series.labels, &arguments[2..])? {
                series.labels.set(target, &value);
            }
            sink(distinct.check(series)?)
        })
    }
}

pub(super) fn label_name(argument: &Expr) -> Result<&str> {
    match argument.text() {
        "" => Err(Error::Execution("invalid label name \"\"".to_owned())),
        name => Ok(name),
    }
}

/// The result labels of `absent`: the labels of the selector `inner` that have exactly one matcher, an `=`.
fn missed(inner: &Expr) -> Labels {
    let (Expr::Select(selector) | Expr::Range(selector, _)) = inner else { return Labels::default() };
    let is_only = |name: &str| selector.matchers.iter().filter(|matcher| matcher.name == name).count() == 1;
    let known = selector.matchers.iter().filter(|matcher| !syntax::is_naming(&matcher.name) && is_only(&matcher.name));
    known.filter_map(|matcher| Some((&*matcher.name, syntax::wanted(matcher)?))).collect()
}

fn joined(labels: &Labels, arguments: &[Expr]) -> Result<Option<String>> {
    let separator = arguments[0].text();
    let values = arguments[1..].iter().map(|name| Ok(labels.get(label_name(name)?))).collect::<Result<Vec<_>>>()?;
    fits(values.iter().map(|value| value.len() + separator.len()).sum())?;
    Ok(Some(values.join(separator)))
}

fn replaced(labels: &Labels, arguments: &[Expr]) -> Result<Option<String>> {
    let [template, source, Expr::Pattern(pattern)] = arguments else { return Err(mistyped(&arguments[0])) };
    let (template, source) = (template.text(), labels.get(source.text()));
    let Some(captures) = pattern.captures(source) else { return Ok(None) };
    fits(template.len() + template.matches('$').count() * source.len())?;
    let mut value = String::new();
    captures.expand(template, &mut value);
    Ok(Some(value))
}

fn fits(bytes: usize) -> Result<()> {
    if bytes > limits::LABEL_BYTES {
        return Err(Error::Execution(format!("label value could be longer than {} bytes", limits::LABEL_BYTES)));
    }
    Ok(())
}
