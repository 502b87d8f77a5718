//! Removes the mounts of pods.
//!
//! A bind mount of a shared mount is its peer: unmounting something below the copy also unmounts it below the original.
//!
//! Invariant: no unmount propagates to a mount of the machine, whoever made the pod's mounts.

use std::fs;
use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::mount_table::{Mount, MountTable};
use super::{PodDirs, shared};

/// Makes a new bind mount receive mounts and unmounts from its source, but send none back.
pub(super) fn stop_propagation_to_source(target: &Path) -> io::Result<()> {
    set_propagation(target, MsFlags::MS_SLAVE)?;
    // In a peer group of its own, because runtimes refuse `HostToContainer` on a private mount.
    Ok(set_propagation(target, MsFlags::MS_SHARED)?)
}

fn set_propagation(target: &Path, kind: MsFlags) -> nix::Result<()> {
    mount(None::<&str>, target, None::<&str>, kind | MsFlags::MS_REC, None::<&str>)
}

/// Internal. Unmounts what an agent and its CSI drivers have mounted, and deletes nothing. The administrator's mounts
/// stay, except below `plugins`.
///
/// # Errors
/// If something stays mounted. The other pods and plugins are still unmounted.
pub fn unmount_all(data_dir: &Path) -> io::Result<()> {
    let data_dir = match fs::canonicalize(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    unmount_pods(&data_dir).and(unmount_plugins(&data_dir))?;

    if shared::is_bound_to_itself(&MountTable::read()?, &data_dir) {
        shared::unshare(&data_dir)?;
    }
    Ok(())
}

fn unmount_pods(data_dir: &Path) -> io::Result<()> {
    let mut result = Ok(());
    for dirs in PodDirs::all(data_dir)? {
        let name_pod = |error: io::Error| io::Error::new(error.kind(), format!("pod {}: {error}", dirs.uid()));
        result = result.and(dirs.unmount_own(dirs.root()).map_err(name_pod));
    }
    result
}

/// Unmounts everything below `plugins`, where drivers choose their own paths.
fn unmount_plugins(data_dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(data_dir.join("plugins")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    let mut result = Ok(());
    for entry in entries {
        result = result.and(entry.and_then(|entry| unmount_below(&entry.path())));
    }
    result
}

/// Internal. Unmounts everything at and below `root`, which is not followed if it is a symlink. Mounts below the source
/// of a bind mount stay.
///
/// # Errors
/// If something stays mounted.
pub fn unmount_below(root: &Path) -> io::Result<()> {
    // `root` itself may be a mount that does not respond.
    let root = std::path::absolute(root)?;
    let (Some(parent), Some(name)) = (root.parent(), root.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{} cannot be unmounted", root.display())));
    };
    let root = match fs::canonicalize(parent) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?.join(name),
    };

    let mut count_before = usize::MAX;
    loop {
        let table = MountTable::read()?;
        let mut own = table.attached_below(&root);
        // From the outside in, so that each mount takes its submounts with it.
        own.sort_by_key(|mount| mount.point.as_os_str().len());
        let Some(next) = own.iter().find(|mount| table.lookup(&mount.point).contains(mount)) else { return Ok(()) };
        let point = &next.point;

        // By path, to include the mounts that are stacked on a copy.
        let count = table.iter().filter(|mount| own.iter().any(|own| mount.point == own.point)).count();
        if count >= count_before {
            return Err(io::Error::other(format!("{} is still mounted", point.display())));
        }
        count_before = count;

        if let Some(original) = also_unmounted(&table, point, &own) {
            return Err(io::Error::other(format!(
                "unmounting {} would also unmount a file system that was mounted over its source, in {}; unmount that \
                 one first, or reboot the machine",
                point.display(),
                original.point.display()
            )));
        }
        unmount(&table, point)
            .map_err(|error| io::Error::other(format!("unmount {}: {}", point.display(), error.desc())))?;
    }
}

/// Returns a foreign mount to which an unmount at `point` would propagate. That happens if mounts are stacked there,
/// because no path leads to the lower one to make it private.
fn also_unmounted<'t>(table: &'t MountTable, point: &Path, own: &[&Mount]) -> Option<&'t Mount> {
    let lower = table.parent(table.containing(point)?).filter(|lower| lower.point == point)?;
    let group = lower.peer_group?;
    table.iter().find(|peer| peer.peer_group == Some(group) && !own.contains(peer))
}

/// Unmounts the top mount at `point`; lazily if it is in use or has submounts.
fn unmount(table: &MountTable, point: &Path) -> nix::Result<()> {
    let mut result = umount2(point, MntFlags::UMOUNT_NOFOLLOW);
    if result == Err(Errno::EBUSY) {
        let has_submounts = table.iter().any(|mount| mount.point != point && mount.point.starts_with(point));
        // This fails on a stale NFS mount, which can still be unmounted.
        if let Err(error) = set_propagation(point, MsFlags::MS_PRIVATE)
            && has_submounts
        {
            return Err(error);
        }
        result = umount2(point, MntFlags::UMOUNT_NOFOLLOW | MntFlags::MNT_DETACH);
    }
    match result {
        // Gone since the table was read.
        Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        other => other,
    }
}
