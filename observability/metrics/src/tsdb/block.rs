//! Blocks: immutable files of series sorted by key. An export has the same format.
//!
//! After the header come sample pages, each run of them followed by its label page; then the [`index`], the
//! [`Summary`], and the summary's offset in eight bytes. A label page holds for each series: the length of the prefix
//! that its key shares with the one before, the rest of the key, its first and last time at coarse resolution, its
//! sample page, and its length there.

use std::io::{self, Write};
use std::ops::Range;

use super::bytes::{Put, Reader, damaged, ensure, put_slice};
use super::chunk::Codec;
use super::frame::{self, Header, Medium};
use super::join::Cursor;
use super::plan::{self, TimeRanges};
use super::{index, key, limits};
use crate::series::{Matcher, Millis, Sample};

const HEADER: Header = *b"PINTMBL\x01";
/// Low bits dropped from coarse times. At a resolution of about four minutes, most series of a block begin and end
/// alike.
const ROUGH: u32 = 18;

/// The metadata of a block, which stays in memory.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// From the first sample to just after the last.
    pub time: Option<Range<Millis>>,
    /// The time ranges in which there were scrapes or imports.
    pub covered: TimeRanges,
    /// Number of samples plus bytes of keys.
    pub work: u64,
    /// The largest number of samples in one series.
    pub longest: u64,
    /// The blocks that were merged into this one, which a crash may have left behind.
    pub replaces: Vec<u64>,
    pub directory: u64,
    pub bytes: u64,
}

impl Summary {
    pub fn read(medium: &dyn Medium, bytes: u64) -> io::Result<Self> {
        frame::expect(medium, &HEADER)?;
        let (mut offset, end) = ([0; 8], bytes.saturating_sub(8));
        medium.fill(&mut offset, end)?;
        let (content, after) = frame::read(medium, u64::from_le_bytes(offset))?;
        ensure(after == end, "the summary is not at the end")?;
        let mut reader = Reader(&content);
        let time = reader.time(0)?..reader.time(0)?;
        let (work, longest, directory) = (reader.number()?, reader.number()?, reader.number()?);
        ensure(longest <= limits::BLOCK_SAMPLES, "a series has too many samples")?;
        let replaces = (0..reader.at_most(limits::MERGE_BLOCKS)?).map(|_| reader.number()).collect::<Result<_, _>>()?;
        let (time, covered) = ((!time.is_empty()).then_some(time), TimeRanges::read(&mut reader)?);
        Ok(Self { time, covered, work, longest, replaces, directory, bytes })
    }

    fn encode(&self) -> Vec<u8> {
        let (mut out, time) = (Vec::new(), self.time.clone().unwrap_or(0..0));
        out.signed(time.start);
        out.signed(time.end);
        let numbers = [self.work, self.longest, self.directory, self.replaces.len() as u64];
        numbers.iter().chain(&self.replaces).for_each(|&number| out.number(number));
        self.covered.put(&mut out);
        out
    }

    /// The time of the samples; without any, the time that is covered.
    pub fn span(&self) -> Range<Millis> {
        self.time.clone().or_else(|| self.covered.hull()).unwrap_or(0..0)
    }

    /// Just after the last sample or scrape.
    pub fn end(&self) -> Millis {
        plan::hull(self.covered.hull(), self.span()).end
    }

    /// The cost of transferring the block, in bytes.
    pub fn weight(&self) -> u64 {
        self.bytes.max(self.work / limits::WORK_A_BYTE)
    }
}

/// The sample page of a series, and its coarse time range. Label pages delta-encode these from one series to the next.
#[derive(Clone, Copy, Default)]
struct Location {
    first: i64,
    last: i64,
    page: i64,
}

pub struct Writer<W> {
    out: W,
    summary: Summary,
    most_weight: u64,
    index: index::Builder,
    codec: Codec,
    labels: Vec<u8>,
    samples: Vec<u8>,
    key: Vec<u8>,
    location: Location,
}

impl<W: Write> Writer<W> {
    pub fn new(mut out: W, most_weight: u64) -> io::Result<Self> {
        out.write_all(&HEADER)?;
        let summary = Summary { bytes: frame::FIRST, ..Summary::default() };
        let (index, codec, labels, samples, key, location) = Default::default();
        Ok(Self { out, summary, most_weight, index, codec, labels, samples, key, location })
    }

    /// Adds a series with a greater key than the last, and at least one sample.
    ///
    /// # Errors
    /// `FileTooLarge` if the series has too many samples, or the block too much weight.
    pub fn add(&mut self, key: &[u8], samples: &[Sample]) -> io::Result<()> {
        let (first, last, count) = (samples[0].at, samples[samples.len() - 1].at, samples.len() as u64);
        self.summary.time = Some(plan::hull(self.summary.time.take(), first..last + 1));
        self.summary.work += count + key.len() as u64;
        self.summary.longest = self.summary.longest.max(count);
        if count > limits::BLOCK_SAMPLES || self.summary.weight() > self.most_weight {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the block is too large"));
        }
        let start = self.samples.len();
        self.codec.encode(samples, &mut self.samples);
        let shared = key.iter().zip(&self.key).take_while(|(a, b)| a == b).count();
        self.labels.number(shared as u64);
        put_slice(&mut self.labels, &key[shared..]);
        key.clone_into(&mut self.key);
        // The open page of samples is the next frame to be written.
        let location = Location { first: first >> ROUGH, last: last >> ROUGH, page: self.summary.bytes as i64 };
        self.labels.signed(location.first - self.location.first);
        self.labels.signed(location.last - self.location.last);
        self.labels.signed(location.page - self.location.page);
        self.labels.number((self.samples.len() - start) as u64);
        self.location = location;
        self.index.add(key);
        self.end_pages(self.labels.len() >= limits::LABEL_PAGE)
    }

