//! Preemption at admission: evicts pods to make room for a static or critical pod that does not fit.
//!
//! Invariants: only pods that their worker has admitted, and that are not terminating, count as using resources;
//! nothing is evicted unless that makes the pod fit. Nothing is preempted before a server has confirmed the pod list,
//! or for a pod that an earlier agent started, unless its preemption is [`pending`].

pub(super) mod pending;
mod victims;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pintle_base::clock;
use tokio::sync::watch;

use self::victims::{Candidate, Shortage};
use super::admission::{self, Allocation, Host};
use super::plan::Verdict;
use super::{Context, Wanted};
use crate::evictions::{Eviction, PREEMPTED_CONDITION, PREEMPTING};
use crate::limits;
use crate::manifests::is_static;
use crate::pod_spec::resources::{Amounts, CRITICAL, Qos};

/// Whether a pod keeps its resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It has none yet: it waits for the admission of earlier pods, or is about to choose victims.
    Undecided,
    Admitted,
    Terminating,
    /// Final, because the pod's worker learns of it only later.
    Preempted,
}

/// The state of each pod as its worker last saw it, by uid.
#[derive(Default)]
pub(super) struct PodStates(Mutex<BTreeMap<String, (State, watch::Receiver<Wanted>)>>);

impl PodStates {
    pub(super) fn record(&self, uid: &str, state: State, wanted: &watch::Receiver<Wanted>) {
        let mut states = self.0.lock();
        let (current, _) = states.entry(uid.to_owned()).or_insert_with(|| (state, wanted.clone()));
        if *current != State::Preempted {
            *current = state;
        }
    }

    pub(super) fn forget(&self, uid: &str) {
        self.0.lock().remove(uid);
    }
}

/// Waits until each of the pods is admitted or rejected, and returns what they occupy then.
pub(super) async fn allocation_after_admission(context: &Context, uids: &[String]) -> Allocation {
    let are_decided = || {
        uids.iter().all(|uid| {
            let state = context.pod_states.0.lock().get(uid).map(|(state, _)| *state);
            state.is_some_and(|state| state != State::Undecided) || !context.claims.lock().contains_key(uid)
        })
    };
    wait_until(limits::PREEMPTION_WAIT, are_decided).await;

    let claims = context.claims.lock();
    let mut total = Allocation::default();
    for claim in uids.iter().filter(|uid| !context.terminated.contains(uid)).filter_map(|uid| claims.get(uid)) {
        total.add(claim);
    }
    total
}

/// Returns the eviction of a pod whose status shows that an earlier agent began to preempt it.
pub(super) fn interrupted_eviction(pod: &Pod) -> Option<Eviction> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let disruption = conditions.iter().find(|condition| condition.type_ == "DisruptionTarget")?;
    let is_victim = disruption.status == "True" && disruption.message.as_deref() == Some(PREEMPTED_CONDITION);
    is_victim.then(|| eviction(grace_seconds(pod)))
}

fn eviction(grace: u32) -> Eviction {
    let message = "Preempted in order to admit critical pod".to_owned();
    Eviction { reason: PREEMPTING, message, grace: grace.into() }
}

/// If the pod must preempt, makes it fit into `host`, so that admission checks everything else first. Then returns the
/// node's real allocatable resources.
pub(super) fn defer_resource_check(pod: &Pod, host: &mut Host) -> Option<Amounts> {
    let is_critical = is_static(pod) || priority(pod) >= CRITICAL;
    if !is_critical || pod.metadata.deletion_timestamp.is_some() || admission::lack(pod, host).is_none() {
        return None;
    }
    host.others.amounts = Amounts::default();
    Some(std::mem::replace(&mut host.allocatable, Allocation::of(pod).amounts))
}

