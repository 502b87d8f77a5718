//! The bounds of this crate.

use std::time::Duration;

/// The timeout of one operation. It is long because the kernel serialises all network changes with one lock.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// How often a list is requested if the table changes while it is read. After that the last result is used, as by `ip`.
pub(crate) const DUMP_ATTEMPTS: usize = 3;
