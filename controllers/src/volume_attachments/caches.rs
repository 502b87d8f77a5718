//! Finds in the caches which disks a node needs and has, and which nodes have a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use kube::ResourceExt;
use pintle_client::attachments::parse_unique_name;
use pintle_client::reflector::Quarantined;
use pintle_client::{Index, Key, Reflectors, SharedReflector};
use pintle_rules::claims::{self};
use pintle_rules::pod_view::PodView;

use super::disk;
use super::plan::{self, Need, NodeVolumes};
use crate::runtime::pods::is_terminated;
use crate::runtime::{Intake, dependencies};

pub(super) struct Caches {
    reflectors: Reflectors,
    pub nodes: SharedReflector<Node>,
    pub attachments: SharedReflector<VolumeAttachment>,
    volumes: SharedReflector<PersistentVolume>,
    claims: SharedReflector<PersistentVolumeClaim>,
    drivers: SharedReflector<CSIDriver>,
    /// Only the pods that may need an attachment.
    pods_by_node: Index<PodView>,
    pods_by_claim: Index<PodView>,
    volumes_by_disk: Index<PersistentVolume>,
    nodes_by_disk: Index<Node>,
    attachments_by_node: Index<VolumeAttachment>,
    attachments_by_volume: Index<VolumeAttachment>,
    depends_on: Box<dyn Fn(&Key, &Quarantined) -> bool + Send + Sync>,
}

impl Caches {
    pub fn new(reflectors: &Reflectors) -> Self {
        let pods = reflectors.of::<PodView>();
        let nodes = reflectors.of::<Node>();
        let volumes = reflectors.of::<PersistentVolume>();
        let attachments = reflectors.of::<VolumeAttachment>();
        let listed = |node: &Node| plan::listed(node).iter().map(|entry| entry.name.clone()).collect::<Vec<_>>();
        Self {
            pods_by_node: Index::new(&pods, node_of),
            pods_by_claim: Index::new(&pods, |pod| pod.claims().into_keys().map(|claim| claim.to_string())),
            volumes_by_disk: Index::new(&volumes, disk::of_persistent),
            nodes_by_disk: Index::new(&nodes, listed),
            attachments_by_node: Index::new(&attachments, |one| [one.spec.node_name.clone()]),
            attachments_by_volume: Index::new(&attachments, |one| one.spec.source.persistent_volume_name.clone()),
            depends_on: Box::new(dependencies::user_of_volume(reflectors)),
            claims: reflectors.of(),
            drivers: reflectors.of(),
            reflectors: reflectors.clone(),
            nodes,
            attachments,
            volumes,
        }
    }

    /// Enqueues the nodes whose volumes a change may affect.
    pub fn watch(self: &Arc<Self>, intake: &Intake) {
        intake.mapped(&self.reflectors.of::<PodView>(), |pod| node_of(pod).map(Key::cluster));
        intake.mapped(&self.attachments, |attachment| [Key::cluster(attachment.spec.node_name.clone())]);

        let caches = Arc::clone(self);
        intake.mapped(&self.nodes, move |node| caches.has_volumes(node).then(|| Key::of(&node.metadata)));
        let caches = Arc::clone(self);
        intake.mapped(&self.claims, move |claim| caches.nodes_using(&Key::of(&claim.metadata)));
        let caches = Arc::clone(self);
        intake.mapped(&self.volumes, move |volume| {
            claim_of(volume).map(|claim| caches.nodes_using(&claim)).unwrap_or_default()
        });
        let caches = Arc::clone(self);
        intake.mapped(&self.drivers, move |_| caches.nodes_with_volumes());
    }

    pub fn nodes_with_volumes(&self) -> Vec<Key> {
        let nodes = self.nodes.list().into_iter().filter(|node| self.has_volumes(node));
        let mut keys: BTreeSet<Key> = nodes.map(|node| Key::of(&node.metadata)).collect();
        keys.extend(self.attachments.list().iter().map(|one| Key::cluster(one.spec.node_name.clone())));
        keys.into_iter().collect()
    }

    fn has_volumes(&self, node: &Node) -> bool {
        let name = node.name_any();
        self.pods_by_node.count(&name) + self.attachments_by_node.count(&name) + plan::listed(node).len() > 0
            || node.annotations().contains_key(super::CHECKPOINT)
    }

    fn nodes_using(&self, claim: &Key) -> Vec<Key> {
        self.pods_by_claim.get(&claim.to_string()).iter().filter_map(|pod| node_of(pod).map(Key::cluster)).collect()
    }

    /// The nodes to which `disk` is attached through any PV, including unfinished attaches and detaches.
    pub fn holders(&self, disk: &str) -> BTreeSet<String> {
        let mut nodes: BTreeSet<String> = self.nodes_by_disk.get(disk).iter().map(|node| node.name_any()).collect();
        for volume in self.volumes_by_disk.get(disk) {
            let attachments = self.attachments_by_volume.get(&volume.name_any());
            nodes.extend(attachments.iter().map(|attachment| attachment.spec.node_name.clone()));
        }
        nodes
    }

