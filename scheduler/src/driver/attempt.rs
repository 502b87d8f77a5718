//! One scheduling attempt for a pod or a gang: collects the pods, runs the cycle, and spawns the task that acts on the
//! result.
//!
//! Invariant: every popped pod is requeued or finished, either here or by the spawned task.

use std::sync::Arc;

use pintle_base::clock::{self, Instant};
use pintle_base::task;
use pintle_client::{Key, progress};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use super::bind::for_all;
use super::lanes::{LaneResult, Lanes};
use super::{Term, Unit, panics};
use crate::cycle::gang::{self, Assignment, Member, Refusal};
use crate::cycle::{self, Cycle, Misfit, NOT_SHOWN};
use crate::framework::{CycleState, Gang, Profile};
use crate::limits;
use crate::metrics::{self, Outcome};
use crate::plugins::gangs;
use crate::state::{Map, PodInfo, Set, Snapshot};

/// The state owned by the single task that runs scheduling cycles.
pub(super) struct Attempts {
    term: Term,
    cycle: Cycle,
    snapshot: Snapshot,
    permits: Arc<Semaphore>,
    /// The end of the backoff of each gang whose attempt failed.
    resting: Map<Key, Instant>,
    pub lanes: Lanes,
    pub tasks: JoinSet<()>,
}

/// One of the bounded attempts in progress, with the pods to requeue if it panics.
struct Slot {
    _permit: OwnedSemaphorePermit,
    pods: Arc<[Arc<PodInfo>]>,
}

impl Slot {
    fn new(unit: &Unit, permit: OwnedSemaphorePermit) -> Self {
        Self { _permit: permit, pods: unit.members.iter().map(|member| Arc::clone(&member.pod)).collect() }
    }
}

impl Attempts {
    pub fn new(term: Term, percentage: Option<u8>) -> Self {
        // A full refresh is needed, because the cache tracks changes only relative to the snapshot that it refreshed
        // last.
        let mut snapshot = Snapshot::default();
        term.shared.inner.lock().cache.refresh_fully(&mut snapshot);
        let (cycle, permits) = (Cycle::new(percentage), Arc::new(Semaphore::new(limits::BINDINGS)));
        Self { term, cycle, snapshot, permits, resting: Map::default(), lanes: Lanes::default(), tasks: JoinSet::new() }
    }

    fn refresh(&mut self) {
        self.term.shared.inner.lock().cache.refresh(&mut self.snapshot);
    }

    /// Periodic cleanup. Without it, an idle scheduler's snapshot would keep deleted pods in memory.
    pub fn tidy(&mut self) {
        self.refresh();
        self.term.panics.expire();
        self.resting.retain(|_, until| *until > clock::now());
        // A PodGroup's condition may have been lost in a leader change. Rewrite it only while no binding is in
        // progress, since one may still fail.
        if self.tasks.is_empty() {
            let profiles = self.term.shared.profiles.all();
            let gangs =
                self.snapshot.pods.groups().filter_map(|group| profiles.iter().find_map(|profile| profile.gang(group)));
            let (started, term): (Vec<Gang>, _) =
                (gangs.filter(|gang| self.needed(gang) == 0).collect(), self.term.clone());
            self.tasks.spawn(async move { _ = for_all(&started, |gang| term.report_group(gang, Ok(()))).await });
        }
    }

    /// Starts an attempt for a popped pod, together with the rest of its gang.
    pub async fn begin(&mut self, pod: Arc<PodInfo>) {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else { return };
        let profile = Arc::clone(self.term.shared.profiles.of(&pod));
        let gang = pod.group().and_then(|group| profile.gang(&group));
        let mut unit = Unit { profile, members: vec![Member { pod, advice: None }], gang };
        if let Some(gang) = unit.gang.clone() {
            if self.resting.get(&gang.key).is_some_and(|until| *until > clock::now()) {
                return self.term.put_back_after_error(&unit.members[0].pod);
            }
            self.refresh();
            let needed = self.needed(&gang);
            let mut inner = self.term.shared.inner.lock();
            if needed == 0 {
                unit.gang = None;
            } else if inner.queue.waiting_of(&gang.key) + 1 >= needed {
                let others = inner.queue.pop_group(&gang.key).into_iter();
                unit.members.extend(others.map(|pod| Member { pod, advice: None }));
            } else {
                // Requeue it at once, so that the gang's next pod finds it in the queue.
                drop(inner);
                return self.decide(unit, permit);
            }
        }
        let extender = unit.profile.extender.as_ref();
        match extender.and_then(|extender| unit.members.iter().filter_map(|member| extender.lane(&member.pod)).min()) {
            None => self.decide(unit, permit),
            Some(lane) => self.lanes.enter(lane, unit).into_iter().for_each(|unit| self.call(lane, unit)),
        }
    }

