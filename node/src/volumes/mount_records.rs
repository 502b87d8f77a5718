//! Records the mounts that the agent makes in a pod's directory, and undoes them (ADR 65).
//!
//! A record is a symlink in `mounts/` whose text is the mount point, relative to the pod's directory. Creating one is
//! atomic, so volumes need no common lock. It is not synced: a power cut that loses it also ends the mount.
//!
//! Invariant: a record exists from before its mount until its mount point has been removed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use pintle_client::attachments::digest;

use super::layout::{self, CSI_VOLUMES, FLAT_SUBPATHS};
use super::subpath::check_relative;
use super::unmount::unmount_below;
use super::{PodDirs, link_volume};

const RECORDS: &str = "mounts";

impl PodDirs {
    /// Records that the mounts at and below `point` belong to the pod. Call it before mounting.
    pub(super) fn record_mount(&self, point: &Path) -> io::Result<()> {
        let relative = point.strip_prefix(self.root()).map_err(io::Error::other)?;
        // These need no record, so a full disk does not stop the refresh of their tokens.
        if layout::is_flat_volume(relative) {
            return Ok(());
        }
        link_volume(&self.root().join(RECORDS).join(digest(&relative.to_string_lossy())), relative)
    }

    /// Undoes the pod's own mounts at and below `path`. Tries all, and returns the first error.
    pub(super) fn unmount_own(&self, path: &Path) -> io::Result<()> {
        let mut result = Ok(());
        for point in self.own_mount_points()?.iter().filter(|point| point.starts_with(path)) {
            result = result.and(unmount_below(point));
        }
        result
    }

    fn own_mount_points(&self) -> io::Result<Vec<PathBuf>> {
        // Earlier releases record nothing, and CSI volumes have records of their own.
        let mut points = vec![self.root().join(FLAT_SUBPATHS), self.root().join(CSI_VOLUMES)];
        points.extend(self.flat_volumes()?);

        for record in self.list_directory(RECORDS)? {
            match fs::read_link(record.path()).and_then(|point| check_relative(&point).map(|()| point)) {
                Ok(point) => points.push(self.root().join(point)),
                Err(error) => tracing::warn!(%error, record = %record.path().display(), "a mount record is unreadable"),
            }
        }
        Ok(points)
    }
}
