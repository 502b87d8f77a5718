//! What bounds a request for labels or series. Queries have [`crate::promql::limits`].

/// Values of `match[]` in a request. Each is a pass over the index; Grafana sends one.
pub const SELECTORS: usize = 64;

/// Bytes of the names, values or series in an answer: some 100,000 series.
pub const LISTED_BYTES: usize = 48 << 20;
