//! The scheduler cache: pods on nodes as the watch shows them, plus assumed pods, whose binding is in progress.
//!
//! Invariants: a pod counts on exactly one node. An assumed pod counts until the watch confirms it or its binding is
//! known to have failed. A snapshot does not change while it is used.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pintle_base::clock::{self, Instant};

use super::node::{NodeId, NodeInfo};
use super::nominations::{Nomination, Nominations};
use super::pod::PodInfo;
use super::{Map, Set, Snapshot};
use crate::limits;

/// Where a pod counts.
struct Placed {
    node: NodeId,
    /// `Some` while the pod is assumed. The inner value is the time at which its binding was acknowledged.
    assumed: Option<Option<Instant>>,
}

#[derive(Default)]
pub struct Cache {
    nodes: Map<String, NodeId>,
    /// By id; those in `unused` are empty.
    slots: Vec<Slot>,
    unused: Vec<NodeId>,
    /// The nodes that exist, by zone and name.
    zones: BTreeMap<String, BTreeMap<String, NodeId>>,
    pods: Map<String, Placed>,
    /// Nodes whose information differs from the last snapshot.
    changed: Set<NodeId>,
    /// Nodes came, went, or moved to another zone since the last snapshot.
    reordered: bool,
    /// Nodes that have each image.
    image_nodes: HashMap<String, usize>,
    images_changed: bool,
    namespaces: Arc<BTreeMap<String, BTreeMap<String, String>>>,
    nominations: Nominations,
    /// Uids of the pods whose nomination changed since the last snapshot; `None` if there were so many that all are
    /// copied.
    renominated: Option<Set<String>>,
}

/// A node's information; `exists` is false while only pods of it are known.
#[derive(Default)]
struct Slot {
    info: Arc<NodeInfo>,
    exists: bool,
}

