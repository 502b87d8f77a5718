//! A segment: the lines of one log, grouped by stream and compressed, in an immutable file.
//!
//! Format: magic, version and the [`Summary`]; for each chunk its timestamps and its text; the table of contents; the
//! pages of the [`filter`]. Timestamps, text and contents are each a zstd frame with a length and a CRC-32C. A chunk
//! has pieces of many small streams, or one piece of a large stream. Always holds: the lines of a stream are in arrival
//! order, and no data is used before its checksum was verified.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use zstd::bulk::{Compressor, Decompressor};

use super::filter::{self, Candidates, Shape};
use super::limits::{CHUNK_BYTES, CONTENTS_BYTES, LEVEL, MOST_CHUNK_BYTES, PAGE_BYTES};
use super::record::{Run, frame, take_frame, take_time, whole_lines};
use super::{Times, damaged};
use crate::batch::{DecodeError, Nanos, Reader, put_bytes, put_number, put_times};

const MAGIC: &[u8; 8] = b"PNTLSEG\x01";
const HEADER_BYTES: usize = MAGIC.len() + 8 + 8 * 8;
/// A timestamp takes up to ten bytes.
const MOST_TIMES_BYTES: usize = 10 * MOST_CHUNK_BYTES;

/// The part of a segment that stays in memory.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    pub lines: u64,
    pub times: Times,
    /// When the last line arrived.
    pub arrived: Nanos,
    contents_at: u64,
    filter_at: u64,
    shape: Shape,
}

impl Summary {
    /// A placeholder for a segment whose header is corrupt.
    pub(super) fn unreadable(arrived: Nanos) -> Self {
        Self { lines: 0, times: Times::NONE, arrived, contents_at: 0, filter_at: 0, shape: Shape::default() }
    }

    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        File::open(path)?.read_exact_at(&mut header, 0)?;
        Self::decode(&header).map_err(|error| damaged(error.0))
    }

    fn encode(&self) -> Vec<u8> {
        let Self { lines, times, arrived, contents_at, filter_at, shape } = *self;
        let (rows, chunks) = (shape.rows.into(), shape.chunks.into());
        let fields = [lines as i64, times.min, times.max, arrived, contents_at as i64, filter_at as i64, rows, chunks];
        [&MAGIC[..], &frame(fields.map(i64::to_le_bytes).as_flattened())].concat()
    }

    fn decode(header: &[u8]) -> Result<Self, DecodeError> {
        let mut rest = header.strip_prefix(MAGIC).ok_or(DecodeError("unknown magic or version"))?;
        let mut reader = Reader(take_frame(&mut rest).ok_or(DecodeError("the header has a wrong checksum"))?);
        let mut next = || take_time(&mut reader);
        let small = |field: i64| u32::try_from(field).map_err(|_| DecodeError("a field of the header is too large"));
        Ok(Self {
            lines: small(next()?)?.into(),
            times: Times { min: next()?, max: next()? },
            arrived: next()?,
            contents_at: small(next()?)?.into(),
            filter_at: small(next()?)?.into(),
            shape: Shape { rows: small(next()?)?, chunks: small(next()?)? },
        })
    }
}

/// Builds the content of a segment file. `runs` are in arrival order.
pub(super) fn build(runs: &[Run<'_>], arrived: Nanos) -> io::Result<(Summary, Vec<u8>)> {
    let mut sorted: Vec<&Run<'_>> = runs.iter().collect();
    sorted.sort_by_key(|run| run.labels);
    // Chunks get equal sizes, because their filters all have the same size.
    let total: usize = runs.iter().map(|run| run.text.len()).sum();
    let chunk_bytes = total.div_ceil(total.div_ceil(CHUNK_BYTES).max(1));

    let mut builder = Builder::new(arrived)?;
    for run in sorted {
        let (mut times, mut text) = (&run.times[..], run.text);
        while !text.is_empty() {
            let (bytes, lines) = whole_lines(text, chunk_bytes - builder.text.len());
            builder.add(run.labels, &times[..lines], &text[..bytes]);
            (times, text) = (&times[lines..], &text[bytes..]);
            if builder.text.len() >= chunk_bytes {
                builder.end_chunk()?;
            }
        }
    }
    builder.finish()
}

struct Builder<'a> {
    summary: Summary,
    file: Vec<u8>,
    contents: Vec<u8>,
    filter: filter::Builder,
    compressor: Compressor<'static>,
    // The open chunk.
    pieces: Vec<Piece<'a>>,
    times: Vec<Nanos>,
    text: Vec<u8>,
}

