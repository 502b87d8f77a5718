//! The pod garbage collector (PodGC): deletes pods of deleted nodes, terminated pods beyond a threshold, and
//! terminating pods that no node will confirm.
//!
//! It scans all pods periodically, as upstream does, because no event marks something that does not happen.
//!
//! Invariants: a pod is deleted for a missing node only after the quarantine, and after the API (not the cache) has
//! confirmed that the node is gone. Every deletion has a uid precondition. Every server times the quarantine, so a
//! leader change does not restart it.

pub mod plan;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_base::task;
use pintle_client::failures::Failure;
use pintle_client::json::Lenient;
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, Recorder, SharedReflector, progress};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use crate::limits;
use crate::runtime::{Context, Lead, ReconcileError, api, delete_same, is_conflict, is_not_found, isolate};
use plan::Quarantine;

/// The message of the `DisruptionTarget` condition of a pod whose node is gone.
const ORPHANED: &str = "PodGC: node no longer exists";

pub struct PodGc {
    nodes: SharedReflector<Node>,
    pods: SharedReflector<PodView>,
    /// The quarantine that the next term begins with.
    standby: Arc<Mutex<Quarantine>>,
    recorder: Recorder,
}

impl PodGc {
    pub fn new(context: &Context) -> Self {
        let gc = Self {
            nodes: context.reflectors.of(),
            pods: context.reflectors.of(),
            standby: Arc::default(),
            recorder: context.recorder("pod-garbage-collector"),
        };
        let timer = time_missing_nodes(gc.nodes.clone(), gc.pods.clone(), Arc::clone(&gc.standby));
        context.group.spawn_until_stopped("missing-nodes", timer);
        gc
    }

    /// Scans periodically for one term; does not return.
    pub async fn run(self: Arc<Self>, lead: Lead) {
        let mut quarantine = self.standby.lock().clone();
        let mut ticker = clock::ticker(limits::POD_GC_PERIOD);
        let mut _failures = Vec::new();
        loop {
            // Use the scheduled time, not the clock's. The quarantine is a whole number of periods, and a first scan
            // that woke slightly later than the last would extend it by one.
            let due = ticker.tick().await;
            _failures = self.scan(&mut quarantine, due, &lead).await;
            progress::note();
        }
    }

    /// Returns the pods that caused a panic.
    async fn scan(&self, quarantine: &mut Quarantine, now: Instant, lead: &Lead) -> Vec<Failure> {
        let all = self.pods.list();
        let gone = self.gone_nodes(&all, quarantine, now, lead).await;
        let (work, mut panics) = isolate(&all, |pods| self.select(pods, &gone));
        drop(all);

        let removals = futures::stream::iter(0..work.len()).map(|at| {
            let (pod, why) = work[at].clone();
            async move { (task::catch_async(remove(&pod, why, &self.recorder, lead)).await, pod) }
        });
        let mut removals = removals.buffer_unordered(limits::WORKERS);
        while let Some((result, pod)) = removals.next().await {
            if let Err(panic) = result {
                panics.push((pod, panic));
            }
        }
        panics.iter().map(|(pod, panic)| Failure::panicked("pod-garbage-collector", reference(&**pod), panic)).collect()
    }

    /// The pods to delete, each with the message of its `DisruptionTarget` condition.
    fn select(&self, all: &[Arc<PodView>], gone: &BTreeSet<String>) -> Vec<(Arc<PodView>, Option<&'static str>)> {
        let mut work = Vec::new();
        for pod in all {
            let is_out_of_service = |name: &str| self.node(name).is_some_and(|node| plan::is_out_of_service(&node));
            let node = pod.node();
            let is_stranded = pod.metadata.deletion_timestamp.is_some() && node.is_some_and(is_out_of_service);
            if node.is_some_and(|node| gone.contains(node)) {
                work.push((Arc::clone(pod), Some(ORPHANED)));
            } else if is_stranded || plan::is_terminating_unscheduled(pod) {
                work.push((Arc::clone(pod), None));
            }
        }
        work.extend(plan::over_threshold(all.to_vec(), limits::ENDED_PODS).into_iter().map(|pod| (pod, None)));
        work
    }

