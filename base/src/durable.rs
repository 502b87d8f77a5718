//! Atomic, durable replacement of small files. Always holds: a reader sees the old or the new content, even after a
//! power cut.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// File mode that gives access only to the owner.
const PRIVATE: u32 = 0o600;

/// Creates or replaces a file. Its directory must exist.
///
/// # Errors
/// A file system error. The old content then remains.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_by(path, content, None)
}

/// Creates or replaces a file that only its owner can read. Its directory must exist.
///
/// # Errors
/// A file system error. The old content then remains.
pub fn replace_private(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_by(path, content, Some(PRIVATE))
}

fn replace_by(path: &Path, content: &[u8], mode: Option<u32>) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let new = path.with_added_extension("new");
    let mut options = OpenOptions::new();
    options.create(true).truncate(true).write(true).custom_flags(libc::O_NOFOLLOW);
    if let Some(mode) = mode {
        options.mode(mode);
    }
    let mut file = options.open(&new)?;
    if let Some(mode) = mode {
        // The file may be left over from a killed process, with other permissions.
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_dir(directory)
}

/// Makes creations, renames and removals in `dir` survive a crash.
///
/// # Errors
/// A file system error.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_whole_and_closed_to_others() {
        let data = tempfile::tempdir().expect("directory");
        let (path, left) = (data.path().join("pair.pem"), data.path().join("pair.pem.new"));
        fs::write(&left, "half of a much longer content").expect("written");
        fs::set_permissions(&left, Permissions::from_mode(0o644)).expect("opened to all");
        for content in ["first", "2"] {
            replace_private(&path, content.as_bytes()).expect("replaced");
            assert_eq!(fs::read_to_string(&path).expect("read"), content);
        }
        assert_eq!(fs::metadata(&path).expect("meta").permissions().mode() & 0o777, PRIVATE);
        assert!(!left.exists());
        replace(&path, b"3").expect("replaced");
        assert_eq!(fs::read_to_string(&path).expect("read"), "3");
        assert!(replace(&data.path().join("none/file"), b"").is_err());
    }
}
