//! Applies a pod's `fsGroup` to the files of a volume, as the kubelet does.
//!
//! Invariant: symlinks are changed, never their targets.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

const SETGID: u32 = 0o2000;
const FOR_DIRECTORIES: u32 = SETGID | 0o070;
const FOR_FILES: u32 = 0o060;

/// Makes everything in `root` readable and writable by `group`. With `unless_right` (`OnRootMismatch`), does nothing if
/// `root` itself already is.
pub fn give(root: &Path, group: u32, unless_right: bool) -> io::Result<()> {
    let found = fs::symlink_metadata(root)?;
    let is_right = found.gid() == group && found.mode() & FOR_DIRECTORIES == FOR_DIRECTORIES;
    if unless_right && is_right {
        return Ok(());
    }
    // Change the root last, because it marks the work as complete.
    let mut open = vec![root.to_owned()];
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            let found = fs::symlink_metadata(&path)?;
            change(&path, &found, group)?;
            if found.is_dir() {
                open.push(path);
            }
        }
    }
    change(root, &found, group)
}

fn change(path: &Path, found: &fs::Metadata, group: u32) -> io::Result<()> {
    if found.gid() != group {
        lchown(path, None, Some(group))?;
    }
    if found.is_symlink() {
        return Ok(());
    }
    let wanted = found.mode() | if found.is_dir() { FOR_DIRECTORIES } else { FOR_FILES };
    if wanted == found.mode() { Ok(()) } else { fs::set_permissions(path, fs::Permissions::from_mode(wanted & 0o7777)) }
}

#[cfg(test)]
mod tests {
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
}
