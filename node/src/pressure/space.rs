//! Measures the disk usage of a pod's volumes and logs.
//!
//! Invariant: the walk never follows a pod's symlinks out of its directories, even if the pod changes them meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use nix::fcntl::{AT_FDCWD, OFlag, openat};
use nix::sys::stat::Mode;

use crate::limits;
use crate::volumes::PodDirs;

/// A pod's disk usage in bytes, without its containers' writable layers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// By the name of the volume.
    pub volumes: BTreeMap<String, u64>,
    /// By the name of the container.
    pub logs: BTreeMap<String, u64>,
}

impl Space {
    pub fn sum(&self) -> u64 {
        self.volumes.values().chain(self.logs.values()).sum()
    }
}

/// Measures the pod's `emptyDir` volumes and logs. Blocks.
pub fn of(pod: &Pod, dirs: &PodDirs, logs: &Path) -> Space {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let on_disk = volumes.filter(|volume| {
        volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref().unwrap_or_default().is_empty())
    });
    let volumes = on_disk.map(|volume| (volume.name.clone(), taken(&dirs.volume(&volume.name)))).collect();
    let names = crate::pod_spec::members::all(pod).map(|container| container.name.clone());
    Space { volumes, logs: names.map(|name| (name.clone(), taken(&logs.join(name)))).collect() }
}

/// Returns the bytes allocated to the files below `root`. Unreadable files count as 0.
pub fn taken(root: &Path) -> u64 {
    let Ok(directory) = open(AT_FDCWD, root) else { return 0 };
    let Ok(found) = fs::metadata(fd_path(&directory)) else { return 0 };
    let mut walk = Walk { device: found.dev(), shared: BTreeSet::new(), bytes: found.blocks() * 512 };
    walk.enter(&directory, 0);
    walk.bytes
}

fn open(parent: impl std::os::fd::AsFd, name: &Path) -> io::Result<OwnedFd> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    openat(parent, name, flags, Mode::empty()).map_err(io::Error::from)
}

fn fd_path(directory: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", directory.as_raw_fd())
}

struct Walk {
    /// The device of the root. Other file systems mounted below it are skipped.
    device: u64,
    /// Inodes of hard-linked files that were already counted.
    shared: BTreeSet<u64>,
    bytes: u64,
}

impl Walk {
    fn enter(&mut self, directory: &OwnedFd, depth: usize) {
        let Ok(entries) = fs::read_dir(fd_path(directory)) else { return };
        for entry in entries.filter_map(Result::ok) {
            let Ok(found) = entry.metadata() else { continue };
            if found.dev() != self.device || (!found.is_dir() && found.nlink() > 1 && !self.shared.insert(found.ino()))
            {
                continue;
            }
            self.bytes = self.bytes.saturating_add(found.blocks().saturating_mul(512));
            if found.is_dir()
                && depth < limits::SPACE_DEPTH
                && let Ok(below) = open(directory, Path::new(&entry.file_name()))
            {
                self.enter(&below, depth + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_count_once_and_links_lead_nowhere() {
        let dir = tempfile::tempdir().expect("directory");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("deep")).expect("mkdir");
        fs::create_dir(&outside).expect("mkdir");
        fs::write(outside.join("large"), vec![1; 4 << 20]).expect("write");
        fs::write(volume.join("deep/file"), vec![1; 1 << 20]).expect("write");
        fs::hard_link(volume.join("deep/file"), volume.join("again")).expect("link");
        std::os::unix::fs::symlink(&outside, volume.join("out")).expect("link");
        let bytes = taken(&volume);
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
        assert_eq!(taken(&volume.join("out")), 0, "a link is no directory");
        assert_eq!(taken(&volume.join("none")), 0);
    }
}
