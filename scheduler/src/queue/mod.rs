//! The scheduling queue, with upstream's sub-queues: active, backoff, unschedulable and gated.
//!
//! Pure: time is passed as an argument. Its size is bounded by the number of pods.
//!
//! Invariants: a pod is in exactly one sub-queue, or in flight. A cluster event that occurs while a pod is in flight is
//! applied when the pod comes back.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock::Instant;
use pintle_base::task;
use pintle_client::Key;

pub use crate::framework::waiting::Waiting;
use crate::framework::{Change, ClusterEvent, Profile, Profiles};
use crate::limits;
use crate::state::{Map, PodInfo, Set};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubQueue {
    Active,
    Backoff,
    Unschedulable,
    Gated,
}

struct Entry {
    waiting: Waiting,
    sub_queue: SubQueue,
    /// Its sequence number in the ordered sub-queues.
    order: u64,
}

/// A pod being scheduled or bound.
struct InFlight {
    waiting: Waiting,
    /// The queue's sequence when it was popped.
    popped: u64,
    /// The pod itself has changed since it was popped.
    changed: bool,
    /// Deleted meanwhile: it must not come back.
    gone: bool,
}

pub struct Queue {
    profiles: Profiles,
    /// The initial and maximum backoff.
    pauses: (Duration, Duration),
    entries: Map<String, Entry>,
    /// Uids of the entries of each PodGroup, but for gated ones.
    groups: Map<Key, Set<String>>,
    /// Uids in the order of the queue-sort plugin, by binary search.
    active: VecDeque<String>,
    /// Grouped by the events that help them, so an event's cost does not depend on the pods that wait for other events.
    unschedulable: BTreeMap<ClusterEvent, BTreeMap<u64, String>>,
    /// Two backoff queues: pods that found no node, and pods that failed with an error.
    backoff: [BTreeMap<(Instant, u64), String>; 2],
    in_flight: Map<String, InFlight>,
    sequence: u64,
    /// The sequence at the last change of each kind.
    changes: [u64; ClusterEvent::KINDS],
}

impl Queue {
    pub fn new(profile: Arc<Profile>) -> Self {
        Self::of(profile.into(), (limits::BACKOFF_FIRST, limits::BACKOFF_MAX))
    }

    /// Creates a queue. `pauses` are the initial and maximum backoff.
    pub fn of(profiles: Profiles, pauses: (Duration, Duration)) -> Self {
        Self {
            profiles,
            pauses,
            entries: Map::default(),
            groups: Map::default(),
            active: VecDeque::new(),
            unschedulable: BTreeMap::new(),
            backoff: Default::default(),
            in_flight: Map::default(),
            sequence: 0,
            changes: Default::default(),
        }
    }

    /// Adds or updates an unscheduled pod.
    pub fn set(&mut self, pod: Arc<PodInfo>, now: Instant) {
        if let Some(flight) = self.in_flight.get_mut(&pod.uid) {
            flight.changed |= affects_scheduling(&flight.waiting.pod, &pod);
            flight.waiting.pod = pod;
            return;
        }
        let Some(entry) = self.take(&pod.uid) else { return self.enqueue(Waiting::new(pod, now)) };
        let mut waiting = entry.waiting;
        let changed = affects_scheduling(&waiting.pod, &pod);
        waiting.pod = pod;
        match entry.sub_queue {
            SubQueue::Active => self.activate(waiting),
            SubQueue::Backoff => self.back_off(waiting),
            // Only a change of its requirements can help, not one of its own status.
            SubQueue::Unschedulable if changed => self.wake(waiting, now),
            SubQueue::Unschedulable => self.put(waiting, SubQueue::Unschedulable),
            SubQueue::Gated => self.enqueue(waiting),
        }
    }

    /// Removes a pod that is bound, finished or deleted.
    pub fn remove(&mut self, uid: &str) {
        self.take(uid);
        if let Some(flight) = self.in_flight.get_mut(uid) {
            flight.gone = true;
        }
    }

