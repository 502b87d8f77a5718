//! A pod's directories below the agent's data directory, and their mounts.
//!
//! Invariant: a directory is never removed while something is mounted on it, because that data may belong to somebody
//! else.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::layout::{CSI_VOLUMES, DEVICES, FLAT_SUBPATHS, SUBPATHS, VOLUMES};
use super::mount_table::MountTable;
use crate::plugins::KubeletPaths;
use crate::tree;

/// Directories of one pod below the agent's data directory.
#[derive(Clone, Debug)]
pub struct PodDirs {
    root: PathBuf,
    paths: KubeletPaths,
    lock: Arc<Mutex<()>>,
    sub_paths: Arc<tokio::sync::Mutex<()>>,
}

impl PodDirs {
    /// `uid` comes from the API: anything that is not one plain path component is refused.
    pub fn new(data_dir: &Path, uid: &str) -> Option<Self> {
        let plain =
            !uid.is_empty() && uid.len() <= 128 && uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        plain.then(|| Self {
            root: data_dir.join("pods").join(uid),
            paths: KubeletPaths::new(data_dir),
            lock: Arc::default(),
            sub_paths: Arc::default(),
        })
    }

    /// Lets hostPath volumes below `/var/log` find the logs of a node that has a `/var/log` of its own.
    pub(crate) fn with_log_dir(mut self, log_dir: &Path) -> Self {
        self.paths = self.paths.with_log_dir(log_dir);
        self
    }

