//! Internal. Walks and removes directory trees that pods can write.
//!
//! Invariants: a tree of any depth needs no recursion, and only a few dozen file descriptors; no symlink is followed and
//! no mount is entered, even if a pod changes the tree meanwhile; an entry that fails does not stop [`walk`].

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{self, AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

/// Directories of a path that a message shows.
const SHOWN_DEPTH: usize = 16;

/// A file, symlink or directory of a tree.
pub(crate) struct Entry<'a> {
    parent: &'a OwnedFd,
    name: &'a CStr,
    /// An `O_PATH` descriptor.
    pub file: &'a OwnedFd,
    pub stat: &'a Stat,
    /// The directories from the root to the parent.
    ancestors: &'a [Level],
}

impl Entry<'_> {
    /// The number of components of [`Self::relative_path`].
    pub fn depth(&self) -> usize {
        self.ancestors.len()
    }

    /// The path from the root. It is not safe to open, because a pod can replace its components.
    pub fn relative_path(&self) -> PathBuf {
        let names = self.ancestors.iter().map(|level| level.name.as_c_str()).chain([self.name]);
        names.map(|name| OsStr::from_bytes(name.to_bytes())).collect()
    }
}

/// What a walk has left out.
#[derive(Default)]
#[must_use]
pub(crate) struct Skipped {
    /// The first mount point, relative to the root.
    mount_point: Option<PathBuf>,
    /// The first error.
    pub error: Option<io::Error>,
    /// Its code, if it is from a system call.
    pub errno: Option<Errno>,
}

/// Internal. Removes a file, a symlink, or a directory with its content. A missing path is not an error.
///
/// # Errors
/// [`io::ErrorKind::ResourceBusy`] if something is mounted at or below `path`, or else the first I/O error. Everything
/// else has been removed then.
pub fn remove(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    remove_within(path.parent().unwrap_or(&path), &path)
}

/// Like [`remove`], but also passes no mount point or symlink on the way from `base`, an ancestor of `path`.
pub(crate) fn remove_within(base: &Path, path: &Path) -> io::Result<()> {
    let between = path.parent().and_then(|parent| parent.strip_prefix(base).ok());
    let (Some(between), Some(name)) = (between, path.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{} cannot be removed", path.display())));
    };

    let mut parent = match fs::open(base, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    let mut reached = base.to_owned();
    for part in between {
        reached.push(part);
        let Some((below, _)) = open_for_removal(&parent, &CString::new(part.as_bytes())?, &reached)? else {
            return Ok(());
        };
        parent = below;
    }

    let name = CString::new(name.as_bytes())?;
    let Some((file, stat)) = open_for_removal(&parent, &name, path)? else { return Ok(()) };
    if is_directory(&stat) {
        let skipped = walk(&file, &mut unlink);
        if let Some(mount_point) = skipped.mount_point {
            return Err(still_mounted(&path.join(mount_point)));
        }
        if let Some(error) = skipped.error {
            return Err(error);
        }
    }
    unlink(&Entry { parent: &parent, name: &name, file: &file, stat: &stat, ancestors: &[] })
}

/// Returns `None` if the entry is missing. `path` is for the message.
fn open_for_removal(parent: &OwnedFd, name: &CStr, path: &Path) -> io::Result<Option<(OwnedFd, Stat)>> {
    match open_entry(parent.as_fd(), name) {
        Err(Errno::NOENT) => Ok(None),
        Err(Errno::XDEV) => Err(still_mounted(path)),
        opened => Ok(Some(opened?)),
    }
}

fn unlink(entry: &Entry<'_>) -> io::Result<()> {
    let flags = if is_directory(entry.stat) { AtFlags::REMOVEDIR } else { AtFlags::empty() };
    match fs::unlinkat(entry.parent, entry.name, flags) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn still_mounted(path: &Path) -> io::Error {
    let text = format!("{} is still mounted, so its files are kept; unmount it", path.display());
    io::Error::new(io::ErrorKind::ResourceBusy, text)
}

/// Visits everything below the directory `root`, each directory after its content. Entries that move during the walk
/// may be missed.
pub(crate) fn walk(root: &OwnedFd, visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>) -> Skipped {
    Walk { visit, levels: Vec::new(), skipped: Skipped::default(), may_skip: true }.complete(root)
}

/// Like [`walk`], but stops at the first error or mount point.
pub(crate) fn try_walk(root: &OwnedFd, visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>) -> io::Result<()> {
    let skipped = Walk { visit, levels: Vec::new(), skipped: Skipped::default(), may_skip: false }.complete(root);
    if let Some(path) = skipped.mount_point {
        return Err(io::Error::other(format!("{path:?} is a mount point; unmount it")));
    }
    skipped.error.map_or(Ok(()), Err)
}

struct Walk<'a> {
    visit: &'a mut dyn FnMut(&Entry<'_>) -> io::Result<()>,
    /// The directories from the root to the current one.
    levels: Vec<Level>,
    skipped: Skipped,
    may_skip: bool,
}

