//! The volume manager: sets up a pod's volumes before its containers start, refreshes them, and removes them with the
//! pod.
//!
//! [`dirs`] has a pod's directories. [`payload`] computes the files of a projected volume, [`memory`] keeps secrets on
//! a tmpfs, and [`atomic`] updates the files atomically. [`subpath`] opens subPaths safely. [`mounted`] mounts
//! PersistentVolumes and NFS; [`local`] manages the directories of local volumes, which outlive their pods, and
//! [`deleted`] keeps them for a restore.
//! [`layout`] gives volumes the kubelet's paths. [`mount_records`] knows which mounts are the agent's, and [`unmount`]
//! removes them without affecting those of the machine.

mod atomic;
pub(crate) mod clones;
mod copy;
pub(crate) mod deleted;
mod dirs;
pub mod exclusive;
#[cfg(test)]
mod extreme_tests;
#[cfg(test)]
mod host_tests;
mod huge_pages;
mod layout;
pub mod local;
mod memory;
mod mount_records;
mod mount_table;
pub mod mounted;
mod nested;
pub mod ownership;
pub mod payload;
pub(crate) mod quiesce;
mod shared;
mod subpath;
mod unmount;
pub mod uses;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, HostPathVolumeSource, Pod, Volume, VolumeDevice, VolumeMount,
};
use nix::mount::{MsFlags, mount};
use pintle_api::quantity::Quantity;
use pintle_proto::cri_v1::{Device, MountPropagation};

use crate::pod_spec::{env, resources};

pub use dirs::{PodDirs, is_mount_point, is_mounted, link_volume};
pub(crate) use dirs::{has_selinux_labels, is_in_mount_table};
pub use payload::{Payload, PayloadError};
pub use shared::{share, unshare};
#[doc(hidden)]
pub use unmount::{unmount_all, unmount_below};

#[doc(hidden)]
pub use crate::compat::volumes::*;

/// A mount that is ready on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadyMount {
    pub container_path: String,
    pub host_path: PathBuf,
    pub read_only: bool,
    /// Whether submounts are read-only too.
    pub recursive_read_only: bool,
    pub propagation: i32,
    /// Whether the runtime may apply the container's SELinux label, because the files belong to this pod alone.
    pub relabel: bool,
    /// The image to mount instead of a host path.
    pub image: Option<String>,
    pub image_sub_path: String,
}

/// Why a volume cannot be set up or mounted.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volume {volume}: {what}")]
    Io {
        volume: String,
        what: String,
        #[source]
        source: io::Error,
    },
    #[error("volume {volume}: hostPath type check failed: {path} is not {wanted}")]
    HostPath { volume: String, path: String, wanted: &'static str },
    #[error("volume {volume}: its kind is not supported on this node")]
    Unsupported { volume: String },
    #[error("volume {volume}")]
    Payload {
        volume: String,
        #[source]
        source: PayloadError,
    },
    #[error("volume {volume:?} requested recursive read-only mode, but {why}")]
    Recursive { volume: String, why: &'static str },
    #[error("container {container} mounts volume {volume}, which the pod does not have")]
    Unknown { container: String, volume: String },
    #[error("container {container}: subPath {path:?} is not inside the volume, or cannot be created there")]
    SubPath {
        container: String,
        path: String,
        #[source]
        source: io::Error,
    },
}

/// The phase in which volumes are set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The pod has no sandbox, so no container has its volumes mounted.
    Start,
    /// The pod is running, and containers may have the volumes mounted.
    Refresh,
}

fn failed(volume: &str, what: impl Into<String>) -> impl FnOnce(io::Error) -> VolumeError {
    let (volume, what) = (volume.to_owned(), what.into());
    move |source| VolumeError::Io { volume, what, source }
}

/// True for volumes whose files the agent itself writes.
pub fn is_projected(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
}

