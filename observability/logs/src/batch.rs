//! The wire format of log lines: batches, grouped into streams and compressed together. Pure.
//!
//! Always holds: a line has no line feed and at most [`LINE_BYTES`], and [`Batch::decode`] uses no more memory than a
//! few times [`BATCH_BYTES`], whatever its input.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum length of a line. Longer lines are split into several.
pub const LINE_BYTES: usize = 256 << 10;
/// Maximum uncompressed size of a batch. Writers close a batch at a quarter of this.
pub const BATCH_BYTES: usize = 8 << 20;
/// Maximum number of labels of a stream, and maximum bytes of a label name or value.
const LABELS: usize = 16;
const LABEL_BYTES: usize = 512;
/// Maximum number of streams in a batch: ten times the containers of a large node.
pub const STREAMS: usize = 10_000;
/// The zstd level. Batches are compressed on the nodes, next to the workloads, so it has to be cheap.
const LEVEL: i32 = 1;
const VERSION: u8 = 1;

/// Nanoseconds since 1970.
pub type Nanos = i64;

/// The label set that identifies a stream.
pub type Labels = BTreeMap<String, String>;

/// Lines with their timestamps, in the order in which they were written. The timestamps need not increase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lines {
    times: Vec<Nanos>,
    text: Vec<u8>, // each line with a line feed after it
}

impl Lines {
    /// Adds a line. One that has line feeds or is too long becomes several.
    pub fn push(&mut self, at: Nanos, line: &[u8]) {
        let mut rest = line;
        loop {
            let most = &rest[..rest.len().min(LINE_BYTES)];
            let end = memchr::memchr(b'\n', most).unwrap_or(most.len());
            self.times.push(at);
            self.text.extend_from_slice(&rest[..end]);
            self.text.push(b'\n');
            rest = rest[end..].strip_prefix(b"\n").unwrap_or(&rest[end..]);
            if rest.is_empty() {
                return;
            }
        }
    }

    /// Builds lines from their parts; `None` unless `text` has one line, with its line feed, for each of `times`.
    pub fn from_parts(times: Vec<Nanos>, text: Vec<u8>) -> Option<Self> {
        let (mut count, mut begin) = (0, 0);
        for end in memchr::memchr_iter(b'\n', &text) {
            if end - begin > LINE_BYTES {
                return None;
            }
            (count, begin) = (count + 1, end + 1);
        }
        (count == times.len() && begin == text.len()).then_some(Self { times, text })
    }

    pub fn times(&self) -> &[Nanos] {
        &self.times
    }

