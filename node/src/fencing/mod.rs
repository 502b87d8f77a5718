//! Self-fencing: a node that has lost the cluster stops its protected pods, or is reset by its watchdog (ADR 71).
//!
//! The `Holder` makes the decisions. Around it, [`renewal`] writes the node's record, [`exempt`] classifies pods, and
//! [`files`] saves what the next agent needs. [`feeder`] and [`stopper`] have a thread each, so that neither depends on
//! the async runtime or on the other. [`failover`] leaves a server that would cost the lease.
//!
//! Invariant: until the leader requests fencing, this sends no request, starts no thread and opens no device.

mod exempt;
mod failover;
mod feeder;
mod files;
mod renewal;
mod stopper;
mod watchdog;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use pintle_base::priority::set_niceness;
use pintle_base::task::Group;
use pintle_client::{Connection, Key, SharedReflector};
use pintle_rules::claims::annotation;
use pintle_rules::fencing::REQUEST;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

#[doc(hidden)]
pub use self::watchdog::check as check_watchdog;
use crate::blocking;
use crate::options::NodeOptions;

/// Takes over the promise of an earlier agent. Comes first in the agent's start, because the watchdog may be running.
pub(crate) async fn resume(options: &Arc<NodeOptions>, group: &Group) {
    let paths = Arc::clone(options);
    let (ledger, handover) = blocking::run(move || (files::read_ledger(&paths), files::read_handover(&paths))).await;
    let Some(ledger) = ledger else { return };

    {
        let mut shared = options.fencing.lock();
        shared.is_armed_on_disk = ledger.is_armed;
        shared.is_watchdog_running = true;
        shared.is_disarmed_in_handover = handover.is_disarmed;
        shared.holder = handover.into_holder(ledger);
    }
    start_threads(options, group);
}

/// What the fencing tasks need of the agent.
pub(crate) struct Fencing {
    pub options: Arc<NodeOptions>,
    pub client: kube::Client,
    pub connection: Connection,
    pub nodes: SharedReflector<Node>,
    pub pods: SharedReflector<Pod>,
    /// Notified when a renewal is late, so that the agent checks its server.
    pub is_late: Arc<Notify>,
}

impl Fencing {
    /// Runs until dropped.
    pub(crate) async fn run(self, group: Group) {
        let ledger = self.options.fencing.lock().holder.ledger().cloned();
        let mut changes = self.nodes.changes();
        self.nodes.known().await;
        if ledger.is_none() {
            while self.request().is_none() {
                changes.changed().await;
            }
            start_threads(&self.options, &group);
        }

        // Renewals must not wait for the pods to be classified again.
        let inherited = ledger.as_ref().map(|ledger| ledger.exempt.iter().map(|uid| (uid.clone(), 0)).collect());
        let (sender, exempt) = watch::channel::<Option<exempt::Exempt>>(inherited);
        tokio::join!(
            exempt::run(&self.client, &self.pods, sender),
            failover::run(&self),
            files::save_ledger(&self.options, ledger),
            renewal::Renewal::new(&self, exempt).run(),
        );
    }

    /// The cluster's history, if the leader wants this node armed.
    fn request(&self) -> Option<String> {
        let node = self.nodes.get(&Key::cluster(self.options.node_name.clone()))?;
        annotation(&node.metadata, REQUEST).map(str::to_owned)
    }
}

fn start_threads(options: &Arc<NodeOptions>, group: &Group) {
    let (own, stop) = (Arc::clone(options), group.token());
    let feeder = std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        set_niceness(-20);
        feeder::run(&own, &stop);
    });
    let (own, stop) = (Arc::clone(options), group.token());
    let stopper = std::thread::Builder::new().name("fencing".to_owned()).spawn(move || {
        set_niceness(-20);
        stopper::run(&own, &stop);
    });

    if let Err(error) = feeder.and(stopper) {
        tracing::error!(%error, "a thread for fencing did not start; the agent stops");
        group.token().cancel();
    }
}

/// Blocks for one tick. Returns false when the agent stops.
fn next_tick(stop: &CancellationToken) -> bool {
    std::thread::sleep(crate::limits::FENCING_TICK);
    !stop.is_cancelled()
}