/// Makes a volume ready. `payload` is given for projected ones.
pub fn set_up(
    dirs: &PodDirs,
    pod: &Pod,
    volume: &Volume,
    payload: Option<&Payload>,
    stage: Stage,
) -> Result<(), VolumeError> {
    if let Some(source) = &volume.host_path {
        return host_path(dirs, &volume.name, source);
    }
    let unsupported = || VolumeError::Unsupported { volume: volume.name.clone() };
    let relative = layout::of_inline(volume).ok_or_else(unsupported)?;
    let target = dirs.place_volume(&volume.name, &relative).map_err(failed(&volume.name, "make directory"))?;
    if needs_mount(volume) {
        dirs.record_mount(&target).map_err(failed(&volume.name, "record its mount"))?;
    }

    if let Some(payload) = payload {
        if memory::is_wanted(volume) {
            memory::ensure(&target, stage).map_err(failed(&volume.name, "make directory in memory"))?;
        } else {
            fs::create_dir_all(&target).map_err(failed(&volume.name, "make directory"))?;
        }
        if stage == Stage::Start {
            // Other users of the machine must not reach a directory in which the agent writes.
            fs::set_permissions(dirs.root(), fs::Permissions::from_mode(0o750))
                .map_err(failed(&volume.name, "set mode"))?;
            set_root_mode(&volume.name, &target, memory::is_wanted(volume), group_of(pod))?;
        }
        return atomic::write(&target, payload, group_of(pod)).map_err(failed(&volume.name, "write files"));
    }
    if let Some(source) = &volume.empty_dir {
        empty_dir(&volume.name, &target, source, pod, stage)
    } else if let Some(source) = &volume.nfs {
        mounted::nfs(&volume.name, source, &[], &target)
    } else if volume.image.is_some() {
        // The image comes with the first container that mounts it.
        fs::create_dir_all(&target).map_err(failed(&volume.name, "make directory"))
    } else {
        Err(unsupported())
    }
}

/// Whether an inline volume is a file system of its own.
fn needs_mount(volume: &Volume) -> bool {
    let medium = volume.empty_dir.as_ref().and_then(|source| source.medium.as_deref()).unwrap_or_default();
    !medium.is_empty() || memory::is_wanted(volume) || volume.nfs.is_some() || volume.image.is_some()
}

/// Returns the pod's `fsGroup`.
pub fn group_of(pod: &Pod) -> Option<u32> {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    u32::try_from(security?.fs_group?).ok()
}

fn empty_dir(
    volume: &str,
    target: &Path,
    source: &EmptyDirVolumeSource,
    pod: &Pod,
    stage: Stage,
) -> Result<(), VolumeError> {
    let (medium, group) = (source.medium.as_deref().unwrap_or_default(), group_of(pod));
    let (in_memory, is_huge) = (medium == "Memory", huge_pages::is_medium(medium));
    if target.exists() {
        let is_there = if is_huge { is_mounted(target) } else { memory::is_mounted(target) };
        let lost = (in_memory || is_huge) && !is_there.map_err(failed(volume, "inspect directory"))?;
        // Keep a directory that containers may have mounted; its content belongs to the pod. After a reboot, only the
        // mount point of a tmpfs or hugetlbfs is left.
        if stage == Stage::Refresh {
            return Ok(());
        }
        if !lost {
            // An earlier attempt may have ended before it set the mode.
            let is_empty = fs::read_dir(target).is_ok_and(|mut entries| entries.next().is_none());
            return if is_empty { set_root_mode(volume, target, in_memory, group) } else { Ok(()) };
        }
    }
    fs::DirBuilder::new().recursive(true).mode(0o777).create(target).map_err(failed(volume, "make directory"))?;
    if in_memory {
        let options = format!("mode=0777,size={}", tmpfs_size(source, pod));
        // As in the kubelet, setuid files work here as they do in an emptyDir on disk.
        mount(Some("tmpfs"), target, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))
            .map_err(|error| failed(volume, "mount tmpfs")(error.into()))?;
    } else if is_huge {
        huge_pages::mount_at(target, pod, medium).map_err(failed(volume, "mount huge pages"))?;
    }
    set_root_mode(volume, target, in_memory, group)
}

/// Returns the `size` option of an emptyDir in memory: the lesser of its `sizeLimit` and the pod's memory limit.
fn tmpfs_size(source: &EmptyDirVolumeSource, pod: &Pod) -> String {
    let of_volume =
        source.size_limit.as_ref().and_then(|size| size.0.parse::<Quantity>().ok()).map(|size| size.units());
    let of_pod = resources::pod_limits(pod).units("memory");
    let least = of_volume.into_iter().chain(of_pod).filter(|size| *size > 0).min();
    // The kernel's default is only half of the machine's memory.
    least.map_or_else(|| "100%".to_owned(), |size| size.to_string())
}

