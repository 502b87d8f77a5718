//! Shrinks a failing history until it is readable: keeps only the relevant keys, then removes requests for as long as
//! the violation remains (delta debugging).
//!
//! Pure except for the files. Always holds: the result shows the same violation with the same message, and no new ones.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::check::{Checker, Rule, Violation, writer_of};
use crate::history::{
    Change, Condition, Event, FaultState, Keys, Opening, Outcome, Reader, Record, Request, Response, Writer,
};
use crate::model::{Effect, Model};

/// Time limit. By then the history is short enough, or will not get shorter soon.
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// The same for each rule in a report.
const PROOF_TIME_LIMIT: Duration = Duration::from_secs(5);
/// Microseconds after a violation that a proof may use. With fewer keys, watches confirm a revision later.
const PROOF_MARGIN: u64 = 5_000_000;

/// The result of shrinking a history.
pub struct Shrunk {
    pub violation: Violation,
    pub requests: usize,
    /// Number of requests before shrinking.
    pub before: usize,
}

/// Writes what is left of the history at `from` to `to`. `None` if it shows no violation.
///
/// # Errors
/// If a file cannot be read or written.
pub fn shrink(from: &Path, to: &Path) -> Result<Option<Shrunk>> {
    let mut reader = Reader::open(from)?;
    let opening = reader.opening.clone();
    let (mut checker, mut before) = (Checker::of(&opening), 0);
    while let Some(record) = reader.next_record()? {
        before += usize::from(matches!(record.event, Event::Begin { .. }));
        checker.take(&record);
    }
    let Some(violation) = checker.finish().violations.into_iter().next() else { return Ok(None) };

    let keys = keys_of(&violation, Reader::open(from)?)?;
    // Some violations need all keys, or the create revision and version of a key.
    for (keys, objects) in [(Some(&keys), true), (None, true), (None, opening.objects)] {
        let opening = Opening { objects, ..opening.clone() };
        let records = restrict(Reader::open(from)?, keys, u64::MAX)?;
        if let Some((_, records)) = minimize(&opening, records, violation.rule, TIME_LIMIT) {
            let mut writer = Writer::create(to, &opening)?;
            records.iter().try_for_each(|record| writer.append(record))?;
            writer.flush()?;
            let requests = records.iter().filter(|record| matches!(record.event, Event::Begin { .. })).count();
            return Ok(Some(Shrunk { violation, requests, before }));
        }
    }
    bail!("the violation is gone when its history is read again")
}

/// A quick shrink for a report: a violation of the same rule on the same keys, and the records that it needs. `None` if
/// these keys alone show none.
pub(crate) fn proof(history: &Path, violation: &Violation) -> Result<Option<(Violation, Vec<Record>)>> {
    let (keys, reader) = (keys_of(violation, Reader::open(history)?)?, Reader::open(history)?);
    let opening = Opening { objects: true, ..reader.opening.clone() };
    Ok(minimize(
        &opening,
        restrict(reader, Some(&keys), violation.at + PROOF_MARGIN)?,
        violation.rule,
        PROOF_TIME_LIMIT,
    ))
}

/// The first violation of `rule`, and the shortest history found that shows it without causing new ones.
fn minimize(
    opening: &Opening,
    mut records: Vec<Record>,
    rule: Rule,
    limit: Duration,
) -> Option<(Violation, Vec<Record>)> {
    if opening.objects {
        records.iter_mut().for_each(forget_age);
    }
    let found = violations(opening, &records);
    let wanted = found.iter().find(|one| one.rule == rule)?.clone();
    let known: HashSet<String> = found.into_iter().map(|one| one.text).collect();
    let shows = |records: &[Record]| {
        let found = violations(opening, records);
        found.iter().any(|one| one.text == wanted.text) && found.iter().all(|one| known.contains(&one.text))
    };
    let records = leave_out(records, shows, limit);
    Some((wanted, records))
}

/// Clears the create revision and version of keys, so that their earlier writes can be removed.
fn forget_age(record: &mut Record) {
    fn answered(answer: &mut Response) {
        match answer {
            Response::Items(items) => items.iter_mut().for_each(|item| (item.created, item.version) = (0, 0)),
            Response::Txn { answers, .. } => answers.iter_mut().for_each(answered),
            _ => (),
        }
    }
    match &mut record.event {
        Event::Shown { changes, .. } => {
            for change in changes {
                if let Change::Put(item) = change {
                    (item.created, item.version) = (0, 0);
                }
            }
        }
        Event::End { outcome: Outcome::Done { answer, .. }, .. } => answered(answer),
        _ => (),
    }
}

