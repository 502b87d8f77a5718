//! Plans one step of a StatefulSet towards its size and template. Pure.
//!
//! Invariants: unless the set is `Parallel`, pods are created, replaced or deleted one at a time, and only while every
//! other pod is available. Creation goes by ascending ordinal, deletion and replacement by descending ordinal. Scaling
//! comes before updating.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use pintle_rules::pod_view::PodView;

use super::claims::{self, Holder};
use super::{identity, status};
use crate::limits;
use crate::runtime::pods;

/// A revision of the set.
#[derive(Clone, Copy)]
pub(super) struct Version<'a> {
    pub name: &'a str,
    pub template: &'a PodTemplateSpec,
}

/// The input of one step.
pub(super) struct Input<'a> {
    pub set: &'a StatefulSet,
    pub spec: &'a StatefulSetSpec,
    /// The pods it controls.
    pub pods: &'a [Arc<PodView>],
    /// The revision of the last finished rollout, and the revision that is being rolled out.
    pub current: Version<'a>,
    pub update: Version<'a>,
    pub claims: claims::Lookup<'a>,
    pub now: Timestamp,
}

/// The action on a pod, taken after the writes to its PVCs.
#[derive(Debug, PartialEq)]
pub(super) enum Act {
    Keep,
    /// With the whole pod.
    Create(Box<Pod>),
    Update,
    Delete,
}

#[derive(Debug)]
pub(super) struct Step {
    pub claims: Vec<claims::Write>,
    pub pod: Arc<PodView>,
    pub act: Act,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub steps: Vec<Step>,
    /// The steps do not depend on each other.
    pub together: bool,
    pub status: StatefulSetStatus,
    /// The pods that `status.currentReplicas` no longer counts, because the steps delete them.
    pub replaced: i32,
}

pub(super) fn plan(input: &Input<'_>) -> Plan {
    let mut draft = Draft::new(input);
    if draft.keep_replicas() && draft.remove_condemned() {
        draft.roll();
    }
    let mut status = status::count(input.set, input.pods, (input.current.name, input.update.name), input.now);
    status.current_replicas = status.current_replicas.map(|count| count - draft.replaced);
    status::complete(&mut status, input.spec);
    Plan { steps: draft.steps, together: !draft.ordered, status, replaced: draft.replaced }
}

struct Draft<'a> {
    input: &'a Input<'a>,
    ordered: bool,
    ordinals: Range<i64>,
    /// By ordinal: the pods within the size of the set, and those beyond it.
    replicas: BTreeMap<i64, &'a Arc<PodView>>,
    condemned: BTreeMap<i64, &'a Arc<PodView>>,
    steps: Vec<Step>,
    /// The steps that hold a new pod, a repaired pod or new PVCs.
    copies: usize,
    /// Pods of the current revision that are deleted for the new template.
    replaced: i32,
}