    /// How many more pods of a gang must be placed at once.
    fn needed(&self, gang: &Gang) -> usize {
        gang.least.saturating_sub(self.snapshot.pods.members_of(&gang.key))
    }

    fn call(&mut self, lane: usize, mut unit: Unit) {
        self.refresh();
        let shortlist =
            |member: &Member| task::catch(|| self.cycle.shortlist(&unit.profile, &self.snapshot, &member.pod));
        let lists: Vec<_> = unit.members.iter().map(shortlist).collect();
        let term = self.term.clone();
        self.lanes.call(lane, async move {
            let (extender, mut result) = (unit.profile.extender.clone(), Ok(()));
            for (member, nodes) in unit.members.iter_mut().zip(lists) {
                let Some(extender) = extender.as_ref().filter(|one| one.lane(&member.pod).is_some()) else { continue };
                let advice = match nodes {
                    Ok(nodes) if nodes.is_empty() => Ok(Ok(Default::default())),
                    Ok(nodes) => task::catch_async(extender.advise(&term.client, &member.pod, nodes)).await,
                    Err(panic) => Err(panic),
                };
                let advice = advice.unwrap_or_else(|panic| {
                    term.panics.record(&member.pod, &panic);
                    Err(panics::MESSAGE.to_owned())
                });
                result = advice.map(|advice| member.advice = Some(advice));
                if result.is_err() {
                    break;
                }
            }
            (unit, result)
        });
    }

