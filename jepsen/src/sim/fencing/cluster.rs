//! The servers: a linearizable store, the leader's fencing, and a StatefulSet that replaces each released pod.

use std::collections::BTreeMap;
use std::time::Duration;

use pintle_rules::fencing::{Countdown, PodList, Record, State, WATCHDOG_TIMEOUT};

use super::{Bug, HISTORY, NODES, Report, count_down, drifting_tick, one_in, pick};

const REPLICAS: usize = 8;
/// The time from the test write to the fence, as the controller's `FENCING_GRACE`.
const GRACE: Duration = Duration::from_secs(5);

/// By UID.
pub(super) type Pods = BTreeMap<String, Pod>;

#[derive(Clone, Copy)]
pub(super) struct Pod {
    pub node: usize,
    pub version: u64,
    pub is_exempt: bool,
}

#[derive(Clone, Default)]
pub(super) struct Stored {
    pub version: u64,
    pub record: Record,
}

pub(super) enum Request {
    Read,
    List,
    /// The expected version, and the new record.
    Swap(Stored),
}

pub(super) enum Response {
    Record(Stored),
    Pods(PodList),
    Conflict,
}

pub(super) struct Cluster {
    pub pods: Pods,
    revision: u64,
    records: [Stored; NODES],
    leader: Leader,
    bug: Option<Bug>,
}

#[derive(Default)]
struct Leader {
    /// The time until it is elected.
    election: Duration,
    clock: Duration,
    tick: Duration,
    cache: [Stored; NODES],
    cache_frozen_for: Duration,
    countdowns: [Countdown; NODES],
    test_writes: [Option<TestWrite>; NODES],
}

/// The leader's rewrite of an armed record, and when that version may be fenced.
#[derive(Clone, Copy)]
struct TestWrite {
    version: u64,
    due: Duration,
}

impl Cluster {
    pub fn new(bug: Option<Bug>) -> Self {
        let leader = Leader { tick: drifting_tick(), ..Leader::default() };
        Self { pods: Pods::new(), revision: 0, records: Default::default(), leader, bug }
    }

    /// The next leader has followed the last one, and so has counted as far.
    pub fn elect(&mut self, election: Duration) {
        let Leader { clock, countdowns, .. } = std::mem::take(&mut self.leader);
        self.leader = Leader { election, clock, countdowns, tick: drifting_tick(), ..Leader::default() };
    }

    pub fn freeze_cache(&mut self, time: Duration) {
        self.leader.cache_frozen_for = time;
    }

    pub fn toggle_exemption(&mut self) {
        self.revision += 1;
        if let Some(pod) = self.pods.values_mut().nth(pick(REPLICAS)) {
            pod.is_exempt = !pod.is_exempt;
            pod.version = self.revision;
        }
    }

    pub fn has_leader(&self) -> bool {
        self.leader.election.is_zero()
    }

    pub fn is_armed(&self) -> bool {
        self.records.iter().all(|stored| stored.record.state == State::Armed)
    }

    pub fn pods_on(&self, node: usize) -> Pods {
        self.pods.iter().filter(|(_, pod)| pod.node == node).map(|(uid, pod)| (uid.clone(), *pod)).collect()
    }

    pub fn serve(&mut self, node: usize, request: Request) -> Response {
        match request {
            Request::Read => Response::Record(self.records[node].clone()),
            Request::List => {
                Response::Pods(PodList { revision: self.revision, uids: self.pods_on(node).into_keys().collect() })
            }
            Request::Swap(next) if next.version != self.records[node].version => Response::Conflict,
            Request::Swap(next) => {
                self.revision += 1;
                self.records[node] = Stored { version: self.revision, record: next.record };
                Response::Record(self.records[node].clone())
            }
        }
    }

    pub fn tick(&mut self, report: &mut Report) {
        self.leader.clock += self.leader.tick;
        if count_down(&mut self.leader.election) {
            let now = self.leader.clock;
            self.leader.countdowns.iter_mut().for_each(|countdown| countdown.begin_term(now));
            return;
        }

        let is_frozen = count_down(&mut self.leader.cache_frozen_for);
        for node in 0..NODES {
            if !is_frozen && self.leader.cache[node].version != self.records[node].version {
                self.leader.cache[node] = self.records[node].clone();
            }
            self.fence_if_due(node, report);
            self.release_one(node);
        }

        // Also onto a node that has failed and is not fenced yet.
        let node = pick(NODES);
        if self.pods.len() < REPLICAS && self.records[node].record.state != State::Fenced {
            self.revision += 1;
            self.pods
                .insert(format!("pod-{}", self.revision), Pod { node, version: self.revision, is_exempt: one_in(6) });
        }
    }

    /// Follows `reconcile` in `controllers/src/fencing`: first a test write, then the fence of that version.
    fn fence_if_due(&mut self, node: usize, report: &mut Report) {
        let now = self.leader.clock;
        let Stored { version, record } = &self.leader.cache[node];
        let Some(remaining) = self.leader.countdowns[node].remaining(record, *version, HISTORY, now) else { return };

        let ignores_versions = self.bug == Some(Bug::FenceWithoutCompare);
        let expected = if ignores_versions { self.records[node].version } else { *version };
        let early = if self.bug == Some(Bug::WaitForOneWatchdogTimeout) { WATCHDOG_TIMEOUT } else { Duration::ZERO };
        let test = self.leader.test_writes[node].filter(|test| ignores_versions || test.version == expected);
        match test {
            Some(test) if now >= test.due => self.fence(node, expected, report),
            None if remaining <= GRACE + early => self.test_write(node, expected),
            _ => (),
        }
    }

    fn test_write(&mut self, node: usize, version: u64) {
        let now = self.leader.clock;
        let mut record = self.leader.cache[node].record.clone();
        let is_overdue = self.leader.countdowns[node].is_overdue(&record, now);
        record.sequence = record.sequence.wrapping_add(1);

        if let Response::Record(written) = self.serve(node, Request::Swap(Stored { version, record }))
            && !is_overdue
        {
            self.leader.test_writes[node] = Some(TestWrite { version: written.version, due: now + GRACE });
        }
    }

    fn fence(&mut self, node: usize, version: u64, report: &mut Report) {
        self.leader.test_writes[node] = None;
        let mut record = self.leader.cache[node].record.clone();
        if self.bug == Some(Bug::ReleaseExemptPods) {
            record.exempt.clear();
        }

        let movable = self.pods_on(node).into_iter().filter(|(_, pod)| !pod.is_exempt).map(|(uid, _)| uid);
        let response = self.serve(node, Request::Swap(Stored { version, record: record.fenced(movable) }));
        report.fences += u64::from(matches!(response, Response::Record(_)));
    }

    /// One write at a time, so that a node can return, and the leader change, in the middle of a release.
    fn release_one(&mut self, node: usize) {
        if self.leader.cache[node].record.releasing.is_empty() || one_in(2) {
            return;
        }

        let mut next = self.leader.cache[node].clone();
        let releasing = std::mem::take(&mut next.record.releasing);
        if let Some(uid) = releasing.iter().find(|uid| self.pods.contains_key(*uid)) {
            self.revision += 1;
            self.pods.remove(uid);
        } else {
            self.serve(node, Request::Swap(next));
        }
    }
}
