//! The linearizability checker: verifies every response and watch event of a history against the total order of
//! revisions.
//!
//! Every response names its revision, so there is no need to search for an order of the requests. A [`Model`] that
//! follows the watches computes what each request must have done and returned. Real-time order is then a comparison: a
//! request that began after any client had seen revision 9 must not read from revision 8, and must not write before 10.
//!
//! Flow: records in order → [`Checker::take`] → [`Checker::finish`] → violations. Memory grows with the requests in
//! flight and with the distance between the fastest and the slowest watch, not with the history.
//!
//! Always holds: a violation is a broken guarantee of the API, whatever the store. Cases that cannot be decided are
//! counted separately.

mod leases;
mod pods;
mod tail;
mod terms;
#[cfg(test)]
mod tests;
mod watches;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Serialize;

use crate::describe;
use crate::history::{Change, Event, Opening, Outcome, Record, Request, Response};
use crate::model::{Effect, Model};
use leases::Leases;
use pods::Pods;
use tail::Tail;
use terms::Terms;
use watches::Watches;

/// Number of violations that are reported in detail, besides the first of each rule. The rest are only counted.
const MAX_REPORTED: usize = 100;

/// Number of past revisions whose state is retained, for members that lag.
const HISTORY: i64 = 5_000;

/// Revisions whose hashes are remembered.
const HASHES: usize = 1_000;

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Violation {
    pub rule: Rule,
    /// A description in one sentence.
    pub text: String,
    /// The requests that show it, by their numbers in the history.
    pub ops: Vec<u64>,
    pub revision: i64,
    /// The later revision that a client had already seen; 0 if that is irrelevant.
    pub seen: i64,
    /// Microseconds since the run began.
    pub at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// An acknowledged write is missing.
    Lost,
    /// A request missed a write that a client had seen before it began.
    Stale,
    /// A request took effect twice or despite being refused, or a change has no request.
    Doubled,
    /// A response does not match the state at its revision.
    Wrong,
    /// A watch left something out, repeated it, or mixed up the order.
    Watch,
    /// A lease ended too early, or did not end.
    Lease,
    /// Members store different data.
    Diverged,
    /// A deposed leader acted after its successor.
    Leaders,
}

impl Rule {
    pub const ALL: [(Self, &'static str); 8] = [
        (Self::Lost, "lost"),
        (Self::Stale, "stale"),
        (Self::Doubled, "doubled"),
        (Self::Wrong, "wrong"),
        (Self::Watch, "watch"),
        (Self::Lease, "lease"),
        (Self::Diverged, "diverged"),
        (Self::Leaders, "leaders"),
    ];

    /// The worst first: lost data, then contradicting data, then wrong responses.
    pub(crate) const BY_SEVERITY: [Self; 8] =
        [Self::Lost, Self::Diverged, Self::Doubled, Self::Leaders, Self::Wrong, Self::Stale, Self::Lease, Self::Watch];

    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(rule, _)| *rule == self).map_or("", |(_, name)| name)
    }
}

/// How much was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Checked {
    pub requests: u64,
    pub acknowledged_writes: u64,
    /// Requests whose outcome no client learned.
    pub unknown: u64,
    pub refused: u64,
    pub revisions: u64,
    pub events: u64,
    pub hashes: u64,
    /// Responses whose revision was too old to check.
    pub undecided: u64,
}

impl Checked {
    /// The number of requests that succeeded.
    pub(crate) fn succeeded(&self) -> u64 {
        self.requests - self.refused - self.unknown
    }
}

#[derive(Default)]
pub struct Verdict {
    pub violations: Vec<Violation>,
    /// Counts by rule, including the violations that are not in the list.
    pub by_rule: BTreeMap<&'static str, u64>,
    pub checked: Checked,
}

impl Verdict {
    /// The first violation of each rule, the worst rule first.
    pub(crate) fn examples(&self) -> impl Iterator<Item = &Violation> {
        Rule::BY_SEVERITY.into_iter().filter_map(|rule| self.violations.iter().find(|one| one.rule == rule))
    }
}

/// A request that has begun and is not checked yet.
struct Open {
    request: Request,
    began: u64,
    /// The highest revision that any client had seen when it began.
    floor: i64,
    /// Its possible effects, as the watches show them. An effect that contains its own value is certain.
    effects: Vec<(i64, Effect)>,
}

