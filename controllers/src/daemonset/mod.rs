//! The DaemonSet controller: runs a pod on each eligible node and rolls out template changes.
//!
//! Flow: events of DaemonSets, nodes, pods and ControllerRevisions → adopt and release pods and revisions → [`plan`] →
//! pods → status → delete old revisions.
//!
//! Invariants: pods are counted only when the expectations are satisfied ([`OwnedPods`]). The more nodes there are, the
//! more changes one reconcile batches.

mod failures;
mod fit;
mod plan;
mod work;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, Taint};
use pintle_client::object::{controller_of, reference};
use pintle_client::{Index, Key, LabelQuery, ObjectEvent, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::selector::InvalidOperator;

use crate::history::{self, RevisionSource};
use crate::limits;
use crate::runtime::ownership::{claim, settle_recording};
use crate::runtime::{
    Context, Controller, Failure, Intake, Lead, Outcome, OwnedPods, PodOwner, ReconcileError, offer, pause, pods,
};
use failures::{Failures, Spot};
use plan::{Input, View};

impl PodOwner for DaemonSet {
    fn min_ready_seconds(&self) -> i32 {
        self.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0)
    }

    fn selector(&self) -> Result<LabelQuery, InvalidOperator> {
        LabelQuery::compile(self.spec.as_ref().map(|spec| &spec.selector))
    }
}

/// The controller of daemon sets.
pub struct DaemonSets {
    pods: OwnedPods<DaemonSet>,
    nodes: SharedReflector<Node>,
    revisions: SharedReflector<ControllerRevision>,
    revisions_by_owner: Index<ControllerRevision>,
    failures: Failures,
}

impl DaemonSets {
    pub fn new(context: &Context) -> Self {
        let revisions = context.reflectors.of();
        Self {
            pods: OwnedPods::new(context, Self::NAME),
            nodes: context.reflectors.of(),
            revisions_by_owner: Index::by_controller(&revisions),
            revisions,
            failures: Failures::default(),
        }
    }

    /// The revisions of `set` in order, after adoptions and releases.
    async fn history(&self, set: &DaemonSet, lead: &Lead) -> Result<Vec<Arc<ControllerRevision>>, ReconcileError> {
        let selector = set.selector().map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        let meta = &set.metadata;
        let uid = meta.uid.as_deref().unwrap_or_default();
        let all = self.revisions_by_owner.owned_and_orphaned(uid, meta.namespace.as_deref().unwrap_or_default());
        let mut revisions = settle_recording(set, claim(meta, &selector, all), &[], &self.pods.recorder, lead).await?;
        history::sort(&mut revisions);
        Ok(revisions)
    }

    /// Leaves out the pods of Nodes that are missing from the cache only because they do not decode.
    fn without_unreadable_nodes(&self, own: &[Arc<PodView>]) -> Vec<Arc<PodView>> {
        let mut unreadable = self.nodes.quarantined();
        unreadable.retain(|node| self.nodes.get(&node.key).is_none());

        let mut own = own.to_vec();
        own.retain(|pod| !unreadable.iter().any(|node| fit::node_of(pod) == Some(node.key.name.as_str())));
        own
    }

    async fn sync(
        &self,
        key: &Key,
        set: &DaemonSet,
        spec: &DaemonSetSpec,
        may_act: bool,
        lead: &Lead,
    ) -> Result<Outcome, ReconcileError> {
        let mut revisions = self.history(set, lead).await?;
        let source = RevisionSource { owner: set, template: &spec.template, hash_label: plan::HASH };
        let mut collisions = set.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0);
        let present = history::current(&source, &revisions, &mut collisions, lead).await?;
        revisions.retain(|revision| revision.metadata.name != present.metadata.name);
        let own = self.pods.claim(set, |_| true, lead).await?;
        self.pods.requeue_when_available(key, set, &own);
        let is_merged = self.merge_doubles(key, &present, &mut revisions, &own, lead).await?;
        let may_act = may_act && is_merged;

        let (hash, nodes, now) = (hash_of(&present), self.nodes.list(), pods::now());
        let (step, status) = {
            let placed = self.without_unreadable_nodes(&own);
            let input = Input { set, spec, nodes: &nodes, pods: &placed, hash: &hash, now };
            let view = View::new(&input);
            (may_act.then(|| view.step(|node| self.failures.wait(spot(set, node)))), view.status(may_act))
        };
        let (result, again) = match step {
            Some(step) => (self.execute(key, set, &step, &hash, lead).await, step.later),
            None => (Ok(()), Some(limits::EXPECTATION)),
        };
        if let Some(delay) = again {
            self.pods.requeue_after(key, delay);
        }
        let collision_count = (collisions != 0).then_some(collisions).or(status.collision_count);
        self.publish(key, set, DaemonSetStatus { collision_count, ..status }, lead).await?;
        result.map_err(Failure::into_error)?;
        if may_act {
            history::delete_all(&expired(spec, &revisions, &own), lead).await?;
        }
        Ok(Outcome::Done)
    }
}