    /// All lines, each with a line feed after it.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    pub fn iter(&self) -> impl Iterator<Item = (Nanos, &[u8])> {
        let mut begin = 0;
        let lines = memchr::memchr_iter(b'\n', &self.text)
            .map(move |end| &self.text[std::mem::replace(&mut begin, end + 1)..end]);
        self.times.iter().copied().zip(lines)
    }

    pub fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    /// Upper bound of the bytes that these lines count towards [`BATCH_BYTES`].
    pub fn bytes(&self) -> usize {
        self.text.len() + self.times.len() * MOST_NUMBER_BYTES
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    pub labels: Arc<Labels>,
    pub lines: Lines,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    pub streams: Vec<Stream>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a batch of log lines cannot be read: {0}")]
pub struct DecodeError(pub &'static str);

impl Batch {
    /// Encodes a version byte, then one zstd frame: for each stream its labels, its delta-encoded timestamps, and its
    /// text.
    pub fn encode(&self) -> Vec<u8> {
        let mut plain = Vec::with_capacity(self.streams.iter().map(|stream| stream.lines.bytes()).sum());
        for Stream { labels, lines } in &self.streams {
            put_labels(&mut plain, labels);
            put_number(&mut plain, lines.times.len() as u64);
            put_times(&mut plain, &lines.times);
            put_bytes(&mut plain, &lines.text);
        }
        let mut encoded = vec![VERSION];
        encoded.extend(zstd::bulk::compress(&plain, LEVEL).expect("compressing into memory fails only without memory"));
        encoded
    }

    /// Decodes a batch.
    ///
    /// # Errors
    /// If `encoded` is not an output of [`Batch::encode`], or exceeds a limit.
    pub fn decode(encoded: &[u8]) -> Result<Self, DecodeError> {
        let Some((&VERSION, frame)) = encoded.split_first() else { return Err(DecodeError("unknown version")) };
        let size = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten();
        let size = size.filter(|size| *size <= BATCH_BYTES as u64).ok_or(DecodeError("no size, or too large a one"))?;
        let plain = zstd::bulk::decompress(frame, size as usize).map_err(|_| DecodeError("not compressed by zstd"))?;
        let (mut reader, mut streams) = (Reader(&plain), Vec::new());
        while !reader.0.is_empty() {
            if streams.len() == STREAMS {
                return Err(DecodeError("too many streams"));
            }
            let labels = Arc::new(reader.labels()?);
            let count = reader.number()?;
            let (times, text) = (reader.times(count)?, reader.bytes()?.to_vec());
            let lines = Lines::from_parts(times, text).ok_or(DecodeError("lines and times do not agree"))?;
            streams.push(Stream { labels, lines });
        }
        Ok(Self { streams })
    }
}

const MOST_NUMBER_BYTES: usize = 10;

/// Writes a varint: seven bits a byte, the lowest first.
pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Writes timestamps as zigzag-encoded deltas.
pub(crate) fn put_times(out: &mut Vec<u8>, times: &[Nanos]) {
    let mut before = 0;
    for &at in times {
        let step = at.wrapping_sub(std::mem::replace(&mut before, at));
        put_number(out, ((step << 1) ^ (step >> 63)) as u64);
    }
}

/// Writes labels. Those beyond the limits are dropped, so that the output can always be decoded.
pub(crate) fn put_labels(out: &mut Vec<u8>, labels: &Labels) {
    let fitting = || labels.iter().filter(|(name, value)| name.len().max(value.len()) <= LABEL_BYTES).take(LABELS);
    put_number(out, fitting().count() as u64);
    for (name, value) in fitting() {
        put_bytes(out, name.as_bytes());
        put_bytes(out, value.as_bytes());
    }
}

/// Decodes the output of the `put_` functions.
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn number(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0;
        for (index, byte) in self.0.iter().take(MOST_NUMBER_BYTES).enumerate() {
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                self.0 = &self.0[index + 1..];
                return Ok(number);
            }
        }
        Err(DecodeError("a number has no end"))
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = usize::try_from(self.number()?).unwrap_or(usize::MAX);
        self.0.split_off(..length).ok_or(DecodeError("it ends early"))
    }

    pub(crate) fn times(&mut self, count: u64) -> Result<Vec<Nanos>, DecodeError> {
        if count > self.0.len() as u64 {
            return Err(DecodeError("it ends early"));
        }
        let (mut times, mut at) = (Vec::with_capacity(count as usize), 0i64);
        for _ in 0..count {
            let step = self.number()?;
            at = at.wrapping_add((step >> 1) as i64 ^ -((step & 1) as i64));
            times.push(at);
        }
        Ok(times)
    }

    pub(crate) fn labels(&mut self) -> Result<Labels, DecodeError> {
        let count = self.number()?;
        if count > LABELS as u64 {
            return Err(DecodeError("too many labels"));
        }
        (0..count).map(|_| Ok((self.word()?, self.word()?))).collect()
    }

    fn word(&mut self) -> Result<String, DecodeError> {
        let word = std::str::from_utf8(self.bytes()?).ok().filter(|word| word.len() <= LABEL_BYTES);
        word.map(str::to_owned).ok_or(DecodeError("a label is too long, or no text"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch() -> Batch {
        let mut lines = Lines::default();
        for (at, line) in [(5, &b"one"[..]), (i64::MIN, b""), (i64::MAX, b"two\nthree\n"), (-1, b"\xff\0")] {
            lines.push(at, line);
        }
        let labels = Arc::new(Labels::from([("pod".to_owned(), "p".to_owned())]));
        Batch { streams: vec![Stream { labels, lines }] }
    }

    #[test]
    fn a_batch_is_read_as_it_was_written() {
        let read = Batch::decode(&batch().encode()).expect("a batch");
        assert_eq!(read, batch());
        let lines: Vec<&[u8]> = read.streams[0].lines.iter().map(|(_, line)| line).collect();
        assert_eq!(lines, [&b"one"[..], b"", b"two", b"three", b"\xff\0"]);
    }

    #[test]
    fn a_long_line_becomes_several() {
        let mut lines = Lines::default();
        lines.push(1, &vec![b'x'; 2 * LINE_BYTES + 1]);
        assert_eq!(lines.iter().map(|(_, line)| line.len()).collect::<Vec<_>>(), [LINE_BYTES, LINE_BYTES, 1]);
    }

    #[test]
    fn damage_and_bombs_are_refused() {
        let packed = |plain: &[u8]| [vec![VERSION], zstd::bulk::compress(plain, 1).expect("compressed")].concat();
        let plain = zstd::bulk::decompress(&batch().encode()[1..], 1000).expect("plain");
        assert!((1..plain.len()).all(|end| Batch::decode(&packed(&plain[..end])).is_err()));
        assert_eq!(Batch::decode(&packed(&vec![0; BATCH_BYTES + 1])), Err(DecodeError("no size, or too large a one")));
        assert_eq!(Batch::decode(&packed(&vec![0; BATCH_BYTES])), Err(DecodeError("too many streams")));
    }
}
