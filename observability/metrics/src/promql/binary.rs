//! Evaluates binary operators that yield an instant vector, as a hash join does: one side is buffered, and the other
//! streams past it.
//!
//! Vector matching is per step: two series of one match group are an error only at a step where both have a value.

use std::collections::BTreeMap;

use super::column::{Column, Distinct, Groups, Marks, Series, Span, Steps, drop_name};
use super::eval::{Evaluator, Sink};
use super::syntax::{Binary, Expr, Operator, Side, Type};
use super::{Error, Result};
use crate::series::{Labels, NAME};

/// The "one" side of a join: one series for each match group and step.
struct Partners<'a> {
    all: Vec<Series>,
    /// For each step the index into `all`, or [`NOBODY`].
    groups: Groups<'a, Span<u32>>,
    /// For the steps at which a group has two series, their indexes.
    clashes: BTreeMap<usize, [u32; 2]>,
}

const NOBODY: u32 = u32::MAX;

impl Binary {
    /// The result of the operator; the left value for a comparison that holds.
    pub fn apply(&self, left: f64, right: f64) -> Option<f64> {
        match self.operator {
            Operator::Arithmetic(apply) => Some(apply(left, right)),
            Operator::Comparison(holds) if self.is_bool => Some(f64::from(holds(left, right))),
            Operator::Comparison(holds) => holds(left, right).then_some(left),
            Operator::And | Operator::Or | Operator::Unless => None,
        }
    }

    fn filters(&self) -> bool {
        matches!(self.operator, Operator::Comparison(_)) && !self.is_bool
    }

    /// The result labels for a series of the streaming side and its match.
    fn labels(&self, own: &Labels, partner: &Labels) -> Labels {
        let mut labels = own.clone();
        if !self.filters() {
            drop_name(&mut labels);
        }
        match &self.many {
            None => labels.retain(|name| self.matching.names.contains(name) == self.matching.keeps_named),
            Some((_, taken)) => taken.iter().for_each(|name| labels.set(name, partner.get(name))),
        }
        if self.is_bool {
            labels.set(NAME, "");
        }
        labels
    }
}

impl<'a> Evaluator<'a> {
    pub fn binary(&self, binary: &Binary, steps: Steps, sink: Sink<'_>) -> Result<()> {
        match binary.operator {
            Operator::And => self.intersect(binary, steps, true, sink),
            Operator::Unless => self.intersect(binary, steps, false, sink),
            Operator::Or => self.unite(binary, steps, sink),
            _ if binary.right.kind() == Type::Scalar => self.with_scalar(binary, Side::Left, steps, sink),
            _ if binary.left.kind() == Type::Scalar => self.with_scalar(binary, Side::Right, steps, sink),
            _ => self.join(binary, steps, sink),
        }
    }

    /// Evaluates an operator between a vector and a scalar. `side` is the side of the vector.
    fn with_scalar(&self, binary: &Binary, side: Side, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let (vector, scalar) = facing(side, &binary.left, &binary.right);
        let scalar = self.scalar(scalar, steps)?;
        let apply = |step: usize, value| {
            let (left, right) = facing(side, value, scalar.values[step]);
            binary.apply(left, right)
        };
        if !binary.filters() {
            return self.map(vector, steps, apply, sink);
        }
        self.stream(vector, steps, &mut |mut series| {
            series.column.update(|step, value| apply(step, value).and(Some(value)));
            sink(series)
        })
    }

    fn intersect(&self, binary: &Binary, steps: Steps, keeps_matched: bool, sink: Sink<'_>) -> Result<()> {
        let right = self.mark(binary, &binary.right, steps, &mut |_| Ok(()))?;
        self.sieve(binary, &binary.left, steps, &right, keeps_matched, sink)
    }

    fn unite(&self, binary: &Binary, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let left = self.mark(binary, &binary.left, steps, sink)?;
        self.sieve(binary, &binary.right, steps, &left, false, sink)
    }

