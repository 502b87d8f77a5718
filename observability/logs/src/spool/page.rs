//! Pages: the wire format of a spool's response to a reader. Pure.
//!
//! A page is a version byte, the cursor, `has_more`, `missed`, and then length-prefixed encoded batches. Always holds:
//! any page that [`Page::decode`] accepts costs its reader bounded time, and the memory of one batch at a time.

use super::limits::{CURSOR_BYTES, PACKED_BYTES, PAGE_BATCHES, PAGE_BYTES, PAGE_GOAL_BYTES, PAGE_PLAIN_BYTES};
use crate::batch::{BATCH_BYTES, Batch, DecodeError, Reader, put_bytes, put_number};

const VERSION: u8 = 1;

/// Consecutive batches of a spool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The cursor for the next page. It has only letters, digits and `-`.
    pub cursor: String,
    /// Whether the spool already has further batches.
    pub has_more: bool,
    /// Batches that were dropped or damaged before this reader got them. A reader without a cursor missed all that were
    /// ever dropped.
    pub missed: u64,
    body: Vec<u8>,
    count: usize,
    plain_bytes: u64,
}

impl Page {
    /// Decodes a page.
    ///
    /// # Errors
    /// If `encoded` is not an output of [`super::Spool::read`], or exceeds a limit.
    pub fn decode(encoded: &[u8]) -> Result<Self, DecodeError> {
        if encoded.len() > PAGE_BYTES {
            return Err(DecodeError("its page is too large"));
        }
        let Some((&VERSION, rest)) = encoded.split_first() else { return Err(DecodeError("unknown version of page")) };
        let mut reader = Reader(rest);
        let cursor = reader.bytes()?;
        if cursor.len() > CURSOR_BYTES || !cursor.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-') {
            return Err(DecodeError("its page has a malformed cursor"));
        }
        let cursor = String::from_utf8_lossy(cursor).into_owned();
        let mut page = Self { cursor, has_more: reader.number()? != 0, missed: reader.number()?, ..Self::default() };
        while !reader.0.is_empty() {
            let batch = reader.bytes()?;
            if !page.add(batch, plain_bytes(batch).ok_or(DecodeError("no size, or too large a one"))?) {
                return Err(DecodeError("its page holds too much"));
            }
        }
        Ok(page)
    }

    /// Decodes the batches one at a time, the oldest first.
    pub fn batches(&self) -> impl Iterator<Item = Result<Batch, DecodeError>> {
        let mut reader = Reader(&self.body);
        (0..self.count).map(move |_| Batch::decode(reader.bytes()?))
    }

    /// Whether it has no batch.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a batch; false if the page is too full for it. An empty page accepts any batch.
    pub(super) fn add(&mut self, batch: &[u8], plain_bytes: u64) -> bool {
        let is_full = self.body.len() + batch.len() > PAGE_GOAL_BYTES
            || self.count == PAGE_BATCHES
            || self.plain_bytes + plain_bytes > PAGE_PLAIN_BYTES;
        if is_full && !self.is_empty() {
            return false;
        }
        put_bytes(&mut self.body, batch);
        self.count += 1;
        self.plain_bytes += plain_bytes;
        true
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut encoded = vec![VERSION];
        put_bytes(&mut encoded, self.cursor.as_bytes());
        put_number(&mut encoded, self.has_more.into());
        put_number(&mut encoded, self.missed);
        encoded.extend(&self.body);
        encoded
    }
}

/// The decompressed size that an encoded batch declares; `None` if [`Batch::decode`] would reject it for its size.
pub(super) fn plain_bytes(batch: &[u8]) -> Option<u64> {
    let size = zstd::zstd_safe::get_frame_content_size(batch.get(1..)?).ok()??;
    (size <= BATCH_BYTES as u64 && batch.len() <= PACKED_BYTES).then_some(size)
}
