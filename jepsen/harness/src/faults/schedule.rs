//! The seeded order of faults. Pure.
//!
//! Always holds: each selected fault or pair runs once before any repeats. Pairs may take away the majority, so they
//! run only on request.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

use super::table::{Act, Fault, Setup, all};
use crate::nodes::Capabilities;

/// In place of a name: all pairs that are possible.
pub const PAIRS: &str = "pairs";
/// In place of a name: all single faults that are possible, also those that otherwise run only if they are named.
pub const ALL: &str = "all";

/// A fault, and the one during which it is made.
#[derive(Clone, Copy, PartialEq)]
struct Turn {
    during: Option<&'static Fault>,
    fault: &'static Fault,
}

pub struct Schedule {
    random: SmallRng,
    faults: Vec<&'static Fault>,
    /// Comes before all turns, and only once.
    upgrade: Option<&'static Fault>,
    turns: Vec<Turn>,
    left: Vec<Turn>,
    during: Option<&'static Fault>,
    /// Number of turns so far.
    drawn: usize,
    /// Faults that are impossible here, with their missing prerequisites.
    skipped: Vec<(&'static Fault, String)>,
}

impl Schedule {
    /// # Errors
    /// If there is no such fault, it is not possible, or two cannot come together.
    pub fn new(seed: u64, able: Capabilities, names: &[String]) -> Result<Self> {
        Self::with(seed, able, Setup::default(), names)
    }

    pub(crate) fn with(seed: u64, able: Capabilities, setup: Setup, names: &[String]) -> Result<Self> {
        let named = names.iter().filter(|name| !is_group(name)).map(|name| Turn::named(name, able, setup));
        let named = named.collect::<Result<Vec<_>>>()?;
        let wants_all = names.iter().any(|name| name == ALL);
        let is_wanted =
            |turn: &Turn| wants_all || named.contains(turn) || names.is_empty() && turn.fault.is_default(able, setup);
        let possible = || all().filter(|fault| fault.missing_prerequisite(able, setup).is_none());
        let upgrade = possible().find(|fault| fault.act == Act::Upgrade);
        let alone = possible().filter(|fault| Some(*fault) != upgrade).map(|fault| Turn { during: None, fault });
        let mut turns: Vec<Turn> = alone.filter(is_wanted).collect();
        turns.extend(named.iter().filter(|turn| turn.during.is_some()));
        let mut random = SmallRng::seed_from_u64(seed);
        if names.is_empty() || wants_all {
            // Short runs with different seeds then cover different faults.
            turns.shuffle(&mut random);
        }
        if names.iter().any(|name| name == PAIRS) {
            let with = |first| {
                possible().filter(|fault| fault.comes_second()).map(move |fault| Turn { during: Some(first), fault })
            };
            let mut pairs: Vec<Turn> = possible().filter(|fault| fault.comes_first()).flat_map(with).collect();
            if pairs.is_empty() {
                bail!("{PAIRS} need 3 members that can be killed");
            }
            // There are more than a short run has time for.
            pairs.shuffle(&mut random);
            turns.extend(pairs);
        }
        let comes = |fault: &&Fault| turns.iter().any(|turn| turn.fault == *fault || turn.during == Some(*fault));
        let faults = possible().filter(comes).chain(upgrade).collect();
        let missing = |fault: &'static Fault| Some((fault, fault.missing_prerequisite(able, setup)?));
        let skipped = all().filter(|_| names.is_empty() || wants_all).filter_map(missing).collect();
        Ok(Self { random, faults, upgrade, turns, left: Vec::new(), during: None, drawn: 0, skipped })
    }

    pub fn faults(&self) -> &[&'static Fault] {
        &self.faults
    }

    pub fn skipped(&self) -> &[(&'static Fault, String)] {
        &self.skipped
    }

    /// The next fault, and how long it lasts.
    pub fn next_fault(&mut self) -> Option<(&'static Fault, Duration)> {
        if let Some(upgrade) = self.upgrade.take() {
            return Some((upgrade, Duration::ZERO));
        }
        if self.left.is_empty() {
            // The first round has named faults before the pairs that were drawn.
            self.left = self.turns.iter().rev().copied().collect();
            if self.drawn > 0 {
                self.left.shuffle(&mut self.random);
            }
        }
        let Turn { during, fault } = self.left.pop()?;
        (self.during, self.drawn) = (during, self.drawn + 1);
        let lasts = Duration::from_millis(self.random.random_range(2000..5000));
        Some((fault, if fault.is_momentary() { Duration::ZERO } else { lasts }))
    }

    /// The single faults that have not had their first turn.
    pub(crate) fn not_reached(&self) -> Vec<&'static Fault> {
        let alone = self.turns.iter().skip(self.drawn).filter(|turn| turn.during.is_none());
        alone.map(|turn| turn.fault).collect()
    }

    /// The fault that has to begin before the one that [`Self::next_fault`] has named.
    pub fn during(&self) -> Option<&'static Fault> {
        self.during
    }
}

impl Turn {
    /// Reads `kill-leader` or `storm+kill-leader`.
    fn named(name: &str, able: Capabilities, setup: Setup) -> Result<Self> {
        let Some((first, second)) = name.split_once('+') else {
            return Ok(Self { during: None, fault: find(name, able, setup)? });
        };
        let (first, fault) = (find(first, able, setup)?, find(second, able, setup)?);
        if !first.comes_first() || !fault.comes_second() {
            bail!(
                "{name} is no pair: the first is one of {}; the second one of {}",
                list(Fault::comes_first),
                list(Fault::comes_second)
            );
        }
        Ok(Self { during: Some(first), fault })
    }
}

