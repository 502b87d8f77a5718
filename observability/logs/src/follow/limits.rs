//! The limits of the follower.

use std::time::Duration;

use crate::batch::{BATCH_BYTES, LINE_BYTES, STREAMS};

/// Interval between passes over all files. A pass syncs at most once.
pub(super) const PERIOD: Duration = Duration::from_secs(1);
/// A pass begins no further turn after this time, so that the next one is on time.
pub(super) const PASS_TIME: Duration = Duration::from_millis(800);
/// A pass ends when its buffered compressed batches reach this size, or a quarter of the spool's.
pub(super) const PASS_BYTES: u64 = 8 << 20;
/// Timeout for flushing lines when a pod is removed or the agent stops.
pub(super) const CATCH_UP_TIME: Duration = Duration::from_secs(5);
/// Maximum callers that wait for a pass: many times the pods of a node.
pub(super) const CALLERS: usize = 4096;

/// Bytes read from one container before the next has its turn. Half of it holds the longest line with the CRI prefixes
/// of its parts.
pub(super) const TURN_BYTES: usize = 4 * LINE_BYTES;
/// Containers with a smaller backlog than this go before those that flood.
pub(super) const MODEST_BYTES: u64 = 64 << 10;
/// A batch ends at this size. The turn that crosses it adds twice [`TURN_BYTES`] at most.
pub(super) const BATCH_GOAL_BYTES: usize = BATCH_BYTES / 4;
/// Overhead of a stream in a batch, besides its lines and labels, so that a batch stays below [`STREAMS`].
pub(super) const STREAM_BYTES: usize = 2 * BATCH_GOAL_BYTES / STREAMS;
/// Labels that `describe` may add: a stream has 16, and four are the follower's.
pub(super) const DESCRIBED_LABELS: usize = 12;

/// An unfinished line is emitted as it is when it has not grown for this long.
pub(super) const SILENCE: Duration = Duration::from_secs(3);
/// How long the runtime may write to a rotated file after it has created the next one.
pub(super) const HANDOVER: Duration = Duration::from_millis(500);
/// The coarsest timestamp granularity of a file system: a change within it may leave a file's mtime unchanged.
pub(super) const TIME_STEP: Duration = Duration::from_secs(1);
/// The first bytes of a file distinguish it from an earlier one with the same inode, since they begin with a nanosecond
/// timestamp.
pub(super) const HEAD_BYTES: usize = 128;
/// Maximum entries followed in one directory: ten times the pods of a large node.
pub(super) const ENTRIES: usize = 5000;
/// How often a directory is listed in one pass while its files are being renamed.
pub(super) const LISTINGS: usize = 3;