impl<'a> Draft<'a> {
    fn new(input: &'a Input<'a>) -> Self {
        let start = input.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).map_or(0, i64::from);
        let ordinals = start..start + i64::from(wanted(input.spec));
        let name = input.set.metadata.name.as_deref().unwrap_or_default();
        let placed = input.pods.iter().filter_map(|pod| Some((identity::ordinal(name, pod)?, pod)));
        let (replicas, condemned) = placed.partition(|(ordinal, _)| ordinals.contains(ordinal));
        let ordered = input.spec.pod_management_policy.as_deref() != Some("Parallel");
        Self { input, ordered, ordinals, replicas, condemned, steps: Vec::new(), copies: 0, replaced: 0 }
    }

    /// Creates missing pods, replaces finished ones, and repairs the others. Returns false if the later steps must
    /// wait.
    fn keep_replicas(&mut self) -> bool {
        let burst = self.burst();
        for ordinal in self.ordinals.clone() {
            if self.copies == burst {
                return false;
            }

            let Some(pod) = self.replicas.get(&ordinal).copied() else {
                self.create(ordinal);
                if self.ordered {
                    return false;
                }
                continue;
            };
            let goes_on = match pod.phase() {
                // This includes Succeeded: the set did not ask the pod to end, its node ended it.
                "Failed" | "Succeeded" => {
                    if !is_terminating(pod) {
                        self.push(Vec::new(), pod, Act::Delete);
                    }
                    false
                }
                phase => self.repair(ordinal, pod, phase == "Pending"),
            };
            if self.ordered && !goes_on {
                return false;
            }
        }
        self.copies < burst
    }

    /// How many steps may hold a copy of the templates. A plan is built whole before its first write, so no quota
    /// limits it.
    fn burst(&self) -> usize {
        let size_of_spec = serde_json::to_vec(self.input.spec).map_or(0, |json| json.len());
        let size_of_current = serde_json::to_vec(self.input.current.template).map_or(0, |json| json.len());
        let size = size_of_spec.max(size_of_current).max(1);
        (limits::POD_BURST_BYTES / size).clamp(1, limits::POD_BURST)
    }

    /// Plans the creation of a pod, unless a stale PVC must be deleted first.
    fn create(&mut self, ordinal: i64) {
        let version = self.version_of(ordinal);
        let input = self.input;
        let whole = identity::new_pod(input.set, input.spec, version.template, version.name, ordinal);
        let pod = PodView::from(&whole);
        let holder = Holder { set: input.set, spec: input.spec, pod: &pod, ordinal, condemned: false };
        if holder.is_stale(input.claims) {
            return;
        }
        let claims = holder.writes(true, input.claims);
        self.push(claims, &Arc::new(pod), Act::Create(Box::new(whole)));
    }

    /// The revision of a new pod: below the partition the set stays as it was.
    fn version_of(&self, ordinal: i64) -> Version<'a> {
        let strategy = self.input.spec.update_strategy.as_ref();
        let kept = match strategy.and_then(|strategy| strategy.rolling_update.as_ref()) {
            Some(rolling) => rolling.partition.unwrap_or(0),
            // A new pod of the old revision would be outdated and unready, and so be replaced again at once.
            None if !self.ordered => 0,
            None if strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("RollingUpdate")) => {
                self.input.set.status.as_ref().and_then(|status| status.current_replicas).unwrap_or(0)
            }
            None => 0,
        };
        if ordinal < self.ordinals.start + i64::from(kept) { self.input.current } else { self.input.update }
    }

    /// Handles a running or pending pod. Returns false if the pods after it must wait for it.
    fn repair(&mut self, ordinal: i64, pod: &Arc<PodView>, pending: bool) -> bool {
        let input = self.input;
        let holder = Holder { set: input.set, spec: input.spec, pod, ordinal, condemned: false };
        if self.ordered && !(self.is_up(pod) && pod.phase() == "Running") {
            if pending {
                self.push(holder.writes(true, input.claims), pod, Act::Keep);
            }
            return false;
        }
        if identity::is_intact(pod, input.set, input.spec, ordinal) {
            self.push(holder.writes(pending, input.claims), pod, Act::Keep);
        } else {
            self.push(holder.writes(true, input.claims), pod, Act::Update);
        }
        true
    }

    /// Deletes the pods outside the set's range of ordinals. Returns false if the later steps must wait.
    fn remove_condemned(&mut self) -> bool {
        let lowest_down = self.condemned.iter().find(|(_, pod)| !self.is_up(pod)).map(|(ordinal, _)| *ordinal);
        let mut blocked = false;
        for (ordinal, pod) in std::mem::take(&mut self.condemned).into_iter().rev() {
            let (set, spec) = (self.input.set, self.input.spec);
            let claims = Holder { set, spec, pod, ordinal, condemned: true }.writes(false, self.input.claims);
            // An unavailable pod is deleted only if it is the lowest unavailable one.
            let may_go = !self.ordered || lowest_down.is_none_or(|lowest| lowest == ordinal) || self.is_up(pod);
            let act = if blocked || is_terminating(pod) || !may_go { Act::Keep } else { Act::Delete };
            self.push(claims, pod, act);
            blocked = self.ordered;
        }
        if self.ordered {
            // The PVCs of all these pods get their owners even if the deletion is denied.
            self.steps.sort_by_key(|step| step.act == Act::Delete);
        }
        !blocked
    }

    /// Replaces pods of other revisions, from the highest ordinal down to the partition.
    fn roll(&mut self) {
        let strategy = self.input.spec.update_strategy.as_ref();
        if strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("OnDelete")) {
            return;
        }
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let partition = rolling.and_then(|rolling| rolling.partition).unwrap_or(0);
        let lowest = self.ordinals.start + i64::from(partition.max(0));
        let max_unavailable = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let most = max_unavailable.map_or(1, |most| pods::share(most, wanted(self.input.spec), false).max(1));
        for pod in self.some_outdated(lowest, most) {
            self.push(Vec::new(), pod, Act::Delete);
            if identity::revision(pod) == self.input.current.name {
                self.replaced += 1;
            }
        }
    }

    /// The outdated pods that are not ready, and as many of the highest ready ones as leave no more than `most`
    /// replicas unavailable.
    ///
    /// Replacing an unready pod costs no availability, and is the only way back from a broken template. An ordered
    /// set has none here, because it updates only while all of its pods are available. A ready pod serves traffic
    /// even before `minReadySeconds` have passed, so it is not replaced for free, as it is upstream.
    fn some_outdated(&self, lowest: i64, most: i32) -> Vec<&'a Arc<PodView>> {
        let up = self.replicas.values().filter(|pod| self.is_up(pod)).count();
        let down = (self.ordinals.end - self.ordinals.start).saturating_sub(i64::try_from(up).unwrap_or(i64::MAX));
        let free = usize::try_from(i64::from(most) - down).unwrap_or(0);
        let above = self.replicas.iter().rev().take_while(|(ordinal, _)| **ordinal >= lowest);
        let outdated = above.map(|(_, pod)| *pod).filter(|pod| self.is_outdated(pod) && !pod.is_finished());

        let (ready, unready): (Vec<_>, Vec<_>) = outdated.partition(|pod| pod.is_ready());
        unready.into_iter().chain(ready.into_iter().take(free)).collect()
    }

    fn is_outdated(&self, pod: &PodView) -> bool {
        identity::revision(pod) != self.input.update.name && !is_terminating(pod)
    }

    /// True if the pod is available and stays.
    fn is_up(&self, pod: &PodView) -> bool {
        !is_terminating(pod)
            && pods::has_been_ready_for(pod, self.input.spec.min_ready_seconds.unwrap_or(0), self.input.now)
    }

    fn push(&mut self, claims: Vec<claims::Write>, pod: &Arc<PodView>, act: Act) {
        let creates_claims = claims.iter().any(|write| matches!(write, claims::Write::Create(_)));
        if creates_claims || matches!(act, Act::Create(_) | Act::Update) {
            self.copies += 1;
        }
        if act != Act::Keep || !claims.is_empty() {
            self.steps.push(Step { claims, pod: Arc::clone(pod), act });
        }
    }
}

fn wanted(spec: &StatefulSetSpec) -> i32 {
    spec.replicas.unwrap_or(1).max(0)
}

fn is_terminating(pod: &PodView) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

#[cfg(test)]
mod tests;