    pub fn volumes_of(&self, node: &Node) -> NodeVolumes {
        let name = node.name_any();
        let (needs, unresolved) = self.needs_of(&name);
        let mut found = NodeVolumes { needs, ..NodeVolumes::default() };

        let listed = plan::listed(node).iter().map(|entry| &entry.name);
        found.unneeded.extend(listed.clone().filter(|entry| disk::is_in_tree(entry)).cloned());
        for known in listed.chain(found.needs.values().map(|need| &need.disk)) {
            if self.volumes_by_disk.get(known).iter().any(|volume| self.is_uncertain(&volume.name_any(), &unresolved)) {
                found.uncertain.insert(disk::attachment_id(known, &name));
            }
        }

        for attachment in self.attachments_by_node.get(&name) {
            let id = attachment.name_any();
            if let Some(volume) = &attachment.spec.source.persistent_volume_name {
                if self.is_uncertain(volume, &unresolved) {
                    found.uncertain.insert(id.clone());
                }
                // An imported cluster may have attachments of PVs that upstream translates to CSI.
                let is_known_type =
                    self.volumes.get(&Key::cluster(volume)).is_none_or(|volume| disk::of_persistent(&volume).is_some());
                if is_known_type && plan::is_generated_name(&id) && attachment.metadata.deletion_timestamp.is_none() {
                    found.unneeded.insert(id.clone());
                }
            }
            found.attachments.insert(id, attachment);
        }

        found.unneeded.retain(|id| !found.needs.contains_key(id) && !found.uncertain.contains(id));
        found
    }

    /// The disks that the node's pods need, by attachment id, and their PVCs that lead to no PV.
    pub fn needs_of(&self, node: &str) -> (BTreeMap<String, Need>, Vec<Key>) {
        let mut needs: BTreeMap<String, Need> = BTreeMap::new();
        let mut unresolved = Vec::new();
        for pod in self.pods_by_node.get(node) {
            let mut add = |disk: Option<String>, volume: String, is_exclusive: bool| {
                let Some(disk) = disk.filter(|disk| self.requires_attach(disk)) else { return };
                let id = disk::attachment_id(&disk, node);
                let need = needs.entry(id).or_insert(Need { disk, volume, is_exclusive, pods: Vec::new() });
                need.is_exclusive |= is_exclusive;
                need.pods.push(Arc::clone(&pod));
            };

            for volume in pod.volumes() {
                add(disk::of_inline(volume), volume.name.clone(), false);
            }
            for (claim, is_ephemeral) in pod.claims() {
                match self.bound_volume(&claim, is_ephemeral, &pod) {
                    Some(volume) => add(disk::of_persistent(&volume), volume.name_any(), plan::is_exclusive(&volume)),
                    None => unresolved.push(claim),
                }
            }
        }
        (needs, unresolved)
    }

    fn bound_volume(&self, claim: &Key, is_ephemeral: bool, pod: &PodView) -> Option<Arc<PersistentVolume>> {
        let claim = self.claims.get(claim).filter(|claim| !is_ephemeral || pod.controls(&claim.metadata))?;
        let volume = self.volumes.get(&Key::cluster(claims::volume_name(&claim)?))?;
        let is_bound = claim.status.as_ref()?.phase.as_deref() == Some("Bound");
        (is_bound && claims::is_reserved_for(&volume, &claim)).then_some(volume)
    }

    fn requires_attach(&self, disk: &str) -> bool {
        let driver = parse_unique_name(disk).and_then(|(driver, _)| self.drivers.get(&Key::cluster(driver)));
        driver.is_none_or(|driver| driver.spec.attach_required != Some(false))
    }

    /// True if the PV may belong to one of the `unresolved` PVCs, or depends on a quarantined object.
    fn is_uncertain(&self, volume: &str, unresolved: &[Key]) -> bool {
        let key = Key::cluster(volume);
        let cached = self.volumes.get(&key);
        let may_own = |claim: &Key| match (&cached, self.claims.get(claim)) {
            (Some(cached), _) if claim_of(cached).as_ref() == Some(claim) => true,
            (_, Some(claim)) => claims::volume_name(&claim) == Some(volume),
            (cached, None) => cached.is_none(),
        };
        unresolved.iter().any(may_own)
            || self.reflectors.quarantined().iter().any(|other| (self.depends_on)(&key, other))
    }
}

/// The node of a pod that may need an attachment.
fn node_of(pod: &PodView) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let has_disk = spec.volumes.iter().any(|volume| {
        volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some() || disk::of_inline(volume).is_some()
    });
    if !has_disk || is_terminated(pod) {
        return None;
    }
    pod.node().map(str::to_owned)
}

fn claim_of(volume: &PersistentVolume) -> Option<Key> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(claim.namespace.clone()?, claim.name.clone()?))
}