    /// Pops the next pod to schedule. It is in flight until [`finish`](Self::finish) or one of the `put_back` methods.
    pub fn pop(&mut self, now: Instant) -> Option<Waiting> {
        self.release_backoff(now);
        // With nothing else to do, the pod whose backoff ends first is tried now, unless it failed by an error.
        if self.active.is_empty() {
            self.release_first(0);
        }
        let uid = self.active.front()?.clone();
        self.lift(uid)
    }

    /// How many pods of a PodGroup could be popped.
    pub fn waiting_of(&self, group: &Key) -> usize {
        self.groups.get(group).map_or(0, Set::len)
    }

    /// Pops all pods of a PodGroup, whatever they wait for. They are sorted by name, so that attempts are repeatable.
    pub fn pop_group(&mut self, group: &Key) -> Vec<Arc<PodInfo>> {
        let uids = self.groups.remove(group).into_iter().flatten();
        let mut pods: Vec<_> = uids.filter_map(|uid| Some(self.lift(uid)?.pod)).collect();
        pods.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        pods
    }

    fn lift(&mut self, uid: String) -> Option<Waiting> {
        let mut waiting = self.take(&uid)?.waiting;
        waiting.attempts = waiting.attempts.saturating_add(1);
        self.in_flight
            .insert(uid, InFlight { waiting: waiting.clone(), popped: self.sequence, changed: false, gone: false });
        Some(waiting)
    }

    /// The time at which the next backoff ends.
    pub fn next_due(&self) -> Option<Instant> {
        self.backoff.iter().filter_map(|pods| pods.keys().next()).map(|(due, _)| *due).min()
    }

    /// The pod in flight as it is now. One that was deleted or got a node meanwhile is finished.
    pub fn current(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        if self.is_gone(uid) {
            self.finish(uid);
        }
        self.in_flight.get(uid).map(|flight| Arc::clone(&flight.waiting.pod))
    }

    /// True if the pod in flight was deleted meanwhile.
    pub fn is_gone(&self, uid: &str) -> bool {
        self.in_flight.get(uid).is_none_or(|flight| flight.gone)
    }

    /// Ends the flight of a pod that is bound or no longer ours. Returns its number of attempts.
    pub fn finish(&mut self, uid: &str) -> u32 {
        self.in_flight.remove(uid).map_or(1, |flight| flight.waiting.attempts)
    }

    /// Returns a popped pod that was not attempted after all.
    pub fn put_back(&mut self, uid: &str) {
        let Some(flight) = self.in_flight.remove(uid).filter(|flight| !flight.gone) else { return };
        self.activate(Waiting { attempts: flight.waiting.attempts.saturating_sub(1), ..flight.waiting });
    }

