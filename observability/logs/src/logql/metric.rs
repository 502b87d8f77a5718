//! Aggregations and binary operators over the series that [`super::buckets`] counted. Pure.
//!
//! Always holds: a series has a value or a gap for each step, and no operation outputs more series than it receives.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::buckets::{Bucket, Fold, LimitUsage, Steps, Window};
use super::{QueryError, Search, refuse};
use crate::batch::Labels;

type Values = Vec<Option<f64>>;

pub(crate) struct Series {
    pub labels: Labels,
    pub values: Values,
}

pub(crate) enum Expression {
    Number(f64),
    Vector(f64),
    Window(Box<Window>),
    Aggregate(Aggregation, Grouping, Box<Expression>),
    /// The grouping holds the labels of vector matching (`on`, `ignoring`).
    Binary(Box<Expression>, Operator, Grouping, Box<Expression>),
}

#[derive(Clone, Copy)]
pub(crate) enum Aggregation {
    Fold(Fold),
    /// `topk`, `bottomk` and `sort`.
    First {
        count: usize,
        is_descending: bool,
    },
}

#[derive(Clone, Copy)]
pub(crate) enum Operator {
    Arithmetic(fn(f64, f64) -> f64),
    Compare { compare: fn(&f64, &f64) -> bool, is_bool: bool },
    And,
    Or,
    Unless,
}

#[derive(PartialEq, Eq)]
pub(crate) struct Grouping {
    pub(super) names: Vec<String>,
    pub(super) is_without: bool,
}

impl Grouping {
    /// Each series is a group of its own.
    pub(super) const EACH: Self = Self { names: Vec::new(), is_without: true };
    /// All series are one group.
    pub(super) const ONE: Self = Self { names: Vec::new(), is_without: false };

    pub(super) fn keeps(&self, name: &str) -> bool {
        self.names.iter().any(|named| named == name) != self.is_without
    }

    fn of(&self, labels: &Labels) -> Labels {
        labels.iter().filter(|(name, _)| self.keeps(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    fn split(&self, all: Vec<Series>) -> BTreeMap<Labels, Vec<Series>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for series in all {
            groups.entry(self.of(&series.labels)).or_default().push(series);
        }
        groups
    }
}

impl Expression {
    /// Pushes a sum of sums, min of mins or max of maxes down into the range aggregation, because the inner series may
    /// be too many.
    pub(super) fn aggregate(aggregation: Aggregation, grouping: Grouping, inner: Self) -> Self {
        match (aggregation, inner) {
            (Aggregation::Fold(fold @ (Fold::Sum | Fold::Min | Fold::Max)), Self::Window(mut window))
                if window.fold == fold && window.grouping == Grouping::EACH =>
            {
                window.grouping = grouping;
                Self::Window(window)
            }
            (_, inner) => Self::Aggregate(aggregation, grouping, Box::new(inner)),
        }
    }

    /// Folds two constants into one, so every expression other than [`Self::Number`] yields series.
    pub(super) fn binary(
        left: Self,
        operator: Operator,
        matching: Grouping,
        right: Self,
    ) -> Result<Self, &'static str> {
        match (&left, &right) {
            (Self::Number(_), _) | (_, Self::Number(_)) if operator.is_of_sets() => {
                Err("and, or and unless take series, not numbers")
            }
            (Self::Number(left), Self::Number(right)) => {
                Ok(Self::Number(operator.apply(*left, *right, 1.0).unwrap_or(0.0)))
            }
            _ => Ok(Self::Binary(Box::new(left), operator, matching, Box::new(right))),
        }
    }

    /// Evaluates the expression, and returns the series that have a value at any step.
    pub(crate) fn evaluate(&self, search: &Search<'_>, steps: Steps) -> Result<Vec<Series>, QueryError> {
        let mut all = self.series(search, steps, &mut LimitUsage::default())?;
        all.retain(|series| series.values.iter().any(Option::is_some));
        Ok(all)
    }

    fn series(&self, search: &Search<'_>, steps: Steps, taken: &mut LimitUsage) -> Result<Vec<Series>, QueryError> {
        let mut inner = |inner: &Self| inner.series(search, steps, taken);
        let all = match self {
            Self::Number(value) | Self::Vector(value) => {
                vec![Series { labels: Labels::new(), values: vec![Some(*value); steps.count] }]
            }
            Self::Window(window) => window.evaluate(search, steps, taken)?,
            Self::Aggregate(aggregation, grouping, of) => {
                let groups = grouping.split(inner(of)?).into_iter();
                match *aggregation {
                    Aggregation::Fold(fold) => groups.map(|(labels, group)| folded(labels, &group, fold)).collect(),
                    Aggregation::First { count, is_descending } => {
                        groups.flat_map(|(_, group)| first(group, count, is_descending)).collect()
                    }
                }
            }
            Self::Binary(left, operator, matching, right) => match (&**left, &**right) {
                (Self::Number(left), _) => mapped(inner(right)?, |value| operator.apply(*left, value, value)),
                (_, Self::Number(right)) => mapped(inner(left)?, |value| operator.apply(value, *right, value)),
                _ if operator.is_of_sets() => operator.select(inner(left)?, matching, inner(right)?)?,
                _ => operator.pair(inner(left)?, matching, inner(right)?)?,
            },
        };
        search.check_cancelled()?;
        Ok(all)
    }
}

impl Operator {
    fn is_of_sets(self) -> bool {
        matches!(self, Self::And | Self::Or | Self::Unless)
    }

