//! NodeVolumeLimits: keeps pods off nodes that have reached a CSI driver's volume limit, or lack a driver that asks for
//! this check.
//!
//! Invariant: a volume that several pods of a node share counts once.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use parking_lot::RwLock;
use pintle_client::Key;
use pintle_rules::claims;
use serde_json::Value;

use super::Storage;
use crate::framework::{
    Change, ClusterEvent, CycleState, Filter, NoArguments, Plugin, Points, PreFilter, Rejection, Sources, Waker,
    arguments,
};
use crate::state::{Map, NodeInfo, PodInfo, Snapshot};

pub struct NodeVolumeLimits {
    storage: Storage,
    /// By the name of the node.
    nodes: Arc<RwLock<Map<String, Limits>>>,
}

#[derive(Default)]
struct Limits {
    /// How many volumes of each driver the node takes.
    most: Vec<(String, usize)>,
    /// The PVs attached to the node, by VolumeAttachment name. They stay attached for a while after their pods are
    /// gone.
    attached: Map<String, String>,
}

/// A volume, possibly not provisioned yet: its driver, and a name that is unique within the driver.
type Mounted = (String, String);

/// Cycle state: the CSI volumes of the pod.
#[derive(Clone)]
struct Brought(Arc<BTreeSet<Mounted>>);

impl NodeVolumeLimits {
    pub fn new(storage: Storage) -> Self {
        Self::waking(storage, &Waker::default())
    }

    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        let NoArguments {} = arguments(args)?;
        let plugin = sources.shared(|| Arc::new(Self::waking(Storage::from(sources), &sources.waker())));
        Ok(Points { pre_filter: Some(plugin.clone()), filter: Some(plugin), ..Points::default() })
    }

    fn waking(storage: Storage, waker: &Waker) -> Self {
        let nodes = Arc::<RwLock<Map<String, Limits>>>::default();
        let (table, wake) = (Arc::clone(&nodes), waker.clone());
        storage.node_drivers.on_event(move |event| {
            let drivers = event.object().spec.drivers.iter().filter(|_| !event.is_deleted());
            let most =
                drivers.filter_map(|one| Some((one.name.clone(), one.allocatable.as_ref()?.count?.try_into().ok()?)));
            let node = event.object().metadata.name.as_deref().unwrap_or_default();
            change(&table, node, |limits| limits.most = most.collect());
            wake.wake(ClusterEvent::STORAGE);
        });
        let (table, wake) = (Arc::clone(&nodes), waker.clone());
        storage.attachments.on_event(move |event| {
            let (name, spec) = (event.object().metadata.name.clone().unwrap_or_default(), &event.object().spec);
            let volume = spec.source.persistent_volume_name.clone().filter(|_| !event.is_deleted());
            change(&table, &spec.node_name, |limits| match volume {
                Some(volume) => _ = limits.attached.insert(name, volume),
                None => _ = limits.attached.remove(&name),
            });
            if event.is_deleted() {
                wake.wake(ClusterEvent::STORAGE);
            }
        });
        let wake = waker.clone();
        storage.drivers.on_event(move |_| wake.wake(ClusterEvent::STORAGE));
        Self { storage, nodes }
    }

    fn of_volume(&self, name: &str) -> Option<Mounted> {
        let volume = self.storage.volumes.get(&Key::cluster(name))?;
        let source = volume.spec.as_ref()?.csi.as_ref()?;
        Some((source.driver.clone(), source.volume_handle.clone()))
    }

    fn of_claim(&self, key: &Key, claim: &PersistentVolumeClaim) -> Option<Mounted> {
        if let Some(name) = claims::volume_name(claim) {
            return self.of_volume(name);
        }
        let class = self.storage.classes.get(&Key::cluster(claims::class_of_claim(claim)))?;
        Some((class.provisioner.clone(), format!("claim {key}")))
    }

    fn is_missing(&self, driver: &str, node: &str) -> bool {
        let is_installed = || {
            let installed = self.storage.node_drivers.get(&Key::cluster(node));
            installed.is_some_and(|installed| installed.spec.drivers.iter().any(|one| one.name == driver))
        };
        let known = self.storage.drivers.get(&Key::cluster(driver));
        known.is_some_and(|known| known.spec.prevent_pod_scheduling_if_missing == Some(true)) && !is_installed()
    }

    fn volumes(&self, pod: &PodInfo) -> BTreeSet<Mounted> {
        pod.claims.iter().filter_map(|key| self.of_claim(key, &*self.storage.claims.get(key)?)).collect()
    }
}

