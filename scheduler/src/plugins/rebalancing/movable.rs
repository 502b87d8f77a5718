//! Decides which pods may be moved at all. Reads the reflectors, because a pod in a snapshot does not show whether it
//! is ready now.
//!
//! In doubt, a pod stays.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec, ReplicationController, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pintle_client::object::controller_of;
use pintle_client::{Index, Key, SharedReflector};
use pintle_rules::pod_view::PodView;

use crate::framework::Sources;

/// `"false"` keeps a pod where it is; `"true"` lets it go though it has data on its node.
const REBALANCE: &str = "pintle.io/rebalance";
const MIRROR: &str = "kubernetes.io/config.mirror";
/// The priority of `system-cluster-critical`.
const CRITICAL: i32 = 2_000_000_000;

pub struct Workloads {
    pods: SharedReflector<PodView>,
    owned: Index<PodView>,
    replica_sets: SharedReflector<ReplicaSet>,
    stateful_sets: SharedReflector<StatefulSet>,
    controllers: SharedReflector<ReplicationController>,
}

impl Workloads {
    pub fn of(sources: &Sources) -> Self {
        let pods = sources.pods();
        let owned = Index::by_controller(&pods);
        Self { pods, owned, replica_sets: sources.of(), stateful_sets: sources.of(), controllers: sources.of() }
    }

    pub fn pod(&self, key: &Key) -> Option<Arc<PodView>> {
        self.pods.get(key)
    }

    /// True if `owner` has all its pods, all are ready, and its template leaves the node of a new pod to the scheduler.
    pub fn is_complete(&self, namespace: &str, owner: &OwnerReference) -> bool {
        let Some(replicas) = self.replicas(namespace, owner) else { return false };
        let mut pods = self.owned.get(&owner.uid);
        pods.retain(|pod| pod.metadata.namespace.as_deref() == Some(namespace) && !pod.is_finished());
        usize::try_from(replicas) == Ok(pods.len()) && pods.iter().all(|pod| pod.is_ready() && pod.is_active())
    }

    fn replicas(&self, namespace: &str, owner: &OwnerReference) -> Option<i32> {
        let key = Key::new(namespace, &owner.name);
        let read = |meta: &ObjectMeta, replicas: Option<i32>, template: Option<&PodTemplateSpec>| {
            let is_free = template?.spec.as_ref()?.node_name.as_deref().is_none_or(str::is_empty);
            let lives = meta.uid.as_ref() == Some(&owner.uid) && meta.deletion_timestamp.is_none();
            (is_free && lives).then_some(replicas.unwrap_or(1))
        };
        match owner.kind.as_str() {
            "ReplicaSet" => {
                let set = self.replica_sets.get(&key)?;
                set.spec.as_ref().and_then(|spec| read(&set.metadata, spec.replicas, spec.template.as_ref()))
            }
            "StatefulSet" => {
                let set = self.stateful_sets.get(&key)?;
                set.spec.as_ref().and_then(|spec| read(&set.metadata, spec.replicas, Some(&spec.template)))
            }
            "ReplicationController" => {
                let set = self.controllers.get(&key)?;
                set.spec.as_ref().and_then(|spec| read(&set.metadata, spec.replicas, spec.template.as_ref()))
            }
            _ => None,
        }
    }
}

/// The controller of `pod`, if it is of a kind that recreates pods.
pub fn owner_of(pod: &Pod) -> Option<&OwnerReference> {
    let owner = controller_of(&pod.metadata)?;
    matches!(owner.kind.as_str(), "ReplicaSet" | "StatefulSet" | "ReplicationController").then_some(owner)
}

/// True if nothing about the pod itself keeps it on its node. Only a whole pod shows all its volumes.
pub fn may_go(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let annotation = |key| pod.metadata.annotations.as_ref().and_then(|all| all.get(key)).map(String::as_str);
    let is_local =
        |volume: &Volume| volume.empty_dir.is_some() || volume.host_path.is_some() || volume.ephemeral.is_some();
    let has_devices = spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty())
        || pod.status.as_ref().is_some_and(|status| status.extended_resource_claim_status.is_some());
    let is_willing = match annotation(REBALANCE) {
        None => !spec.volumes.iter().flatten().any(is_local),
        Some(wish) => wish == "true",
    };
    is_willing
        && is_ready(pod)
        && !has_devices
        && owner_of(pod).is_some()
        && annotation(MIRROR).is_none()
        && spec.scheduling_group.is_none()
        && spec.priority.unwrap_or(0) < CRITICAL
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
