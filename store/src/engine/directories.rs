//! The directories of the state database: one for each generation, and the file that names the current one.
//!
//! Always holds: `CURRENT` names the directory in use. It changes only by an atomic rename, after the new directory is
//! complete and synced.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use pintle_base::durable::{self, sync_dir};
use pintle_raft::repair::is_unreadable;

use crate::error::OpenError;
use crate::mvcc::record::corrupt;

const CURRENT: &str = "CURRENT";
const DIRECTORY_PREFIX: &str = "state-";
/// Number of a new member's first state, the only one that may be created empty.
pub(super) const FIRST: u64 = 1;

/// Number and directory of the current state in `root`; `None` if there is none, or no `root`.
///
/// # Errors
/// There is a state, but not the one that `CURRENT` names.
pub(crate) fn current_dir(root: &Path) -> io::Result<Option<(u64, PathBuf)>> {
    let number = read_current(root)?;
    let others = if root.exists() { generations(root)? } else { Vec::new() };
    let dir = number.map(|number| (number, generation_dir(root, number)));
    let found = match &dir {
        None if !others.is_empty() => Err("there is a state but no file CURRENT".to_owned()),
        Some((number, dir)) if (*number != FIRST || !others.is_empty()) && !others.contains(dir) => {
            Err(format!("file CURRENT names {}, but that is not there", dir.display()))
        }
        _ => Ok(dir),
    };
    found.map_err(|what: String| io::Error::new(io::ErrorKind::InvalidData, what))
}

pub(super) fn generation_dir(root: &Path, number: u64) -> PathBuf {
    root.join(format!("{DIRECTORY_PREFIX}{number:06}"))
}

pub(super) fn read_current(root: &Path) -> io::Result<Option<u64>> {
    let text = match fs::read(root.join(CURRENT)) {
        Ok(text) => String::from_utf8(text).unwrap_or_default(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if is_unreadable(&error) => {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("read file CURRENT: {error}")));
        }
        Err(error) => return Err(error),
    };
    let number =
        text.strip_prefix(DIRECTORY_PREFIX).and_then(|rest| rest.strip_suffix('\n')).and_then(|n| n.parse().ok());
    number.map(Some).ok_or_else(|| corrupt("file CURRENT"))
}

/// Creates an empty state.
pub(super) fn first_generation(root: &Path) -> Result<u64, OpenError> {
    let directory = |source| OpenError::Directory { dir: root.display().to_string(), source };
    write_current(root, FIRST).map_err(directory)?;
    Ok(FIRST)
}

pub(super) fn write_current(root: &Path, number: u64) -> io::Result<()> {
    durable::replace(&root.join(CURRENT), format!("{DIRECTORY_PREFIX}{number:06}\n").as_bytes())
}

/// Deletes the leftovers of interrupted installations and of replaced states.
pub(super) fn remove_others(root: &Path, number: u64) -> io::Result<()> {
    let current = generation_dir(root, number);
    for dir in generations(root)?.into_iter().filter(|dir| *dir != current) {
        fs::remove_dir_all(dir)?;
    }
    Ok(())
}

fn generations(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(DIRECTORY_PREFIX) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Copies a checkpoint. Data files are immutable and become hard links where the file system allows it.
pub(super) fn copy_checkpoint(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if !entry.file_type()?.is_file() {
            continue;
        }
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let immutable = source.extension().is_some_and(|extension| extension == "sst" || extension == "blob");
        if !(immutable && fs::hard_link(&source, &target).is_ok()) {
            fs::copy(&source, &target)?;
        }
        File::open(&target)?.sync_all()?;
    }
    sync_dir(to)
}
