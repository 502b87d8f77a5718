//! Updates the files of a projected volume atomically, like the kubelet's `AtomicWriter`.
//!
//! Layout: `..2026_01_02.123/` holds one generation of files, `..data` points at it, and each visible name is a link
//! through `..data`. A reader sees all old or all new files, never a mix, because one rename moves `..data`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Component, Path};

use pintle_base::rng;

use super::payload::{File, Payload};
use crate::tree;

const DATA: &str = "..data";
const DATA_NEXT: &str = "..data_tmp";

/// Makes `target` hold exactly `payload`; does nothing if it already does.
pub fn write(target: &Path, payload: &Payload, group: Option<u32>) -> io::Result<()> {
    if payload.files.keys().any(|path| !is_inside(path)) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "a file's path leaves the volume"));
    }
    let current = fs::read_link(target.join(DATA)).ok().filter(|link| is_generation(link));
    if current.as_ref().is_some_and(|generation| holds(&target.join(generation), payload, group)) {
        // An earlier write may have been interrupted after it moved `..data`.
        return link_names(target, payload);
    }
    let generation = format!("..{:016x}", rng::u64());
    let dir = target.join(&generation);
    fill(&dir, payload, group).inspect_err(|_| tree::remove(&dir).unwrap_or_default())?;
    match fs::remove_file(target.join(DATA_NEXT)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => (),
    }
    symlink(&generation, target.join(DATA_NEXT))?;
    fs::rename(target.join(DATA_NEXT), target.join(DATA))?;
    link_names(target, payload)?;
    if let Some(old) = current {
        tree::remove(&target.join(old))?;
    }
    Ok(())
}

/// Whether `..data` points at a directory of the writer. Its target is deleted, so any other link is only replaced.
fn is_generation(link: &Path) -> bool {
    let suffix = link.to_str().and_then(|name| name.strip_prefix(".."));
    suffix.is_some_and(|suffix| !suffix.is_empty() && !suffix.contains('/'))
}

fn is_inside(path: &str) -> bool {
    let plain = |part| matches!(part, Component::Normal(_));
    // Only at the top are names that start with `..` the writer's own.
    !path.is_empty() && !path.starts_with("..") && Path::new(path).components().all(plain)
}

fn holds(dir: &Path, payload: &Payload, group: Option<u32>) -> bool {
    count_files(dir).is_ok_and(|count| count == payload.files.len())
        && payload.files.iter().all(|(path, file)| {
            let path = dir.join(path);
            let is_same = |meta: fs::Metadata| {
                meta.permissions().mode() & 0o7777 == mode(file, group)
                    && group.is_none_or(|group| meta.gid() == group)
                    && file.owner.is_none_or(|owner| meta.uid() == owner)
            };
            fs::metadata(&path).is_ok_and(is_same) && fs::read(&path).is_ok_and(|data| data == file.data)
        })
}

fn count_files(dir: &Path) -> io::Result<usize> {
    let mut count = 0;
    tree::try_walk(&fs::File::open(dir)?.into(), &mut |entry| {
        count += usize::from(!tree::is_directory(entry.stat));
        Ok(())
    })?;
    Ok(count)
}

/// The pod's group may read what the owner may: a file of mode 0400 is of no use to a user who has only the group.
fn mode(file: &File, group: Option<u32>) -> u32 {
    if group.is_some() { file.mode | 0o440 } else { file.mode }
}

fn fill(dir: &Path, payload: &Payload, group: Option<u32>) -> io::Result<()> {
    make_dir(dir, group)?;
    for (name, file) in &payload.files {
        let path = dir.join(name);
        let parents: Vec<&Path> = Path::new(name).ancestors().skip(1).filter(|part| *part != Path::new("")).collect();
        for parent in parents.into_iter().rev().map(|parent| dir.join(parent)).filter(|parent| !parent.exists()) {
            make_dir(&parent, group)?;
        }
        fs::write(&path, &file.data)?;
        if group.is_some() || file.owner.is_some() {
            chown(&path, file.owner, group)?;
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(mode(file, group)))?;
    }
    Ok(())
}

fn make_dir(dir: &Path, group: Option<u32>) -> io::Result<()> {
    fs::create_dir(dir)?;
    if group.is_some() {
        chown(dir, None, group)?;
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(if group.is_some() { 0o2755 } else { 0o755 }))
}

