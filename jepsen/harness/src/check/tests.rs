//! Tests the checker on histories of a correct store, and on the same histories with one mutation.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::*;
use crate::history::{Condition, Item, Keys};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// A correct store under concurrent clients. Each request takes effect between its begin and its end. Some have an
/// unknown outcome, and may take effect much later.
struct World {
    random: SmallRng,
    store: Model,
    now: u64,
    records: Vec<Record>,
    /// Begun requests that are to take effect.
    planned: Vec<(u64, Request, bool)>,
    /// Answers on their way.
    answered: Vec<(u64, i64, Response)>,
    /// Revisions that each watch has to show yet.
    behind: Vec<Vec<(i64, Vec<Change>)>>,
    next: u64,
    known: HashMap<String, i64>,
}

impl World {
    fn history(seed: u64, steps: usize) -> Vec<Record> {
        let mut world = Self {
            random: SmallRng::seed_from_u64(seed),
            store: Model::empty(9),
            now: 0,
            records: Vec::new(),
            planned: Vec::new(),
            answered: Vec::new(),
            behind: vec![Vec::new(); 3],
            next: 1,
            known: HashMap::new(),
        };
        (0..3).for_each(|watch| world.record(Event::Watch { watch, member: 0, from: 10 }));
        let lease = Request::Grant { lease: 5, seconds: 1 };
        world.record(Event::Begin { op: 0, member: 0, request: lease });
        world.record(Event::End { op: 0, outcome: Outcome::Done { revision: 9, answer: Response::Lease(1) } });
        for _ in 0..steps {
            match world.random.random_range(0..10) {
                0..3 => world.begin(),
                3..6 => world.work(),
                6..8 => world.answer(),
                _ => world.show(),
            }
        }
        while !world.planned.is_empty() {
            world.work();
        }
        while !world.answered.is_empty() {
            world.answer();
        }
        while world.behind.iter().any(|behind| !behind.is_empty()) {
            world.show();
        }
        world.record(Event::Healed {});
        world.records
    }

    fn record(&mut self, event: Event) {
        self.now += self.random.random_range(1..1000);
        self.records.push(Record { at: self.now, event });
    }

    fn key(&mut self) -> String {
        KEYS.choose(&mut self.random).expect("keys").to_string()
    }

    fn request(&mut self, op: u64) -> Request {
        let key = self.key();
        let put = |key: &str| Request::Put { key: key.into(), value: format!("{op} x"), lease: 0 };
        let one = Keys { key: key.clone(), end: None };
        let all = Keys { key: "a".into(), end: Some("z".into()) };
        match self.random.random_range(0..10) {
            0..4 => put(&key),
            4 => Request::Delete(one),
            5 => Request::Get { keys: all, revision: 0, serializable: self.random.random() },
            6 | 7 => Request::Get { keys: one, revision: 0, serializable: false },
            8 => Request::Txn {
                when: vec![Condition::Modified { key: key.clone(), is: self.known.get(&key).copied().unwrap_or(0) }],
                then: vec![Request::Get { keys: one, revision: 0, serializable: false }, put(&key)],
                otherwise: vec![Request::Get { keys: all, revision: 0, serializable: false }],
            },
            _ => Request::Txn {
                when: vec![],
                then: vec![put("a"), put("d"), Request::Delete(Keys { key: "b".into(), end: None })],
                otherwise: vec![],
            },
        }
    }

    fn begin(&mut self) {
        let op = self.next;
        self.next += 1;
        let request = self.request(op);
        self.record(Event::Begin { op, member: 0, request: request.clone() });
        match self.random.random_range(0..20) {
            0 => self.record(Event::End { op, outcome: Outcome::Refused("no leader".into()) }),
            1 => {
                self.record(Event::End { op, outcome: Outcome::Unknown("time out".into()) });
                if self.random.random() {
                    self.planned.push((op, request, false));
                }
            }
            _ => self.planned.push((op, request, true)),
        }
    }

    fn work(&mut self) {
        if self.planned.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.planned.len());
        let (op, request, response) = self.planned.swap_remove(at);
        let newest = self.store.newest();
        let effect = self.store.effect(&request, newest, newest + 1);
        if !effect.changes.is_empty() {
            self.store.apply(newest + 1, &effect.changes);
            self.behind.iter_mut().for_each(|behind| behind.push((newest + 1, effect.changes.clone())));
            let puts = effect.changes.iter().filter(|change| matches!(change, Change::Put(_)));
            self.known.extend(puts.map(|change| (change.key().to_owned(), newest + 1)));
        }
        if response {
            self.answered.push((op, self.store.newest(), effect.answer));
        }
    }

    fn answer(&mut self) {
        if !self.answered.is_empty() {
            let at = self.random.random_range(0..self.answered.len());
            let (op, revision, answer) = self.answered.swap_remove(at);
            self.record(Event::End { op, outcome: Outcome::Done { revision, answer } });
        }
    }

    fn show(&mut self) {
        let watch = self.random.random_range(0..3);
        if !self.behind[watch].is_empty() {
            let (revision, changes) = self.behind[watch].remove(0);
            self.record(Event::Shown { watch: u32::try_from(watch).expect("few"), revision, changes });
        }
    }
}