    fn end_pages(&mut self, with_labels: bool) -> io::Result<()> {
        if self.samples.len() >= limits::PAGE || (with_labels && !self.samples.is_empty()) {
            write_frame(&mut self.out, &mut self.summary.bytes, &self.samples)?;
            self.samples.clear();
        }
        if with_labels && !self.labels.is_empty() {
            self.index.end_page(write_frame(&mut self.out, &mut self.summary.bytes, &self.labels)?);
            self.labels.clear();
            self.key.clear();
            self.location = Location::default();
        }
        Ok(())
    }

    pub fn finish(mut self, covered: TimeRanges, replaces: Vec<u64>) -> io::Result<(W, Summary)> {
        self.end_pages(true)?;
        let Self { mut out, summary, index, .. } = self;
        let mut summary = Summary { covered, replaces, ..summary };
        summary.directory = index.finish(|content| write_frame(&mut out, &mut summary.bytes, content))?;
        let content = summary.encode();
        let offset = write_frame(&mut out, &mut summary.bytes, &content)?;
        out.write_all(&offset.to_le_bytes())?;
        summary.bytes += 8;
        Ok((out, summary))
    }
}

/// Writes a frame, and returns its offset.
fn write_frame(out: &mut impl Write, length: &mut u64, content: &[u8]) -> io::Result<u64> {
    let frame = frame::pack(content)?;
    out.write_all(&frame)?;
    Ok(std::mem::replace(length, *length + frame.len() as u64))
}

/// A cursor over the series of a block that match. It reads a sample page only when samples of one of them are
/// requested.
pub struct BlockCursor<'a> {
    medium: &'a dyn Medium,
    matchers: &'a [Matcher],
    time: Range<Millis>,
    pages: std::vec::IntoIter<u64>,
    labels: Vec<u8>,
    /// The read offset in `labels`.
    read: usize,
    key: Vec<u8>,
    location: Location,
    chunks: Range<usize>,
    /// The last sample page that was read, with its offset.
    samples: Option<(i64, Vec<u8>)>,
    codec: Codec,
    /// Bytes decompressed so far.
    pub unpacked: u64,
}

impl<'a> BlockCursor<'a> {
    pub fn new(
        medium: &'a dyn Medium,
        summary: &Summary,
        matchers: &'a [Matcher],
        time: Range<Millis>,
    ) -> io::Result<Self> {
        let pages = index::pages(medium, summary.directory, matchers)?.into_iter();
        let (labels, read, key, location, chunks, samples, codec, unpacked) = Default::default();
        Ok(Self { medium, matchers, time, pages, labels, read, key, location, chunks, samples, codec, unpacked })
    }

    fn read_entry(&mut self) -> io::Result<()> {
        let mut reader = Reader(&self.labels[self.read..]);
        let (shared, rest) = (reader.at_most(self.key.len())?, reader.slice()?);
        ensure(*rest > self.key[shared..] && rest.ends_with(&[key::END]), "keys do not rise")?;
        self.key.truncate(shared);
        self.key.extend_from_slice(rest);
        ensure(self.key.len() <= limits::KEY_BYTES, "a key is too long")?;
        let Location { first, last, page } = self.location;
        let (first, last) = (reader.time(first)?, reader.time(last)?);
        ensure(first.abs().max(last.abs()) <= limits::TIME >> ROUGH, "a time is out of range")?;
        self.location = Location { first, last, page: page.wrapping_add(reader.signed()?) };
        let start = if self.location.page == page { self.chunks.end } else { 0 };
        self.chunks = start..start + reader.at_most(limits::FRAME_BYTES - start)?;
        self.read = self.labels.len() - reader.0.len();
        Ok(())
    }
}

impl Cursor for BlockCursor<'_> {
    fn advance(&mut self) -> io::Result<bool> {
        loop {
            if self.read == self.labels.len() {
                let Some(offset) = self.pages.next() else { return Ok(false) };
                (self.labels, _) = frame::read(self.medium, offset)?;
                self.unpacked += self.labels.len() as u64;
                (self.read, self.location, self.chunks) = Default::default();
            }
            self.read_entry()?;
            let is_in_time =
                self.location.first <= self.time.end >> ROUGH && self.location.last >= self.time.start >> ROUGH;
            if is_in_time && key::is_accepted(&self.key, self.matchers) {
                return Ok(true);
            }
        }
    }

    fn key(&self) -> &[u8] {
        &self.key
    }

    fn samples(&mut self, out: &mut Vec<Sample>) -> io::Result<()> {
        let page = match &mut self.samples {
            Some((offset, page)) if *offset == self.location.page => page,
            other => {
                let (page, _) = frame::read(self.medium, self.location.page as u64)?;
                self.unpacked += page.len() as u64;
                &mut other.insert((self.location.page, page)).1
            }
        };
        let chunks = page.get(self.chunks.clone()).ok_or_else(|| damaged("samples are missing"))?;
        self.codec.decode(chunks, &self.time, out)
    }
}
