//! A record of the log: one append, with its cursor and its lines. Pure.
//!
//! Format: length and CRC-32C of the rest, four bytes each; the time of arrival; source; cursor; then for each stream
//! its labels, times and text.

use std::io;

use super::limits::{APPEND_BYTES, STREAM_BYTES};
use super::{Times, damaged};
use crate::batch::{Batch, DecodeError, Nanos, Reader, put_bytes, put_labels, put_number, put_times};

const FRAME_BYTES: usize = 8;
const ARRIVED: std::ops::Range<usize> = FRAME_BYTES..FRAME_BYTES + 8;

/// An encoded record that is not written yet.
pub(super) struct Draft {
    bytes: Vec<u8>,
    pub lines: u64,
    pub times: Times,
}

impl Draft {
    pub(super) fn new(source: &str, cursor: &str, batches: &mut dyn Iterator<Item = Batch>) -> io::Result<Self> {
        let mut draft = Self { bytes: vec![0; ARRIVED.end], lines: 0, times: Times::NONE };
        put_bytes(&mut draft.bytes, source.as_bytes());
        put_bytes(&mut draft.bytes, cursor.as_bytes());
        let mut labels = Vec::new();
        let streams = batches.flat_map(|batch| batch.streams).filter(|stream| !stream.lines.is_empty());
        for (before, stream) in streams.enumerate() {
            let (times, text) = (stream.lines.times(), stream.lines.text());
            labels.clear();
            put_labels(&mut labels, &stream.labels);
            put_bytes(&mut draft.bytes, &labels);
            put_number(&mut draft.bytes, times.len() as u64);
            put_times(&mut draft.bytes, times);
            if draft.bytes.len() + text.len() + before * STREAM_BYTES > APPEND_BYTES {
                let message = format!("an append brings more than {APPEND_BYTES} bytes of log lines");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            }
            put_bytes(&mut draft.bytes, text);
            draft.lines += times.len() as u64;
            draft.times = draft.times.join(Times::of(times));
        }
        Ok(draft)
    }

    /// Completes the record.
    pub(super) fn stamp(&mut self, arrived: Nanos) {
        self.bytes[ARRIVED].copy_from_slice(&arrived.to_le_bytes());
        close_frame(&mut self.bytes);
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Prefixes `body` with its length and checksum.
pub(super) fn frame(body: &[u8]) -> Vec<u8> {
    let mut framed = [&[0; FRAME_BYTES], body].concat();
    close_frame(&mut framed);
    framed
}

fn close_frame(framed: &mut [u8]) {
    let (head, body) = framed.split_at_mut(FRAME_BYTES);
    head[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    head[4..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
}

/// Splits the body of a frame off `bytes`, if the frame is intact. No body is empty, so a run of zeros is not a frame.
pub(super) fn take_frame<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (!body.is_empty() && crc32c::crc32c(body) == u32::from_le_bytes(*sum)).then(|| {
        *bytes = rest;
        body
    })
}

pub(super) fn take_time(reader: &mut Reader<'_>) -> Result<Nanos, DecodeError> {
    let (time, rest) = reader.0.split_first_chunk().ok_or(DecodeError("it ends early"))?;
    reader.0 = rest;
    Ok(Nanos::from_le_bytes(*time))
}

pub(super) fn take_text<'a>(reader: &mut Reader<'a>) -> Result<&'a str, DecodeError> {
    std::str::from_utf8(reader.bytes()?).map_err(|_| DecodeError("a cursor is no text"))
}

/// A decoded record.
pub(super) struct Record<'a> {
    pub arrived: Nanos,
    pub source: &'a str,
    pub cursor: &'a str,
    pub runs: Vec<Run<'a>>,
}

/// Adjacent lines of one stream.
pub(super) struct Run<'a> {
    /// The labels, encoded by `put_labels`.
    pub labels: &'a [u8],
    pub times: Vec<Nanos>,
    /// One line, with its line feed, for each timestamp.
    pub text: &'a [u8],
}

impl<'a> Record<'a> {
    /// Splits a record off `bytes`, which stay unchanged if it is torn or corrupt.
    pub(super) fn take(bytes: &mut &'a [u8]) -> io::Result<Self> {
        let mut rest = *bytes;
        let body = take_frame(&mut rest).ok_or_else(|| damaged("a record is torn or has a wrong checksum"))?;
        let record = Self::decode(Reader(body)).map_err(|error| damaged(error.0))?;
        *bytes = rest;
        Ok(record)
    }

    fn decode(mut reader: Reader<'a>) -> Result<Self, DecodeError> {
        let (arrived, source, cursor) = (take_time(&mut reader)?, take_text(&mut reader)?, take_text(&mut reader)?);
        let mut runs = Vec::new();
        while !reader.0.is_empty() {
            let (labels, count) = (reader.bytes()?, reader.number()?);
            let (times, text) = (reader.times(count)?, reader.bytes()?);
            if !text.ends_with(b"\n") || memchr::memchr_iter(b'\n', text).count() != times.len() {
                return Err(DecodeError("lines and times do not agree"));
            }
            runs.push(Run { labels, times, text });
        }
        Ok(Self { arrived, source, cursor, runs })
    }
}

/// The shortest prefix of whole lines of `text` that has at least `bytes`, or all of `text`: its length and its number
/// of lines.
pub(super) fn whole_lines(text: &[u8], bytes: usize) -> (usize, usize) {
    let last = bytes.saturating_sub(1).min(text.len());
    let end = memchr::memchr(b'\n', &text[last..]).map_or(text.len(), |found| last + found + 1);
    (end, memchr::memchr_iter(b'\n', &text[..end]).count())
}
