//! The agent's directory on a tmpfs, where the [checkpoint](crate::checkpoint) saves Secrets and tokens.

use std::io;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use sha2::{Digest, Sha256};

use crate::tree;

/// Returns the directory for the secrets of the agent with this data directory: on a tmpfs, and private.
pub(crate) fn default_run_dir(data_dir: &Path) -> PathBuf {
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_path_buf());
    let name = hex::encode(&Sha256::digest(path.as_os_str().as_encoded_bytes())[..8]);
    let base = [Path::new("/run"), Path::new("/dev/shm")].into_iter().find(|base| is_memory(base));
    base.unwrap_or(Path::new("/run")).join(format!("pintle-agent-{name}"))
}

/// Removes the secrets that the agent with this data directory left on the tmpfs, when a node is removed for good.
///
/// # Errors
/// Any I/O error.
pub fn forget_secrets(data_dir: &Path) -> io::Result<()> {
    tree::remove(&default_run_dir(data_dir))
}

pub(crate) fn is_memory(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC)
}
