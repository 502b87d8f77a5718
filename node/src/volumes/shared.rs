//! Makes the agent's data directory a shared mount, so that mounts propagate between it and containers. CSI drivers
//! depend on that.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::dirs::mounts_below;

/// Makes the data directory a shared mount, unless it is on one already, as with systemd. Returns true if that took a
/// new bind mount, which [`unshare`] removes.
///
/// # Errors
/// Any mount error; also if an earlier agent's pods have mounts there, which could then not be removed.
pub fn share(data_dir: &Path) -> io::Result<bool> {
    fs::create_dir_all(data_dir)?;
    let here = fs::canonicalize(data_dir)?;
    if is_shared(&fs::read_to_string("/proc/self/mountinfo")?, &here) {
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
pub(super) fn is_bound_to_itself(table: &str, path: &Path) -> bool {
    let mounts: Vec<Vec<&str>> = table.lines().map(|line| line.split(' ').collect()).collect();
    let unescaped = |field: &str| PathBuf::from(field.replace("\\040", " "));
    let top = mounts.iter().rev().find(|mount| mount.get(4).is_some_and(|point| unescaped(point) == path));
    let Some([_, parent, device, root, ..]) = top.map(Vec::as_slice) else { return false };
    mounts.iter().any(|mount| match mount[..] {
        [id, _, parent_device, parent_root, point, ..] if id == *parent && parent_device == *device => {
            path.strip_prefix(unescaped(point)).is_ok_and(|rest| unescaped(parent_root).join(rest) == unescaped(root))
        }
        _ => false,
    })
}

/// Whether the mount that `path` is on is shared, by the kernel's table.
fn is_shared(table: &str, path: &Path) -> bool {
    let mounts = table.lines().filter_map(|line| {
        let (before, _) = line.split_once(" - ")?;
        let mut fields = before.split(' ');
        let point = PathBuf::from(fields.nth(4)?.replace("\\040", " "));
        path.starts_with(&point).then(|| (point.components().count(), fields.any(|field| field.starts_with("shared:"))))
    });
    // Of several mounts at one path, the last one is on top.
    mounts.max_by_key(|(depth, _)| *depth).is_some_and(|(_, shared)| shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agents_bind_mount_differs_from_an_operators_mounts() {
        let table = "1 0 8:1 / / rw - ext4 a rw\n2 1 8:1 /own /own rw - ext4 a rw\n\
                     3 1 8:2 / /disk rw - ext4 b rw\n4 1 8:1 /srv /bound rw - ext4 a rw\n";
        let own = |path: &str| is_bound_to_itself(table, Path::new(path));
        assert_eq!(["/own", "/disk", "/bound", "/plain"].map(own), [true, false, false, false]);
    }

    #[test]
    fn the_innermost_mount_decides_whether_mounts_are_shared() {
        let table = "1 0 8:1 / / rw,noatime shared:1 - ext4 /dev/sda rw\n\
                     2 1 8:1 /a /data/my\\040disk rw - ext4 /dev/sdb rw\n\
                     3 2 8:1 /b /data/my\\040disk/w1 rw shared:7 master:2 - ext4 /dev/sdb rw\n";
        let shared = |path: &str| is_shared(table, Path::new(path));
        assert_eq!(["/", "/x", "/data/my disk/w2", "/data/my disk/w1/pods"].map(shared), [true, true, false, true]);
    }
}
