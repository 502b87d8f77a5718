//! The catalogue: which moments a cluster's files can restore, and with which of them. Pure, and from names alone.
//!
//! A moment is restorable if a segment's span contains it, and segments lead there from a backup without a gap. The
//! files may be from any servers of one history. Invariant: files of two histories are never combined.

mod histories;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use jiff::{RoundMode, SignedDuration, Timestamp, TimestampRound, Unit};
use pintle_backup::name::{BackupName, SegmentName};
use serde::{Deserialize, Serialize};

use super::name::FileName;
pub use histories::Base;
use histories::{History, Segment};

/// Histories whose files overlap for less than this did not run at the same time: names have whole seconds, and the
/// clocks of two machines differ.
const OVERLAP_TOLERANCE: SignedDuration = SignedDuration::from_secs(2);

/// A Raft history id, as commands print and accept it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct HistoryId(pub u64);

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::str::FromStr for HistoryId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = u64::from_str_radix(text, 16);
        id.map(Self).map_err(|_| "a history is 16 hexadecimal digits, as `pintle backup list` prints it")
    }
}

impl From<HistoryId> for String {
    fn from(id: HistoryId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for HistoryId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// Moments that can all be restored, both ends included. A backup without recorded changes is a single moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Interval {
    pub history: HistoryId,
    pub from: Timestamp,
    pub to: Timestamp,
    /// Only an older release has recorded it, so a restore may give an earlier state.
    pub is_estimated: bool,
}

impl Interval {
    pub fn contains(&self, time: Timestamp) -> bool {
        self.from <= time && time <= self.to
    }

    /// The ends in whole seconds, if the interval has one. Both can be passed to `--to`.
    pub fn rounded(&self) -> (Timestamp, Timestamp) {
        let round = |time: Timestamp, mode| time.round(TimestampRound::new().smallest(Unit::Second).mode(mode));
        match (round(self.from, RoundMode::Ceil), round(self.to, RoundMode::Floor)) {
            (Ok(from), Ok(to)) if from <= to => (from, to),
            _ => (self.from, self.to),
        }
    }
}

/// What a restore asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Latest,
    At(Timestamp),
}

impl From<Timestamp> for Moment {
    /// Commands and the administration API write `latest` as the end of time.
    fn from(time: Timestamp) -> Self {
        if time == Timestamp::MAX { Self::Latest } else { Self::At(time) }
    }
}

/// The files that restore a moment.
#[derive(Debug)]
pub struct Plan {
    pub history: HistoryId,
    pub base: Base,
    /// Changes are replayed at least up to this revision.
    pub revision: i64,
    /// The segments that tell which further revisions precede the moment.
    pub witnesses: Vec<SegmentName>,
    /// The segments with changes after the base, by their first revision.
    pub segments: Vec<SegmentName>,
    /// The moment; for the latest state, the last one that is known to have it.
    pub time: Timestamp,
    pub caveat: Option<Caveat>,
}

/// Why a plan may give another state than the operator expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caveat {
    /// Later changes were recorded, but some before them are missing.
    LaterChangesLost,
    Estimated,
    /// The leader's clock was set back, and the plan is for the later of two such moments.
    RepeatedTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    NoBackup,
    UnknownHistory(HistoryId),
    /// With the nearest moments that can be restored.
    Uncovered {
        before: Option<Timestamp>,
        after: Option<Timestamp>,
    },
    /// These histories ran at the same time.
    Ambiguous(Vec<HistoryId>),
    /// The newest history has no backup. The end of the older one is a state that a restore has undone.
    NewestHistoryLost {
        newest: HistoryId,
        older: HistoryId,
    },
}

/// Segments without a gap, and the backups among their revisions.
struct Run<'a> {
    segments: &'a [Segment],
    bases: &'a [Base],
}

impl<'a> Run<'a> {
    /// The newest backup from which `segment` restores `time`.
    fn base_for(&self, segment: &SegmentName, time: Timestamp) -> Option<&'a Base> {
        let is_early_enough =
            |base: &&Base| base.revision < segment.first || (base.revision <= segment.last && base.name.time <= time);
        self.bases.iter().rfind(is_early_enough)
    }

    /// The part of the segment's span that a backup precedes.
    fn usable_span(&self, segment: &Segment) -> Option<(Timestamp, Timestamp)> {
        let (from, to) = segment.span?;
        if self.bases.first()?.revision < segment.name.first {
            return Some((from, to));
        }

        let within = self.bases.iter().filter(|base| base.revision <= segment.name.last);
        let from = from.max(within.map(|base| base.name.time).min()?);
        (from <= to).then_some((from, to))
    }
}

