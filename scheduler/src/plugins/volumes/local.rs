//! Where a new volume of pintle's local provisioner can be: on a node with an agent, and a clone beside its source.

use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use pintle_client::nodes::has_kubelet;
use pintle_client::{Key, SharedReflector};
use pintle_rules::claims;

use super::Storage;

#[derive(Clone)]
pub(super) struct Local {
    nodes: SharedReflector<Node>,
    /// The node of the volume that is cloned.
    source: Option<String>,
}

impl Local {
    /// `None` for another provisioner.
    ///
    /// # Errors
    /// The reason why the pod must wait, if the PVC to clone has no volume yet.
    pub(super) fn of(
        storage: &Storage,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
    ) -> Result<Option<Self>, String> {
        if class.provisioner != claims::LOCAL_PROVISIONER {
            return Ok(None);
        }
        let node_of = |key: Key| {
            let source = storage.claims.get(&key).filter(|source| claims::is_bound(source));
            let volume = source.and_then(|source| storage.volumes.get(&Key::cluster(claims::volume_name(&source)?)));
            let waiting =
                || format!("waiting for persistentvolumeclaim {:?}, which is to be cloned, to be bound", key.name);
            // The provisioner reports a source that is no local volume.
            volume.map(|volume| claims::local_node(&volume).map(str::to_owned)).ok_or_else(waiting)
        };
        let source = claims::clone_source(claim).map(node_of).transpose()?.flatten();
        Ok(Some(Self { nodes: storage.nodes.clone(), source }))
    }

    pub(super) fn check(&self, node: &str) -> Result<(), &'static str> {
        if self.source.as_ref().is_some_and(|source| source != node) {
            return Err("node(s) didn't have the local volume that is to be cloned");
        }
        match self.nodes.get(&Key::cluster(node)).is_some_and(|node| has_kubelet(&node)) {
            true => Err("node(s) ran a kubelet, which cannot provision volumes of pintle.io/local"),
            false => Ok(()),
        }
    }
}
