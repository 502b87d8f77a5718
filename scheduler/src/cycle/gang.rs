//! The scheduling cycle of a gang: its pods are placed one by one in a simulation, which counts only if enough of them
//! fit.
//!
//! Invariants: a gang that does not fit leaves the snapshot unchanged and reserves nothing. Pods are preempted for a
//! gang only if all of it then fits.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use super::{Cycle, Misfit, Placement, for_each_despite_panics, reserve, unreserve};
#[doc(hidden)]
pub use crate::compat::gang::*;
use crate::framework::{Advice, CycleState, Preemption, Profile};
use crate::state::{PodInfo, Simulation, Snapshot};

/// A pod to place, with the extenders' results for it.
pub struct Member {
    pub pod: Arc<PodInfo>,
    pub advice: Option<Advice>,
}

/// A member's placement and cycle state.
pub struct Assignment {
    pub pod: Arc<PodInfo>,
    pub placement: Placement,
    pub state: CycleState,
}

pub enum Outcome {
    /// These members have a node, and their Reserve plugins have run.
    Placed(Vec<Assignment>),
    /// The gang fits after preemption. There is one entry for each needed member, some without victims. Nothing is
    /// reserved.
    AfterPreemption(Vec<(Arc<PodInfo>, Preemption)>, Refusal),
    Refused(Refusal),
}

/// The details of a gang that did not fit.
pub struct Refusal {
    /// The number of members that found a node.
    pub fitted: usize,
    /// The first member that found no node; `misfit` says why.
    pub pod: Arc<PodInfo>,
    pub misfit: Misfit,
    pub state: CycleState,
    /// A member waits for victims that are already terminating, so the gang's nominations still hold.
    pub is_awaiting_room: bool,
}

struct Try<'a> {
    cycle: &'a mut Cycle,
    profile: &'a Profile,
    members: &'a [Member],
    needed: usize,
}

/// Finds nodes for `needed` of `members`, which are at least as many.
pub fn place(
    cycle: &mut Cycle,
    profile: &Profile,
    snapshot: &mut Snapshot,
    members: &[Member],
    needed: usize,
) -> Outcome {
    let mut attempt = Try { cycle, profile, members, needed };
    let mut assignments = Vec::new();
    let refusal = unreserve_on_panic(profile, &mut assignments, |assignments| {
        snapshot.simulate(|simulation| attempt.as_it_is(simulation, assignments))
    });
    let Some(refusal) = refusal.filter(|_| assignments.len() < needed) else { return Outcome::Placed(assignments) };
    unreserve_all(profile, &assignments);
    let refusal = Refusal { fitted: assignments.len(), ..refusal };
    if refusal.misfit.preemption.is_none() || refusal.is_awaiting_room {
        return Outcome::Refused(refusal);
    }

    assignments.clear();
    let ways = unreserve_on_panic(profile, &mut assignments, |assignments| {
        snapshot.simulate(|simulation| attempt.with_preemption(simulation, assignments))
    });
    unreserve_all(profile, &assignments);
    if ways.len() < needed { Outcome::Refused(refusal) } else { Outcome::AfterPreemption(ways, refusal) }
}

/// Runs `work`, which may add to `assignments`. If it panics, all of them are unreserved before the panic resumes.
pub(crate) fn unreserve_on_panic<T>(
    profile: &Profile,
    assignments: &mut Vec<Assignment>,
    work: impl FnOnce(&mut Vec<Assignment>) -> T,
) -> T {
    catch_unwind(AssertUnwindSafe(|| work(assignments))).unwrap_or_else(|panic| {
        unreserve_all(profile, assignments);
        resume_unwind(panic)
    })
}

fn unreserve_all(profile: &Profile, assignments: &[Assignment]) {
    for_each_despite_panics(assignments, |one| unreserve(profile, &one.state, &one.pod, &one.placement.node));
}

impl Try<'_> {
    /// Whether enough can still be placed when `placed` are, and the members before `next` have been tried.
    fn is_open(&self, placed: usize, next: usize) -> bool {
        placed < self.needed && placed + self.members.len() - next >= self.needed
    }

    /// Places a member, adds it to `assignments`, and returns its node.
    fn assign(
        &mut self,
        simulation: &mut Simulation<'_>,
        member: &Member,
        assignments: &mut Vec<Assignment>,
    ) -> Result<String, (Box<Misfit>, CycleState)> {
        let (pod, mut state, snapshot) = (&member.pod, CycleState::default(), simulation.snapshot());
        let chosen = self.cycle.schedule_advised(self.profile, snapshot, pod, &mut state, member.advice.as_ref());
        match chosen.and_then(|placement| reserve(self.profile, &mut state, pod, &placement.node).map(|()| placement)) {
            Ok(placement) => {
                let node = placement.node.clone();
                assignments.push(Assignment { pod: Arc::clone(pod), placement, state });
                simulation.put(pod, &node, &[]);
                Ok(node)
            }
            Err(misfit) => Err((misfit, state)),
        }
    }

    fn as_it_is(&mut self, simulation: &mut Simulation<'_>, assignments: &mut Vec<Assignment>) -> Option<Refusal> {
        let mut first = None::<Refusal>;
        for (at, member) in self.members.iter().enumerate() {
            if !self.is_open(assignments.len(), at) {
                break;
            }
            if let Err((misfit, state)) = self.assign(simulation, member, assignments) {
                let is_nominated = simulation.snapshot().nominations.get(&member.pod.uid).is_some();
                let awaits = is_nominated && !misfit.hopeless && misfit.preemption.is_none();
                let pod = Arc::clone(&member.pod);
                let refusal = Refusal { fitted: 0, pod, misfit: *misfit, state, is_awaiting_room: false };
                first.get_or_insert(refusal).is_awaiting_room |= awaits;
            }
        }
        first
    }

    fn with_preemption(
        &mut self,
        simulation: &mut Simulation<'_>,
        assignments: &mut Vec<Assignment>,
    ) -> Vec<(Arc<PodInfo>, Preemption)> {
        let mut ways = Vec::new();
        for (at, member) in self.members.iter().enumerate() {
            if !self.is_open(ways.len(), at) {
                break;
            }
            let pod = &member.pod;
            let way = match self.assign(simulation, member, assignments) {
                Ok(node) => Some(Preemption { node, ..Preemption::default() }),
                Err((misfit, _)) => {
                    let spares_gang = |way: &Preemption| way.victims.iter().all(|victim| victim.group() != pod.group());
                    let way = misfit.preemption.filter(spares_gang).map(|way| Preemption { others: Vec::new(), ..way });
                    way.inspect(|way| simulation.put(pod, &way.node, &way.victims))
                }
            };
            ways.extend(way.map(|way| (Arc::clone(pod), way)));
        }
        ways
    }
}
