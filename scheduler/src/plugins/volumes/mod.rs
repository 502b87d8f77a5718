//! VolumeBinding: a node must reach the PVs of a pod's bound PVCs, and must have or be able to provision PVs for the
//! unbound ones.
//!
//! Flow: PreFilter copies the cached PVCs and PVs into the cycle state → Filter looks for PVs per node (pure) → Reserve
//! withholds the chosen PVs from other pods → PreBind writes the choice and waits briefly for the PVCs to be bound.
//!
//! Invariant: a pod is bound only when all its PVCs are. A pod whose volume takes long leaves the binding cycle, and is
//! requeued when a PVC is bound.

mod free;
mod local;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use kube::api::Patch;
use parking_lot::Mutex;
use pintle_api::quantity::Quantity;
use pintle_base::clock;
use pintle_client::object::reference;
use pintle_client::reflector::Reflected;
use pintle_client::{Key, LabelQuery, ObjectEvent, Reflectors, SharedReflector};
use pintle_rules::claims::{self, NodeLabels, Search};
use serde::Deserialize;
use serde_json::{Value, json};

use self::free::Free;
use self::local::Local;
use crate::framework::{
    BindError, ClusterEvent, CycleState, Filter, Plugin, Points, PreBind, PreFilter, Reasons, Rejection, Reserve,
    Sources, Waker, arguments,
};
use crate::limits;
use crate::requests::Object;
use crate::state::{NodeInfo, NodeQuery, PodInfo, Snapshot};

const NAME: &str = "VolumeBinding";

/// The reflectors of the storage objects that the volume plugins read.
#[derive(Clone)]
pub struct Storage {
    pub claims: SharedReflector<PersistentVolumeClaim>,
    pub volumes: SharedReflector<PersistentVolume>,
    pub classes: SharedReflector<StorageClass>,
    pub nodes: SharedReflector<Node>,
    pub drivers: SharedReflector<CSIDriver>,
    /// The capacity that CSI drivers have left for new volumes.
    pub capacities: SharedReflector<CSIStorageCapacity>,
    /// The drivers of each node.
    pub node_drivers: SharedReflector<CSINode>,
    pub attachments: SharedReflector<VolumeAttachment>,
}

impl Storage {
    pub fn of(reflectors: &Reflectors) -> Self {
        Self::from(&Sources::new(reflectors))
    }

    #[cfg(test)]
    pub fn detached() -> Self {
        Self::from(&Sources::default())
    }

    /// Returns the instance that all profiles share, which wakes the pods that wait for volumes.
    pub(super) fn from(sources: &Sources) -> Self {
        sources.shared(|| {
            let (claims, volumes, classes, nodes) = (sources.of(), sources.of(), sources.of(), sources.of());
            let (drivers, capacities, node_drivers, attachments) =
                (sources.of(), sources.of(), sources.of(), sources.of());
            let storage = Self { claims, volumes, classes, nodes, drivers, capacities, node_drivers, attachments };
            let waker = sources.waker();
            wake_when(&storage.claims, &waker, claim_helps);
            wake_when(&storage.volumes, &waker, volume_helps);
            wake_when(&storage.classes, &waker, |event| !event.is_deleted());
            wake_when(&storage.capacities, &waker, |event| !event.is_deleted());
            wake_when(&storage.drivers, &waker, |_| true);
            storage
        })
    }

    /// The CSIStorageCapacity objects of a class, or `None` if its driver does not report capacity.
    fn capacities_of(&self, class: &StorageClass) -> Option<Vec<Arc<CSIStorageCapacity>>> {
        let driver = self.drivers.get(&Key::cluster(class.provisioner.clone()))?;
        driver.spec.storage_capacity.filter(|tells| *tells)?;
        let mut capacities = self.capacities.list();
        capacities.retain(|capacity| Some(&capacity.storage_class_name) == class.metadata.name.as_ref());
        Some(capacities)
    }
}

