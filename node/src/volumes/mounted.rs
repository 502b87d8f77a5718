//! Mounts non-CSI PersistentVolumes (local, hostPath, NFS) and inline NFS volumes into a pod's directory.
//!
//! Invariants: existing mounts stay, so each step is idempotent; an unresponsive NFS server blocks only its own pod.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::Ipv6Addr;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::{NFSVolumeSource, PersistentVolume, Pod};
use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::{FsFlags, statvfs};
use parking_lot::Mutex;

use super::dirs::create_mount_point;
use super::layout::{self, DEVICES, VOLUMES};
use super::mount_table::MountTable;
use super::{PodDirs, VolumeError, failed, host_path, is_mount_point, is_mounted, local, ownership, unmount, uses};
use crate::{limits, program};

/// Mounts the PersistentVolume `volume` as the pod's volume `name`. Blocks.
pub fn claimed(dirs: &PodDirs, pod: &Pod, name: &str, volume: &PersistentVolume) -> Result<(), VolumeError> {
    mount_claimed(dirs, pod, name, volume).map(drop)
}

/// Like [`claimed`]. Returns a warning if another pod's use of the volume keeps it from getting this pod's `fsGroup`.
pub(crate) fn mount_claimed(
    dirs: &PodDirs,
    pod: &Pod,
    name: &str,
    volume: &PersistentVolume,
) -> Result<Option<String>, VolumeError> {
    let unsupported = || VolumeError::Unsupported { volume: name.to_owned() };
    let spec = volume.spec.as_ref().ok_or_else(unsupported)?;
    if spec.volume_mode.as_deref() == Some("Block") {
        let source = spec.local.as_ref().ok_or_else(unsupported)?;
        let relative = layout::of_claimed(pod, name, volume, DEVICES, "local-volume");
        return device(dirs, name, &dirs.on_host(&source.path), &relative).map(|()| None);
    }
    let options = spec.mount_options.as_deref().unwrap_or_default();
    if let Some(source) = &spec.nfs {
        let target = prepare_mount_point(dirs, name, &layout::of_claimed(pod, name, volume, VOLUMES, "nfs"))?;
        return nfs(name, source, options, &target).map(|()| None);
    }
    let (path, is_local) = match (&spec.local, &spec.host_path) {
        (Some(source), _) => {
            let path = dirs.on_host(&source.path);
            if !fs::metadata(&path).is_ok_and(|found| found.is_dir()) {
                let (volume, path) = (name.to_owned(), source.path.clone());
                return Err(VolumeError::HostPath { volume, path, wanted: "a directory" });
            }
            (path, true)
        }
        (None, Some(source)) => {
            host_path(dirs, name, source)?;
            (dirs.on_host(&source.path), false)
        }
        (None, None) => return Err(unsupported()),
    };

    // As in the kubelet, the files of a hostPath or read-only volume keep their owners and labels.
    let is_managed = is_local && !is_read_only(pod, name, options);
    if is_managed {
        dirs.allow_relabel(name).map_err(failed(name, "make directory"))?;
    }

    let kind = if is_local { "local-volume" } else { "host-path" };
    let target = prepare_mount_point(dirs, name, &layout::of_claimed(pod, name, volume, VOLUMES, kind))?;

    let mut warning = None;
    if !is_mounted(&target).map_err(failed(name, "inspect directory"))? {
        let path = fs::canonicalize(&path).map_err(failed(name, format!("resolve {}", path.display())))?;
        if path.iter().any(|part| part == local::KEPT) {
            let why = io::Error::new(io::ErrorKind::PermissionDenied, "only a restore can reach a deleted volume");
            return Err(failed(name, format!("mount {}", path.display()))(why));
        }
        create_mount_point(&target, path.is_dir()).map_err(failed(name, "create its mount point"))?;
        let lock = lock_of(&path);
        let _guard = lock.lock();

        // Before the mount, because the mount marks the setup as complete.
        if is_local && let Some(group) = super::group_of(pod) {
            if is_used_by_another_pod(dirs, &path).map_err(failed(name, "look for its other users"))? {
                warning = group_mismatch(volume, &path, group).map_err(failed(name, "inspect directory"))?;
            } else if is_managed {
                apply_fs_group(pod, &path, group).map_err(failed(name, "apply fsGroup"))?;
            }
        }
        mount(Some(&path), &target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
            .map_err(|error| failed(name, format!("mount {}", path.display()))(error.into()))?;
    }

    // Also for an existing mount, because an earlier attempt may have ended here.
    if !uses::is_bidirectional(pod, name) {
        unmount::stop_propagation_to_source(&target).map_err(failed(name, "set mount propagation"))?;
    }
    let mut options = options.to_vec();
    if is_local && !is_managed {
        // Otherwise a missing subPath would be created in it. The kubelet, too, leaves a hostPath volume writable.
        options.push("ro".to_owned());
    }
    apply_options(name, &target, &options)?;
    Ok(warning)
}

fn prepare_mount_point(dirs: &PodDirs, name: &str, relative: &Path) -> Result<PathBuf, VolumeError> {
    let target = dirs.place_volume(name, relative).map_err(failed(name, "make directory"))?;
    dirs.record_mount(&target).map_err(failed(name, "record its mount"))?;
    Ok(target)
}

fn is_read_only(pod: &Pod, name: &str, options: &[String]) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| volume.name == name && super::is_read_only(volume))
        || bind_flags(options, FsFlags::empty()).contains(MsFlags::MS_RDONLY)
}

