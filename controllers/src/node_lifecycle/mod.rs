//! The node lifecycle controller and taint-based eviction: nodes without heartbeats become Unknown, conditions become
//! taints, and pods are evicted by `NoExecute` taints that they do not tolerate.
//!
//! Invariants:
//! - Silence is measured on this process's [`LivenessClock`], from when it saw the last change of a node's Lease or
//!   status. Clocks are never compared. A consistent read of the Lease confirms it, because the cache may lag.
//! - A new leader gives every node its full grace period and every pod its full toleration, and evicts nothing before
//!   it has seen a heartbeat from a healthy node.
//! - Unhealthy nodes are drained zone by zone, at the rates of [`zones`].
//! - While no node is ready nothing is evicted, because the fault is then more likely the control plane's. Afterwards
//!   all timers restart (upstream's full disruption mode).

pub mod plan;
pub mod zones;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::liveness::LivenessClock;
use pintle_client::object::reference;
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector};
use serde_json::json;

use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, evict, is_not_found, is_refused,
};
use plan::{Census, Eviction, Memory, Stay};
use zones::{Turn, Zones};

/// Namespace of the nodes' Leases.
const LEASES: &str = "kube-node-lease";
/// Requeue delay of a node whose last heartbeat has not reached the cache.
const CACHE_LAG_RETRY: Duration = Duration::from_secs(1);

pub struct NodeLifecycle {
    nodes: SharedReflector<Node>,
    leases: SharedReflector<Lease>,
    pods: SharedReflector<Pod>,
    pods_by_node: Index<Pod>,
    grace: Duration,
    liveness: LivenessClock,
    memory: Arc<Mutex<Memory>>,
    census: Arc<Mutex<Census>>,
    zones: Mutex<Zones>,
    /// Enqueues nodes whose eviction turn may have come because another node changed.
    intake: OnceLock<Intake>,
    recorder: Recorder,
}

impl NodeLifecycle {
    /// Creates the controller. A node counts as lost after `grace` without a heartbeat.
    pub fn new(context: &Context, grace: Duration) -> Self {
        let pods: SharedReflector<Pod> = context.reflectors.of();
        Self {
            nodes: context.reflectors.of(),
            leases: context.reflectors.of(),
            pods_by_node: Index::new(&pods, |pod| pod.spec.as_ref()?.node_name.clone()),
            pods,
            grace,
            liveness: LivenessClock::default(),
            memory: Arc::default(),
            census: Arc::default(),
            zones: Mutex::default(),
            intake: OnceLock::new(),
            recorder: context.recorder("node-controller"),
        }
    }

    /// Measures the silence of nodes with `liveness`.
    #[must_use]
    pub fn with_clock(self, liveness: LivenessClock) -> Self {
        Self { liveness, ..self }
    }
}

fn now() -> Timestamp {
    Timestamp::try_from(clock::wall()).unwrap_or(Timestamp::UNIX_EPOCH)
}

impl Controller for NodeLifecycle {
    const NAME: &'static str = "node-lifecycle";

