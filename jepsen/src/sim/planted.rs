//! The self-test of the simulation: it finds every bug that a test build can plant into itself, and none in the same
//! build without one.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};
use parking_lot::Mutex;
use pintle_base::planted::{self, Bug};
use pintle_harness::conditions::Conditions;

use super::{Faults, Plan, run_under, seeds};
use crate::evaluation::{Expectations, Outcome, evaluate};

/// Seeds without a bug, in which nothing may show.
const CLEAN: u64 = 4;
/// Seeds in which a bug has to show.
const BUDGET: u64 = 24;
/// The faults that show a bug which others show too rarely for so few seeds.
const SHOWN_BY: [(Bug, &str); 1] = [(Bug::AcknowledgedBeforeSync, "cut-power-all+slow-disks")];
/// Simulated time of a seed.
const TIME: Duration = Duration::from_secs(60);

/// Plants each bug in turn, or only `name`, and searches for it. Prints the seed that found each.
///
/// # Errors
/// If a bug is not found, or a violation appears without one.
pub fn find_all(name: Option<&str>) -> Result<()> {
    if !planted::POSSIBLE {
        bail!("this is a release: no bug can be planted into it; scripts/fuzz makes a build in which that is possible");
    }
    let dir = seeds::place().join(format!("pintle-planted-{}", std::process::id()));
    let found = find(name, &dir);
    std::fs::remove_dir_all(&dir)?;
    found
}

fn find(name: Option<&str>, dir: &Path) -> Result<()> {
    let mut missed = Vec::new();
    if name.is_none() {
        if let Some((seed, sentence)) = look_for(CLEAN, dir, &[], true)? {
            bail!("without a bug, seed {seed}: {sentence} Its history is {}", kept(seed).display());
        }
        println!("no bug: {CLEAN} seeds passed");
    }
    for (bug, called) in Bug::ALL.into_iter().filter(|(_, called)| name.is_none_or(|name| name == *called)) {
        let faults = SHOWN_BY.iter().filter(|(shown, _)| *shown == bug).map(|(_, faults)| faults.parse());
        let faults = faults.collect::<Result<Vec<Faults>, _>>().map_err(Error::msg)?;
        let begin = Instant::now();
        planted::plant(Some(bug));
        let found = look_for(BUDGET, dir, &faults, false);
        planted::plant(None);
        let took = begin.elapsed().as_secs_f64();
        match found? {
            Some((seed, sentence)) => println!("{called}: found with seed {seed} after {took:.1} s: {sentence}"),
            None => {
                println!("{called}: NOT FOUND in {BUDGET} seeds, {took:.1} s");
                missed.push(called);
            }
        }
    }
    if missed.is_empty() { Ok(()) } else { bail!("not found: {}", missed.join(", ")) }
}

/// Runs seeds on all cores until one finds a violation. Returns that seed and its verdict.
fn look_for(budget: u64, dir: &Path, faults: &[Faults], keeps: bool) -> Result<Option<(u64, String)>> {
    let (next, found) = (AtomicU64::new(1), Mutex::new(None));
    let work = || -> Result<()> {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed > budget || found.lock().is_some() {
                return Ok(());
            }
            if let Some(sentence) = look(seed, dir, faults, keeps)? {
                found.lock().get_or_insert((seed, sentence));
            }
        }
    };
    seeds::on_all_cores(budget, work)?;
    Ok(found.into_inner())
}

/// Path at which the history of a seed that should have passed is saved.
fn kept(seed: u64) -> PathBuf {
    std::env::temp_dir().join(format!("pintle-seed-{seed}.jsonl"))
}

/// Runs one seed, and returns its violation, if any.
fn look(seed: u64, dir: &Path, faults: &[Faults], keeps: bool) -> Result<Option<String>> {
    let dir = dir.join(format!("seed-{seed}"));
    std::fs::create_dir_all(&dir)?;
    let command = format!("pintle-jepsen sim --seed {seed} --time {}s --conditions none", TIME.as_secs());
    let faults = faults.to_vec();
    let plan = Plan { seed, time: TIME, members: 3, rate: 100, value_bytes: 16, api: false, faults, command };
    // A member that does not start again is a finding, not a failure of the simulation.
    let history = dir.join("history.jsonl");
    // Fast members get through the most faults and requests within the budget.
    let ran = run_under(&plan, Conditions::default(), &dir, &history);
    if keeps {
        std::fs::copy(&history, kept(seed))?;
    }
    std::fs::remove_dir_all(&dir)?;
    let verdict = match ran {
        Ok(runs) => runs.first().map(|(ran, _)| evaluate(ran, &Expectations::default())),
        Err(error) => return Ok(Some(format!("{error:#}"))),
    };
    let shown = verdict.filter(|verdict| verdict.outcome == Outcome::Violated).map(|verdict| verdict.sentence);
    if keeps && shown.is_none() {
        std::fs::remove_file(kept(seed))?;
    }
    Ok(shown)
}
