//! Marks pods as not ready and evicts them, as the reconcile of their node has decided.
//!
//! Each pod is a key with its own backoff, in a queue apart from the nodes'. A write that admission denies, or that
//! waits for a webhook on the lost node, therefore delays no node, and occupies one worker at most.
//!
//! Invariant: an action is taken only in the term that decided it, and only until its node's reconcile withdraws it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_base::error::Chain;
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::withdrawal::Withdrawal;
use serde_json::json;

use crate::limits;
use crate::runtime::{Controller, Intake, Lead, Outcome, ReconcileError, api, evict, is_not_found, message};

/// What a [`PodWriter`] does to its pods.
pub(super) trait PodWrite: Send + Sync + 'static {
    const QUEUE: &'static str;
    /// The reason of the Event for a failed write.
    const FAILURE: &'static str;

    fn write(
        &self,
        pod: &PodView,
        recorder: &Recorder,
        lead: &Lead,
    ) -> impl Future<Output = Result<(), ReconcileError>> + Send;
}

/// A pending write to one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Action {
    term: u64,
    uid: Option<String>,
}

/// Cheap to clone; clones share the pending actions.
#[derive(Clone)]
pub(super) struct PodWriter<W> {
    operation: W,
    pods: SharedReflector<PodView>,
    /// By node, then by pod.
    pending: Arc<Mutex<BTreeMap<String, BTreeMap<Key, Action>>>>,
    intake: Arc<OnceLock<Intake>>,
    recorder: Recorder,
}

impl<W: PodWrite> PodWriter<W> {
    pub fn new(operation: W, pods: SharedReflector<PodView>, recorder: Recorder) -> Self {
        Self { operation, pods, pending: Arc::default(), intake: Arc::default(), recorder }
    }

    /// Replaces the pending actions on the pods of `node`. One that was pending already keeps its backoff.
    pub fn set(&self, node: &str, pods: &[Arc<PodView>], lead: &Lead) {
        let actions: BTreeMap<Key, Action> = pods
            .iter()
            .map(|pod| (Key::of(&pod.metadata), Action { term: lead.term, uid: pod.metadata.uid.clone() }))
            .collect();
        let mut pending = self.pending.lock();
        let before = pending.remove(node).unwrap_or_default();

        if let Some(intake) = self.intake.get() {
            for (key, action) in &actions {
                if before.get(key) != Some(action) {
                    intake.add(key.clone());
                }
            }
        }
        if !actions.is_empty() {
            pending.insert(node.to_owned(), actions);
        }
    }

    /// Withdraws all actions.
    pub fn clear(&self) {
        self.pending.lock().clear();
    }

    fn action(&self, node: &str, key: &Key) -> Option<Action> {
        self.pending.lock().get(node)?.get(key).cloned()
    }

    fn complete(&self, node: &str, key: &Key, action: &Action) {
        if let Some(actions) = self.pending.lock().get_mut(node)
            && actions.get(key) == Some(action)
        {
            actions.remove(key);
        }
    }

    fn record_failure(&self, pod: &PodView, error: &ReconcileError) {
        let text = match error {
            _ if error.is_conflict() => return,
            ReconcileError::Api { what, source } => format!("Cannot {what}, will retry: {}", message(source)),
            other => Chain(other).to_string(),
        };
        self.recorder.warning(reference(pod), W::FAILURE, text);
    }
}

impl<W: PodWrite> Controller for PodWriter<W> {
    const NAME: &'static str = W::QUEUE;
    const WORKERS: usize = limits::NODE_POD_WRITES;
    const RETRY_LONGEST: Duration = limits::NODE_RETRY;

    fn watch(&self, intake: &Intake) {
        self.intake.get_or_init(|| intake.clone());
    }

    fn all(&self) -> Vec<Key> {
        self.pending.lock().values().flat_map(BTreeMap::keys).cloned().collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(pod) = self.pods.get(key) else { return Ok(Outcome::Done) };
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        let Some(action) = self.action(node, key) else { return Ok(Outcome::Done) };
        if action.term != lead.term || action.uid != pod.metadata.uid {
            return Ok(Outcome::Done);
        }

        let written = self.operation.write(&pod, &self.recorder, lead).await;
        written.inspect_err(|error| self.record_failure(&pod, error))?;

        self.complete(node, key, &action);
        Ok(Outcome::Done)
    }
}

/// Clears the pod's `Ready` condition, so that Services stop sending to it.
#[derive(Clone)]
pub(super) struct MarkNotReady;

impl PodWrite for MarkNotReady {
    const QUEUE: &'static str = "node-lifecycle-pods";
    const FAILURE: &'static str = "FailedMarkNotReady";

    async fn write(&self, pod: &PodView, recorder: &Recorder, lead: &Lead) -> Result<(), ReconcileError> {
        if !pod.is_ready() {
            return Ok(());
        }

        let key = Key::of(&pod.metadata);
        let reason = Withdrawal::NodeSilent.reason();
        let condition = json!({"type": "Ready", "status": "False", "reason": reason, "lastTransitionTime": time_now()});
        let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}});
        let pods: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
        match pods.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await {
            Ok(_) => recorder.warning(reference(pod), "NodeNotReady", "Node is not ready"),
            Err(error) if is_not_found(&error) => (),
            Err(error) => return Err(api("mark a pod of a lost node as not ready")(error)),
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Evict;

impl PodWrite for Evict {
    const QUEUE: &'static str = "taint-eviction-pods";
    const FAILURE: &'static str = "FailedEviction";

    async fn write(&self, pod: &PodView, recorder: &Recorder, lead: &Lead) -> Result<(), ReconcileError> {
        let key = Key::of(&pod.metadata);
        recorder.normal(reference(pod), "TaintManagerEviction", format!("Marking for deletion Pod {key}"));
        evict(pod, "DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint", lead).await
    }
}
