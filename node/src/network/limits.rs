//! The bounds of the tasks that follow the host's network settings, with their reasons (I11).

use std::time::Duration;

/// How often the host's resolvers and MTU are read. DHCP clients and VPNs change them without notice.
pub(crate) const HOST_POLL: Duration = Duration::from_secs(2);
/// How long pods are checked after a change of the MTU. A sandbox that was being created still gets the old one.
pub(crate) const MTU_SETTLE: Duration = Duration::from_secs(60);
/// The interval of those checks, and of retries for a pod whose MTU could not be set. Each may scan all processes.
pub(crate) const MTU_RECHECK: Duration = Duration::from_secs(10);
/// How often the Event of a lasting network problem is repeated, because Events expire and can be lost.
pub(crate) const WARNING_REPEAT: Duration = Duration::from_secs(300);
/// Objects that get an Event from one node about its ports, so that they do not fill the queue of Events.
pub(crate) const PORT_WARNINGS: usize = 64;
/// Timeout for asking systemd about the ports of ssh. Changes of Services wait for it.
pub(crate) const SYSTEMD_QUERY: Duration = Duration::from_secs(5);
/// Entries in a Node's annotation of ports in use, which every agent watches.
pub(crate) const PORTS_IN_USE: usize = 256;
/// Longest backoff after `conntrack` failed. Until a retry succeeds, a UDP client may be sent to a removed pod.
pub(crate) const CONNTRACK_RETRY: Duration = Duration::from_secs(30);
/// Removed ports whose conntrack entries wait for such a retry. The entries of further ones stay until they are idle.
pub(crate) const CONNTRACK_REMOVED_PORTS: usize = 4096;
/// `conntrack` processes that run at once for an unreachable node, to finish before clients repeat their SYNs.
pub(crate) const CONNTRACK_PROCESSES: usize = 4;
/// Delay before the conntrack entries of unanswered SYNs to a removed endpoint are deleted. Its pod may still answer.
pub(crate) const CONNTRACK_HANDSHAKE_DELAY: Duration = Duration::from_millis(500);
/// How long a sandbox waits for one that began without a quorum. A hung one must not block the other pods.
pub(crate) const CURSOR_WAIT: Duration = Duration::from_secs(5);
