//! The limits of a query, each with its reason.

use crate::batch::LINE_BYTES;

/// Maximum length of a query. A Grafana variable that expands to 500 pods fits.
pub(crate) const QUERY_BYTES: usize = 32 << 10;
/// Maximum nesting of brackets in a query, and of JSON objects in a line. Both are parsed recursively.
pub(crate) const DEPTH: usize = 32;
/// Matchers, stages, names and operands of a query. Bounds the work for each line, and the depth of a chain such as
/// `1 + 1 + 1`.
pub(crate) const PARTS: usize = 256;
/// Total cost of the regular expressions of a query. A character class costs one part, since folding its case can take
/// milliseconds.
pub(crate) const REGEXP_PARTS: usize = 128;
/// Compiled bytes for one part. A usual expression costs one; a few letters such as `a{9999}` can cost many.
pub(crate) const REGEXP_PART_BYTES: usize = 64 << 10;
/// Each group of this many named captures adds the expression's cost once more.
pub(crate) const CAPTURES_OF_A_PART: usize = 4;
/// Maximum needles of a selection. The longest few exclude nearly everything that more would.
pub(crate) const NEEDLES: usize = 8;
/// Maximum bytes that parsers and formatters produce from one line. Nested names and templates multiply their input.
pub(crate) const ROW_BYTES: usize = 8 * LINE_BYTES;
/// Memory overhead of a label besides its text.
pub(crate) const LABEL_OVERHEAD_BYTES: usize = 48;
/// Maximum lines of a response, as in Loki.
pub(crate) const LINES: usize = 5_000;
/// Steps of a metric query after the first, as in Loki.
pub(crate) const STEPS: i64 = 11_000;
/// Maximum series of a query: both streams of each container of a large cluster.
pub(crate) const SERIES: usize = 50_000;
/// Series times steps of a query. A point takes 32 bytes while lines are counted.
pub(crate) const POINTS: usize = 2_000_000;
/// Bytes of the labels of all series of a query.
pub(crate) const SERIES_BYTES: usize = 64 << 20;
/// Selectors of one request for series. Each is a search of its own.
pub(crate) const SELECTORS: usize = 16;
/// Lines sampled for the mean line length in `index/stats`. This many lines of maximum length fit into one result of
/// the source.
pub(crate) const SAMPLED_LINES: usize = 100;
