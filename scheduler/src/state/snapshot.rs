//! A snapshot of the nodes in search order, with indexes by which plugins find pods and topology domains without a full
//! scan.
//!
//! Invariants: [`Snapshot::pods`] counts exactly the pods of [`Snapshot::nodes`], and every [`Topology`] that is
//! returned matches their current labels.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Map, NodeId, NodeInfo, Nomination, Nominations, PodIndex, PodInfo};
use crate::limits;

#[derive(Default)]
pub struct Snapshot {
    pub nodes: Vec<Arc<NodeInfo>>,
    by_id: Vec<Option<Arc<NodeInfo>>>,
    by_name: Map<String, NodeId>,
    /// Where each node is in `nodes`, by id.
    indices: Vec<usize>,
    /// Made when a plugin first asks for the key.
    topologies: Mutex<Map<String, Arc<Topology>>>,
    pub pods: PodIndex,
    pub image_nodes: HashMap<String, usize>,
    /// The labels of each namespace.
    pub namespaces: Arc<BTreeMap<String, BTreeMap<String, String>>>,
    /// The nominated pods.
    pub nominations: Nominations,
}

/// The values that nodes have for one label, numbered from 0: its domains.
#[derive(Debug)]
pub struct Topology {
    /// By node id; [`Self::OUTSIDE`] for nodes without the label and for unused ids.
    domain_of: Vec<u32>,
    pub domains: usize,
}

impl Topology {
    const OUTSIDE: u32 = u32::MAX;

    pub fn domain(&self, node: NodeId) -> Option<usize> {
        self.domain_of.get(node as usize).filter(|domain| **domain != Self::OUTSIDE).map(|domain| *domain as usize)
    }

    /// The nodes that have the label, each with its domain.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, usize)> {
        (0..)
            .zip(&self.domain_of)
            .filter(|(_, domain)| **domain != Self::OUTSIDE)
            .map(|(id, domain)| (id, *domain as usize))
    }
}

impl Snapshot {
    pub fn get(&self, name: &str) -> Option<&Arc<NodeInfo>> {
        self.by_id(*self.by_name.get(name)?)
    }

    pub fn by_id(&self, id: NodeId) -> Option<&Arc<NodeInfo>> {
        self.by_id.get(id as usize)?.as_ref()
    }

    /// The index in [`nodes`](Self::nodes) of the node called `name`.
    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.indices.get(*self.by_name.get(name)? as usize).copied()
    }

    /// The domains of the label `key`.
    pub fn topology(&self, key: &str) -> Arc<Topology> {
        let mut known = self.topologies.lock();
        if let Some(topology) = known.get(key) {
            return Arc::clone(topology);
        }
        let mut numbers: Map<&str, u32> = Map::default();
        let domain_of = self.by_id.iter().map(|node| {
            let next = u32::try_from(numbers.len()).unwrap_or(Topology::OUTSIDE);
            let value = node.as_ref().and_then(|node| node.labels.get(key));
            value.map_or(Topology::OUTSIDE, |value| *numbers.entry(value).or_insert(next))
        });
        let topology = Arc::new(Topology { domain_of: domain_of.collect(), domains: numbers.len() });
        if known.len() >= limits::TOPOLOGIES {
            known.clear();
        }
        known.insert(key.to_owned(), Arc::clone(&topology));
        topology
    }

    /// Simulates adding `pod` to `node`. Only for a snapshot that is not refreshed.
    pub fn put_pod(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.change(node, |info| info.add(Arc::clone(pod)));
    }

    /// Simulates removing the pod with this uid from `node`. Only for a snapshot that is not refreshed.
    pub fn lift_pod(&mut self, uid: &str, node: &str) {
        self.change(node, |info| _ = info.remove(uid));
    }

    /// Runs `run`, which may move pods, and then undoes all its changes.
    pub fn simulate<T>(&mut self, run: impl FnOnce(&mut Simulation<'_>) -> T) -> T {
        let mut simulation = Simulation { snapshot: self, nodes: Map::default(), nominations: Vec::new() };
        let result = run(&mut simulation);
        let Simulation { nodes, nominations, .. } = simulation;
        nodes.into_iter().for_each(|(id, node)| self.set(id, Some(node)));
        nominations.into_iter().for_each(|nomination| self.nominations.set(nomination));
        result
    }

    fn change(&mut self, node: &str, change: impl FnOnce(&mut NodeInfo)) {
        let Some(mut info) = self.get(node).map(|info| NodeInfo::clone(info)) else { return };
        change(&mut info);
        self.set(info.id, Some(Arc::new(info)));
    }

    /// Replaces the node with this `id`. After nodes were added or removed, [`order`](Self::order) must follow.
    pub(crate) fn set(&mut self, id: NodeId, new: Option<Arc<NodeInfo>>) {
        let at = id as usize;
        if self.by_id.len() <= at {
            self.by_id.resize(at + 1, None);
        }
        let old = std::mem::replace(&mut self.by_id[at], new.clone());
        let [before, after] = [&old, &new].map(|node| node.as_ref().map_or(&[][..], |node| &node.pods));
        self.pods.replace(id, before, after);
        if let (Some(old), Some(new)) = (&old, &new)
            && old.name == new.name
        {
            if !Arc::ptr_eq(&old.labels, &new.labels) && old.labels != new.labels {
                self.topologies.get_mut().clear();
            }
            self.nodes[self.indices[at]] = Arc::clone(new);
            return;
        }
        self.topologies.get_mut().clear();
        // The name may have come back under another id, which was set before this one.
        if let Some(old) = old.filter(|old| self.by_name.get(&old.name) == Some(&id)) {
            self.by_name.remove(&old.name);
        }
        self.by_name.extend(new.map(|new| (new.name.clone(), id)));
    }

    pub(crate) fn order(&mut self, ids: Vec<NodeId>) {
        self.nodes = ids.into_iter().filter_map(|id| self.by_id(id).cloned()).collect();
        self.indices.resize(self.by_id.len(), 0);
        for (index, node) in self.nodes.iter().enumerate() {
            self.indices[node.id as usize] = index;
        }
    }
}

/// A temporarily modified snapshot, with the state needed to restore it.
pub struct Simulation<'a> {
    snapshot: &'a mut Snapshot,
    nodes: Map<NodeId, Arc<NodeInfo>>,
    nominations: Vec<Nomination>,
}

impl Simulation<'_> {
    pub fn snapshot(&self) -> &Snapshot {
        self.snapshot
    }

    /// Puts `pod` on `node` in place of `victims`, and drops its nomination.
    pub fn put(&mut self, pod: &Arc<PodInfo>, node: &str, victims: &[Arc<PodInfo>]) {
        let Some(before) = self.snapshot.get(node) else { return };
        self.nodes.entry(before.id).or_insert_with(|| Arc::clone(before));
        self.nominations.extend(self.snapshot.nominations.get(&pod.uid).cloned());
        self.snapshot.nominations.remove(&pod.uid);
        self.snapshot.change(node, |info| {
            victims.iter().for_each(|victim| info.take(victim));
            info.add(Arc::clone(pod));
        });
    }
}
