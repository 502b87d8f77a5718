//! Evaluates `topk` and `bottomk`. Each step of each group holds only the best values so far.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::rc::Rc;

use super::budget::{Reservation, bytes_of};
use super::column::{Collector, Column, Groups, Series, Span, Steps};
use super::eval::{Evaluator, Sink};
use super::syntax::{Aggregate, Expr};
use super::{Error, Number, Result, fold};
use crate::series::Labels;

/// Work of putting one value into a heap, or of taking it out.
const RANKING: usize = 8;

/// The state of one group. One of its two fields is always empty.
#[derive(Default)]
struct Group {
    /// The series, as long as they are so few that all are chosen. Dashboards guard joins with `topk by (pod) (1, …)`,
    /// where nearly every group stays this small.
    few: Vec<Series>,
    heaps: Span<BinaryHeap<Ranked>>,
}

/// A value among the best of its step. Worse values compare greater, so the top of the heap is the next to evict.
#[derive(Clone)]
struct Ranked {
    /// The value, negated for `bottomk`.
    merit: f64,
    /// The labels break ties, so that the result does not depend on the order of the source.
    labels: Rc<Labels>,
}

impl Evaluator<'_> {
    /// Keeps the `count` series of each group and step whose values, times `sign`, are largest.
    /// With one step, the best of a group comes first.
    pub fn best(&self, aggregate: &Aggregate, count: &Expr, steps: Steps, sign: f64, sink: Sink<'_>) -> Result<()> {
        let counts = self.scalar(count, steps)?;
        if let Some(count) = counts.values.iter().find(|count| count.is_nan() || **count >= i64::MAX as f64) {
            return Err(Error::Execution(format!("parameter value {} is no number of series", Number(*count))));
        }
        let unranked = counts.values.iter().map(|count| *count as usize).min().filter(|_| steps.count > 1).unwrap_or(0);
        let mut groups: Groups<'_, Group> = Groups::new(self.memory);
        self.stream(&aggregate.inner, steps, &mut |series| {
            let (group, held) = groups.entry(aggregate.grouping.key(&series.labels))?;
            held.take(series.bytes())?;
            group.few.push(series);
            if group.few.len() > unranked || !group.heaps.cells.is_empty() {
                for series in std::mem::take(&mut group.few) {
                    self.budget.spend(series.column.cells.len() * RANKING)?;
                    held.give(series.bytes());
                    group.rank(series, &counts.values, sign, held)?;
                }
            }
            Ok(())
        })?;
        for group in groups.map.into_values() {
            // `few` may hold several pieces of one series.
            let mut chosen = Collector::new(self.memory);
            for series in group.few {
                groups.held.give(series.bytes());
                chosen.add(series)?;
            }
            self.choose(group.heaps, steps, sign, &mut chosen)?;
            chosen.in_order_of_arrival().into_iter().try_for_each(&mut *sink)?;
        }
        Ok(())
    }

    /// Turns the best values of each step back into series.
    fn choose(
        &self,
        heaps: Span<BinaryHeap<Ranked>>,
        steps: Steps,
        sign: f64,
        chosen: &mut Collector<'_>,
    ) -> Result<()> {
        let mut points: Vec<(Ranked, usize)> = Vec::new();
        for (step, heap) in heaps.steps().zip(heaps.cells) {
            self.budget.spend(heap.len() * RANKING)?;
            points.extend(heap.into_sorted_vec().into_iter().map(|ranked| (ranked, step)));
        }
        if steps.count > 1 {
            points.sort_unstable_by_key(|(ranked, step)| (Rc::as_ptr(&ranked.labels), *step));
        }
        for run in points.chunk_by(|a, b| Rc::ptr_eq(&a.0.labels, &b.0.labels)) {
            let mut column = Column::of(run[0].1..run[run.len() - 1].1 + 1, |_| None);
            run.iter().for_each(|(ranked, step)| column.cells[step - run[0].1] = sign * ranked.merit);
            chosen.add(Series { labels: Labels::clone(&run[0].0.labels), column })?;
        }
        Ok(())
    }
}

impl Group {
    fn rank(
        &mut self,
        Series { labels, column }: Series,
        counts: &[f64],
        sign: f64,
        held: &mut Reservation<'_>,
    ) -> Result<()> {
        let (heaps, labels) = (self.heaps.cover(column.steps(), BinaryHeap::new(), held)?, Rc::new(labels));
        for (step, value) in column.points() {
            let heap = &mut heaps[step - column.first];
            let ranked = Ranked { merit: sign * value, labels: labels.clone() };
            if heap.len() < counts[step] as usize {
                held.take(2 * size_of::<Ranked>())?; // heaps grow by doubling
                heap.reserve_exact(usize::from(heap.is_empty()));
                heap.push(ranked);
            } else if let Some(mut worst) = heap.peek_mut().filter(|worst| ranked < **worst) {
                let gone = std::mem::replace(&mut *worst, ranked);
                held.give(Rc::into_inner(gone.labels).map_or(0, |labels| bytes_of(&labels)));
            }
        }
        if Rc::strong_count(&labels) > 1 { held.take(bytes_of(&labels)) } else { Ok(()) }
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        fold::rising(other.merit, self.merit).then_with(|| self.labels.cmp(&other.labels))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}
