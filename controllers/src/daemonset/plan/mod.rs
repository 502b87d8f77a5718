//! Plans one step of a DaemonSet towards a pod on each eligible node. Pure.
//!
//! Invariants: each node and pod is visited once. A node gets a second pod only during a surge update, and no pod that
//! does not tolerate its taints. Missing and superfluous pods are handled before updates.

mod rolling;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pintle_rules::pod_view::PodView;

use super::fit::{Demand, Fit, node_of};
use crate::limits;
use crate::runtime::pods;

/// The label that carries the hash of the revision a pod was made from.
pub(super) const HASH: &str = "controller-revision-hash";
/// The label that identified revisions before hashes. It is still written, and a pod with the current value counts as
/// updated.
pub(super) const GENERATION: &str = "pod-template-generation";
const GENERATION_OF_SET: &str = "deprecated.daemonset.template.generation";

/// The input of one step.
pub(super) struct Input<'a> {
    pub set: &'a DaemonSet,
    pub spec: &'a DaemonSetSpec,
    pub nodes: &'a [Arc<Node>],
    /// The pods it controls.
    pub pods: &'a [Arc<PodView>],
    /// The hash of the current revision.
    pub hash: &'a str,
    pub now: Timestamp,
}

/// The actions of one step.
#[derive(Debug, Default)]
pub(super) struct Step {
    /// Nodes to make a pod for.
    pub create: Vec<String>,
    pub delete: Vec<Arc<PodView>>,
    /// Pods among those to delete that ended, with their nodes.
    pub ended: Vec<(Arc<PodView>, String)>,
    /// When a failed pod may be replaced.
    pub later: Option<Duration>,
}

/// A node with the pods that are on it or made for it, the oldest first.
struct NodePods<'a> {
    name: &'a str,
    fit: Fit,
    pods: Vec<&'a Arc<PodView>>,
}

/// The nodes of the cluster as one daemon set sees them.
pub(super) struct View<'a> {
    input: &'a Input<'a>,
    generation: Option<String>,
    nodes: Vec<NodePods<'a>>,
    /// Pods made for nodes that are gone, which nobody can bind.
    lost: Vec<&'a Arc<PodView>>,
}