    /// Continues a unit for which the extenders have responded, and sends the lane's next unit.
    pub async fn advised(&mut self, lane: usize, (unit, result): LaneResult) {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else { return };
        match result {
            Ok(()) => self.decide(unit, permit),
            Err(message) => self.spawn(Slot::new(&unit, permit), |term| async move {
                metrics::attempted(&unit.profile, Outcome::Error, std::time::Duration::ZERO);
                for Member { pod, .. } in &unit.members {
                    term.put_back_after_error(pod);
                    term.report(pod, "SchedulerError", message.clone(), None).await;
                }
            }),
        }
        self.lanes.next(lane).into_iter().for_each(|unit| self.call(lane, unit));
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(&mut self, slot: Slot, work: impl FnOnce(Term) -> F) {
        // The loop may wait for slow bindings, as behind a failing webhook. That is no stall while their requests end.
        let work = Box::pin(progress::inherit(work(self.term.clone())));
        let term = self.term.clone();
        self.tasks.spawn(async move {
            if let Err(panic) = task::catch_async(work).await {
                term.abandon(&slot.pods, &panic).await;
            }
            drop(slot);
        });
    }

    /// Runs one scheduling cycle. Binding, or reporting the failure, continues in a task.
    fn decide(&mut self, unit: Unit, permit: OwnedSemaphorePermit) {
        let slot = Slot::new(&unit, permit);
        let pods = Arc::clone(&slot.pods);
        let Err(panic) = task::catch(|| self.run_cycle(unit, slot)) else { return };

        // The snapshot may be in the middle of a refresh or a simulation.
        self.term.shared.inner.lock().cache.refresh_fully(&mut self.snapshot);
        let term = self.term.clone();
        self.tasks.spawn(async move { term.abandon(&pods, &panic).await });
    }

    fn run_cycle(&mut self, mut unit: Unit, slot: Slot) {
        let started = clock::now();
        {
            let inner = &mut *self.term.shared.inner.lock();
            inner.cache.refresh(&mut self.snapshot);
            unit.members
                .retain_mut(|member| inner.queue.current(&member.pod.uid).map(|now| member.pod = now).is_some());
        }
        match (unit.gang.take(), unit.members.len()) {
            (_, 0) => (),
            (Some(gang), _) => self.decide_gang(unit, gang, started, slot),
            (None, _) => self.decide_pod(unit, started, slot),
        }
    }

    fn decide_pod(&mut self, Unit { profile, mut members, .. }: Unit, started: Instant, slot: Slot) {
        let (Member { pod, advice }, mut state) = (members.swap_remove(0), CycleState::default());
        let chosen = self.cycle.schedule_advised(&profile, &self.snapshot, &pod, &mut state, advice.as_ref());
        metrics::chosen(started.elapsed());
        match chosen
            .and_then(|placement| cycle::reserve(&profile, &mut state, &pod, &placement.node).map(|()| placement))
        {
            Ok(placement) => {
                tracing::debug!(pod = %pod.key, node = placement.node, feasible = placement.feasible, "node chosen");
                let mut assignments = vec![Assignment { pod, placement, state }];
                self.assume(&profile, &mut assignments);
                self.spawn(slot, |term| async move { _ = term.bind(&profile, assignments, started).await });
            }
            Err(mut misfit) => {
                tracing::debug!(pod = %pod.key, %misfit, "no node fits");
                metrics::attempted(&profile, Outcome::Unschedulable, started.elapsed());
                // Feasible nodes exist that the extenders did not see, so do not preempt.
                match misfit.preemption.take().filter(|_| !misfit.reasons.contains_key(NOT_SHOWN)) {
                    Some(way) => {
                        let ways = self.term.nominate(vec![(pod, way)]);
                        self.spawn(slot, |term| async move {
                            term.preempt(&profile, ways, &misfit, misfit.to_string()).await
                        });
                    }
                    // Keep the pod in flight until its condition is written, or the next attempt's condition could be
                    // written first.
                    None => self.spawn(slot, |term| async move {
                        term.report(&pod, "Unschedulable", misfit.to_string(), misfit.hopeless.then_some(None)).await;
                        if term.refuse(&pod, &misfit) {
                            term.follow_up(&profile, &state, &pod).await;
                        }
                    }),
                }
            }
        }
    }

    fn assume(&self, profile: &Profile, assignments: &mut Vec<Assignment>) {
        gang::unreserve_on_panic(profile, assignments, |assignments| {
            let mut inner = self.term.shared.inner.lock();
            for assignment in assignments {
                inner.cache.assume(&assignment.pod, &assignment.placement.node);
            }
        });
    }

    fn decide_gang(&mut self, Unit { profile, members, .. }: Unit, gang: Gang, started: Instant, slot: Slot) {
        let needed = self.needed(&gang).max(1);
        let needs = format!("PodGroup {:?} needs {} pods at once", gang.key.name, gang.least);
        let mut pods: Vec<_> = members.iter().map(|member| Arc::clone(&member.pod)).collect();
        if members.len() < needed {
            // The message omits the number of waiting pods, or each new pod would change the condition of all others.
            let message = format!("{needs}, and not that many are waiting yet.");
            let misfit = Misfit { rejected_by: [gangs::NAME].into(), hopeless: true, ..Misfit::default() };
            pods.retain(|pod| self.term.refuse(pod, &misfit));
            return self.spawn(slot, |term| async move { term.report_all(&pods, &message, true).await });
        }
        let outcome = gang::place(&mut self.cycle, &profile, &mut self.snapshot, &members, needed);
        let took = started.elapsed();
        metrics::chosen(took / u32::try_from(members.len()).unwrap_or(u32::MAX));
        let (ways, refusal) = match outcome {
            gang::Outcome::Placed(mut assignments) => {
                self.assume(&profile, &mut assignments);
                self.term.shared.with(|inner| {
                    // Members beyond `minCount` are scheduled individually.
                    pods.retain(|pod| !inner.cache.is_placed(&pod.uid));
                    pods.iter().for_each(|pod| inner.queue.put_back(&pod.uid));
                });
                return self.spawn(slot, |term| async move {
                    if term.bind(&profile, assignments, started).await {
                        term.report_group(&gang, Ok(())).await;
                    }
                });
            }
            gang::Outcome::AfterPreemption(ways, refusal) => (self.term.nominate(ways), refusal),
            gang::Outcome::Refused(refusal) => (Vec::new(), refusal),
        };
        self.resting.insert(gang.key.clone(), clock::now() + took * limits::GANG_REST);
        metrics::attempted(&profile, Outcome::Unschedulable, took);
        let Refusal { fitted, pod, mut misfit, state, is_awaiting_room } = refusal;
        let message = format!(
            "{needs}, and there is room for {}. For one more: {misfit}",
            fitted + gang.least.saturating_sub(needed)
        );
        misfit.hopeless = !is_awaiting_room;
        misfit.rejected_by.insert(gangs::NAME);
        let nominated: Set<&str> = ways.iter().map(|(pod, _)| pod.uid.as_str()).collect();
        pods.retain(|pod| !nominated.contains(pod.uid.as_str()) && self.term.refuse(pod, &misfit));
        self.spawn(slot, |term| async move {
            term.preempt(&profile, ways, &misfit, message.clone()).await;
            term.report_all(&pods, &message, misfit.hopeless).await;
            term.report_group(&gang, Err(message)).await;
            term.follow_up(&profile, &state, &pod).await;
        });
    }
}
