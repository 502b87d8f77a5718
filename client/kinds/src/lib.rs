//! Compiles the JSON codecs and reflectors of the kinds that several crates use, once for all of them.
//!
//! rustc compiles a generic function again in every crate that uses it, unless a dependency has it already. Crates that
//! are optimised for size reuse any such function; the others only those marked `#[inline(never)]`. A crate opts in
//! with `use pintle_kinds as _`. Leaving a kind out of the list costs only build time and binary size
//! (docs/internals/adr/0037-code-is-compiled-once.md).

use std::hint::black_box;

use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Secret, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass, VolumeAttachment};
use pintle_client::{PodView, Reflectors, json};

macro_rules! instantiate {
    ($($kind:ty),+ $(,)?) => {$(
        black_box(Reflectors::selected::<$kind> as fn(_, _) -> _);
        black_box(json::decode::<$kind> as fn(_) -> _);
        black_box(serde_json::to_vec::<$kind> as fn(_) -> _);
    )+};
}

/// Never called: naming the functions makes rustc compile them here, and the linker drops those that nobody uses.
#[inline(never)]
pub fn instantiate() {
    black_box(Reflectors::selected::<PodView> as fn(_, _) -> _);
    black_box(json::decode::<PodView> as fn(_) -> _);
    instantiate![
        CSIDriver,
        ConfigMap,
        EndpointSlice,
        Ingress,
        IngressClass,
        Job,
        Namespace,
        NetworkPolicy,
        Node,
        PersistentVolume,
        PersistentVolumeClaim,
        Pod,
        PodDisruptionBudget,
        PodGroup,
        ReplicaSet,
        ReplicationController,
        ResourceClaim,
        Secret,
        Service,
        StatefulSet,
        StorageClass,
        VolumeAttachment,
    ];
}
