//! The taint eviction controller: evicts pods from a node with `NoExecute` taints when their tolerations expire.
//!
//! It acts on the stored taints, whoever has set them, and so works without the node lifecycle controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use kube::ResourceExt;
use parking_lot::Mutex;
use pintle_base::liveness::LivenessClock;
use pintle_client::object::reference;
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use super::countdowns::{Countdowns, Progress};
use super::plan::{self, Stay};
use super::pod_writer::{Evict, PodWriter};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError};

const CHECKPOINT: &str = "pintle.io/toleration-timers";

pub(super) struct TaintEviction {
    nodes: SharedReflector<Node>,
    pods: SharedReflector<PodView>,
    pods_by_node: Index<PodView>,
    pub pod_writer: PodWriter<Evict>,
    /// By the pod's uid.
    countdowns: Countdowns,
    /// The taints that remained on each node after a removal that no leader has handled. Followers track them too,
    /// because a taint without `timeAdded` looks unchanged once it is added again.
    gaps: Arc<Mutex<BTreeMap<String, Vec<Taint>>>>,
    pub removals: Arc<PendingRemovals>,
    recorder: Recorder,
}

/// The nodes whose `NoExecute` taint the node lifecycle controller is removing. That taint evicts nothing, even if the
/// write keeps failing.
#[derive(Default)]
pub(super) struct PendingRemovals {
    nodes: Mutex<BTreeSet<String>>,
    intake: OnceLock<Intake>,
}

impl PendingRemovals {
    pub fn set(&self, node: &str, is_pending: bool) {
        let mut nodes = self.nodes.lock();
        let has_changed = if is_pending { nodes.insert(node.to_owned()) } else { nodes.remove(node) };
        if has_changed && let Some(intake) = self.intake.get() {
            intake.add(Key::cluster(node));
        }
    }

    pub fn clear(&self) {
        self.nodes.lock().clear();
    }
}

impl TaintEviction {
    pub fn new(context: &Context, pods_by_node: Index<PodView>) -> Self {
        let recorder = context.recorder("taint-eviction-controller");
        Self {
            nodes: context.reflectors.of(),
            pods: context.reflectors.of(),
            pods_by_node,
            pod_writer: PodWriter::new(Evict, context.reflectors.of(), recorder.clone()),
            countdowns: Countdowns::new(CHECKPOINT, LivenessClock::default()),
            gaps: Arc::default(),
            removals: Arc::default(),
            recorder,
        }
    }

    pub fn with_clock(self, liveness: LivenessClock) -> Self {
        Self { countdowns: Countdowns::new(CHECKPOINT, liveness), ..self }
    }

    fn track_gaps(&self) {
        let gaps = Arc::clone(&self.gaps);
        self.nodes.on_event(move |event| {
            let mut gaps = gaps.lock();
            let name = event.object().name_any();
            let ObjectEvent::Updated { old, new } = event else {
                gaps.remove(&name);
                return;
            };

            // A new checkpoint shows that a leader is at work.
            if old.annotations().get(CHECKPOINT) != new.annotations().get(CHECKPOINT) {
                gaps.remove(&name);
            }
            let remaining: Vec<Taint> = evicting_taints(new).cloned().collect();
            let is_removal = evicting_taints(old).any(|taint| !remaining.contains(taint));
            if is_removal && gaps.get(&name).is_none_or(|earlier| remaining.len() < earlier.len()) {
                gaps.insert(name, remaining);
            }
        });
    }

    /// Runs a timer for each pod that does not tolerate `taints` forever.
    fn update_timers(&self, node: &Node, pods: &[Arc<PodView>], taints: &[Taint]) -> Progress {
        let mut limited = BTreeMap::new();
        for pod in pods {
            if let Stay::For(limit) = plan::tolerated_stay(pod, taints) {
                limited.insert(uid_of(pod).to_owned(), limit);
            }
        }
        self.countdowns.update(node, &json!(taints).to_string(), limited)
    }
}

impl Controller for TaintEviction {
    const NAME: &'static str = "taint-eviction";
    const RETRY_LONGEST: Duration = limits::NODE_RETRY;

