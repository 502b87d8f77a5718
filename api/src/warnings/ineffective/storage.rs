//! Fields without effect: volumes, storage and nodes.

use super::{Row, row};

pub(super) static ROWS: &[Row] = &[
    row(
        "core.v1.LocalVolumeSource",
        "fsType",
        "has no effect: devices are not formatted or mounted, so the path of a Filesystem volume must be a directory",
    ),
    row(
        "core.v1.PersistentVolumeSpec",
        "persistentVolumeReclaimPolicy",
        "the policy Recycle has no effect: a released volume keeps its data and gets the phase Failed",
    )
    .when(|policy| policy == "Recycle"),
    row(
        "storage.v1.CSIDriverSpec",
        "seLinuxMount",
        "has no effect: the driver gets no SELinux context option, and the container runtime relabels the files instead",
    ),
];