fn change(table: &RwLock<Map<String, Limits>>, node: &str, change: impl FnOnce(&mut Limits)) {
    let mut table = table.write();
    let limits = table.entry(node.to_owned()).or_default();
    change(limits);
    if limits.most.is_empty() && limits.attached.is_empty() {
        table.remove(node);
    }
}

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        "NodeVolumeLimits"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::STORAGE | ClusterEvent::NODE_ADDED | ClusterEvent::POD_GONE
    }

    fn is_helped(&self, _: &PodInfo, change: &Change<'_>) -> bool {
        change.pod.is_none_or(|gone| !gone.claims.is_empty())
    }
}

impl PreFilter for NodeVolumeLimits {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        let volumes = self.volumes(pod);
        if !volumes.is_empty() {
            state.put(Brought(Arc::new(volumes)));
        }
        Ok(None)
    }
}

impl Filter for NodeVolumeLimits {
    fn filters(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Brought>().is_some()
    }

    fn filter(&self, state: &CycleState, _: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(Brought(brought)) = state.get::<Brought>() else { return Ok(()) };
        if let Some((driver, _)) = brought.iter().find(|(driver, _)| self.is_missing(driver, &node.name)) {
            return Err(Rejection::new(format!("{driver} CSI driver is not installed on the node")));
        }
        let nodes = self.nodes.read();
        let Some(limits) = nodes.get(&node.name) else { return Ok(()) };
        // Most nodes are far below their limit even if all their volumes had one driver, so skip the lookups for them.
        let at_most =
            brought.len() + limits.attached.len() + node.pods.iter().map(|pod| pod.claims.len()).sum::<usize>();
        if limits.most.iter().all(|(_, most)| at_most <= *most) {
            return Ok(());
        }
        let mut there: BTreeSet<Mounted> = node.pods.iter().flat_map(|pod| self.volumes(pod)).collect();
        there.extend(limits.attached.values().filter_map(|name| self.of_volume(name)));
        for (driver, most) in &limits.most {
            let new = brought.difference(&there).filter(|(of, _)| of == driver).count();
            if new > 0 && new + there.iter().filter(|(of, _)| of == driver).count() > *most {
                return Err(Rejection::new("node(s) exceed max volume count"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_takes_as_many_volumes_as_its_driver_says() {
        let storage = Storage::detached();
        let driver = json!({"name": "d", "nodeID": "n", "allocatable": {"count": 2}});
        let limits = json!({"metadata": {"name": "n"}, "spec": {"drivers": [driver]}});
        storage.node_drivers.apply(serde_json::from_value(limits).expect("limits"));
        for name in ["a", "b", "c"] {
            let volume = json!({"metadata": {"name": name}, "spec": {"csi": {"driver": "d", "volumeHandle": name}}});
            storage.volumes.apply(serde_json::from_value(volume).expect("a volume"));
            let claim = json!({"metadata": {"namespace": "x", "name": name}, "spec": {"volumeName": name}});
            storage.claims.apply(serde_json::from_value(claim).expect("a claim"));
        }
        let class = json!({"metadata": {"name": "c"}, "provisioner": "d"});
        storage.classes.apply(serde_json::from_value(class).expect("a class"));
        let open = json!({"metadata": {"namespace": "x", "name": "open"}, "spec": {"storageClassName": "c"}});
        storage.claims.apply(serde_json::from_value(open).expect("a claim"));
        let pod = |claims: &[&str]| {
            let volumes =
                claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
            let spec = json!({"containers": [], "volumes": volumes.collect::<Vec<_>>()});
            let pod = json!({"metadata": {"namespace": "x", "name": "p", "uid": claims.join("-")}, "spec": spec});
            Arc::new(PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod"))))
        };
        let plugin = NodeVolumeLimits::new(storage.clone());
        let takes = |node: &str, has: &[&str], brings: &[&str]| {
            let (mut state, brings) = (CycleState::default(), pod(brings));
            plugin.pre_filter(&mut state, &brings, &Snapshot::default()).expect("goes on");
            let node = NodeInfo { name: node.to_owned(), pods: vec![pod(has)], ..NodeInfo::default() };
            plugin.filter(&state, &brings, &node).is_ok()
        };
        assert!(takes("n", &["a"], &["b"]) && takes("n", &["a", "b"], &["a"]) && takes("n", &["a", "b", "c"], &[]));
        assert!(!takes("n", &["a", "b"], &["c"]) && !takes("n", &["a", "b"], &["open"]));
        assert!(takes("without-limits", &["a", "b"], &["c"]));
        let spec = json!({"attacher": "d", "nodeName": "n", "source": {"persistentVolumeName": "b"}});
        storage
            .attachments
            .apply(serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).expect("valid"));
        assert!(!takes("n", &["a"], &["c"]) && takes("n", &["a"], &["b"]), "one that is still attached counts");
        let strict = json!({"metadata": {"name": "d"}, "spec": {"preventPodSchedulingIfMissing": true}});
        storage.drivers.apply(serde_json::from_value(strict).expect("a driver"));
        assert!(takes("n", &[], &["a"]) && !takes("without-driver", &[], &["a"]));
    }
}
