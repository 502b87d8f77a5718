//! Backfill between servers: one exports a time range as a block, and another imports it to fill a gap.
//!
//! Always holds: an import is fully decoded and rewritten, so nothing of its index or summary is trusted.

use std::io;
use std::ops::{ControlFlow, Range};

use super::block::{BlockCursor, Summary, Writer};
use super::bytes::ensure;
use super::join::Cursor;
use super::plan::{self, TimeRanges};
use super::{ALL_TIME, Tsdb, frame, key, limits};
use crate::series::Millis;

/// The samples from the requested start to just before `until`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    pub block: Vec<u8>,
    pub until: Millis,
}

impl Tsdb {
    /// The time ranges of more than two minutes without any scrape or import, oldest first, that are within the
    /// retention by age and size.
    pub fn gaps(&self, now: Millis) -> Vec<Range<Millis>> {
        let (now, data) = (plan::bounded(now), self.data.read());
        let start = (now - self.policy.age).max(data.floor.filter(|&floor| floor <= now).unwrap_or(-limits::TIME));
        let blocks = data.blocks.iter().filter(|block| !block.is_damaged());
        TimeRanges::union(blocks.map(|block| &block.summary.covered).chain([&data.head.covered])).gaps(start..now)
    }

    /// Exports the samples of `time`, or of a prefix of it: at most a day from the first sample, and about 32 MiB.
    ///
    /// # Errors
    /// `InvalidInput` if `time` is empty; otherwise file system errors.
    pub fn export(&self, time: Range<Millis>) -> io::Result<Export> {
        let (asked_end, time) = (time.end, stretch(time)?);
        let parts: Vec<_> = {
            let data = self.data.read();
            let head =
                (data.head.time.clone(), (data.head.bytes() as u64).max(data.head.samples / limits::WORK_A_BYTE));
            let blocks = data.blocks.iter().map(|block| (block.summary.time.clone(), block.summary.weight()));
            blocks.chain([head]).filter_map(|(time, weight)| Some((time?, weight))).collect()
        };
        let mut end = plan::export_end(&parts, &time, limits::WINDOWS[limits::WINDOWS.len() - 1]);
        loop {
            let is_least = end - time.start == 1;
            let most_weight = if is_least { limits::IMPORT_WEIGHT / 2 } else { limits::EXPORT_WEIGHT };
            match self.export_all(time.start..end, most_weight) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge && !is_least => end -= (end - time.start) / 2,
                block => return Ok(Export { block: block?, until: if end == time.end { asked_end } else { end } }),
            }
        }
    }

    fn export_all(&self, time: Range<Millis>, most_weight: u64) -> io::Result<Vec<u8>> {
        let mut writer = Writer::new(Vec::new(), most_weight)?;
        self.read(&[], time.clone(), true, |key, samples| writer.add(key, samples).map(ControlFlow::Continue))?;
        Ok(writer.finish(TimeRanges::of(time), Vec::new())?.0)
    }

    /// Imports another server's export of `time`, which ends at its `until`. The range is no longer a gap afterwards,
    /// even if it has no samples.
    ///
    /// # Errors
    /// `InvalidInput` if `time` is empty, `InvalidData` if `block` is corrupt or has samples outside `time`,
    /// `FileTooLarge` if it is larger than any export; nothing is stored then. Otherwise file system errors.
    pub fn import(&self, time: Range<Millis>, block: &[u8]) -> io::Result<()> {
        let time = stretch(time)?;
        let summary = Summary::read(&block, block.len() as u64)?;
        check_frames(block)?;
        let mut cursor = BlockCursor::new(&block, &summary, &[], ALL_TIME)?;
        let written =
            self.block_dir.write(limits::IMPORT_WEIGHT, TimeRanges::of(time.clone()), Vec::new(), |writer| {
                let mut samples = Vec::new();
                while cursor.advance()? {
                    ensure(key::is_valid(cursor.key()), "the labels of a series are wrong")?;
                    samples.clear();
                    cursor.samples(&mut samples)?;
                    let ends = [samples.first(), samples.last()];
                    ensure(
                        ends.iter().all(|end| end.is_some_and(|end| time.contains(&end.at))),
                        "samples are of another time",
                    )?;
                    ensure(cursor.unpacked <= UNPACKED_BYTES, "the block unpacks to too much")?;
                    writer.add(cursor.key(), &samples)?;
                }
                Ok(())
            })?;
        let maintenance = self.maintenance.lock();
        self.data.write().replace(&[], Some(written));
        self.drop_surplus(maintenance.now.unwrap_or(time.end).max(time.end))
    }
}

/// No export decompresses to more, since highly compressible bytes count towards its weight as work.
const UNPACKED_BYTES: u64 = limits::IMPORT_WEIGHT * limits::WORK_A_BYTE;

fn stretch(time: Range<Millis>) -> io::Result<Range<Millis>> {
    let time = plan::bounded(time.start)..plan::bounded(time.end);
    if time.is_empty() { Err(io::Error::new(io::ErrorKind::InvalidInput, "the time range is empty")) } else { Ok(time) }
}

/// Checks every frame, also those of the index, which an import does not use.
fn check_frames(block: &[u8]) -> io::Result<()> {
    let (mut offset, mut unpacked) = (frame::FIRST, 0);
    while offset + 8 < block.len() as u64 {
        let (content, next) = frame::read(&block, offset)?;
        (offset, unpacked) = (next, unpacked + content.len() as u64);
        ensure(unpacked <= UNPACKED_BYTES, "the block unpacks to too much")?;
    }
    Ok(())
}
