//! Bounds and times of encryption (I11), each with its reason.

use std::time::Duration;

/// Poll interval for a KMS plugin's status, while it is healthy and while it is not. Upstream's values.
pub const STATUS_EVERY: Duration = Duration::from_secs(60);
pub const STATUS_AGAIN: Duration = Duration::from_secs(10);
/// How long a data encryption key (DEK) may encrypt after the plugin last confirmed its key ID. Upstream's value: a
/// later migration to a new key either uses that key or fails.
pub const DEK_VALIDITY: Duration = Duration::from_secs(180);
/// TTL and size of the cache of unwrapped DEKs. There is one DEK per server start and per plugin key. The TTL is
/// upstream's.
pub const DEK_CACHE_TTL: Duration = Duration::from_secs(24 * 3600);
pub const DEK_CACHE_SIZE: usize = 10_000;
/// Backoff after a plugin did not respond or rejected a key, so that a list that needs it fails quickly.
pub const PAUSE: Duration = Duration::from_secs(3);
/// Largest plugin message: twice the sum of the following limits, which are upstream's.
pub const MESSAGE_BYTES: usize = 2 * (ANNOTATIONS_BYTES + KEY_ID_BYTES + WRAPPED_BYTES);
pub const KEY_ID_BYTES: usize = 1024;
pub const WRAPPED_BYTES: usize = 1024;
pub const ANNOTATIONS_BYTES: usize = 32 * 1024;