/// Returns the lock that decides which of several starting pods mounts a directory first.
fn lock_of(source: &Path) -> Arc<Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<PathBuf, Weak<Mutex<()>>>> = Mutex::new(BTreeMap::new());

    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(source).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(source.to_owned(), Arc::downgrade(&lock));
    lock
}

fn is_used_by_another_pod(dirs: &PodDirs, source: &Path) -> io::Result<bool> {
    let own = fs::canonicalize(dirs.root())?;
    let table = MountTable::read()?;
    let Some(source) = table.locate(source) else { return Ok(false) };

    let is_volume_of_another_pod = |point: &Path| {
        let pod = point.ancestors().find(|pod| pod.parent() == own.parent());
        pod.is_some_and(|pod| pod != own && point.strip_prefix(pod).is_ok_and(layout::is_volume))
    };
    Ok(table.iter().any(|mount| mount.source == source && is_volume_of_another_pod(&mount.point)))
}

/// Returns the kubelet's warning if the volume belongs to another group.
fn group_mismatch(volume: &PersistentVolume, path: &Path, group: u32) -> io::Result<Option<String>> {
    let actual = fs::metadata(path)?.gid();
    if actual == group {
        return Ok(None);
    }
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    Ok(Some(format!(
        "The requested fsGroup is {group}, but the volume {name} has GID {actual}. The volume may not be shareable."
    )))
}

fn apply_fs_group(pod: &Pod, path: &Path, group: u32) -> io::Result<()> {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let policy = match security.and_then(|security| security.fs_group_change_policy.as_deref()) {
        Some("OnRootMismatch") => ownership::ChangePolicy::OnRootMismatch,
        _ => ownership::ChangePolicy::Always,
    };
    ownership::set_group(path, group, policy)
}

/// Applies `mountOptions` to a bind mount. The kernel ignores flags when it creates one, so this takes a remount.
fn apply_options(name: &str, target: &Path, options: &[String]) -> Result<(), VolumeError> {
    if options.is_empty() {
        return Ok(());
    }
    let remounted = statvfs(target).and_then(|found| {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | bind_flags(options, found.flags());
        mount(None::<&str>, target, None::<&str>, flags, None::<&str>)
    });
    remounted.map_err(|error| failed(name, "apply mountOptions")(error.into()))
}

