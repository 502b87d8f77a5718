//! How the containers of a pod use its volumes. No I/O.

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};

use crate::pod_spec::members;

/// Whether a container mounts the volume, and whether one has it as a device.
fn of(pod: &Pod, name: &str) -> (bool, bool) {
    (
        members::all(pod).any(|member| member.volume_mounts.iter().flatten().any(|mount| mount.name == name)),
        members::all(pod).any(|member| member.volume_devices.iter().flatten().any(|device| device.name == name)),
    )
}

pub fn is_used(pod: &Pod, name: &str) -> bool {
    of(pod, name) != (false, false)
}

/// Whether a container's own mounts in the volume must reach the host.
pub(super) fn is_bidirectional(pod: &Pod, name: &str) -> bool {
    members::all(pod).any(|member| {
        let mut mounts = member.volume_mounts.iter().flatten();
        mounts.any(|mount| mount.name == name && mount.mount_propagation.as_deref() == Some("Bidirectional"))
    })
}

/// Checks that containers use the pod's volume `name` according to the `volumeMode` of `bound`.
///
/// # Errors
/// Upstream's message if one does not.
pub fn check_mode(pod: &Pod, name: &str, bound: &PersistentVolume) -> Result<(), String> {
    let is_block = bound.spec.as_ref().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"));
    match (is_block, of(pod, name)) {
        (true, (true, _)) => Err(format!("volume {name} has volumeMode Block, but is specified in volumeMounts")),
        (false, (_, true)) => {
            Err(format!("volume {name} has volumeMode Filesystem, but is specified in volumeDevices"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_device_is_not_mounted_and_files_are_no_device() {
        let spec = json!({"initContainers": [{"name": "i", "volumeMounts": [{"name": "files", "mountPath": "/f"}]}],
            "containers": [{"name": "c", "volumeDevices": [{"name": "disk", "devicePath": "/dev/d"}]}]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        let fits = |mode: &str| {
            let bound = serde_json::from_value(json!({"spec": {"volumeMode": mode}})).expect("a volume");
            ["files", "disk", "other"].map(|name| check_mode(&pod, name, &bound).is_ok())
        };
        assert_eq!((fits("Block"), fits("Filesystem")), ([false, true, true], [true, false, true]));
        assert_eq!(["files", "disk", "other"].map(|name| is_used(&pod, name)), [true, true, false]);
    }
}
