//! Internal. The pod of a server's controllers, scheduler, collector and dashboard: the fields that say where it may
//! run, what it takes and what state it is in (docs/internals/adr/0089).
//!
//! Fields have the API's names. All others are skipped while decoding. A view cannot be serialized, because writing it
//! would remove them: write with a patch.

mod convert;
mod decode;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Affinity, ContainerPort, ContainerRestartRule, ContainerState, Pod, PodCondition, PodExtendedResourceClaimStatus,
    PodIP, PodResourceClaim, PodResourceClaimStatus, PodSchedulingGate, PodSchedulingGroup, ResourceRequirements,
    Toleration, TopologySpreadConstraint, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use serde::{Deserialize, Serialize};

pub use self::decode::is_storage;
use self::decode::or_default;
use crate::Key;
use crate::claims::{claim_name, claims_in};

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "decode::Decoded")]
pub struct PodView {
    /// Without `managedFields`, and without the scheduler's explanation of the placement.
    pub metadata: ObjectMeta,
    pub spec: Option<SpecView>,
    pub status: Option<StatusView>,
}

/// The parts behind an `Arc` are large, and usually equal among replicas: see [`PodView::share_with`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SpecView {
    pub active_deadline_seconds: Option<i64>,
    pub affinity: Option<Arc<Affinity>>,
    #[serde(deserialize_with = "or_default")]
    pub containers: Arc<[ContainerView]>,
    pub host_network: Option<bool>,
    pub host_users: Option<bool>,
    pub hostname: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub init_containers: Arc<[ContainerView]>,
    pub node_name: Option<String>,
    pub node_selector: Option<Arc<BTreeMap<String, String>>>,
    pub overhead: Option<BTreeMap<String, Quantity>>,
    pub preemption_policy: Option<String>,
    pub priority: Option<i32>,
    pub resource_claims: Option<Vec<PodResourceClaim>>,
    pub resources: Option<Box<ResourceRequirements>>,
    pub scheduler_name: Option<String>,
    pub scheduling_gates: Option<Vec<PodSchedulingGate>>,
    pub scheduling_group: Option<PodSchedulingGroup>,
    pub subdomain: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub tolerations: Arc<[Toleration]>,
    #[serde(deserialize_with = "or_default")]
    pub topology_spread_constraints: Arc<[TopologySpreadConstraint]>,
    /// Without those that a node creates from nothing, from API objects or from its own files.
    #[serde(deserialize_with = "decode::storage_volumes")]
    pub volumes: Arc<[Volume]>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerView {
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    pub image: Option<String>,
    pub ports: Option<Box<[ContainerPort]>>,
    pub resources: Option<ResourceRequirements>,
    pub restart_policy: Option<String>,
    pub restart_policy_rules: Option<Vec<ContainerRestartRule>>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StatusView {
    /// This and `resources` are kept only with pod-level resources. Otherwise they repeat the containers' totals.
    pub allocated_resources: Option<BTreeMap<String, Quantity>>,
    pub conditions: Option<Vec<PodCondition>>,
    pub container_statuses: Option<Vec<ContainerStatusView>>,
    pub ephemeral_container_statuses: Option<Vec<ContainerStatusView>>,
    pub extended_resource_claim_status: Option<Box<PodExtendedResourceClaimStatus>>,
    pub init_container_statuses: Option<Vec<ContainerStatusView>>,
    pub nominated_node_name: Option<String>,
    pub phase: Option<String>,
    #[serde(rename = "podIP")]
    pub pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pub pod_ips: Option<Vec<PodIP>>,
    pub qos_class: Option<String>,
    pub reason: Option<String>,
    pub resource_claim_statuses: Option<Vec<PodResourceClaimStatus>>,
    pub resources: Option<Box<ResourceRequirements>>,
    pub start_time: Option<Time>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerStatusView {
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    /// This and `resources` are kept only during a resize. Otherwise they repeat the spec.
    pub allocated_resources: Option<BTreeMap<String, Quantity>>,
    pub last_state: Option<Box<ContainerState>>,
    #[serde(deserialize_with = "or_default")]
    pub ready: bool,
    pub resources: Option<Box<ResourceRequirements>>,
    #[serde(deserialize_with = "or_default")]
    pub restart_count: i32,
    pub state: Option<Box<ContainerState>>,
}

impl PodView {
    /// The node that the pod is bound to.
    pub fn node(&self) -> Option<&str> {
        self.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
    }

    pub fn phase(&self) -> &str {
        self.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
    }

    /// True if the pod has ended for good.
    pub fn is_finished(&self) -> bool {
        matches!(self.phase(), "Succeeded" | "Failed")
    }

    /// True if the pod counts towards its owner's replicas.
    pub fn is_active(&self) -> bool {
        !self.is_finished() && self.metadata.deletion_timestamp.is_none()
    }

    pub fn condition(&self, kind: &str) -> Option<&PodCondition> {
        self.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
    }

    pub fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(|condition| condition.status == "True")
    }

    /// When the pod last became ready; `None` while it is not.
    pub fn ready_since(&self) -> Option<Timestamp> {
        let ready = self.condition("Ready").filter(|condition| condition.status == "True")?;
        ready.last_transition_time.as_ref().map(|time| time.0)
    }

    /// The number of the port called `name`, in an app container or a sidecar.
    pub fn named_port(&self, name: &str, protocol: &str) -> Option<i32> {
        let spec = self.spec.as_ref()?;
        let sidecars = spec.init_containers.iter().filter(|container| container.is_sidecar());
        let mut ports = spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
        let found = ports
            .find(|port| port.name.as_deref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol);
        found.map(|port| port.container_port)
    }

    pub fn volumes(&self) -> &[Volume] {
        self.spec.as_ref().map_or(&[], |spec| &spec.volumes)
    }

    /// The name of the PVC behind one of the pod's volumes.
    pub fn claim_of(&self, volume: &Volume) -> Option<String> {
        claim_name(&self.metadata, volume)
    }

    /// The pod's PVCs. The value is true for those of generic ephemeral volumes.
    pub fn claims(&self) -> BTreeMap<Key, bool> {
        claims_in(&self.metadata, self.volumes())
    }

    /// Whether the pod is the controller of the object with `metadata`, such as the PVC of an ephemeral volume.
    pub fn controls(&self, metadata: &ObjectMeta) -> bool {
        crate::controller_of(metadata).is_some_and(|owner| Some(&owner.uid) == self.metadata.uid.as_ref())
    }

    /// Frees those large parts of the spec that `other` has too, and refers to its copies.
    pub fn share_with(&mut self, other: &Self) {
        let (Some(own), Some(other)) = (&mut self.spec, &other.spec) else { return };
        share(&mut own.containers, &other.containers);
        share(&mut own.init_containers, &other.init_containers);
        share(&mut own.tolerations, &other.tolerations);
        share(&mut own.topology_spread_constraints, &other.topology_spread_constraints);
        share(&mut own.volumes, &other.volumes);
        if let (Some(own), Some(other)) = (&mut own.affinity, &other.affinity) {
            share(own, other);
        }
        if let (Some(own), Some(other)) = (&mut own.node_selector, &other.node_selector) {
            share(own, other);
        }
    }
}

fn share<T: PartialEq + ?Sized>(own: &mut Arc<T>, other: &Arc<T>) {
    if own == other {
        *own = Arc::clone(other);
    }
}

impl ContainerView {
    /// For an init container: whether it keeps running beside the app containers.
    pub fn is_sidecar(&self) -> bool {
        self.restart_policy.as_deref() == Some("Always")
    }
}

impl Resource for PodView {
    const API_VERSION: &'static str = Pod::API_VERSION;
    const GROUP: &'static str = Pod::GROUP;
    const KIND: &'static str = Pod::KIND;
    const VERSION: &'static str = Pod::VERSION;
    const URL_PATH_SEGMENT: &'static str = Pod::URL_PATH_SEGMENT;
    type Scope = NamespaceResourceScope;
}

impl Metadata for PodView {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests;
