//! The limits of this crate (I11).

use std::time::Duration;

/// The smallest non-zero size limit for one kind of data: a few of its files.
pub const LEAST_BYTES: u64 = 8 << 20;
/// The free disk space below which nothing is written, because the store needs it more.
pub const RESERVE_BYTES: u64 = 512 << 20;
/// The size of the spool in which a server's audit events wait to be pulled: hours of a busy cluster.
pub const AUDIT_SPOOL_BYTES: u64 = 64 << 20;
/// The delay before opening a storage directory is retried.
pub const OPEN_RETRY: Duration = Duration::from_secs(30);
/// The interval between syncs of an archive. Lines lost in a power cut are pulled again.
pub const ARCHIVE_SYNC: Duration = Duration::from_secs(10);

/// The maximum number of active series: enough for about 50,000 pods.
pub const SERIES: usize = 1_000_000;
/// The maximum number of series per node, so that no node crowds out the others: ten times those of 110 pods.
pub const NODE_SERIES: usize = 30_000;
/// The size limit of one scrape response.
pub const SCRAPE_BYTES: usize = 16 << 20;
/// A sample this close to its scrape time gets the scrape's timestamp, which takes no extra bytes.
pub const SAME_TIME_MILLIS: i64 = 500;
/// The timeout of one request to a node or server.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval of target discovery.
pub const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);

/// The interval between attempts to backfill gaps from other servers.
pub const BACKFILL_INTERVAL: Duration = Duration::from_secs(300);
/// The size limit and timeout of one backfill request.
pub const EXPORT_BYTES: usize = 64 << 20;
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two log pulls: after one that returned lines, and at most after empty ones.
pub const PULL_BUSY: Duration = Duration::from_secs(1);
pub const PULL_QUIET: Duration = Duration::from_secs(4);
/// The longest pause for a target without a spool, such as a simulated node. In a large cluster it is ten rounds of all
/// nodes.
pub const PULL_ABSENT: Duration = Duration::from_secs(120);
/// The number of nodes that a server pulls from per second. In a larger cluster each is pulled less often.
pub const PULLS_A_SECOND: u32 = 50;
/// The number of pages in flight, and of pages being stored. A page has 1 MB, and tens of MB when decompressed.
pub const PULLS: usize = 16;
pub const APPENDS: usize = 2;
/// Events that are listed or stored at once.
pub const EVENTS: usize = 500;
/// The pause after a small batch of Events, so that a flood is stored in few appends.
pub const EVENTS_GATHER: Duration = Duration::from_millis(100);

/// The number of concurrent queries, each in a low-priority thread. Others wait.
pub const QUERIES: usize = 2;
pub const QUERY_NICENESS: i32 = 10;
/// The query timeout, which matches Grafana's.
pub const QUERY_TIME: Duration = Duration::from_secs(30);

/// The timeout for a leader to confirm a read; longer than an election takes.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a server's health report, which includes that read.
pub const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
pub const HEALTH_BYTES: usize = 1 << 20;
/// The repeat interval of notifications for an alert that keeps firing, as in Alertmanager.
pub const ALERT_REPEAT: Duration = Duration::from_secs(4 * 3600);
/// The number of names listed in an alert's message; the rest are counted.
pub const ALERT_NAMES: usize = 5;