/// Returns the flags for `options`, and those for the restrictions that the mount already has, which a remount would
/// lift. Options of a file system do not apply to a bind mount.
fn bind_flags(options: &[String], current: FsFlags) -> MsFlags {
    let known = [
        ("ro", MsFlags::MS_RDONLY, FsFlags::ST_RDONLY),
        ("nosuid", MsFlags::MS_NOSUID, FsFlags::ST_NOSUID),
        ("nodev", MsFlags::MS_NODEV, FsFlags::ST_NODEV),
        ("noexec", MsFlags::MS_NOEXEC, FsFlags::ST_NOEXEC),
        ("noatime", MsFlags::MS_NOATIME, FsFlags::ST_NOATIME),
        ("nodiratime", MsFlags::MS_NODIRATIME, FsFlags::ST_NODIRATIME),
    ];
    let wanted: Vec<&str> = options.iter().flat_map(|option| option.split(',')).collect();
    let set = known.into_iter().filter(|(option, _, reported)| wanted.contains(option) || current.contains(*reported));
    set.map(|(_, flag, _)| flag).collect()
}

/// Links the pod's volume to a block device.
fn device(dirs: &PodDirs, name: &str, path: &Path, relative: &Path) -> Result<(), VolumeError> {
    if !fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device()) {
        let path = path.to_string_lossy().into_owned();
        return Err(VolumeError::HostPath { volume: name.to_owned(), path, wanted: "a block device" });
    }
    let target = dirs.place_volume(name, relative).map_err(failed(name, "make directory"))?;
    super::link_volume(&target, path).map_err(failed(name, "find its device"))
}

/// Mounts an NFS export with the host's `mount`. Blocks, and must run on a blocking thread of a tokio runtime.
pub fn nfs(name: &str, source: &NFSVolumeSource, options: &[String], target: &Path) -> Result<(), VolumeError> {
    if is_mount_point(target).map_err(failed(name, "inspect directory"))? {
        return Ok(());
    }
    let (arguments, target) = (arguments(source, options), target.to_string_lossy());
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).chain([&*target]).collect();
    let mounted = tokio::runtime::Handle::current().block_on(program::run("mount", &arguments, None, limits::MOUNT));
    // Without the helper, mount's own message speaks of a bad option or superblock.
    let has_helper = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"].iter().any(|helper| Path::new(helper).exists());
    let what = match has_helper {
        true => "mount from a file server",
        false => "mount from a file server (the node has no mount.nfs: install nfs-common, or nfs-utils)",
    };
    mounted.map(drop).map_err(|error| failed(name, what)(io::Error::other(error)))
}

