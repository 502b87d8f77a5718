//! VolumeZone: a PV whose labels name zones or regions is used only there.
//!
//! A node without any such label accepts every volume, as in a single-zone cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use pintle_client::{Key, ObjectEvent, SharedReflector};
use pintle_rules::claims::{class_of_claim, volume_name, waits_for_consumer};
use serde_json::Value;

use super::Storage;
use super::volume_restrictions::named_claims;
use crate::field::Field;
use crate::framework::{ClusterEvent, CycleState, Filter, Plugin, Points, PreFilter, Rejection, Sources};
use crate::state::{NodeInfo, PodInfo, Snapshot};

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";

/// The PV labels that are checked, each with the fallback label for a node that lacks it.
const LABELS: [(&str, &str); 4] = [
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
    (ZONE, ZONE),
    (REGION, REGION),
];

pub struct VolumeZone {
    claims: SharedReflector<PersistentVolumeClaim>,
    volumes: SharedReflector<PersistentVolume>,
    classes: SharedReflector<StorageClass>,
}

/// Cycle state: for each of [`LABELS`], the values that all of the pod's PVs allow. Present if any PV has such a label.
#[derive(Clone)]
struct Zones(Arc<[Option<BTreeSet<String>>; 4]>);

impl VolumeZone {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        let plugin = sources.shared(|| {
            let (Storage { claims, volumes, classes, .. }, waker) = (Storage::from(sources), sources.waker());
            volumes.on_event(move |event| {
                if matches!(event, ObjectEvent::Updated { old, new } if old.metadata.labels != new.metadata.labels) {
                    waker.wake(ClusterEvent::STORAGE);
                }
            });
            Arc::new(Self { claims, volumes, classes })
        });
        Ok(Points { pre_filter: Some(plugin.clone()), filter: Some(plugin), ..Points::default() })
    }

    /// Returns the PVC's PV, or `None` if it is bound only after the node is chosen (`WaitForFirstConsumer`).
    fn volume_of(&self, claim: &PersistentVolumeClaim) -> Result<Option<Arc<PersistentVolume>>, String> {
        if let Some(name) = volume_name(claim) {
            let volume = self.volumes.get(&Key::cluster(name));
            return volume.map(Some).ok_or_else(|| format!("persistentvolume {name:?} not found"));
        }
        let name = class_of_claim(claim);
        match self.classes.get(&Key::cluster(name)) {
            _ if name.is_empty() => Err("PersistentVolumeClaim had no pv name and storageClass name".to_owned()),
            None => Err(format!("storageclass.storage.k8s.io {name:?} not found")),
            Some(class) if waits_for_consumer(&class) => Ok(None),
            Some(_) => Err("PersistentVolume had no name".to_owned()),
        }
    }
}

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        "VolumeZone"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED | ClusterEvent::NODE_LABELS | ClusterEvent::STORAGE
    }
}

impl PreFilter for VolumeZone {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        let mut zones: [Option<BTreeSet<String>>; 4] = Default::default();
        for claim in named_claims(pod, &self.claims) {
            let Some(volume) = self.volume_of(&*claim?).map_err(Rejection::unresolvable)? else { continue };
            for ((label, _), allowed) in LABELS.iter().zip(&mut zones) {
                let Some(values) = listed(&volume, label) else { continue };
                *allowed = Some(allowed.take().map_or_else(|| values.clone(), |before| &before & &values));
            }
        }
        if zones.iter().any(Option::is_some) {
            state.put(Zones(Arc::new(zones)));
        }
        Ok(None)
    }
}

/// Splits a label of `volume` at `__`. A list with an empty element is ignored.
fn listed(volume: &PersistentVolume, label: &str) -> Option<BTreeSet<String>> {
    let values = volume.metadata.labels.as_ref()?.get(label)?.split("__");
    values.map(|value| (!value.is_empty()).then(|| value.to_owned())).collect()
}

impl Filter for VolumeZone {
    fn filters(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Zones>().is_some()
    }

    fn filter(&self, state: &CycleState, _: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(Zones(zones)) = state.get() else { return Ok(()) };
        let is_inside = LABELS.iter().zip(zones.iter()).all(|((label, newer), allowed)| {
            let value = || node.labels.get(*label).or_else(|| node.labels.get(*newer));
            allowed.as_ref().is_none_or(|allowed| value().is_some_and(|value| allowed.contains(value)))
        });
        if is_inside || LABELS.iter().all(|(label, _)| !node.labels.contains_key(*label)) {
            return Ok(());
        }
        Err(Rejection::unresolvable("node(s) had no available volume zone"))
    }
}
