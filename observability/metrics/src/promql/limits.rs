//! The limits on the time and memory of one query.

use crate::series::Millis;

#[doc(hidden)]
pub use crate::compat::promql_limits::*;

/// Maximum length of a query. Grafana puts a thousand pod names into one, more than once.
pub const QUERY_BYTES: usize = 512 << 10;

/// Tokens of a query. The longest queries of dashboards have some hundreds.
pub const TOKENS: usize = 10_000;

/// Levels of an expression, where each link of `a + b + c` is one. The parser and the evaluator recurse this deep.
pub const DEPTH: usize = 128;

/// Different regular expressions in a query. One can take megabytes when compiled.
pub const PATTERNS: usize = 32;

/// Capturing groups of a regular expression. Matching can take memory for each group in each state.
pub const PATTERN_GROUPS: usize = 32;

/// Steps of a range query after the first: the limit of Prometheus, which Grafana respects.
pub const STEPS: i64 = 11_000;

/// Steps of a subquery: half a year at 30 s, 4 MB for one series.
pub const SUBQUERY_STEPS: i64 = 525_600;

/// Samples that a query reads: 20,000 containers over a week are 400 million.
pub const SAMPLES_READ: u64 = 500_000_000;

/// Points that a query computes or looks at. Each takes a few nanoseconds.
pub const WORK: u64 = 4_000_000_000;

/// Work between two checks for cancellation: about a millisecond.
pub const WORK_BETWEEN_CHECKS: u64 = 200_000;

/// Bytes that the operators of a query hold at one time, and separately the bytes of its result. A point has 8, so
/// 10,000 series of 500 steps fit with their labels.
pub const BYTES_HELD: usize = 48 << 20;

/// Bytes of a label value that a query makes. Nested calls of `label_join` would double it each time.
pub const LABEL_BYTES: usize = 16 << 10;

/// The longest duration, 292 years, as in Prometheus.
pub const DURATION: Millis = i64::MAX / 1_000_000;

/// The farthest time on either side of 1970. Sums of it and of [`DEPTH`] durations cannot overflow.
pub const TIME: Millis = 1 << 60;

/// The default lookback delta: the age at which a sample no longer represents its series.
pub const LOOKBACK: Millis = 300_000;

/// The default step of a subquery: the default rule evaluation interval of Prometheus.
pub const SUBQUERY_STEP: Millis = 60_000;

/// The distance between the samples of a view in a range selector: the scrape interval.
pub const VIEW_STEP: Millis = 30_000;
