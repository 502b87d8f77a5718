//! Scratch directories for benchmark data.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// A directory that is removed on drop.
pub struct Directory(pub PathBuf);

impl Directory {
    pub fn new(path: PathBuf) -> Result<Self> {
        fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, dir = %self.0.display(), bytes = size(&self.0), "benchmark data was not removed");
        }
    }
}

/// Returns the disk usage of the files below `dir`. Hard links count once, because snapshots share files with the
/// state.
pub fn size(dir: &Path) -> u64 {
    size_besides(dir, &mut HashSet::new())
}

fn size_besides(dir: &Path, counted: &mut HashSet<(u64, u64)>) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let mut bytes = 0;
    for entry in entries.flatten() {
        bytes += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => size_besides(&entry.path(), counted),
            Ok(metadata) if counted.insert((metadata.dev(), metadata.ino())) => metadata.blocks() * 512,
            _ => 0, // counted, or removed meanwhile
        };
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_two_names_is_counted_once() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (file, below) = (dir.path().join("file"), dir.path().join("below"));
        fs::write(&file, vec![1; 1 << 20]).expect("write");
        fs::create_dir(&below).expect("create");
        fs::hard_link(&file, below.join("link")).expect("link");
        assert!((1 << 20..2 << 20).contains(&size(dir.path())));
        fs::write(below.join("other"), vec![1; 1 << 20]).expect("write");
        assert!((2 << 20..3 << 20).contains(&size(dir.path())));
    }
}
