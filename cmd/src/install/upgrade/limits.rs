//! The intervals and timeouts of a machine's part in an upgrade (I11).

use std::time::Duration;

/// How often a machine looks at its installer, and a new build at its own readiness.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed request to the servers.
pub(super) const RETRY: Duration = Duration::from_secs(3);
/// How often a machine that waits for its turn asks anyway. Nothing else tells a node that the rollout has ended.
pub(super) const ORDER_INTERVAL: Duration = Duration::from_secs(60);
/// Debounce, because other Nodes change often in a large cluster.
pub(super) const NODE_SETTLE: Duration = Duration::from_millis(250);
/// The timeout of one check of readiness.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a trial waits for the running server's word on the others. It covers two checks that time out.
pub(super) const CLEARANCE_TIMEOUT: Duration = Duration::from_secs(45);
/// The time in which a new binary must describe itself.
pub(super) const DESCRIBE_SECONDS: &str = "60";
/// The time for one run of dpkg, whose scripts may hang.
pub(super) const DPKG_SECONDS: &str = "600";
/// How long an installation waits for another user of dpkg, such as unattended-upgrades.
pub(super) const DPKG_LOCK_TIMEOUT: Duration = Duration::from_secs(120);
/// The most that a package may unpack to.
pub(super) const UNPACKED_BYTES: u64 = 4 << 30;
/// The largest description or control file in a package.
pub(super) const METADATA_BYTES: u64 = 64 << 10;