/// The `old` revisions beyond `revisionHistoryLimit`. Those that pods still run count, but are kept.
fn expired(
    spec: &DaemonSetSpec,
    old: &[Arc<ControllerRevision>],
    own: &[Arc<PodView>],
) -> Vec<Arc<ControllerRevision>> {
    let limit = usize::try_from(spec.revision_history_limit.unwrap_or(10)).unwrap_or(usize::MAX);
    let live = |revision: &ControllerRevision| {
        let hash = hash_of(revision);
        own.iter().any(|pod| pod_hash(pod) == Some(&hash))
    };
    history::oldest(old, live, old.len().saturating_sub(limit))
}

fn spot(set: &DaemonSet, node: &str) -> Spot {
    Spot {
        set: set.metadata.uid.clone().unwrap_or_default(),
        generation: set.status.as_ref().and_then(|status| status.observed_generation).unwrap_or(0),
        node: node.to_owned(),
    }
}

/// The hash label of the pods of `revision`.
fn hash_of(revision: &ControllerRevision) -> String {
    let label = revision.metadata.labels.as_ref().and_then(|labels| labels.get(plan::HASH));
    label.or(revision.metadata.name.as_ref()).cloned().unwrap_or_default()
}

fn pod_hash(pod: &PodView) -> Option<&String> {
    pod.metadata.labels.as_ref()?.get(plan::HASH)
}

/// Enqueues the DaemonSets that a ControllerRevision event concerns.
fn on_revision(sets: &SharedReflector<DaemonSet>, intake: &Intake, event: &ObjectEvent<ControllerRevision>) {
    let revision = event.object();
    match controller_of(&revision.metadata) {
        Some(owner) if owner.kind == "DaemonSet" => {
            let key = Key::new(revision.metadata.namespace.as_deref().unwrap_or_default(), &owner.name);
            if sets.get(&key).is_some_and(|set| set.metadata.uid.as_deref() == Some(&owner.uid)) {
                intake.add(key);
            }
        }
        None if !event.is_deleted() => offer(sets, intake, &revision.metadata),
        Some(_) | None => (),
    }
}

/// Enqueues all DaemonSets if a node was added or deleted, or its labels or taints changed.
fn on_node(
    sets: &SharedReflector<DaemonSet>,
    nodes: &SharedReflector<Node>,
    intake: &Intake,
    event: &ObjectEvent<Node>,
) {
    if let ObjectEvent::Updated { old, new } = event
        && old.metadata.labels == new.metadata.labels
        && taints(old) == taints(new)
    {
        return;
    }
    sets.keys().into_iter().for_each(|key| intake.add_after(key, pause(nodes.len())));
}

fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

impl Controller for DaemonSets {
    const NAME: &'static str = "daemonset-controller";

    fn watch(&self, intake: &Intake) {
        self.pods.watch(intake);
        let (sets, sink) = (self.pods.owners.clone(), intake.clone());
        self.revisions.on_event(move |event| on_revision(&sets, &sink, event));
        let (sets, nodes, sink) = (self.pods.owners.clone(), self.nodes.clone(), intake.clone());
        self.nodes.on_event(move |event| on_node(&sets, &nodes, &sink, event));
    }

    fn all(&self) -> Vec<Key> {
        self.pods.owners.keys()
    }

    fn begin(&self) {
        self.pods.begin();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(set) = self.pods.owners.get(key) else {
            self.pods.forget(key);
            return Ok(Outcome::Done);
        };
        if set.selector().is_ok_and(|selector| selector.is_everything()) {
            let message = "This daemon set is selecting all pods. A non-empty selector is required.";
            self.pods.recorder.warning(reference(&*set), "SelectingAll", message);
            return Ok(Outcome::Done);
        }
        // The revisions of a DaemonSet that is being deleted may be gone already.
        let Some(spec) = set.spec.as_ref().filter(|_| set.metadata.deletion_timestamp.is_none()) else {
            return Ok(Outcome::Done);
        };
        let may_act = self.pods.trust_cache(key, lead).await;
        self.sync(key, &set, spec, may_act, lead).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn oldest_unused_revisions_beyond_history_limit_expire() {
        let old: [Arc<ControllerRevision>; 3] = ["a", "b", "c"].map(|name| {
            Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "revision": 1})).expect("revision"))
        });
        let pod: PodView = serde_json::from_value(json!({"metadata": {"labels": {(plan::HASH): "a"}}})).expect("pod");
        let own = [Arc::new(pod)];
        for (limit, want) in [(None, ""), (Some(2), "b"), (Some(0), "b c")] {
            let spec = DaemonSetSpec { revision_history_limit: limit, ..DaemonSetSpec::default() };
            let names: Vec<_> = expired(&spec, &old, &own).iter().filter_map(|one| one.metadata.name.clone()).collect();
            assert_eq!(names.join(" "), want, "{limit:?}");
        }
    }
}
