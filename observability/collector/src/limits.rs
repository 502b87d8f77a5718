//! The bounds of this crate (I11).

use std::time::Duration;

/// The smallest size of a kind of records that is kept at all: a few of its files.
pub const LEAST_BYTES: u64 = 8 << 20;
/// Free bytes of the disk below which nothing is added: the store needs them more.
pub const RESERVE_BYTES: u64 = 512 << 20;
/// Audit events that wait on their own server for the others: hours of a busy cluster.
pub const AUDIT_SPOOL_BYTES: u64 = 64 << 20;
/// Pause before files that could not be opened are tried again.
pub const OPEN_AGAIN: Duration = Duration::from_secs(30);
/// Time between two syncs of an archive. What a power cut takes of it is collected again.
pub const ARCHIVE_SYNC: Duration = Duration::from_secs(10);

/// Series that get samples: those of some 50,000 pods.
pub const SERIES: usize = 1_000_000;
/// Series of one node, so that no node takes the room of the others: ten times those of 110 pods.
pub const NODE_SERIES: usize = 30_000;
/// The text of one target's metrics.
pub const SCRAPE_BYTES: usize = 16 << 20;
/// A sample that was measured this near to its scrape counts as measured then, which costs no bytes.
pub const SAME_TIME_MILLIS: i64 = 500;
/// Time for one answer of a node or server.
pub const ANSWER: Duration = Duration::from_secs(10);
/// Time between two looks for nodes and servers that have come or gone.
pub const TARGETS_LOOK: Duration = Duration::from_secs(2);

/// Time between two looks for what other servers have of the time in which this one was down.
pub const GAPS_LOOK: Duration = Duration::from_secs(300);
/// One piece of it, and the time for that piece.
pub const EXPORT_BYTES: usize = 64 << 20;
pub const EXPORT_ANSWER: Duration = Duration::from_secs(60);

/// Pause between two pulls of lines: after one that brought some, and at most after those that brought none.
pub const PULL_BUSY: Duration = Duration::from_secs(1);
pub const PULL_QUIET: Duration = Duration::from_secs(4);
/// The longest pause for a target that keeps no lines, such as a simulated node; in a large cluster ten rounds of all nodes.
pub const PULL_ABSENT: Duration = Duration::from_secs(120);
/// Nodes that a server asks for lines in a second; in a larger cluster each is asked less often.
pub const PULLS_A_SECOND: u32 = 50;
/// Pages that are on their way, and that are being stored. A page has 1 MB, and tens of MB when unpacked.
pub const PULLS: usize = 16;
pub const APPENDS: usize = 2;
/// Events that are listed or stored at once.
pub const EVENTS: usize = 500;
/// Pause after a few of them, so that a flood is stored in few appends.
pub const EVENTS_GATHER: Duration = Duration::from_millis(100);

/// Queries in work, each in a thread that yields to the rest of the server; others wait.
pub const QUERIES: usize = 2;
pub const QUERY_NICENESS: i32 = 10;
/// The longest time of one query; Grafana gives up then, too.
pub const QUERY_TIME: Duration = Duration::from_secs(30);

/// Time for a leader to confirm a read: more than an election takes.
pub const LEADER_ANSWER: Duration = Duration::from_secs(2);
/// Time for a server to say how it is, with that.
pub const STANDING_ANSWER: Duration = Duration::from_secs(3);
pub const STANDING_BYTES: usize = 1 << 20;
/// An alert that goes on is sent again after this time, as Alertmanager does.
pub const ALERT_REPEAT: Duration = Duration::from_secs(4 * 3600);
/// Names in the message of an alert; the rest is counted.
pub const ALERT_NAMES: usize = 5;
