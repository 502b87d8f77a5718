//! The scheduling cycle of a gang: its pods are placed one by one in a simulation, which counts only if enough of them
//! fit.
//!
//! Invariants: a gang that does not fit leaves the snapshot unchanged and reserves nothing. Pods are preempted for a
//! gang only if all of it then fits.

use std::sync::Arc;

use super::{Cycle, Misfit, Placement, reserve, unreserve};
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
    let give_back = |assignments: &[Assignment]| {
        assignments
            .iter()
            .for_each(|assignment| unreserve(profile, &assignment.state, &assignment.pod, &assignment.placement.node))
    };
    let (assignments, refusal) = snapshot.simulate(|simulation| attempt.as_it_is(simulation));
    let Some(refusal) = refusal.filter(|_| assignments.len() < needed) else { return Outcome::Placed(assignments) };
    give_back(&assignments);
    let refusal = Refusal { fitted: assignments.len(), ..refusal };
    if refusal.misfit.preemption.is_none() || refusal.is_awaiting_room {
        return Outcome::Refused(refusal);
    }
    let (ways, assignments) = snapshot.simulate(|simulation| attempt.with_preemption(simulation));
    give_back(&assignments);
    if ways.len() < needed { Outcome::Refused(refusal) } else { Outcome::AfterPreemption(ways, refusal) }
}

impl Try<'_> {
    /// Whether enough can still be placed when `placed` are, and the members before `next` have been tried.
    fn is_open(&self, placed: usize, next: usize) -> bool {
        placed < self.needed && placed + self.members.len() - next >= self.needed
    }

    fn assign(
        &mut self,
        simulation: &mut Simulation<'_>,
        member: &Member,
    ) -> Result<Assignment, (Box<Misfit>, CycleState)> {
        let (pod, mut state, snapshot) = (&member.pod, CycleState::default(), simulation.snapshot());
        let chosen = self.cycle.schedule_advised(self.profile, snapshot, pod, &mut state, member.advice.as_ref());
        match chosen.and_then(|placement| reserve(self.profile, &mut state, pod, &placement.node).map(|()| placement)) {
            Ok(placement) => {
                simulation.put(pod, &placement.node, &[]);
                Ok(Assignment { pod: Arc::clone(pod), placement, state })
            }
            Err(misfit) => Err((misfit, state)),
        }
    }

    fn as_it_is(&mut self, simulation: &mut Simulation<'_>) -> (Vec<Assignment>, Option<Refusal>) {
        let (mut assignments, mut first) = (Vec::new(), None::<Refusal>);
        for (at, member) in self.members.iter().enumerate() {
            if !self.is_open(assignments.len(), at) {
                break;
            }
            match self.assign(simulation, member) {
                Ok(assignment) => assignments.push(assignment),
                Err((misfit, state)) => {
                    let is_nominated = simulation.snapshot().nominations.get(&member.pod.uid).is_some();
                    let awaits = is_nominated && !misfit.hopeless && misfit.preemption.is_none();
                    let pod = Arc::clone(&member.pod);
                    let refusal = Refusal { fitted: 0, pod, misfit: *misfit, state, is_awaiting_room: false };
                    first.get_or_insert(refusal).is_awaiting_room |= awaits;
                }
            }
        }
        (assignments, first)
    }

    fn with_preemption(
        &mut self,
        simulation: &mut Simulation<'_>,
    ) -> (Vec<(Arc<PodInfo>, Preemption)>, Vec<Assignment>) {
        let (mut ways, mut assignments) = (Vec::new(), Vec::new());
        for (at, member) in self.members.iter().enumerate() {
            if !self.is_open(ways.len(), at) {
                break;
            }
            let pod = &member.pod;
            let way = match self.assign(simulation, member) {
                Ok(assignment) => {
                    let node = assignment.placement.node.clone();
                    assignments.push(assignment);
                    Some(Preemption { node, ..Preemption::default() })
                }
                Err((misfit, _)) => {
                    let spares_gang = |way: &Preemption| way.victims.iter().all(|victim| victim.group() != pod.group());
                    let way = misfit.preemption.filter(spares_gang).map(|way| Preemption { others: Vec::new(), ..way });
                    way.inspect(|way| simulation.put(pod, &way.node, &way.victims))
                }
            };
            ways.extend(way.map(|way| (Arc::clone(pod), way)));
        }
        (ways, assignments)
    }
}
