//! The taint eviction controller: evicts pods from a node with `NoExecute` taints when their tolerations expire.
//!
//! It acts on the stored taints, whoever has set them, and so works without the node lifecycle controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};
use kube::ResourceExt;
use parking_lot::Mutex;
use pintle_base::liveness::LivenessClock;
use pintle_client::object::reference;
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector};
use serde_json::json;

use super::countdowns::Countdowns;
use super::plan::{self, Stay};
use super::pod_writer::{Evict, PodWriter};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError};

const CHECKPOINT: &str = "pintle.io/toleration-timers";

pub(super) struct TaintEviction {
    nodes: SharedReflector<Node>,
    pods: SharedReflector<Pod>,
    pods_by_node: Index<Pod>,
    pub pod_writer: PodWriter<Evict>,
    /// By the pod's uid.
    countdowns: Countdowns,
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
    pub fn new(context: &Context, pods_by_node: Index<Pod>) -> Self {
        let recorder = context.recorder("taint-eviction-controller");
        Self {
            nodes: context.reflectors.of(),
            pods: context.reflectors.of(),
            pods_by_node,
            pod_writer: PodWriter::new(Evict, context.reflectors.of(), recorder.clone()),
            countdowns: Countdowns::new(CHECKPOINT, LivenessClock::default()),
            removals: Arc::default(),
            recorder,
        }
    }

    pub fn with_clock(self, liveness: LivenessClock) -> Self {
        Self { countdowns: Countdowns::new(CHECKPOINT, liveness), ..self }
    }
}

impl Controller for TaintEviction {
    const NAME: &'static str = "taint-eviction";
    const RETRY_LONGEST: Duration = limits::NODE_RETRY;

    fn watch(&self, intake: &Intake) {
        self.removals.intake.get_or_init(|| intake.clone());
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
        let mut limited = BTreeMap::new();
        for pod in &pods {
            if let Stay::For(limit) = plan::stay(pod, &taints) {
                limited.insert(uid_of(pod).to_owned(), limit);
            }
        }
        let progress = self.countdowns.update(&node, &json!(taints).to_string(), limited);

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
fn tolerance(pod: &Pod) -> Option<(&str, Option<&Vec<Toleration>>, bool)> {
    let spec = pod.spec.as_ref()?;
    Some((spec.node_name.as_deref()?, spec.tolerations.as_ref(), is_evicted(pod)))
}

/// A pod that was merely deleted still gets the condition, on which a Job's failure policy may depend.
fn is_evicted(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_some()
        && conditions.any(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True")
}

fn uid_of(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}
