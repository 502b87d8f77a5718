//! Probes the network paths to other nodes, so that traffic avoids those that are dead or unreachable (ADR 68).
//!
//! Flow: Nodes → [`peers`] → [`prober`], which runs the [`detector`] → [`avoid`] → the service proxy, Ingress and DNS.
//! Lasting faults go through [`report`] into this node's condition, and into its requests for the tunnel.
//!
//! Invariant: detection and avoidance never wait for a server (I10).

mod avoid;
mod condition;
mod detector;
mod limits;
mod peers;
mod prober;
mod report;
mod saved;
mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::{Group, supervise};
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};
use pintle_dataplane::reachability::Unreachable;
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::network::{self, fallback, gateway};
use crate::options::NodeOptions;
use avoid::Suspects;
use detector::{Detector, Verdicts};
use prober::Plan;
use report::{Report, Reporter};

/// The task's inputs, and its result.
#[derive(Clone)]
pub(crate) struct Paths {
    pub options: Arc<NodeOptions>,
    pub client: kube::Client,
    /// All Nodes.
    pub nodes: SharedReflector<Node>,
    pub slices: SharedReflector<EndpointSlice>,
    /// Whether the servers accept writes, and so can update the endpoints.
    pub has_quorum: watch::Receiver<bool>,
    pub unreachable: watch::Sender<Unreachable>,
}

impl Paths {
    /// Starts the task. Returns once [`Self::unreachable`] reflects the saved verdicts, so that a restarted agent sends
    /// no traffic to a node that its predecessor avoided.
    pub async fn start(self, group: &Group) {
        let resumed = CancellationToken::new();
        let signal = resumed.clone();
        group.spawn_until_stopped("paths", supervise("agent", "paths", move || self.clone().run_once(signal.clone())));
        if clock::timeout(limits::RESUME, resumed.cancelled()).await.is_err() {
            tracing::warn!("saved state of network paths not read in time, starting without it");
        }
    }

    async fn run_once(self, resumed: CancellationToken) {
        self.nodes.known().await;
        let lost = self.lost_endpoints().await;
        let saved = saved::load(&self.options.data_dir).await;
        let plan = self.plan(Plan::default()).await;
        let detector = Detector::resume(&peers::targets(&plan.peers), &saved);
        publish(&self.unreachable, Suspects::of(&plan.peers, &saved).endpoints(&self.slices.list(), &lost));
        resumed.cancel();

        let plan = watch::Sender::new(plan);
        let verdicts = watch::Sender::new(saved);
        tokio::join!(
            self.follow_nodes(&plan),
            prober::run(detector, plan.subscribe(), &self.has_quorum, &verdicts),
            self.save(verdicts.subscribe()),
            self.avoid(&plan, verdicts.subscribe(), lost),
            self.report(&plan, &verdicts),
        );
    }

    /// Returns the endpoints in this node's pod CIDR if it has no bridge, and so has lost their pods in a reboot.
    async fn lost_endpoints(&self) -> BTreeSet<IpAddr> {
        let Some(own) = self.own_node().filter(|_| self.options.network.own) else { return BTreeSet::new() };
        match gateway::Local::read(&self.options, &own).await {
            Ok(local) if local.gateways.is_empty() => avoid::pod_endpoints_of(&own, &self.slices.list()),
            // `plan` reports an error.
            _ => BTreeSet::new(),
        }
    }

    async fn save(&self, mut verdicts: watch::Receiver<Verdicts>) {
        while verdicts.changed().await.is_ok() {
            let current = verdicts.borrow_and_update().clone();
            if let Err(error) = saved::store(&self.options.data_dir, &current).await {
                tracing::warn!(%error, "state of network paths not saved for the next agent");
            }
            self.wait_for_refresh().await;
        }
    }

    fn own_node(&self) -> Option<Arc<Node>> {
        self.nodes.get(&Key::cluster(&self.options.node_name))
    }

    async fn wait_for_refresh(&self) {
        let nodes = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        clock::sleep(limits::REFRESH + limits::REFRESH_PER_NODE * nodes).await;
    }

    async fn follow_nodes(&self, plan: &watch::Sender<Plan>) {
        loop {
            self.wait_for_refresh().await;
            let last = plan.borrow().clone();
            publish(plan, self.plan(last).await);
        }
    }

    /// Updates the last `plan`. What cannot be read stays.
    async fn plan(&self, mut plan: Plan) -> Plan {
        let Some(own) = self.own_node() else { return Plan::default() };
        let mut pod_networks = Vec::new();
        if self.options.network.own && self.nodes.len() > 1 {
            pod_networks = network::networks(&self.options.network.cluster_cidr);
            match gateway::Local::read(&self.options, &own).await {
                Ok(read) => plan.local = read,
                Err(error) => tracing::warn!(error = %Chain(&error), "pod network not read for probes, will retry"),
            }
        }
        plan.peers = peers::of(&own, &self.nodes.list(), &pod_networks);
        plan
    }

