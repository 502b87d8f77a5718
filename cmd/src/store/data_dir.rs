//! The permissions of a member's data directory.

use std::io;
use std::path::Path;

use anyhow::Result;
use nix::sys::stat::{Mode, umask};
use pintle_common::pki;

/// Creates the directory, or restricts it to its owner.
///
/// A pod's volume belongs to root, so a member that runs as another user cannot change its mode. The member then closes
/// the files that it creates to everyone outside their group.
pub fn prepare(directory: &Path) -> Result<()> {
    let Err(error) = pki::private_directory(directory) else { return Ok(()) };
    if !directory.is_dir() || !is_mode_fixed(&error) {
        return Err(error);
    }

    // The mask can only be read by setting it.
    let before = umask(Mode::S_IRWXG | Mode::S_IRWXO);
    umask(before | Mode::S_IRWXO);
    tracing::warn!(
        directory = %directory.display(),
        "this user cannot restrict the data directory to its owner, so its group can read the data; \
         a subdirectory as --data-dir avoids that"
    );
    Ok(())
}

/// Whether the directory belongs to another user, or its file system has no modes.
fn is_mode_fixed(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_change_of_mode_is_tolerated() {
        let tolerates = |code| is_mode_fixed(&anyhow::Error::new(io::Error::from_raw_os_error(code)).context("chmod"));
        assert_eq!([libc::EPERM, libc::EIO, libc::EROFS].map(tolerates), [true, false, false]);
    }
}
