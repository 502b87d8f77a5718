//! Turns the bytes of one turn into lines, and joins CRI partial records. Pure.
//!
//! A joiner lives for one turn. A line that is unfinished at its end is discarded, and the next turn reads it from the
//! file again: so such lines cost no memory, and a restart is a turn like any other. Always holds: where a record ends
//! does not depend on where a turn began.

use super::cri::{Parser, Record};
use crate::batch::{LINE_BYTES, Lines, Nanos};

/// The origin of the bytes that are fed to a [`Joiner`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    /// Their offset within the turn.
    pub offset: usize,
    /// For each stream, how many of them are in the spool already.
    pub known: [usize; 2],
    /// The modification time of their file.
    pub written: Nanos,
}

/// The parts of a line that were read so far.
#[derive(Debug)]
pub(super) struct Unfinished {
    /// The offset of its first part within the turn.
    pub offset: usize,
    pub at: Nanos,
    pub text: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Joiner {
    pub lines: [Lines; 2],
    pub unfinished: [Option<Unfinished>; 2],
    parser: Parser,
    /// The timestamp of the last record. A line that is not a CRI record gets it too, and so stays beside its
    /// neighbours.
    time: Option<Nanos>,
}

impl Joiner {
    /// Consumes the records in `bytes` and returns their length. The rest lacks a line feed, and is consumed only if
    /// `is_all`.
    pub fn feed(&mut self, bytes: &[u8], origin: Origin, is_all: bool) -> usize {
        let mut begin = 0;
        let last = (!bytes.ends_with(b"\n")).then_some(bytes.len());
        for end in memchr::memchr_iter(b'\n', bytes).chain(last) {
            while end - begin > LINE_BYTES {
                self.take(&bytes[begin..begin + LINE_BYTES], begin, origin);
                begin += LINE_BYTES;
            }
            if end < bytes.len() || (is_all && begin < end) {
                self.take(&bytes[begin..end], begin, origin);
                begin = bytes.len().min(end + 1);
            }
        }
        begin
    }

    /// Emits the unfinished line of a stream as it is.
    pub fn finish(&mut self, stream: usize) {
        if let Some(line) = self.unfinished[stream].take() {
            self.lines[stream].push(line.at, &line.text);
        }
    }

    fn take(&mut self, line: &[u8], begin: usize, origin: Origin) {
        let parsed = self.parser.record(line);
        let other = || Record { at: self.time.unwrap_or(origin.written), stream: 0, is_partial: false, text: line };
        let Record { at, stream, is_partial, text } = parsed.unwrap_or_else(other);
        self.time = Some(at);
        if begin < origin.known[stream] {
            return;
        }
        if let Some(before) = &self.unfinished[stream]
            && (parsed.is_none() || before.text.len() + text.len() > LINE_BYTES)
        {
            self.finish(stream);
        }
        match &mut self.unfinished[stream] {
            None if !is_partial => return self.lines[stream].push(at, text),
            Some(before) => before.text.extend_from_slice(text),
            none => *none = Some(Unfinished { offset: origin.offset + begin, at, text: text.to_vec() }),
        }
        if !is_partial {
            self.finish(stream);
        }
    }
}
