//! Copies a directory tree, with owners, modes, times, extended attributes, hard links and holes.
//!
//! Invariant: no symlink is followed, and no mount is entered. A running pod can replace any entry of the source at any
//! time, so each is opened relative to its directory, and judged by the descriptor.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, SeekFrom, Stat, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::limits;
use crate::tree::{Entry, try_walk};

/// The kernel's limit for an extended attribute, and for the list of their names.
const XATTR_BYTES: usize = 64 << 10;

/// Copies `source` to `target`, which must not exist, and syncs it. `keep_going` is called between two entries.
pub(super) fn tree(source: &Path, target: &Path, keep_going: &dyn Fn() -> bool) -> io::Result<()> {
    let source = fs::open(source, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    fs::mkdir(target, Mode::RWXU)?;

    let mut copier =
        Copier { root: target, unfinished: BTreeSet::new(), links: HashMap::new(), buffer: vec![0; XATTR_BYTES] };
    try_walk(&source, &mut |entry| {
        if !keep_going() {
            return Err(io::Error::other("the PVC was deleted, or no server responds"));
        }
        match copier.entry(entry) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()), // a pod has deleted it meanwhile
            copied => copied,
        }
    })?;
    // These have left their place in the source meanwhile.
    for directory in &copier.unfinished {
        crate::tree::remove(directory)?;
    }

    let copy = File::open(target)?;
    copier.attributes(&File::from(source), &copy)?;
    Ok(fs::syncfs(copy)?)
}

struct Copier<'a> {
    root: &'a Path,
    /// The directories that lack their attributes, because the walk visits their content first.
    unfinished: BTreeSet<PathBuf>,
    /// The first copy of each file that has several names, by inode.
    links: HashMap<u64, PathBuf>,
    buffer: Vec<u8>,
}

