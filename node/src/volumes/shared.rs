//! Makes the agent's data directory a shared mount, so that mounts propagate between it and containers. CSI drivers
//! depend on that.

use std::fs;
use std::io;
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::dirs::mounts_below;
use super::mount_table::MountTable;

/// Makes the data directory a shared mount, unless it is on one already, as with systemd. Returns true if that took a
/// new bind mount, which [`unshare`] removes.
///
/// # Errors
/// Any mount error; also if an earlier agent's pods have mounts there, which could then not be removed.
pub fn share(data_dir: &Path) -> io::Result<bool> {
    fs::create_dir_all(data_dir)?;
    let here = fs::canonicalize(data_dir)?;
    if is_shared(&MountTable::read()?, &here) {
        return Ok(false);
    }
    // Only a mount of its own can be shared without changing the rest of the machine.
    let mounts = mounts_below(&here)?;
    let is_new = !mounts.contains(&here);
    if is_new {
        if !mounts.is_empty() {
            return Err(io::Error::other("pods have volumes mounted there: reboot the machine, or drain the node"));
        }
        mount(Some(&here), &here, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    mount(None::<&str>, &here, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?;
    Ok(is_new)
}

/// Removes the bind mount, so that the data directory can be deleted, unless pods have volumes mounted there.
///
/// # Errors
/// Any mount error.
pub fn unshare(data_dir: &Path) -> io::Result<()> {
    let here = fs::canonicalize(data_dir)?;
    if mounts_below(&here)? == [here.clone()] {
        // Open files stay valid: they are the same files in the underlying directory.
        umount2(&here, MntFlags::MNT_DETACH)?;
    }
    Ok(())
}

/// Whether the top mount at `path` is the bind mount that [`share`] makes, by the kernel's table.
pub(super) fn is_bound_to_itself(table: &MountTable, path: &Path) -> bool {
    let Some(top) = table.containing(path) else { return false };
    top.point == path && table.covered_by(top).as_ref() == Some(&top.source)
}

/// Whether the mount that `path` is on is shared.
fn is_shared(table: &MountTable, path: &Path) -> bool {
    table.containing(path).is_some_and(|mount| mount.peer_group.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agents_bind_mount_differs_from_an_operators_mounts() {
        let table = "1 0 8:1 / / rw - ext4 a rw\n2 1 8:1 /own /own rw - ext4 a rw\n\
                     3 1 8:2 / /disk rw - ext4 b rw\n4 1 8:1 /srv /bound rw - ext4 a rw\n";
        let own = |path: &str| is_bound_to_itself(&MountTable::parse(table.as_bytes()), Path::new(path));
        assert_eq!(["/own", "/disk", "/bound", "/plain"].map(own), [true, false, false, false]);
    }

    #[test]
    fn the_innermost_mount_decides_whether_mounts_are_shared() {
        let table = "1 0 8:1 / / rw,noatime shared:1 - ext4 /dev/sda rw\n\
                     2 1 8:1 /a /data/my\\040disk rw - ext4 /dev/sdb rw\n\
                     3 2 8:1 /b /data/my\\040disk/w1 rw shared:7 master:2 - ext4 /dev/sdb rw\n";
        let shared = |path: &str| is_shared(&MountTable::parse(table.as_bytes()), Path::new(path));
        assert_eq!(["/", "/x", "/data/my disk/w2", "/data/my disk/w1/pods"].map(shared), [true, true, false, true]);
    }
}
