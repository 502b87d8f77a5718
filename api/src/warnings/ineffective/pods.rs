//! Fields without effect: pods and their containers.

use super::{Row, row};

const WINDOWS: &str = "has no effect: agents run only Linux containers";

pub(super) static ROWS: &[Row] = &[
    row("core.v1.Lifecycle", "stopSignal", "has no effect: the container's stop signal is always that of its image"),
    row("core.v1.ObjectFieldSelector", "apiVersion", "has no effect: fieldPath is always read as a field of v1")
        .when(|version| !matches!(version.as_str(), Some("v1" | ""))),
    row(
        "core.v1.PodSecurityContext",
        "seLinuxChangePolicy",
        "MountOption has no effect: volumes are never mounted with an SELinux context",
    )
    .when(|policy| policy == "MountOption"),
    row("core.v1.PodSecurityContext", "windowsOptions", WINDOWS),
    row("core.v1.SecurityContext", "windowsOptions", WINDOWS),
];
