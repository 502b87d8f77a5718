//! The limits of a spool and of its pages.

use crate::batch::BATCH_BYTES;

/// The default size of a spool: hours of a busy node's logs, for times when no server is reachable.
pub const DEFAULT_BYTES: u64 = 256 << 20;
/// Smaller sizes are raised to this one, which holds a few of the longest lines.
pub(super) const LEAST_BYTES: u64 = 1 << 20;
/// A full spool has about this many files, so it drops a sixteenth of its content at a time ...
pub(super) const FILES: u64 = 16;
/// ... or less, if it is large: the newest file is verified in full at each start.
pub(super) const FILE_BYTES: u64 = 16 << 20;
/// The longest note: the positions of 131,072 files.
pub const NOTE_BYTES: usize = 4 << 20;
/// The longest compressed batch or note in a file. zstd adds less than a 128th to incompressible data.
pub(super) const PACKED_BYTES: usize = BATCH_BYTES + BATCH_BYTES / 128;

/// A page takes no further batch beyond this size, so that one request is short.
pub(super) const PAGE_GOAL_BYTES: usize = 1 << 20;
/// Maximum size of an encoded page: the largest batch, the cursor and some numbers.
pub const PAGE_BYTES: usize = PACKED_BYTES + 256;
/// Maximum decompressed size of a page's batches, which bounds the reader's work. With the labels that servers add, it
/// fits one append.
pub(super) const PAGE_PLAIN_BYTES: u64 = 16 << 20;
/// Batches of a page: an hour of a quiet node. Each costs its reader some work, however small it is.
pub(super) const PAGE_BATCHES: usize = 4096;
/// A cursor is four numbers of up to 16 digits.
pub(super) const CURSOR_BYTES: usize = 4 * 17;
