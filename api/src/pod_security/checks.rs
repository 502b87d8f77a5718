//! The checks of each level, and the Kubernetes versions in which they changed.

use serde_json::Value;

use super::container::*;
use super::pod::*;
use super::volumes::*;
use super::{Level, Standard, Version, Violation};
use crate::tree;

pub(super) type Check = fn(&Value) -> Option<Violation>;

struct Row {
    id: &'static str,
    level: Level,
    /// Ascending minor versions, and the check that applies from each on.
    since: &'static [(u32, Check)],
    /// The check of the baseline that this one includes.
    replaces: &'static str,
}

const fn baseline(id: &'static str, since: &'static [(u32, Check)]) -> Row {
    Row { id, level: Level::Baseline, since, replaces: "" }
}

const fn restricted(id: &'static str, since: &'static [(u32, Check)], replaces: &'static str) -> Row {
    Row { id, level: Level::Restricted, since, replaces }
}

/// In the order in which violations are reported.
static ROWS: &[Row] = &[
    baseline("appArmorProfile", &[(0, app_armor)]),
    baseline("capabilities_baseline", &[(0, added_capabilities)]),
    baseline("hostNamespaces", &[(0, host_namespaces)]),
    baseline("hostPathVolumes", &[(0, host_paths)]),
    baseline("hostPorts", &[(0, host_ports)]),
    baseline("hostProbesAndHostLifecycle", &[(34, probed_hosts)]),
    baseline("privileged", &[(0, privileged)]),
    baseline("procMount", &[(0, proc_mount), (35, |pod| outside_user_namespace(pod, proc_mount))]),
    baseline("seLinuxOptions", &[(0, |pod| se_linux(pod, 0)), (31, |pod| se_linux(pod, 31))]),
    baseline("seccompProfile_baseline", &[(0, seccomp_annotations), (19, seccomp)]),
    baseline(
        "sysctls",
        &[
            (0, |pod| sysctls(pod, 0)),
            (27, |pod| sysctls(pod, 27)),
            (29, |pod| sysctls(pod, 29)),
            (32, |pod| sysctls(pod, 32)),
            (37, |pod| sysctls(pod, 37)),
        ],
    ),
    baseline("windowsHostProcess", &[(0, host_process)]),
    restricted("allowPrivilegeEscalation", &[(8, escalation), (25, |pod| not_on_windows(pod, escalation))], ""),
    restricted(
        "capabilities_restricted",
        &[(22, kept_capabilities), (25, |pod| not_on_windows(pod, kept_capabilities))],
        "capabilities_baseline",
    ),
    restricted("procMount_restricted", &[(35, proc_mount)], "procMount"),
    restricted("restrictedVolumes", &[(0, volume_types)], "hostPathVolumes"),
    restricted("runAsNonRoot", &[(0, may_be_root), (35, |pod| outside_user_namespace(pod, may_be_root))], ""),
    restricted("runAsUser", &[(23, is_root), (35, |pod| outside_user_namespace(pod, is_root))], ""),
    restricted(
        "seccompProfile_restricted",
        &[(19, missing_seccomp), (25, |pod| not_on_windows(pod, missing_seccomp))],
        "seccompProfile_baseline",
    ),
];

/// The checks of a standard, in order.
pub(super) fn of(standard: Standard) -> impl Iterator<Item = Check> {
    let minor = match standard.version {
        Version::Latest => u32::MAX,
        Version::Minor(minor) => minor,
    };
    let mine = move |row: &&Row| row.level <= standard.level;
    let replaced = move |row: &Row| ROWS.iter().filter(mine).any(|by| by.replaces == row.id && by.at(minor).is_some());
    ROWS.iter().filter(mine).filter(move |row| !replaced(row)).filter_map(move |row| row.at(minor))
}

impl Row {
    fn at(&self, minor: u32) -> Option<Check> {
        self.since.iter().rev().find(|(since, _)| *since <= minor).map(|(_, check)| *check)
    }
}

/// Skips the check in a user namespace, where root is unprivileged on the host.
fn outside_user_namespace(pod: &Value, check: Check) -> Option<Violation> {
    if tree::find(pod, "/spec/hostUsers") == Some(&Value::Bool(false)) { None } else { check(pod) }
}

/// Windows has no such settings.
fn not_on_windows(pod: &Value, check: Check) -> Option<Violation> {
    if tree::find(pod, "/spec/os/name").is_some_and(|name| name == "windows") { None } else { check(pod) }
}