impl Copier<'_> {
    fn entry(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        let stat = entry.stat;
        let kind = FileType::from_raw_mode(stat.st_mode);
        let directories = if kind == FileType::Directory { entry.depth() } else { entry.depth() - 1 };
        if directories > limits::CLONE_DEPTH {
            return Err(io::Error::other(format!("directories are nested more than {} deep", limits::CLONE_DEPTH)));
        }

        let relative = entry.relative_path();
        let mut directory = self.root.to_owned();
        for name in relative.iter().take(directories) {
            directory.push(name);
            // This fails on any existing entry, so no symlink in the copy is followed.
            if self.unfinished.insert(directory.clone()) {
                fs::mkdir(&directory, Mode::RWXU)?;
            }
        }

        let target = &self.root.join(relative);
        // Opening a device or a FIFO has effects, so the walk uses `O_PATH`.
        let open = || File::open(format!("/proc/self/fd/{}", entry.file.as_raw_fd()));
        match kind {
            FileType::Directory => {
                self.unfinished.remove(target);
                return self.attributes(&open()?, &File::open(target)?);
            }
            FileType::RegularFile => return self.file(&open()?, stat, target),
            FileType::Symlink => fs::symlink(fs::readlinkat(entry.file, c"", Vec::new())?, target)?,
            FileType::Fifo => {
                fs::mknodat(fs::CWD, target, FileType::Fifo, Mode::empty(), 0)?;
                fs::chmod(target, Mode::from_raw_mode(stat.st_mode))?;
            }
            // A socket has no meaning without its process, and a device is no data.
            _ => return Ok(()),
        }
        let (user, group) = owner(stat);
        fs::chownat(fs::CWD, target, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(fs::utimensat(fs::CWD, target, &times(stat), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn file(&mut self, source: &File, stat: &Stat, target: &Path) -> io::Result<()> {
        if stat.st_nlink > 1 {
            if let Some(first) = self.links.get(&stat.st_ino) {
                return std::fs::hard_link(first, target);
            }
            self.links.insert(stat.st_ino, target.to_owned());
        }
        let (mut copy, size) = (File::create_new(target)?, stat.st_size.unsigned_abs());
        let mut offset = 0;
        while offset < size {
            let start = match fs::seek(source, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => break, // only a hole is left
                start => start?,
            };
            offset = fs::seek(source, SeekFrom::Hole(start))?;
            fs::seek(source, SeekFrom::Start(start))?;
            copy.seek(io::SeekFrom::Start(start))?;
            // This shares the blocks where the file system can.
            io::copy(&mut source.take(offset - start), &mut copy)?;
        }
        copy.set_len(size)?;
        self.attributes(source, &copy)
    }

    fn attributes(&mut self, source: &File, target: &File) -> io::Result<()> {
        let stat = fs::fstat(source)?;
        let (user, group) = owner(&stat);
        // First, because a new owner clears the setuid bit and file capabilities.
        fs::fchown(target, user, group)?;
        fs::fchmod(target, Mode::from_raw_mode(stat.st_mode))?;
        let names = match fs::flistxattr(source, &mut self.buffer[..]) {
            Err(Errno::NOTSUP) => Vec::new(),
            length => self.buffer[..length?].to_vec(),
        };
        for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let length = fs::fgetxattr(source, name, &mut self.buffer[..])?;
            fs::fsetxattr(target, name, &self.buffer[..length], XattrFlags::empty())?;
        }
        Ok(fs::futimens(target, &times(&stat))?)
    }
}

fn owner(stat: &Stat) -> (Option<Uid>, Option<Gid>) {
    (Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))
}

fn times(stat: &Stat) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: stat.st_atime, tv_nsec: stat.st_atime_nsec as _ },
        last_modification: Timespec { tv_sec: stat.st_mtime, tv_nsec: stat.st_mtime_nsec as _ },
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, create_dir_all, metadata, read_link, read_to_string, set_permissions, write};
    use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_copy_has_the_modes_links_and_holes_of_its_source() {
        let data = tempfile::tempdir().expect("directory");
        let (source, target) = (data.path().join("source"), data.path().join("target"));
        create_dir_all(source.join("a/b")).expect("made");
        write(source.join("a/b/row"), "1").expect("written");
        set_permissions(source.join("a/b/row"), Permissions::from_mode(0o4750)).expect("set");
        std::fs::hard_link(source.join("a/b/row"), source.join("same")).expect("linked");
        symlink(data.path(), source.join("outside")).expect("linked");
        fs::mknodat(fs::CWD, source.join("fifo"), FileType::Fifo, Mode::RWXU, 0).expect("made");
        let sparse = File::create(source.join("sparse")).expect("made");
        sparse.write_all_at(b"middle", 1 << 32).and_then(|()| sparse.set_len(1 << 33)).expect("written");

        tree(&source, &target, &|| true).expect("copied");
        let (row, original) =
            (metadata(target.join("a/b/row")).expect("there"), metadata(source.join("same")).expect("there"));
        assert_eq!(read_to_string(target.join("same")).expect("there"), "1");
        assert_eq!((row.mode(), row.nlink(), row.mtime_nsec()), (original.mode(), 2, original.mtime_nsec()));
        assert_ne!(row.ino(), original.ino());
        assert_eq!(read_link(target.join("outside")).expect("a symlink"), data.path());
        assert!(metadata(target.join("fifo")).expect("there").file_type().is_fifo());
        let (sparse, mut middle) = (File::open(target.join("sparse")).expect("there"), [0; 6]);
        sparse.read_exact_at(&mut middle, 1 << 32).expect("read");
        let sparse = sparse.metadata().expect("there");
        assert!(&middle == b"middle" && sparse.len() == 1 << 33 && sparse.blocks() < 10_000, "{sparse:?}");
    }

    #[test]
    fn abandoned_copy_stops_at_once() {
        let data = tempfile::tempdir().expect("directory");
        crate::tree::tests::nest(&data.path().join("source"), 5);
        let calls = std::cell::Cell::new(0);
        let keep_going = || {
            calls.set(calls.get() + 1);
            false
        };
        tree(&data.path().join("source"), &data.path().join("copy"), &keep_going).expect_err("abandoned");
        assert_eq!(calls.get(), 1);
    }

    #[test]
    fn depth_stops_exactly_at_its_limit() {
        let copy = |depth: usize| {
            let data = tempfile::tempdir().expect("directory");
            let source = data.path().join("source");
            create_dir_all(source.join("d/".repeat(depth))).expect("made");
            tree(&source, &data.path().join("copy"), &|| true).map_err(|error| error.to_string())
        };

        let most = limits::CLONE_DEPTH;
        assert_eq!([most - 1, most].map(copy), [Ok(()), Ok(())]);
        assert!(copy(most + 1).is_err_and(|error| error.contains("nested")));
    }
}