/// Gives the root of a volume the mode and group that it has under a kubelet.
fn set_root_mode(volume: &str, target: &Path, is_tmpfs: bool, group: Option<u32>) -> Result<(), VolumeError> {
    let mut mode = if is_tmpfs { 0o1777 } else { 0o777 };
    if group.is_some() {
        mode |= 0o2000;
        std::os::unix::fs::chown(target, None, group).map_err(failed(volume, "set group"))?;
    }
    // The umask took bits away at creation.
    fs::set_permissions(target, fs::Permissions::from_mode(mode)).map_err(failed(volume, "set mode"))
}

fn host_path(dirs: &PodDirs, volume: &str, source: &HostPathVolumeSource) -> Result<(), VolumeError> {
    let path = Path::new(&source.path);
    let refused = |wanted| VolumeError::HostPath { volume: volume.to_owned(), path: source.path.clone(), wanted };
    if !path.is_absolute() || path.components().any(|part| part == std::path::Component::ParentDir) {
        return Err(refused("an absolute path without .."));
    }
    let path = &*dirs.on_host(&source.path);
    let is = |wanted, check: fn(&fs::Metadata) -> bool| match fs::metadata(path) {
        Ok(meta) if check(&meta) => Ok(()),
        _ => Err(refused(wanted)),
    };
    match source.type_.as_deref().unwrap_or_default() {
        "" => {
            if !path.exists() {
                fs::create_dir_all(path).map_err(failed(volume, "make host directory"))?;
            }
            Ok(())
        }
        "DirectoryOrCreate" => {
            fs::create_dir_all(path).map_err(failed(volume, "make host directory"))?;
            is("a directory", fs::Metadata::is_dir)
        }
        "FileOrCreate" => {
            // An existing file may be read-only, or a running program.
            if !path.exists() {
                fs::OpenOptions::new()
                    .create(true)
                    .append(true)
                    .open(path)
                    .map_err(failed(volume, "make host file"))?;
            }
            is("a file", fs::Metadata::is_file)
        }
        "Directory" => is("a directory", fs::Metadata::is_dir),
        "File" => is("a file", fs::Metadata::is_file),
        "Socket" => is("a socket", |meta| meta.file_type().is_socket()),
        "CharDevice" => is("a character device", |meta| meta.file_type().is_char_device()),
        "BlockDevice" => is("a block device", |meta| meta.file_type().is_block_device()),
        _ => Err(refused("of a known type")),
    }
}

/// The mount features that the runtime provides.
#[derive(Clone, Debug, Default)]
pub struct ByRuntime {
    /// References of the images that it mounts, by volume.
    pub images: BTreeMap<String, String>,
    /// Whether it supports recursive read-only mounts.
    pub recursive_read_only: bool,
}

/// The mounts of a container's volumes, sub paths resolved.
pub fn mounts(
    dirs: &PodDirs,
    pod: &Pod,
    container: &Container,
    environment: &env::Variables,
    by_runtime: &ByRuntime,
) -> Result<Vec<ReadyMount>, VolumeError> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    let mut mounts = Vec::new();
    let mut projected = Vec::new();
    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let unknown = || VolumeError::Unknown { container: container.name.clone(), volume: mount.name.clone() };
        let volume = volumes.iter().find(|volume| volume.name == mount.name).ok_or_else(unknown)?;
        let source = match &volume.host_path {
            Some(source) => dirs.on_host(&source.path),
            None => dirs.found(&volume.name),
        };
        let sub_path = sub_path(container, mount, environment)?;
        let propagation = match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => MountPropagation::PropagationHostToContainer,
            Some("Bidirectional") => MountPropagation::PropagationBidirectional,
            _ => MountPropagation::PropagationPrivate,
        } as i32;
        if let Some(image) = by_runtime.images.get(&volume.name) {
            mounts.push(ReadyMount {
                container_path: absolute(&mount.mount_path),
                read_only: true,
                propagation,
                image: Some(image.clone()),
                image_sub_path: sub_path.unwrap_or_default(),
                ..ReadyMount::default()
            });
            continue;
        }
        if is_projected(volume) && sub_path.is_none() {
            projected.push((mounts.len(), &volume.name));
        }

        // What such a container mounts in an emptyDir, as FUSE sidecars do, belongs to the pod and ends with it.
        let is_bidirectional = propagation == MountPropagation::PropagationBidirectional as i32;
        if is_bidirectional
            && volume.empty_dir.is_some()
            && let Some(directory) = dirs.linked_volume(&volume.name)
        {
            dirs.record_mount(&directory).map_err(failed(&volume.name, "record its mount"))?;
        }

        let host_path =
            match sub_path {
                None => source,
                Some(path) => {
                    let target = dirs.subpath_target(&volume.name, &container.name, index);
                    dirs.record_mount(&target).map_err(failed(&volume.name, "record the mount of its subPath"))?;
                    subpath::bind(&source, &path, &target, is_bidirectional)
                        .map_err(|source| VolumeError::SubPath { container: container.name.clone(), path, source })?;
                    target
                }
            };
        mounts.push(ReadyMount {
            container_path: absolute(&mount.mount_path),
            host_path,
            read_only: mount.read_only == Some(true) || is_read_only(volume),
            recursive_read_only: recursive(mount, by_runtime.recursive_read_only)?,
            propagation,
            relabel: may_relabel(dirs, volume),
            ..ReadyMount::default()
        });
    }

    for (index, volume) in projected {
        nested::create_mount_points(&mounts[index], &mounts).map_err(failed(volume, "create a mount point"))?;
    }
    Ok(mounts)
}

