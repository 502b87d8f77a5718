//! The bounds of this crate.

use std::time::Duration;

/// The timeout of one operation. It is long because the kernel serialises all network changes with one lock.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// How often a list is requested if the table changes while it is read. After that the last result is used, as by `ip`.
pub(crate) const DUMP_ATTEMPTS: usize = 3;

/// Seconds after which the kernel removes `api-address` or a load balancer's address, unless its holder renews it.
pub(crate) const ADDRESS_LEASE_SECONDS: u32 = 3;
/// How often the holder renews such an address.
pub(crate) const ADDRESS_RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How often the holder announces the address after a move, a conflict or a link loss. One announcement may be lost.
pub(crate) const ADDRESS_BURST_INTERVAL: Duration = Duration::from_millis(250);
/// How often the holder announces the address otherwise. During a partition, neighbours may have learned another one.
pub(crate) const ADDRESS_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
/// How long another machine must use a held address before that is reported, and be silent before it is forgotten.
/// This is longer than a move, and than two intervals between the holder's probes.
pub(crate) const ADDRESS_CONFLICT: Duration = Duration::from_secs(13);
/// Bytes that the kernel may queue for a socket that announces addresses: a packet for each of a thousand.
pub(crate) const SEGMENT_BUFFER_BYTES: usize = 1 << 20;
/// Packets read from such a socket at a time, so that a flood cannot keep the holder from renewing.
pub(crate) const SEGMENT_PACKETS: usize = 4096;
