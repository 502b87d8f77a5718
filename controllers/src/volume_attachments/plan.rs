//! Decides where a volume is attached and where it is detached. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use pintle_client::attachments::{attachment_name, parse_unique_name};

/// After a node has not been Ready for this long, its volumes are detached even if mounted. Upstream's value.
const FORCE_DETACH_AFTER: Duration = Duration::from_secs(360);
/// The taint by which an administrator declares that a node is shut down and no longer writes to its volumes.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Pods, by the node that they are on.
pub type Users = BTreeMap<String, Vec<String>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Attach {
        node: String,
        name: String,
    },
    Detach {
        name: String,
    },
    /// The pods on `node` must wait until the volume is free (Multi-Attach error).
    Refuse {
        node: String,
        message: String,
    },
}

fn node_of(attachment: &VolumeAttachment) -> &str {
    &attachment.spec.node_name
}

/// True if only one node at a time may have the volume.
fn is_exclusive(volume: &PersistentVolume) -> bool {
    let mut modes = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).peekable();
    modes.peek().is_some() && modes.all(|mode| mode.starts_with("ReadWriteOnce"))
}

/// True if the node still has the volume mounted and is not lost. The volume is identified by the attachment's name,
/// which works even if the PV is gone.
pub(super) fn keeps(node: Option<&Node>, attachment: &VolumeAttachment, now: i64) -> bool {
    let Some(node) = node else { return false };
    let status = node.status.as_ref();
    let is_it = |used: &String| {
        let used = parse_unique_name(used).map(|(driver, handle)| attachment_name(driver, handle, node_of(attachment)));
        used.is_some() && used == attachment.metadata.name
    };
    let uses = status.is_some_and(|status| status.volumes_in_use.iter().flatten().any(is_it));
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    let silent = conditions.find(|condition| condition.type_ == "Ready" && condition.status != "True");
    let silent = silent.and_then(|condition| condition.last_transition_time.as_ref());
    let is_lost = silent.is_some_and(|since| now - since.0.as_second() > FORCE_DETACH_AFTER.as_secs().cast_signed())
        || taints.into_iter().any(|taint| taint.key == OUT_OF_SERVICE);
    uses && !is_lost
}

/// Detaches volumes from nodes where no pod needs them any more.
fn detach<'n>(
    unneeded: impl Iterator<Item = &'n VolumeAttachment>,
    node: impl Fn(&str) -> Option<&'n Node>,
    now: i64,
) -> Vec<Step> {
    let unneeded =
        unneeded.filter(|one| one.metadata.deletion_timestamp.is_none() && !keeps(node(node_of(one)), one, now));
    unneeded.filter_map(|one| Some(Step::Detach { name: one.metadata.name.clone()? })).collect()
}

