//! The words that storage and queries share: labels, samples, matchers, and the [`Source`] that stands between the two.

use std::fmt;
use std::io;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use crate::pattern::{check_weight, weight};

/// The label that holds the name of a metric.
pub const NAME: &str = "__name__";

/// Bytes of a compiled regular expression. Grafana writes a thousand names of pods into one.
const PATTERN_BYTES: usize = 4 << 20;

/// Milliseconds since 1970.
pub type Millis = i64;

/// What names a series.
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

/// Of two labels with one name, the first counts.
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
    /// The value that says that a series has ended: the NaN that Prometheus takes for it.
    pub const STALE: f64 = f64::from_bits(0x7ff0_0000_0000_0002);

    pub fn is_stale(&self) -> bool {
        self.value.to_bits() == Self::STALE.to_bits()
    }
}

/// A condition on one label. A label that is not there has the empty value.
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
    /// # Errors
    /// If `pattern` is no regular expression, or too large a one.
    pub fn pattern(pattern: &str) -> Result<Self, regex::Error> {
        check_weight(weight(pattern)).map_err(regex::Error::Syntax)?;
        // By itself first: `a)|(b` is only wrong without the brackets around it.
        RegexBuilder::new(pattern).size_limit(PATTERN_BYTES).build()?;
        RegexBuilder::new(&format!("^(?s:{pattern})$")).size_limit(PATTERN_BYTES).build().map(Self::Matches)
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

/// Where queries find series. Both calls go on until `each` breaks, and give each series once, in no order.
pub trait Source {
    /// The series that all `matchers` accept, each with its samples within `time`: at least one, in rising order of time, stale ones among them.
    ///
    /// # Errors
    /// That of the file system.
    fn select(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels, &[Sample]) -> ControlFlow<()>,
    ) -> io::Result<()>;

    /// The labels of those series alone. Series that ended or began within a few hours of `time` may be among them.
    ///
    /// # Errors
    /// That of the file system.
    fn series(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels) -> ControlFlow<()>,
    ) -> io::Result<()>;
}
