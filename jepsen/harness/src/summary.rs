//! Availability statistics of a history: rates, latencies, write gaps, faults, and the members' status.
//!
//! Always holds: memory grows with the length of the run in seconds, not with the number of requests.

use std::collections::{BTreeMap, HashMap};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::findings::Completeness;
use crate::history::{Event, FaultState, Outcome, Record, Status};

/// Microseconds in a slot of the curves.
pub const SLOT: u64 = 1_000_000;
/// Shortest write gap that counts. Shorter ones result from the clients' request rate.
const GAP: u64 = 50_000;
/// Time after a fault that still counts towards it, because healing may cost writes too.
const AFTERMATH: u64 = 3_000_000;

/// The missing prerequisite of a skipped fault that was possible, but that the run ended before.
pub(crate) const MORE_TIME: &str = "a longer --time";
/// The kind of the failed fault that marks a run as ended by Ctrl-C.
pub(crate) const INTERRUPTED: &str = "interrupted";

/// Largest latency that the histograms distinguish, in microseconds.
const LONGEST: u64 = 60_000_000;

#[derive(Clone, Debug, Default)]
pub struct Slot {
    pub done: u32,
    pub refused: u32,
    pub unknown: u32,
    /// In microseconds; `None` without responses.
    latencies: Option<Box<Histogram<u32>>>,
}

impl Slot {
    fn answered(&mut self, micros: u64) {
        self.done += 1;
        if self.latencies.is_none() {
            self.latencies = Histogram::new_with_max(LONGEST, 1).ok().map(Box::new);
        }
        self.latencies.iter_mut().for_each(|latencies| latencies.saturating_record(micros));
    }

    /// The latency at a quantile, in microseconds.
    pub fn latency(&self, quantile: f64) -> Option<u64> {
        self.latencies.as_ref().map(|latencies| latencies.value_at_quantile(quantile))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct FaultSeen {
    pub kind: String,
    pub members: Vec<usize>,
    pub state: FaultState,
    pub evidence: String,
    pub from: u64,
    pub to: Option<u64>,
    /// Microseconds in which no write was acknowledged.
    pub gap: u64,
}

/// Results of the repeated runs of the user's own command.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Commands {
    pub runs: u64,
    pub failed: u64,
    /// Microseconds from the end of a run that succeeded to the end of the next one, if some failed between.
    pub longest_outage: u64,
    pub first_failure: Option<String>,
    #[serde(skip)]
    succeeded: u64,
    #[serde(skip)]
    fails: bool,
}

impl Commands {
    fn take(&mut self, at: u64, failed: Option<&String>) {
        self.runs += 1;
        if let Some(why) = failed {
            (self.failed, self.fails) = (self.failed + 1, true);
            self.first_failure.get_or_insert_with(|| why.clone());
            return;
        }
        if std::mem::take(&mut self.fails) {
            self.longest_outage = self.longest_outage.max(at.saturating_sub(self.succeeded));
        }
        self.succeeded = at;
    }
}

#[derive(Default)]
pub struct Summary {
    pub slots: Vec<Slot>,
    pub faults: BTreeMap<u32, FaultSeen>,
    /// Status changes, by member.
    pub statuses: BTreeMap<usize, Vec<(u64, Status)>>,
    pub leaders: u64,
    pub commands: Commands,
    pub end: u64,
    /// How many objects of a whole cluster had their invariants checked.
    pub(crate) checked_workloads: Option<String>,
    /// Checks that ended without a result.
    pub(crate) inconclusive: Vec<String>,
    pub(crate) completeness: Completeness,
    /// Requests in flight: when they began, and whether they write.
    open: HashMap<u64, (u64, bool)>,
    last_write: Option<u64>,
    gaps: Vec<(u64, u64)>,
    /// The last term in which each member led.
    led: HashMap<usize, u64>,
}

impl Summary {
    pub fn take(&mut self, record: &Record) {
        let at = record.at;
        self.end = self.end.max(at);
        match &record.event {
            Event::Begin { op, request, .. } => {
                self.open.insert(*op, (at, request.is_write()));
            }
            Event::End { op, outcome } => {
                let Some((began, writes)) = self.open.remove(op) else { return };
                let slot = self.slot(at);
                match outcome {
                    Outcome::Done { .. } => {
                        slot.answered(at.saturating_sub(began));
                        if writes {
                            self.wrote(at);
                        }
                    }
                    Outcome::Refused(_) => slot.refused += 1,
                    Outcome::Unknown(_) => slot.unknown += 1,
                }
            }
            Event::Status { member, status } => {
                // By member, because terms begin again after a restore.
                if status.leads && self.led.insert(*member, status.term) != Some(status.term) {
                    self.leaders += 1;
                }
                self.statuses.entry(*member).or_default().push((at, *status));
            }
            Event::Fault { fault, state, kind, members, evidence, began } => {
                let known = self.faults.get_mut(fault);
                match (state, known) {
                    (FaultState::Healed, Some(known)) => known.to = Some(at),
                    _ => {
                        let (kind, members, evidence) = (kind.clone(), members.clone(), evidence.clone());
                        let from = if *began == 0 { at } else { *began };
                        let seen = FaultSeen { kind, members, state: *state, evidence, from, to: None, gap: 0 };
                        self.faults.insert(*fault, seen);
                    }
                }
            }
            Event::Command { failed, .. } => self.commands.take(at, failed.as_ref()),
            _ => (),
        }
    }

