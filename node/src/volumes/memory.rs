//! Mounts a tmpfs for each volume that can hold secrets, as upstream does, so that they never reach a disk.
//!
//! Invariant: the mount state is always read from the kernel, so that a new agent can continue after a crash at any
//! step.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Once;

use k8s_openapi::api::core::v1::Volume;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::Stage;
use crate::{limits, tree};

/// Ensures that a missing mount permission is logged once, not for every volume.
static REFUSAL_LOGGED: Once = Once::new();

/// Whether a volume whose files the agent writes gets a tmpfs. As in the kubelet, all but ConfigMaps do.
pub fn is_wanted(volume: &Volume) -> bool {
    volume.secret.is_some() || volume.projected.is_some() || volume.downward_api.is_some()
}

/// Mounts a tmpfs at `target`, unless there is one.
///
/// An agent that may not mount gets a plain directory. So does a volume that an earlier agent wrote to disk, for as
/// long as containers may have it mounted; its files are removed at the pod's next start.
///
/// # Errors
/// Any I/O error, except a missing permission to mount.
pub fn ensure(target: &Path, stage: Stage) -> io::Result<()> {
    fs::create_dir_all(target)?;
    if is_mounted(target)? {
        return Ok(());
    }
    if fs::read_dir(target)?.next().is_some() {
        if stage == Stage::Refresh {
            return Ok(());
        }
        tree::remove(target)?;
        fs::create_dir(target)?;
    }
    match mount_memory(target) {
        Err(Errno::EPERM | Errno::EACCES) => {
            REFUSAL_LOGGED.call_once(|| {
                tracing::warn!(
                    "this agent may not mount: files of secrets and tokens are written to its data directory"
                );
            });
            Ok(())
        }
        mounted => mounted.map_err(io::Error::from),
    }
}

/// Whether `path` is the root of a tmpfs.
pub fn is_mounted(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    let is_root = fs::metadata(path)?.dev() != fs::metadata(parent)?.dev();
    Ok(is_root && statfs(path)?.filesystem_type() == TMPFS_MAGIC)
}