#[derive(Default)]
pub struct Checker {
    /// Keys are objects of the Kubernetes API.
    objects: bool,
    /// Follows the fastest watch.
    model: Option<Model>,
    open: HashMap<u64, Open>,
    /// Writes with an unknown outcome. They may take effect at any time, or never.
    indeterminate: HashMap<u64, Open>,
    /// The subset of them that may delete without writing a value that identifies them.
    nameless: BTreeSet<u64>,
    /// Responses at revisions that no watch has shown yet.
    early: BTreeMap<i64, Vec<(u64, Response)>>,
    tail: Tail,
    watches: Watches,
    leases: Leases,
    terms: Terms,
    pods: Pods,
    hashes: BTreeMap<i64, (usize, u32)>,
    /// The highest revision that any client has seen.
    seen: i64,
    healed: Option<u64>,
    now: u64,
    checked: Checked,
    violations: Vec<Violation>,
    by_rule: BTreeMap<&'static str, u64>,
}

impl Checker {
    /// Creates a checker for a history with this first line.
    pub fn of(opening: &Opening) -> Self {
        Self { objects: opening.objects, ..Self::default() }
    }

    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    pub(crate) fn checked(&self) -> &Checked {
        &self.checked
    }

    pub fn take(&mut self, record: &Record) {
        self.now = self.now.max(record.at);
        match &record.event {
            Event::Begin { op, request, .. } => {
                let open = Open { request: request.clone(), began: record.at, floor: self.seen, effects: Vec::new() };
                self.open.insert(*op, open);
                self.leases.began(request);
            }
            Event::End { op, outcome } => self.end(*op, outcome),
            Event::Watch { watch, from, .. } => {
                let model = if self.objects { Model::of_objects } else { Model::empty };
                self.model.get_or_insert_with(|| model(from.saturating_sub(1)));
                self.watches.begin(*watch, *from);
            }
            Event::Shown { watch, revision, changes } => {
                let mut changes = changes.clone();
                changes.sort_by(|a, b| a.key().cmp(b.key()));
                self.shown(*watch, *revision, &changes);
            }
            Event::Progress { watch, revision } => {
                self.check_no_gap(*watch, revision.saturating_add(1));
                self.watches.moved(*watch, *revision);
                self.advance(*revision);
            }
            Event::Hash { member, revision, hash } => self.hash(*member, *revision, *hash),
            Event::Healed {} => self.healed = Some(record.at),
            Event::Set { set, revision, replicas } => self.pods.asked(set, *revision, *replicas),
            Event::Pod { pod, set, revision, lives } => self.pods.changed(pod, set, *revision, *lives),
            Event::Status { .. } | Event::Fault { .. } | Event::Command { .. } => (),
        }
    }

    fn violate(&mut self, rule: Rule, revision: i64, ops: &[u64], text: String) {
        self.violate_after(0, rule, revision, ops, text);
    }

    fn violate_after(&mut self, seen: i64, rule: Rule, revision: i64, ops: &[u64], text: String) {
        let count = self.by_rule.entry(rule.name()).or_default();
        *count += 1;
        if *count == 1 || self.violations.len() < MAX_REPORTED {
            self.violations.push(Violation { rule, text, ops: ops.to_vec(), revision, seen, at: self.now });
        }
    }

    fn end(&mut self, op: u64, outcome: &Outcome) {
        self.checked.requests += 1;
        match outcome {
            Outcome::Done { revision, answer } => {
                let Some(open) = self.open.get(&op) else { return };
                let wrong = self.leases.completed(&open.request, answer, open.began, self.now);
                self.seen = self.seen.max(*revision);
                if let Some(text) = wrong {
                    self.violate(Rule::Lease, *revision, &[op], text);
                }
                match self.model.as_ref().is_some_and(|model| *revision <= model.newest()) {
                    true => self.settle(op, *revision, answer),
                    false => self.early.entry(*revision).or_default().push((op, answer.clone())),
                }
            }
            Outcome::Refused(why) => {
                self.checked.refused += 1;
                let Some(open) = self.open.remove(&op) else { return };
                if let Some(revision) = certain(op, &open) {
                    let text = format!("request {op} was refused ({why}), and is done at revision {revision}");
                    self.violate(Rule::Doubled, revision, &[op], text);
                }
            }
            Outcome::Unknown(_) => {
                self.checked.unknown += 1;
                let Some(open) = self.open.remove(&op).filter(|open| open.request.is_write()) else { return };
                match certain(op, &open) {
                    Some(revision) => self.check_real_time(op, revision, open.floor),
                    None => {
                        if may_be_nameless(&open.request) {
                            self.nameless.insert(op);
                        }
                        self.indeterminate.insert(op, open);
                    }
                }
            }
        }
        if self.checked.requests.is_multiple_of(64) {
            self.forget();
        }
    }

