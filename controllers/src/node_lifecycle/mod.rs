//! The response to node failures, in two controllers that can run separately. In `monitor`, nodes without heartbeats
//! become Unknown, and conditions become taints. `taint_eviction` evicts the pods that do not tolerate a taint.
//!
//! Invariant: a node's reconcile only decides what happens to its pods, and `pod_writer` writes them. So a failed write
//! to a pod or to the node blocks no other write.

pub(crate) mod countdowns;
mod monitor;
pub mod plan;
mod pod_writer;
mod taint_eviction;
#[cfg(test)]
mod tests;
pub mod zones;

use std::sync::Arc;
use std::time::Duration;

use pintle_base::liveness::LivenessClock;
use pintle_client::{Index, Key};
use pintle_rules::pod_view::PodView;

use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, Runtime};
use monitor::NodeMonitor;
use taint_eviction::TaintEviction;

/// Both controllers.
pub struct NodeLifecycle {
    monitor: NodeMonitor,
    eviction: TaintEviction,
}

impl NodeLifecycle {
    /// Creates the controllers. A node counts as lost after `grace` without a heartbeat.
    pub fn new(context: &Context, grace: Duration) -> Self {
        let pods_by_node = Index::new(&context.reflectors.of::<PodView>(), |pod| pod.spec.as_ref()?.node_name.clone());
        let eviction = TaintEviction::new(context, pods_by_node.clone());
        let monitor = NodeMonitor::new(context, grace, pods_by_node, Arc::clone(&eviction.removals));
        Self { monitor, eviction }
    }

    /// Measures the silence of nodes and the tolerations of pods with `liveness`.
    #[must_use]
    pub fn with_clock(mut self, liveness: LivenessClock) -> Self {
        self.monitor.liveness = liveness.clone();
        Self { eviction: self.eviction.with_clock(liveness), monitor: self.monitor }
    }

    /// Registers each controller with separate queues for nodes and pods. With [`Runtime::add`], all share one.
    pub(crate) fn add_to(self, runtime: &mut Runtime) {
        let nodes = self.monitor.nodes.clone();
        let pods = self.monitor.pods.clone();
        runtime.register(self.monitor.pod_writer.clone()).keyed_by(pods.clone());
        runtime.register(self.monitor).keyed_by(nodes.clone());
        runtime.register(self.eviction.pod_writer.clone()).keyed_by(pods);
        runtime.register(self.eviction).keyed_by(nodes);
    }
}

impl Controller for NodeLifecycle {
    const NAME: &'static str = NodeMonitor::NAME;
    const RETRY_LONGEST: Duration = limits::NODE_RETRY;

    fn watch(&self, intake: &Intake) {
        self.monitor.watch(intake);
        self.monitor.pod_writer.watch(intake);
        self.eviction.watch(intake);
        self.eviction.pod_writer.watch(intake);
    }

    fn all(&self) -> Vec<Key> {
        self.monitor.all()
    }

    fn begin(&self) {
        self.monitor.begin();
        self.eviction.begin();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        if !key.namespace.is_empty() {
            let marked = self.monitor.pod_writer.reconcile(key, lead).await;
            let evicted = self.eviction.pod_writer.reconcile(key, lead).await;
            return marked.and(evicted);
        }

        let monitored = self.monitor.reconcile(key, lead).await;
        let counted = self.eviction.reconcile(key, lead).await;
        Ok(match (monitored?, counted?) {
            (Outcome::After(first), Outcome::After(second)) => Outcome::After(first.min(second)),
            (Outcome::Done, outcome) | (outcome, Outcome::Done) => outcome,
        })
    }
}