#[derive(Debug)]
pub struct Catalogue {
    /// Oldest first.
    histories: Vec<History>,
}

impl Catalogue {
    /// `files` are those of one cluster. `revisions` has the true ones of backups that were read.
    pub fn new(files: &[&FileName], revisions: &BTreeMap<BackupName, i64>) -> Self {
        Self { histories: histories::sort(files, revisions) }
    }

    /// All restorable moments, by their beginning.
    pub fn intervals(&self) -> Vec<Interval> {
        let mut all: Vec<Interval> = self.histories.iter().flat_map(intervals).collect();
        all.sort_by_key(|interval| (interval.from, interval.to));
        all
    }

    pub fn has_history(&self, id: HistoryId) -> bool {
        self.histories.iter().any(|history| history.id == id.0)
    }

    pub fn history_of(&self, backup: &BackupName) -> Option<HistoryId> {
        let has_backup = |history: &&History| history.bases.iter().any(|base| base.name == *backup);
        self.histories.iter().find(has_backup).map(|history| HistoryId(history.id))
    }

    /// The other histories whose servers ran at the same time as those of `id`, such as an old majority that a restore
    /// could not reach.
    pub fn rivals(&self, id: HistoryId) -> Vec<HistoryId> {
        let own = self.histories.iter().find(|history| history.id == id.0);
        let Some(own) = own.and_then(History::activity) else { return Vec::new() };

        let mut rivals = Vec::new();
        for history in self.histories.iter().filter(|history| history.id != id.0) {
            let Some(other) = history.activity() else { continue };
            let has_ended_first = |one: Timestamp, start: Timestamp| one.duration_since(start) <= OVERLAP_TOLERANCE;
            if !has_ended_first(*other.end(), *own.start()) && !has_ended_first(*own.end(), *other.start()) {
                rivals.push(HistoryId(history.id));
            }
        }
        rivals
    }

    /// Chooses the files for `moment`, in the history `wanted` or in the one that ran then.
    pub fn plan(&self, moment: Moment, wanted: Option<HistoryId>) -> Result<Plan, Refusal> {
        let mut candidates: Vec<&History> = self.histories.iter().collect();
        if let Some(wanted) = wanted {
            candidates.retain(|history| history.id == wanted.0);
            if candidates.is_empty() {
                return Err(Refusal::UnknownHistory(wanted));
            }
        }

        match moment {
            Moment::Latest => self.plan_latest(&candidates),
            Moment::At(time) => plan_among(&candidates, time),
        }
    }

    fn plan_latest(&self, candidates: &[&History]) -> Result<Plan, Refusal> {
        let newest = candidates.iter().rev().find_map(|history| Some((*history, latest(history)?)));
        let (history, plan) = newest.ok_or(Refusal::NoBackup)?;

        // A restore raises the revision, so the newest history is the last to run, unless its parent went on.
        let mut rivals = Vec::new();
        for other in candidates.iter().filter(|other| other.id != history.id) {
            let (Some(own), Some(theirs)) = (history.activity(), other.activity()) else { continue };
            let is_older = other.highest_revision() <= history.highest_revision();
            if is_older && theirs.end().duration_since(*own.start()) > OVERLAP_TOLERANCE {
                rivals.push(HistoryId(other.id));
            }
        }
        if !rivals.is_empty() {
            rivals.push(plan.history);
            return Err(Refusal::Ambiguous(rivals));
        }

        let end = history.activity().map(|activity| *activity.end());
        for other in candidates.iter().filter(|other| other.highest_revision() > history.highest_revision()) {
            let last_written = other.activity().map(|activity| *activity.end()).max(other.keys_written);
            if last_written >= end {
                return Err(Refusal::NewestHistoryLost { newest: HistoryId(other.id), older: plan.history });
            }
        }
        Ok(plan)
    }
}

fn runs(history: &History) -> Vec<Run<'_>> {
    let mut runs = Vec::new();
    let mut rest = &history.segments[..];
    while let Some(first) = rest.first() {
        let mut reached = first.name.last;
        let mut length = 1;
        while let Some(next) = rest.get(length).filter(|next| next.name.first <= reached + 1) {
            reached = reached.max(next.name.last);
            length += 1;
        }

        let start = history.bases.partition_point(|base| base.revision < first.name.first - 1);
        let end = history.bases.partition_point(|base| base.revision <= reached);
        let (segments, later) = rest.split_at(length);
        runs.push(Run { segments, bases: &history.bases[start..end.max(start)] });
        rest = later;
    }
    runs
}