    fn watch(&self, intake: &Intake) {
        self.count(intake);
        self.intake.get_or_init(|| intake.clone());
        self.listen(intake);
        // A pod that was just bound to a tainted node must leave it, too. Its status does not matter.
        let sink = intake.clone();
        self.pods.on_event(move |event| {
            let node = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
            let concerns = match event {
                ObjectEvent::Added(_) | ObjectEvent::Deleted(_) => true,
                ObjectEvent::Updated { old, new } => tolerance(old) != tolerance(new),
            };
            if let Some(name) = node(event.object()).filter(|_| concerns) {
                sink.add(Key::cluster(name));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.nodes.keys()
    }

    fn begin(&self) {
        *self.memory.lock() = Memory::default();
        *self.zones.lock() = Zones::default();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let now = clock::now();
        let Some(node) = self.nodes.get(key) else {
            self.memory.lock().forget(&key.name);
            let woken = self.zones.lock().forget(&key.name, now);
            self.wake(woken);
            return Ok(Outcome::Done);
        };
        let lease = self.leases.get(&Key::new(LEASES, &key.name));
        let lease = lease.as_ref().and_then(|lease| lease.spec.as_ref());
        let since = self.memory.lock().note(&key.name, mark(&node, lease), self.liveness.now());
        let (silent, grace) = (self.liveness.now().saturating_duration_since(since), plan::grace(self.grace, lease));
        if silent >= grace && plan::is_ready(&node) && has_renewed(&key.name, lease, lead).await? {
            return Ok(Outcome::After(CACHE_LAG_RETRY));
        }
        self.record_health(&node, silent < grace, now);
        if silent >= grace {
            return self.lost(&node, lead).await;
        }
        let wait = self.taint_and_evict(&node, lead).await?;
        let next = self.liveness.delay(grace - silent);
        Ok(Outcome::After(wait.map_or(next, |wait| next.min(wait))))
    }
}

/// Returns true if the stored Lease of `node` has a renewal that `cached` lacks.
async fn has_renewed(node: &str, cached: Option<&LeaseSpec>, lead: &Lead) -> Result<bool, ReconcileError> {
    let leases: Api<Lease> = Api::namespaced(lead.client.clone(), LEASES);
    let stored = leases.get_opt(node).await.map_err(api("read the Lease of a silent node"))?;
    let renewed = stored.and_then(|lease| lease.spec?.renew_time);
    Ok(renewed.is_some() && renewed.as_ref() != cached.and_then(|spec| spec.renew_time.as_ref()))
}

/// The fields that decide when a pod is evicted from a tainted node.
fn tolerance(pod: &Pod) -> Option<(Option<&String>, Option<&Vec<Toleration>>)> {
    pod.spec.as_ref().map(|spec| (spec.node_name.as_ref(), spec.tolerations.as_ref()))
}

/// The fields of a node that this controller acts on.
fn concerns(node: &Node) -> (Vec<(&str, &str)>, Option<&Vec<Taint>>, bool, String) {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let spec = node.spec.as_ref();
    (
        conditions.map(|condition| (condition.type_.as_str(), condition.status.as_str())).collect(),
        spec.and_then(|spec| spec.taints.as_ref()),
        spec.and_then(|spec| spec.unschedulable).unwrap_or(false),
        zones::zone_of(node),
    )
}

/// A fingerprint that changes with each heartbeat of the node, and when its Lease is released.
fn mark(node: &Node, lease: Option<&LeaseSpec>) -> String {
    let holder = lease.and_then(|spec| spec.holder_identity.as_deref()).unwrap_or_default();
    let renewed = lease.and_then(|spec| spec.renew_time.as_ref());
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let beat = conditions.filter_map(|condition| condition.last_heartbeat_time.as_ref().map(|time| time.0)).max();
    format!("{holder} {:?} {beat:?}", renewed.map(|time| time.0))
}

impl NodeLifecycle {
    /// Registers the heartbeat handlers. A healthy node's heartbeat is only recorded; the node is reconciled when its
    /// grace period would end.
    fn listen(&self, intake: &Intake) {
        let (leases, memory, grace, sink) = (self.leases.clone(), Arc::clone(&self.memory), self.grace, intake.clone());
        let liveness = self.liveness.clone();
        self.nodes.on_event(move |event| {
            let key = Key::of(&event.object().metadata);
            if let ObjectEvent::Updated { old, new } = event
                && concerns(old) == concerns(new)
            {
                let lease = leases.get(&Key::new(LEASES, &key.name));
                let lease = lease.as_ref().and_then(|lease| lease.spec.as_ref());
                let (before, now) = (mark(old, lease), mark(new, lease));
                let grace = plan::grace(grace, lease);
                if before == now || memory.lock().hear(&key.name, now, liveness.now(), grace) {
                    return;
                }
            }
            sink.add(key);
        });
        let (nodes, memory, grace, sink) = (self.nodes.clone(), Arc::clone(&self.memory), self.grace, intake.clone());
        let liveness = self.liveness.clone();
        self.leases.on_event(move |event| {
            let lease = event.object();
            let (Some(LEASES), Some(name)) = (lease.metadata.namespace.as_deref(), &lease.metadata.name) else {
                return;
            };
            let key = Key::cluster(name);
            if let (ObjectEvent::Updated { old, new }, Some(node)) = (event, nodes.get(&key)) {
                let grace_of = |lease: &Lease| plan::grace(grace, lease.spec.as_ref());
                let [before, now] = [old, new].map(|lease| mark(&node, lease.spec.as_ref()));
                let same = grace_of(old) == grace_of(new) && plan::is_ready(&node);
                if same && (before == now || memory.lock().hear(name, now, liveness.now(), grace_of(new))) {
                    return;
                }
            }
            sink.add(key);
        });
    }

    /// Tracks which nodes are ready. When the first recovers or the last is lost, all nodes are enqueued.
    fn count(&self, intake: &Intake) {
        let (nodes, census, memory) = (self.nodes.clone(), Arc::clone(&self.census), Arc::clone(&self.memory));
        let (sink, liveness) = (intake.clone(), self.liveness.clone());
        self.nodes.on_event(move |event| {
            let node = event.object();
            let ready = (!event.is_deleted()).then(|| plan::is_ready(node));
            if census.lock().set(node.metadata.name.as_deref().unwrap_or_default(), ready) {
                memory.lock().restart(liveness.now());
                nodes.keys().into_iter().for_each(|key| sink.add(key));
            }
        });
    }

    /// Records in the node's zone whether it is healthy, as far as this process has observed itself.
    fn record_health(&self, node: &Node, heard: bool, now: Instant) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let healthy = plan::is_ready(node) && heard && self.memory.lock().has_heard(name);
        let woken = self.zones.lock().set(name, &zones::zone_of(node), healthy, now);
        self.wake(woken);
    }

    fn wake(&self, names: Vec<String>) {
        let Some(intake) = self.intake.get() else { return };
        names.into_iter().for_each(|name| intake.add(Key::cluster(name)));
    }

    async fn lost(&self, node: &Node, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let now = now();
        let name = node.metadata.name.as_deref().unwrap_or_default();
        // Do this on every reconcile: an earlier one may have failed half-way, or ended with its leader.
        self.mark_pods(name, now, lead).await?;
        if let Some(conditions) = plan::silent_conditions(node, now) {
            tracing::info!(node = name, silent = ?self.grace, "node missed its heartbeats");
            let patch = json!({"status": {"conditions": conditions}});
            let nodes: Api<Node> = Api::all(lead.client.clone());
            match nodes.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
                Err(error) if is_not_found(&error) => return Ok(Outcome::Done),
                Err(error) => return Err(api("mark a silent node")(error)),
                Ok(_) => (),
            }
            self.recorder.normal(reference(node), "NodeNotReady", format!("Node {name} status is now: NodeNotReady"));
            // The event of this write triggers another reconcile, which derives the taints from the new conditions.
            return Ok(Outcome::Done);
        }
        let wait = self.taint_and_evict(node, lead).await?;
        Ok(wait.map_or(Outcome::Done, Outcome::After))
    }

    /// Updates the node's taints and evicts the pods that do not tolerate them. Returns the requeue delay.
    async fn taint_and_evict(&self, node: &Node, lead: &Lead) -> Result<Option<Duration>, ReconcileError> {
        let (eviction, turn) = self.turn(node);
        let taints = self.taint(node, eviction, lead).await?;
        let pods = self.evict(node, &taints, lead).await?;
        Ok(turn.into_iter().chain(pods).min())
    }

    /// Returns whether eviction from `node` may start, and the retry delay if it must wait for its turn.
    fn turn(&self, node: &Node) -> (Eviction, Option<Duration>) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        if self.census.lock().is_disrupted() {
            return (Eviction::Stop, None);
        }
        let mut zones = self.zones.lock();
        if !plan::awaits_eviction(node) {
            zones.withdraw(name);
            return (Eviction::Hold, None);
        }
        match zones.request_turn(name, clock::now()) {
            Turn::Now => (Eviction::Start, None),
            Turn::In(wait) => (Eviction::Hold, Some(wait)),
            Turn::Never => (Eviction::Hold, None),
        }
    }