fn mount_memory(target: &Path) -> nix::Result<()> {
    // Only the agent writes here: containers have it read-only, and files bring their own modes.
    let options = format!("mode=0755,size={}", limits::SECRET_VOLUME_BYTES);
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let try_mount = |options: &str| mount(Some("tmpfs"), target, Some("tmpfs"), flags, Some(options));
    match try_mount(&format!("{options},noswap")) {
        // Kernels before 6.4 cannot keep it out of the swap.
        Err(Errno::EINVAL) => try_mount(&options),
        mounted => mounted,
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::super::payload::File;
    use super::super::{Payload, PodDirs, atomic, set_up};
    use super::*;

    /// Directories of a pod, unmounted and removed whatever happens.
    struct World {
        dir: tempfile::TempDir,
        dirs: PodDirs,
    }

    impl Drop for World {
        fn drop(&mut self) {
            self.dirs.remove().unwrap_or_default();
        }
    }

    impl World {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("directory");
            let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
            Self { dir, dirs }
        }

        fn target(&self) -> PathBuf {
            self.dirs.volume("v")
        }

        /// Sets up a volume with one Secret key, and returns the content of its file.
        fn set_up(&self, data: &str, stage: Stage) -> String {
            let volume = volume(json!({ "name": "v", "secret": { "secretName": "s" } }));
            set_up(&self.dirs, &Pod::default(), &volume, Some(&payload(data)), stage).expect("made");
            fs::read_to_string(self.target().join("key")).expect("file")
        }

        fn is_in_memory(&self) -> bool {
            is_mounted(&self.target()).expect("directory")
        }
    }

    fn volume(value: serde_json::Value) -> Volume {
        serde_json::from_value(value).expect("volume")
    }

    fn payload(data: &str) -> Payload {
        let file = File { data: data.as_bytes().to_vec(), mode: 0o644, owner: None };
        Payload { files: [("key".to_owned(), file)].into() }
    }

    /// Whether this test may mount; says so if not.
    fn may_mount() -> bool {
        let dir = tempfile::tempdir().expect("directory");
        let target = dir.path().join("probe");
        fs::create_dir(&target).expect("mkdir");
        let mounted = mount_memory(&target);
        if mounted.is_ok() {
            nix::mount::umount(&target).expect("unmounts");
        } else {
            pintle_base::testing::skip("mounting is refused");
        }
        mounted.is_ok()
    }

    /// Waits for processes of other tests, which hold our open files until they have begun.
    fn unmount(target: &Path) {
        for _ in 0..6000 {
            match nix::mount::umount(target) {
                Err(Errno::EBUSY) => std::thread::sleep(std::time::Duration::from_millis(10)),
                done => return done.expect("unmounts"),
            }
        }
        panic!("{} stays busy", target.display());
    }

    #[test]
    fn roots_have_the_kubelets_file_system_and_mode() {
        let mounts = may_mount();
        for (source, mode) in [("secret", 0o1777), ("projected", 0o1777), ("downwardAPI", 0o1777), ("configMap", 0o777)]
        {
            let world = World::new();
            let volume = volume(json!({ "name": "v", source: {} }));
            set_up(&world.dirs, &Pod::default(), &volume, Some(&payload("1")), Stage::Start).expect("made");
            assert_eq!(fs::metadata(world.target()).expect("there").mode() & 0o7777, mode, "{source}");
            assert_eq!(world.is_in_memory(), mounts && source != "configMap", "{source}");
        }
    }

    #[test]
    fn files_of_a_secret_are_in_memory_and_gone_with_the_pod() {
        let (world, mounts) = (World::new(), may_mount());
        assert_eq!(world.set_up("1", Stage::Start), "1");
        assert_eq!(world.is_in_memory(), mounts);
        let first = fs::metadata(world.target()).expect("there").dev();
        assert_eq!(world.set_up("2", Stage::Refresh), "2");
        assert_eq!(world.set_up("3", Stage::Start), "3");
        assert_eq!(fs::metadata(world.target()).expect("there").dev(), first, "what is mounted is used again");
        world.dirs.remove().expect("removed");
        assert!(!world.target().exists());
        world.dirs.remove().expect("again");
    }

    #[test]
    fn what_a_crash_leaves_is_used_or_recreated() {
        let (world, mounts) = (World::new(), may_mount());
        // Between mounting and writing.
        ensure(&world.target(), Stage::Start).expect("mounted");
        assert_eq!((world.set_up("1", Stage::Start), world.is_in_memory()), ("1".to_owned(), mounts));
        if !mounts {
            return;
        }
        // Between unmounting and removing; a reboot looks the same.
        unmount(&world.target());
        assert_eq!(fs::read_dir(world.target()).expect("list").count(), 0, "nothing below the mount");
        assert_eq!((world.set_up("2", Stage::Start), world.is_in_memory()), ("2".to_owned(), true));
        unmount(&world.target());
        world.dirs.remove().expect("removed");
        assert!(!world.target().exists());
    }

    #[test]
    fn files_on_disk_stay_while_containers_may_have_them_bound() {
        let (world, mounts) = (World::new(), may_mount());
        fs::create_dir_all(world.target()).expect("mkdir");
        atomic::write(&world.target(), &payload("by an earlier agent"), None).expect("written");
        assert_eq!((world.set_up("1", Stage::Refresh), world.is_in_memory()), ("1".to_owned(), false));
        assert_eq!((world.set_up("2", Stage::Start), world.is_in_memory()), ("2".to_owned(), mounts));
        if mounts {
            unmount(&world.target());
            assert_eq!(fs::read_dir(world.target()).expect("list").count(), 0, "the files are gone from disk");
        }
    }

    #[test]
    fn a_busy_volume_below_a_link_is_unmounted_before_it_is_removed() {
        let (mut world, mounts) = (World::new(), may_mount());
        let (real, link) = (world.dir.path().join("real"), world.dir.path().join("link"));
        fs::create_dir(&real).expect("mkdir");
        std::os::unix::fs::symlink(&real, &link).expect("link");
        world.dirs = PodDirs::new(&link, "u1").expect("plain");
        world.set_up("1", Stage::Start);
        assert_eq!(world.is_in_memory(), mounts);
        let busy = fs::File::open(world.target().join("key")).expect("open");
        world.dirs.remove().expect("removed");
        assert!(!world.target().exists());
        drop(busy);
    }

    #[test]
    fn an_empty_directory_in_memory_comes_back_after_a_new_start_of_the_machine() {
        let (world, mounts) = (World::new(), may_mount());
        if !mounts {
            return;
        }
        let source = json!({ "name": "v", "emptyDir": { "medium": "Memory", "sizeLimit": "1Mi" } });
        let set_up = |stage| set_up(&world.dirs, &Pod::default(), &volume(source.clone()), None, stage).expect("made");
        let size = || {
            let stats = nix::sys::statvfs::statvfs(&world.target()).expect("stats");
            stats.blocks() * stats.fragment_size()
        };
        set_up(Stage::Start);
        fs::write(world.target().join("kept"), "x").expect("write");
        set_up(Stage::Start);
        assert!(world.target().join("kept").exists() && size() == 1 << 20, "its content belongs to the pod");
        unmount(&world.target());
        set_up(Stage::Refresh);
        assert!(!world.is_in_memory(), "containers may have bound what is there");
        set_up(Stage::Start);
        assert!(world.is_in_memory() && size() == 1 << 20);
    }

    #[test]
    fn volume_size_stops_exactly_at_its_limit() {
        if !may_mount() {
            return;
        }
        let most = limits::SECRET_VOLUME_BYTES;
        for size in most - 1..=most + 1 {
            let world = World::new();
            ensure(&world.target(), Stage::Start).expect("mounted");
            let error = fs::write(world.target().join("key"), vec![1; size]).err().map(|error| error.kind());
            assert_eq!(error, (size > most).then_some(io::ErrorKind::StorageFull), "{size}");
        }
    }
}