fn wake_when<K: Reflected>(objects: &SharedReflector<K>, waker: &Waker, helps: fn(&ObjectEvent<K>) -> bool) {
    let waker = waker.clone();
    objects.on_event(move |event| {
        if helps(event) {
            waker.wake(ClusterEvent::STORAGE);
        }
    });
}

pub struct VolumeBinding {
    storage: Storage,
    /// Available PVs that are reserved for assumed pods: PV name to pod uid.
    given: Mutex<BTreeMap<String, String>>,
}

/// Upstream's `args`. A pod that waits for its volumes holds nothing here, so there is no time to limit.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Arguments {
    bind_timeout_seconds: i64,
}

/// Cycle state: the pod's volume requirements. Cheap to clone.
#[derive(Clone, Default)]
struct Wanted {
    /// The node affinities of its bound volumes.
    bound: Arc<Vec<NodeQuery>>,
    /// One of its PVCs is bound to a PV that does not exist.
    lacks_volume: bool,
    /// Unbound PVCs, smallest first.
    open: Vec<Open>,
    /// The PVs that these may be bound to.
    free: Arc<Free>,
}

#[derive(Clone)]
struct Open {
    claim: Arc<PersistentVolumeClaim>,
    class: Arc<StorageClass>,
    /// See [`Storage::capacities_of`].
    capacities: Option<Arc<Vec<Arc<CSIStorageCapacity>>>>,
    /// Set if the class provisions local volumes.
    local: Option<Local>,
}

/// Each unbound PVC with its chosen PV, or `None` if one is to be provisioned.
#[derive(Clone)]
struct Choice(Vec<(Arc<PersistentVolumeClaim>, Option<Arc<PersistentVolume>>)>);

fn name_of(volume: &PersistentVolume) -> &str {
    volume.metadata.name.as_deref().unwrap_or_default()
}

impl VolumeBinding {
    pub fn new(storage: Storage) -> Self {
        Self { storage, given: Mutex::default() }
    }

    /// Builds the plugin.
    ///
    /// # Errors
    /// If `args` is invalid.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        if arguments::<Arguments>(args)?.bind_timeout_seconds < 0 {
            return Err("bindTimeoutSeconds: Invalid value: should not be a negative value".to_owned());
        }
        // All profiles share one instance, because they allocate from the same PVs.
        let plugin = sources.shared(|| Arc::new(Self::new(Storage::from(sources))));
        Ok(Points {
            pre_filter: Some(plugin.clone()),
            filter: Some(plugin.clone()),
            reserve: Some(plugin.clone()),
            pre_bind: Some(plugin),
            ..Points::default()
        })
    }

    /// Collects the pod's PVCs from the caches.
    fn look(&self, pod: &PodInfo) -> Result<Wanted, Rejection> {
        let refused = |text: String| Rejection::unresolvable(text);
        let mut wanted = Wanted::default();
        for (key, is_own) in claims::claims_of(&pod.pod) {
            let name = &key.name;
            let Some(claim) = self.storage.claims.get(&key) else {
                return Err(refused(match is_own {
                    true => {
                        format!("waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}")
                    }
                    false => format!("persistentvolumeclaim {name:?} not found"),
                }));
            };
            let volume = claims::volume_name(&claim).unwrap_or_default();
            if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
                let text = format!("persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}");
                return Err(refused(text));
            }
            if claim.metadata.deletion_timestamp.is_some() {
                return Err(refused(format!("persistentvolumeclaim {name:?} is being deleted")));
            }
            if is_own && !claims::is_made_for(&claim, &pod.pod) {
                let text = format!("PVC {key} was not created for pod {} (pod is not owner)", pod.key);
                return Err(refused(text));
            }
            if claims::is_bound(&claim) {
                let Some(volume) = self.storage.volumes.get(&Key::cluster(volume)) else {
                    wanted.lacks_volume = true;
                    continue;
                };
                let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
                let affinity = affinity.map(|required| NodeQuery::compile(&required.node_selector_terms));
                Arc::make_mut(&mut wanted.bound).extend(affinity);
                continue;
            }
            let class = self.storage.classes.get(&Key::cluster(claims::class_of_claim(&claim)));
            match class.filter(|class| claims::waits_for_consumer(class) && volume.is_empty()) {
                Some(class) => {
                    let capacities = self.storage.capacities_of(&class).map(Arc::new);
                    let local = Local::of(&self.storage, &claim, &class).map_err(refused)?;
                    wanted.open.push(Open { claim, class, capacities, local });
                }
                None => return Err(refused("pod has unbound immediate PersistentVolumeClaims".into())),
            }
        }
        if !wanted.open.is_empty() {
            let position = |open: &Open| {
                let mut volumes = pod.spec().into_iter().flat_map(|spec| spec.volumes.iter().flatten());
                volumes.position(|volume| claims::claim_of(&pod.pod, volume) == open.claim.metadata.name)
            };
            wanted.open.sort_by_cached_key(|open| (claims::request_of(&open.claim), position(open)));
            let given = self.given.lock();
            let classes: BTreeSet<&str> = wanted.open.iter().map(|open| claims::class_of_claim(&open.claim)).collect();
            let reserved =
                |volume: &PersistentVolume| wanted.open.iter().any(|open| claims::is_reserved_for(volume, &open.claim));
            let mut free = Free::default();
            for volume in self.storage.volumes.list() {
                let is_kept = reserved(&volume);
                if (is_kept || is_free(&volume) && classes.contains(claims::class_of_volume(&volume)))
                    && given.get(name_of(&volume)).is_none_or(|uid| *uid == pod.uid)
                {
                    free.add(volume, is_kept);
                }
            }
            wanted.free = Arc::new(free);
        }
        Ok(wanted)
    }
}

