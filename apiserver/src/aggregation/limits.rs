//! Limits of calls to aggregated API servers (I11), each with its reason.

use std::time::Duration;

/// Connect timeout of a proxied request: enough for a new agent session and a handshake, with some margin.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the aggregator's own requests. Upstream's value.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for an OpenAPI document, which can take seconds to build. Upstream's value.
pub const OPENAPI_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval of the periodic availability check. Upstream's value.
pub const CHECK_PERIOD: Duration = Duration::from_secs(30);
/// Concurrent attempts per availability check, each picking its own endpoint. One success is enough. Upstream's value.
pub const CHECK_TRIES: usize = 5;
/// Refresh interval of the discovery and OpenAPI documents. Upstream's value.
pub const DOCUMENTS_PERIOD: Duration = Duration::from_secs(60);
/// Minimum and maximum of the exponential backoff after failures.
pub const RETRY: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(15)];