    fn watch(&self, intake: &Intake) {
        self.removals.intake.get_or_init(|| intake.clone());
        self.track_gaps();
        intake.mapped(&self.nodes, key_if_affected);

        let nodes = self.nodes.clone();
        let sink = intake.clone();
        self.pods.on_event(move |event| {
            if matches!(event, ObjectEvent::Updated { old, new } if tolerance(old) == tolerance(new)) {
                return;
            }
            if let Some((name, ..)) = tolerance(event.object())
                && let Some(key) = nodes.get(&Key::cluster(name)).as_deref().and_then(key_if_affected)
            {
                sink.add(key);
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.nodes.list().iter().filter_map(|node| key_if_affected(node)).collect()
    }

    fn begin(&self) {
        self.countdowns.clear();
        self.pod_writer.clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        // Read before the node: the entry is dropped only when the cache shows the removal.
        let is_removal_pending = self.removals.nodes.lock().contains(&key.name);
        let gap = self.gaps.lock().remove(&key.name);
        let Some(node) = self.nodes.get(key) else {
            self.countdowns.forget(&key.name);
            self.pod_writer.set(&key.name, &[], lead);
            return Ok(Outcome::Done);
        };
        let mut taints: Vec<Taint> = evicting_taints(&node).cloned().collect();
        if is_removal_pending {
            taints.retain(|taint| !plan::is_lost_node_taint(taint));
        }

        let mut pods = self.pods_by_node.get(&key.name);
        pods.retain(|pod| !is_evicted(pod));
        let missed = gap.filter(|gap| *gap != taints).map(|gap| self.update_timers(&node, &pods, &gap));
        let mut progress = self.update_timers(&node, &pods, &taints);
        if let Some(missed) = missed {
            progress.cancelled.extend(missed.cancelled);
            progress.checkpoint = progress.checkpoint.or(missed.checkpoint);
        }

        for pod in pods.iter().filter(|pod| progress.cancelled.contains(uid_of(pod))) {
            let message = format!("Cancelling deletion of Pod {}", Key::of(&pod.metadata));
            self.recorder.normal(reference(&**pod), "TaintManagerEviction", message);
        }
        pods.retain(|pod| progress.expired.contains(uid_of(pod)));
        self.pod_writer.set(&key.name, &pods, lead);

        self.countdowns.save(&node, &progress, lead).await?;
        Ok(progress.next.map_or(Outcome::Done, Outcome::After))
    }
}

fn evicting_taints(node: &Node) -> impl Iterator<Item = &Taint> {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.filter(|taint| taint.effect == plan::NO_EXECUTE)
}

fn key_if_affected(node: &Node) -> Option<Key> {
    let is_affected = evicting_taints(node).next().is_some() || node.annotations().contains_key(CHECKPOINT);
    is_affected.then(|| Key::of(&node.metadata))
}

/// The node of a scheduled pod, and what decides whether it is evicted from there.
fn tolerance(pod: &PodView) -> Option<(&str, &[Toleration], bool)> {
    let spec = pod.spec.as_ref()?;
    Some((spec.node_name.as_deref()?, &spec.tolerations, is_evicted(pod)))
}

/// A pod that was merely deleted still gets the condition, on which a Job's failure policy may depend.
fn is_evicted(pod: &PodView) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_some()
        && conditions.any(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True")
}

fn uid_of(pod: &PodView) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, ok};

    #[tokio::test(start_paused = true)]
    async fn taint_added_again_without_a_leader_discards_the_checkpoint() {
        let taint = Taint { key: "k".to_owned(), effect: plan::NO_EXECUTE.to_owned(), ..Taint::default() };
        let tainted = json!([taint]);
        let checkpoint = json!({"cause": tainted.to_string(), "seconds": {"p": [200, 300, 200, 300]}}).to_string();
        let spec = json!({"nodeName": "n", "tolerations": [{"operator": "Exists", "tolerationSeconds": 300}]});
        let pod = json!({"metadata": {"namespace": "ns", "name": "p", "uid": "p"}, "spec": spec});

        for (between, writes) in [(tainted.clone(), 0), (json!([]), 1)] {
            let context = fake_api::context();
            let by_node = Index::new(&context.reflectors.of::<PodView>(), |_: &PodView| Some("n".to_owned()));
            let controller = TaintEviction::new(&context, by_node);
            controller.track_gaps();
            controller.pods.apply(from_value(pod.clone()).expect("a pod"));
            for taints in [&tainted, &between, &tainted] {
                let metadata = json!({"name": "n", "annotations": {CHECKPOINT: checkpoint}});
                let node = json!({"metadata": metadata, "spec": {"taints": taints}});
                controller.nodes.apply(from_value(node).expect("a node"));
            }

            let api = FakeApi::new(|_, _| ok());
            controller.begin();
            controller.reconcile(&Key::cluster("n"), &api.lead).await.expect("reconciled");
            assert_eq!(api.take_writes().len(), writes);
        }
    }
}
