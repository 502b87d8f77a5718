//! The data model that storage and queries share: labels, samples, label matchers, and the [`Source`] interface between
//! the two.

use std::fmt;
use std::io;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use pintle_base::regex_size;
use regex::{Regex, RegexBuilder};

use crate::limits::PATTERN_BYTES;
use crate::pattern::{check_weight, weight};

/// The label that holds the name of a metric.
pub const NAME: &str = "__name__";

/// Milliseconds since 1970.
pub type Millis = i64;

/// The label set that identifies a series.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Labels(Vec<(Arc<str>, Arc<str>)>); // sorted by name, each name once, no empty value

impl Labels {
    /// The value of a label; empty if it is not there, as in Prometheus.
    pub fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |index| &self.0[index].1)
    }

    /// Sets a label. An empty value removes it.
    pub fn set(&mut self, name: &str, value: &str) {
        match (self.find(name), value.is_empty()) {
            (Ok(index), true) => drop(self.0.remove(index)),
            (Ok(index), false) => self.0[index].1 = value.into(),
            (Err(_), true) => (),
            (Err(index), false) => self.0.insert(index, (name.into(), value.into())),
        }
    }

    /// Keeps the labels whose names `keep` accepts.
    pub fn retain(&mut self, mut keep: impl FnMut(&str) -> bool) {
        self.0.retain(|(name, _)| keep(name));
    }

    /// Names and values, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| (**other).cmp(name))
    }
}

/// If a name occurs twice, the first label wins.
impl<N: Into<Arc<str>>, V: Into<Arc<str>>> FromIterator<(N, V)> for Labels {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut pairs: Vec<(Arc<str>, Arc<str>)> =
            pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        pairs.sort_by(|a, b| a.0.cmp(&b.0));
        pairs.dedup_by(|a, b| a.0 == b.0);
        pairs.retain(|(_, value)| !value.is_empty());
        Self(pairs)
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<String> = self.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
        write!(out, "{{{}}}", pairs.join(", "))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    pub at: Millis,
    pub value: f64,
}

impl Sample {
    /// The staleness marker, which ends a series: the same NaN that Prometheus uses.
    pub const STALE: f64 = f64::from_bits(0x7ff0_0000_0000_0002);

    pub fn is_stale(&self) -> bool {
        self.value.to_bits() == Self::STALE.to_bits()
    }
}

/// A label matcher. A missing label has the empty value.
#[derive(Clone, Debug)]
pub struct Matcher {
    pub name: String,
    pub test: Test,
    pub is_negated: bool,
}

#[derive(Clone, Debug)]
pub enum Test {
    Equals(String),
    /// Anchored at both ends.
    Matches(Regex),
}

impl Test {
    /// Compiles an anchored regular expression.
    ///
    /// # Errors
    /// If `pattern` is invalid or too large.
    pub fn pattern(pattern: &str) -> Result<Self, regex::Error> {
        check_weight(weight(pattern)).map_err(regex::Error::Syntax)?;
        let build = |text: &str| RegexBuilder::new(text).size_limit(PATTERN_BYTES).build();
        // Compile it alone first: `a)|(b` is invalid, but would be valid inside the anchoring group.
        regex_size::fit(pattern, build)?;
        regex_size::fit(&format!("^(?s:{pattern})$"), build).map(Self::Matches)
    }
}

impl Matcher {
    pub fn equals(name: &str, value: &str) -> Self {
        Self { name: name.to_owned(), test: Test::Equals(value.to_owned()), is_negated: false }
    }

    pub fn accepts(&self, value: &str) -> bool {
        let holds = match &self.test {
            Test::Equals(wanted) => wanted == value,
            Test::Matches(pattern) => pattern.is_match(value),
        };
        holds != self.is_negated
    }
}

/// The storage that queries read series from. Both methods run until `each` breaks, and yield each series once, in no
/// order.
pub trait Source {
    /// Visits the series that all `matchers` accept, each with its samples within `time`: at least one, in ascending
    /// time order, staleness markers included.
    ///
    /// # Errors
    /// File system errors.
    fn select(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels, &[Sample]) -> ControlFlow<()>,
    ) -> io::Result<()>;

    /// Visits only the labels of those series. Series that ended or began within a few hours of `time` may be included.
    ///
    /// # Errors
    /// File system errors.
    fn series(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels) -> ControlFlow<()>,
    ) -> io::Result<()>;
}
