//! The limits of the storage, each with its reason.

use crate::series::Millis;

const MINUTE: Millis = 60_000;
const HOUR: Millis = 60 * MINUTE;

/// Times lie within this distance of 1970, so that sums and differences of them cannot overflow.
pub const TIME: Millis = 1 << 53;

/// Labels of a series, its name among them. Exporters have about ten.
pub const LABELS: usize = 64;
/// Bytes of all names and values of a series. A cgroup path has some hundred.
pub const KEY_BYTES: usize = 4096;
/// Live series, whatever the options say. Offsets in the head have 32 bits.
pub const SERIES: usize = 4_000_000;
/// Maximum distance of a sample's explicit timestamp from its scrape. Queries look back as far, and a target's clock
/// may be wrong.
pub const OWN_TIME: Millis = 5 * MINUTE;
/// Samples that a scrape adds under one lock. Queries wait a millisecond for them.
pub const BATCH: usize = 4096;

/// A scrape this long before the newest one means that the clock was set back. A smaller step is waited out.
pub const JUMP_BACK: Millis = 5 * MINUTE;
/// A scrape this long after the newest one begins a new block, so that no block spans a clock jump.
pub const JUMP_FORWARD: Millis = HOUR;
/// A block this far beyond the retention period did not age gradually, so the clock may be wrong.
pub const OVERDUE: Millis = HOUR;
/// Grace period for a wrong clock to be corrected before overdue blocks are dropped.
pub const DOUBT: Millis = 6 * HOUR;
/// The longest time without a scrape that does not count as a gap: four scrape intervals.
pub const GAP: Millis = 2 * MINUTE;

/// The time span of the head. A longer one takes more memory, a shorter one more merging.
pub const HEAD_SPAN: Millis = 30 * MINUTE;
/// Bytes of samples for each series at which the head is cut early: half an hour, if a third of the series vary.
pub const HEAD_BYTES_A_SERIES: usize = 56;
/// Bytes of samples, and of labels, that a head may always have. Less is not worth a block.
pub const HEAD_BYTES_LEAST: usize = 2 << 20;
/// A head that cannot be cut accepts this multiple of its usual bytes of samples, and then rejects samples.
pub const HEAD_OVERFILL: usize = 3;
/// Bytes of labels in the head for each series that the options allow: ten times the usual.
pub const LABEL_BYTES_A_SERIES: usize = 256;
/// Ended series that a head may always hold, however few the options allow.
pub const ENDED_LEAST: usize = 4096;
/// Samples of one series in the head. They are counted in 16 bits, and the last is reserved for the staleness marker.
pub const HEAD_SAMPLES: u16 = u16::MAX - 1;
/// Bytes buffered for the write-ahead log: fifty scrape rounds of a large cluster. Beyond that the log is abandoned
/// until the next block.
pub const LOG_WAITING: usize = 16 << 20;
/// Bytes of samples that a log may restore: more than any head has, and less than 32 bits can count.
pub const LOG_REPLAY_BYTES: usize = 2 << 30;
/// Bytes of labels in one frame of the log, which are in memory at once.
pub const LOG_LABEL_BYTES: usize = 256 << 10;

/// Samples in a chunk, the least that a query decodes: eight hours.
pub const CHUNK_SAMPLES: usize = 1024;
/// Samples of one series in a block, which are in memory at once: a day at three a second.
pub const BLOCK_SAMPLES: u64 = 1 << 18;
/// Size at which a label page ends: some 200 series, which the index does not distinguish.
pub const LABEL_PAGE: usize = 16 << 10;
/// Size at which a sample page or an index page ends. Larger ones compress hardly better.
pub const PAGE: usize = 32 << 10;
/// Maximum uncompressed size of a frame. It holds [`LOG_WAITING`], and [`BLOCK_SAMPLES`] in the worst case.
pub const FRAME_BYTES: usize = 20 << 20;
/// Memory for the index of a block that is being written: a million series. A block that needs more has no index.
pub const INDEX_BYTES: usize = 24 << 20;

/// The time windows within which blocks are merged (compaction levels). Each sample is rewritten once for each.
pub const WINDOWS: [Millis; 2] = [4 * HOUR, 24 * HOUR];
/// Blocks are dropped whole, so a window is at most one part in this many of the retention period.
pub const AGE_PARTS: Millis = 8;
/// The shortest window, however short the retention period: two scrape intervals.
pub const WINDOW_LEAST: Millis = MINUTE;
/// A merged block, the log, and the space left free for writing are each at most one part in this many of the size
/// limit.
pub const SPACE_PARTS: u64 = 16;
/// Bytes that one merge reads, however much space there is. They take some seconds.
pub const MERGE_BYTES: u64 = 256 << 20;
/// Blocks in one merge. Each has two pages in memory.
pub const MERGE_BLOCKS: usize = 16;

/// Weight of an export, which is held in memory.
pub const EXPORT_WEIGHT: u64 = 32 << 20;
/// Weight of an import. An export exceeds its own bound only if a single millisecond does.
pub const IMPORT_WEIGHT: u64 = 4 * EXPORT_WEIGHT;
/// Samples, or bytes of labels, that weigh as much as one byte of a block. Highly compressible data still takes time.
pub const WORK_A_BYTE: u64 = 16;
