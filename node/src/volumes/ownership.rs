//! Applies a pod's `fsGroup` to the files of a volume, as the kubelet does.
//!
//! Invariant: nothing outside the volume is changed, even if a running pod replaces a file with a symlink meanwhile.
//! Each file is opened without following links, and then inspected and changed through that descriptor. File systems
//! that are mounted below the volume are left alone.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::fcntl::{AtFlags, OFlag, open};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::{Gid, fchownat};

use crate::tree;

const SETGID: u32 = 0o2000;
const FOR_DIRECTORIES: u32 = SETGID | 0o770;
const FOR_FILES: u32 = 0o660;

/// A pod's `fsGroupChangePolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangePolicy {
    Always,
    /// Nothing is changed if the volume's root already has the group and the permissions.
    OnRootMismatch,
}

/// Makes everything in `root` readable and writable by `group`. With `unless_right` (`OnRootMismatch`), does nothing if
/// `root` itself already is.
pub fn give(root: &Path, group: u32, unless_right: bool) -> io::Result<()> {
    set_group(root, group, if unless_right { ChangePolicy::OnRootMismatch } else { ChangePolicy::Always })
}

/// Makes everything in `root` readable and writable by `group`. Files that refuse the change are left as they are.
pub(crate) fn set_group(root: &Path, group: u32, policy: ChangePolicy) -> io::Result<()> {
    let volume = root.display();
    let root = open(root, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    let found = fstat(&root)?;
    let root_matches = found.st_gid == group && found.st_mode & FOR_DIRECTORIES == FOR_DIRECTORIES;
    if policy == ChangePolicy::OnRootMismatch && root_matches {
        return Ok(());
    }

    let mut refusal = None;
    let mut change_or_skip = |file: &OwnedFd| match change(file, group) {
        Err(error) if is_refusal(&error) => {
            refusal = Some(error);
            Ok(())
        }
        changed => changed,
    };
    if let Some(error) = tree::walk(&root, &mut |entry| change_or_skip(entry.file)).error {
        return Err(error);
    }
    // The root is changed last, because it marks the work as complete.
    change_or_skip(&root)?;

    if let Some(error) = refusal {
        tracing::warn!(%error, %volume, group, "fsGroup was not applied to all files of a volume");
    }
    Ok(())
}

/// Whether a retry would fail too: NFS with `root_squash`, an immutable file, a snapshot directory, or fixed owners.
fn is_refusal(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EPERM | libc::EACCES | libc::EROFS | libc::EINVAL | libc::EOPNOTSUPP | libc::ENOSYS)
    )
}

fn change(file: &OwnedFd, group: u32) -> io::Result<()> {
    let found = fstat(file)?;
    if found.st_gid != group {
        fchownat(file, "", None, Some(Gid::from_raw(group)), AtFlags::AT_EMPTY_PATH | AtFlags::AT_SYMLINK_NOFOLLOW)?;
    }
    let kind = found.st_mode & libc::S_IFMT;
    let wanted = found.st_mode | if kind == libc::S_IFDIR { FOR_DIRECTORIES } else { FOR_FILES };
    // A change of the group clears the setuid and setgid bits.
    let has_lost_bits = found.st_gid != group && found.st_mode & (libc::S_ISUID | SETGID) != 0;
    if kind != libc::S_IFLNK && (wanted != found.st_mode || has_lost_bits) {
        fs::set_permissions(through_proc(file), fs::Permissions::from_mode(wanted & 0o7777))?;
    }
    Ok(())
}

/// A path that leads to exactly this file. `O_PATH` descriptors do not support `fchmod`.
fn through_proc(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn all_files_become_the_groups_but_not_what_links_lead_to() {
        let dir = tempfile::tempdir().expect("directory");
        let (volume, secret) = (dir.path().join("volume"), dir.path().join("secret"));
        fs::create_dir_all(volume.join("deep")).expect("mkdir");
        fs::write(volume.join("deep/file"), "x").expect("write");
        fs::write(&secret, "x").expect("write");
        let mode = |path: &Path| fs::metadata(path).expect("there").mode() & 0o7777;
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("mode");
        fs::set_permissions(volume.join("deep/file"), fs::Permissions::from_mode(0o600)).expect("mode");
        std::os::unix::fs::symlink(&secret, volume.join("link")).expect("link");
        let group = fs::metadata(dir.path()).expect("there").gid();
        set_group(&volume, group, ChangePolicy::Always).expect("given");
        assert_eq!((mode(&volume.join("deep/file")), mode(&secret)), (0o660, 0o600));
        assert_eq!(mode(&volume.join("deep")) & FOR_DIRECTORIES, FOR_DIRECTORIES);
        fs::set_permissions(volume.join("deep/file"), fs::Permissions::from_mode(0o600)).expect("mode");
        set_group(&volume, group, ChangePolicy::OnRootMismatch).expect("given");
        assert_eq!(mode(&volume.join("deep/file")), 0o600, "the root is right already");
    }

    #[test]
    fn a_pod_that_swaps_a_directory_for_a_link_gains_nothing() {
        let dir = tempfile::tempdir().expect("directory");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("a")).expect("mkdir");
        fs::create_dir(&outside).expect("mkdir");
        fs::write(outside.join("secret"), "x").expect("write");
        fs::set_permissions(outside.join("secret"), fs::Permissions::from_mode(0o600)).expect("mode");
        std::os::unix::fs::symlink(&outside, volume.join("b")).expect("link");
        let (group, is_done) = (fs::metadata(dir.path()).expect("there").gid(), AtomicBool::new(false));
        let failures = std::thread::scope(|scope| {
            scope.spawn(|| {
                let swaps = [("a", "t"), ("b", "a"), ("t", "b")].into_iter().cycle();
                for (from, to) in swaps.take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    fs::rename(volume.join(from), volume.join(to)).expect("renamed");
                }
            });
            let failures: Vec<_> =
                (0..3000).filter_map(|_| set_group(&volume, group, ChangePolicy::Always).err()).collect();
            is_done.store(true, Ordering::Relaxed);
            failures
        });
        assert_eq!(fs::metadata(outside.join("secret")).expect("there").mode() & 0o7777, 0o600);
        assert!(failures.is_empty(), "{:?}", failures.first());
    }
}