fn arguments(source: &NFSVolumeSource, options: &[String]) -> Vec<String> {
    let read_only = (source.read_only == Some(true)).then(|| "ro".to_owned());
    let options: Vec<String> = options.iter().cloned().chain(read_only).collect();
    let mut arguments = vec!["-t".to_owned(), "nfs".to_owned()];
    if !options.is_empty() {
        arguments.extend(["-o".to_owned(), options.join(",")]);
    }
    let server = match source.server.parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]"),
        Err(_) => source.server.clone(),
    };
    // `--` keeps values from the manifest from being parsed as options.
    arguments.extend(["--".to_owned(), format!("{server}:{}", source.path)]);
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn volume(spec: Value) -> PersistentVolume {
        serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).expect("a volume")
    }

    #[test]
    fn what_cannot_be_mounted_says_why() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "u1").expect("plain");
        let why = |spec| claimed(&dirs, &Pod::default(), "data", &volume(spec)).expect_err("refused").to_string();
        assert_eq!(
            why(json!({"csi": {"driver": "d", "volumeHandle": "h"}})),
            "volume data: its kind is not supported on this node"
        );
        let missing = data.path().join("missing").to_string_lossy().into_owned();
        assert!(why(json!({"local": {"path": missing}})).contains("is not a directory"));
        assert!(!data.path().join("missing").exists(), "lost data is not replaced by an empty directory");
    }

    #[test]
    fn deleted_volume_cannot_be_mounted_through_a_new_pv() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "u1").expect("plain");
        let kept = local::kept_dir(data.path()).join("1_1_pvc-1");
        let link = data.path().join("link");
        fs::create_dir_all(&kept).expect("mkdir");
        std::os::unix::fs::symlink(&kept, &link).expect("link");

        for spec in [json!({"local": {"path": kept}}), json!({"hostPath": {"path": link}})] {
            let error = claimed(&dirs, &Pod::default(), "data", &volume(spec)).expect_err("refused");
            assert!(pintle_base::error::Chain(&error).to_string().contains("only a restore"), "{error}");
        }
    }

    #[test]
    fn a_file_server_is_mounted_with_the_volumes_options() {
        let source = |read_only| NFSVolumeSource { path: "/srv".into(), read_only, server: "-files".into() };
        assert_eq!(arguments(&source(None), &[]), ["-t", "nfs", "--", "-files:/srv"]);
        let options = ["nfsvers=4.1".to_owned(), "hard".to_owned()];
        let want = ["-t", "nfs", "-o", "nfsvers=4.1,hard,ro", "--", "-files:/srv"];
        assert_eq!(arguments(&source(Some(true)), &options), want);
        let ipv6 = NFSVolumeSource { server: "fd00::1".into(), ..source(None) };
        assert_eq!(arguments(&ipv6, &[]), ["-t", "nfs", "--", "[fd00::1]:/srv"]);
    }

    #[test]
    fn mount_options_add_to_the_restrictions_of_the_disk() {
        let options = ["ro,noexec".to_owned(), "discard".to_owned(), "suid".to_owned()];
        let want = MsFlags::MS_RDONLY | MsFlags::MS_NOEXEC | MsFlags::MS_NOSUID;
        assert_eq!(bind_flags(&options, FsFlags::ST_NOSUID), want);
    }

    #[test]
    fn a_local_volume_is_mounted_with_its_options() {
        let data = tempfile::tempdir().expect("directory");
        let (dirs, disk) = (PodDirs::new(data.path(), "u1").expect("plain"), data.path().join("disk"));
        fs::create_dir(&disk).expect("mkdir");
        if let Err(error) = mount(Some("tmpfs"), &disk, Some("tmpfs"), MsFlags::empty(), None::<&str>) {
            return pintle_base::testing::skip(format_args!("mounting is refused: {error}"));
        }
        let written = fs::write(disk.join("row"), "1");
        let local = volume(json!({"local": {"path": disk}, "mountOptions": ["noexec"]}));
        let mounted = claimed(&dirs, &Pod::default(), "data", &local);
        let is_there = dirs.volume("data").join("row").exists();
        let noexec = [dirs.volume("data"), disk]
            .map(|path| statvfs(&path).map(|found| found.flags().contains(FsFlags::ST_NOEXEC)));
        unmount::unmount_below(data.path()).expect("unmounted");
        written.expect("written");
        mounted.expect("mounted");
        assert!(is_there);
        assert_eq!(noexec, [Ok(true), Ok(false)]);
    }

    #[test]
    fn missing_sub_path_is_not_created_in_a_read_only_local_volume() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "u1").expect("plain");
        let disk = data.path().join("disk");
        fs::create_dir(&disk).expect("mkdir");
        if let Err(error) = mount(Some("tmpfs"), &disk, Some("tmpfs"), MsFlags::empty(), None::<&str>) {
            return pintle_base::testing::skip(format_args!("mounting is refused: {error}"));
        }
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "c", "readOnly": true}}]);
        let pod = serde_json::from_value(json!({"spec": {"containers": [], "volumes": volumes}})).expect("a pod");

        let mounted = claimed(&dirs, &pod, "data", &volume(json!({"local": {"path": disk}})));
        let bound = super::super::subpath::bind(&dirs.volume("data"), "new", &data.path().join("target"), false);
        let is_created = disk.join("new").exists();
        unmount::unmount_below(data.path()).expect("unmounted");

        mounted.expect("mounted");
        assert_eq!(bound.expect_err("refused").kind(), io::ErrorKind::ReadOnlyFilesystem);
        assert!(!is_created);
    }
}
