//! Evaluates aggregations. Each series is folded into its group as it arrives, and is not buffered.
//!
//! Only `quantile` holds every value. `topk` and `bottomk` are in [`super::best`].

use super::budget::bytes_of;
use super::call::label_name;
use super::column::{Column, Groups, Series, Span, Steps, present};
use super::eval::{Evaluator, Sink};
use super::fold::{self, Count, Fold, Max, Mean, Min, Sum, Variance};
use super::syntax::{Aggregate, Aggregator, Expr};
use super::{Number, Result};

impl Evaluator<'_> {
    pub fn aggregate(&self, aggregate: &Aggregate, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let parameter = aggregate.parameter.as_ref().unwrap_or(&Expr::Number(f64::NAN));
        let same = std::convert::identity;
        match aggregate.aggregator {
            Aggregator::Sum => self.fold::<Sum>(aggregate, steps, same, sink),
            Aggregator::Avg => self.fold::<Mean>(aggregate, steps, same, sink),
            Aggregator::Min => self.fold::<Min>(aggregate, steps, same, sink),
            Aggregator::Max => self.fold::<Max>(aggregate, steps, same, sink),
            Aggregator::Count => self.fold::<Count>(aggregate, steps, same, sink),
            Aggregator::Group => self.fold::<Count>(aggregate, steps, |_| 1.0, sink),
            Aggregator::Stdvar => self.fold::<Variance>(aggregate, steps, same, sink),
            Aggregator::Stddev => self.fold::<Variance>(aggregate, steps, f64::sqrt, sink),
            Aggregator::Quantile => self.quantile(aggregate, parameter, steps, sink),
            Aggregator::Topk => self.best(aggregate, parameter, steps, 1.0, sink),
            Aggregator::Bottomk => self.best(aggregate, parameter, steps, -1.0, sink),
            Aggregator::CountValues => self.count_values(aggregate, label_name(parameter)?, steps, sink),
        }
    }

    fn fold<F: Fold>(&self, aggregate: &Aggregate, steps: Steps, finish: fn(f64) -> f64, sink: Sink<'_>) -> Result<()> {
        let mut groups: Groups<'_, Span<F>> = Groups::new(self.memory);
        self.stream(&aggregate.inner, steps, &mut |Series { labels, column }| {
            let (span, held) = groups.entry(aggregate.grouping.key(&labels))?;
            for (fold, value) in span.cover(column.steps(), F::default(), held)?.iter_mut().zip(column.cells) {
                if let Some(value) = present(value) {
                    fold.add(value);
                }
            }
            Ok(())
        })?;
        results(groups, finish, sink)
    }

    fn quantile(&self, aggregate: &Aggregate, share: &Expr, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let shares = self.scalar(share, steps)?;
        let mut groups: Groups<'_, Span<Vec<f64>>> = Groups::new(self.memory);
        self.stream(&aggregate.inner, steps, &mut |Series { labels, column }| {
            let (span, held) = groups.entry(aggregate.grouping.key(&labels))?;
            held.take(2 * size_of_val(&*column.cells))?; // vectors grow by doubling
            for (values, value) in span.cover(column.steps(), Vec::new(), held)?.iter_mut().zip(column.cells) {
                values.extend(present(value));
            }
            Ok(())
        })?;
        while let Some((labels, mut span)) = groups.pop() {
            let column = Column::of(span.steps(), |step| {
                fold::quantile(shares.values[step], &mut span.cells[step - span.first])
            });
            sink(Series { labels, column })?;
        }
        Ok(())
    }

    fn count_values(&self, aggregate: &Aggregate, label: &str, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let grouping = &aggregate.grouping;
        let is_dropped = !grouping.keeps_named && grouping.names.contains(label);
        let mut groups: Groups<'_, Span<Count>> = Groups::new(self.memory);
        self.stream(&aggregate.inner, steps, &mut |Series { labels, column }| {
            let (key, mut step) = (grouping.key(&labels), column.first);
            for run in column.cells.chunk_by(|a, b| a.to_bits() == b.to_bits()) {
                step += run.len();
                let Some(value) = present(run[0]) else { continue };
                let mut key = key.clone();
                if !is_dropped {
                    key.set(label, &if value.is_finite() { value.to_string() } else { Number(value).to_string() });
                }
                self.budget.spend(bytes_of(&key))?;
                let (span, held) = groups.entry(key)?;
                span.cover(step - run.len()..step, Count::default(), held)?
                    .iter_mut()
                    .for_each(|count| count.add(value));
            }
            Ok(())
        })?;
        results(groups, std::convert::identity, sink)
    }
}

fn results<F: Fold>(mut groups: Groups<'_, Span<F>>, finish: fn(f64) -> f64, sink: Sink<'_>) -> Result<()> {
    while let Some((labels, span)) = groups.pop() {
        sink(Series { labels, column: Column::of(span.steps(), |step| span.cell(step)?.result().map(finish)) })?;
    }
    Ok(())
}