fn violations(opening: &Opening, records: &[Record]) -> Vec<Violation> {
    let mut checker = Checker::of(opening);
    records.iter().for_each(|record| checker.take(record));
    checker.finish().violations
}

/// The keys that a violation is about: those of its requests and of its revisions, and those that a wrong list has
/// wrong.
fn keys_of(violation: &Violation, mut reader: Reader) -> Result<BTreeSet<String>> {
    let (mut keys, mut list, mut listed) = (BTreeSet::new(), None, Vec::new());
    // Follows the watches up to the violation's revision.
    let mut model = Model::empty(0);
    while let Some(record) = reader.next_record()? {
        match record.event {
            Event::Begin { op, request, .. } if violation.ops.contains(&op) => {
                touched(&request, &mut keys);
                list = matches!(request, Request::Get { keys: Keys { end: Some(_), .. }, .. }).then_some(request);
            }
            Event::End { op, outcome: Outcome::Done { answer: Response::Items(items), .. } }
                if violation.ops.contains(&op) =>
            {
                listed = items;
            }
            Event::Shown { revision, changes, .. } => {
                if [violation.revision, violation.seen].contains(&revision) {
                    keys.extend(changes.iter().map(|change| change.key().to_owned()));
                }
                if model.newest() < revision && revision <= violation.revision {
                    model.apply(revision, &changes);
                    model.forget(revision);
                }
            }
            _ => (),
        }
    }
    let right = list.filter(|_| violation.rule == Rule::Wrong).map(|list| model.effect(&list, violation.revision, 0));
    if let Some(Effect { answer: Response::Items(right), .. }) = right {
        let differing = listed.iter().chain(&right).filter(|item| !listed.contains(item) || !right.contains(item));
        keys.extend(differing.map(|item| item.key.clone()));
    }
    Ok(keys)
}

fn touched(request: &Request, keys: &mut BTreeSet<String>) {
    match request {
        Request::Put { key, .. }
        | Request::Delete(Keys { key, end: None })
        | Request::Get { keys: Keys { key, end: None }, .. } => {
            keys.insert(key.clone());
        }
        Request::Txn { when, then, otherwise } => {
            keys.extend(when.iter().map(|condition| condition.key().to_owned()));
            then.iter().chain(otherwise).for_each(|request| touched(request, keys));
        }
        _ => (),
    }
}

/// The history up to the time `until`, as clients would have seen it if there were only `keys`, or all keys.
fn restrict(mut reader: Reader, keys: Option<&BTreeSet<String>>, until: u64) -> Result<Vec<Record>> {
    let (mut records, mut begun) = (Vec::<Option<Record>>::new(), HashMap::<u64, usize>::new());
    let has = |key: &str| keys.is_none_or(|keys| keys.contains(key));
    while let Some(mut record) = reader.next_record()?.filter(|record| record.at <= until) {
        match &mut record.event {
            Event::Status { .. } | Event::Command { .. } | Event::Fault { state: FaultState::Skipped, .. } => continue,
            Event::Hash { .. } if keys.is_some() => continue,
            Event::Begin { op, .. } => drop(begun.insert(*op, records.len())),
            Event::Shown { changes, .. } => {
                changes.retain(|change| has(change.key()));
                if changes.is_empty() {
                    continue;
                }
            }
            // Only now is it known what the request did.
            Event::End { op, outcome } => {
                let Some(at) = begun.remove(op) else { continue };
                let Some(Record { event: Event::Begin { request, .. }, .. }) = &mut records[at] else { continue };
                let answer = match outcome {
                    Outcome::Done { answer, .. } => Some(answer),
                    Outcome::Refused(_) | Outcome::Unknown(_) => None,
                };
                if !narrow(request, answer, &has) {
                    records[at] = None;
                    continue;
                }
            }
            _ => (),
        }
        records.push(Some(record));
    }
    Ok(records.into_iter().flatten().collect())
}