/// Whether a name stands for several faults.
pub(crate) fn is_group(name: &str) -> bool {
    [PAIRS, ALL].contains(&name)
}

fn find(name: &str, able: Capabilities, setup: Setup) -> Result<&'static Fault> {
    let fault = all().find(|fault| fault.name == name);
    let fault = fault.with_context(|| format!("there is no fault {name}; there are {}", list(|_| true)))?;
    match fault.missing_prerequisite(able, setup) {
        Some(why) => bail!("{name} needs {why}"),
        None => Ok(fault),
    }
}

fn list(wanted: fn(&Fault) -> bool) -> String {
    all().filter(|fault| wanted(fault)).map(|fault| fault.name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn able(members: usize) -> Capabilities {
        Capabilities { members, ends: true, signals: true, own: true, hosts: true, disks: true, clocks: true }
    }

    #[test]
    fn each_fault_comes_before_any_comes_again() {
        let mut schedule = Schedule::new(5, able(5), &[]).expect("a schedule");
        let count = schedule.faults().len();
        let draw = |schedule: &mut Schedule| {
            let mut names: Vec<_> = (0..count).filter_map(|_| Some(schedule.next_fault()?.0.name)).collect();
            names.sort_unstable();
            names
        };
        let setup = Setup::default();
        let runs =
            |fault: &&Fault| fault.is_default(able(5), setup) && fault.missing_prerequisite(able(5), setup).is_none();
        let mut all: Vec<_> = all().filter(runs).map(|fault| fault.name).collect();
        all.sort_unstable();
        assert_eq!([draw(&mut schedule), draw(&mut schedule)], [all.clone(), all]);
        let alone = Schedule::new(5, able(1), &[]).expect("a schedule");
        assert!(alone.faults().iter().all(|fault| fault.members == 1) && alone.faults().len() == 6);
        let elsewhere = Schedule::new(5, Capabilities { members: 3, ends: true, ..Capabilities::default() }, &[])
            .expect("a schedule");
        let names: Vec<_> = elsewhere.faults().iter().map(|fault| fault.name).collect();
        assert_eq!(names, ["kill-leader", "kill-follower", "move-leader"]);
        // kill-all, many-leases and lose-majority are possible there, but run only if they are named.
        assert_eq!(elsewhere.skipped().len(), super::all().count() - names.len() - 3);
        let error = |names: &[&str], members| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            Schedule::new(5, able(members), &names).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert!(error(&["kill"], 3).starts_with("there is no fault kill; there are kill-leader,"));
        assert_eq!(error(&["bridge"], 1), "bridge needs 3 members");
        assert!(
            error(&["kill-all+storm"], 3).starts_with("kill-all+storm is no pair: the first is one of kill-follower,")
        );
        assert!(error(&["storm+"], 3).starts_with("there is no fault ;"));
        assert_eq!(error(&[PAIRS], 1), "pairs need 3 members that can be killed");
    }

    #[test]
    fn operators_faults_come_by_default_and_an_upgrade_first_and_once() {
        let names = |setup, names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            let mut schedule = Schedule::with(1, able(3), setup, &names).expect("a schedule");
            (0..100).filter_map(|_| Some(schedule.next_fault()?.0.name)).collect::<Vec<_>>()
        };
        let store = Setup { is_pintle: true, ..Setup::default() };
        let has = |names: &[&str], wanted: [&str; 4]| wanted.map(|name| names.contains(&name));
        let wanted = ["restore", "remove-leader", "kill-node", "jump-clock-leader"];
        assert_eq!(has(&names(store, &[]), wanted), [true, true, false, false]);
        assert_eq!(has(&names(Setup { is_whole: true, ..store }, &[ALL]), wanted), [true; 4]);
        let upgrading = names(Setup { upgrades: true, ..store }, &["kill-leader"]);
        assert!(upgrading[0] == "upgrade" && upgrading[1..].iter().all(|name| *name == "kill-leader"));
    }

    #[test]
    fn the_seed_decides_the_order_and_the_rest_is_listed() {
        let first = |seed| {
            let mut schedule = Schedule::new(seed, able(3), &[]).expect("a schedule");
            let names: Vec<_> = (0..4).filter_map(|_| Some(schedule.next_fault()?.0.name)).collect();
            let rest = schedule.not_reached();
            assert_eq!(names.len() + rest.len(), schedule.faults().len());
            assert!(rest.iter().all(|fault| !names.contains(&fault.name)));
            names
        };
        assert_eq!(first(1), first(1));
        assert_ne!(first(1), first(2));
    }

    #[test]
    fn what_is_named_comes_before_pairs_that_are_drawn() {
        let names = [PAIRS, "storm+kill-leader", "bridge"].map(str::to_owned);
        let mut schedule = Schedule::new(5, able(3), &names).expect("a schedule");
        let mut next = || {
            let (fault, _) = schedule.next_fault().expect("a fault");
            (schedule.during().map(|first| first.name), fault.name)
        };
        assert_eq!([next(), next()], [(None, "bridge"), (Some("storm"), "kill-leader")]);
        let drawn: std::collections::BTreeSet<_> =
            (0..50).map(|_| next()).filter(|(first, _)| first.is_some()).collect();
        assert_eq!(drawn.len(), 50);
    }
}
