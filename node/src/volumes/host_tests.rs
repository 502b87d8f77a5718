//! Tests that volumes leave the machine's mounts and other pods' files alone. Each has its own mount namespace.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use nix::mount::{MntFlags, umount2};
use nix::sched::CloneFlags;
use nix::sys::statvfs::{FsFlags, statvfs};
use serde_json::{Value, json};

use super::*;
use crate::tree;

/// A directory on a shared mount, as under systemd.
struct Host(tempfile::TempDir);

impl Drop for Host {
    fn drop(&mut self) {
        umount2(self.0.path(), MntFlags::MNT_DETACH).unwrap_or_default();
    }
}

fn on_host(test: impl FnOnce(&Host) + Send + 'static) {
    // A skip is recorded under the name of its thread.
    let name = std::thread::current().name().expect("a test's thread").to_owned();
    let thread = std::thread::Builder::new().name(name).spawn(|| {
        if let Err(error) = nix::sched::unshare(CloneFlags::CLONE_NEWNS) {
            return pintle_base::testing::skip(format_args!("a mount namespace is refused: {error}"));
        }
        let propagate = |path: &Path, flags| mount(None::<&str>, path, None::<&str>, flags, None::<&str>);
        propagate(Path::new("/"), MsFlags::MS_PRIVATE | MsFlags::MS_REC).expect("private");

        let host = Host(tempfile::tempdir().expect("directory"));
        host.disk("");
        propagate(host.0.path(), MsFlags::MS_SHARED).expect("shared");
        test(&host);
    });
    thread.expect("a thread").join().expect("the test passes");
}

impl Host {
    fn directory(&self, name: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(&path).expect("mkdir");
        path
    }

    /// Mounts a new file system, and returns a file on it.
    fn disk(&self, name: &str) -> PathBuf {
        let path = self.directory(name);
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("mount");
        tree::tests::nest(&path, 0);
        path.join("file")
    }

    /// Makes a bind mount that is a peer of its source, as earlier releases did for volumes.
    fn bind(&self, source: &str, target: &str) {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
        mount(Some(&self.directory(source)), &self.directory(target), None::<&str>, flags, None::<&str>).expect("bind");
    }

    fn pod(&self, uid: &str) -> PodDirs {
        PodDirs::new(&self.directory("data"), uid).expect("a plain uid")
    }

    /// Mounts `srv` as a PersistentVolume of this kind. Returns the warning, if any.
    fn claim(&self, uid: &str, kind: &str, pod: &Pod) -> Option<String> {
        let volume = json!({ "metadata": { "name": "pv" }, "spec": { kind: { "path": self.directory("srv") } } });
        mounted::mount_claimed(&self.pod(uid), pod, "v", &serde_json::from_value(volume).expect("PV")).expect("mounted")
    }

    fn container_mount(&self, uid: &str, pod: &Pod) -> ReadyMount {
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        mounts(&self.pod(uid), pod, container, &Vec::new(), &ByRuntime::default()).expect("mounts").remove(0)
    }
}

fn pod(read_only: bool, fs_group: Option<u32>, mut mount: Value) -> Pod {
    mount["name"] = json!("v");
    mount["mountPath"] = json!("/v");
    let spec = json!({
        "containers": [{ "name": "c", "volumeMounts": [mount] }],
        "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data", "readOnly": read_only } }],
        "securityContext": { "fsGroup": fs_group },
    });
    serde_json::from_value(json!({ "spec": spec })).expect("pod")
}

#[test]
fn disks_below_a_volume_survive_container_restarts_and_the_pod() {
    for propagation in ["None", "Bidirectional"] {
        on_host(move |host| {
            let pod = pod(false, None, json!({ "subPath": "sub", "mountPropagation": propagation }));
            let early = host.disk("srv/early");
            host.claim("a", "hostPath", &pod);
            let sub_path = host.container_mount("a", &pod).host_path;
            let late = host.disk("srv/sub/late");
            assert!(host.pod("a").volume("v").join("early/file").exists() && sub_path.join("late/file").exists());

            host.disk("data/pods/a/volume-subpaths/pv/c/0/by-pod");
            assert_eq!(host.directory("srv/sub/by-pod").join("file").exists(), propagation == "Bidirectional");

            host.container_mount("a", &pod);
            host.pod("a").remove().expect("removed");
            assert!(early.exists() && late.exists() && !host.pod("a").root().exists());
        });
    }
}