    /// Checks real-time order: a write must come after every revision that was seen before it began.
    fn check_real_time(&mut self, op: u64, revision: i64, floor: i64) {
        if revision <= floor {
            let text = format!("request {op} wrote revision {revision} after somebody had seen revision {floor}");
            self.violate_after(floor, Rule::Stale, revision, &[op], text);
        }
    }

    /// Checks a response at `revision`, which the watches have passed.
    fn settle(&mut self, op: u64, revision: i64, response: &Response) {
        let Some(open) = self.open.remove(&op) else { return };
        self.checked.acknowledged_writes += u64::from(open.request.is_write());
        match open.request {
            Request::Grant { .. } | Request::Renew { .. } | Request::Compact { .. } => return,
            // Its response names a revision at or after the revocation.
            Request::Revoke { lease } => return self.settle_revocation(op, revision, lease, &open),
            _ => (),
        }
        if let Some(at) = certain(op, &open).filter(|at| *at != revision) {
            let text = format!("request {op} was acknowledged at revision {revision}, and is done at revision {at}");
            return self.violate(Rule::Doubled, at, &[op], text);
        }
        if open.effects.iter().any(|(at, effect)| *at == revision && effect.answer == *response) {
            if let Some(other) = self.tail.explain(revision, op) {
                let text = format!("requests {other} and {op} both say that they made revision {revision}");
                self.violate(Rule::Doubled, revision, &[other, op], text);
            }
            return self.check_real_time(op, revision, open.floor);
        }
        if revision < open.floor && has_written(response) {
            // Two writes got the same revision, and the store can keep only one of them.
            let floor = open.floor;
            let text = format!(
                "request {op} wrote revision {revision} after the store had reached revision {floor}: writes were rolled back"
            );
            return self.violate_after(floor, Rule::Lost, revision, &[op], text);
        }
        let stale_allowed = matches!(open.request, Request::Get { serializable: true, .. });
        if revision < open.floor && !stale_allowed {
            let floor = open.floor;
            let text =
                format!("request {op} answered from revision {revision} after somebody had seen revision {floor}");
            return self.violate_after(floor, Rule::Stale, revision, &[op], text);
        }
        let Some(model) = self.model.as_ref().filter(|model| model.knows(asked(&open.request, revision))) else {
            self.checked.undecided += 1;
            return;
        };
        let right = model.effect(&open.request, revision, revision.saturating_add(1));
        if !right.changes.is_empty() {
            let text = format!("request {op} was acknowledged at revision {revision}, which does not have its changes");
            self.violate(Rule::Lost, revision, &[op], text);
        } else if right.answer != *response {
            let (response, right) = describe::difference(response, &right.answer);
            let text = format!("request {op} returned {response} at revision {revision}, instead of {right}");
            self.violate(Rule::Wrong, revision, &[op], text);
        }
    }

    fn settle_revocation(&mut self, op: u64, revision: i64, lease: i64, open: &Open) {
        if let Some((at, _)) = open.effects.iter().find(|(at, _)| *at <= revision) {
            // Another request may have deleted the same keys, and the revocation found none.
            self.tail.excuse(*at);
            return;
        }
        let left = self.model.as_ref().filter(|model| model.knows(revision));
        let left = left.map_or(0, |model| model.without_lease(lease, revision).len());
        if left > 0 {
            let text =
                format!("request {op} revoked lease {lease}, which still has {left} keys at revision {revision}");
            self.violate(Rule::Lease, revision, &[op], text);
        }
    }

