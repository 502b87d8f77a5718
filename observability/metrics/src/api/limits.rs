//! The limits of requests for labels or series. Those of queries are in [`crate::promql::limits`].

/// Values of `match[]` in a request. Each is a pass over the index; Grafana sends one.
pub const SELECTORS: usize = 64;

/// Bytes of the names, values or series in a response: some 100,000 series.
pub const LISTED_BYTES: usize = 48 << 20;

/// Bytes of a response as JSON: a million points, such as 1,000 series of 1,000 steps.
pub(crate) const RESPONSE_BYTES: usize = 32 << 20;