const NONE_TO_BIND: &str = "node(s) didn't find available persistent volumes to bind";

/// Chooses PVs for the unbound PVCs on the node `place`, or returns the reason why one of them cannot get any there.
fn choose(wanted: &Wanted, target: NodeLabels<'_>) -> Result<Choice, &'static str> {
    let (mut taken, mut chosen) = (BTreeSet::new(), Vec::new());
    for Open { claim, class, capacities, local } in &wanted.open {
        let selected = claims::annotation(&claim.metadata, claims::SELECTED_NODE);
        if selected.is_some_and(|selected| selected != target.name) {
            return Err(NONE_TO_BIND); // its volume is being provisioned on another node
        }
        let found = claims::best(claim, wanted.free.near(target.labels), Search::At(target), &taken);
        let found = found.filter(|_| selected.is_none());
        if found.is_none() && !can_provision(class, target) {
            return Err(NONE_TO_BIND);
        }
        if let (None, Some(local)) = (found, local) {
            local.check(target.name)?;
        }
        // A volume that is already being provisioned here has consumed its capacity.
        let needs_capacity = found.is_none() && selected.is_none();
        if needs_capacity
            && capacities
                .as_ref()
                .is_some_and(|capacities| !capacities.iter().any(|one| has_capacity(one, claim, target)))
        {
            return Err("node(s) did not have enough free storage");
        }
        taken.extend(found.map(|volume| name_of(volume).to_owned()));
        chosen.push((Arc::clone(claim), found.map(Arc::clone)));
    }
    Ok(Choice(chosen))
}

/// Whether a new volume for the claim fits into `capacity`, and could be used at `place`.
fn has_capacity(capacity: &CSIStorageCapacity, claim: &PersistentVolumeClaim, target: NodeLabels<'_>) -> bool {
    let most = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref());
    let most = most.and_then(|most| most.0.parse::<Quantity>().ok());
    let topology = capacity.node_topology.as_ref().map(|topology| LabelQuery::compile(Some(topology)));
    most.is_some_and(|most| most >= claims::request_of(claim))
        && topology.is_some_and(|topology| topology.is_ok_and(|topology| topology.matches(Some(target.labels))))
}

