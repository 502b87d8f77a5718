//! Limits of webhook calls (I11), each with its reason.

use std::time::Duration;

/// Largest response: a base64 patch that replaces the largest object, plus escapes. The OpenAPI document of a large API
/// server fits too. Upstream has no limit.
pub const RESPONSE_BYTES: usize = 6 * 1024 * 1024;
/// Bytes of a response that are quoted in an error. Upstream's value.
pub const SHOWN_BYTES: usize = 2048;
/// Concurrent calls per server: a tenth of the write permits, so that a hanging webhook cannot take them all.
pub const CALLS: usize = 100;
/// Further calls queue, as long as the server has responded to any call within this time.
pub const SILENCE: Duration = Duration::from_secs(5);
/// Connections to one server kept for the next call. More are only used in bursts.
pub const IDLE_CONNECTIONS: usize = 16;
/// Idle timeout of a pooled connection. Go's value.
pub const IDLE_TIME: Duration = Duration::from_secs(90);
/// Servers whose connections are cached; the least recently used is evicted. Upstream's value.
pub const SERVERS: usize = 200;
/// Redirects that a request for an issuer's documents follows, about as many as Go's client.
pub(super) const REDIRECTS: usize = 10;
/// Milliseconds between the attempts of a call that is retried: upstream's half second, growing by half.
pub(super) const RETRY_BACKOFF: [u64; 4] = [500, 750, 1125, 1688];