impl<'a> Builder<'a> {
    fn new(arrived: Nanos) -> io::Result<Self> {
        Ok(Self {
            summary: Summary::unreadable(arrived),
            file: vec![0; HEADER_BYTES],
            contents: Vec::new(),
            filter: filter::Builder::default(),
            compressor: Compressor::new(LEVEL)?,
            pieces: Vec::new(),
            times: Vec::new(),
            text: Vec::new(),
        })
    }

    fn add(&mut self, labels: &'a [u8], times: &[Nanos], text: &[u8]) {
        let (line, byte) = (self.times.len(), self.text.len());
        self.times.extend_from_slice(times);
        self.text.extend_from_slice(text);
        let (lines, text, times) = (line..self.times.len(), byte..self.text.len(), Times::of(times));
        match self.pieces.last_mut() {
            Some(last) if last.labels == labels => {
                (last.lines.end, last.text.end, last.times) = (lines.end, text.end, last.times.join(times));
            }
            _ => self.pieces.push(Piece { labels, lines, text, times }),
        }
    }

    fn end_chunk(&mut self) -> io::Result<()> {
        let mut times = Vec::new();
        put_times(&mut times, &self.times);
        for plain in [&times, &self.text] {
            let packed = frame(&self.compressor.compress(plain)?);
            put_number(&mut self.contents, packed.len() as u64);
            self.file.extend(packed);
        }
        put_number(&mut self.contents, self.pieces.len() as u64);
        put_times(&mut self.contents, &self.pieces.iter().map(|piece| piece.times.min).collect::<Vec<_>>());
        for Piece { labels, lines, text, times } in self.pieces.drain(..) {
            put_bytes(&mut self.contents, labels);
            for number in [lines.len() as u64, text.len() as u64, times.max.abs_diff(times.min)] {
                put_number(&mut self.contents, number);
            }
            self.summary.times = self.summary.times.join(times);
        }
        self.summary.lines += self.times.len() as u64;
        self.filter.add_chunk(&self.text);
        self.times.clear();
        self.text.clear();
        Ok(())
    }

    fn finish(mut self) -> io::Result<(Summary, Vec<u8>)> {
        if !self.pieces.is_empty() {
            self.end_chunk()?;
        }
        self.summary.contents_at = self.file.len() as u64;
        self.file.extend(frame(&self.compressor.compress(&self.contents)?));
        self.summary.filter_at = self.file.len() as u64;
        self.summary.shape = self.filter.finish(&mut self.file);
        self.file[..HEADER_BYTES].copy_from_slice(&self.summary.encode());
        Ok((self.summary, self.file))
    }
}

/// An entry of the table of contents.
pub(super) struct Chunk<'a> {
    times_at: Range<u64>,
    text_at: Range<u64>,
    pub pieces: Vec<Piece<'a>>,
}

/// The lines of one stream within a chunk.
pub(super) struct Piece<'a> {
    pub labels: &'a [u8],
    /// The piece's ranges within the timestamps and within the text of the chunk.
    pub lines: Range<usize>,
    pub text: Range<usize>,
    pub times: Times,
}

/// A thread's decompressor and buffer, reused from one segment to the next.
#[derive(Default)]
pub(super) struct Unpacker {
    decompressor: Decompressor<'static>,
    packed: Vec<u8>,
}

/// An open segment.
pub(super) struct SegmentFile {
    file: File,
    summary: Summary,
}

