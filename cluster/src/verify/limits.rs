//! The bounds and intervals of scheduled verifications (I11).

use std::time::Duration;

/// The longest that a verification may take.
pub(super) const TIMEOUT: Duration = Duration::from_hours(1);
/// The time from a server's start to its first verification, in which it catches up and uploads.
pub(super) const START_DELAY: Duration = Duration::from_mins(10);
/// The pause after a failed verification. It doubles up to the interval, because each attempt downloads a backup.
pub(super) const FIRST_RETRY: Duration = Duration::from_mins(10);
/// How often the schedule is checked. It follows the wall clock, which may jump.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// The niceness of the verifying process. On a saturated CPU it still gets a tenth of what a server's thread gets.
pub(super) const NICENESS: i32 = 10;
/// The least memory limit of that process: enough for the write buffers of a store. It gets a quarter of the machine's
/// memory if that is more.
pub(super) const LEAST_MEMORY_BYTES: u64 = 512 << 20;
/// Disk space that it leaves free, beside the size of the store: more than the store's own reserve.
pub(super) const RESERVE_BYTES: u64 = 512 << 20;
/// The share of a disk that it leaves free, because a node evicts pods below that.
pub(super) const EVICTION_PERCENT: u64 = 5;
/// The temporary files, in multiples of the store's size. Snapshots are not compressed.
pub(super) const SPACE_FACTOR: u64 = 4;
/// How often it measures its memory and the free disk space.
pub(super) const WATCHDOG_INTERVAL: Duration = Duration::from_millis(100);
/// The older backups that it reads in each target, in bytes. Beyond this it reads a random choice.
pub(super) const CHECKED_BACKUP_BYTES: u64 = 2 << 30;
/// The unreadable files that one verification reports and repairs.
pub(super) const REPORTED_FILES: usize = 1000;
/// The longest error of a verification, which is stored in the server's record.
pub(super) const ERROR_CHARS: usize = 1500;

/// How often the leader looks for the newest restorable moment. Each time, all servers list their files.
pub(super) const LAG_CHECK_INTERVAL: Duration = Duration::from_mins(2);
/// The age of that moment at which backups count as failing. An idle cluster closes a segment every 2 minutes.
pub(super) const LAG: Duration = Duration::from_mins(15);
