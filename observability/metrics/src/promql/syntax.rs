//! The syntax tree of a query, between the parser and the evaluator.
//!
//! A tree from the parser is at most [`super::limits::DEPTH`] high, and every operand has the type that its operator
//! requires.

use std::collections::BTreeSet;

use regex::Regex;

use super::functions::{Body, Function};
use crate::series::{Labels, Matcher, Millis, NAME, Test};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Scalar,
    Text,
    /// A string that the parser compiles as a regular expression.
    Pattern,
    Vector,
    Matrix,
}

pub(super) enum Expr {
    Number(f64),
    Text(String),
    Pattern(Regex),
    Select(Selector),
    Range(Selector, Millis),
    Subquery(Box<Subquery>),
    Negate(Box<Expr>),
    Call(&'static Function, Vec<Expr>),
    Aggregate(Box<Aggregate>),
    Binary(Box<Binary>),
}

#[derive(Default)]
pub(super) struct Selector {
    pub matchers: Vec<Matcher>,
    pub shift: Shift,
}

/// The modifiers `@` and `offset`.
#[derive(Clone, Copy, Default)]
pub(super) struct Shift {
    pub at: Option<Millis>,
    pub offset: Option<Millis>,
}

pub(super) struct Subquery {
    pub inner: Expr,
    pub range: Millis,
    pub step: Millis,
    pub shift: Shift,
}

pub(super) struct Aggregate {
    pub aggregator: Aggregator,
    pub grouping: Grouping,
    pub parameter: Option<Expr>,
    pub inner: Expr,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Aggregator {
    Sum,
    Avg,
    Min,
    Max,
    Count,
    Group,
    Stddev,
    Stdvar,
    Quantile,
    Topk,
    Bottomk,
    CountValues,
}

/// The grouping or matching labels: `by` and `on` list them, `without` and `ignoring` list the others.
pub(super) struct Grouping {
    pub names: BTreeSet<String>,
    pub keeps_named: bool,
}

pub(super) struct Binary {
    pub operator: Operator,
    pub left: Expr,
    pub right: Expr,
    pub is_bool: bool,
    pub matching: Grouping,
    /// The side of `group_left` or `group_right`, and the labels that it takes from the other side.
    pub many: Option<(Side, BTreeSet<String>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
}

#[derive(Clone, Copy)]
pub(super) enum Operator {
    Arithmetic(fn(f64, f64) -> f64),
    Comparison(fn(f64, f64) -> bool),
    And,
    Or,
    Unless,
}

impl Type {
    pub fn name(self) -> &'static str {
        match self {
            Self::Scalar => "scalar",
            Self::Text | Self::Pattern => "string",
            Self::Vector => "instant vector",
            Self::Matrix => "range vector",
        }
    }
}

impl Expr {
    pub fn kind(&self) -> Type {
        match self {
            Self::Number(_) => Type::Scalar,
            Self::Text(_) => Type::Text,
            Self::Pattern(_) => Type::Pattern,
            Self::Range(..) | Self::Subquery(_) => Type::Matrix,
            Self::Negate(inner) => inner.kind(),
            Self::Call(function, _) if matches!(function.body, Body::OfTime(_) | Body::Scalar) => Type::Scalar,
            Self::Binary(binary) if binary.right.kind() == Type::Scalar => binary.left.kind(),
            Self::Select(_) | Self::Call(..) | Self::Aggregate(_) | Self::Binary(_) => Type::Vector,
        }
    }

    /// The value of a string; empty for anything else.
    pub fn text(&self) -> &str {
        if let Self::Text(text) = self { text } else { "" }
    }

    pub fn height(&self) -> usize {
        1 + self.operands().into_iter().map(Self::height).max().unwrap_or(0)
    }

    /// Whether the query specifies the order of its result series.
    pub fn sorts(&self) -> bool {
        match self {
            Self::Call(function, _) if matches!(function.body, Body::Sort { .. }) => true,
            Self::Aggregate(aggregate) => matches!(aggregate.aggregator, Aggregator::Topk | Aggregator::Bottomk),
            _ => self.operands().into_iter().any(Self::sorts),
        }
    }

    pub fn operands(&self) -> Vec<&Self> {
        match self {
            Self::Number(_) | Self::Text(_) | Self::Pattern(_) | Self::Select(_) | Self::Range(..) => Vec::new(),
            Self::Subquery(subquery) => vec![&subquery.inner],
            Self::Negate(inner) => vec![inner],
            Self::Call(_, arguments) => arguments.iter().collect(),
            Self::Aggregate(aggregate) => aggregate.parameter.iter().chain([&aggregate.inner]).collect(),
            Self::Binary(binary) => vec![&binary.left, &binary.right],
        }
    }
}

impl Shift {
    /// The time that a selector looks at for the step at `time`.
    pub fn apply(self, time: Millis) -> Millis {
        self.at.unwrap_or(time) - self.offset.unwrap_or(0)
    }
}

impl Grouping {
    /// The grouping key of `labels`. It includes the metric name only if that is listed.
    pub fn key(&self, labels: &Labels) -> Labels {
        let mut key = labels.clone();
        key.retain(|name| self.names.contains(name) == self.keeps_named && (self.keeps_named || !is_naming(name)));
        key
    }
}

/// Whether a label is the metric's name, type or unit.
pub(super) fn is_naming(label: &str) -> bool {
    matches!(label, NAME | "__type__" | "__unit__")
}

/// The value that `matcher` requires, if it is of the form `name="value"`.
pub(super) fn wanted(matcher: &Matcher) -> Option<&str> {
    match &matcher.test {
        Test::Equals(value) if !matcher.is_negated => Some(value),
        _ => None,
    }
}

/// The one metric that `matchers` can find, if they name it.
pub(super) fn metric(matchers: &[Matcher]) -> Option<&str> {
    matchers.iter().filter(|matcher| matcher.name == NAME).find_map(wanted)
}
