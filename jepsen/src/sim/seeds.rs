//! Runs many seeds, one per core, and prints a line for each. A seed's files are kept only if it does not pass.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, anyhow};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use pintle_harness::conditions::Conditions;

use super::{Plan, conditions, run_under};
use crate::evaluation::{Evaluation, Expectations, Outcome, evaluate};
use crate::results;

/// Disk space that one simulation may need.
const DISK_BYTES: u64 = 1 << 30;

/// A file system in memory, where there is one.
const MEMORY: &str = "/dev/shm";

/// All seeds together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Total {
    pub seeds: u64,
    pub acknowledged_writes: u64,
    pub faults: u64,
    pub violated: u64,
    pub unknown: u64,
}

/// The directory for simulated disks: in memory if there is enough space, because syncs take simulated time and real
/// ones would only slow the run.
pub fn place() -> PathBuf {
    let memory = Path::new(MEMORY);
    let free = statvfs(memory).map_or(0, |found| found.blocks_available().saturating_mul(found.fragment_size()));
    if free >= DISK_BYTES * threads() { memory.to_owned() } else { std::env::temp_dir() }
}

/// Everywhere that [`place`] may have named.
pub fn places() -> Vec<PathBuf> {
    [PathBuf::from(MEMORY), std::env::temp_dir()].into_iter().filter(|dir| dir.is_dir()).collect()
}

fn threads() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// Runs `count` seeds from that of `plan` on, with files below `dir`. Histories and reports of those that did not pass
/// are left in `out`.
///
/// # Errors
/// If a simulation itself fails.
pub fn run_all(plan: &Plan, count: u64, dir: &Path, out: &Path) -> Result<Total> {
    run_all_under(plan, None, count, dir, out)
}

/// Internal. Like [`run_all`], optionally with the same conditions for all seeds.
#[doc(hidden)]
pub fn run_all_under(plan: &Plan, fixed: Option<Conditions>, count: u64, dir: &Path, out: &Path) -> Result<Total> {
    let (next, total) = (AtomicU64::new(0), Mutex::new(Total::default()));
    let work = || -> Result<()> {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return Ok(());
            }
            let seed = plan.seed.wrapping_add(number);
            let conditions = fixed.unwrap_or_else(|| conditions::draw(seed));
            let command = format!("pintle-jepsen sim --seed {seed} {} --conditions {conditions}", plan.command);
            one(&Plan { seed, command, ..plan.clone() }, conditions, dir, out, &total)
                .with_context(|| format!("seed {seed}"))?;
        }
    };
    on_all_cores(count, work)?;
    let total = *total.lock();
    Ok(total)
}

/// Runs `work` on every core, with at most `most` threads.
///
/// # Errors
/// The first error of any thread.
pub(super) fn on_all_cores(most: u64, work: impl Fn() -> Result<()> + Copy + Send) -> Result<()> {
    std::thread::scope(|scope| {
        let started: Vec<_> = (0..threads().min(most)).map(|_| scope.spawn(work)).collect();
        started.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

fn one(plan: &Plan, conditions: Conditions, dir: &Path, out: &Path, total: &Mutex<Total>) -> Result<()> {
    let name = format!("seed-{}", plan.seed);
    let (files, kept) = (dir.join(&name), out.join(&name));
    std::fs::create_dir_all(&files)?;
    std::fs::create_dir_all(&kept).with_context(|| format!("create {}", kept.display()))?;
    let history = kept.join("history.jsonl");
    let runs = run_under(plan, conditions, &files, &history)?;
    std::fs::remove_dir_all(&files)?;
    let verdicts: Vec<_> = runs.iter().map(|(ran, _)| evaluate(ran, &Expectations::default())).collect();
    let verdict = worst(&verdicts).context("nothing was simulated")?;
    {
        let mut total = total.lock();
        total.seeds += 1;
        total.acknowledged_writes += runs.iter().map(|(ran, _)| ran.verdict.checked.acknowledged_writes).sum::<u64>();
        total.faults += runs.first().map_or(0, |(ran, _)| ran.summary.faults.len()) as u64;
        total.violated += u64::from(verdict.outcome == Outcome::Violated);
        total.unknown += u64::from(verdict.outcome == Outcome::Unknown);
    }
    let suffix = if conditions.is_none() { String::new() } else { format!(" Conditions: {conditions}.") };
    println!("seed {}: {}{suffix}", plan.seed, verdict.sentence);
    if verdict.outcome == Outcome::Passed {
        std::fs::remove_dir_all(&kept)?;
    } else {
        let runs: Vec<_> = runs.iter().map(|(ran, history)| (ran, history.as_path())).collect();
        results::write(&kept, &runs, &Expectations::default())?;
        println!("          again: {}; report: {}", plan.command, kept.join("report.html").display());
    }
    Ok(())
}

/// The verdict of a seed, from those of its histories.
fn worst(verdicts: &[Evaluation]) -> Option<&Evaluation> {
    let first = |outcome: Outcome| verdicts.iter().find(|verdict| verdict.outcome == outcome);
    [Outcome::Violated, Outcome::Unknown, Outcome::Passed].into_iter().find_map(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconclusive_history_does_not_hide_a_violation_in_another() {
        let verdict = |outcome| Evaluation { outcome, sentence: String::new(), reasons: Vec::new() };
        let verdicts = [Outcome::Unknown, Outcome::Violated].map(verdict);
        assert_eq!(worst(&verdicts).map(|verdict| verdict.outcome), Some(Outcome::Violated));
    }
}
