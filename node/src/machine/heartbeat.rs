//! Registers the Node and updates its status: at once for changes that affect scheduling, within ten seconds for other
//! changes, and every five minutes otherwise.
//!
//! Invariant: a running agent registers again only if a restore has lost its Node, never if someone has deleted it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};
use serde_json::json;
use tokio::sync::watch;

use super::Machine;
use super::node::{self, Situation};
use super::runtime_health::{self, Conditions};
use crate::csi::Drivers;
use crate::devices::{Counts, Devices};
use crate::limits;
use crate::options::NodeOptions;
use crate::pressure::NodePressure;
use crate::readiness::{NO_POD_CIDR, Readiness};
use crate::runtime::Runtime;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_CHANGED: Duration = Duration::from_secs(10);
const REPORT_ANYWAY: Duration = Duration::from_secs(300);
/// How long a Ready node stays so while a restarted agent sets up the pod network.
const NETWORK_SETUP: Duration = Duration::from_secs(30);
/// Conditions that affect scheduling. Their changes are reported at once.
const URGENT: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// The inputs of the Node's status.
pub struct Heartbeat {
    pub options: Arc<NodeOptions>,
    pub machine: Machine,
    pub client: kube::Client,
    pub runtime: Arc<dyn Runtime>,
    pub nodes: SharedReflector<Node>,
    /// Problems that other components report.
    pub readiness: Readiness,
    /// The node's pressure conditions.
    pub pressed: watch::Receiver<NodePressure>,
    pub drivers: Arc<Drivers>,
    pub devices: watch::Receiver<Counts>,
    pub plugins: Arc<Devices>,
    /// Counts the restores of the cluster that the agent has followed.
    pub restores: watch::Receiver<u64>,
}