struct Level {
    name: CString,
    id: FileId,
    /// Always open for the root and for the current directory.
    directory: Option<Rc<OwnedFd>>,
    /// The subdirectories that have not been entered yet.
    pending: Vec<CString>,
}

impl Walk<'_> {
    fn complete(mut self, root: &OwnedFd) -> Skipped {
        if let Err(error) = self.run(root) {
            self.record_error(c".", &error);
        }
        self.skipped
    }

    fn must_stop(&self) -> bool {
        !self.may_skip && (self.skipped.error.is_some() || self.skipped.mount_point.is_some())
    }

    fn run(&mut self, root: &OwnedFd) -> io::Result<()> {
        self.enter(root.try_clone()?, CString::default(), &fs::fstat(root)?);

        while !self.must_stop()
            && let Some(current) = self.current()
        {
            let Some(name) = self.levels.last_mut().and_then(|level| level.pending.pop()) else {
                self.leave(&current)?;
                continue;
            };
            if let Some((directory, stat)) = self.visit_unless_directory(&current, &name) {
                self.enter(directory, name, &stat);
            }
        }
        Ok(())
    }

    fn current(&self) -> Option<Rc<OwnedFd>> {
        self.levels.last()?.directory.clone()
    }

    fn enter(&mut self, directory: OwnedFd, name: CString, stat: &Stat) {
        let directory = Rc::new(directory);
        self.levels.push(Level { name, id: file_id(stat), directory: None, pending: Vec::new() });
        self.keep_open(self.levels.len() - 1, Rc::clone(&directory));

        match self.list(&directory) {
            Ok(()) | Err(Errno::NOENT) => (),
            Err(error) => self.record_error(c".", &error.into()),
        }
    }

    /// Visits the files of the current directory, and queues its subdirectories.
    fn list(&mut self, directory: &OwnedFd) -> Result<(), Errno> {
        let readable = fs::openat(directory, c".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        for entry in Dir::new(readable)? {
            if self.must_stop() {
                break;
            }
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            // Not every file system lists types.
            let is_subdirectory =
                entry.file_type() == FileType::Directory || self.visit_unless_directory(directory, name).is_some();
            if is_subdirectory && let Some(level) = self.levels.last_mut() {
                level.pending.push(name.to_owned());
            }
        }
        Ok(())
    }

    /// Returns the entry if it is a directory.
    fn visit_unless_directory(&mut self, parent: &OwnedFd, name: &CStr) -> Option<(OwnedFd, Stat)> {
        match open_entry(parent.as_fd(), name) {
            Ok((file, stat)) if is_directory(&stat) => return Some((file, stat)),
            Ok((file, stat)) => self.visit(parent, name, &file, &stat),
            Err(Errno::NOENT) => (),
            Err(Errno::XDEV) => {
                let path = self.path_of(name);
                self.skipped.mount_point.get_or_insert(path);
            }
            Err(error) => self.record_error(name, &error.into()),
        }
        None
    }

    /// Visits the current directory, and continues in its parent.
    fn leave(&mut self, current: &OwnedFd) -> io::Result<()> {
        let Some(finished) = self.levels.pop() else { return Ok(()) };
        let depth = self.levels.len();
        self.reopen()?;

        if self.levels.len() == depth
            && let Some(parent) = self.current()
        {
            self.visit(&parent, &finished.name, current, &fs::fstat(current)?);
        }
        Ok(())
    }

    /// Opens the current directory from its nearest open ancestor, and drops the levels that have moved away. `..` is no
    /// alternative: on a bind mount, each lookup of it takes time in proportion to the depth.
    fn reopen(&mut self) -> io::Result<()> {
        let nearest =
            self.levels.iter().enumerate().rev().find_map(|(depth, level)| Some((depth, level.directory.clone()?)));
        let Some((open_depth, mut directory)) = nearest else { return Ok(()) };

        for depth in open_depth + 1..self.levels.len() {
            let level = &self.levels[depth];
            directory = match open_entry(directory.as_fd(), &level.name) {
                Ok((below, stat)) if file_id(&stat) == level.id => Rc::new(below),
                Ok(_) | Err(Errno::NOENT | Errno::XDEV) => {
                    self.levels.truncate(depth);
                    break;
                }
                Err(error) => return Err(error.into()),
            };
            self.keep_open(depth, Rc::clone(&directory));
        }
        Ok(())
    }

    /// Stores a level's descriptor, and closes that of an ancestor. Of the depths with the same number of trailing zero
    /// bits, the last two stay open. The gaps thus double towards the root, and returning from depth n takes O(n log n).
    fn keep_open(&mut self, depth: usize, directory: Rc<OwnedFd>) {
        self.levels[depth].directory = Some(directory);
        if depth > 0
            && let Some(ancestor) = depth.checked_sub(4 << depth.trailing_zeros())
        {
            self.levels[ancestor].directory = None;
        }
    }

    fn visit(&mut self, parent: &OwnedFd, name: &CStr, file: &OwnedFd, stat: &Stat) {
        let visited = (self.visit)(&Entry { parent, name, file, stat, ancestors: &self.levels });
        if let Err(error) = visited {
            self.record_error(name, &error);
        }
    }

    fn record_error(&mut self, name: &CStr, error: &io::Error) {
        if self.skipped.error.is_none() {
            self.skipped.errno = Errno::from_io_error(error);
            self.skipped.error = Some(io::Error::new(error.kind(), format!("{:?}: {error}", self.path_of(name))));
        }
    }

    /// Returns the path of an entry of the current directory, for messages.
    fn path_of(&self, name: &CStr) -> PathBuf {
        let shown = self.levels.iter().take(SHOWN_DEPTH);
        let mut path: PathBuf = shown.map(|level| OsStr::from_bytes(level.name.to_bytes())).collect();
        if self.levels.len() > SHOWN_DEPTH {
            path.push("...");
        }
        path.join(OsStr::from_bytes(name.to_bytes()))
    }
}

