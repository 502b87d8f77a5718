//! The time series database: an in-memory head with its write-ahead log, and immutable blocks on disk.
//!
//! Flow: [`Tsdb::scrape`] → `head` and `log` → [`Tsdb::maintain`] → `block` → `join` → [`Source`]. Always holds: memory
//! grows with the live series, not with the data on disk. A query copies what it needs of the head, and holds no lock
//! while it reads blocks or calls back. Lock order: `maintenance`, `intake`, `data`. No file content prevents the
//! database from opening.

mod scrape;

mod head;
mod log;
mod names;
mod track;

mod exchange;
mod maintenance;
mod plan;

mod block;
mod block_dir;
mod chunk;
mod index;
mod join;

mod bytes;
mod frame;
mod key;
mod limits;
mod symbols;

#[cfg(test)]
mod tests;

use std::io;
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use self::block_dir::{Block, BlockDir};
pub use self::exchange::Export;
use self::head::Head;
use self::join::Cursor;
use self::log::Log;
use self::maintenance::Maintenance;
use self::plan::Policy;
use self::scrape::Intake;
pub use self::scrape::{Scrape, ScrapeCounts};
use crate::series::{Labels, Matcher, Millis, Sample, Source};

#[doc(hidden)]
pub use crate::compat::tsdb::*;

const ALL_TIME: Range<Millis> = Millis::MIN..Millis::MAX;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Maximum size of all files. A sixteenth of it stays free for the block that is being written.
    pub bytes: u64,
    /// The retention period. Blocks are dropped whole, so some samples stay up to a day longer.
    pub age: Duration,
    /// Maximum number of live series.
    pub series: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Size of the blocks and the write-ahead log.
    pub bytes: u64,
    /// Number of live series: those in the last scrape of some target.
    pub series: usize,
    /// The time of the oldest sample.
    pub oldest: Option<Millis>,
}

/// The time series database in one directory, which nothing else may use meanwhile. All calls block.
pub struct Tsdb {
    policy: Policy,
    block_dir: BlockDir,
    maintenance: Mutex<Maintenance>,
    intake: Mutex<Intake>,
    data: RwLock<Data>,
}

/// The data that queries read.
struct Data {
    head: Head,
    /// Sorted by the midpoints of their time ranges.
    blocks: Vec<Arc<Block>>,
    log_bytes: u64,
    /// The time before which blocks were dropped for lack of space. Importing that data again would be pointless.
    floor: Option<Millis>,
}

impl Data {
    fn replace(&mut self, old: &[u64], new: Option<Arc<Block>>) {
        self.blocks.retain(|block| !old.contains(&block.number));
        self.blocks.extend(new);
        self.blocks.sort_by_key(|block| (plan::middle(&block.summary), block.number));
    }
}

impl Tsdb {
    /// Opens `directory`, or creates it with mode 0700. A torn end of the log is truncated, and corrupt blocks are
    /// removed.
    ///
    /// # Errors
    /// File system errors.
    pub fn open(directory: &Path, options: Options) -> io::Result<Self> {
        let age = options.age.as_millis().min(limits::TIME as u128) as Millis;
        let policy = Policy { bytes: options.bytes, age, series: options.series.min(limits::SERIES) };
        let (block_dir, blocks) = BlockDir::open(directory)?;
        let (log, head) = Log::open(directory)?;
        let newest = head.covered.hull().map(|covered| covered.end - 1);
        let mut data = Data { head, blocks, log_bytes: log.bytes, floor: block_dir.floor(options.bytes) };
        data.replace(&[], None);
        let intake = Intake { log, targets: Default::default(), newest, stamp: head::ENDED };
        Ok(Self { policy, block_dir, maintenance: Mutex::default(), intake: intake.into(), data: data.into() })
    }

    pub fn usage(&self) -> Usage {
        let data = self.data.read();
        let times = data.blocks.iter().map(|block| &block.summary.time).chain([&data.head.time]);
        Usage {
            bytes: data.log_bytes + data.blocks.iter().map(|block| block.summary.bytes).sum::<u64>(),
            series: data.head.live,
            oldest: times.flatten().map(|time| time.start).min(),
        }
    }

    fn read(
        &self,
        matchers: &[Matcher],
        time: Range<Millis>,
        with_samples: bool,
        each: impl FnMut(&[u8], &[Sample]) -> io::Result<ControlFlow<()>>,
    ) -> io::Result<()> {
        let (blocks, head) = {
            let data = self.data.read();
            (data.blocks.clone(), data.head.copy(matchers, &time, with_samples))
        };
        let mut cursors = cursors(&blocks, matchers, &time)?;
        cursors.push(Box::new(head.cursor(matchers, time)?));
        join::join(cursors, with_samples, each)
    }
}

impl Source for Tsdb {
    fn select(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels, &[Sample]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.read(matchers, half_open(time), true, |key, samples| Ok(each(&key::labels(key), samples)))
    }

    fn series(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.read(matchers, half_open(time), false, |key, _| Ok(each(&key::labels(key))))
    }
}

fn half_open(time: RangeInclusive<Millis>) -> Range<Millis> {
    *time.start()..time.end().saturating_add(1)
}

/// A cursor for each block that has samples within `time`.
fn cursors<'a>(
    blocks: &'a [Arc<Block>],
    matchers: &'a [Matcher],
    time: &Range<Millis>,
) -> io::Result<Vec<Box<dyn Cursor + 'a>>> {
    let is_needed = |block: &&Arc<Block>| block.summary.time.as_ref().is_some_and(|own| plan::overlap(own, time) > 0);
    blocks.iter().filter(is_needed).filter_map(|block| block.cursor(matchers, time.clone()).transpose()).collect()
}