    /// Handles a watch's changes of a revision. The first watch to show it updates the model, and the others are
    /// compared with it.
    fn shown(&mut self, watch: u32, revision: i64, changes: &[Change]) {
        self.checked.events += changes.len() as u64;
        if let Some(last) = self.watches.passed(watch).filter(|last| *last >= revision) {
            let text = format!("watch {watch} showed revision {revision} after revision {last}");
            return self.violate(Rule::Watch, revision, &[], text);
        }
        self.check_no_gap(watch, revision);
        self.watches.moved(watch, revision);
        self.seen = self.seen.max(revision);
        let Some(newest) = self.model.as_ref().map(Model::newest) else { return };
        if revision <= newest {
            if !self.tail.is_same(revision, changes) {
                let text =
                    format!("watch {watch} showed other changes at revision {revision} than the watches before it");
                self.violate(Rule::Watch, revision, &[], text);
            }
            return;
        }
        self.advance(revision - 1);
        self.checked.revisions += 1;
        self.find_writer(revision, changes);
        for (op, text) in self.terms.wrote(revision, changes) {
            self.violate(Rule::Leaders, revision, &[op], text);
        }
        if let Some(model) = &mut self.model {
            model.apply(revision, changes);
        }
        self.tail.push(revision, changes);
        self.advance(revision);
    }

    /// Finds the request that wrote a revision which the model does not have yet.
    fn find_writer(&mut self, revision: i64, changes: &[Change]) {
        let Some(model) = &self.model else { return };
        let Some(op) = changes.iter().find_map(writer_of) else { return self.find_deleter(revision, changes) };
        let indeterminate = self.indeterminate.remove(&op);
        self.nameless.remove(&op);
        let Some(open) = indeterminate.as_ref().or_else(|| self.open.get(&op)) else {
            let text =
                format!("revision {revision} has a value of request {op}, which had ended before or never begun");
            return self.violate(Rule::Doubled, revision, &[op], text);
        };
        let (effect, before, floor) =
            (model.effect(&open.request, revision - 1, revision), certain(op, open), open.floor);
        let is_right = effect.changes == changes;
        if let Some(open) = self.open.get_mut(&op) {
            open.effects.push((revision, effect));
        }
        if let Some(before) = before {
            let text = format!("request {op} is done at revision {before} and again at revision {revision}");
            self.violate(Rule::Doubled, revision, &[op], text);
        } else if !is_right {
            let text = format!("revision {revision} has other changes than request {op} asked for");
            self.violate(Rule::Wrong, revision, &[op], text);
        } else if indeterminate.is_some() {
            self.check_real_time(op, revision, floor);
        }
    }

    /// Finds the possible causes of a deletion, which carries no request number: every request with exactly this
    /// effect, or the end of a lease.
    fn find_deleter(&mut self, revision: i64, changes: &[Change]) {
        let Some(model) = &self.model else { return };
        let mut suspects = Vec::new();
        let mut look_at = |op: u64, open: &mut Open| {
            let effect = model.effect(&open.request, revision - 1, revision);
            if effect.changes == changes {
                open.effects.push((revision, effect));
                suspects.push(op);
            }
        };
        let writes = self.open.iter_mut().filter(|(_, open)| open.request.is_write());
        writes.for_each(|(op, open)| look_at(*op, open));
        for op in &self.nameless {
            self.indeterminate.get_mut(op).into_iter().for_each(|open| look_at(*op, open));
        }
        match self.leases.ended_with(model, changes) {
            None if suspects.is_empty() => {
                let text = format!("revision {revision} deletes {} keys, which nobody asked for", changes.len());
                self.violate(Rule::Doubled, revision, &[], text);
            }
            None => self.tail.suspect(revision, suspects),
            Some(lease) => {
                if suspects.is_empty() {
                    self.leases.ended(lease, self.now);
                }
                if let Some(text) = self.leases.too_early(lease, self.now).filter(|_| suspects.is_empty()) {
                    self.violate(Rule::Lease, revision, &[], text);
                }
            }
        }
    }

    /// Advances the model to `revision`, and checks the responses that waited for it.
    fn advance(&mut self, revision: i64) {
        let Some(model) = &mut self.model else { return };
        model.pass(revision);
        let newest = model.newest();
        while let Some(entry) = self.early.first_entry().filter(|entry| *entry.key() <= newest) {
            let (at, responses) = entry.remove_entry();
            responses.iter().for_each(|(op, response)| self.settle(*op, at, response));
        }
    }