impl<'a> View<'a> {
    pub fn new(input: &'a Input<'a>) -> Self {
        let demand = Demand::of(&input.spec.template.spec.clone().unwrap_or_default());
        let empty = |node: &'a Arc<Node>| {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            NodePods { name, fit: demand.fit(node), pods: Vec::new() }
        };
        let mut nodes: Vec<NodePods<'a>> = input.nodes.iter().map(empty).collect();
        let at: HashMap<&str, usize> = nodes.iter().enumerate().map(|(at, place)| (place.name, at)).collect();
        let mut lost = Vec::new();
        for pod in input.pods {
            // A pod that is finished and being deleted waits only for other controllers.
            if is_terminating(pod) && pod.is_finished() {
                continue;
            }
            match node_of(pod).map(|name| at.get(name)) {
                Some(Some(at)) => nodes[*at].pods.push(pod),
                Some(None) if pod.node().is_none() && !is_terminating(pod) => lost.push(pod),
                _ => (),
            }
        }
        for place in &mut nodes {
            place.pods.sort_by_key(|pod| {
                let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
                (pod.node().is_none(), created, pod.metadata.name.as_deref())
            });
        }
        Self { input, generation: generation(input.set), nodes, lost }
    }

    /// Plans the next step. `wait` returns the backoff of the failed pod on a node, and is called once for each.
    pub fn step(&self, wait: impl FnMut(&str) -> Option<Duration>) -> Step {
        let mut step = self.manage(wait);
        if step.create.is_empty() && step.delete.is_empty() && is_rolling(self.input.spec) {
            (step.create, step.delete) = self.roll();
        }
        step.create.truncate(limits::DAEMON_BURST);
        step.delete.truncate(limits::DAEMON_BURST);
        step
    }

    /// Creates missing pods and deletes superfluous ones.
    fn manage(&self, mut wait: impl FnMut(&str) -> Option<Duration>) -> Step {
        let surges = share(self.input.spec, 1).0 > 0;
        let mut step = Step { delete: self.lost.iter().map(|pod| Arc::clone(pod)).collect(), ..Step::default() };
        for node in &self.nodes {
            let staying = node.pods.iter().copied().filter(|pod| !is_terminating(pod));
            if node.fit == Fit::Never {
                step.delete.extend(staying.cloned());
                continue;
            }
            let (mut running, mut waits) = (Vec::new(), false);
            for pod in staying {
                match pod.phase() {
                    "Failed" => match wait(node.name) {
                        Some(delay) => {
                            step.later = Some(step.later.map_or(delay, |later| later.min(delay)));
                            waits = true;
                        }
                        None => step.replace(pod, node.name),
                    },
                    "Succeeded" => step.replace(pod, node.name),
                    _ => running.push(pod),
                }
            }
            // A terminating pod still occupies its node, unless surge allows two pods.
            if node.fit == Fit::Runs && (node.pods.is_empty() || surges && running.is_empty() && !waits) {
                step.create.push(node.name.to_owned());
            }
            let superfluous =
                if surges { self.beyond_surge(&running) } else { running.split_off(running.len().min(1)) };
            step.delete.extend(superfluous.into_iter().cloned());
        }
        step
    }

    /// Returns the pods of one node (given oldest first) that a surge update does not need. It keeps the oldest new
    /// pod, and also the oldest old pod while that is ready and the new one is not available.
    fn beyond_surge(&self, running: &[&'a Arc<PodView>]) -> Vec<&'a Arc<PodView>> {
        if running.len() < 2 {
            return Vec::new();
        }
        let is_new = |pod: &PodView| label(pod, HASH) == Some(self.input.hash);
        let (new, old): (Vec<_>, Vec<_>) = running.iter().copied().partition(|pod| is_new(pod));
        let relieved = new.first().zip(old.first()).is_some_and(|(new, old)| !old.is_ready() || self.is_available(new));
        let kept = usize::from(!relieved);
        new.into_iter().skip(1).chain(old.into_iter().skip(kept)).collect()
    }

    /// Computes the status. `observedGeneration` advances only if the expectations were satisfied (`acted`).
    pub fn status(&self, acted: bool) -> DaemonSetStatus {
        let before = self.input.set.status.clone().unwrap_or_default();
        let mut status = DaemonSetStatus {
            observed_generation: if acted { self.input.set.metadata.generation } else { before.observed_generation },
            collision_count: before.collision_count,
            conditions: before.conditions,
            ..DaemonSetStatus::default()
        };
        let (mut updated, mut available) = (0, 0);
        for node in &self.nodes {
            let first = node.pods.first();
            if node.fit != Fit::Runs {
                status.number_misscheduled += i32::from(first.is_some());
                continue;
            }
            status.desired_number_scheduled += 1;
            let Some(pod) = first else { continue };
            status.current_number_scheduled += 1;
            status.number_ready += i32::from(pod.is_ready());
            available += i32::from(self.is_available(pod));
            updated += i32::from(self.is_updated(pod));
        }
        status.updated_number_scheduled = Some(updated);
        status.number_available = Some(available);
        status.number_unavailable = Some(status.desired_number_scheduled - available);
        status
    }

    fn is_available(&self, pod: &PodView) -> bool {
        pods::has_been_ready_for(pod, self.input.spec.min_ready_seconds.unwrap_or(0), self.input.now)
    }

    fn is_updated(&self, pod: &PodView) -> bool {
        let same_generation = self.generation.is_some() && label(pod, GENERATION) == self.generation.as_deref();
        label(pod, HASH) == Some(self.input.hash) || same_generation
    }
}

impl Step {
    fn replace(&mut self, pod: &Arc<PodView>, node: &str) {
        self.delete.push(Arc::clone(pod));
        self.ended.push((Arc::clone(pod), node.to_owned()));
    }
}

/// How often the template of `set` has changed, as text.
pub(super) fn generation(set: &DaemonSet) -> Option<String> {
    let text = set.metadata.annotations.as_ref()?.get(GENERATION_OF_SET)?;
    text.parse::<i64>().ok().map(|number| number.to_string())
}

/// True if the stored status says the same as `new`; absent counts are zeros.
pub(super) fn is_same(stored: Option<&DaemonSetStatus>, new: &DaemonSetStatus) -> bool {
    let filled = |status: &DaemonSetStatus| {
        let mut status = status.clone();
        for count in [
            &mut status.updated_number_scheduled,
            &mut status.number_available,
            &mut status.number_unavailable,
            &mut status.collision_count,
        ] {
            count.get_or_insert(0);
        }
        status
    };
    filled(&stored.cloned().unwrap_or_default()) == filled(new)
}

fn label<'p>(pod: &'p PodView, key: &str) -> Option<&'p str> {
    pod.metadata.labels.as_ref()?.get(key).map(String::as_str)
}

fn is_terminating(pod: &PodView) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

fn is_rolling(spec: &DaemonSetSpec) -> bool {
    let strategy = spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    strategy.is_none_or(|strategy| strategy == "RollingUpdate")
}

/// Resolves `maxSurge` and `maxUnavailable` for this number of nodes.
fn share(spec: &DaemonSetSpec, nodes: i32) -> (i32, i32) {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let rolling = rolling.filter(|_| is_rolling(spec));
    let of = |value: Option<&IntOrString>| value.map_or(0, |value| pods::share(value, nodes, true));
    let surge = of(rolling.and_then(|rolling| rolling.max_surge.as_ref()));
    match of(rolling.and_then(|rolling| rolling.max_unavailable.as_ref())) {
        // If both were 0, the rollout could never progress.
        0 if surge == 0 => (0, 1),
        unavailable => (surge, unavailable),
    }
}

#[cfg(test)]
mod tests;
