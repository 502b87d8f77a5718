//! The bounds and intervals of the protocols (I11).

use std::time::Duration;

/// Seconds after which the kernel removes `api-address`, unless the leader renews it.
pub(crate) const ADDRESS_LEASE_SECONDS: u32 = 3;
/// How often the leader renews `api-address`.
pub(crate) const ADDRESS_RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new leader announces `api-address` frequently, and how often. This outlasts the time in which the previous
/// holder may answer ARP requests.
pub(crate) const ADDRESS_TAKEOVER: Duration = Duration::from_secs(ADDRESS_LEASE_SECONDS as u64 + 2);
pub(crate) const ADDRESS_TAKEOVER_INTERVAL: Duration = Duration::from_millis(250);
/// How often the leader announces `api-address` afterwards. During a partition, neighbours may have learned another
/// holder.
pub(crate) const ADDRESS_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
