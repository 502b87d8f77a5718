//! A pod's directories below the agent's data directory, and their mounts.
//!
//! Invariant: a directory is never removed while something is mounted on it, because that data may belong to somebody
//! else.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};

use crate::plugins::KubeletPaths;

/// Directories of one pod below the agent's data directory.
#[derive(Clone, Debug)]
pub struct PodDirs {
    root: PathBuf,
    paths: KubeletPaths,
}

impl PodDirs {
    /// `uid` comes from the API: anything that is not one plain path component is refused.
    pub fn new(data_dir: &Path, uid: &str) -> Option<Self> {
        let plain =
            !uid.is_empty() && uid.len() <= 128 && uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        plain.then(|| Self { root: data_dir.join("pods").join(uid), paths: KubeletPaths::new(data_dir) })
    }

    /// The directories of all pods below `data_dir`.
    pub(crate) fn all(data_dir: &Path) -> io::Result<Vec<Self>> {
        let entries = match fs::read_dir(data_dir.join("pods")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?.collect::<io::Result<Vec<_>>>()?,
        };
        Ok(entries.iter().filter_map(|entry| Self::new(data_dir, &entry.file_name().to_string_lossy())).collect())
    }

    /// Removes the directories of all pods but those whose uid is `claimed`; returns how many.
    pub fn remove_unclaimed(data_dir: &Path, claimed: &BTreeSet<String>) -> io::Result<usize> {
        let mut unclaimed = Self::all(data_dir)?;
        unclaimed.retain(|dirs| !claimed.contains(&dirs.uid()));
        unclaimed.iter().try_for_each(Self::remove)?;
        Ok(unclaimed.len())
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn uid(&self) -> String {
        self.root.file_name().map(|uid| uid.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// Returns the path of a volume. For CSI volumes and block devices it is a symlink ([`Self::found`]).
    pub fn volume(&self, name: &str) -> PathBuf {
        self.root.join("volumes").join(name)
    }

    /// Returns the path of a volume, with its symlink resolved.
    pub fn found(&self, name: &str) -> PathBuf {
        let path = self.volume(name);
        fs::read_link(&path).unwrap_or(path)
    }

    /// Translates a host path from a pod spec to the path on this machine.
    pub fn on_host(&self, path: &str) -> PathBuf {
        self.paths.here(Path::new(path))
    }

    pub fn hosts(&self) -> PathBuf {
        self.root.join("hosts")
    }

    pub fn termination(&self, container: &str, attempt: u32) -> PathBuf {
        self.root.join("containers").join(container).join(attempt.to_string())
    }

    /// Unmounts the pod's subPath bind mounts.
    ///
    /// # Errors
    /// Also if something stays mounted.
    pub fn unbind_subpaths(&self) -> io::Result<()> {
        unmount_below(&self.subpaths())
    }

    fn subpaths(&self) -> PathBuf {
        self.root.join("subpaths")
    }

    pub(super) fn subpath(&self, container: &str, index: usize) -> PathBuf {
        self.subpaths().join(container).join(index.to_string())
    }

    /// Unmounts and removes everything of the pod. What is still busy is tried again at the next start of the agent.
    pub fn remove(&self) -> io::Result<()> {
        unmount_below(&self.root)?;
        self.remove_mount_points()?;
        match fs::remove_dir_all(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    /// A slow NFS mount can complete after the unmounting; a recursive removal would then delete the server's files.
    /// Removing an empty directory is atomic: either it fails on that mount, or the mount fails.
    fn remove_mount_points(&self) -> io::Result<()> {
        for volume in fs::read_dir(self.root.join("volumes")).into_iter().flatten().flatten() {
            match fs::remove_dir(volume.path()) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Err(error),
                _ => (),
            }
        }
        Ok(())
    }
}

/// Unmounts everything below an agent's directory, and deletes nothing. A disk at `directory` itself stays mounted.
pub(crate) fn unmount_all(directory: &Path) -> io::Result<()> {
    let root = match fs::canonicalize(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    let below = || mounts_below(&root).map(|targets| targets.into_iter().filter(|target| *target != root));
    below()?.try_for_each(|target| unmount(&target))?;
    if let Some(target) = below()?.next() {
        return Err(io::Error::other(format!("{} is still mounted", target.display())));
    }
    if super::shared::is_bound_to_itself(&fs::read_to_string("/proc/self/mountinfo")?, &root) {
        super::unshare(&root)?;
    }
    Ok(())
}

/// Unmounts everything below `root`.
///
/// # Errors
/// Also if something stays mounted: that data may belong to somebody else, and must not be removed with the directory.
fn unmount_below(root: &Path) -> io::Result<()> {
    // The kernel's table has no symbolic links in its paths.
    let root = match fs::canonicalize(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for target in mounts_below(&root)? {
        unmount(&target)?;
    }
    match mounts_below(&root)?.first() {
        None => Ok(()),
        Some(target) => Err(io::Error::other(format!("{} is still mounted", target.display()))),
    }
}

/// Whether `path` is a mount point. Creates the directory if it is missing.
///
/// # Errors
/// Any I/O error.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    fs::create_dir_all(path)?;
    let path = fs::canonicalize(path)?;
    Ok(mounts_below(&path)?.contains(&path))
}

/// Whether `path` exists and is a mount point.
///
/// # Errors
/// Any I/O error.
pub fn is_mounted(path: &Path) -> io::Result<bool> {
    match fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        path => path.and_then(|path| Ok(mounts_below(&path)?.contains(&path))),
    }
}

/// Mount points at and below `root`, the deepest first.
pub(super) fn mounts_below(root: &Path) -> io::Result<Vec<PathBuf>> {
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    let mut targets: Vec<PathBuf> = table
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(|path| PathBuf::from(path.replace("\\040", " ")))
        .filter(|path| path.starts_with(root))
        .collect();
    targets.sort_by_key(|path| std::cmp::Reverse(path.components().count()));
    Ok(targets)
}

/// Unmounts `target`; lazily if it is busy.
fn unmount(target: &Path) -> io::Result<()> {
    let result = match umount2(target, MntFlags::empty()) {
        Err(Errno::EBUSY) => umount2(target, MntFlags::MNT_DETACH),
        other => other,
    };
    match result {
        // Gone since the table was read.
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Makes `path` a symlink to `to`, replacing any other link there.
///
/// # Errors
/// Any I/O error.
pub fn link_volume(path: &Path, to: &Path) -> io::Result<()> {
    if fs::read_link(path).is_ok_and(|found| found == to) {
        return Ok(());
    }
    if fs::symlink_metadata(path).is_ok() {
        fs::remove_file(path)?;
    } else if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    symlink(to, path)
}

#[cfg(test)]
mod tests {
    use nix::mount::MsFlags;

    use super::*;

    #[test]
    fn directories_come_from_plain_uids_only() {
        let data = Path::new("/data");
        assert!(PodDirs::new(data, "0b1c-ff").is_some());
        for uid in ["", "..", "a/b", "a\0", &"a".repeat(200)] {
            assert!(PodDirs::new(data, uid).is_none(), "{uid:?}");
        }
    }

    #[test]
    fn a_mount_that_completes_late_stops_the_removal() {
        let dir = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
        let target = dirs.volume("nfs");
        fs::create_dir_all(&target).expect("mkdir");
        if let Err(error) = nix::mount::mount(Some("tmpfs"), &target, Some("tmpfs"), MsFlags::empty(), None::<&str>) {
            return pintle_base::testing::skip(format_args!("mounting is refused: {error}"));
        }
        let refused = dirs.remove_mount_points();
        unmount_all(dir.path()).expect("unmounted");
        assert!(refused.is_err() && target.exists());
        dirs.remove_mount_points().expect("removed");
        assert!(!target.exists());
    }

    #[test]
    fn only_unclaimed_directories_are_swept() {
        let dir = tempfile::tempdir().expect("directory");
        assert_eq!(PodDirs::remove_unclaimed(dir.path(), &BTreeSet::new()).expect("nothing yet"), 0);
        for uid in ["u1", "u2"] {
            fs::create_dir_all(dir.path().join("pods").join(uid).join("volumes")).expect("mkdir");
        }
        let claimed = BTreeSet::from(["u1".to_owned()]);
        assert_eq!(PodDirs::remove_unclaimed(dir.path(), &claimed).expect("swept"), 1);
        assert!(dir.path().join("pods/u1").exists() && !dir.path().join("pods/u2").exists());
    }
}
