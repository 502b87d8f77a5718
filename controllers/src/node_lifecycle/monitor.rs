//! The node lifecycle controller: nodes without heartbeats become Unknown, their pods become not ready, and
//! conditions become taints.
//!
//! Invariants:
//! - Silence is measured on this process's [`LivenessClock`], from when it saw the last change of a node's Lease or
//!   status. Clocks are never compared. A consistent read of the Lease confirms it, because the cache may lag.
//! - A new leader gives every node its full grace period, and adds no `NoExecute` taint before it has seen a heartbeat
//!   from a healthy node.
//! - Unhealthy nodes are drained zone by zone, at the rates of [`zones`].
//! - While no node is ready nothing is evicted, because the fault is then more likely the control plane's. Afterwards
//!   all timers restart (upstream's full disruption mode).

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::liveness::LivenessClock;
use pintle_client::json::Lenient;
use pintle_client::object::reference;
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use super::plan::{self, Census, Eviction, Memory};
use super::pod_writer::{MarkNotReady, PodWriter};
use super::taint_eviction::PendingRemovals;
use super::zones::{self, Health, Turn, Zones};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found, is_refused};

/// Namespace of the nodes' Leases.
pub(super) const LEASES: &str = "kube-node-lease";
/// Requeue delay of a node whose last heartbeat has not reached the cache.
const CACHE_LAG_RETRY: Duration = Duration::from_secs(1);

pub(super) struct NodeMonitor {
    pub nodes: SharedReflector<Node>,
    pub leases: SharedReflector<Lease>,
    pub pods: SharedReflector<PodView>,
    pods_by_node: Index<PodView>,
    pub pod_writer: PodWriter<MarkNotReady>,
    removals: Arc<PendingRemovals>,
    grace: Duration,
    pub liveness: LivenessClock,
    memory: Arc<Mutex<Memory>>,
    census: Arc<Mutex<Census>>,
    zones: Mutex<Zones>,
    /// Enqueues nodes whose eviction turn may have come because another node changed.
    pub intake: OnceLock<Intake>,
    recorder: Recorder,
}

impl NodeMonitor {
    /// Creates the controller. A node counts as lost after `grace` without a heartbeat.
    pub fn new(
        context: &Context,
        grace: Duration,
        pods_by_node: Index<PodView>,
        removals: Arc<PendingRemovals>,
    ) -> Self {
        let pods: SharedReflector<PodView> = context.reflectors.of();
        let recorder = context.recorder("node-controller");
        Self {
            nodes: context.reflectors.of(),
            leases: context.reflectors.of(),
            pods_by_node,
            removals,
            pod_writer: PodWriter::new(MarkNotReady, pods.clone(), recorder.clone()),
            pods,
            grace,
            liveness: LivenessClock::default(),
            memory: Arc::default(),
            census: Arc::default(),
            zones: Mutex::default(),
            intake: OnceLock::new(),
            recorder,
        }
    }
}

fn now() -> Timestamp {
    Timestamp::try_from(clock::wall()).unwrap_or(Timestamp::UNIX_EPOCH)
}

impl Controller for NodeMonitor {
    const NAME: &'static str = "node-lifecycle";
    const RETRY_LONGEST: Duration = limits::NODE_RETRY;

