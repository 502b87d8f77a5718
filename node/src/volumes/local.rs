//! The directories of locally provisioned PersistentVolumes, below the agent's data directory. Servers request their
//! creation and removal by name.
//!
//! Invariant: a directory is renamed before it is deleted, so that remains after a crash are never taken for a volume.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::tree;

/// Name prefix of directories that are being deleted. No volume name starts with it.
const REMOVED: &str = ".removed-";
/// Name prefix of clones that are being copied.
const PARTIAL: &str = ".partial-";
/// The directory of the deleted volumes that are kept for a restore. It has the prefix [`REMOVED`], so that an agent of
/// an earlier release, which would never discard them, deletes it. No volume name has capital letters.
pub(super) const KEPT: &str = ".removed-KEPT";
const NAME_MOST: usize = 253;

/// Returns the parent directory of all local volumes.
pub(crate) fn base_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("local-volumes")
}

pub(super) fn kept_dir(data_dir: &Path) -> PathBuf {
    base_dir(data_dir).join(KEPT)
}

/// Returns an unused path for a directory that [`sweep`] deletes.
pub(super) fn new_removed_dir(data_dir: &Path) -> PathBuf {
    base_dir(data_dir).join(format!("{REMOVED}{}", pintle_base::rng::u64()))
}

pub(super) fn volume_dir(data_dir: &Path, name: &str) -> io::Result<PathBuf> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-' || byte == b'.';
    if name.is_empty() || name.len() > NAME_MOST || name.starts_with('.') || !name.bytes().all(is_plain) {
        let text = format!("{name:?} is not a valid volume name");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(base_dir(data_dir).join(name))
}

pub(super) fn partial_dir(data_dir: &Path, name: &str) -> PathBuf {
    base_dir(data_dir).join(format!("{PARTIAL}{name}"))
}

/// Renames the clones that an earlier agent did not finish, so that [`sweep`] deletes them.
pub(crate) fn retire_partial(data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(base_dir(data_dir)).into_iter().flatten() {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PARTIAL) {
            fs::rename(entry.path(), new_removed_dir(data_dir))?;
        }
    }
    Ok(())
}

/// Creates the directory of a volume if it is missing, and returns its path.
///
/// # Errors
/// An invalid name, or any I/O error.
pub fn make(data_dir: &Path, name: &str) -> io::Result<PathBuf> {
    let path = volume_dir(data_dir, name)?;
    DirBuilder::new().recursive(true).mode(0o755).create(base_dir(data_dir))?;
    match DirBuilder::new().create(&path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(path),
        other => other?,
    }
    // Any user of the pod may write. The parent directories keep everybody else out.
    fs::set_permissions(&path, Permissions::from_mode(0o777))?;
    // The directory must be durable, because the response leads to binding a PVC.
    File::open(base_dir(data_dir))?.sync_all()?;
    Ok(path)
}

/// Renames a volume's directory, so that [`sweep`] deletes it later. A missing one is not an error.
///
/// # Errors
/// An invalid name, or any I/O error.
pub fn retire(data_dir: &Path, name: &str) -> io::Result<()> {
    let path = volume_dir(data_dir, name)?;
    match fs::rename(&path, base_dir(data_dir).join(format!("{REMOVED}{name}"))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Deletes the directories that [`retire`] has renamed, also before a restart. May take long.
///
/// # Errors
/// The first I/O error; the other directories are still deleted.
pub fn sweep(data_dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(base_dir(data_dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    let mut result = Ok(());
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_string_lossy().starts_with(REMOVED) && name != KEPT {
            result = result.and(tree::remove(&entry.path()));
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_made_once_and_goes_with_its_content() {
        let data = tempfile::tempdir().expect("directory");
        let path = make(data.path(), "pvc-1").expect("made");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o777);
        fs::write(path.join("row"), "1").expect("written");
        assert_eq!(make(data.path(), "pvc-1").expect("there"), path);
        assert!(path.join("row").exists());
        retire(data.path(), "pvc-1").expect("taken away");
        retire(data.path(), "pvc-1").expect("gone already");
        assert!(!path.exists());
        sweep(data.path()).expect("swept");
        assert_eq!(fs::read_dir(base_dir(data.path())).expect("the base directory").count(), 0);
    }

    #[test]
    fn names_do_not_lead_elsewhere() {
        let data = tempfile::tempdir().expect("directory");
        for name in ["", "..", "a/b", ".removed-x", "A", "a\0", &"a".repeat(300)] {
            assert!(make(data.path(), name).is_err() && retire(data.path(), name).is_err(), "{name:?}");
        }
    }
}
