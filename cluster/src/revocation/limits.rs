//! Limits of revocations.

use std::time::Duration;

/// How long a revocation waits for the other servers to apply it, before it names those that have not.
pub(super) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often it asks them meanwhile.
pub(super) const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(100);
/// How often a server looks for removed servers, to revoke their certificates.
pub(super) const MEMBER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
