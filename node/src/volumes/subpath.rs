//! Bind-mounts a volume's subPath safely. The pod can create symlinks in its volume, so the kernel resolves the path
//! beneath the volume (openat2 with RESOLVE_BENEATH). The opened descriptor is what is mounted, so nothing can be
//! swapped in between.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, fchmod, fstat, mkdirat};

use super::dirs::create_mount_point;
use super::unmount::{stop_propagation_to_source, unmount_below};

/// Binds `volume`/`path` to `target`, making missing directories.
pub fn bind(volume: &Path, path: &str, target: &Path, is_bidirectional: bool) -> io::Result<()> {
    let inside = open_inside(volume, Path::new(path))?;
    let is_dir = fstat(inside.as_fd())?.st_mode & libc::S_IFMT == libc::S_IFDIR;
    // A binding of an earlier container instance is replaced.
    unmount_below(target)?;
    create_mount_point(target, is_dir)?;
    let source = format!("/proc/self/fd/{}", inside.as_raw_fd());
    mount(Some(source.as_str()), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    if !is_bidirectional {
        stop_propagation_to_source(target)?;
    }
    Ok(())
}

pub(super) fn check_relative(path: &Path) -> io::Result<()> {
    let plain = |part| matches!(part, Component::Normal(_) | Component::CurDir);
    if !path.components().all(plain) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "must be a relative path without .."));
    }
    Ok(())
}

fn open_inside(volume: &Path, path: &Path) -> io::Result<OwnedFd> {
    check_relative(path)?;
    let root = open(volume, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    match open_existing(volume, &root, path) {
        Err(Errno::ENOENT) => (),
        opened => return Ok(opened?),
    }

    // As in the kubelet: whoever may write to the volume may write to its subPath, and setgid keeps the fsGroup.
    let mode = Mode::from_bits_truncate(fstat(root.as_fd())?.st_mode);
    let mut here = root.try_clone()?;
    let mut reached = PathBuf::new();
    for part in path.components().filter(|part| *part != Component::CurDir) {
        let name = Path::new(part.as_os_str());
        match mkdirat(&here, name, mode) {
            Ok(()) => {
                // mkdir applies the umask. File systems with fixed modes reject chmod, and need none.
                let created = openat2(&here, name, beneath(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW))?;
                if Mode::from_bits_truncate(fstat(created.as_fd())?.st_mode) != mode {
                    fchmod(&created, mode)?;
                }
            }
            Err(Errno::EEXIST) => (),
            Err(error) => return Err(error.into()),
        }
        // From the root, because a symlink on the way may lead anywhere in the volume.
        reached.push(name);
        here = open_existing(volume, &root, &reached)?;
    }
    Ok(here)
}

/// Opens `path`, and follows the symlinks that stay in `volume`, whose descriptor is `root`.
fn open_existing(volume: &Path, root: &OwnedFd, path: &Path) -> nix::Result<OwnedFd> {
    match openat2(root, path, beneath(OFlag::O_PATH)) {
        Err(Errno::EXDEV) => (),
        opened => return opened,
    }

    // The kernel refuses every absolute link. The second open is as strict, so a link that changes gains nothing.
    let resolve = |path: &Path| {
        fs::canonicalize(path).map_err(|error| error.raw_os_error().map_or(Errno::EINVAL, Errno::from_raw))
    };
    let resolved = resolve(&volume.join(path))?;
    let inside = resolved.strip_prefix(resolve(volume)?).map_err(|_| Errno::EXDEV)?;
    openat2(root, &Path::new(".").join(inside), beneath(OFlag::O_PATH))
}

fn beneath(flags: OFlag) -> OpenHow {
    OpenHow::new()
        .flags(flags | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn links_that_lead_out_are_refused() {
        let dir = tempfile::tempdir().expect("directory");
        let volume = dir.path().join("volume");
        fs::create_dir_all(volume.join("sub")).expect("mkdir");
        fs::write(dir.path().join("secret"), "x").expect("write");
        std::os::unix::fs::symlink("..", volume.join("up")).expect("link");
        std::os::unix::fs::symlink("/etc", volume.join("etc")).expect("link");
        std::os::unix::fs::symlink("sub", volume.join("fine")).expect("link");
        std::os::unix::fs::symlink(volume.join("sub"), volume.join("absolute")).expect("link");
        for path in ["up/secret", "etc/passwd", "../secret", "/etc", "up", "up/new"] {
            assert!(open_inside(&volume, Path::new(path)).is_err(), "{path}");
        }
        for path in ["sub", "fine", "absolute", "new/er", "./sub", "fine/a", "absolute/b"] {
            assert!(open_inside(&volume, Path::new(path)).is_ok(), "{path}");
        }
        assert!(["new/er", "sub/a", "sub/b"].iter().all(|path| volume.join(path).is_dir()));
        assert!(!dir.path().join("new").exists());
    }

    #[test]
    fn new_directories_get_the_mode_of_the_volume() {
        for mode in [0o2777, 0o770] {
            let volume = tempfile::tempdir().expect("directory");
            fs::create_dir(volume.path().join("old")).expect("mkdir");
            fs::set_permissions(volume.path().join("old"), fs::Permissions::from_mode(0o700)).expect("chmod");
            fs::set_permissions(volume.path(), fs::Permissions::from_mode(mode)).expect("chmod");
            open_inside(volume.path(), Path::new("old/new/er")).expect("created");
            let mode_of = |path| fs::metadata(volume.path().join(path)).expect("stat").permissions().mode() & 0o7777;
            assert_eq!(["old", "old/new", "old/new/er"].map(mode_of), [0o700, mode, mode]);
        }
    }
}