    fn watch(&self, intake: &Intake) {
        self.count(intake);
        self.intake.get_or_init(|| intake.clone());
        self.listen(intake);
        // A pod may reach the cache after its node was lost.
        let sink = intake.clone();
        self.pods.on_event(move |event| {
            if let ObjectEvent::Added(pod) = event
                && pod.is_ready()
                && let Some(name) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref())
            {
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
        self.pod_writer.clear();
        self.removals.clear();

        // A zone's state must not depend on which of its nodes are reconciled first.
        for node in self.nodes.list() {
            self.record_health(&node, true, clock::now());
        }
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let now = clock::now();
        let Some(node) = self.nodes.get(key) else {
            self.pod_writer.set(&key.name, &[], lead);
            self.removals.set(&key.name, false);
            self.memory.lock().forget(&key.name);
            let woken = self.zones.lock().forget(&key.name, now);
            self.wake(woken);
            return Ok(Outcome::Done);
        };
        let is_disrupted = self.census.lock().is_disrupted();
        self.removals.set(&key.name, plan::is_evicted(&node) && (is_disrupted || plan::is_ready(&node)));

        let lease = self.lease_of(&key.name);
        let lease = lease.as_ref().and_then(|lease| lease.spec.as_ref());
        let since = self.memory.lock().note(&key.name, mark(&node, lease), self.liveness.now());
        let silence = self.liveness.now().saturating_duration_since(since);
        let grace = plan::grace(self.grace, lease).max(plan::startup_grace(&node));
        let is_silent = silence >= grace;
        // A node that is already Unknown needs no second confirmation.
        if is_silent && plan::silent_conditions(&node, self::now()).is_some() {
            let renewed = has_renewed(&key.name, lease, lead).await;
            if !matches!(renewed, Ok(false)) {
                self.pod_writer.set(&key.name, &[], lead);
                return renewed.map(|_| Outcome::After(CACHE_LAG_RETRY));
            }
        }
        self.record_health(&node, !is_silent, now);

        let is_lost = self.memory.lock().record_silence(&key.name, is_silent);
        let mut pods = if is_lost { self.pods_by_node.get(&key.name) } else { Vec::new() };
        pods.retain(|pod| pod.is_ready());
        self.pod_writer.set(&key.name, &pods, lead);
        let deadline = (!is_silent).then(|| self.liveness.delay(grace - silence));

        let updated = self.update_node(&node, is_silent, lead).await;
        let labelled = update_labels(&node, lead).await;
        match labelled.and(updated) {
            Ok(turn) => Ok(deadline.into_iter().chain(turn).min().map_or(Outcome::Done, Outcome::After)),
            Err(error) => {
                // The backoff must not postpone the deadline.
                if let (Some(intake), Some(delay)) = (self.intake.get(), deadline) {
                    intake.add_after(key.clone(), delay);
                }
                Err(error)
            }
        }
    }
}

/// Returns true if the stored Lease of `node` has a renewal that `cached` lacks.
async fn has_renewed(node: &str, cached: Option<&LeaseSpec>, lead: &Lead) -> Result<bool, ReconcileError> {
    let leases: Api<Lenient<Lease>> = Api::namespaced(lead.client.clone(), LEASES);
    let stored = leases.get_opt(node).await.map_err(api("read the Lease of a silent node"))?;
    let renewed = stored.and_then(|Lenient(lease)| lease.spec?.renew_time);
    Ok(renewed.is_some() && renewed.as_ref() != cached.and_then(|spec| spec.renew_time.as_ref()))
}

async fn update_labels(node: &Node, lead: &Lead) -> Result<(), ReconcileError> {
    let labels = plan::outdated_beta_labels(node);
    if labels.is_empty() {
        return Ok(());
    }

    let name = node.metadata.name.as_deref().unwrap_or_default();
    let patch = json!({"metadata": {"uid": node.metadata.uid, "labels": labels}});
    let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
    match nodes.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
        Err(error) if !is_not_found(&error) => Err(api("update the beta labels of a node")(error)),
        _ => Ok(()),
    }
}

/// The fields of a node that this controller acts on.
fn concerns(node: &Node) -> (Vec<(&str, &str)>, Option<&Vec<Taint>>, bool, Option<&BTreeMap<String, String>>) {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let spec = node.spec.as_ref();
    (
        conditions.map(|condition| (condition.type_.as_str(), condition.status.as_str())).collect(),
        spec.and_then(|spec| spec.taints.as_ref()),
        spec.and_then(|spec| spec.unschedulable).unwrap_or(false),
        node.metadata.labels.as_ref(),
    )
}

/// A fingerprint that changes with each heartbeat of the node, and when its Lease is released.
fn mark(node: &Node, lease: Option<&LeaseSpec>) -> String {
    let holder = lease.and_then(|spec| spec.holder_identity.as_deref()).unwrap_or_default();
    let renewed = lease.and_then(|spec| spec.renew_time.as_ref());
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    // Other conditions may come from a node problem detector, which can outlive the kubelet.
    let ready = conditions.filter(|condition| condition.type_ == "Ready");
    let beat = ready.filter_map(|condition| condition.last_heartbeat_time.as_ref().map(|time| time.0)).max();
    format!("{holder} {:?} {beat:?}", renewed.map(|time| time.0))
}

impl NodeMonitor {
    /// The latest Lease of a node, also if one of its fields does not decode.
    fn lease_of(&self, node: &str) -> Option<Arc<Lease>> {
        let key = Key::new(LEASES, node);
        if let Some(quarantined) = self.leases.quarantined().iter().find(|lease| lease.key == key)
            && !quarantined.object["spec"].is_null()
            && let Ok(Lenient(lease)) = serde_json::from_str::<Lenient<Lease>>(&quarantined.object.to_string())
        {
            return Some(Arc::new(lease));
        }
        self.leases.get(&key)
    }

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
            let ready = (!event.is_deleted() && !zones::is_excluded(node)).then(|| plan::is_ready(node));
            if census.lock().set(node.metadata.name.as_deref().unwrap_or_default(), ready) {
                memory.lock().restart(liveness.now());
                nodes.keys().into_iter().for_each(|key| sink.add(key));
            }
        });
    }

    /// Records in the node's zone whether it is healthy, as far as this process has observed itself.
    fn record_health(&self, node: &Node, heard: bool, now: Instant) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let health = if zones::is_excluded(node) {
            Health::Excluded
        } else if !plan::is_ready(node) || !heard {
            Health::Lost
        } else if self.memory.lock().has_heard(name) {
            Health::Healthy
        } else {
            Health::Unconfirmed
        };
        let woken = self.zones.lock().set_health(name, &zones::zone_of(node), health, now);
        self.wake(woken);
    }

    fn wake(&self, names: Vec<String>) {
        let Some(intake) = self.intake.get() else { return };
        names.into_iter().for_each(|name| intake.add(Key::cluster(name)));
    }

    /// Writes the node's conditions or taints. Returns the requeue delay if it must wait for its eviction turn.
    async fn update_node(&self, node: &Node, is_silent: bool, lead: &Lead) -> Result<Option<Duration>, ReconcileError> {
        if is_silent && let Some(conditions) = plan::silent_conditions(node, now()) {
            // The event of this write triggers another reconcile, which derives the taints from the new conditions.
            self.mark_unknown(node, conditions, lead).await?;
            return Ok(None);
        }

        let (eviction, turn) = self.turn(node);
        self.taint(node, eviction, lead).await?;
        Ok(turn)
    }

    async fn mark_unknown(
        &self,
        node: &Node,
        conditions: Vec<NodeCondition>,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        tracing::info!(node = name, silent = ?self.grace, "node missed its heartbeats");

        let mut patch = json!({"status": {"conditions": conditions}});
        // A stale cache must not undo a newer heartbeat or condition. A quarantined Node's version may never catch up.
        if !self.nodes.quarantined().iter().any(|other| other.key.name == name) {
            patch["metadata"] = json!({"resourceVersion": node.metadata.resource_version});
        }
        let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
        match nodes.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
            Err(error) if is_not_found(&error) => return Ok(()),
            Err(error) => return Err(api("mark a silent node")(error)),
            Ok(_) => (),
        }

        self.recorder.normal(reference(node), "NodeNotReady", format!("Node {name} status is now: NodeNotReady"));
        Ok(())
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

    /// Updates the node's taints.
    async fn taint(&self, node: &Node, eviction: Eviction, lead: &Lead) -> Result<(), ReconcileError> {
        let Some(taints) = plan::taints(node, eviction, now()) else { return Ok(()) };
        let name = node.metadata.name.as_deref().unwrap_or_default();
        // The version makes it a compare-and-swap: taints that users set meanwhile must not be lost.
        let patch =
            json!({"metadata": {"resourceVersion": node.metadata.resource_version}, "spec": {"taints": taints}});
        let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
        match nodes.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => Ok(()),
            Err(error) if is_not_found(&error) => Ok(()),
            Err(error) => {
                if eviction == Eviction::Start && is_refused(&error) {
                    self.zones.lock().give_back(name);
                }
                Err(api("taint a node")(error))
            }
        }
    }
}
