//! Finds the desired replicas of the controllers of a PDB's pods.
//!
//! Built-in workload kinds are read from the shared caches, and any other kind through its `scale` subresource.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Api;
use kube::api::{DynamicObject, GroupVersionKind};
use pintle_base::clock;
use pintle_client::object::controller_of;
use pintle_client::reflector::Reflected;
use pintle_client::{Key, SharedReflector};
use pintle_rules::pod_view::PodView;

use crate::limits;
use crate::runtime::{Context, Lead, ReconcileError, api, is_not_found};

pub(super) struct Scales {
    controllers: SharedReflector<ReplicationController>,
    replica_sets: SharedReflector<ReplicaSet>,
    deployments: SharedReflector<Deployment>,
    stateful_sets: SharedReflector<StatefulSet>,
}

/// The desired replicas, summed over the controllers of some pods.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    pub wanted: i32,
    /// Some pods have no controller.
    pub unmanaged: bool,
}

/// Uid of a controller and the number of pods it wants.
type Scale = (String, i32);

impl Scales {
    pub fn new(context: &Context) -> Self {
        let caches = &context.reflectors;
        Self {
            controllers: caches.of(),
            replica_sets: caches.of(),
            deployments: caches.of(),
            stateful_sets: caches.of(),
        }
    }

    /// The sum over the controllers of `pods`, each counted once.
    pub async fn of_all(&self, pods: &[Arc<PodView>], lead: &Lead) -> Result<Found, ReconcileError> {
        let (mut scales, mut seen) = (BTreeMap::new(), BTreeSet::new());
        let mut unmanaged = false;
        for pod in pods {
            let Some(owner) = controller_of(&pod.metadata) else {
                unmanaged = true;
                continue;
            };
            if !seen.insert(&owner.uid) {
                continue;
            }
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let scale = match self.cached(owner, namespace) {
                Some(scale) => Some(scale),
                None => stored(owner, namespace, lead).await?,
            };
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let (uid, wanted) =
                scale.ok_or_else(|| ReconcileError::Invalid(format!("found no controllers for pod {name:?}")))?;
            scales.insert(uid, wanted);
        }
        Ok(Found { wanted: scales.values().fold(0, |sum: i32, wanted| sum.saturating_add(*wanted)), unmanaged })
    }

    fn cached(&self, owner: &OwnerReference, namespace: &str) -> Option<Scale> {
        let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
        match (group, owner.kind.as_str()) {
            ("", "ReplicationController") => {
                let found = same(&self.controllers, namespace, owner)?;
                scale(&found.metadata, found.spec.as_ref().and_then(|spec| spec.replicas))
            }
            ("apps", "StatefulSet") => {
                let found = same(&self.stateful_sets, namespace, owner)?;
                scale(&found.metadata, found.spec.as_ref().and_then(|spec| spec.replicas))
            }
            ("apps" | "extensions", "ReplicaSet") => {
                let set = same(&self.replica_sets, namespace, owner)?;
                // The ReplicaSets of a rollout are one application: count the Deployment's replicas, once.
                match controller_of(&set.metadata).filter(|above| above.kind == "Deployment") {
                    Some(above) => {
                        let found = same(&self.deployments, namespace, above)?;
                        scale(&found.metadata, found.spec.as_ref().and_then(|spec| spec.replicas))
                    }
                    None => scale(&set.metadata, set.spec.as_ref().and_then(|spec| spec.replicas)),
                }
            }
            _ => None,
        }
    }
}

fn scale(meta: &ObjectMeta, replicas: Option<i32>) -> Option<Scale> {
    Some((meta.uid.clone()?, replicas.unwrap_or(1)))
}

/// The object that `owner` names, if it still is that one.
fn same<K: Reflected>(cache: &SharedReflector<K>, namespace: &str, owner: &OwnerReference) -> Option<Arc<K>> {
    let found = cache.get(&Key::new(namespace, &owner.name))?;
    (found.meta().uid.as_ref() == Some(&owner.uid)).then_some(found)
}

/// Asks the API for the owner's `scale`; `None` if it is gone.
async fn stored(owner: &OwnerReference, namespace: &str, lead: &Lead) -> Result<Option<Scale>, ReconcileError> {
    let result = clock::timeout(limits::SCALE_TIME, read_scale(owner, namespace, lead)).await;
    let late = || ReconcileError::Invalid(format!("nobody tells the scale of {} {} in time", owner.kind, owner.name));
    result.unwrap_or_else(|_| Err(late()))
}

async fn read_scale(owner: &OwnerReference, namespace: &str, lead: &Lead) -> Result<Option<Scale>, ReconcileError> {
    let (group, version) = owner.api_version.split_once('/').unwrap_or(("", &owner.api_version));
    let kind = GroupVersionKind::gvk(group, version, &owner.kind);
    let (resource, able) =
        kube::discovery::pinned_kind(&lead.client, &kind).await.map_err(api(format!("discover {}", owner.kind)))?;
    if !able.subresources.iter().any(|(part, _)| part.plural == "scale") {
        let name = if group.is_empty() { resource.plural } else { format!("{}.{group}", resource.plural) };
        return Err(ReconcileError::Invalid(format!("{name} does not implement the scale subresource")));
    }
    let owners: Api<DynamicObject> = Api::namespaced_with(lead.client.clone(), namespace, &resource);
    match owners.get_scale(&owner.name).await {
        Ok(found) if found.metadata.uid.as_ref() == Some(&owner.uid) => {
            let wanted = found.spec.and_then(|spec| spec.replicas).unwrap_or(0);
            Ok(Some((owner.uid.clone(), wanted)))
        }
        Ok(_) => Ok(None),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(api(format!("read the scale of {} {}", owner.kind, owner.name))(error)),
    }
}