fn check(records: &[Record]) -> Verdict {
    let mut checker = Checker::default();
    records.iter().for_each(|record| checker.take(record));
    checker.finish()
}

#[test]
fn a_store_that_is_right_is_never_accused() {
    let mut unknown = 0;
    for seed in 0..300 {
        let verdict = check(&World::history(seed, 600));
        assert_eq!(verdict.violations, [], "seed {seed}");
        assert!(verdict.checked.acknowledged_writes > 40 && verdict.checked.undecided == 0, "{:?}", verdict.checked);
        unknown += verdict.checked.unknown;
    }
    assert!(unknown > 300, "{unknown}");
}

/// Changes the first record that `change` accepts, in many histories. Each time a rule of `rules` must be found broken.
#[track_caller]
fn always(rules: &[Rule], change: impl Fn(&mut Vec<Record>, usize) -> bool) {
    let mut changed = 0;
    for seed in 0..60 {
        let mut history = World::history(seed, 600);
        if !(history.len() / 3..history.len()).any(|at| change(&mut history, at)) {
            continue;
        }
        changed += 1;
        let violations = check(&history).violations;
        assert!(violations.iter().any(|violation| rules.contains(&violation.rule)), "seed {seed}: {violations:?}");
    }
    assert!(changed > 30, "only {changed} histories could be changed");
}

/// The outcome of an acknowledged request, if its answer is one that `fits`.
fn done(record: &mut Record, fits: impl Fn(&Response) -> bool) -> Option<(u64, &mut i64, &mut Response)> {
    match &mut record.event {
        Event::End { op, outcome: Outcome::Done { revision, answer } } if fits(answer) => Some((*op, revision, answer)),
        _ => None,
    }
}

fn item(response: &mut Response) -> Option<&mut Item> {
    let Response::Items(items) = response else { return None };
    items.first_mut()
}

#[test]
fn a_lost_write_is_found() {
    always(&[Rule::Lost], |history, at| {
        let Some((_, revision, _)) = done(&mut history[at], |response| *response == Response::Put) else {
            return false;
        };
        let lost = *revision;
        history.retain(|record| !matches!(&record.event, Event::Shown { revision, .. } if *revision == lost));
        // Otherwise the history ends before it, which is another test.
        history.iter().any(|record| matches!(&record.event, Event::Shown { revision, .. } if *revision > lost))
    });
}

#[test]
fn writes_that_a_rollback_removed_are_lost_however_many_stale_reads_come_first() {
    let mut history = World::history(1, 600);
    let mut append = |op, request, answer| {
        let at = history.last().map_or(0, |last| last.at);
        let outcome = Outcome::Done { revision: 10, answer };
        history.extend(
            [Event::Begin { op, member: 0, request }, Event::End { op, outcome }].map(|event| Record { at, event }),
        );
    };
    for op in 1000..1200 {
        let keys = Keys { key: "a".into(), end: None };
        append(op, Request::Get { keys, revision: 0, serializable: false }, Response::Items(Vec::new()));
    }
    append(1200, Request::Put { key: "a".into(), value: "1200 x".into(), lease: 0 }, Response::Put);
    let verdict = check(&history);
    assert_eq!(verdict.by_rule, BTreeMap::from([("lost", 1), ("stale", 200)]));
    let examples: Vec<_> = verdict.examples().map(|violation| (violation.rule, violation.ops[0])).collect();
    assert_eq!(examples, [(Rule::Lost, 1200), (Rule::Stale, 1000)]);
}

#[test]
fn a_changed_value_is_found() {
    always(&[Rule::Wrong], |history, at| {
        let found = done(&mut history[at], |response| matches!(response, Response::Items(_)));
        let Some(item) = found.and_then(|(_, _, response)| item(response)) else { return false };
        item.value.push('!');
        true
    });
}

#[test]
fn a_missing_key_is_found() {
    always(&[Rule::Wrong], |history, at| {
        let found = done(&mut history[at], |response| matches!(response, Response::Items(items) if !items.is_empty()));
        let Some((_, _, Response::Items(items))) = found else { return false };
        items.pop();
        true
    });
}

#[test]
fn a_branch_that_should_not_have_been_taken_is_found() {
    always(&[Rule::Wrong, Rule::Lost], |history, at| {
        let found = done(&mut history[at], |response| matches!(response, Response::Txn { .. }));
        let Some((_, _, Response::Txn { held, .. })) = found else { return false };
        *held = !*held;
        true
    });
}