/// Removes other keys from a request and its response. Returns false if nothing is left.
fn narrow(request: &mut Request, mut response: Option<&mut Response>, has: &impl Fn(&str) -> bool) -> bool {
    match request {
        Request::Put { key, .. } => has(key),
        Request::Delete(Keys { key, end: None }) | Request::Get { keys: Keys { key, end: None }, .. } => has(key),
        Request::Get { .. } => {
            if let Some(Response::Items(items)) = &mut response {
                items.retain(|item| has(&item.key));
            }
            true
        }
        Request::Txn { when, then, otherwise } => {
            let other = when.iter().any(|condition| !has(condition.key()));
            when.retain(|condition| has(condition.key()));
            if let Some(Response::Txn { held, answers }) = response {
                if other && !*held {
                    // A comparison on another key may have failed, so only the executed branch is known.
                    (*held, *then) = (true, std::mem::take(otherwise));
                    when.clear();
                }
                let (taken, left) = if *held { (then, otherwise) } else { (otherwise, then) };
                left.retain_mut(|request| narrow(request, None, has));
                let mut kept = Vec::new();
                let mut answers_left = std::mem::take(answers).into_iter();
                taken.retain_mut(|request| {
                    let Some(mut response) = answers_left.next() else { return false };
                    let stays = narrow(request, Some(&mut response), has);
                    kept.extend(stays.then_some(response));
                    stays
                });
                *answers = kept;
                return !taken.is_empty() || !when.is_empty();
            }
            then.retain_mut(|request| narrow(request, None, has));
            otherwise.retain_mut(|request| narrow(request, None, has));
            !then.is_empty() || !otherwise.is_empty()
        }
        Request::Compact { .. } => false,
        Request::Delete(_) | Request::Grant { .. } | Request::Renew { .. } | Request::Revoke { .. } => true,
    }
}

/// Removes unneeded records: whole watches, then half of the requests, then ever smaller parts.
fn leave_out(mut records: Vec<Record>, shows: impl Fn(&[Record]) -> bool, limit: Duration) -> Vec<Record> {
    let deadline = Instant::now() + limit;
    for watch in records.iter().filter_map(watch_of).collect::<BTreeSet<_>>() {
        let without: Vec<Record> = records.iter().filter(|record| watch_of(record) != Some(watch)).cloned().collect();
        if shows(&without) {
            records = without;
        }
    }
    let mut size = groups(&records).len().div_ceil(2);
    while size > 0 && Instant::now() < deadline {
        let (groups, mut begin, mut gone) = (groups(&records), 0, HashSet::new());
        while begin < groups.len() && Instant::now() < deadline {
            let part = groups[begin..groups.len().min(begin + size)].iter().flatten().copied();
            let without: HashSet<usize> = gone.iter().copied().chain(part).collect();
            let left = records.iter().enumerate().filter(|(at, _)| !without.contains(at));
            if shows(&left.map(|(_, record)| record.clone()).collect::<Vec<_>>()) {
                gone = without;
            }
            begin += size;
        }
        let mut at = 0;
        records.retain(|_| {
            at += 1;
            !gone.contains(&(at - 1))
        });
        // A part that was needed may not be any more.
        size = if size == 1 && !gone.is_empty() { 1 } else { size / 2 };
    }
    records
}

fn watch_of(record: &Record) -> Option<u32> {
    match &record.event {
        Event::Watch { watch, .. } | Event::Shown { watch, .. } | Event::Progress { watch, .. } => Some(*watch),
        _ => None,
    }
}

/// Groups the indexes of records that are removed together: a request, its outcome, and the revision that it wrote.
/// Faults are never removed.
fn groups(records: &[Record]) -> Vec<Vec<usize>> {
    let (mut numbers, mut groups) = (HashMap::new(), Vec::<Vec<usize>>::new());
    let mut revisions: HashMap<i64, u64> = HashMap::new();
    for record in records {
        match &record.event {
            Event::Shown { revision, changes, .. } => {
                revisions.extend(changes.iter().find_map(writer_of).map(|op| (*revision, op)));
            }
            Event::End { op, outcome: Outcome::Done { revision, answer } } if deletes(answer) => {
                revisions.entry(*revision).or_insert(*op);
            }
            _ => (),
        }
    }
    for (at, record) in records.iter().enumerate() {
        let of = match &record.event {
            Event::Begin { op, .. } | Event::End { op, .. } => (*op, 0),
            Event::Shown { revision, .. } => revisions.get(revision).map_or((0, *revision), |op| (*op, 0)),
            Event::Progress { .. } | Event::Hash { .. } => (0, -1),
            // Each start is its own group, because a broken watch restarts many times.
            Event::Watch { .. } => (0, -2 - i64::try_from(at).unwrap_or(0)),
            Event::Set { revision, .. } | Event::Pod { revision, .. } => (0, *revision),
            _ => continue,
        };
        let number = *numbers.entry(of).or_insert_with(|| {
            groups.push(Vec::new());
            groups.len() - 1
        });
        groups[number].push(at);
    }
    groups
}

fn deletes(response: &Response) -> bool {
    match response {
        Response::Deleted(count) => *count > 0,
        Response::Txn { answers, .. } => answers.iter().any(deletes),
        _ => false,
    }
}

