//! Applies a pod's `fsGroup` to the files of a volume, as the kubelet does.
//!
//! Invariant: nothing outside the volume is changed, even if a running pod replaces a file with a symlink meanwhile.
//! Each file is opened without following links, and then inspected and changed through that descriptor.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::{Gid, fchownat};

const SETGID: u32 = 0o2000;
const FOR_DIRECTORIES: u32 = SETGID | 0o070;
const FOR_FILES: u32 = 0o060;

/// Makes everything in `root` readable and writable by `group`. With `unless_right` (`OnRootMismatch`), does nothing if
/// `root` itself already is.
pub fn give(root: &Path, group: u32, unless_right: bool) -> io::Result<()> {
    let root = open(root, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    let found = fstat(&root)?;
    let is_right = found.st_gid == group && found.st_mode & FOR_DIRECTORIES == FOR_DIRECTORIES;
    if unless_right && is_right {
        return Ok(());
    }
    // Paths and not descriptors, of which a deep or wide tree would need too many.
    let mut pending = vec![PathBuf::from(".")];
    while let Some(path) = pending.pop() {
        let Some(directory) = open_beneath(&root, &path, OFlag::O_DIRECTORY)? else { continue };
        for entry in fs::read_dir(through_proc(&directory))? {
            let name = PathBuf::from(entry?.file_name());
            let Some(file) = open_beneath(&directory, &name, OFlag::empty())? else { continue };
            if change(&file, group)? {
                pending.push(path.join(name));
            }
        }
    }
    // The root is changed last, because it marks the work as complete.
    change(&root, group).map(drop)
}

/// Opens a file or a symlink itself. `None` if a running pod has removed or replaced a part of the path.
fn open_beneath(directory: &OwnedFd, path: &Path, flags: OFlag) -> io::Result<Option<OwnedFd>> {
    let how = OpenHow::new().flags(flags | OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC);
    match openat2(directory, path, how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS)) {
        Ok(file) => Ok(Some(file)),
        Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the file is a directory.
fn change(file: &OwnedFd, group: u32) -> io::Result<bool> {
    let found = fstat(file)?;
    if found.st_gid != group {
        fchownat(file, "", None, Some(Gid::from_raw(group)), AtFlags::AT_EMPTY_PATH | AtFlags::AT_SYMLINK_NOFOLLOW)?;
    }
    let kind = found.st_mode & libc::S_IFMT;
    let wanted = found.st_mode | if kind == libc::S_IFDIR { FOR_DIRECTORIES } else { FOR_FILES };
    if kind != libc::S_IFLNK && wanted != found.st_mode {
        fs::set_permissions(through_proc(file), fs::Permissions::from_mode(wanted & 0o7777))?;
    }
    Ok(kind == libc::S_IFDIR)
}

/// A path that leads to exactly this file. `O_PATH` descriptors support neither `fchmod` nor reading.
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
        give(&volume, group, false).expect("given");
        assert_eq!((mode(&volume.join("deep/file")), mode(&secret)), (0o660, 0o600));
        assert_eq!(mode(&volume.join("deep")) & FOR_DIRECTORIES, FOR_DIRECTORIES);
        fs::set_permissions(volume.join("deep/file"), fs::Permissions::from_mode(0o600)).expect("mode");
        give(&volume, group, true).expect("given");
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
            let failures: Vec<_> = (0..3000).filter_map(|_| give(&volume, group, false).err()).collect();
            is_done.store(true, Ordering::Relaxed);
            failures
        });
        assert_eq!(fs::metadata(outside.join("secret")).expect("there").mode() & 0o7777, 0o600);
        assert!(failures.is_empty(), "{:?}", failures.first());
    }
}