#[test]
fn an_old_state_is_found() {
    // The answer is right for the revision that it names, which is too old.
    always(&[Rule::Stale], |history, at| {
        let found = done(&mut history[at], |response| matches!(response, Response::Items(_))).map(|(op, ..)| op);
        let Some(op) = found else { return false };
        let mut model = Model::empty(9);
        let mut floor = 0;
        let mut requested = None;
        for record in &history[..at] {
            match &record.event {
                Event::Shown { revision, changes, .. } => {
                    if *revision > model.newest() {
                        model.apply(*revision, changes);
                    }
                    floor = floor.max(*revision);
                }
                Event::End { outcome: Outcome::Done { revision, .. }, .. } => floor = floor.max(*revision),
                Event::Begin { op: begun, request, .. } if *begun == op => requested = Some((floor, request.clone())),
                _ => (),
            }
        }
        let Some((floor, request)) = requested else { return false };
        if floor <= 11 || matches!(request, Request::Get { serializable: true, .. }) {
            return false;
        }
        let old = floor - 1;
        let right = model.effect(&request, old, old + 1).answer;
        let Some((_, revision, response)) = done(&mut history[at], |_| true) else { return false };
        (*revision, *response) = (old, right);
        true
    });
}

#[test]
fn a_refused_write_that_is_done_is_found() {
    always(&[Rule::Doubled], |history, at| {
        let Event::End { outcome, .. } = &mut history[at].event else { return false };
        if !matches!(outcome, Outcome::Done { answer: Response::Put, .. }) {
            return false;
        }
        *outcome = Outcome::Refused("no".into());
        true
    });
}

#[test]
fn a_write_that_is_done_twice_is_found() {
    always(&[Rule::Doubled], |history, at| {
        let Event::Shown { changes, watch, .. } = &history[at].event else { return false };
        if !changes.iter().any(|change| writer_of(change).is_some()) {
            return false;
        }
        let last = history.iter().filter_map(|record| match &record.event {
            Event::Shown { revision, .. } => Some(*revision),
            _ => None,
        });
        let revision = last.max().expect("revisions") + 1;
        let (watch, changes) = (*watch, changes.clone());
        let at = history.last().expect("records").at;
        history.push(Record { at, event: Event::Shown { watch, revision, changes } });
        true
    });
}

#[test]
fn what_a_watch_leaves_out_or_repeats_is_found() {
    let leaves_out = |history: &mut Vec<Record>, at: usize| {
        let Event::Shown { watch, revision, .. } = history[at].event else { return false };
        let later = history[at + 1..]
            .iter()
            .any(|record| matches!(record.event, Event::Shown { watch: other, .. } if other == watch));
        // Another watch has it, or will have it.
        let others = history
            .iter()
            .filter(|record| matches!(record.event, Event::Shown { revision: other, .. } if other == revision));
        if !later || others.count() < 2 {
            return false;
        }
        history.remove(at);
        true
    };
    always(&[Rule::Watch, Rule::Lost, Rule::Wrong, Rule::Doubled], leaves_out);
    always(&[Rule::Watch], |history, at| {
        if !matches!(history[at].event, Event::Shown { .. }) {
            return false;
        }
        let again = history[at].clone();
        history.insert(at + 1, again);
        true
    });
}

#[test]
fn a_changed_event_is_found() {
    always(&[Rule::Watch, Rule::Wrong, Rule::Doubled], |history, at| {
        let Event::Shown { changes, .. } = &mut history[at].event else { return false };
        let Some(Change::Put(item)) = changes.first_mut() else { return false };
        item.version += 1;
        true
    });
}

#[test]
fn a_deletion_that_nobody_asked_for_is_found() {
    always(&[Rule::Doubled], |history, at| {
        let Event::Shown { revision, watch, .. } = history[at].event else { return false };
        let newest = history.iter().filter_map(|record| match record.event {
            Event::Shown { revision, .. } => Some(revision),
            _ => None,
        });
        if newest.max() != Some(revision) {
            return false;
        }
        let changes = vec![Change::Delete("nobody".into())];
        let now = history.last().expect("records").at;
        history.push(Record { at: now, event: Event::Shown { watch, revision: revision + 1, changes } });
        true
    });
}

#[test]
fn members_with_different_data_are_found() {
    let hash = |member, hash| Record { at: 1, event: Event::Hash { member, revision: 5, hash } };
    assert_eq!(check(&[hash(0, 1), hash(1, 1)]).violations, []);
    assert_eq!(check(&[hash(0, 1), hash(1, 2)]).violations[0].rule, Rule::Diverged);
}