/// Evicts pods as needed, and waits for their resources. Returns the pod's rejection if no set of victims is enough.
pub(super) async fn make_room(context: &Context, uid: &str, pod: &Pod, allocatable: &Amounts) -> Option<Verdict> {
    wait_for_states(context).await;
    let grace = match evict_victims(context, uid, pod, allocatable) {
        Ok(grace) => Duration::from_secs(grace.into()),
        Err(shortage) => return Some(rejection(&shortage)),
    };

    let requests = Allocation::of(pod).amounts;
    let is_done = || {
        let claims = context.claims.lock().clone();
        let mut used = Amounts::default();
        for (_, claim) in claims.iter().filter(|(other, _)| *other != uid && !context.terminated.contains(other)) {
            used.add(&claim.amounts);
        }
        Shortage::of(&requests, &used, allocatable).is_empty() || context.evictions.grace(uid).is_some()
    };
    if !wait_until(grace + limits::PREEMPTION_WAIT, is_done).await {
        tracing::warn!("starting a critical pod although terminating pods still hold its resources");
    }
    None
}

/// Evicts the pods that a static pod would have preempted, had a server been reachable when it started.
pub(super) async fn end_overcommitment(context: &Context, uid: &str, pod: &Pod) {
    wait_for_states(context).await;
    if let Err(shortage) = evict_victims(context, uid, pod, &context.allocatable) {
        tracing::warn!(shortage = shortage.describe(), "a static pod overcommits the node, and preemption cannot help");
    }
}

/// A pod that its worker has not seen yet may be rejected, or may have ended while no agent ran.
async fn wait_for_states(context: &Context) {
    wait_until(limits::PREEMPTION_WAIT, || {
        let claims = context.claims.lock().clone();
        let states = context.pod_states.0.lock();
        claims.keys().all(|other| states.contains_key(other))
    })
    .await;
}

/// Admits the pod at the cost of its victims. Returns the longest grace period of the pods that now terminate.
fn evict_victims(context: &Context, uid: &str, pod: &Pod, allocatable: &Amounts) -> Result<u32, Shortage> {
    let claims = context.claims.lock().clone();
    // Locked throughout, so that two pods cannot count on the same victim.
    let mut states = context.pod_states.0.lock();
    let mut used = Amounts::default();
    let mut candidates = Vec::new();
    let mut longest_grace = 0;
    for (other_uid, claim) in &claims {
        let Some((state, wanted)) = states.get(other_uid) else { continue };
        if *state == State::Undecided || other_uid == uid {
            continue;
        }
        let other = Arc::clone(&wanted.borrow().pod);
        let is_evicted = context.evictions.grace(other_uid).is_some();
        if *state != State::Admitted || is_evicted || other.metadata.deletion_timestamp.is_some() {
            longest_grace = grace_seconds(&other).max(longest_grace);
            continue;
        }

        used.add(&claim.amounts);
        if !is_static(&other) && priority(&other) < priority(pod).max(CRITICAL) {
            candidates.push(Candidate { uid: other_uid, class: Qos::of(&other), requests: &claim.amounts });
        }
    }

    let shortage = Shortage::of(&Allocation::of(pod).amounts, &used, allocatable);
    for victim in victims::choose(&candidates, shortage)? {
        let Some((state, wanted)) = states.get_mut(victim) else { continue };
        *state = State::Preempted;
        let grace = grace_seconds(&wanted.borrow().pod);
        longest_grace = grace.max(longest_grace);

        tracing::info!(victim, "preempting a pod to admit a critical pod");
        context.evictions.request(victim, eviction(grace));
    }
    if let Some((state, _)) = states.get_mut(uid) {
        *state = State::Admitted;
    }
    Ok(longest_grace)
}

fn rejection(shortage: &Shortage) -> Verdict {
    let message = format!(
        "Unexpected error while attempting to recover from admission failure: preemption: error finding a set of pods \
         to preempt: no set of running pods found to reclaim resources: {}",
        shortage.describe()
    );
    Verdict { reason: "UnexpectedAdmissionError".to_owned(), message, rejected: true, ..Verdict::default() }
}

/// Returns false on a timeout.
async fn wait_until(limit: Duration, is_done: impl Fn() -> bool) -> bool {
    let start = clock::now();
    while !is_done() {
        if start.elapsed() >= limit {
            return false;
        }
        clock::sleep(limits::RELIST).await;
    }
    true
}

fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

fn grace_seconds(pod: &Pod) -> u32 {
    let declared = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let seconds = pod.metadata.deletion_grace_period_seconds.or(declared).unwrap_or(30);
    u32::try_from(seconds.max(0)).unwrap_or(u32::MAX)
}