/// Device and inode.
pub(crate) type FileId = (u64, u64);

pub(crate) fn file_id(stat: &Stat) -> FileId {
    (stat.st_dev, stat.st_ino)
}

pub(crate) fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

/// Opens a directory entry itself, with `O_PATH`. Fails with `EXDEV` if it is a mount point, also of a bind mount.
fn open_entry(parent: BorrowedFd<'_>, name: &CStr) -> Result<(OwnedFd, Stat), Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = match fs::openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        // Linux before 5.6, or a seccomp filter.
        Err(Errno::NOSYS | Errno::PERM) => on_same_mount(parent, fs::openat(parent, name, flags, Mode::empty())?)?,
        opened => opened?,
    };
    let stat = fs::fstat(&file)?;
    Ok((file, stat))
}

fn on_same_mount(parent: BorrowedFd<'_>, file: OwnedFd) -> Result<OwnedFd, Errno> {
    if mount_id(parent)? == mount_id(file.as_fd())? { Ok(file) } else { Err(Errno::XDEV) }
}

fn mount_id(file: BorrowedFd<'_>) -> Result<u64, Errno> {
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).map_err(|_| Errno::IO)?;
    info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok()).ok_or(Errno::IO)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs::{File, create_dir_all, rename, write};

    use super::*;

    /// Creates `depth` nested directories in `root`, and returns a new file in the deepest.
    pub(crate) fn nest(root: &Path, depth: usize) -> File {
        create_dir_all(root).expect("mkdir");
        let mut current = open(root);
        for _ in 0..depth {
            fs::mkdirat(&current, c"d", Mode::RWXU).expect("mkdir");
            current = open_entry(current.as_fd(), c"d").expect("open").0;
        }
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
        fs::openat(&current, c"file", flags, Mode::RUSR).expect("create").into()
    }

    fn open(path: &Path) -> OwnedFd {
        File::open(path).expect("open").into()
    }

    #[test]
    fn removal_follows_no_symlink() {
        let dir = tempfile::tempdir().expect("directory");
        let path = |name: &str| dir.path().join(name);
        nest(&path("outside"), 0);
        nest(&path("tree"), 2);
        for link in ["link", "tree/d/link"] {
            std::os::unix::fs::symlink(path("outside"), path(link)).expect("symlink");
        }

        for name in ["link", "tree", "missing", "missing/too"] {
            remove(&path(name)).expect("removed");
            assert!(path(name).symlink_metadata().is_err(), "{name}");
        }
        assert!(path("outside/file").exists());
    }

    #[test]
    fn walk_stays_in_the_tree_when_an_ancestor_moves() {
        let dir = tempfile::tempdir().expect("directory");
        let root = dir.path().join("tree");
        for name in ["a", "b"] {
            nest(&root.join(name), 20);
            create_dir_all(dir.path().join(name)).expect("mkdir");
            write(dir.path().join(name).join("outside"), "").expect("write");
        }

        let mut files = Vec::new();
        let skipped = walk(&open(&root), &mut |entry| {
            if !is_directory(entry.stat) {
                files.push(entry.name.to_owned());
                let parent = std::fs::read_link(format!("/proc/self/fd/{}", entry.parent.as_raw_fd()))?;
                rename(parent.ancestors().nth(15).expect("an ancestor"), root.join(files.len().to_string()))?;
            }
            Ok(())
        });
        assert!(skipped.error.is_none(), "{:?}", skipped.error);
        assert_eq!(files, [c"file".to_owned(), c"file".to_owned()]);
    }

    #[test]
    fn mount_points_are_recognised_without_openat2() {
        let root = open(Path::new("/"));
        assert!(on_same_mount(root.as_fd(), open(Path::new("/"))).is_ok());
        assert_eq!(on_same_mount(root.as_fd(), open(Path::new("/proc"))).err(), Some(Errno::XDEV));
    }
}