    /// Checks that a watch which continues at `revision` has skipped nothing.
    fn check_no_gap(&mut self, watch: u32, revision: i64) {
        let Some(last) = self.watches.passed(watch) else { return };
        if let Some(missing) = self.tail.first_between(last, revision) {
            let text = format!("watch {watch} went from revision {last} to {revision} and left out {missing}");
            self.violate(Rule::Watch, missing, &[], text);
        }
    }

    fn hash(&mut self, member: usize, revision: i64, hash: u32) {
        self.checked.hashes += 1;
        let (first, known) = *self.hashes.entry(revision).or_insert((member, hash));
        if known != hash {
            let text = format!("members {first} and {member} store different data at revision {revision}");
            self.violate(Rule::Diverged, revision, &[], text);
        }
        while self.hashes.len() > HASHES {
            self.hashes.pop_first();
        }
    }

    fn forget(&mut self) {
        let Some(model) = &mut self.model else { return };
        let newest = model.newest();
        let oldest = self.open.values().map(|open| open.floor).min().unwrap_or(newest);
        model.forget(oldest.min(newest.saturating_sub(HISTORY)));
        self.tail.forget(self.watches.slowest().unwrap_or(newest).min(newest));
    }

    /// Runs the final checks and returns the verdict.
    pub fn finish(mut self) -> Verdict {
        let newest = self.model.as_ref().map_or(0, Model::newest);
        for (revision, responses) in std::mem::take(&mut self.early) {
            for (op, _) in responses {
                // An interrupted history ends before the watches could show everything.
                let is_whole = self.healed.is_some();
                if self.open.remove(&op).is_some_and(|open| is_whole && open.request.is_write()) {
                    let text =
                        format!("request {op} was acknowledged at revision {revision}; every watch ends at {newest}");
                    self.violate(Rule::Lost, revision, &[op], text);
                } else {
                    self.checked.undecided += 1;
                }
            }
        }
        // Requests without an end are those that were in flight when the harness was ended.
        let may_be_done: BTreeSet<u64> = self.indeterminate.keys().chain(self.open.keys()).copied().collect();
        for (revision, suspects) in self.tail.unexplained(&may_be_done) {
            let text = format!(
                "revision {revision} deletes keys; every request that may have asked for it did something else"
            );
            self.violate(Rule::Doubled, revision, &suspects, text);
        }
        for (revision, text) in self.pods.too_many() {
            self.violate(Rule::Doubled, revision, &[], text);
        }
        if let (Some(model), Some(healed)) = (&self.model, self.healed) {
            for text in self.leases.overdue(model, healed, self.now) {
                self.violate(Rule::Lease, newest, &[], text);
            }
        }
        Verdict { violations: self.violations, by_rule: self.by_rule, checked: self.checked }
    }
}

/// The revision at which a request certainly took effect, because its own value is there.
fn certain(op: u64, open: &Open) -> Option<i64> {
    let own = |effect: &Effect| effect.changes.iter().find_map(writer_of) == Some(op);
    open.effects.iter().find(|(_, effect)| own(effect)).map(|(at, _)| *at)
}

/// The request that wrote a value: values begin with its number.
pub(crate) fn writer_of(change: &Change) -> Option<u64> {
    let Change::Put(item) = change else { return None };
    item.value.split(' ').next()?.parse().ok()
}

/// Whether it may delete without writing a value.
fn may_be_nameless(request: &Request) -> bool {
    let deletes = |branch: &[Request]| {
        branch.iter().any(Request::is_write) && !branch.iter().any(|request| matches!(request, Request::Put { .. }))
    };
    match request {
        Request::Txn { then, otherwise, .. } => deletes(then) || deletes(otherwise),
        other => deletes(std::slice::from_ref(other)),
    }
}

/// The revision whose state a response shows.
fn asked(request: &Request, revision: i64) -> i64 {
    match request {
        Request::Get { revision: old, .. } if *old > 0 => *old,
        _ => revision,
    }
}

/// Whether a response says that its request made a revision.
fn has_written(response: &Response) -> bool {
    match response {
        Response::Put => true,
        Response::Deleted(count) => *count > 0,
        Response::Txn { answers, .. } => answers.iter().any(has_written),
        Response::Items(_) | Response::Lease(_) | Response::Revoked | Response::Compacted => false,
    }
}