#[test]
fn peer_mounts_of_an_earlier_release_are_removed_without_their_originals() {
    for is_data_dir_bound in [false, true] {
        on_host(move |host| {
            if is_data_dir_bound {
                host.bind("large-disk/agent", "data");
            }
            let files = ["srv/disk", "srv/disk/nested", "data/pods/other/volumes/token"].map(|name| host.disk(name));
            host.bind("srv", "data/pods/a/volumes/v");
            host.bind("", "data/pods/b/volumes/whole-machine");

            for uid in ["a", "b"] {
                host.pod(uid).remove().expect("removed");
                assert!(files.iter().all(|file| file.exists()) && !host.pod(uid).root().exists(), "{uid}");
            }
        });
    }
}

#[test]
fn disk_mounted_over_the_source_of_a_volume_stays() {
    on_host(|host| {
        host.claim("new", "hostPath", &pod(false, None, json!({})));
        host.bind("srv", "data/pods/old/volumes/v");
        let file = host.disk("srv");

        host.pod("new").remove().expect("removed");
        let error = host.pod("old").remove().expect_err("a peer cannot be unmounted alone");
        assert!(error.to_string().contains("would also unmount") && file.exists(), "{error}");
    });
}

#[test]
fn uninstalling_keeps_the_administrators_disks() {
    on_host(|host| {
        let kept = ["data", "data/pods", "data/logs", "data/local-volumes", "data/local-volumes/pvc-1/nested"];
        let kept = kept.map(|name| host.disk(name));
        let own = ["data/pods/a/volumes/token", "data/plugins/kubernetes.io/csi/d/1/globalmount"];
        let own = own.map(|name| host.disk(name));
        host.bind("data/local-volumes/pvc-1", "data/pods/a/volumes/v");

        unmount_all(&host.directory("data")).expect("unmounted");
        assert_eq!(kept.map(|file| file.exists()), [true; 5]);
        assert_eq!(own.map(|file| file.exists()), [false; 2]);
        assert!(!is_mounted(&host.pod("a").volume("v")).expect("mount table"));
    });
}

#[test]
fn uninstalling_continues_after_a_damaged_pod() {
    on_host(|host| {
        let before = host.disk("data/pods/a/volumes/token");
        fs::write(host.directory("data/pods/b").join("mounts"), "").expect("written");
        let after = ["data/pods/c/volumes/token", "data/plugins/d/mount"].map(|name| host.disk(name));

        let error = unmount_all(&host.directory("data")).expect_err("unreadable records");
        assert!(error.to_string().starts_with("pod b: "), "{error}");
        assert!(!before.exists() && !after.iter().any(|file| file.exists()));
    });
}

#[test]
fn removal_and_cloning_enter_no_mount() {
    on_host(|host| {
        tree::tests::nest(&host.directory("srv"), 0);
        let own = host.directory("tree/own");
        host.bind("srv", "tree/bound");

        let error = copy::tree(&host.directory("tree"), &host.0.path().join("copy"), &|| true).expect_err("a mount");
        assert!(error.to_string().contains("mount point"), "{error}");
        for name in ["tree/bound", "tree"] {
            let error = tree::remove(&host.directory(name)).expect_err("a mount");
            assert!(error.to_string().contains("tree/bound is still mounted"), "{error}");
        }
        assert!(host.directory("srv").join("file").exists() && !own.exists());
    });
}

