//! VolumeRestrictions: disks that two pods on a node cannot share, and `ReadWriteOncePod` PVCs, which only one pod in
//! the cluster may use.
//!
//! Invariant: both rejections are made per node and end with the other pod, so that preemption can help.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Volume};
use pintle_client::{Key, SharedReflector};
use serde_json::Value;

use super::Storage;
use crate::field::Field;
use crate::framework::{Change, ClusterEvent, CycleState, Filter, Plugin, Points, PreFilter, Rejection, Sources};
use crate::state::{NodeInfo, PodInfo, Snapshot};

const IN_USE: &str =
    "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";

pub struct VolumeRestrictions {
    claims: SharedReflector<PersistentVolumeClaim>,
}

/// Cycle state, present if the pod has a volume that it cannot share.
#[derive(Clone)]
struct Exclusive {
    has_disks: bool,
    /// Its PVCs with the access mode `ReadWriteOncePod`.
    claims: Arc<BTreeSet<Key>>,
    /// How often other pods use one of them.
    uses: i64,
}

impl VolumeRestrictions {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        let plugin = Arc::new(Self { claims: Storage::from(sources).claims });
        Ok(Points { pre_filter: Some(plugin.clone()), filter: Some(plugin), ..Points::default() })
    }
}

impl Plugin for VolumeRestrictions {
    fn name(&self) -> &'static str {
        "VolumeRestrictions"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED | ClusterEvent::POD_GONE | ClusterEvent::STORAGE
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        let Some(gone) = change.pod.filter(|_| change.event == ClusterEvent::POD_GONE) else { return true };
        share_a_disk(pod, gone) || gone.claims.iter().any(|claim| pod.claims.contains(claim))
    }
}

impl PreFilter for VolumeRestrictions {
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        snapshot: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        let mut claims = BTreeSet::new();
        for found in named_claims(pod, &self.claims) {
            let claim = found?;
            let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
            if modes.any(|mode| mode == "ReadWriteOncePod") {
                claims.insert(Key::of(&claim.metadata));
            }
        }
        let has_disks = disks(pod).next().is_some();
        if has_disks || !claims.is_empty() {
            let users = claims.iter().filter_map(|claim| snapshot.pods.users_of(claim));
            let uses = users.flat_map(|counts| counts.values()).map(|count| i64::from(*count)).sum();
            state.put(Exclusive { has_disks, claims: Arc::new(claims), uses });
        }
        Ok(None)
    }

    fn moved(&self, state: &mut CycleState, _: &PodInfo, other: &PodInfo, _: &NodeInfo, by: i64) {
        let Some(Exclusive { claims, uses, .. }) = state.get_mut() else { return };
        *uses += other.claims.iter().filter(|claim| claims.contains(claim)).map(|_| by).sum::<i64>();
    }
}

impl Filter for VolumeRestrictions {
    fn filters(&self, state: &CycleState, _: &PodInfo) -> bool {
        state.get::<Exclusive>().is_some()
    }

    fn filter(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let Some(exclusive) = state.get::<Exclusive>() else { return Ok(()) };
        if exclusive.has_disks && node.pods.iter().any(|other| share_a_disk(pod, other)) {
            return Err(Rejection::new("node(s) had no available disk"));
        }
        if exclusive.uses > 0 { Err(Rejection::new(IN_USE)) } else { Ok(()) }
    }
}

/// The PVCs that the volumes of `pod` name, with a rejection for each that is missing. Ephemeral PVCs are not included.
pub(super) fn named_claims<'a>(
    pod: &'a PodInfo,
    claims: &'a SharedReflector<PersistentVolumeClaim>,
) -> impl Iterator<Item = Result<Arc<PersistentVolumeClaim>, Rejection>> {
    volumes(pod).filter_map(|volume| volume.persistent_volume_claim.as_ref()).map(|source| {
        let name = &source.claim_name;
        let claim = claims.get(&Key::new(&pod.key.namespace, name));
        claim.ok_or_else(|| Rejection::unresolvable(format!("persistentvolumeclaim {name:?} not found")))
    })
}

fn volumes(pod: &PodInfo) -> impl Iterator<Item = &Volume> {
    pod.spec().into_iter().flat_map(|spec| spec.volumes.iter().flatten())
}

fn disks(pod: &PodInfo) -> impl Iterator<Item = &Volume> {
    volumes(pod).filter(|volume| {
        volume.gce_persistent_disk.is_some()
            || volume.aws_elastic_block_store.is_some()
            || volume.iscsi.is_some()
            || volume.rbd.is_some()
    })
}

fn share_a_disk(pod: &PodInfo, other: &PodInfo) -> bool {
    disks(other).any(|theirs| disks(pod).any(|ours| conflict(ours, theirs)))
}

/// True if both are the same disk and one of them writes to it. An AWS EBS disk cannot even be shared by readers.
fn conflict(a: &Volume, b: &Volume) -> bool {
    fn both<T>(a: &Option<T>, b: &Option<T>, test: impl Fn(&T, &T) -> bool) -> bool {
        a.as_ref().zip(b.as_ref()).is_some_and(|(a, b)| test(a, b))
    }
    let written = |a: Option<bool>, b: Option<bool>| a != Some(true) || b != Some(true);
    both(&a.gce_persistent_disk, &b.gce_persistent_disk, |a, b| {
        a.pd_name == b.pd_name && written(a.read_only, b.read_only)
    }) || both(&a.aws_elastic_block_store, &b.aws_elastic_block_store, |a, b| a.volume_id == b.volume_id)
        || both(&a.iscsi, &b.iscsi, |a, b| a.iqn == b.iqn && written(a.read_only, b.read_only))
        || both(&a.rbd, &b.rbd, |a, b| {
            (&a.pool, &a.image) == (&b.pool, &b.image)
                && written(a.read_only, b.read_only)
                && !BTreeSet::from_iter(&a.monitors).is_disjoint(&b.monitors.iter().collect())
        })
}
