//! The kubelet's layout of a pod's directory, on which backup tools rely (ADR 65).
//!
//! ```text
//! volumes/kubernetes.io~KIND/NAME          a volume; for a PVC, NAME is that of its PersistentVolume
//! volumeDevices/kubernetes.io~KIND/NAME    a symlink to a block device
//! volume-subpaths/NAME/CONTAINER/INDEX     the bind mount of a subPath
//! volumes/VOLUME                           a symlink to one of the first two, by the name in the pod's spec
//! ```
//!
//! Earlier releases have the volume itself at `volumes/VOLUME`, which is called the *flat* layout here.
//!
//! Invariant: a volume never moves, so containers that start later see the same files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PersistentVolume, Pod, Volume};
use pintle_rules::claims::claim_of;

use super::{PodDirs, is_read_only, link_volume};

pub(super) const VOLUMES: &str = "volumes";
pub(super) const DEVICES: &str = "volumeDevices";
pub(super) const SUBPATHS: &str = "volume-subpaths";
pub(super) const FLAT_SUBPATHS: &str = "subpaths";
pub(super) const CSI_VOLUMES: &str = "volumes/kubernetes.io~csi";

/// No volume's name contains a tilde.
const KIND_PREFIX: &str = "kubernetes.io~";

/// Returns the directory of an inline volume, relative to the pod's, if the agent creates one for its kind.
pub(super) fn of_inline(volume: &Volume) -> Option<PathBuf> {
    let kinds = [
        ("empty-dir", volume.empty_dir.is_some()),
        ("configmap", volume.config_map.is_some()),
        ("secret", volume.secret.is_some()),
        ("projected", volume.projected.is_some()),
        ("downward-api", volume.downward_api.is_some()),
        ("nfs", volume.nfs.is_some()),
        ("image", volume.image.is_some()),
    ];
    let (kind, _) = kinds.into_iter().find(|(_, is_set)| *is_set)?;
    Some(path_of(VOLUMES, kind, &volume.name))
}

/// Returns the path of a PersistentVolume that is the pod's volume `name`, relative to the pod's directory. `parent` is
/// [`VOLUMES`] or [`DEVICES`].
///
/// If several volumes of the pod would get one path, the others get `~VOLUME`, because they may differ in `readOnly`.
pub(super) fn of_claimed(pod: &Pod, name: &str, bound: &PersistentVolume, parent: &str, kind: &str) -> PathBuf {
    let usual = path_of(parent, kind, bound.metadata.name.as_deref().unwrap_or(name));
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();

    let claim = volumes.iter().find(|volume| volume.name == name).and_then(|volume| claim_of(pod, volume));
    let sharing = volumes.iter().filter(|volume| claim.is_some() && claim_of(pod, volume) == claim);
    // A restore writes to the usual path, so a writable mount is preferred.
    let preferred = sharing.min_by_key(|volume| is_read_only(volume));

    let is_taken = preferred.is_some_and(|volume| volume.name != name)
        || volumes.iter().any(|volume| of_inline(volume).as_ref() == Some(&usual));
    if is_taken { path_of(parent, kind, &format!("~{name}")) } else { usual }
}

fn path_of(parent: &str, kind: &str, name: &str) -> PathBuf {
    Path::new(parent).join(format!("{KIND_PREFIX}{kind}")).join(name)
}

/// Whether `relative`, a path in a pod's directory, is that of a volume in either layout.
pub(super) fn is_volume(relative: &Path) -> bool {
    is_flat_volume(relative) || kubelet_part(relative).is_some_and(|part| part == relative)
}

pub(super) fn is_flat_volume(relative: &Path) -> bool {
    relative.parent() == Some(Path::new(VOLUMES)) && !is_kind(relative)
}

fn is_kind(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(KIND_PREFIX))
}

/// Returns the part `PARENT/kubernetes.io~KIND/NAME` of a path.
fn kubelet_part(path: &Path) -> Option<&Path> {
    let volume = path.ancestors().find(|ancestor| ancestor.parent().is_some_and(is_kind))?;
    let part = volume.strip_prefix(volume.ancestors().nth(3)?).ok()?;
    (part.starts_with(VOLUMES) || part.starts_with(DEVICES)).then_some(part)
}

impl PodDirs {
    /// Returns the path at which to create the volume `name`: `relative` to the pod's directory, unless the volume exists
    /// in the flat layout.
    pub(super) fn place_volume(&self, name: &str, relative: &Path) -> io::Result<PathBuf> {
        let link = self.volume(name);
        if fs::read_link(&link).is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput) {
            return Ok(link);
        }