impl SegmentFile {
    pub(super) fn open(path: &Path, summary: Summary) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, summary })
    }

    pub(super) fn candidates(&self, probes: &[u32]) -> Candidates {
        self.summary.shape.candidates(probes, |number| {
            let mut page = [0; PAGE_BYTES];
            self.file.read_exact_at(&mut page, self.summary.filter_at + (number * PAGE_BYTES) as u64).ok()?;
            Some(page)
        })
    }

    pub(super) fn chunks<'a>(&self, unpacker: &mut Unpacker, plain: &'a mut Vec<u8>) -> io::Result<Vec<Chunk<'a>>> {
        self.unpack(&(self.summary.contents_at..self.summary.filter_at), CONTENTS_BYTES, unpacker, plain)?;
        decode_contents(Reader(plain)).map_err(|error| damaged(error.0))
    }

    /// Reads the timestamps of all lines of the chunk.
    pub(super) fn times(&self, chunk: &Chunk<'_>, unpacker: &mut Unpacker) -> io::Result<Vec<Nanos>> {
        let mut plain = Vec::new();
        self.unpack(&chunk.times_at, MOST_TIMES_BYTES, unpacker, &mut plain)?;
        let count = chunk.pieces.last().map_or(0, |piece| piece.lines.end);
        Reader(&plain).times(count as u64).map_err(|error| damaged(error.0))
    }

    /// Reads the text of all the chunk's pieces into `text`.
    pub(super) fn text(&self, chunk: &Chunk<'_>, unpacker: &mut Unpacker, text: &mut Vec<u8>) -> io::Result<()> {
        self.unpack(&chunk.text_at, MOST_CHUNK_BYTES, unpacker, text)?;
        let is_whole = text.len() == chunk.pieces.last().map_or(0, |piece| piece.text.end);
        is_whole.then_some(()).ok_or_else(|| damaged("a chunk has another size than the contents say"))
    }

    fn unpack(&self, range: &Range<u64>, most: usize, unpacker: &mut Unpacker, plain: &mut Vec<u8>) -> io::Result<()> {
        let length = range.end.checked_sub(range.start).filter(|length| *length <= 2 * most as u64);
        unpacker.packed.resize(length.ok_or_else(|| damaged("a frame is too large"))? as usize, 0);
        self.file.read_exact_at(&mut unpacker.packed, range.start)?;
        let packed = take_frame(&mut &unpacker.packed[..]).ok_or_else(|| damaged("a frame has a wrong checksum"))?;
        let size = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten().filter(|size| *size <= most as u64);
        plain.clear();
        plain.reserve_exact(size.ok_or_else(|| damaged("a frame has no size, or too large a one"))? as usize);
        unpacker.decompressor.decompress_to_buffer(packed, plain).map(drop)
    }
}

fn decode_contents(mut reader: Reader<'_>) -> Result<Vec<Chunk<'_>>, DecodeError> {
    // Returns the range of `length` that starts at `end`, and advances `end` past it.
    let advance = |end: &mut usize, length: u64, most: usize| {
        let new = usize::try_from(length).ok().and_then(|length| end.checked_add(length));
        let new = new.filter(|new| (*end + 1..=most).contains(new)).ok_or(DecodeError("a length is out of bounds"))?;
        Ok(std::mem::replace(end, new)..new)
    };
    let (mut chunks, mut file_end) = (Vec::new(), HEADER_BYTES);
    while !reader.0.is_empty() {
        let mut range =
            || advance(&mut file_end, reader.number()?, i32::MAX as usize).map(|at| at.start as u64..at.end as u64);
        let (times_at, text_at) = (range()?, range()?);
        let (count, mut line, mut byte) = (reader.number()?, 0, 0);
        if count > MOST_CHUNK_BYTES as u64 {
            return Err(DecodeError("a chunk has too many pieces"));
        }
        let pieces = reader.times(count)?.into_iter().map(|min| {
            Ok(Piece {
                labels: reader.bytes()?,
                lines: advance(&mut line, reader.number()?, MOST_CHUNK_BYTES)?,
                text: advance(&mut byte, reader.number()?, MOST_CHUNK_BYTES)?,
                times: Times { min, max: min.saturating_add_unsigned(reader.number()?) },
            })
        });
        chunks.push(Chunk { times_at, text_at, pieces: pieces.collect::<Result<_, DecodeError>>()? });
    }
    Ok(chunks)
}
