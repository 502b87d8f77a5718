//! Limits of revocation on open connections.

use std::time::Duration;

/// How often an open request checks that its bearer token is not revoked.
pub(super) const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long the connection of a user who revokes their own certificate stays open for the response.
pub(super) const SELF_REVOCATION_GRACE: Duration = Duration::from_secs(4);