/// Whether volumes of the class can be made for a pod at `place`.
fn can_provision(class: &StorageClass, target: NodeLabels<'_>) -> bool {
    let mut terms = class.allowed_topologies.iter().flatten().peekable();
    class.provisioner != claims::NO_PROVISIONER
        && (terms.peek().is_none()
            || terms.any(|term| {
                // An empty term matches no node.
                let mut wishes = term.match_label_expressions.iter().flatten().peekable();
                wishes.peek().is_some()
                    && wishes.all(|wish| target.labels.get(&wish.key).is_some_and(|value| wish.values.contains(value)))
            }))
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        NAME
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::STORAGE | ClusterEvent::NODE_ADDED | ClusterEvent::NODE_LABELS
    }
}

impl PreFilter for VolumeBinding {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        if !pod.claims.is_empty() {
            state.put(self.look(pod)?);
        }
        Ok(None)
    }
}

impl Filter for VolumeBinding {
    fn filters(&self, state: &CycleState, _: &PodInfo) -> bool {
        state
            .get::<Wanted>()
            .is_some_and(|wanted| wanted.lacks_volume || !wanted.bound.is_empty() || !wanted.open.is_empty())
    }

    fn filter(&self, state: &CycleState, _: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(wanted) = state.get::<Wanted>() else { return Ok(()) };
        if wanted.lacks_volume {
            return Err(Rejection::unresolvable(
                "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)",
            ));
        }
        let out_of_reach = !wanted.bound.iter().all(|affinity| affinity.matches(&node.name, &node.labels));
        let conflict = out_of_reach.then_some("node(s) didn't match PersistentVolume's node affinity");
        let lacking = choose(wanted, NodeLabels { name: &node.name, labels: &node.labels }).err();
        let reasons: Reasons = conflict.into_iter().chain(lacking).map(Into::into).collect();
        if reasons.is_empty() { Ok(()) } else { Err(Rejection { reasons, unresolvable: true }) }
    }
}

impl Reserve for VolumeBinding {
    fn reserve(&self, state: &mut CycleState, pod: &PodInfo, node: &str) -> Result<(), Rejection> {
        let Some(wanted) = state.get::<Wanted>().filter(|wanted| !wanted.open.is_empty()) else { return Ok(()) };
        let lost = || Rejection::new(NONE_TO_BIND);
        let node = self.storage.nodes.get(&Key::cluster(node)).ok_or_else(lost)?;
        let labels = node.metadata.labels.clone().unwrap_or_default();
        let target = NodeLabels { name: node.metadata.name.as_deref().unwrap_or_default(), labels: &labels };
        let choice = choose(wanted, target).map_err(Rejection::new)?;
        let volumes = choice.0.iter().filter_map(|(_, volume)| volume.as_ref());
        self.given.lock().extend(volumes.map(|volume| (name_of(volume).to_owned(), pod.uid.clone())));
        state.put(choice);
        Ok(())
    }

    fn unreserve(&self, _: &CycleState, pod: &PodInfo, _: &str) {
        self.given.lock().retain(|_, uid| *uid != pod.uid);
    }
}

