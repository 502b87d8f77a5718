//! Scheduling on trial, for `pintle plan`: the same cycle and plugins as in a server, over a copy of the cluster that only this trial changes.
//!
//! Always holds: nothing is bound, evicted or written. Ties between nodes are broken at random, as they will be.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use pintle_client::{Key, Reflectors};

use crate::cycle::Cycle;
use crate::framework::{CycleState, Profile};
use crate::state::{Cache, PodInfo, Snapshot};
use crate::{Options, intake};

/// Where a pod would go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    pub node: String,
    /// Pods of lower priority that would have to leave for it.
    pub victims: Vec<Key>,
}

pub struct Trial {
    profile: Arc<Profile>,
    cache: Cache,
    snapshot: Snapshot,
    cycle: Cycle,
}

impl Trial {
    /// Waits until `reflectors` have all that the scheduler reads, and copies it.
    pub async fn of(reflectors: &Reflectors) -> Self {
        let profile = intake::profile(reflectors, &Options::default());
        let (namespaces, nodes, pods) = (reflectors.of::<Namespace>(), reflectors.of::<Node>(), reflectors.of::<Pod>());
        reflectors.ready().await;
        let mut cache = Cache::default();
        for meta in namespaces.list().iter().map(|namespace| &namespace.metadata) {
            cache
                .set_namespace(meta.name.as_deref().unwrap_or_default(), Some(meta.labels.clone().unwrap_or_default()));
        }
        nodes.list().iter().for_each(|node| cache.set_node(node));
        for pod in pods.list() {
            let is_over =
                matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"));
            let pod = PodInfo::new(pod);
            if pod.node().is_some() && !is_over {
                cache.set_pod(&Arc::new(pod));
            }
        }
        Self { profile, cache, snapshot: Snapshot::default(), cycle: Cycle::new(None) }
    }

    /// Takes the pod with this uid from its node.
    pub fn remove(&mut self, uid: &str) {
        self.cache.remove_pod(uid);
    }

    /// Finds a node for `pod`, which then has its room there for the pods that follow. It needs a uid of its own.
    ///
    /// # Errors
    /// The scheduler's sentence, if no node fits.
    pub fn place(&mut self, pod: Pod) -> Result<Placed, String> {
        let (pod, mut victims) = (Arc::new(PodInfo::new(Arc::new(pod))), Vec::new());
        // Each round but the last takes pods away, so this ends.
        loop {
            self.cache.refresh(&mut self.snapshot);
            let mut state = CycleState::default();
            let misfit = match self.cycle.schedule(&self.profile, &self.snapshot, &pod, &mut state) {
                Ok(placement) => {
                    for plugin in &self.profile.reserve {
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