impl Condition {
    fn key(&self) -> &str {
        match self {
            Self::Modified { key, .. } | Self::Created { key, .. } | Self::Value { key, .. } => key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{CURRENT_FORMAT, Item};

    /// Two clients write and read three keys in turn; one read answers what was there before.
    fn history(stale: Option<u64>) -> Vec<Record> {
        let (mut records, mut at) = (vec![Event::Watch { watch: 0, member: 0, from: 2 }], 1);
        let mut items: HashMap<String, [Item; 2]> = HashMap::new();
        for op in 1..=300_u64 {
            let key = format!("k{}", op % 3);
            let keys = Keys { key: key.clone(), end: None };
            let answer = if op % 2 == 0 {
                at += 1;
                let value = op.to_string();
                records.push(Event::Begin {
                    op,
                    member: 0,
                    request: Request::Put { key: key.clone(), value: value.clone(), lease: 0 },
                });
                let old = items.get(&key).map(|[item, _]| item.clone()).unwrap_or_default();
                let created = if old.version == 0 { at } else { old.created };
                let item = Item { key: key.clone(), value, created, modified: at, version: old.version + 1, lease: 0 };
                records.push(Event::Shown { watch: 0, revision: at, changes: vec![Change::Put(item.clone())] });
                items.insert(key, [item, old]);
                Response::Put
            } else {
                records.push(Event::Begin {
                    op,
                    member: 0,
                    request: Request::Get { keys, revision: 0, serializable: false },
                });
                let there = items.get(&key).map(|versions| versions[usize::from(stale == Some(op))].clone());
                Response::Items(there.into_iter().collect())
            };
            records.push(Event::End { op, outcome: Outcome::Done { revision: at, answer } });
        }
        records.into_iter().zip(1..).map(|(event, at)| Record { at, event }).collect()
    }

    #[test]
    fn a_wrong_list_shrinks_to_the_key_that_is_wrong() {
        let (mut events, mut items) = (vec![Event::Watch { watch: 0, member: 0, from: 2 }], Vec::new());
        for (op, revision) in (1..=30_u64).zip(2..) {
            let (key, value) = (format!("k{op:02}"), op.to_string());
            let request = Request::Put { key: key.clone(), value: value.clone(), lease: 0 };
            let item = Item { key, value, created: revision, modified: revision, version: 1, lease: 0 };
            events.push(Event::Begin { op, member: 0, request });
            events.push(Event::Shown { watch: 0, revision, changes: vec![Change::Put(item.clone())] });
            events.push(Event::End { op, outcome: Outcome::Done { revision, answer: Response::Put } });
            items.push(item);
        }
        items[4].value.push('!');
        let keys = Keys { key: "k".into(), end: Some("l".into()) };
        events.push(Event::Begin {
            op: 31,
            member: 0,
            request: Request::Get { keys, revision: 0, serializable: false },
        });
        events.push(Event::End { op: 31, outcome: Outcome::Done { revision: 31, answer: Response::Items(items) } });
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("history.jsonl");
        let mut writer =
            Writer::create(&path, &Opening { format: CURRENT_FORMAT, ..Opening::default() }).expect("create");
        events.into_iter().zip(1..).for_each(|(event, at)| writer.append(&Record { at, event }).expect("append"));
        writer.flush().expect("flush");
        let shrunk = shrink(&path, &dir.path().join("short.jsonl")).expect("read").expect("a violation");
        assert!(shrunk.violation.text.contains("k05 = 5!") && shrunk.requests <= 3, "{}", shrunk.requests);
    }

    #[test]
    fn what_does_not_belong_to_a_violation_is_left_out() {
        let dir = tempfile::tempdir().expect("directory");
        let (path, to) = (dir.path().join("history.jsonl"), dir.path().join("short.jsonl"));
        let opening = Opening { format: CURRENT_FORMAT, ..Opening::default() };
        let save = |records: &[Record]| {
            let mut writer = Writer::create(&path, &opening).expect("create");
            records.iter().for_each(|record| writer.append(record).expect("append"));
            writer.flush().expect("flush");
        };
        save(&history(None));
        assert!(shrink(&path, &to).expect("read").is_none());
        save(&history(Some(201)));
        let shrunk = shrink(&path, &to).expect("read").expect("a violation");
        assert_eq!(
            (shrunk.violation.rule, shrunk.violation.ops.as_slice(), shrunk.before),
            (Rule::Wrong, &[201][..], 300)
        );
        // The read, and what it should have answered.
        assert!(shrunk.requests <= 3, "{}", std::fs::read_to_string(&to).expect("read"));
        let (violation, records) = proof(&path, &shrunk.violation).expect("read").expect("a proof");
        assert_eq!((violation.ops, records.len() <= 10), (vec![201], true), "{records:#?}");
        assert!(shrink(&to, &path).expect("read").is_some());
    }
}
