//! Dry-run scheduling for `pintle plan` and `pintle why`: the server's cycle and plugins, run on a private copy of the
//! cluster.
//!
//! Invariants: nothing is bound, evicted or written. Ties between nodes are broken at random, as in the server. Each
//! pod is placed individually, even if it belongs to a gang.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use pintle_client::{Key, Reflectors};
use pintle_rules::pod_view::PodView;

use crate::config::Configuration;
use crate::cycle::{self, Cycle, Verdict};
use crate::framework::{CycleState, Profiles, Rejection, Sources};
use crate::state::{BoundPods, Cache, PodInfo, Snapshot};

/// Where a pod would go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    pub node: String,
    /// The preemption victims: lower-priority pods that would be evicted for it.
    pub victims: Vec<Key>,
}

pub struct Trial {
    profiles: Profiles,
    cache: Cache,
    snapshot: Snapshot,
    cycle: Cycle,
}

impl Trial {
    /// Waits until `reflectors` have all that the scheduler reads, and copies it.
    pub async fn of(reflectors: &Reflectors) -> Self {
        Self::with(reflectors, &Configuration::default()).await.expect("invariant: the default configuration is valid")
    }

    /// Like [`of`](Self::of), with the given `configuration`.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub async fn with(reflectors: &Reflectors, configuration: &Configuration) -> Result<Self, String> {
        // Older servers have no PodGroups.
        let profiles = configuration.profiles(&Sources::new(reflectors).without::<PodGroup>())?.0;
        let (namespaces, nodes, pods) =
            (reflectors.of::<Namespace>(), reflectors.of::<Node>(), reflectors.of::<PodView>());
        reflectors.ready().await;
        let mut cache = Cache::default();
        for meta in namespaces.list().iter().map(|namespace| &namespace.metadata) {
            cache
                .set_namespace(meta.name.as_deref().unwrap_or_default(), Some(meta.labels.clone().unwrap_or_default()));
        }
        nodes.list().iter().for_each(|node| cache.set_node(node));
        let mut bound_pods = BoundPods::default();
        for pod in pods.list() {
            if let Some(node) = pod.node().filter(|_| !pod.is_finished()) {
                cache.set_pod_on(&Arc::new(bound_pods.info(&pod)), node);
            }
        }
        Ok(Self { profiles, cache, snapshot: Snapshot::default(), cycle: Cycle::new(None) })
    }

    /// Returns a verdict for each node, as if `pod` were unscheduled.
    ///
    /// # Errors
    /// The PreFilter plugin that rejects the pod, and its reason.
    pub fn evaluate(&mut self, mut pod: Pod) -> Result<Vec<Verdict>, (&'static str, Rejection)> {
        pod.spec.iter_mut().for_each(|spec| spec.node_name = None);
        let pod = alone(pod);
        self.remove(&pod.uid);
        self.cache.refresh(&mut self.snapshot);
        cycle::evaluate(self.profiles.of(&pod), &self.snapshot, &pod)
    }

    /// Takes the pod with this uid from its node.
    pub fn remove(&mut self, uid: &str) {
        self.cache.remove_pod(uid);
    }

    /// Finds a node for `pod` and assumes it there, so that later pods see it. The pod needs a unique uid.
    ///
    /// # Errors
    /// The scheduler's message, if no node fits.
    pub fn place(&mut self, pod: Pod) -> Result<Placed, String> {
        let (pod, mut victims) = (alone(pod), Vec::new());
        let profile = self.profiles.of(&pod);
        // Every round but the last removes victims, so the loop terminates.
        loop {
            self.cache.refresh(&mut self.snapshot);
            let mut state = CycleState::default();
            let misfit = match self.cycle.schedule(profile, &self.snapshot, &pod, &mut state) {
                Ok(placement) => {
                    for plugin in &profile.reserve {
                        plugin
                            .reserve(&mut state, &pod, &placement.node)
                            .map_err(|refused| refused.reasons.join(", "))?;
                    }
                    self.cache.assume(&pod, &placement.node);
                    return Ok(Placed { node: placement.node, victims });
                }
                Err(misfit) => misfit,
            };
            let Some(preemption) = misfit.preemption.as_ref().filter(|found| !found.victims.is_empty()) else {
                return Err(misfit.to_string());
            };
            for victim in &preemption.victims {
                self.cache.remove_pod(&victim.uid);
                victims.push(victim.key.clone());
            }
        }
    }
}

fn alone(mut pod: Pod) -> Arc<PodInfo> {
    pod.spec.iter_mut().for_each(|spec| spec.scheduling_group = None);
    Arc::new(PodInfo::new(Arc::new(pod)))
}