    fn slot(&mut self, at: u64) -> &mut Slot {
        let slot = usize::try_from(at / SLOT).unwrap_or(0);
        if self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, Slot::default);
        }
        &mut self.slots[slot]
    }

    fn wrote(&mut self, at: u64) {
        let last = self.last_write.replace(at);
        self.gaps.extend(last.map(|last| (last, at)).filter(|(last, at)| at.saturating_sub(*last) >= GAP));
    }

    /// Microseconds around a fault in which no write was acknowledged.
    pub fn gap_of(&self, fault: u32) -> u64 {
        let Some(FaultSeen { from, to, .. }) = self.faults.get(&fault) else { return 0 };
        let over = to.unwrap_or(self.end) + AFTERMATH;
        let next = self.faults.range(fault + 1..).next().map_or(u64::MAX, |(_, next)| next.from);
        // A gap begins with the last write before its fault, and ends before the next one.
        let during = self.gaps.iter().filter(|(begin, end)| (*from..next).contains(end) && *begin < over);
        during.map(|(begin, end)| end - begin).max().unwrap_or(0)
    }

    /// Ends the curves: gives every fault its time without a write.
    pub fn finish(&mut self) {
        for number in self.faults.keys().copied().collect::<Vec<_>>() {
            let gap = self.gap_of(number);
            self.faults.entry(number).and_modify(|fault| fault.gap = gap);
        }
    }

    /// The longest time without an acknowledged write: when it began and how long it was.
    pub fn longest_gap(&self) -> Option<(u64, u64)> {
        self.gaps.iter().map(|(begin, end)| (*begin, end - begin)).max_by_key(|(_, length)| *length)
    }

    /// The faults that were injected, with or without success.
    pub(crate) fn attempted(&self) -> impl Iterator<Item = &FaultSeen> {
        self.faults.values().filter(|fault| fault.state != FaultState::Skipped && fault.kind != INTERRUPTED)
    }

    /// The kinds of faults that the run had no time for.
    pub(crate) fn not_reached(&self) -> Vec<&str> {
        let is_late = |fault: &&FaultSeen| fault.state == FaultState::Skipped && fault.evidence == MORE_TIME;
        self.faults.values().filter(is_late).map(|fault| fault.kind.as_str()).collect()
    }

    /// Acknowledged requests per second, without the first and the last second.
    pub fn rate(&self) -> f64 {
        let whole = self.slots.get(1..self.slots.len().saturating_sub(1)).unwrap_or_default();
        let done: u32 = whole.iter().map(|slot| slot.done).sum();
        f64::from(done) / whole.len().max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Request, Response};

    #[test]
    fn latencies_are_right_to_a_tenth() {
        let mut slot = Slot::default();
        assert_eq!(slot.latency(0.5), None);
        (1..=1000).for_each(|number| slot.answered(number * 100));
        for (quantile, exact) in [(0.5, 50_000), (0.99, 99_000), (1.0, 100_000)] {
            let found = slot.latency(quantile).expect("a value");
            assert!(found.abs_diff(exact) <= exact / 10, "{quantile}: {found}");
        }
    }

    #[test]
    fn a_fault_has_the_time_in_which_nobody_could_write() {
        let mut summary = Summary::default();
        let mut op = 0;
        let mut write = |summary: &mut Summary, at: u64| {
            op += 1;
            let request = Request::Put { key: "a".into(), value: "1".into(), lease: 0 };
            summary.take(&Record { at: at - 5, event: Event::Begin { op, member: 0, request } });
            let outcome = Outcome::Done { revision: 1, answer: Response::Put };
            summary.take(&Record { at, event: Event::End { op, outcome } });
        };
        let fault = |state| Event::Fault {
            fault: 1,
            state,
            kind: "kill".into(),
            members: vec![1],
            evidence: "gone".into(),
            began: 101_000,
        };
        (1..=10).for_each(|at| write(&mut summary, at * 10_000));
        summary.take(&Record { at: 105_000, event: fault(FaultState::Confirmed) });
        write(&mut summary, 700_000);
        summary.take(&Record { at: 800_000, event: fault(FaultState::Healed) });
        (71..=500).for_each(|at| write(&mut summary, at * 10_000));
        summary.finish();
        assert_eq!(summary.faults[&1].gap, 600_000);
        assert_eq!((summary.faults[&1].from, summary.faults[&1].to), (101_000, Some(800_000)));
        assert_eq!(summary.longest_gap(), Some((100_000, 600_000)));
    }

    #[test]
    fn an_outage_of_a_command_reaches_from_success_to_success() {
        let mut summary = Summary::default();
        for (at, failed) in [(1, false), (5, true), (7, true), (20, false), (21, false)] {
            let failed = failed.then(|| "exit status: 1".to_owned());
            summary.take(&Record { at, event: Event::Command { began: at - 1, failed } });
        }
        let Commands { runs, failed, longest_outage, .. } = summary.commands;
        assert_eq!((runs, failed, longest_outage), (5, 2, 19));
    }
}
