//! Decides which files matter for a disk shortage. Images, volumes and logs may each be on a file system of their own,
//! and removing files from one frees nothing on another.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::pressure_signals::Signal;

/// Which kinds of files are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Counted {
    /// Images and writable layers.
    pub layers: bool,
    /// `emptyDir` volumes, and the other files in a pod's directory.
    pub volumes: bool,
    pub logs: bool,
}

impl Counted {
    pub const ALL: Self = Self { layers: true, volumes: true, logs: true };
}

/// The device of each kind of files; `None` if it is unknown.
pub(super) struct Devices {
    layers: Option<u64>,
    volumes: Option<u64>,
    logs: Option<u64>,
}

impl Devices {
    pub fn read(image_fs: Option<&Path>, data_dir: &Path, log_dir: &Path) -> Self {
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        Self { layers: image_fs.and_then(device), volumes: device(data_dir), logs: device(log_dir) }
    }

    /// The files on the devices of these signals, and those whose device is unknown.
    ///
    /// All crossed signals count together, because ZFS datasets and Btrfs subvolumes have devices of their own but
    /// share their free space.
    pub fn affected_by(&self, signals: &[Signal]) -> Counted {
        let mut short = Vec::new();
        for signal in signals {
            match signal {
                Signal::Disk | Signal::Inodes => short.push(self.volumes),
                Signal::ImageDisk | Signal::ImageInodes => short.push(self.layers),
                Signal::Memory | Signal::Pids => (),
            }
        }

        let is_short = |device: Option<u64>| device.is_none() || short.contains(&None) || short.contains(&device);
        Counted { layers: is_short(self.layers), volumes: is_short(self.volumes), logs: is_short(self.logs) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_on_a_short_device_count() {
        let separate = Devices { layers: Some(1), volumes: Some(2), logs: Some(2) };
        assert_eq!(separate.affected_by(&[Signal::Disk]), Counted { layers: false, ..Counted::ALL });
        assert_eq!(separate.affected_by(&[Signal::ImageInodes]), Counted { layers: true, volumes: false, logs: false });
        assert_eq!(separate.affected_by(&[Signal::Disk, Signal::ImageDisk]), Counted::ALL);

        let single = Devices { layers: Some(1), volumes: Some(1), logs: None };
        assert_eq!(single.affected_by(&[Signal::Disk]), Counted::ALL);
    }
}