impl Cache {
    pub fn set_node(&mut self, node: &Node) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let id = self.id_of(name);
        let slot = &mut self.slots[id as usize];
        let (zone, images) = (slot.exists.then(|| slot.info.zone().to_owned()), Arc::clone(&slot.info.images));
        Arc::make_mut(&mut slot.info).set_node(node);
        slot.exists = true;
        if !Arc::ptr_eq(&images, &slot.info.images) {
            count_images(&mut self.image_nodes, &images, false);
            count_images(&mut self.image_nodes, &slot.info.images, true);
            self.images_changed = true;
        }
        if zone.as_deref() != Some(slot.info.zone()) {
            self.zones.entry(slot.info.zone().to_owned()).or_default().insert(name.to_owned(), id);
            self.leave_zone(zone.as_deref(), name);
        }
        self.changed.insert(id);
    }

    pub fn remove_node(&mut self, name: &str) {
        let Some(id) = self.node(name).map(|node| node.id) else { return };
        let slot = &mut self.slots[id as usize];
        let zone = slot.info.zone().to_owned();
        count_images(&mut self.image_nodes, &slot.info.images, false);
        self.images_changed |= !slot.info.images.is_empty();
        slot.exists = false;
        let info = Arc::make_mut(&mut slot.info);
        info.set_node(&Node::default());
        name.clone_into(&mut info.name);
        self.leave_zone(Some(&zone), name);
        self.note(id);
    }

    /// The node of this name, if it exists.
    pub fn node(&self, name: &str) -> Option<&Arc<NodeInfo>> {
        let slot = &self.slots[*self.nodes.get(name)? as usize];
        slot.exists.then_some(&slot.info)
    }

    fn id_of(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.nodes.get(name) {
            return *id;
        }
        let id = self.unused.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            NodeId::try_from(self.slots.len() - 1).expect("memory ends before ids do")
        });
        self.slots[id as usize].info = Arc::new(NodeInfo { id, name: name.to_owned(), ..NodeInfo::default() });
        self.nodes.insert(name.to_owned(), id);
        id
    }

    fn leave_zone(&mut self, zone: Option<&str>, name: &str) {
        self.reordered = true;
        let Some((zone, nodes)) = zone.and_then(|zone| Some((zone, self.zones.get_mut(zone)?))) else { return };
        nodes.remove(name);
        if nodes.is_empty() {
            self.zones.remove(zone);
        }
    }

    /// Marks a node as changed after a removal, and frees its id if neither the node nor any pod is left.
    fn note(&mut self, id: NodeId) {
        self.changed.insert(id);
        let slot = &self.slots[id as usize];
        if !slot.exists && slot.info.pods.is_empty() {
            self.nodes.remove(&slot.info.name);
            self.unused.push(id);
        }
    }

    /// A namespace and its labels; `None` if it is gone.
    pub fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        let namespaces = Arc::make_mut(&mut self.namespaces);
        match labels {
            Some(labels) => drop(namespaces.insert(name.to_owned(), labels)),
            None => drop(namespaces.remove(name)),
        }
    }

    /// Records a bound pod from the watch. Returns the version that was cached before.
    pub fn set_pod(&mut self, pod: &Arc<PodInfo>) -> Option<Arc<PodInfo>> {
        self.set_pod_on(pod, pod.node()?)
    }

    /// As [`set_pod`](Self::set_pod), for a pod that does not name its node.
    pub(crate) fn set_pod_on(&mut self, pod: &Arc<PodInfo>, node: &str) -> Option<Arc<PodInfo>> {
        let before = self.take(&pod.uid);
        self.put(Arc::clone(pod), node, None);
        self.denominate(&pod.uid);
        before
    }

    /// Removes a pod that is deleted or finished. Returns it if it counted on a node.
    pub fn remove_pod(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        self.denominate(uid);
        self.take(uid)
    }

    /// Nominates `node` for `pod`. `victims` are the uids of the pods that are preempted for it.
    pub fn nominate(&mut self, pod: &Arc<PodInfo>, node: &str, victims: BTreeSet<String>) {
        let nomination = Nomination { pod: Arc::clone(pod), node: node.to_owned(), victims };
        self.nominations.set(nomination);
        self.renominate(&pod.uid);
    }

    pub fn nomination(&self, uid: &str) -> Option<&Nomination> {
        self.nominations.get(uid)
    }

    /// Removes the pod's nomination, because it is void or fulfilled.
    pub fn denominate(&mut self, uid: &str) {
        if self.nominations.get(uid).is_some() {
            self.nominations.remove(uid);
            self.renominate(uid);
        }
    }

    /// Marks a nomination as changed. The set is bounded, because a server that does not lead takes no snapshots.
    fn renominate(&mut self, uid: &str) {
        self.renominated.take_if(|uids| uids.len() >= limits::TRACKED_NOMINATIONS);
        self.renominated.iter_mut().for_each(|uids| _ = uids.insert(uid.to_owned()));
    }

    /// Applies a pod's `nominatedNodeName` from the API. A nomination that this process made and the API does not show
    /// yet is kept.
    pub fn show_nomination(&mut self, pod: &Arc<PodInfo>, before: Option<&str>, now: Option<&str>) {
        let known = self.nominations.get(&pod.uid).map(|known| known.node.as_str());
        match now {
            Some(node) if known != Some(node) => self.nominate(pod, node, BTreeSet::new()),
            None if before.is_some() => self.denominate(&pod.uid),
            _ => (),
        }
    }

    /// Counts `pod` on `node` before it is bound.
    pub fn assume(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.take(&pod.uid);
        self.put(Arc::clone(pod), node, Some(None));
        self.denominate(&pod.uid);
    }

    /// Records that the binding of an assumed pod was acknowledged.
    pub fn bound(&mut self, uid: &str) {
        if let Some(Placed { assumed: Some(since), .. }) = self.pods.get_mut(uid) {
            *since = Some(clock::now());
        }
    }

    /// Forgets an assumed pod whose binding failed. A pod that the watch has shown on a node stays there.
    pub fn forget(&mut self, uid: &str) {
        if self.is_assumed(uid) {
            self.take(uid);
        }
    }

    pub fn is_assumed(&self, uid: &str) -> bool {
        self.pods.get(uid).is_some_and(|placed| placed.assumed.is_some())
    }

    /// The node on which the pod counts.
    pub(crate) fn node_of(&self, uid: &str) -> Option<&str> {
        Some(&self.slots[self.pods.get(uid)?.node as usize].info.name)
    }

    /// True if the pod counts on a node, assumed or shown.
    pub fn is_placed(&self, uid: &str) -> bool {
        self.pods.contains_key(uid)
    }

    /// Forgets assumed pods: all of them if `all`, else those acknowledged long ago that the watch never showed.
    pub fn expire_assumed(&mut self, all: bool) {
        let over = |placed: &Placed| match placed.assumed {
            None => false,
            Some(since) => all || since.is_some_and(|since| since.elapsed() > limits::ASSUMED_MAX),
        };
        let uids: Vec<String> =
            self.pods.iter().filter(|(_, placed)| over(placed)).map(|(uid, _)| uid.clone()).collect();
        uids.iter().for_each(|uid| _ = self.take(uid));
    }

    fn put(&mut self, pod: Arc<PodInfo>, node: &str, assumed: Option<Option<Instant>>) {
        let id = self.id_of(node);
        self.pods.insert(pod.uid.clone(), Placed { node: id, assumed });
        Arc::make_mut(&mut self.slots[id as usize].info).add(pod);
        self.changed.insert(id);
    }

    fn take(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let placed = self.pods.remove(uid)?;
        let pod = Arc::make_mut(&mut self.slots[placed.node as usize].info).remove(uid);
        self.note(placed.node);
        pod
    }

    /// Updates `snapshot`, which was last refreshed from this cache. The cost is proportional to the changes.
    pub fn refresh(&mut self, snapshot: &mut Snapshot) {
        // Take the set instead of draining it: a set that was once large would keep its capacity, and be slow to
        // iterate.
        for id in std::mem::take(&mut self.changed) {
            let slot = &self.slots[id as usize];
            snapshot.set(id, slot.exists.then(|| Arc::clone(&slot.info)));
        }
        if std::mem::take(&mut self.reordered) {
            snapshot.order(self.order());
        }
        if std::mem::take(&mut self.images_changed) {
            snapshot.image_nodes.clone_from(&self.image_nodes);
        }
        snapshot.namespaces = Arc::clone(&self.namespaces);
        let Some(uids) = self.renominated.replace(Set::default()) else {
            return snapshot.nominations.clone_from(&self.nominations);
        };
        for uid in uids {
            match self.nominations.get(&uid) {
                Some(nomination) => snapshot.nominations.set(nomination.clone()),
                None => snapshot.nominations.remove(&uid),
            }
        }
    }

    /// Fills `snapshot` from nothing; it is the one to be refreshed from now on.
    pub fn refresh_fully(&mut self, snapshot: &mut Snapshot) {
        *snapshot = self.copy()();
        (self.changed, self.renominated) = (Set::default(), Some(Set::default()));
        (self.reordered, self.images_changed) = (false, false);
    }

    /// Returns a closure that builds an independent snapshot of this moment. Building visits every pod, and does not
    /// need the cache or its lock.
    pub fn copy(&self) -> impl FnOnce() -> Snapshot + use<> {
        let nodes: Vec<_> = self.order().into_iter().map(|id| Arc::clone(&self.slots[id as usize].info)).collect();
        let mut snapshot = Snapshot::default();
        snapshot.image_nodes.clone_from(&self.image_nodes);
        snapshot.nominations.clone_from(&self.nominations);
        snapshot.namespaces = Arc::clone(&self.namespaces);
        move || {
            nodes.iter().for_each(|node| snapshot.set(node.id, Some(Arc::clone(node))));
            snapshot.order(nodes.iter().map(|node| node.id).collect());
            snapshot
        }
    }

    /// One node of each zone after the other, so that a sample of neighbours spans the zones.
    fn order(&self) -> Vec<NodeId> {
        let (mut order, mut zones) = (Vec::new(), self.zones.values().map(BTreeMap::values).collect::<Vec<_>>());
        while !zones.is_empty() {
            zones.retain_mut(|nodes| nodes.next().map(|id| order.push(*id)).is_some());
        }
        order
    }
}