    /// Applies the operator to two values. `kept` is the result of a comparison that holds.
    fn apply(self, left: f64, right: f64, kept: f64) -> Option<f64> {
        match self {
            Self::Arithmetic(calculate) => Some(calculate(left, right)),
            Self::Compare { compare, is_bool: true } => Some(f64::from(compare(&left, &right))),
            Self::Compare { compare, is_bool: false } => compare(&left, &right).then_some(kept),
            Self::And | Self::Or | Self::Unless => None,
        }
    }

    /// Applies the operator with one-to-one vector matching.
    fn pair(self, left: Vec<Series>, matching: &Grouping, right: Vec<Series>) -> Result<Vec<Series>, QueryError> {
        let (mut right, mut pairs) = (matching.split(right), Vec::new());
        for (labels, left) in matching.split(left) {
            let Some(right) = right.remove(&labels) else { continue };
            let both = merged(&left)?.into_iter().zip(merged(&right)?);
            pairs.push(Series { labels, values: both.map(|(left, right)| self.apply(left?, right?, left?)).collect() });
        }
        Ok(pairs)
    }

    /// The set operators `and`, `unless` and `or`: values of one side are kept or dropped by whether the other side has
    /// any.
    fn select(self, left: Vec<Series>, matching: &Grouping, right: Vec<Series>) -> Result<Vec<Series>, QueryError> {
        let (mut filtered, other_side) = if matches!(self, Self::Or) { (right, left) } else { (left, right) };
        let mut present = BTreeMap::new();
        for Series { labels, values } in &other_side {
            let steps = present.entry(matching.of(labels)).or_insert_with(|| vec![false; values.len()]);
            steps.iter_mut().zip(values).for_each(|(is_present, value)| *is_present |= value.is_some());
        }
        for Series { labels, values } in &mut filtered {
            let present = present.get(&matching.of(labels));
            for (step, value) in values.iter_mut().enumerate() {
                value.take_if(|_| present.is_some_and(|present| present[step]) != matches!(self, Self::And));
            }
        }
        if !matches!(self, Self::Or) {
            return Ok(filtered);
        }
        filtered.extend(other_side);
        let alike = Grouping::EACH.split(filtered).into_iter();
        alike.map(|(labels, group)| Ok(Series { labels, values: merged(&group)? })).collect()
    }
}

/// The values of a group in which no two series have one at the same step.
fn merged(group: &[Series]) -> Result<Values, QueryError> {
    let merge = |step: usize| {
        let mut values = group.iter().filter_map(|series| series.values[step]);
        match (values.next(), values.next()) {
            (value, None) => Ok(value),
            _ => refuse("multiple matches for labels: only one-to-one matching is supported"),
        }
    };
    (0..group[0].values.len()).map(merge).collect()
}

fn mapped(mut all: Vec<Series>, map: impl Fn(f64) -> Option<f64>) -> Vec<Series> {
    all.iter_mut().flat_map(|series| &mut series.values).for_each(|value| *value = value.and_then(&map));
    all
}

fn folded(labels: Labels, group: &[Series], fold: Fold) -> Series {
    let at = |step: usize| {
        let mut bucket = Bucket::default();
        group.iter().filter_map(|series| series.values[step]).for_each(|value| bucket.add(Bucket::of(value), fold));
        bucket.result(fold)
    };
    Series { labels, values: (0..group[0].values.len()).map(at).collect() }
}

/// Keeps the first `count` values of each step, and orders the series by their last step.
fn first(mut group: Vec<Series>, count: usize, is_descending: bool) -> Vec<Series> {
    let order = |left: Option<f64>, right: Option<f64>| -> Ordering {
        let number = |value: Option<f64>| value.filter(|value| !value.is_nan());
        match (number(left), number(right)) {
            (Some(left), Some(right)) if is_descending => right.total_cmp(&left),
            (Some(left), Some(right)) => left.total_cmp(&right),
            // Numbers come before NaN, and NaN before a gap.
            (one, other) => (one.is_none(), left.is_none()).cmp(&(other.is_none(), right.is_none())),
        }
    };
    for step in 0..group[0].values.len() {
        group.sort_by(|left, right| order(left.values[step], right.values[step]));
        group.iter_mut().skip(count).for_each(|series| series.values[step] = None);
    }
    group
}