    /// Streams `side`, and returns the steps at which each match group has a value.
    fn mark(&self, binary: &Binary, side: &Expr, steps: Steps, sink: Sink<'_>) -> Result<Groups<'a, Marks>> {
        let mut groups: Groups<'_, Marks> = Groups::new(self.memory);
        self.stream(side, steps, &mut |series| {
            let (marks, held) = groups.entry(binary.matching.key(&series.labels))?;
            marks.add(&series.column, held)?;
            sink(series)
        })?;
        Ok(groups)
    }

    fn sieve(
        &self,
        binary: &Binary,
        side: &Expr,
        steps: Steps,
        other: &Groups<'_, Marks>,
        keeps_matched: bool,
        sink: Sink<'_>,
    ) -> Result<()> {
        self.stream(side, steps, &mut |mut series| {
            let marks = other.map.get(&binary.matching.key(&series.labels));
            let is_matched = |step| marks.is_some_and(|marks| marks.has(step));
            series.column.update(|step, value| (is_matched(step) == keeps_matched).then_some(value));
            sink(series)
        })
    }

    fn join(&self, binary: &Binary, steps: Steps, sink: Sink<'_>) -> Result<()> {
        let (side, taken) = binary.many.as_ref().map_or((Side::Left, 0), |(side, taken)| (*side, taken.len()));
        let (many, one) = facing(side, &binary.left, &binary.right);
        let partners = self.partners(binary, one, steps)?;
        let (mut matched, mut results) = (Distinct::new(self.memory), Distinct::new(self.memory));
        self.stream(many, steps, &mut |own| {
            partners.check(binary, side, &own.column)?;
            let key = binary.matching.key(&own.labels);
            let Some(indexes) = partners.groups.map.get(&key) else { return Ok(()) };
            let (first, end) = (own.column.first.max(indexes.first), own.column.steps().end.min(indexes.steps().end));
            let common =
                indexes.cells.get(first - indexes.first..end.saturating_sub(indexes.first)).unwrap_or_default();
            let mut next = first;
            for run in common.chunk_by(|a, b| a == b || *b == NOBODY) {
                next += run.len();
                let Some(partner) = partners.all.get(run[0] as usize) else { continue };
                let mut column =
                    Column::of(next - run.len()..next, |step| partner.column.get(step).and(own.column.get(step)));
                let labels = binary.labels(&own.labels, &partner.labels);
                self.budget.spend(taken)?;
                if binary.many.is_none() && matched.repeats(&key, &column)? {
                    return Err(multiple("many-to-one matching must be explicit (group_left/group_right)"));
                }
                if binary.many.is_some() && matched.repeats(&labels, &column)? {
                    return Err(multiple("grouping labels must ensure unique matches"));
                }
                column.update(|step, value| {
                    let (left, right) = facing(side, value, partner.column.get(step)?);
                    binary.apply(left, right)
                });
                let series = Series { labels, column };
                sink(if binary.many.is_some() { series } else { results.check(series)? })?;
            }
            Ok(())
        })
    }

    fn partners(&self, binary: &Binary, side: &Expr, steps: Steps) -> Result<Partners<'a>> {
        let mut partners = Partners { all: Vec::new(), groups: Groups::new(self.memory), clashes: BTreeMap::new() };
        self.stream(side, steps, &mut |series| {
            let (span, held) = partners.groups.entry(binary.matching.key(&series.labels))?;
            held.take(series.bytes())?;
            let (indexes, index) = (span.cover(series.column.steps(), NOBODY, held)?, partners.all.len() as u32);
            for (step, _) in series.column.points() {
                let other = std::mem::replace(&mut indexes[step - series.column.first], index);
                if other != NOBODY && partners.clashes.insert(step, [other, index]).is_none() {
                    held.take(32)?;
                }
            }
            partners.all.push(series);
            Ok(())
        })?;
        Ok(partners)
    }
}

impl Partners<'_> {
    /// Fails if any group has two series at a step at which the side `many` has a value.
    fn check(&self, binary: &Binary, many: Side, column: &Column) -> Result<()> {
        let clash = self.clashes.range(column.steps()).find(|(step, _)| column.get(**step).is_some());
        let Some((_, indexes)) = clash else { return Ok(()) };
        let [a, b] = indexes.map(|index| &self.all[index as usize].labels);
        let (group, side) = (binary.matching.key(a), facing(many, "right", "left").0);
        Err(Error::Execution(format!(
            "found duplicate series for the match group {group} on the {side} hand-side of the operation: [{a}, {b}];\
             many-to-many matching not allowed: matching labels must be unique on one side"
        )))
    }
}

/// The pair as it is for the left side, and swapped for the right.
fn facing<T>(side: Side, a: T, b: T) -> (T, T) {
    if side == Side::Left { (a, b) } else { (b, a) }
}

fn multiple(what: &str) -> Error {
    Error::Execution(format!("multiple matches for labels: {what}"))
}