    /// Keeps [`Self::unreachable`] current. The `lost` endpoints are doubtful until the servers have had time to update them.
    async fn avoid(
        &self,
        plan: &watch::Sender<Plan>,
        mut verdicts: watch::Receiver<Verdicts>,
        mut lost: BTreeSet<IpAddr>,
    ) {
        let mut has_quorum = self.has_quorum.clone();
        let mut updated = std::pin::pin!(async move {
            let has_returned = has_quorum.wait_for(|has_quorum| *has_quorum).await.is_ok();
            if has_returned {
                clock::sleep(limits::TICK * limits::REBOOT_HOLD_TICKS as u32).await;
            }
        });
        let mut slice_changes = self.slices.changes();
        let mut applied = None;
        loop {
            let suspects = Suspects::of(&plan.borrow().peers, &verdicts.borrow_and_update());
            let has_suspects = !suspects.is_empty() || !lost.is_empty();
            if applied.as_ref() != Some(&suspects) {
                let slices = if has_suspects { self.slices.list() } else { Vec::new() };
                publish(&self.unreachable, suspects.endpoints(&slices, &lost));
                applied = Some(suspects);
            }

            // A scan reads all endpoints, so changes of slices are batched. A new verdict ends that wait.
            tokio::select! {
                _ = verdicts.changed() => (),
                () = &mut updated, if !lost.is_empty() => {
                    lost.clear();
                    applied = None;
                }
                () = slice_changes.changed(), if has_suspects => {
                    let _ = clock::timeout(limits::RESCAN, verdicts.changed()).await;
                    applied = None;
                }
            }
        }
    }

    /// Keeps this node's condition and annotations current. It compares them with the cached Node each time, which also
    /// repeats a write that failed or was overwritten.
    async fn report(&self, plan: &watch::Sender<Plan>, verdicts: &watch::Sender<Verdicts>) {
        self.nodes.ready().await;
        let mut reporter = Reporter::default();
        loop {
            self.wait_for_refresh().await;
            let Some(own) = self.own_node() else { continue };
            let report =
                reporter.plan(&own, &self.nodes.list(), &plan.borrow().peers, &verdicts.borrow(), clock::now());
            let gateways = plan.borrow().local.announcement();
            match clock::timeout(limits::WRITE_TIMEOUT, self.write(&own, report, gateways)).await {
                Ok(Ok(())) => (),
                Ok(Err(error)) => {
                    tracing::warn!(error = %Chain(&error), "state of network paths not reported, will retry");
                    clock::sleep(limits::WRITE_RETRY).await;
                }
                Err(_) => tracing::warn!("report of network paths timed out, will retry"),
            }
        }
    }

    async fn write(&self, own: &Node, report: Report, gateways: String) -> Result<(), kube::Error> {
        let api = Api::<Node>::all(self.client.clone());
        let name = &self.options.node_name;
        if let Some(mut wanted) = report.condition {
            let current = condition::find(own, condition::TYPE).filter(|current| current.status == wanted.status);
            let since = current.and_then(|current| current.last_transition_time.clone());
            let mut began = time_now();
            if wanted.status == "True" {
                // The alert counts from this time.
                began.0 = began.0.checked_sub(limits::REPORT_DELAY).unwrap_or(began.0);
            }
            wanted.last_transition_time = Some(since.unwrap_or(began));
            wanted.last_heartbeat_time = Some(time_now());
            let patch = Patch::Strategic(json!({ "status": { "conditions": [wanted] } }));
            api.patch_status(name, &PatchParams::default(), &patch).await?;
        }

        let unless_empty = |list: String| (!list.is_empty()).then_some(list);
        let mut annotations = BTreeMap::from([
            (gateway::ANNOTATION, Some(gateways)),
            (fallback::TRIALS, unless_empty(report.trials)),
            (fallback::PEERS, unless_empty(report.tunneled)),
        ]);
        annotations.retain(|key, value| own.annotations().get(*key) != value.as_ref());
        if annotations.is_empty() {
            return Ok(());
        }
        let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
        api.patch(name, &PatchParams::default(), &patch).await?;
        if let Some(Some(nodes)) = annotations.get(fallback::PEERS) {
            tracing::info!(%nodes, "direct routes to the pods of these nodes do not work, using the tunnel");
        }
        Ok(())
    }
}

/// Wakes the receivers only if the value differs.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let differs = *current != value;
        *current = value;
        differs
    });
}

#[cfg(test)]
mod tests;