impl PreBind for VolumeBinding {
    fn pre_bind<'a>(
        &'a self,
        client: &'a kube::Client,
        state: &'a CycleState,
        pod: &'a PodInfo,
        node: &'a str,
    ) -> BoxFuture<'a, Result<(), BindError>> {
        async move {
            let Some(Choice(chosen)) = state.get::<Choice>() else { return Ok(()) };
            let mut is_news = false;
            for (claim, volume) in chosen {
                is_news |= write(client, claim, volume.as_deref(), node).await?;
            }
            let is_bound = |claim: &PersistentVolumeClaim| {
                let known = self.storage.claims.get(&Key::of(&claim.metadata));
                known.is_some_and(|known| known.metadata.uid == claim.metadata.uid && claims::is_bound(&known))
            };
            let mut changes = self.storage.claims.changes();
            let all = async {
                while !chosen.iter().all(|(claim, _)| is_bound(claim)) {
                    changes.changed().await;
                }
            };
            // A volume that an earlier attempt requested may take long or never come, so the pod does not block others
            // by waiting again.
            let wait = if is_news { limits::VOLUME_WAIT } else { std::time::Duration::ZERO };
            if clock::timeout(wait, all).await.is_err() {
                let reasons = "waiting for the volumes of the pod's claims".to_owned();
                return Err(BindError::Unready { plugin: NAME, reasons });
            }
            self.given.lock().retain(|_, uid| *uid != pod.uid);
            Ok(())
        }
        .boxed()
    }
}

/// Writes the choice for a PVC: `claimRef` on its PV, or the selected node on the PVC for provisioning. Returns false
/// if it was already written.
async fn write(
    client: &kube::Client,
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    node: &str,
) -> Result<bool, BindError> {
    match volume {
        Some(volume) if claims::is_reserved_for(volume, claim) => Ok(false),
        Some(volume) => {
            let metadata = json!({"uid": volume.metadata.uid, "resourceVersion": volume.metadata.resource_version,
                "annotations": {claims::BOUND_BY_CONTROLLER: "yes"}});
            let change = json!({"metadata": metadata, "spec": {"claimRef": reference(claim)}});
            patch::<PersistentVolume>(client, &Key::cluster(name_of(volume)), change).await
        }
        None if claims::annotation(&claim.metadata, claims::SELECTED_NODE).is_some() => Ok(false),
        None => {
            let metadata = json!({"uid": claim.metadata.uid, "resourceVersion": claim.metadata.resource_version,
                "annotations": {claims::SELECTED_NODE: node}});
            patch::<PersistentVolumeClaim>(client, &Key::of(&claim.metadata), json!({"metadata": metadata})).await
        }
    }
}

async fn patch<K: Reflected>(client: &kube::Client, key: &Key, change: Value) -> Result<bool, BindError> {
    let (patched, name) = (Object::of::<K>(client, key).patch(&Patch::Merge(&change)).await, &key.name);
    // Do not return an API error: a 404 for the volume would be taken to mean that the pod is gone.
    patched.map(|_| true).map_err(|error| BindError::Refused { plugin: NAME, reasons: format!("{name}: {error}") })
}

fn is_free(volume: &PersistentVolume) -> bool {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Available")
}

/// True if the event may help a pod that waits for volumes.
pub fn claim_helps(event: &ObjectEvent<PersistentVolumeClaim>) -> bool {
    match event {
        ObjectEvent::Added(_) => true,
        // This includes a PVC whose selected node was removed.
        ObjectEvent::Updated { old, new } => {
            let selected =
                |claim: &PersistentVolumeClaim| claims::annotation(&claim.metadata, claims::SELECTED_NODE).is_some();
            claims::is_bound(new) != claims::is_bound(old) || selected(old) && !selected(new)
        }
        ObjectEvent::Deleted(_) => false,
    }
}