/// Each first path component becomes a link through `..data`; links of names that are gone are removed.
///
/// The links inherit the root's group, but unlike in the kubelet they do not get their file's owner. In a sticky
/// directory, `fs.protected_symlinks` would keep the agent from following them, as it does for a `subPath`.
fn link_names(target: &Path, payload: &Payload) -> io::Result<()> {
    let names: BTreeSet<&str> = payload.files.keys().filter_map(|path| path.split('/').next()).collect();
    for name in &names {
        if fs::symlink_metadata(target.join(name)).is_err() {
            symlink(Path::new(DATA).join(name), target.join(name))?;
        }
    }
    for child in fs::read_dir(target)? {
        let child = child?;
        let name = child.file_name();
        let name = name.to_string_lossy();
        // Anything but a link is a mount point, or was made for a `subPath`.
        if !name.starts_with("..") && !names.contains(name.as_ref()) && child.file_type()?.is_symlink() {
            fs::remove_file(child.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        let file = |data: &str| File { data: data.as_bytes().to_vec(), mode: 0o640, owner: None };
        Payload { files: files.iter().map(|(path, data)| ((*path).to_owned(), file(data))).collect() }
    }

    #[test]
    fn files_appear_change_and_disappear() {
        let dir = tempfile::tempdir().expect("directory");
        write(dir.path(), &payload(&[("a", "1"), ("deep/b", "2")]), None).expect("first");
        assert_eq!(fs::read(dir.path().join("deep/b")).expect("read"), b"2");
        assert_eq!(fs::metadata(dir.path().join("a")).expect("meta").permissions().mode() & 0o777, 0o640);
        let first = fs::read_link(dir.path().join(DATA)).expect("link");
        write(dir.path(), &payload(&[("a", "1"), ("deep/b", "2")]), None).expect("same");
        assert_eq!(fs::read_link(dir.path().join(DATA)).expect("link"), first, "unchanged files are not rewritten");
        write(dir.path(), &payload(&[("c", "3")]), None).expect("second");
        let mut names: Vec<_> = fs::read_dir(dir.path())
            .expect("list")
            .map(|entry| entry.expect("entry").file_name().to_string_lossy().into_owned())
            .collect();
        names.retain(|name| name != DATA);
        names.sort();
        assert_eq!(names.len(), 2, "one generation and one name: {names:?}");
        assert!(names[0].starts_with("..") && names[1] == "c", "{names:?}");
    }

    #[test]
    fn interrupted_write_gets_its_links_at_the_next_attempt() {
        let dir = tempfile::tempdir().expect("directory");
        write(dir.path(), &payload(&[("a", "1")]), None).expect("first");
        fs::remove_file(dir.path().join("a")).expect("removed");
        write(dir.path(), &payload(&[("a", "1")]), None).expect("second");
        assert_eq!(fs::read(dir.path().join("a")).expect("read"), b"1");
    }

    #[test]
    fn the_pods_group_may_read_what_the_owner_may() {
        let dir = tempfile::tempdir().expect("directory");
        let own = nix::unistd::Gid::effective().as_raw();
        let secret = |mode| File { data: b"x".to_vec(), mode, owner: None };
        let payload = Payload { files: [("deep/a".into(), secret(0o400)), ("b".into(), secret(0o600))].into() };
        let mode = |path: &str| fs::metadata(dir.path().join(path)).expect("there").mode() & 0o7777;
        write(dir.path(), &payload, None).expect("without a group");
        assert_eq!((mode("deep"), mode("deep/a"), mode("b")), (0o755, 0o400, 0o600));
        write(dir.path(), &payload, Some(own)).expect("with a group");
        assert_eq!((mode("deep"), mode("deep/a"), mode("b")), (0o2755, 0o440, 0o640));
        let held = fs::read_link(dir.path().join(DATA)).expect("link");
        write(dir.path(), &payload, Some(own)).expect("again");
        assert_eq!(fs::read_link(dir.path().join(DATA)).expect("link"), held, "unchanged files are not rewritten");
    }

    #[test]
    fn paths_that_leave_are_refused() {
        let dir = tempfile::tempdir().expect("directory");
        for path in ["../x", "/etc/x", "a/../../x", "..data/x", "", "."] {
            assert!(write(dir.path(), &payload(&[(path, "x")]), None).is_err(), "{path:?}");
        }
        assert_eq!(fs::read_dir(dir.path()).expect("list").count(), 0);
    }

    #[test]
    fn redirected_data_link_deletes_nothing_outside_the_volume() {
        let dir = tempfile::tempdir().expect("directory");
        let outside = dir.path().join("outside");
        fs::create_dir(&outside).expect("mkdir");

        for link in [outside.as_path(), Path::new("../outside"), Path::new("..")] {
            let volume = tempfile::tempdir_in(&dir).expect("directory");
            symlink(link, volume.path().join(DATA)).expect("link");

            write(volume.path(), &payload(&[("a", "1")]), None).expect("written");
            assert!(outside.exists(), "{link:?}");
            assert_eq!(fs::read(volume.path().join("a")).expect("read"), b"1");
        }
    }

    #[test]
    fn an_update_keeps_mount_points() {
        let dir = tempfile::tempdir().expect("directory");
        write(dir.path(), &payload(&[("a", "1"), ("b", "2")]), None).expect("first");
        fs::create_dir(dir.path().join("nested")).expect("mkdir");

        write(dir.path(), &payload(&[("a", "1")]), None).expect("second");
        assert!(dir.path().join("nested").is_dir());
        assert!(fs::symlink_metadata(dir.path().join("b")).is_err());
    }
}