#[test]
fn sub_path_whose_name_is_not_utf8_blocks_no_removal() {
    on_host(|host| {
        let name = std::ffi::OsStr::from_bytes(b"\xff");
        let volume = host.directory("data/pods/a/volumes/v");
        fs::create_dir(volume.join(name)).expect("mkdir");
        std::os::unix::fs::symlink(name, volume.join("sub")).expect("symlink");
        host.container_mount("a", &pod(false, None, json!({ "subPath": "sub" })));

        host.pod("a").remove().expect("removed");
        assert!(!volume.exists());
    });
}

#[test]
fn fs_group_applies_only_at_the_first_writable_mount() {
    on_host(|host| {
        let file = tree::tests::nest(&host.directory("srv"), 3000);
        let group = || file.metadata().expect("stat").gid();
        let on_other_disk = host.disk("srv/disk");

        host.claim("reader", "local", &pod(true, Some(5), json!({})));
        assert_eq!(group(), 0);
        host.pod("reader").remove_volumes().expect("terminated");

        assert_eq!(host.claim("database", "local", &pod(false, Some(6), json!({}))), None);
        let warning = host.claim("backup", "local", &pod(false, Some(7), json!({}))).expect("a warning");
        assert!(warning.contains("fsGroup is 7, but the volume pv has GID 6"), "{warning}");
        assert_eq!(group(), 6);
        assert_eq!(on_other_disk.metadata().expect("stat").gid(), 0);
    });
}

#[test]
fn only_writable_local_claims_are_relabelled() {
    on_host(|host| {
        for (kind, read_only, want) in [("local", false, true), ("local", true, false), ("hostPath", false, false)] {
            let uid = format!("{kind}-{read_only}");
            let pod = pod(read_only, None, json!({}));
            host.claim(&uid, kind, &pod);
            assert_eq!(host.container_mount(&uid, &pod).relabel, want, "{uid}");
        }
    });
}

#[test]
fn fs_group_respects_a_mount_of_an_earlier_release() {
    on_host(|host| {
        host.bind("srv", "data/pods/old/volumes/v");
        assert!(host.claim("new", "local", &pod(false, Some(7), json!({}))).is_some());
        assert!(is_mounted(&host.directory("data/pods/new/volumes/kubernetes.io~local-volume/pv")).expect("table"));
    });
}

#[test]
fn foreign_mount_keeps_its_files_and_is_named() {
    for point in ["a", "a/volumes", "a/volumes/kubernetes.io~empty-dir/v", "a/volumes/kubernetes.io~empty-dir/v/in"] {
        on_host(move |host| {
            let point = format!("data/pods/{point}");
            let file = host.disk(&point);
            host.claim("a", "local", &pod(false, None, json!({})));
            let own = host.pod("a").found("v");

            for remove in [PodDirs::remove_volumes, PodDirs::remove] {
                let error = remove(&host.pod("a")).expect_err("a foreign mount").to_string();
                assert!(error.contains("did not make") && error.contains(&point), "{error}");
            }
            assert!(!is_mounted(&own).expect("table"), "{point}");
            unmount_all(&host.directory("data")).expect("unmounted");
            assert!(file.exists(), "{point}");

            umount2(&host.directory(&point), MntFlags::MNT_DETACH).expect("unmounted");
            host.pod("a").remove().expect("removed");
        });
    }
}

#[test]
fn mounts_in_a_bidirectional_empty_dir_end_with_the_pod() {
    on_host(|host| {
        let volume: Volume = serde_json::from_value(json!({ "name": "v", "emptyDir": {} })).expect("volume");
        let mut pod = pod(false, None, json!({ "mountPropagation": "Bidirectional" }));
        set_up(&host.pod("a"), &pod, &volume, None, Stage::Start).expect("set up");
        pod.spec.as_mut().expect("spec").volumes = Some(vec![volume]);
        host.container_mount("a", &pod);
        let file = host.disk("srv");
        host.bind("srv", "data/pods/a/volumes/kubernetes.io~empty-dir/v/by-pod");

        host.pod("a").remove().expect("removed");
        assert!(file.exists() && !host.pod("a").root().exists());
    });
}