/// Returns the mount's `subPath`, or its expanded `subPathExpr`.
fn sub_path(
    container: &Container,
    mount: &VolumeMount,
    environment: &env::Variables,
) -> Result<Option<String>, VolumeError> {
    let path = match mount.sub_path_expr.as_deref() {
        None | Some("") => mount.sub_path.clone().unwrap_or_default(),
        Some(expression) => env::expand_required(expression, environment)
            .map_err(io::Error::other)
            .map_err(failed(&mount.name, "expand subPathExpr"))?,
    };
    if path.is_empty() {
        return Ok(None);
    }

    match subpath::check_relative(Path::new(&path)) {
        Ok(()) => Ok(Some(path)),
        Err(source) => Err(VolumeError::SubPath { container: container.name.clone(), path, source }),
    }
}

/// Whether the volume's files may get the pod's SELinux label, which takes them away from their other users.
fn may_relabel(dirs: &PodDirs, volume: &Volume) -> bool {
    volume.empty_dir.is_some() || is_projected(volume) || dirs.relabel_marker(&volume.name).exists()
}

/// Whether every mount of the volume is read-only, whatever the container requests.
fn is_read_only(volume: &Volume) -> bool {
    // Files that the agent swaps must not be changed by the pod, and a CSI driver may ignore `readonly`.
    is_projected(volume)
        || volume.image.is_some()
        || volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true))
        || volume.csi.as_ref().is_some_and(|source| source.read_only == Some(true))
        || volume.nfs.as_ref().is_some_and(|source| source.read_only == Some(true))
}

/// The block devices of a container.
pub fn devices(dirs: &PodDirs, pod: &Pod, container: &Container) -> Result<Vec<Device>, VolumeError> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    let device = |wish: &VolumeDevice| {
        let unknown = || VolumeError::Unknown { container: container.name.clone(), volume: wish.name.clone() };
        let volume = volumes.iter().find(|volume| volume.name == wish.name).ok_or_else(unknown)?;
        let found = fs::canonicalize(dirs.volume(&wish.name)).map_err(failed(&wish.name, "find its device"))?;
        Ok(Device {
            container_path: wish.device_path.clone(),
            host_path: found.to_string_lossy().into_owned(),
            permissions: if is_read_only(volume) { "r" } else { "mrw" }.to_owned(),
        })
    };
    container.volume_devices.iter().flatten().map(device).collect()
}

