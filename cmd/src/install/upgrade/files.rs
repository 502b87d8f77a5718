//! Durable changes of installed files. All functions block.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, Result};
use pintle_base::durable;

/// Replaces `to` atomically, so that a running binary can be replaced and a power cut leaves the old or the new file.
/// The copy is made in the target's directory, from which it gets its SELinux label.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    let new = to.with_added_extension("pintle-new");
    let copy = || {
        let directory = to.parent().ok_or(ErrorKind::InvalidInput)?;
        DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
        fs::copy(from, &new)?;
        File::open(&new)?.sync_all()?;
        fs::rename(&new, to)?;
        durable::sync_dir(directory)
    };

    let copied = copy();
    if copied.is_err() {
        // On a full disk, going back needs the space. The first error is the one to report.
        let _ = fs::remove_file(&new);
    }
    copied.with_context(|| format!("copy {} to {}", from.display(), to.display()))
}

/// A missing file is no error.
pub(super) fn remove(path: &Path) -> Result<()> {
    let removed = fs::remove_file(path).and_then(|()| path.parent().map_or(Ok(()), durable::sync_dir));
    unless_missing(removed).with_context(|| format!("remove {}", path.display()))
}

pub(super) fn remove_tree(path: &Path) -> Result<()> {
    unless_missing(pintle_node::tree::remove(path)).with_context(|| format!("remove {}", path.display()))
}

/// Syncs the file systems of these directories, and no others: a hung network volume would block `sync`.
pub(super) fn sync(directories: &[&str]) -> Result<()> {
    for directory in directories {
        let synced = File::open(directory).and_then(|file| Ok(nix::unistd::syncfs(&file)?));
        synced.with_context(|| format!("sync {directory}"))?;
    }
    Ok(())
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