    /// Marks the pods of a lost node as not ready, so that Services stop sending to them.
    async fn mark_pods(&self, node: &str, now: Timestamp, lead: &Lead) -> Result<(), ReconcileError> {
        for pod in self.pods_by_node.get(node) {
            let ready = crate::endpoints::select::is_ready(&pod);
            let (Some(name), Some(namespace), true) = (&pod.metadata.name, &pod.metadata.namespace, ready) else {
                continue;
            };
            let patch = json!({"status": {"conditions": [{"type": "Ready", "status": "False",
                "reason": "NodeLost", "lastTransitionTime": Time(now)}]}});
            let pods: Api<Pod> = Api::namespaced(lead.client.clone(), namespace);
            match pods.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
                Err(error) if !is_not_found(&error) => return Err(api("mark a pod of a lost node")(error)),
                _ => (),
            }
        }
        Ok(())
    }

    /// Updates the node's taints, and returns them.
    async fn taint(&self, node: &Node, eviction: Eviction, lead: &Lead) -> Result<Vec<Taint>, ReconcileError> {
        let Some(taints) = plan::taints(node, eviction, now()) else {
            return Ok(node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default());
        };
        let name = node.metadata.name.as_deref().unwrap_or_default();
        // The version makes it a compare-and-swap: taints that users set meanwhile must not be lost.
        let patch =
            json!({"metadata": {"resourceVersion": node.metadata.resource_version}, "spec": {"taints": taints}});
        let nodes: Api<Node> = Api::all(lead.client.clone());
        match nodes.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => Ok(taints),
            Err(error) if is_not_found(&error) => Ok(Vec::new()),
            Err(error) => {
                if eviction == Eviction::Start && is_refused(&error) {
                    self.zones.lock().give_back(name);
                }
                Err(api("taint a node")(error))
            }
        }
    }

    /// Deletes the pods whose toleration has expired. Returns the time until the next one expires.
    async fn evict(&self, node: &Node, taints: &[Taint], lead: &Lead) -> Result<Option<Duration>, ReconcileError> {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        if !taints.iter().any(|taint| taint.effect == plan::NO_EXECUTE) {
            self.memory.lock().staying(name);
            return Ok(None);
        }
        let mut pods = self.pods_by_node.get(name);
        pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
        let uids: Vec<&str> = pods.iter().map(|pod| pod.metadata.uid.as_deref().unwrap_or_default()).collect();
        let now = clock::now();
        let since = self.memory.lock().leaving(name, &uids, now);
        let (over, next) = due(&pods, &since, taints, now);
        for pod in over {
            self.delete(pod, lead).await?;
        }
        Ok(next)
    }

    async fn delete(&self, pod: &Arc<Pod>, lead: &Lead) -> Result<(), ReconcileError> {
        let (Some(name), Some(namespace)) = (&pod.metadata.name, &pod.metadata.namespace) else { return Ok(()) };
        self.recorder.normal(
            reference(&**pod),
            "TaintManagerEviction",
            format!("Marking for deletion Pod {namespace}/{name}"),
        );
        evict(pod, "DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint", lead).await
    }
}

/// Returns the `pods` whose toleration, counted from `since`, has expired, and the time until the next one expires.
fn due<'a>(
    pods: &'a [Arc<Pod>],
    since: &[Instant],
    taints: &[Taint],
    now: Instant,
) -> (Vec<&'a Arc<Pod>>, Option<Duration>) {
    let mut over = Vec::new();
    let mut next: Option<Duration> = None;
    for (pod, since) in pods.iter().zip(since) {
        let Stay::For(limit) = plan::stay(pod, taints) else { continue };
        match limit.checked_sub(now.saturating_duration_since(*since)).filter(|left| !left.is_zero()) {
            None => over.push(pod),
            Some(left) => next = Some(next.map_or(left, |next| next.min(left))),
        }
    }
    (over, next)
}

#[cfg(test)]
mod tests;
