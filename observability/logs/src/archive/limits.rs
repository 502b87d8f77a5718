//! The limits of the archive, each with its reason.

use std::time::Duration;

use crate::batch::LINE_BYTES;

/// The smallest size limit: the log, the cursors twice and a few segments have to fit.
pub const LEAST_BYTES: u64 = 1 << 20;
/// Maximum uncompressed size of one append. It is held in memory, so that it can be stored atomically.
pub const APPEND_BYTES: usize = 64 << 20;
/// Overhead of a stream towards [`APPEND_BYTES`], besides its labels and lines: its entry in a table of contents.
pub(super) const STREAM_BYTES: usize = 32;

/// The log is sealed at this size. A seal holds it in memory, and 2 GiB of segments are less than a thousand files.
pub(super) const LOG_BYTES: u64 = 8 << 20;
/// The log is not compressed, so it gets at most one part in this many of the size limit.
pub(super) const LOG_SHARE: u64 = 8;
/// The log is sealed at this age, so two weeks of a quiet cluster are 336 files.
pub(super) const LOG_AGE: Duration = Duration::from_secs(3600);
/// A segment is dropped whole, so lines outlive the retention period by up to one part in this many.
pub(super) const AGE_SHARE: u32 = 16;

/// Maximum size of all cursors with their source names: 5,000 nodes with 800 bytes each. Every log begins with them.
pub(super) const CURSORS_BYTES: u64 = 4 << 20;
/// The cursors get at most one part in this many of the size limit.
pub(super) const CURSORS_SHARE: u64 = 16;
/// Overhead of a cursor besides its text: lengths and a timestamp.
pub(super) const CURSOR_BYTES: u64 = 32;

/// The unit of compression and filtering. Smaller chunks compress worse; larger ones make each hit more expensive.
pub(super) const CHUNK_BYTES: usize = 512 << 10;
/// Maximum size of a chunk, which always ends with a whole line.
pub(super) const MOST_CHUNK_BYTES: usize = CHUNK_BYTES + LINE_BYTES + 1;
/// Maximum size of a table of contents: that of a log and an append that consist of nothing but labels.
pub(super) const CONTENTS_BYTES: usize = 2 * APPEND_BYTES;
/// Higher zstd levels gain little on lines with random ids, and are slower to read.
pub(super) const LEVEL: i32 = 1;
/// Files with a higher number are ignored, so that incrementing it never overflows.
pub(super) const LAST_NUMBER: u64 = 1 << 62;
/// File sizes are rounded up to blocks of this size.
pub(super) const BLOCK_BYTES: u64 = 4096;

/// A filter takes at most one part in this many of the text's size. More varied text is filtered less well.
pub(super) const FILTER_SHARE: usize = 20;
/// Rows of a filter for each bit that is set, if the share allows it.
pub(super) const ROWS_PER_BIT: usize = 4;
/// A search reads a filter in pages of this size, each with a checksum.
pub(super) const PAGE_BYTES: usize = 512;
/// Maximum rows that a search probes in a filter. More would cost as much as decompressing a chunk.
pub(super) const PROBES: usize = 128;

/// Threads of one search: the server has other work.
pub(super) const THREADS: usize = 4;
/// Files that a search reads before it starts threads. Most searches with a limit end in these.
pub(super) const FILES_ALONE: usize = 2;
/// Memory for a search's cache of evaluated label sets: 20,000 live streams and some that are gone.
pub(super) const LABEL_CACHE_BYTES: usize = 32 << 20;
/// Memory overhead of parsed labels besides their text.
pub(super) const PARSED_LABELS_BYTES: usize = 800;
/// Maximum streams in one result, five times the live ones of a large cluster.
pub(super) const FOUND_STREAMS: usize = 100_000;
/// Maximum lines in one result. Empty lines take memory too.
pub(super) const FOUND_LINES: usize = 500_000;