/// Whether a mount is recursively read-only.
fn recursive(mount: &VolumeMount, possible: bool) -> Result<bool, VolumeError> {
    let refused = |why| Err(VolumeError::Recursive { volume: mount.name.clone(), why });
    match mount.recursive_read_only.as_deref() {
        None | Some("Disabled") => Ok(false),
        _ if mount.read_only != Some(true) => refused("it is not read-only"),
        _ if mount.mount_propagation.as_deref().is_some_and(|propagation| propagation != "None") => {
            refused("it is not compatible with its mount propagation")
        }
        Some("Enabled") if !possible => refused("it is not supported by the runtime"),
        _ => Ok(possible),
    }
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn host_paths_are_checked() {
        let dir = tempfile::tempdir().expect("directory");
        let file = dir.path().join("file");
        let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
        let host_path = |volume: &str, source: &HostPathVolumeSource| host_path(&dirs, volume, source);
        let source = |path: &Path, kind: &str| HostPathVolumeSource {
            path: path.to_string_lossy().into_owned(),
            type_: Some(kind.into()),
        };
        assert!(host_path("v", &source(&file, "File")).is_err());
        assert!(host_path("v", &source(&file, "FileOrCreate")).is_ok());
        assert!(host_path("v", &source(&file, "File")).is_ok() && host_path("v", &source(&file, "Directory")).is_err());
        assert!(host_path("v", &source(&dir.path().join("new/er"), "DirectoryOrCreate")).is_ok());
        assert!(host_path("v", &source(Path::new("relative"), "")).is_err());
        assert!(host_path("v", &source(Path::new("/a/../etc"), "")).is_err());
        assert!(host_path("v", &source(Path::new("/var/lib/kubelet/plugins/d"), "DirectoryOrCreate")).is_ok());
        assert!(dir.path().join("plugins/d").is_dir(), "what is made for a kubelet finds the agent's directory");
    }

    #[test]
    fn an_empty_dir_is_open_to_all_and_kept() {
        let dir = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
        let volume: Volume = serde_json::from_value(json!({ "name": "v", "emptyDir": {} })).expect("volume");
        set_up(&dirs, &Pod::default(), &volume, None, Stage::Start).expect("made");
        let path = dirs.volume("v");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o7777, 0o777);
        fs::write(path.join("kept"), "x").expect("write");
        set_up(&dirs, &Pod::default(), &volume, None, Stage::Start).expect("again");
        assert!(path.join("kept").exists());
        dirs.remove().expect("removed");
        assert!(!path.exists());
    }

    #[test]
    fn recursive_read_only_mounts_are_given_or_refused() {
        let of = |mode: &str, read_only: bool, possible| {
            let mount = json!({ "name": "v", "mountPath": "/v", "readOnly": read_only, "recursiveReadOnly": mode });
            recursive(&serde_json::from_value(mount).expect("mount"), possible).map_err(|error| error.to_string())
        };
        assert_eq!((of("Disabled", true, true), of("IfPossible", true, false)), (Ok(false), Ok(false)));
        assert_eq!((of("IfPossible", true, true), of("Enabled", true, true)), (Ok(true), Ok(true)));
        let text = "volume \"v\" requested recursive read-only mode, but it is not supported by the runtime";
        assert_eq!(of("Enabled", true, false), Err(text.to_owned()));
        assert!(of("Enabled", false, true).is_err());
    }

    #[test]
    fn an_image_is_mounted_by_its_name_where_the_runtime_can() {
        let dirs = PodDirs::new(Path::new("/data"), "u1").expect("plain");
        let mount = json!({ "name": "i", "mountPath": "/i", "subPath": "etc" });
        let container = json!({ "name": "c", "volumeMounts": [mount] });
        let volume = json!({ "name": "i", "image": { "reference": "x:1" } });
        let pod: Pod =
            serde_json::from_value(json!({ "spec": { "containers": [container], "volumes": [volume] } })).expect("pod");
        let by_runtime = ByRuntime { images: [("i".to_owned(), "sha256:1".to_owned())].into(), ..ByRuntime::default() };
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        let made = mounts(&dirs, &pod, container, &Vec::new(), &by_runtime).expect("mounts");
        assert_eq!((made[0].image.as_deref(), made[0].image_sub_path.as_str()), (Some("sha256:1"), "etc"));
        assert!(made[0].read_only && made[0].host_path.as_os_str().is_empty());
    }

    #[test]
    fn a_mount_without_its_volume_is_an_error() {
        let dirs = PodDirs::new(Path::new("/data"), "u1").expect("plain");
        let container: Container =
            serde_json::from_value(json!({ "name": "c", "volumeMounts": [{ "name": "x", "mountPath": "/x" }] }))
                .expect("container");
        let error =
            mounts(&dirs, &Pod::default(), &container, &Vec::new(), &ByRuntime::default()).expect_err("unknown");
        assert!(error.to_string().contains("does not have"));
    }

    /// Returns a pod with the volume `v`, and its only container.
    fn pod_with(mut volume: Value, container: Value) -> (Pod, Container) {
        volume["name"] = json!("v");
        let pod = json!({ "spec": { "containers": [container], "volumes": [volume] } });
        (serde_json::from_value(pod).expect("pod"), serde_json::from_value(container).expect("container"))
    }

    /// Returns the mount of a volume at `/v`. `mount` has the other fields of the volumeMount.
    fn mount_of(volume: Value, mut mount: Value) -> ReadyMount {
        let dirs = PodDirs::new(Path::new("/data"), "u1").expect("plain");
        mount["name"] = json!("v");
        mount["mountPath"] = json!("/v");
        let (pod, container) = pod_with(volume, json!({ "name": "c", "volumeMounts": [mount] }));
        mounts(&dirs, &pod, &container, &Vec::new(), &ByRuntime::default()).expect("mounts").remove(0)
    }

    #[test]
    fn a_mount_is_read_only_if_it_or_its_volume_says_so() {
        for read_only in [false, true] {
            assert_eq!(mount_of(json!({ "emptyDir": {} }), json!({ "readOnly": read_only })).read_only, read_only);
            for volume in [
                json!({ "persistentVolumeClaim": { "claimName": "data", "readOnly": read_only } }),
                json!({ "csi": { "driver": "d", "readOnly": read_only } }),
                json!({ "nfs": { "server": "files", "path": "/srv", "readOnly": read_only } }),
            ] {
                assert_eq!(mount_of(volume.clone(), json!({ "readOnly": false })).read_only, read_only, "{volume}");
            }
        }
    }

    #[test]
    fn a_mount_has_its_paths_and_its_propagation() {
        for (mode, want) in [
            ("None", MountPropagation::PropagationPrivate),
            ("HostToContainer", MountPropagation::PropagationHostToContainer),
            ("Bidirectional", MountPropagation::PropagationBidirectional),
        ] {
            let made = mount_of(json!({ "hostPath": { "path": "/srv" } }), json!({ "mountPropagation": mode }));
            assert_eq!((made.host_path.as_path(), made.container_path.as_str()), (Path::new("/srv"), "/v"));
            assert_eq!(made.propagation, want as i32);
        }
    }

    #[test]
    fn a_block_volume_appears_at_its_device_path() {
        let dir = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
        link_volume(&dirs.volume("v"), Path::new("/dev/null")).expect("linked");
        for (read_only, permissions) in [(false, "mrw"), (true, "r")] {
            let volume = json!({ "persistentVolumeClaim": { "claimName": "data", "readOnly": read_only } });
            let container = json!({ "name": "c", "volumeDevices": [{ "name": "v", "devicePath": "/dev/data" }] });
            let (pod, container) = pod_with(volume, container);
            let made = devices(&dirs, &pod, &container).expect("devices").remove(0);
            assert_eq!(
                [made.host_path, made.container_path, made.permissions],
                ["/dev/null", "/dev/data", permissions]
            );
        }
    }

    #[test]
    fn only_the_pods_own_inline_volumes_are_relabelled() {
        for (volume, want) in [
            (json!({ "emptyDir": {} }), true),
            (json!({ "secret": { "secretName": "s" } }), true),
            (json!({ "hostPath": { "path": "/srv" } }), false),
            (json!({ "nfs": { "server": "files", "path": "/srv" } }), false),
            (json!({ "image": { "reference": "x:1" } }), false),
        ] {
            assert_eq!(mount_of(volume.clone(), json!({})).relabel, want, "{volume}");
        }
    }

    #[test]
    fn sub_path_expr_needs_a_value_for_each_variable() {
        let environment = vec![("POD".into(), "web-0".into()), ("EMPTY".into(), "".into()), ("UP".into(), "..".into())];
        let expand = |expression: &str| {
            let mount = VolumeMount { sub_path_expr: Some(expression.to_owned()), ..VolumeMount::default() };
            sub_path(&Container::default(), &mount, &environment)
                .map_err(|error| pintle_base::error::Chain(&error).to_string())
        };

        assert_eq!(expand("$(POD)/$$(ESCAPED)"), Ok(Some("web-0/$(ESCAPED)".to_owned())));
        assert!(expand("$(TYPO)/$(EMPTY)").expect_err("no values").ends_with("missing value for EMPTY, TYPO"));
        assert!(expand("$(UP)/x").expect_err("outside").contains("not inside the volume"));
    }
}
