//! Puts objects of any kind that a scheduler reads into the reflector of their kind.

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use pintle_client::reflector::Reflected;
use pintle_scheduler::framework::Sources;
use serde_json::Value;

use crate::Failure;

struct Kind {
    name: &'static str,
    ask: fn(&Sources),
    apply: fn(&Sources, Value) -> serde_json::Result<()>,
}

const fn kind<K: Reflected + Resource>() -> Kind {
    Kind {
        name: K::KIND,
        ask: |sources| drop(sources.of::<K>()),
        apply: |sources, object| serde_json::from_value(object).map(|object| sources.of::<K>().apply(object)),
    }
}

const KINDS: &[Kind] = &[
    kind::<Pod>(),
    kind::<Node>(),
    kind::<Namespace>(),
    kind::<Service>(),
    kind::<ReplicationController>(),
    kind::<ReplicaSet>(),
    kind::<StatefulSet>(),
    kind::<PodDisruptionBudget>(),
    kind::<PodGroup>(),
    kind::<PersistentVolume>(),
    kind::<PersistentVolumeClaim>(),
    kind::<StorageClass>(),
    kind::<CSINode>(),
    kind::<CSIDriver>(),
    kind::<CSIStorageCapacity>(),
    kind::<VolumeAttachment>(),
];

/// Starts the reflector of every kind. Its first list would wipe out what was applied before.
pub fn start_reflectors(sources: &Sources) {
    KINDS.iter().for_each(|kind| (kind.ask)(sources));
}

pub fn apply(sources: &Sources, objects: Vec<Value>) -> Result<(), Failure> {
    for object in objects {
        let kind = KINDS.iter().find(|kind| object["kind"] == kind.name);
        (kind.ok_or_else(|| format!("no reflector for the kind {}", object["kind"]))?.apply)(sources, object)?;
    }
    Ok(())
}
