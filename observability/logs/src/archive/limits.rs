//! The bounds of the archive, each with its reason.

use std::time::Duration;

use crate::batch::LINE_BYTES;

/// The smallest bound on disk: the log, the cursors twice and a few segments have to fit.
pub const LEAST_BYTES: u64 = 1 << 20;
/// The most that one append brings, uncompressed. It is held in memory, to be kept whole or not at all.
pub const APPEND_BYTES: usize = 64 << 20;
/// What a stream counts towards [`APPEND_BYTES`] besides its labels and lines: its entry in a table of contents.
pub(super) const STREAM_BYTES: usize = 32;

/// The log is sealed at this size. A seal holds it in memory, and 2 GiB of segments are less than a thousand files.
pub(super) const LOG_BYTES: u64 = 8 << 20;
/// The log is not compressed, so it gets no more than this part of the bound on disk.
pub(super) const LOG_SHARE: u64 = 8;
/// The log is sealed at this age, so two weeks of a quiet cluster are 336 files.
pub(super) const LOG_AGE: Duration = Duration::from_secs(3600);
/// A segment is dropped whole, so lines outlive the bound on age by up to this part of it.
pub(super) const AGE_SHARE: u32 = 16;

/// All cursors with the names of their sources: 5,000 nodes with 800 bytes each. Every log begins with them.
pub(super) const CURSORS_BYTES: u64 = 4 << 20;
/// The cursors get no more than this part of the bound on disk.
pub(super) const CURSORS_SHARE: u64 = 16;
/// What a cursor counts besides its text: lengths and a time.
pub(super) const CURSOR_BYTES: u64 = 32;

/// Text that is compressed together and filtered together. Less compresses worse; more makes each hit dearer.
pub(super) const CHUNK_BYTES: usize = 512 << 10;
/// A chunk ends with a whole line.
pub(super) const MOST_CHUNK_BYTES: usize = CHUNK_BYTES + LINE_BYTES + 1;
/// The table of contents of a log and an append that have nothing but labels.
pub(super) const CONTENTS_BYTES: usize = 2 * APPEND_BYTES;
/// Higher levels of zstd gain little on lines with random ids, and are slower to read.
pub(super) const LEVEL: i32 = 1;
/// A file with a higher number is not believed, so that counting on never overflows.
pub(super) const LAST_NUMBER: u64 = 1 << 62;
/// Files take whole blocks.
pub(super) const BLOCK_BYTES: u64 = 4096;

/// A filter takes no more than this part of the text's size. Text with more variety is filtered less well.
pub(super) const FILTER_SHARE: usize = 20;
/// Rows of a filter for each bit that is set, if the share allows it.
pub(super) const ROWS_PER_BIT: usize = 4;
/// A search reads a filter in pages of this size, each with a checksum.
pub(super) const PAGE_BYTES: usize = 512;
/// Rows that a search asks of a filter. More would cost what decompressing a chunk does.
pub(super) const PROBES: usize = 128;

/// Threads of one search: the server has other work.
pub(super) const THREADS: usize = 4;
/// Files that a search reads before it starts threads. Most searches with a limit end in these.
pub(super) const FILES_ALONE: usize = 2;
/// Memory for the labels that a search has judged: 20,000 live streams and some that are gone.
pub(super) const JUDGED_BYTES: usize = 32 << 20;
/// What parsed labels take besides their text.
pub(super) const PARSED_LABELS_BYTES: usize = 800;
/// Streams of one answer, five times the live ones of a large cluster.
pub(super) const FOUND_STREAMS: usize = 100_000;
/// Lines of one answer. Empty lines take memory too.
pub(super) const FOUND_LINES: usize = 500_000;
