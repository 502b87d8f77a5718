//! Maintenance after each round of scrapes: sync the log, cut the head into a block, merge blocks (compaction), drop
//! blocks (retention).
//!
//! Always holds: a file is deleted only after its replacement is synced, and a query always sees one of the two.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::block::Summary;
use super::block_dir::{Block, FLOOR_BYTES};
use super::join::join;
use super::plan::{self, TimeRanges};
use super::scrape::Intake;
use super::{ALL_TIME, Tsdb, cursors, limits};
use crate::series::Millis;

/// The maintenance state. Its lock gives the exclusive right to remove blocks.
#[derive(Default)]
pub(super) struct Maintenance {
    /// The time of the last round.
    pub now: Option<Millis>,
    /// When blocks were first found far beyond the retention period.
    doubt: Option<Millis>,
}

impl Tsdb {
    /// Makes all scrapes so far durable, and brings memory and disk within their limits. Call it after each round of
    /// scrapes.
    ///
    /// A call merges at most once, which can take some seconds and blocks neither scrapes nor queries. Blocks that are
    /// found more than an hour beyond the retention period stay for six more hours, in case the clock is wrong.
    ///
    /// # Errors
    /// File system errors. The next call retries; until one succeeds, the head grows to its limit and then rejects
    /// samples.
    pub fn maintain(&self, now: Millis) -> io::Result<()> {
        let (now, mut maintenance) = (plan::bounded(now), self.maintenance.lock());
        maintenance.now = Some(now);
        // Retention runs even after an error, since a full disk may need it.
        let saved = self.save(now);
        let dropped = self.drop_old(now, &mut maintenance).and(self.drop_surplus(now));
        saved.and(dropped).and_then(|()| self.merge(now))
    }

    fn save(&self, now: Millis) -> io::Result<()> {
        let mut intake = self.intake.lock();
        let is_due = {
            let head = &self.data.read().head;
            let span = self.policy.window(limits::HEAD_SPAN);
            head.covered.hull().is_some_and(|covered| now - covered.start >= span) || head.is_large(self.policy.series)
        };
        let is_due = is_due || intake.log.is_broken || intake.log.bytes > self.policy.part();
        let cut = if is_due { self.cut(&mut intake, false) } else { Ok(()) };
        let written = intake.log.write(&self.data.read().head);
        self.data.write().log_bytes = intake.log.bytes;
        cut.and(written.and_then(|()| intake.log.sync()))
    }

    /// Moves the samples of the head into a block, and frees the series that have ended.
    pub(super) fn cut(&self, intake: &mut Intake, forget_times: bool) -> io::Result<()> {
        let block = {
            let head = &self.data.read().head;
            let write = || {
                let covered = head.covered.clone();
                self.block_dir
                    .write(u64::MAX, covered, Vec::new(), |writer| head.each(|key, samples| writer.add(key, samples)))
            };
            (head.time.is_some() || head.covered.hull().is_some()).then(write).transpose()?
        };
        {
            let mut data = self.data.write();
            data.replace(&[], block);
            data.head.drop_samples(forget_times);
            data.log_bytes = 0;
        }
        self.free_ended(intake);
        intake.log.reset()
    }

    fn free_ended(&self, intake: &mut Intake) {
        let data = self.data.read();
        for target in intake.targets.values_mut() {
            target.series.retain(|&id| data.head.stamp(id) == target.stamp);
        }
        let mut live: Vec<u32> = intake.targets.values().flat_map(|target| &target.series).copied().collect();
        if live.len() == data.head.len() {
            return;
        }
        live.sort_unstable();
        let names = data.head.names.only(live.iter().copied());
        drop(data);
        self.data.write().head.keep(&live, names);
        for id in intake.targets.values_mut().flat_map(|target| &mut target.series) {
            *id = live.partition_point(|other| other < id) as u32;
        }
    }

    fn drop_old(&self, now: Millis, maintenance: &mut Maintenance) -> io::Result<()> {
        let mut blocks = self.data.read().blocks.clone();
        let expired = self.policy.expired(&summaries(&blocks), now, &mut maintenance.doubt);
        blocks.retain(|block| block.is_damaged() || expired.contains(&block.summary.end()));
        blocks.iter().try_for_each(|block| self.remove(block))
    }

    /// Drops blocks until all files fit, with space for the next block. The caller holds the [`Maintenance`].
    pub(super) fn drop_surplus(&self, now: Millis) -> io::Result<()> {
        let before = self.data.read().floor;
        loop {
            let (blocks, other_bytes) = {
                let data = self.data.read();
                (data.blocks.clone(), data.log_bytes + FLOOR_BYTES)
            };
            let Some(index) = self.policy.surplus(&summaries(&blocks), other_bytes, now) else { break };
            self.remove(&blocks[index])?;
            if plan::middle(&blocks[index].summary) <= now {
                let floor = &mut self.data.write().floor;
                *floor = floor.filter(|&floor| floor <= now).max(Some(blocks[index].summary.end().min(now)));
            }
        }
        let floor = self.data.read().floor.filter(|&floor| Some(floor) != before);
        floor.map_or(Ok(()), |floor| self.block_dir.set_floor(floor, self.policy.bytes))
    }

    fn remove(&self, block: &Arc<Block>) -> io::Result<()> {
        block.remove()?;
        self.data.write().replace(&[block.number], None);
        Ok(())
    }

    fn merge(&self, now: Millis) -> io::Result<()> {
        let blocks = self.data.read().blocks.clone();
        let Some(chosen) = self.policy.merge(&summaries(&blocks), now) else { return Ok(()) };
        let blocks = &blocks[chosen];
        let numbers: Vec<u64> = blocks.iter().map(|block| block.number).collect();
        let covered = TimeRanges::union(blocks.iter().map(|block| &block.summary.covered));
        let is_damaged = || blocks.iter().any(|block| block.is_damaged());
        let merged = self.block_dir.write(u64::MAX, covered, numbers.clone(), |writer| {
            let add = |key: &[u8], samples: &[_]| writer.add(key, samples).map(ControlFlow::Continue);
            join(cursors(blocks, &[], &ALL_TIME)?, true, add)?;
            // The merged block would hide the gap that a corrupt one leaves.
            if is_damaged() { Err(io::ErrorKind::InvalidData.into()) } else { Ok(()) }
        });
        if merged.is_err() && is_damaged() {
            return blocks.iter().filter(|block| block.is_damaged()).try_for_each(|block| self.remove(block));
        }
        let merged = merged?;
        self.data.write().replace(&numbers, Some(merged));
        blocks.iter().try_for_each(|block| block.remove())
    }
}

fn summaries(blocks: &[Arc<Block>]) -> Vec<&Summary> {
    blocks.iter().map(|block| &block.summary).collect()
}