    /// The directories of all pods below `data_dir`. Stray files are skipped.
    pub(crate) fn all(data_dir: &Path) -> io::Result<Vec<Self>> {
        let entries = match fs::read_dir(data_dir.join("pods")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?.collect::<io::Result<Vec<_>>>()?,
        };
        let is_stray = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| !kind.is_dir() && !kind.is_symlink());
        let pods = entries.iter().filter(|entry| !is_stray(entry));
        Ok(pods.filter_map(|entry| Self::new(data_dir, &entry.file_name().to_string_lossy())).collect())
    }

    /// Removes the directories of all pods but those whose uid is `claimed`; returns how many.
    pub fn remove_unclaimed(data_dir: &Path, claimed: &BTreeSet<String>) -> io::Result<usize> {
        let mut unclaimed = Self::all(data_dir)?;
        unclaimed.retain(|dirs| !claimed.contains(&dirs.uid()));

        let mut result = Ok(());
        for dirs in &unclaimed {
            result = result.and(dirs.remove());
        }
        result.map(|()| unclaimed.len())
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn uid(&self) -> String {
        self.root.file_name().map(|uid| uid.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// Returns the path of a volume. It is a symlink ([`Self::found`]), unless an earlier release created the volume.
    pub fn volume(&self, name: &str) -> PathBuf {
        self.root.join(VOLUMES).join(name)
    }

    /// Returns the path of a volume, with its symlink resolved. Blocks.
    pub fn found(&self, name: &str) -> PathBuf {
        let path = self.volume(name);
        fs::read_link(&path).unwrap_or(path)
    }

    /// Translates a host path from a pod spec to the path on this machine.
    pub fn on_host(&self, path: &str) -> PathBuf {
        self.paths.here(Path::new(path))
    }

    pub fn hosts(&self) -> PathBuf {
        self.root.join("etc-hosts")
    }

    /// The hosts file of containers that an earlier release started.
    pub(crate) fn earlier_hosts(&self) -> PathBuf {
        self.root.join("hosts")
    }

    pub fn termination(&self, container: &str, attempt: u32) -> PathBuf {
        self.termination_files().join(container).join(attempt.to_string())
    }

    pub(crate) fn termination_files(&self) -> PathBuf {
        self.root.join("containers")
    }

    /// Serializes the writing and the removal of volumes, among the clones of this value. Blocks.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serializes the start of a container that has a `subPath` with the refresh of such volumes, among the clones of
    /// this value. A refresh deletes the old files, and the runtime cannot mount a deleted one.
    pub(crate) async fn lock_sub_paths(&self) -> tokio::sync::OwnedMutexGuard<()> {
        Arc::clone(&self.sub_paths).lock_owned().await
    }

    /// Records that a PVC or CSI volume may get the pod's SELinux label. The pod's spec does not show that.
    pub(crate) fn allow_relabel(&self, volume: &str) -> io::Result<()> {
        fs::create_dir_all(self.relabel_marker(volume))
    }

    pub(super) fn relabel_marker(&self, volume: &str) -> PathBuf {
        self.root.join("relabel").join(volume)
    }

    /// Unmounts the pod's subPath bind mounts.
    ///
    /// # Errors
    /// Also if something stays mounted.
    pub fn unbind_subpaths(&self) -> io::Result<()> {
        self.unmount_own(&self.root.join(SUBPATHS)).and(self.unmount_own(&self.root.join(FLAT_SUBPATHS)))
    }

    /// Unmounts and removes everything of the pod. What is still busy is tried again at the next start of the agent.
    pub fn remove(&self) -> io::Result<()> {
        let _lock = self.lock();
        self.unmount_own(&self.root)?;

        // The mount points go before their records, because a slow NFS mount can still complete.
        self.unmount_and_delete(vec![self.root.join(SUBPATHS), self.root.join(VOLUMES)])?;
        self.unmount_and_delete(vec![self.root.clone()])
    }

    /// Unmounts and removes the volumes of a terminated pod, except those of CSI drivers. Tries all, and returns the
    /// first error.
    pub(crate) fn remove_volumes(&self) -> io::Result<()> {
        let _lock = self.lock();
        let mut paths = vec![self.hosts(), self.earlier_hosts()];
        paths.extend([SUBPATHS, FLAT_SUBPATHS, DEVICES].map(|name| self.root.join(name)));
        paths.extend(self.list_directory(VOLUMES)?.iter().map(fs::DirEntry::path));
        paths.retain(|path| !path.ends_with(CSI_VOLUMES));
        self.unmount_and_delete(paths)
    }

    /// Returns the names of the volumes that [`Self::remove_volume`] removes, as in the pod's spec. Touches no mount.
    pub(crate) fn volumes_on_disk(&self) -> io::Result<Vec<String>> {
        let flat = self.flat_volumes()?;
        let mut names = Vec::new();
        for entry in self.list_directory(VOLUMES)? {
            let name = entry.file_name().to_string_lossy().into_owned();
            if flat.contains(&entry.path()) || self.linked_unless_csi(&name).is_some() {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Unmounts and removes one volume, unless it is missing or belongs to a CSI driver. Takes no lock.
    pub(crate) fn remove_volume(&self, name: &str) -> io::Result<()> {
        let path = self.volume(name);
        if !self.flat_volumes()?.contains(&path) {
            let Some(linked) = self.linked_unless_csi(name) else { return Ok(()) };
            self.unmount_and_delete(vec![linked])?;
        }
        self.unmount_and_delete(vec![path])
    }

    fn linked_unless_csi(&self, name: &str) -> Option<PathBuf> {
        self.linked_volume(name).filter(|path| !path.starts_with(self.root.join(CSI_VOLUMES)))
    }

    /// Tries all paths, and returns the first error.
    fn unmount_and_delete(&self, mut paths: Vec<PathBuf>) -> io::Result<()> {
        // The administrator may have mounted a disk there, but not below.
        let all_pods = self.root.parent().unwrap_or(&self.root);

        // Disk space is freed first, because an unmount can hang. This pass fails on mounts.
        paths.retain(|path| tree::remove_within(all_pods, path).is_err());

        let mut result = Ok(());
        for path in paths {
            let unmounted = self.unmount_own(&path);
            result = result.and(unmounted.and_then(|()| tree::remove_within(all_pods, &path).map_err(explain_busy)));
        }
        result
    }

    /// Lists a subdirectory of the pod's directory, which may be missing.
    pub(super) fn list_directory(&self, name: &str) -> io::Result<Vec<fs::DirEntry>> {
        match fs::read_dir(self.root.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            other => other?.collect(),
        }
    }
}

fn explain_busy(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::ResourceBusy {
        return error;
    }
    io::Error::new(error.kind(), format!("the pod's directory has a mount that the agent did not make: {error}"))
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

/// Creates a directory or an empty file to mount on, in place of one of the other type. Nothing may be mounted there.
pub(super) fn create_mount_point(path: &Path, is_directory: bool) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() == is_directory => return Ok(()),
        Ok(found) if found.is_dir() => fs::remove_dir(path)?,
        Ok(_) => fs::remove_file(path)?,
        Err(_) => fs::create_dir_all(path.parent().unwrap_or(path))?,
    }
    if is_directory { fs::create_dir(path) } else { fs::File::create_new(path).map(drop) }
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

/// Whether `path` is a mount point. Only its parent is resolved, so a hung mount at `path` does not block this.
pub(crate) fn is_in_mount_table(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(false) };
    let path = fs::canonicalize(parent)?.join(name);
    Ok(mounts_below(&path)?.contains(&path))
}

/// Whether the file system that `path` is on stores SELinux labels.
pub(crate) fn has_selinux_labels(path: &Path) -> io::Result<bool> {
    let path = match fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    };
    Ok(MountTable::read()?.containing(&path).is_some_and(|mount| mount.has_selinux_labels))
}

/// Mount points at and below `root`.
pub(super) fn mounts_below(root: &Path) -> io::Result<Vec<PathBuf>> {
    let table = MountTable::read()?;
    Ok(table.iter().filter(|mount| mount.point.starts_with(root)).map(|mount| mount.point.clone()).collect())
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
    fn deeply_nested_volume_is_removed() {
        // In memory, because a disk can take a minute for this.
        let dir = tempfile::tempdir_in("/dev/shm").expect("directory");
        let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
        tree::tests::nest(&dirs.volume("v"), 20_000);

        dirs.remove().expect("removed");
        assert!(!dirs.root().exists());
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