/// Plans the steps for the attachments of a PV that is gone.
pub fn plan_gone<'n>(
    attachments: &[&'n VolumeAttachment],
    node: impl Fn(&str) -> Option<&'n Node>,
    now: i64,
) -> Vec<Step> {
    // Attachments under other names are somebody else's.
    let is_own = |one: &&&VolumeAttachment| {
        let digest = one.metadata.name.as_deref().and_then(|name| name.strip_prefix("csi-"));
        digest.is_some_and(|digest| digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    detach(attachments.iter().filter(is_own).copied(), node, now)
}

/// Plans the steps for a volume and its current attachments. `node` finds nodes by name; `now` is in seconds.
pub fn plan<'n>(
    volume: &PersistentVolume,
    users: &Users,
    attachments: &[&'n VolumeAttachment],
    node: impl Fn(&str) -> Option<&'n Node>,
    now: i64,
) -> Vec<Step> {
    let Some(source) = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()) else { return Vec::new() };
    let name_of = |node: &str| attachment_name(&source.driver, &source.volume_handle, node);
    // Attachments under other names are somebody else's.
    let own = attachments.iter().copied().filter(|one| one.metadata.name.as_deref() == Some(&name_of(node_of(one))));
    let mut steps = detach(own.filter(|one| !users.contains_key(node_of(one))), node, now);
    let exclusive = is_exclusive(volume);
    let mut elsewhere = attachments.iter().map(|one| node_of(one)).next();
    for wanted in users.keys() {
        if attachments.iter().any(|one| node_of(one) == wanted) {
            continue;
        }
        match elsewhere.filter(|_| exclusive) {
            Some(other) => {
                let name = volume.metadata.name.as_deref().unwrap_or_default();
                let why = match users.get(other) {
                    Some(pods) => format!("Volume is already used by pod(s) {}", pods.join(", ")),
                    None => {
                        "Volume is already exclusively attached to one node and can't be attached to another".into()
                    }
                };
                let message = format!("Multi-Attach error for volume \"{name}\" {why}");
                steps.push(Step::Refuse { node: wanted.clone(), message });
            }
            None => {
                steps.push(Step::Attach { node: wanted.clone(), name: name_of(wanted) });
                elsewhere = Some(wanted);
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn volume(mode: &str) -> PersistentVolume {
        let spec = json!({"accessModes": [mode], "csi": {"driver": "d", "volumeHandle": "h"}});
        serde_json::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).expect("a volume")
    }

    fn node(more: Value) -> Node {
        let node = json!({"metadata": {"name": "n1"}, "status": {"volumesInUse": ["kubernetes.io/csi/d^h"]}});
        serde_json::from_value(pintle_api::patch::merge(node, &more).expect("merged")).expect("a node")
    }

    /// The steps for a volume that is attached to `has` and used on `users`.
    fn steps(mode: &str, users: &[&str], has: &[&str], node: Option<&Node>) -> Vec<String> {
        let attachment = |node: &&str| -> VolumeAttachment {
            let spec = json!({"attacher": "d", "nodeName": node, "source": {"persistentVolumeName": "pv"}});
            let name = attachment_name("d", "h", node);
            serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).expect("an attachment")
        };
        let has: Vec<VolumeAttachment> = has.iter().map(attachment).collect();
        let users = users.iter().map(|node| ((*node).to_owned(), vec![format!("pod-{node}")])).collect();
        let steps = plan(&volume(mode), &users, &has.iter().collect::<Vec<_>>(), |_| node, NOW);
        let summary = steps.into_iter().map(|step| match step {
            Step::Attach { node, .. } => format!("attach {node}"),
            Step::Detach { .. } => "detach".to_owned(),
            Step::Refuse { message, .. } => message,
        });
        summary.collect()
    }

    #[test]
    fn volume_is_attached_and_detached_with_its_pods() {
        assert_eq!(steps("ReadWriteOnce", &["n1"], &[], None), ["attach n1"]);
        assert_eq!(steps("ReadWriteOnce", &["n1"], &["n1"], None), [""; 0]);
        assert_eq!(steps("ReadWriteMany", &["n1", "n2"], &["n1"], None), ["attach n2"]);
        assert_eq!(steps("ReadWriteOnce", &[], &["n1"], None), ["detach"]);
    }

    #[test]
    fn single_node_volume_is_attached_to_one_node_at_a_time() {
        let busy = "Multi-Attach error for volume \"pv\" Volume is already used by pod(s) pod-n1";
        assert_eq!(steps("ReadWriteOnce", &["n1", "n2"], &[], None), ["attach n1", busy]);
        assert_eq!(steps("ReadWriteOncePod", &["n1", "n2"], &["n1"], None), [busy]);
        let left = steps("ReadWriteOnce", &["n2"], &["n1"], Some(&node(json!({}))));
        assert!(left.len() == 1 && left[0].ends_with("can't be attached to another"), "{left:?}");
    }

    #[test]
    fn deleted_volume_is_detached_once_unmounted() {
        let spec = json!({"attacher": "d", "nodeName": "n1", "source": {"persistentVolumeName": "pv"}});
        let steps = |name: &str, node: &Node| {
            let one = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).expect("an attachment");
            plan_gone(&[&one], |_| Some(node), NOW).len()
        };
        let (own, unused) = (attachment_name("d", "h", "n1"), node(json!({"status": {"volumesInUse": []}})));
        assert_eq!([steps(&own, &node(json!({}))), steps(&own, &unused), steps("csi-others", &unused)], [0, 1, 0]);
    }

    #[test]
    fn volume_in_use_is_force_detached_only_from_a_lost_node() {
        let silent = |seconds: i64| {
            let since = jiff::Timestamp::from_second(NOW - seconds).expect("a time").to_string();
            node(
                json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown", "lastTransitionTime": since}]}}),
            )
        };
        let off = node(json!({"spec": {"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]}}));
        let unused = node(json!({"status": {"volumesInUse": []}}));
        for (node, want) in [(node(json!({})), 0), (silent(60), 0), (silent(400), 1), (off, 1), (unused, 1)] {
            assert_eq!(steps("ReadWriteOnce", &[], &["n1"], Some(&node)).len(), want, "{node:?}");
        }
    }
}