        let path = self.root().join(relative);
        fs::create_dir_all(path.parent().unwrap_or(self.root()))?;
        // Absolute, so that it leads nowhere in a backup tool's container. Otherwise the tool's pattern `volumes/*/NAME`
        // would also match a file called NAME in any volume.
        link_volume(&link, &std::path::absolute(&path)?)?;
        Ok(path)
    }

    /// Returns the path of a volume in the kubelet's layout, if it has one.
    pub(super) fn linked_volume(&self, name: &str) -> Option<PathBuf> {
        let target = fs::read_link(self.volume(name)).ok()?;
        Some(self.root().join(kubelet_part(&target)?))
    }

    /// Returns the mount point for the `subPath` of a container's volumeMount number `index`.
    pub(super) fn subpath_target(&self, volume: &str, container: &str, index: usize) -> PathBuf {
        let directory = self.linked_volume(volume).unwrap_or_else(|| self.volume(volume));
        let name = directory.file_name().unwrap_or_default();
        self.root().join(SUBPATHS).join(name).join(container).join(index.to_string())
    }

    /// Returns the path of the symlink to a CSI block device, by the name of its PersistentVolume.
    pub(crate) fn csi_device(&self, name: &str) -> PathBuf {
        self.root().join(path_of(DEVICES, "csi", name))
    }

    /// Returns the volumes in the flat layout. Touches none of them, because it may be a mount that does not respond.
    pub(super) fn flat_volumes(&self) -> io::Result<Vec<PathBuf>> {
        let mut volumes = self.list_directory(VOLUMES)?;
        volumes.retain(|entry| !is_kind(&entry.path()) && !entry.file_type().is_ok_and(|kind| kind.is_symlink()));
        Ok(volumes.iter().map(fs::DirEntry::path).collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{Payload, Stage, is_projected, set_up};
    use super::*;

    fn set_up_inline(dirs: &PodDirs, source: &str) {
        let volume: Volume = serde_json::from_value(json!({ "name": "v", source: {} })).expect("volume");
        let payload = Payload { files: [].into() };
        let payload = is_projected(&volume).then_some(&payload);
        set_up(dirs, &Pod::default(), &volume, payload, Stage::Start).expect("set up");
    }

    #[test]
    fn inline_volumes_are_in_the_kubelets_directories() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "u1").expect("plain");
        for (source, kind) in [
            ("emptyDir", "empty-dir"),
            ("configMap", "configmap"),
            ("downwardAPI", "downward-api"),
            ("projected", "projected"),
        ] {
            set_up_inline(&dirs, source);
            let path = data.path().join(format!("pods/u1/volumes/kubernetes.io~{kind}/v"));
            assert!(path.is_dir() && dirs.found("v") == path, "{source}");
            assert_eq!(dirs.volumes_on_disk().expect("listed"), ["v"]);

            dirs.remove_volume("v").expect("removed");
            assert!(!path.exists() && !dirs.volume("v").is_symlink(), "{source}");
        }
    }

    #[test]
    fn volume_of_an_earlier_release_stays_where_it_is() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "u1").expect("plain");
        let flat = data.path().join("pods/u1/volumes/v");
        fs::create_dir_all(flat.join("row")).expect("mkdir");

        set_up_inline(&dirs, "emptyDir");
        assert!(dirs.found("v").join("row").exists());
        assert_eq!(dirs.volumes_on_disk().expect("listed"), ["v"]);

        dirs.remove_volume("v").expect("removed");
        assert!(!flat.exists());
    }

    #[test]
    fn volumes_of_one_pod_never_share_a_directory() {
        let volumes = json!([
            { "name": "reader", "persistentVolumeClaim": { "claimName": "c", "readOnly": true } },
            { "name": "writer", "persistentVolumeClaim": { "claimName": "c" } },
            { "name": "inline", "nfs": { "server": "files", "path": "/srv" } },
        ]);
        let pod: Pod =
            serde_json::from_value(json!({ "spec": { "containers": [], "volumes": volumes } })).expect("pod");
        for (name, bound, want) in
            [("writer", "pv", "pv"), ("reader", "pv", "~reader"), ("writer", "inline", "~writer")]
        {
            let bound = serde_json::from_value(json!({ "metadata": { "name": bound } })).expect("PV");
            assert_eq!(
                of_claimed(&pod, name, &bound, VOLUMES, "nfs"),
                Path::new("volumes/kubernetes.io~nfs").join(want)
            );
        }
    }
}
