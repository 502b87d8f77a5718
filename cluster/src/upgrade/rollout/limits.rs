//! The bounds and intervals of a rollout (I11).

use std::time::Duration;

/// The largest package. A release has a small fraction of it.
pub const PACKAGE_BYTES: u64 = 1 << 30;
/// The part of a package in one request: well below the API's limit, and brief on a connection that has heartbeats, too.
pub const CHUNK_BYTES: u64 = 1 << 20;
/// The disk space that a rollout leaves free.
pub const DISK_RESERVE_BYTES: u64 = 256 << 20;
/// The timeout of one request for a chunk or an order.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a server keeps a package that no running rollout uses, so that a repeated command needs no upload.
pub const PACKAGE_RETENTION: Duration = Duration::from_secs(3600);
/// Nodes that fetch and check the package at the same time.
pub(super) const PARALLEL_DOWNLOADS: usize = 20;
/// The most nodes that may install at the same time.
pub const PARALLEL_NODES: usize = 100;
/// The range of a rollout's timeout. Less would not outlast the time for which a new build must stay ready.
pub const SHORTEST_TIMEOUT: Duration = Duration::from_secs(30);
pub const LONGEST_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long a rollout waits for a machine's first report, and for the cluster to be healthy again.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// How often a command records that it still drives its rollout.
pub(super) const DRIVEN_INTERVAL_SECONDS: u64 = 10;
/// A rollout without such a record for this long has lost its command.
pub(super) const ABANDONED_SECONDS: u64 = 30;
/// How long `pintle status` mentions a stopped rollout although all machines run the same build.
pub(super) const NOTICE_SECONDS: u64 = 24 * 3600;
/// The longest text in a report. Nodes write them, and the store keeps them.
pub(super) const REPORT_CHARS: usize = 600;