/// Creates the Node object, or brings an existing one up to date. Tries until it succeeds.
async fn register(options: &NodeOptions, machine: &Machine, client: &kube::Client, runtime: &dyn Runtime) -> Node {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
    loop {
        let situation = Situation {
            runtime_version: runtime.version().await.unwrap_or_default(),
            problems: vec![NO_POD_CIDR.to_owned()],
            ..Situation::default()
        };
        match try_register(options, machine, client, &situation).await {
            Ok(node) => return node,
            Err(kube::Error::Api(status)) if status.code == 401 => {
                tracing::error!("{}", super::lease::CERTIFICATE_REFUSED)
            }
            Err(error) => tracing::warn!(error = %Chain(&error), "node not registered, will retry"),
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

async fn try_register(
    options: &NodeOptions,
    machine: &Machine,
    client: &kube::Client,
    situation: &Situation,
) -> Result<Node, kube::Error> {
    let api: Api<Node> = Api::all(client.clone());
    let wanted = node::registration(options, machine, situation, &time_now());
    match api.create(&PostParams::default(), &wanted).await {
        Err(kube::Error::Api(status)) if status.code == 409 => {
            let annotations = node::annotations(options);
            let body = json!({ "metadata": { "labels": wanted.metadata.labels, "annotations": annotations } });
            api.patch(&options.node_name, &PatchParams::default(), &Patch::Merge(body)).await
        }
        other => other,
    }
}

/// The last state that was reported to the API or logged.
#[derive(Default)]
struct Reported {
    at: Option<clock::Instant>,
    gone: bool,
    /// The number of restores when the Node was last known to exist, or to be deleted.
    restores: u64,
    /// The uid of a Node that was registered after a restore, until it has its pod CIDR.
    awaits_cidr: Option<String>,
    /// The reported volumes in use and device counts.
    plugged: Plugged,
}

impl Reported {
    /// Whether a Node that is missing after this many `restores` was lost by one of them.
    fn is_lost_by_restore(&self, restores: u64) -> bool {
        !self.gone && restores != self.restores
    }

    /// Whether the node still has the pod CIDR from before a restore, which may now be another node's.
    fn has_stale_cidr(&mut self, known: Option<&Node>) -> bool {
        let has_cidr = |node: &Node| node.spec.as_ref().is_some_and(|spec| spec.pod_cidr.is_some());
        if known.is_some_and(|node| node.metadata.uid == self.awaits_cidr && has_cidr(node)) {
            self.awaits_cidr = None;
        }
        self.awaits_cidr.is_some()
    }
}

type Plugged = (BTreeSet<String>, Counts);

impl Heartbeat {
    /// Registers the Node, then keeps its status up to date. Runs until dropped.
    pub async fn run(mut self) {
        register(&self.options, &self.machine, &self.client, self.runtime.as_ref()).await;
        let mut changes = self.nodes.changes();
        let mut reported = Reported { restores: *self.restores.borrow(), ..Reported::default() };
        let mut images = Vec::new();
        let mut images_read = None::<clock::Instant>;
        let mut in_use = self.drivers.in_use();
        let mut problems = self.readiness.changes();
        let mut runtime_conditions = Conditions::default();
        let started = clock::now();
        loop {
            let plugged = (in_use.borrow_and_update().clone(), self.devices.borrow_and_update().clone());
            let mut situation = self.situation(&mut runtime_conditions).await;
            if images_read.is_none_or(|at| at.elapsed() >= REPORT_CHANGED) {
                images_read = Some(clock::now());
                images = node::images(self.runtime.images().await.unwrap_or_default());
            }
            situation.images.clone_from(&images);
            let known = self.nodes.get(&Key::cluster(self.options.node_name.clone()));
            if reported.has_stale_cidr(known.as_deref()) {
                situation.problems.push(NO_POD_CIDR.to_owned());
            }
            let is_restored = *self.restores.borrow_and_update() != reported.restores;
            let old = known.as_ref().and_then(|node| node.status.clone()).unwrap_or_default();
            let conditions = old.conditions.as_deref().unwrap_or_default();
            let mut status = node::status(&self.options, &self.machine, &situation, conditions, &time_now());
            if self.options.external_cloud {
                status.addresses = None; // the registered addresses stay until the cloud provider sets its own
            }
            status.volumes_in_use = Some(plugged.0.iter().cloned().collect());
            for (resource, (all, healthy)) in &plugged.1 {
                let amounts = [(&mut status.capacity, all), (&mut status.allocatable, healthy)];
                for (amounts, amount) in amounts {
                    amounts.get_or_insert_default().insert(resource.clone(), Quantity(amount.to_string()));
                }
            }
            node::offer_patched(&mut status, &old, |resource| self.plugins.knows(resource));
            if started.elapsed() >= limits::DEVICE_PLUGIN_GRACE {
                node::zero_absent_plugins(&mut status, &old, |resource| self.plugins.knows(resource));
            }
            let withdrawn = node::withdrawn(&old, &status);
            let owes = node::offers_more(&old, &status) || !withdrawn.is_empty();
            let age = reported.at.map(|at| at.elapsed());
            let due = match age {
                None => true,
                // The response shows whether the Node still exists.
                Some(_) if is_restored => true,
                // Pods wait for this.
                Some(_) if reported.plugged != plugged => true,
                Some(age) if owes => age >= CHECK_INTERVAL / 4,
                Some(age) if URGENT.iter().any(|kind| state(&old, kind) != state(&status, kind)) => {
                    age >= CHECK_INTERVAL / 4
                }
                Some(age) => age >= REPORT_ANYWAY || (age >= REPORT_CHANGED && node::differs(&old, &status)),
            };
            if due && !is_restarting(&old, &situation.problems, started.elapsed()) {
                self.report(&status, withdrawn, &mut reported, plugged).await;
            }
            // Once its status is reported, a simulated node changes only through events that wake this loop.
            let is_settled = || !self.runtime.is_real() && !due && !node::differs(&old, &status) && !owes;
            let pause = match state(&status, "Ready") {
                Some("True") if is_settled() => CHECK_INTERVAL * limits::SIMULATED_SLOWDOWN,
                Some("True") => CHECK_INTERVAL,
                _ => CHECK_INTERVAL / 10,
            };
            tokio::select! {
                () = clock::sleep(pause) => (),
                () = changes.changed() => clock::sleep(CHECK_INTERVAL / 10).await,
                true = async { self.pressed.changed().await.is_ok() } => (),
                true = async { in_use.changed().await.is_ok() } => (),
                true = async { self.devices.changed().await.is_ok() } => (),
                true = async { problems.changed().await.is_ok() } => (),
                true = async { self.restores.changed().await.is_ok() } => (),
            }
        }
    }

    async fn report(&self, status: &NodeStatus, withdrawn: Vec<&str>, reported: &mut Reported, plugged: Plugged) {
        let api: Api<Node> = Api::all(self.client.clone());
        let mut body = json!({ "status": status });
        withdrawn.into_iter().for_each(|resource| body["status"]["allocatable"][resource] = json!(null));
        let restores = *self.restores.borrow();
        match api.patch_status(&self.options.node_name, &PatchParams::default(), &Patch::Merge(body)).await {
            Ok(_) => {
                self.drivers.reported(plugged.0.clone());
                let awaits_cidr = reported.awaits_cidr.take();
                *reported = Reported { at: Some(clock::now()), gone: false, restores, awaits_cidr, plugged };
            }
            Err(kube::Error::Api(status)) if status.code == 404 => self.handle_missing_node(reported).await,
            Err(error) => tracing::debug!(error = %Chain(&error), "node status not reported, will retry"),
        }
    }

    async fn handle_missing_node(&self, reported: &mut Reported) {
        let restores = *self.restores.borrow();
        if reported.is_lost_by_restore(restores) {
            tracing::warn!("the restored cluster does not have this node; registering it again");
            let node = register(&self.options, &self.machine, &self.client, self.runtime.as_ref()).await;
            *reported = Reported { restores, awaits_cidr: node.metadata.uid, ..Reported::default() };
            return;
        }

        // The Node was deleted. Registering it again automatically would make it schedulable again.
        reported.restores = restores;
        reported.awaits_cidr = None;
        if !std::mem::replace(&mut reported.gone, true) {
            tracing::warn!("the node object was deleted; restart this agent to register the node again");
        }
    }

    async fn situation(&self, conditions: &mut Conditions) -> Situation {
        let (runtime_version, reported) = match self.runtime.version().await {
            Ok(version) => (version, self.runtime.conditions().await),
            Err(error) => (String::new(), Err(error)),
        };
        let mut problems = match reported {
            Ok(reported) => conditions.problems(&reported),
            Err(error) => vec![runtime_health::down(&self.runtime.endpoint(), &error)],
        };
        if self.options.shutdown.has_begun() {
            problems.push("node is shutting down".to_owned());
        }
        problems.extend(self.readiness.problems());
        Situation { runtime_version, problems, pressed: *self.pressed.borrow(), images: Vec::new() }
    }
}

/// Whether a report would make the node NotReady only because its agent is starting. The node still serves, but would
/// lose its place in load balancers and in the Service `kube-dns`.
fn is_restarting(old: &NodeStatus, problems: &[String], uptime: Duration) -> bool {
    let may_be_ready = state(old, "Ready").is_none_or(|ready| ready == "True");
    may_be_ready && problems == [NO_POD_CIDR] && uptime < NETWORK_SETUP
}

fn state<'s>(status: &'s NodeStatus, kind: &str) -> Option<&'s str> {
    let condition = status.conditions.iter().flatten().find(|condition| condition.type_ == kind);
    condition.map(|condition| condition.status.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_a_restore_has_lost_is_registered_again() {
        let registered = Reported { restores: 1, ..Reported::default() };
        assert!(registered.is_lost_by_restore(2));
        assert!(!registered.is_lost_by_restore(1), "deleted in the same history");
        assert!(!Reported { gone: true, ..registered }.is_lost_by_restore(2), "deleted before the restore");
    }

    #[test]
    fn node_that_registered_again_is_not_ready_before_its_new_pod_cidr() {
        let node = |uid: &str, cidr: Option<&str>| -> Node {
            serde_json::from_value(json!({ "metadata": { "uid": uid }, "spec": { "podCIDR": cidr } })).expect("a node")
        };
        let mut reported = Reported { awaits_cidr: Some("new".to_owned()), ..Reported::default() };
        assert!(reported.has_stale_cidr(Some(&node("old", Some("10.244.1.0/24")))));
        assert!(reported.has_stale_cidr(None));
        assert!(reported.has_stale_cidr(Some(&node("new", None))));
        assert!(!reported.has_stale_cidr(Some(&node("new", Some("10.244.2.0/24")))));
        assert!(!reported.has_stale_cidr(None));
    }

    #[test]
    fn restart_of_the_agent_does_not_make_a_ready_node_not_ready() {
        let status = |ready: &str| -> NodeStatus {
            serde_json::from_value(json!({ "conditions": [{ "type": "Ready", "status": ready }] })).expect("a status")
        };
        let starting = [NO_POD_CIDR.to_owned()];
        let broken = [NO_POD_CIDR.to_owned(), "the runtime is down".to_owned()];
        assert!(is_restarting(&status("True"), &starting, Duration::ZERO));
        assert!(is_restarting(&NodeStatus::default(), &starting, Duration::ZERO));
        assert!(!is_restarting(&status("Unknown"), &starting, Duration::ZERO));
        assert!(!is_restarting(&status("True"), &broken, Duration::ZERO));
        assert!(!is_restarting(&status("True"), &starting, NETWORK_SETUP));
    }
}
