//! Decodes a view, and drops what only repeats other fields.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerState, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use serde::{Deserialize, Deserializer};

use super::{ContainerStatusView, ContainerView, PodView, SpecView, StatusView};
use crate::placement::PLACEMENT;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Decoded {
    #[serde(deserialize_with = "or_default")]
    metadata: Metadata,
    spec: Option<SpecView>,
    status: Option<StatusView>,
}

/// `ObjectMeta` without `managedFields`, which are often half of a pod, and slow to decode.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    annotations: Option<BTreeMap<String, String>>,
    creation_timestamp: Option<Time>,
    deletion_grace_period_seconds: Option<i64>,
    deletion_timestamp: Option<Time>,
    finalizers: Option<Vec<String>>,
    generate_name: Option<String>,
    generation: Option<i64>,
    labels: Option<BTreeMap<String, String>>,
    name: Option<String>,
    namespace: Option<String>,
    owner_references: Option<Vec<OwnerReference>>,
    resource_version: Option<String>,
    uid: Option<String>,
}

impl From<Decoded> for PodView {
    fn from(Decoded { metadata, spec, status }: Decoded) -> Self {
        let metadata = ObjectMeta {
            annotations: metadata.annotations,
            creation_timestamp: metadata.creation_timestamp,
            deletion_grace_period_seconds: metadata.deletion_grace_period_seconds,
            deletion_timestamp: metadata.deletion_timestamp,
            finalizers: metadata.finalizers,
            generate_name: metadata.generate_name,
            generation: metadata.generation,
            labels: metadata.labels,
            managed_fields: None,
            name: metadata.name,
            namespace: metadata.namespace,
            owner_references: metadata.owner_references,
            resource_version: metadata.resource_version,
            self_link: None,
            uid: metadata.uid,
        };
        compact(Self { metadata, spec, status })
    }
}

/// Go writes a nil slice as `null`.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

pub(super) fn storage_volumes<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<[Volume]>, D::Error> {
    let mut volumes: Vec<Volume> = or_default(from)?;
    volumes.retain(is_storage);
    Ok(if volumes.is_empty() { Arc::default() } else { volumes.into() })
}

/// False for volumes that a node creates from nothing, from API objects or from its own files. Image volumes count,
/// because the scheduler prefers a node that has the image.
pub fn is_storage(volume: &Volume) -> bool {
    volume.config_map.is_none()
        && volume.downward_api.is_none()
        && volume.empty_dir.is_none()
        && volume.host_path.is_none()
        && volume.projected.is_none()
        && volume.secret.is_none()
}

pub(super) fn compact(mut pod: PodView) -> PodView {
    if let Some(annotations) = &mut pod.metadata.annotations {
        // It is for users, and often the only one. An empty map would keep its node of half a kilobyte.
        annotations.remove(PLACEMENT);
    }
    pod.metadata.annotations.take_if(|annotations| annotations.is_empty());
    shrink(&mut pod.metadata.owner_references);

    if let Some(status) = &mut pod.status {
        compact_status(status, pod.spec.as_ref().unwrap_or(&SpecView::default()));
    }
    pod
}

fn compact_status(status: &mut StatusView, spec: &SpecView) {
    if spec.resources.is_none() {
        status.resources = None;
        status.allocated_resources = None;
    }
    compact_containers(&mut status.container_statuses, &spec.containers);
    compact_containers(&mut status.init_container_statuses, &spec.init_containers);
    compact_containers(&mut status.ephemeral_container_statuses, &[]);
    shrink(&mut status.conditions);
    shrink(&mut status.pod_ips);
}

fn compact_containers(statuses: &mut Option<Vec<ContainerStatusView>>, containers: &[ContainerView]) {
    shrink(statuses);
    let containers: BTreeMap<&str, &ContainerView> =
        containers.iter().map(|container| (container.name.as_str(), container)).collect();
    for status in statuses.iter_mut().flatten() {
        status.last_state.take_if(|state| **state == ContainerState::default());
        if containers.get(status.name.as_str()).is_some_and(|container| has_resources_of(status, container)) {
            status.resources = None;
            status.allocated_resources = None;
        }
    }
}

/// True unless the container is being resized. Readers assume the same for a status without resources.
fn has_resources_of(status: &ContainerStatusView, container: &ContainerView) -> bool {
    let resources = container.resources.as_ref();
    let requests = resources.and_then(|resources| resources.requests.as_ref());
    resources == status.resources.as_deref() && requests == status.allocated_resources.as_ref()
}

/// A decoded `Vec` has room for at least four elements.
fn shrink<T>(list: &mut Option<Vec<T>>) {
    if let Some(list) = list {
        list.shrink_to_fit();
    }
}