fn intervals(history: &History) -> Vec<Interval> {
    let interval = |(from, to), is_estimated| Interval { history: HistoryId(history.id), from, to, is_estimated };

    let mut pieces = Vec::new();
    for run in runs(history) {
        for segment in run.segments {
            pieces.extend(run.usable_span(segment).map(|span| interval(span, segment.is_estimated())));
        }
    }
    for base in history.timed_bases() {
        pieces.push(interval((base.name.time, base.name.time), base.name.origin.history.is_none()));
    }
    pieces.sort_by_key(|piece| (piece.is_estimated, piece.from));

    let mut merged: Vec<Interval> = Vec::new();
    for piece in pieces {
        match merged.last_mut() {
            Some(last) if last.is_estimated == piece.is_estimated && piece.from <= last.to => {
                last.to = last.to.max(piece.to);
            }
            _ => merged.push(piece),
        }
    }
    merged
}

fn plan_among(candidates: &[&History], time: Timestamp) -> Result<Plan, Refusal> {
    let mut plans: Vec<Plan> = candidates.iter().filter_map(|history| at(history, time)).collect();
    if plans.len() > 1 {
        return Err(Refusal::Ambiguous(plans.iter().map(|plan| plan.history).collect()));
    }
    if let Some(plan) = plans.pop() {
        return Ok(plan);
    }
    if candidates.iter().all(|history| history.bases.is_empty()) {
        return Err(Refusal::NoBackup);
    }

    let all: Vec<Interval> = candidates.iter().flat_map(|history| intervals(history)).collect();
    let before = all.iter().filter(|interval| interval.to < time).map(|interval| interval.rounded().1).max();
    let after = all.iter().filter(|interval| interval.from > time).map(|interval| interval.rounded().0).min();
    Err(Refusal::Uncovered { before, after })
}

fn at(history: &History, time: Timestamp) -> Option<Plan> {
    let runs = runs(history);
    let mut covering: Vec<(&Run<'_>, &Segment)> = Vec::new();
    for run in &runs {
        for segment in run.segments {
            if run.usable_span(segment).is_some_and(|(from, to)| from <= time && time <= to) {
                covering.push((run, segment));
            }
        }
    }
    if covering.iter().any(|(_, segment)| !segment.is_estimated()) {
        covering.retain(|(_, segment)| !segment.is_estimated());
    }

    // Each of them gives a state from shortly before the moment. The highest revision is the closest.
    let Some((run, anchor)) = covering.last().copied() else {
        let base = history.timed_bases().rfind(|base| base.name.time == time)?;
        return Some(plan(history, base, base.revision, time));
    };
    let (near, earlier): (Vec<&SegmentName>, Vec<&SegmentName>) =
        covering.iter().map(|(_, segment)| &segment.name).partition(|name| name.last >= anchor.name.first - 1);

    // One server's spans overlap only if the clock went back between them.
    let is_repeated = |name: &&SegmentName| near.iter().any(|other| other.origin == name.origin);
    let caveat = if anchor.is_estimated() {
        Some(Caveat::Estimated)
    } else if earlier.iter().any(is_repeated) {
        Some(Caveat::RepeatedTime)
    } else {
        None
    };

    let base = run.base_for(&anchor.name, time)?;
    let revision = base.revision.max(anchor.name.first - 1);
    Some(Plan { witnesses: near.into_iter().cloned().collect(), caveat, ..plan(history, base, revision, time) })
}

fn latest(history: &History) -> Option<Plan> {
    let base = history.bases.last()?;

    let mut revision = base.revision;
    let mut time = base.name.time;
    let mut caveat = None;
    for Segment { name, span } in &history.segments {
        if name.first > revision + 1 {
            caveat = Some(Caveat::LaterChangesLost);
            break;
        }
        if name.last >= revision {
            revision = name.last;
            time = time.max(span.map_or(name.time, |(_, to)| to));
        }
    }
    Some(Plan { caveat, ..plan(history, base, revision, time) })
}

fn plan(history: &History, base: &Base, revision: i64, time: Timestamp) -> Plan {
    let later = history.segments.iter().map(|segment| &segment.name).filter(|name| name.last > base.revision);
    Plan {
        history: HistoryId(history.id),
        base: base.clone(),
        revision,
        witnesses: Vec::new(),
        segments: later.filter(|name| name.first <= name.last).cloned().collect(),
        time,
        caveat: None,
    }
}