/// True if the event may help a pod that waits for volumes: a PV was added or became available.
pub fn volume_helps(event: &ObjectEvent<PersistentVolume>) -> bool {
    match event {
        ObjectEvent::Added(_) => true,
        ObjectEvent::Updated { old, new } => is_free(new) && !is_free(old),
        ObjectEvent::Deleted(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct World(VolumeBinding, Snapshot);

    impl World {
        fn new(mode: &str, provisioner: &str) -> Self {
            let storage = Storage::detached();
            let class = json!({"metadata": {"name": "c"}, "provisioner": provisioner, "volumeBindingMode": mode});
            storage.classes.apply(serde_json::from_value(class).expect("a class"));
            for name in ["n1", "n2"] {
                let node = json!({"metadata": {"name": name, "labels": {"host": name}}});
                storage.nodes.apply(serde_json::from_value(node).expect("a node"));
            }
            Self(VolumeBinding::new(storage), Snapshot::default())
        }

        fn claim(&self, name: &str, more: Value) {
            let spec = json!({"storageClassName": "c", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            let claim = json!({"metadata": {"namespace": "a", "name": name, "uid": name}, "spec": spec});
            let claim = pintle_api::patch::merge(claim, &more).expect("merged");
            self.0.storage.claims.apply(serde_json::from_value(claim).expect("a claim"));
        }

        fn volume(&self, name: &str, node: &str) {
            let expression = json!({"key": "host", "operator": "In", "values": [node]});
            let volume = json!({"metadata": {"name": name}, "status": {"phase": "Available"}, "spec": {"storageClassName": "c",
                "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}}}});
            self.0.storage.volumes.apply(serde_json::from_value(volume).expect("a volume"));
        }

        /// The nodes that do for a pod with these claims, or why none does; takes the first.
        fn place(&self, pod: &str, claims: &[&str]) -> String {
            let volumes: Vec<_> = claims
                .iter()
                .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}))
                .collect();
            let pod = json!({"metadata": {"namespace": "a", "name": pod, "uid": pod}, "spec": {"containers": [], "volumes": volumes}});
            let pod = PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod")));
            let mut state = CycleState::default();
            if let Err(rejection) = self.0.pre_filter(&mut state, &pod, &self.1) {
                return rejection.reasons.join(" ");
            }
            let node = |name: &&str| NodeInfo {
                name: (*name).to_owned(),
                labels: Arc::new([("host".to_owned(), (*name).to_owned())].into()),
                ..NodeInfo::default()
            };
            let fits: Vec<&str> =
                ["n1", "n2"].into_iter().filter(|name| self.0.filter(&state, &pod, &node(name)).is_ok()).collect();
            if let Some(first) = fits.first() {
                self.0.reserve(&mut state, &pod, first).expect("reserved");
            }
            fits.join(" ")
        }
    }

    #[test]
    fn a_pod_waits_for_claims_that_others_bind() {
        let world = World::new("Immediate", "p");
        assert_eq!(world.place("p", &["data"]), "persistentvolumeclaim \"data\" not found");
        world.claim("data", json!({}));
        assert_eq!(world.place("p", &["data"]), "pod has unbound immediate PersistentVolumeClaims");
        world.volume("v", "n2");
        let bound = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "v"}});
        world.claim("data", bound);
        assert_eq!(world.place("p", &["data"]), "n2");
        assert_eq!(world.place("without", &[]), "n1 n2");
    }

    #[test]
    fn a_local_volume_needs_an_agent_and_a_clone_the_node_of_its_source() {
        let world = World::new("WaitForFirstConsumer", claims::LOCAL_PROVISIONER);
        world.claim("copy", json!({"spec": {"dataSource": {"kind": "PersistentVolumeClaim", "name": "data"}}}));
        assert!(world.place("p", &["copy"]).starts_with("waiting for persistentvolumeclaim \"data\""));
        let annotations = json!({claims::PROVISIONED_BY: claims::LOCAL_PROVISIONER, claims::LOCAL_NODE: "n2"});
        let volume = json!({"metadata": {"name": "v", "annotations": annotations}});
        world.0.storage.volumes.apply(serde_json::from_value(volume).expect("a volume"));
        let bound = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "v"}});
        world.claim("data", bound);
        assert_eq!(world.place("p", &["copy"]), "n2");

        let kubelet = json!({"metadata": {"name": "n2"}, "status": {"nodeInfo": {"kubeletVersion": "v1.36.3"}}});
        world.0.storage.nodes.apply(serde_json::from_value(kubelet).expect("a node"));
        world.claim("new", json!({}));
        assert_eq!(world.place("q", &["new"]), "n1");
    }

    #[test]
    fn no_two_pods_are_given_one_free_volume() {
        let world = World::new("WaitForFirstConsumer", claims::NO_PROVISIONER);
        world.claim("a", json!({}));
        world.claim("b", json!({}));
        world.volume("v1", "n1");
        assert_eq!(world.place("both", &["a", "b"]), "");
        assert_eq!(world.place("one", &["a"]), "n1");
        assert_eq!(world.place("two", &["b"]), "", "its volume is given away");
        world.volume("v2", "n2");
        assert_eq!(world.place("two", &["b"]), "n2");
    }

    #[test]
    fn a_volume_is_made_where_its_driver_has_room() {
        let world = World::new("WaitForFirstConsumer", "p");
        world.claim("data", json!({}));
        let storage = &world.0.storage;
        let driver = |tells: bool| json!({"metadata": {"name": "p"}, "spec": {"storageCapacity": tells}});
        storage.drivers.apply(serde_json::from_value(driver(false)).expect("a driver"));
        assert_eq!(world.place("p", &["data"]), "n1 n2");
        storage.drivers.apply(serde_json::from_value(driver(true)).expect("a driver"));
        assert_eq!(world.place("p", &["data"]), "");
        for (node, size) in [("n1", "500Mi"), ("n2", "2Gi")] {
            let topology = json!({"matchLabels": {"host": node}});
            let capacity = json!({"metadata": {"namespace": "a", "name": node}, "storageClassName": "c", "capacity": size, "nodeTopology": topology});
            storage.capacities.apply(serde_json::from_value(capacity).expect("a capacity"));
        }
        assert_eq!(world.place("p", &["data"]), "n2");
    }

    #[test]
    fn a_volume_is_made_where_the_pod_goes_first() {
        let world = World::new("WaitForFirstConsumer", "p");
        world.claim("data", json!({}));
        assert_eq!(world.place("p", &["data"]), "n1 n2");
        world.claim("data", json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n2"}}}));
        assert_eq!(world.place("p", &["data"]), "n2");
    }

    #[test]
    fn a_volume_is_made_only_in_the_allowed_topologies() {
        let world = World::new("WaitForFirstConsumer", "p");
        world.claim("data", json!({}));
        let term = |key: &str, value: &str| json!({"matchLabelExpressions": [{"key": key, "values": [value]}]});
        for (terms, want) in [
            (json!([]), "n1 n2"),
            (json!([term("host", "n2")]), "n2"),
            (json!([term("zone", "n2"), term("host", "n1")]), "n1"),
            (json!([{}]), ""),
        ] {
            let class = json!({"metadata": {"name": "c"}, "provisioner": "p",
                "volumeBindingMode": "WaitForFirstConsumer", "allowedTopologies": terms});
            world.0.storage.classes.apply(serde_json::from_value(class).expect("a class"));
            assert_eq!(world.place("p", &["data"]), want, "{terms}");
        }
    }

    #[test]
    fn only_the_largest_volume_of_the_claims_class_counts() {
        let world = World::new("WaitForFirstConsumer", "p");
        world.claim("data", json!({}));
        let storage = &world.0.storage;
        let driver = json!({"metadata": {"name": "p"}, "spec": {"storageCapacity": true}});
        storage.drivers.apply(serde_json::from_value(driver).expect("a driver"));
        for (class, largest, want) in [("c", "1Gi", "n1 n2"), ("c", "500Mi", ""), ("other", "1Gi", "")] {
            let capacity = json!({"metadata": {"namespace": "a", "name": "all"}, "storageClassName": class,
                "capacity": "9Gi", "maximumVolumeSize": largest, "nodeTopology": {}});
            storage.capacities.apply(serde_json::from_value(capacity).expect("a capacity"));
            assert_eq!(world.place("p", &["data"]), want, "{class} {largest}");
        }
    }
}