fn count_images(counts: &mut HashMap<String, usize>, images: &HashMap<String, i64>, add: bool) {
    for image in images.keys() {
        let count = counts.entry(image.clone()).or_default();
        *count = if add { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            counts.remove(image);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    fn node(name: &str, zone: &str) -> Node {
        let labels = json!({"topology.kubernetes.io/zone": zone});
        serde_json::from_value(
            json!({"metadata": {"name": name, "labels": labels}, "status": {"allocatable": {"cpu": "4"}}}),
        )
        .expect("node")
    }

    fn pod(name: &str, node: &str) -> Arc<PodInfo> {
        let container = json!({"name": "a", "resources": {"requests": {"cpu": "1"}}});
        let value =
            json!({"metadata": {"name": name, "uid": name}, "spec": {"nodeName": node, "containers": [container]}});
        let pod: Pod = serde_json::from_value(value).expect("pod");
        Arc::new(PodInfo::new(Arc::new(pod)))
    }

    fn used(snapshot: &Snapshot, node: &str) -> i64 {
        snapshot.get(node).map_or(-1, |info| info.requested.milli_cpu)
    }

    #[test]
    fn an_assumed_pod_counts_once_until_it_is_confirmed_or_forgotten() {
        let (mut cache, mut snapshot) = (Cache::default(), Snapshot::default());
        cache.set_node(&node("n1", ""));
        cache.assume(&pod("a", ""), "n1");
        cache.assume(&pod("b", ""), "n1");
        cache.refresh(&mut snapshot);
        assert_eq!(used(&snapshot, "n1"), 2000);
        cache.set_pod(&pod("a", "n1"));
        cache.forget("a");
        cache.forget("b");
        cache.refresh(&mut snapshot);
        assert_eq!(used(&snapshot, "n1"), 1000);
        assert!(cache.is_placed("a") && !cache.is_assumed("a") && !cache.is_placed("b"));
        cache.remove_pod("a");
        cache.refresh(&mut snapshot);
        assert_eq!(used(&snapshot, "n1"), 0);
    }

    #[test]
    fn a_snapshot_stays_as_it_is_until_it_is_refreshed() {
        let (mut cache, mut snapshot) = (Cache::default(), Snapshot::default());
        cache.set_node(&node("n1", ""));
        cache.refresh(&mut snapshot);
        cache.assume(&pod("a", ""), "n1");
        assert_eq!(used(&snapshot, "n1"), 0);
        cache.refresh(&mut snapshot);
        assert_eq!(used(&snapshot, "n1"), 1000);
    }

    #[test]
    fn pods_may_be_seen_before_their_node_and_outlive_it() {
        let (mut cache, mut snapshot) = (Cache::default(), Snapshot::default());
        cache.set_pod(&pod("a", "n1"));
        cache.refresh(&mut snapshot);
        assert_eq!(used(&snapshot, "n1"), -1);
        cache.set_node(&node("n1", ""));
        cache.refresh(&mut snapshot);
        assert_eq!(used(&snapshot, "n1"), 1000);
        cache.remove_node("n1");
        cache.refresh(&mut snapshot);
        assert_eq!(used(&snapshot, "n1"), -1);
        cache.remove_pod("a");
        assert!(cache.nodes.is_empty());
    }

    #[test]
    fn a_promise_holds_until_the_pod_is_placed_or_the_api_takes_it_back() {
        let mut cache = Cache::default();
        let pod = pod("a", "");
        let node = |cache: &Cache| cache.nominations.get("a").map(|nomination| nomination.node.clone());
        cache.nominate(&pod, "n1", ["v".to_owned()].into());
        cache.show_nomination(&pod, None, None);
        assert_eq!(node(&cache).as_deref(), Some("n1"), "the API does not show it yet");
        cache.show_nomination(&pod, None, Some("n1"));
        assert_eq!(cache.nominations.get("a").map(|nomination| nomination.victims.len()), Some(1));
        cache.show_nomination(&pod, Some("n1"), Some("n2"));
        assert_eq!(node(&cache).as_deref(), Some("n2"), "another scheduler process decided");
        cache.show_nomination(&pod, Some("n2"), None);
        assert_eq!(node(&cache), None);
        cache.nominate(&pod, "n1", BTreeSet::new());
        cache.assume(&pod, "n1");
        assert_eq!(node(&cache), None);
    }

    #[test]
    fn nodes_of_different_zones_alternate() {
        let (mut cache, mut snapshot) = (Cache::default(), Snapshot::default());
        for (name, zone) in [("a1", "a"), ("a2", "a"), ("a3", "a"), ("b1", "b"), ("c1", "c")] {
            cache.set_node(&node(name, zone));
        }
        cache.refresh(&mut snapshot);
        let names: Vec<_> = snapshot.nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["a1", "b1", "c1", "a2", "a3"]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_acknowledged_binding_that_never_shows_is_given_up() {
        let mut cache = Cache::default();
        cache.assume(&pod("a", ""), "n1");
        cache.assume(&pod("b", ""), "n1");
        cache.bound("a");
        clock::sleep(limits::ASSUMED_MAX + std::time::Duration::from_secs(1)).await;
        cache.expire_assumed(false);
        assert!(!cache.is_placed("a") && cache.is_placed("b"));
        cache.expire_assumed(true);
        assert!(!cache.is_placed("b"));
    }
}