/// A lease of a second with a key, which goes `after` microseconds.
fn lease(after: u64, revoked: bool) -> Option<Rule> {
    let done = |op, revision, answer| Event::End { op, outcome: Outcome::Done { revision, answer } };
    let put = Request::Put { key: "a".into(), value: "2".into(), lease: 7 };
    let item = Item { key: "a".into(), value: "2".into(), created: 2, modified: 2, version: 1, lease: 7 };
    let mut events = vec![
        (0, Event::Watch { watch: 0, member: 0, from: 2 }),
        (10, Event::Begin { op: 1, member: 0, request: Request::Grant { lease: 7, seconds: 1 } }),
        (20, done(1, 1, Response::Lease(1))),
        (30, Event::Begin { op: 2, member: 0, request: put }),
        (40, Event::Shown { watch: 0, revision: 2, changes: vec![Change::Put(item)] }),
        (50, done(2, 2, Response::Put)),
    ];
    if revoked {
        events.push((60, Event::Begin { op: 3, member: 0, request: Request::Revoke { lease: 7 } }));
    }
    events.push((after, Event::Shown { watch: 0, revision: 3, changes: vec![Change::Delete("a".into())] }));
    if revoked {
        events.push((after + 1, done(3, 3, Response::Revoked)));
    }
    let records: Vec<Record> = events.into_iter().map(|(at, event)| Record { at, event }).collect();
    check(&records).violations.first().map(|violation| violation.rule)
}

#[test]
fn a_key_may_be_deleted_while_its_lease_is_revoked() {
    let keys = Keys { key: "a".into(), end: None };
    let put = Request::Put { key: "a".into(), value: "1".into(), lease: 7 };
    let item = Item { key: "a".into(), value: "1".into(), created: 2, modified: 2, version: 1, lease: 7 };
    let done = |op, revision, answer| Event::End { op, outcome: Outcome::Done { revision, answer } };
    let events = [
        Event::Watch { watch: 0, member: 0, from: 2 },
        Event::Begin { op: 1, member: 0, request: put },
        Event::Shown { watch: 0, revision: 2, changes: vec![Change::Put(item)] },
        done(1, 2, Response::Put),
        Event::Begin { op: 2, member: 0, request: Request::Delete(keys) },
        Event::Begin { op: 3, member: 1, request: Request::Revoke { lease: 7 } },
        Event::Shown { watch: 0, revision: 3, changes: vec![Change::Delete("a".into())] },
        // It came second and is answered first.
        done(3, 3, Response::Revoked),
        done(2, 3, Response::Deleted(1)),
    ];
    let records: Vec<Record> = (0..).zip(events).map(|(at, event)| Record { at, event }).collect();
    assert_eq!(check(&records).violations, []);
}

#[test]
fn a_lease_that_was_revoked_is_not_renewed() {
    let renewal = |left| {
        let requests = [
            (Request::Grant { lease: 7, seconds: 9 }, Response::Lease(9)),
            (Request::Revoke { lease: 7 }, Response::Revoked),
            (Request::Renew { lease: 7 }, Response::Lease(left)),
        ];
        let mut events = vec![Event::Watch { watch: 0, member: 0, from: 2 }];
        for ((request, answer), op) in requests.into_iter().zip(1..) {
            events.push(Event::Begin { op, member: 0, request });
            events.push(Event::End { op, outcome: Outcome::Done { revision: 1, answer } });
        }
        let records: Vec<Record> = (0..).zip(events).map(|(at, event)| Record { at, event }).collect();
        check(&records).violations.first().map(|violation| violation.rule)
    };
    assert_eq!([renewal(0), renewal(9)], [None, Some(Rule::Lease)]);
}

#[test]
fn a_renewal_finds_a_lease_for_its_whole_time() {
    let not_found_at = |at| {
        let done = |op, ttl| Event::End { op, outcome: Outcome::Done { revision: 1, answer: Response::Lease(ttl) } };
        let events = [
            (0, Event::Watch { watch: 0, member: 0, from: 2 }),
            (10, Event::Begin { op: 1, member: 0, request: Request::Grant { lease: 7, seconds: 1 } }),
            (20, done(1, 1)),
            (30, Event::Begin { op: 2, member: 0, request: Request::Renew { lease: 7 } }),
            (at, done(2, 0)),
        ];
        check(&events.map(|(at, event)| Record { at, event })).violations.first().map(|violation| violation.rule)
    };
    assert_eq!([not_found_at(500_000), not_found_at(1_000_010)], [Some(Rule::Lease), None]);
}

#[test]
fn a_lease_keeps_its_keys_for_its_time() {
    assert_eq!(lease(500_000, false), Some(Rule::Lease));
    assert_eq!(lease(1_000_010, false), None);
    assert_eq!(lease(500_000, true), None);
}