/// Sets up an inline volume of the pod `a`, and returns its path.
fn set_up_inline(host: &Host, pod: &Pod, volume: Value) -> PathBuf {
    let volume: Volume = serde_json::from_value(volume).expect("volume");
    set_up(&host.pod("a"), pod, &volume, None, Stage::Start).expect("set up");
    host.pod("a").found(&volume.name)
}

#[test]
fn memory_empty_dir_has_the_kubelets_flags_and_size() {
    on_host(|host| {
        let container = json!({ "name": "c", "resources": { "limits": { "memory": "2Mi" } } });
        let pod: Pod = serde_json::from_value(json!({ "spec": { "containers": [container] } })).expect("pod");
        for (name, limit, mebibytes) in [("small", Some("1Mi"), 1_u64), ("large", Some("3Mi"), 2), ("unset", None, 2)] {
            let volume = json!({ "name": name, "emptyDir": { "medium": "Memory", "sizeLimit": limit } });
            let found = statvfs(&set_up_inline(host, &pod, volume)).expect("statvfs");

            assert!(!found.flags().intersects(FsFlags::ST_NOSUID | FsFlags::ST_NODEV | FsFlags::ST_NOEXEC));
            assert_eq!(found.blocks() * found.fragment_size(), mebibytes << 20, "{name}");
        }
    });
}

#[test]
fn interrupted_setup_of_an_empty_dir_is_completed() {
    on_host(|host| {
        let path = host.directory("data/pods/a/volumes/kubernetes.io~empty-dir/v");
        set_up_inline(host, &pod(false, Some(5), json!({})), json!({ "name": "v", "emptyDir": {} }));

        let found = fs::metadata(path).expect("stat");
        assert_eq!((found.gid(), found.mode() & 0o7777), (5, 0o2777));
    });
}

#[test]
fn read_only_file_system_fails_neither_fs_group_nor_file_or_create() {
    on_host(|host| {
        let file = host.disk("srv");
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        mount(None::<&str>, &host.directory("srv"), None::<&str>, flags, None::<&str>).expect("read-only");

        let pod = pod(false, Some(5), json!({}));
        host.claim("a", "local", &pod);
        assert!(host.pod("a").volume("v").join("file").exists());
        set_up_inline(host, &pod, json!({ "name": "h", "hostPath": { "path": file, "type": "FileOrCreate" } }));
    });
}

#[test]
fn fs_group_adds_the_owners_permissions_and_keeps_setuid() {
    for (before, after) in [(0o400, 0o660), (0o4775, 0o4775)] {
        on_host(move |host| {
            let file = host.disk("srv");
            fs::set_permissions(&file, fs::Permissions::from_mode(before)).expect("chmod");
            host.claim("a", "local", &pod(false, Some(5), json!({})));
            assert_eq!(fs::metadata(&file).expect("stat").mode() & 0o7777, after);
        });
    }
}

#[test]
fn host_path_persistent_volume_can_be_a_file() {
    on_host(|host| {
        let file = host.disk("srv");
        let volume = serde_json::from_value(json!({ "spec": { "hostPath": { "path": file } } })).expect("PV");
        let dirs = host.pod("a");
        for _ in 0..2 {
            mounted::claimed(&dirs, &pod(false, None, json!({})), "v", &volume).expect("mounted");
        }
        fs::write(dirs.volume("v"), "row").expect("write");

        dirs.remove().expect("removed");
        assert_eq!(fs::read_to_string(file).expect("read"), "row");
    });
}

#[test]
fn sub_path_can_change_its_type_between_container_starts() {
    on_host(|host| {
        let pod = pod(false, None, json!({ "subPath": "sub" }));
        let source = host.directory("srv").join("sub");
        host.claim("a", "hostPath", &pod);
        assert!(host.container_mount("a", &pod).host_path.is_dir());

        fs::remove_dir(&source).expect("rmdir");
        fs::write(&source, "").expect("write");
        assert!(host.container_mount("a", &pod).host_path.is_file());

        fs::remove_file(&source).expect("unlink");
        assert!(host.container_mount("a", &pod).host_path.is_dir());
    });
}