    fn node(&self, name: &str) -> Option<Arc<Node>> {
        self.nodes.get(&Key::cluster(name))
    }

    /// Nodes that pods name, that were missed for the quarantine, and that the API does not know.
    async fn gone_nodes(
        &self,
        all: &[Arc<PodView>],
        quarantine: &mut Quarantine,
        now: Instant,
        lead: &Lead,
    ) -> BTreeSet<String> {
        let missing = missing_nodes(&self.nodes, all);
        let nodes: Api<Node> = Api::all(lead.client.clone());
        let mut gone = BTreeSet::new();
        for name in quarantine.step(&missing, now) {
            match nodes.get_metadata_opt(&name).await {
                Ok(None) => drop(gone.insert(name)),
                Ok(Some(_)) => (),
                Err(error) => {
                    tracing::warn!(node = name, error = %Chain(&error), "cannot confirm that a node is gone")
                }
            }
        }
        gone
    }
}

/// Keeps `quarantine` up to date, whether or not this server leads. Does not return.
async fn time_missing_nodes(
    nodes: SharedReflector<Node>,
    pods: SharedReflector<PodView>,
    quarantine: Arc<Mutex<Quarantine>>,
) {
    let mut ticker = clock::ticker(limits::POD_GC_PERIOD);
    loop {
        let due = ticker.tick().await;
        if nodes.is_ready() {
            let missing = missing_nodes(&nodes, &pods.list());
            quarantine.lock().step(&missing, due);
        }
    }
}

/// The nodes that pods name and that are not in the cache.
fn missing_nodes(nodes: &SharedReflector<Node>, pods: &[Arc<PodView>]) -> BTreeSet<String> {
    let named: HashSet<&str> = pods.iter().filter_map(|pod| pod.node()).collect();
    named.into_iter().filter(|name| nodes.get(&Key::cluster(*name)).is_none()).map(str::to_owned).collect()
}

async fn remove(pod: &PodView, why: Option<&str>, recorder: &Recorder, lead: &Lead) {
    let key = Key::of(&pod.metadata);
    match settle(pod, &key, why, lead).await {
        Ok(()) => tracing::info!(pod = %key, why, "pod collected"),
        Err(error) => {
            tracing::warn!(pod = %key, error = %Chain(&error), "pod not collected, will retry");
            recorder.warning(reference(pod), "FailedGarbageCollection", Chain(&error).to_string());
        }
    }
}

/// Marks the pod as Failed, and deletes it without a grace period. With `why`, it also gets the condition
/// `DisruptionTarget`, for pod failure policies.
async fn settle(pod: &PodView, key: &Key, why: Option<&str>, lead: &Lead) -> Result<(), ReconcileError> {
    let stored: Api<Lenient<PodView>> = Api::namespaced(lead.client.clone(), &key.namespace);
    // A Job holds its pod by a finalizer until the pod has finished, and no agent will finish this one.
    if !pod.is_finished() {
        let generation = pod.metadata.generation;
        let status = json!({"phase": "Failed", "observedGeneration": generation});
        let mut patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": status});
        if let Some(why) = why {
            patch["status"]["conditions"] = json!([{"type": "DisruptionTarget", "status": "True",
                "reason": "DeletionByPodGC", "message": why, "lastTransitionTime": time_now(),
                "observedGeneration": generation}]);
        }
        match stored.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await {
            Err(error) if is_not_found(&error) || is_conflict(&error) => return Ok(()),
            Err(error) => return Err(api("mark a pod that is collected")(error)),
            Ok(_) => (),
        }
    }
    let at_once = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
    delete_same(&stored, &pod.metadata, at_once).await.map(drop).map_err(api("collect a pod"))
}

#[cfg(test)]
mod tests;
