//! Nominated pods: preemptors for which capacity is held on a node while their victims terminate.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Map;
use super::pod::PodInfo;

/// One pod's nominated node.
#[derive(Clone, Debug)]
pub struct Nomination {
    pub pod: Arc<PodInfo>,
    pub node: String,
    /// Uids of its victims, if this process chose them.
    pub victims: BTreeSet<String>,
}

/// All nominations. Bounded by the number of unscheduled pods.
#[derive(Clone, Debug, Default)]
pub struct Nominations {
    pods: Map<String, Nomination>,
    nodes: Map<String, Vec<Arc<PodInfo>>>,
}

impl Nominations {
    pub fn get(&self, uid: &str) -> Option<&Nomination> {
        self.pods.get(uid)
    }

    /// The pods nominated to `node`, other than `pod`, whose priority is at least that of `pod`.
    pub fn before(&self, pod: &PodInfo, node: &str) -> Vec<Arc<PodInfo>> {
        if self.pods.is_empty() {
            return Vec::new();
        }
        self.on(node).filter(|other| other.uid != pod.uid && other.priority >= pod.priority).cloned().collect()
    }

    /// The pods nominated to `node` whose priority is lower than that of `pod`.
    pub fn after(&self, pod: &PodInfo, node: &str) -> Vec<Arc<PodInfo>> {
        self.on(node).filter(|other| other.uid != pod.uid && other.priority < pod.priority).cloned().collect()
    }

    fn on(&self, node: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.nodes.get(node).into_iter().flatten()
    }

    pub(super) fn set(&mut self, nomination: Nomination) {
        let uid = nomination.pod.uid.clone();
        self.remove(&uid);
        self.nodes.entry(nomination.node.clone()).or_default().push(Arc::clone(&nomination.pod));
        self.pods.insert(uid, nomination);
    }

    pub(super) fn remove(&mut self, uid: &str) {
        let Some(old) = self.pods.remove(uid) else { return };
        if let Some(pods) = self.nodes.get_mut(&old.node) {
            pods.retain(|pod| !Arc::ptr_eq(pod, &old.pod));
            if pods.is_empty() {
                self.nodes.remove(&old.node);
            }
        }
    }
}
