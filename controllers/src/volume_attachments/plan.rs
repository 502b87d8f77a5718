//! Decides when a volume may be detached, and what a Node reports as attached. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{AttachedVolume, Node, PersistentVolume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt;
use pintle_client::attachments::parse_unique_name;
use pintle_rules::pod_view::PodView;

use super::disk;
#[doc(hidden)]
pub use crate::compat::volume_attachments_plan::*;

/// How long a node that is not Ready may keep an unneeded volume mounted. Upstream's value.
pub(crate) const FORCE_DETACH_AFTER: Duration = Duration::from_secs(360);
/// The taint by which an administrator declares that a node is shut down and no longer writes to its volumes.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A disk that pods on a node need.
pub(super) struct Need {
    pub disk: String,
    /// The name of the PV, or of the pod's inline volume.
    pub volume: String,
    pub is_exclusive: bool,
    pub pods: Vec<Arc<PodView>>,
}

/// The volumes of one node, by [attachment id](disk::attachment_id).
#[derive(Default)]
pub(super) struct NodeVolumes {
    pub needs: BTreeMap<String, Need>,
    pub attachments: BTreeMap<String, Arc<VolumeAttachment>>,
    /// Neither attached nor detached, because an object that decides about them is missing or unreadable.
    pub uncertain: BTreeSet<String>,
    /// The attachments of this controller that no pod needs.
    pub unneeded: BTreeSet<String>,
}

impl NodeVolumes {
    /// The node's `volumesAttached`, with the in-tree disks that were `granted`, and without those that are `detaching`.
    pub fn report(&self, node: &Node, granted: &BTreeSet<String>, detaching: &BTreeSet<String>) -> Vec<AttachedVolume> {
        let mut entries = listed(node).to_vec();
        entries.retain(|entry| {
            let id = disk::attachment_id(&entry.name, &node.name_any());
            let is_csi = parse_unique_name(&entry.name).is_some();
            let is_unknown = self.uncertain.contains(&id) && !self.attachments.contains_key(&id);
            !detaching.contains(&id) && (!is_csi || is_unknown || self.is_attached(&id))
        });

        for (id, need) in &self.needs {
            if (self.is_attached(id) || granted.contains(id)) && !is_listed(node, &need.disk) {
                entries.push(AttachedVolume { name: need.disk.clone(), device_path: String::new() });
            }
        }
        entries
    }

    pub fn is_attached(&self, id: &str) -> bool {
        self.attachments.get(id).is_some_and(|attachment| {
            attachment.metadata.deletion_timestamp.is_none()
                && attachment.status.as_ref().is_some_and(|status| status.attached)
        })
    }
}

pub(super) fn listed(node: &Node) -> &[AttachedVolume] {
    node.status.as_ref().and_then(|status| status.volumes_attached.as_deref()).unwrap_or_default()
}

pub(super) fn is_listed(node: &Node, disk: &str) -> bool {
    listed(node).iter().any(|entry| entry.name == disk)
}

/// True if `volumesInUse` of the node called `name` has the disk of the attachment `id`.
pub(crate) fn is_mounted(node: &Node, name: &str, id: &str) -> bool {
    let mut in_use = node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten());
    in_use.any(|used| disk::attachment_id(used, name) == id)
}

/// Whether an unneeded volume is detached although it is mounted.
pub(crate) fn forces_detach(node: &Node, has_timed_out: bool) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == OUT_OF_SERVICE) || (has_timed_out && !crate::node_lifecycle::plan::is_ready(node))
}

/// True if only one node at a time may have the volume.
pub(crate) fn is_exclusive(volume: &PersistentVolume) -> bool {
    let mut modes = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).peekable();
    modes.peek().is_some() && modes.all(|mode| mode.starts_with("ReadWriteOnce"))
}

/// True if the name has the form that this controller gives. Other VolumeAttachments are somebody else's.
pub(crate) fn is_generated_name(name: &str) -> bool {
    let digest = name.strip_prefix("csi-").unwrap_or_default();
    digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Tells `pod` that another node has its volume. Only the `users` in its own namespace are named.
pub(super) fn waiting_message(volume: &str, pod: &PodView, users: &[Arc<PodView>]) -> String {
    let visible = users.iter().filter(|user| user.metadata.namespace == pod.metadata.namespace);
    let names: Vec<&str> = visible.filter_map(|user| user.metadata.name.as_deref()).collect();
    let reason = match (names.join(", ").as_str(), users.len() - names.len()) {
        ("", 0) => {
            "exclusively attached to one node, waiting on detach before it can be attached to another node".to_owned()
        }
        ("", others) => format!("used by {others} pod(s) in different namespaces"),
        (names, 0) => format!("used by pod(s) {names}"),
        (names, others) => format!("used by pod(s) {names} and {others} pod(s) in different namespaces"),
    };
    format!("Waiting for detach for volume {volume:?} Volume is already {reason}")
}