    /// Returns a pod that fits no node. `rejected_by` are the plugins that rejected it.
    pub fn put_back_unschedulable(&mut self, uid: &str, rejected_by: &[&'static str], now: Instant) {
        let Some(flight) = self.in_flight.remove(uid).filter(|flight| !flight.gone) else { return };
        let mut waiting = flight.waiting;
        waiting.since = now;
        waiting.after_error = false;
        waiting.helped_by = self.profiles.of(&waiting.pod).events_for(rejected_by);
        waiting.rejected_by = rejected_by.to_vec();
        if flight.changed || waiting.helped_by.kinds().any(|kind| self.changes[kind] > flight.popped) {
            self.back_off(waiting)
        } else {
            self.put(waiting, SubQueue::Unschedulable)
        }
    }

    /// Returns a pod whose scheduling or binding failed with an error.
    pub fn put_back_after_error(&mut self, uid: &str, now: Instant) {
        let Some(flight) = self.in_flight.remove(uid).filter(|flight| !flight.gone) else { return };
        let waiting = Waiting { since: now, after_error: true, ..flight.waiting };
        self.back_off(waiting);
    }

    /// Wakes the pods that a cluster event may help.
    pub fn on_event(&mut self, event: ClusterEvent, now: Instant) {
        self.on_change(&event.into(), now);
    }

    /// Like [`on_event`](Self::on_event), with the changed objects, which the plugins' queueing hints examine.
    pub fn on_change(&mut self, change: &Change<'_>, now: Instant) {
        self.sequence += 1;
        change.event.kinds().for_each(|kind| self.changes[kind] = self.sequence);
        let concerned = self.unschedulable.iter().filter(|(by, _)| by.meets(change.event)).flat_map(|(_, pods)| pods);
        let helped = concerned.filter(|(_, uid)| {
            let Some(Entry { waiting: Waiting { pod, rejected_by, .. }, .. }) = self.entries.get(*uid) else {
                return false;
            };
            // A gang pod is always woken, because the rejection may have been about another member. So is a pod
            // whose hint panics, or the changed object would be blamed and other pods would miss the change.
            pod.spec().is_some_and(|spec| spec.scheduling_group.is_some())
                || task::catch(|| self.profiles.of(pod).is_helped(rejected_by, pod, change)).unwrap_or(true)
        });
        let helped = helped.map(|(order, uid)| (*order, uid.clone())).collect();
        self.wake_all(helped, now);
    }

    /// Wakes an unschedulable pod, whatever it waits for.
    pub fn retry(&mut self, uid: &str, now: Instant) {
        if self.entries.get(uid).is_some_and(|entry| entry.sub_queue == SubQueue::Unschedulable)
            && let Some(entry) = self.take(uid)
        {
            self.wake(entry.waiting, now);
        }
    }

    /// Wakes pods that have been unschedulable for very long.
    pub fn flush_unschedulable(&mut self, now: Instant) {
        let old = |uid: &String| {
            let since = self.entries.get(uid).map(|entry| entry.waiting.since);
            since.is_some_and(|since| now.duration_since(since) > limits::UNSCHEDULABLE_MAX)
        };
        let pods = self.unschedulable.values().flatten().filter(|(_, uid)| old(uid));
        let pods = pods.map(|(order, uid)| (*order, uid.clone())).collect();
        self.wake_all(pods, now);
    }

    /// A new term begins: nothing is in flight any more, and every pod may be tried at once.
    pub fn restart(&mut self, now: Instant) {
        // A rank may rest on objects that were listed after the pod.
        for uid in std::mem::take(&mut self.active) {
            self.entries.remove(&uid).into_iter().for_each(|entry| self.activate(entry.waiting));
        }
        let flights: Vec<InFlight> = self.in_flight.drain().map(|(_, flight)| flight).collect();
        flights.into_iter().filter(|flight| !flight.gone).for_each(|flight| self.activate(flight.waiting));
        let all = self.unschedulable.values().flatten().map(|(order, uid)| (*order, uid.clone())).collect();
        self.wake_all(all, now);
    }

    /// The numbers of active, backoff, unschedulable and gated pods.
    pub fn counts(&self) -> [usize; 4] {
        let of = |sub_queue| self.entries.values().filter(|entry| entry.sub_queue == sub_queue).count();
        [of(SubQueue::Active), of(SubQueue::Backoff), of(SubQueue::Unschedulable), of(SubQueue::Gated)]
    }

    /// Wakes unschedulable pods, in the order they became so.
    fn wake_all(&mut self, mut pods: Vec<(u64, String)>, now: Instant) {
        pods.sort_unstable();
        for (_, uid) in pods {
            if let Some(entry) = self.take(&uid) {
                self.wake(entry.waiting, now);
            }
        }
    }

    fn enqueue(&mut self, waiting: Waiting) {
        let gated =
            self.profiles.of(&waiting.pod).pre_enqueue.iter().any(|plugin| plugin.pre_enqueue(&waiting.pod).is_err());
        if gated { self.put(waiting, SubQueue::Gated) } else { self.activate(waiting) }
    }

    fn wake(&mut self, waiting: Waiting, now: Instant) {
        if waiting.attempts > 0 && waiting.backoff_ends(self.pauses) > now {
            self.back_off(waiting)
        } else {
            self.activate(waiting)
        }
    }

    fn activate(&mut self, mut waiting: Waiting) {
        waiting.rank = self.profiles.all()[0].queue_sort.rank(&waiting.pod);
        let uid = waiting.pod.uid.clone();
        self.put(waiting, SubQueue::Active);
        let at = self.position(&uid);
        self.active.insert(at, uid);
    }

    fn back_off(&mut self, waiting: Waiting) {
        let (uid, due) = (waiting.pod.uid.clone(), waiting.backoff_ends(self.pauses));
        let kind = usize::from(waiting.after_error);
        self.put(waiting, SubQueue::Backoff);
        self.backoff[kind].insert((due, self.sequence), uid);
    }

    fn put(&mut self, waiting: Waiting, sub_queue: SubQueue) {
        self.sequence += 1;
        let order = self.sequence;
        if sub_queue == SubQueue::Unschedulable {
            let alike = self.unschedulable.entry(waiting.helped_by).or_default();
            alike.insert(order, waiting.pod.uid.clone());
        }
        if let Some(group) = waiting.pod.group().filter(|_| sub_queue != SubQueue::Gated) {
            self.groups.entry(group).or_default().insert(waiting.pod.uid.clone());
        }
        self.entries.insert(waiting.pod.uid.clone(), Entry { waiting, sub_queue, order });
    }

    fn take(&mut self, uid: &str) -> Option<Entry> {
        if self.entries.get(uid)?.sub_queue == SubQueue::Active {
            let at = if self.active.front().is_some_and(|first| first == uid) { 0 } else { self.position(uid) };
            debug_assert!(self.active.get(at).is_some_and(|found| found == uid), "active pods are sorted");
            self.active.remove(at);
        }
        let entry = self.entries.remove(uid)?;
        if let Some(group) = entry.waiting.pod.group()
            && self.groups.get_mut(&group).is_some_and(|uids| uids.remove(uid) && uids.is_empty())
        {
            self.groups.remove(&group);
        }
        match entry.sub_queue {
            SubQueue::Backoff => {
                let due = entry.waiting.backoff_ends(self.pauses);
                self.backoff[usize::from(entry.waiting.after_error)].remove(&(due, entry.order));
            }
            SubQueue::Unschedulable => {
                if let Some(alike) = self.unschedulable.get_mut(&entry.waiting.helped_by) {
                    alike.remove(&entry.order);
                    if alike.is_empty() {
                        self.unschedulable.remove(&entry.waiting.helped_by);
                    }
                }
            }
            SubQueue::Active | SubQueue::Gated => (),
        }
        Some(entry)
    }

    /// Where `uid`, which is among the entries, stands or belongs in `active`.
    fn position(&self, uid: &str) -> usize {
        let Some(entry) = self.entries.get(uid) else { return self.active.len() };
        self.active.partition_point(|other| match self.entries.get(other) {
            Some(other) => self.compare(other, entry) == Ordering::Less,
            None => true,
        })
    }

    fn compare(&self, a: &Entry, b: &Entry) -> Ordering {
        self.profiles.all()[0].queue_sort.compare(&a.waiting, &b.waiting).then_with(|| a.order.cmp(&b.order))
    }

    fn release_backoff(&mut self, now: Instant) {
        for kind in 0..self.backoff.len() {
            while self.backoff[kind].first_key_value().is_some_and(|((due, _), _)| *due <= now) {
                self.release_first(kind);
            }
        }
    }

    fn release_first(&mut self, kind: usize) {
        if let Some((_, uid)) = self.backoff[kind].pop_first()
            && let Some(entry) = self.take(&uid)
        {
            self.activate(entry.waiting);
        }
    }
}

/// Whether a change of a waiting pod may change where it fits.
fn affects_scheduling(old: &PodInfo, new: &PodInfo) -> bool {
    let (a, b) = (&old.pod, &new.pod);
    let [made_for_a, made_for_b] =
        [a, b].map(|pod| pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_ref()));
    a.spec != b.spec
        || old.labels() != new.labels()
        || a.metadata.annotations != b.metadata.annotations
        || made_for_a != made_for_b
}

#[cfg(test)]
mod tests;
