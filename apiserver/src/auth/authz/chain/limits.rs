//! Limits of authorization webhooks (I11), each with its reason.

use std::time::Duration;

/// Cached decisions per webhook. Upstream's value.
pub const CACHED_DECISIONS: usize = 8192;
/// Characters of a webhook's reason that are kept, which bounds the cache's memory.
pub const REASON_CHARACTERS: usize = 1024;
/// Longest `timeout` of a webhook, and that of one configured by flags. Upstream's value.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// Match conditions per webhook. Upstream's value.
pub const MATCH_CONDITIONS: usize = 64;
/// Threads that wait for a webhook in synchronous checks: half of the runtime's pool. One tenant gets half of them.
pub const WAITING_THREADS: usize = 256;
/// After a timeout, synchronous checks apply the failure policy without a call for this long. A request may make one for
/// each namespace, and cannot be cancelled meanwhile.
pub const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(1);
/// A failing webhook is logged at most this often.
pub const LOG_INTERVAL: Duration = Duration::from_secs(10);
