//! The bounds of a query, each with its reason.

use crate::batch::LINE_BYTES;

/// Bytes of a query. A variable of Grafana that stands for 500 pods fits.
pub(crate) const QUERY_BYTES: usize = 32 << 10;
/// Brackets within brackets in a query, and objects within objects in a line. Both are read by recursion.
pub(crate) const DEPTH: usize = 32;
/// Matchers, stages, names and operands of a query. Bounds the work for each line, and the depth of a chain such as `1 + 1 + 1`.
pub(crate) const PARTS: usize = 256;
/// What the regular expressions of a query may cost together. A class costs one part, since folding its case can take milliseconds.
pub(crate) const REGEXP_PARTS: usize = 128;
/// Compiled bytes for one part. A usual expression costs one; a few letters such as `a{9999}` can cost many.
pub(crate) const REGEXP_PART_BYTES: usize = 64 << 10;
/// So many named captures make an expression cost its parts once more.
pub(crate) const CAPTURES_OF_A_PART: usize = 4;
/// Needles of a selection. The longest few leave out nearly all that more would.
pub(crate) const NEEDLES: usize = 8;
/// Bytes that parsers and formatters make of one line. Nested names and templates multiply what they are given.
pub(crate) const ROW_BYTES: usize = 8 * LINE_BYTES;
/// What a label takes in memory besides its text.
pub(crate) const LABEL_OVERHEAD_BYTES: usize = 48;
/// Lines of an answer, as in Loki.
pub(crate) const LINES: usize = 5_000;
/// Steps of a metric query after the first, as in Loki.
pub(crate) const STEPS: i64 = 11_000;
/// Series that a query counts into: both streams of each container of a large cluster.
pub(crate) const SERIES: usize = 50_000;
/// Series times steps of a query. A point takes 32 bytes while lines are counted.
pub(crate) const POINTS: usize = 2_000_000;
/// Bytes of the labels of all series of a query.
pub(crate) const SERIES_BYTES: usize = 64 << 20;
/// Selectors of one request for series. Each is a search of its own.
pub(crate) const SELECTORS: usize = 16;
/// Lines whose mean length stands for all in statistics. So many of the longest lines fit into one answer of the source.
pub(crate) const SAMPLED_LINES: usize = 100;
