//! Upstream's discovery priorities of the local groups and versions.

use pintle_api::kinds::serves;

use super::GROUP;

/// Priorities of a group and of a version in it; the greater comes first.
pub(crate) type Priority = (i64, i64);

/// Above every number an APIService may have: upstream lists this group first.
const FIRST: Priority = (20_001, 0);
const CUSTOM: Priority = (1000, 100);

const BUILT_IN: &[(&str, &str, Priority)] = &[
    ("", "v1", (18_000, 1)),
    ("admissionregistration.k8s.io", "v1", (16_700, 15)),
    ("apiextensions.k8s.io", "v1", (16_700, 15)),
    ("apps", "v1", (17_800, 15)),
    ("authentication.k8s.io", "v1", (17_700, 15)),
    ("authorization.k8s.io", "v1", (17_600, 15)),
    ("autoscaling", "v1", (17_500, 15)),
    ("autoscaling", "v2", (17_500, 30)),
    ("batch", "v1", (17_400, 15)),
    ("certificates.k8s.io", "v1", (17_300, 15)),
    ("coordination.k8s.io", "v1", (16_500, 15)),
    ("discovery.k8s.io", "v1", (16_200, 15)),
    ("events.k8s.io", "v1", (17_750, 15)),
    ("flowcontrol.apiserver.k8s.io", "v1", (16_100, 21)),
    ("networking.k8s.io", "v1", (17_200, 15)),
    ("node.k8s.io", "v1", (16_300, 15)),
    ("policy", "v1", (17_100, 15)),
    ("rbac.authorization.k8s.io", "v1", (17_000, 15)),
    ("resource.k8s.io", "v1", (16_200, 21)),
    ("scheduling.k8s.io", "v1", (16_600, 15)),
    ("scheduling.k8s.io", "v1alpha2", (16_600, 2)),
    ("storage.k8s.io", "v1", (16_800, 15)),
    ("storagemigration.k8s.io", "v1", (15_800, 15)),
];

/// Returns the priority of a local group version.
pub(crate) fn of(group: &str, version: &str) -> Priority {
    let found = BUILT_IN.iter().find(|(of, at, _)| (*of, *at) == (group, version));
    match found {
        Some((.., priority)) => *priority,
        None if group == GROUP => FIRST,
        None => CUSTOM,
    }
}

/// Returns true if a local group version comes from a CRD.
pub(crate) fn is_custom(group: &str, version: &str) -> bool {
    !serves(group, version)
}

#[cfg(test)]
mod tests {
    use pintle_api::kinds::Kinds;

    use super::*;

    #[test]
    fn every_built_in_version_has_priority() {
        let groups = Kinds::built_in().groups();
        for (group, versions) in groups.iter().filter(|(group, _)| *group != GROUP) {
            for version in versions {
                assert_ne!(of(group, version), CUSTOM, "{group}/{version}");
            }
        }
        for (group, version, _) in BUILT_IN {
            assert!(!is_custom(group, version), "{group}/{version}");
        }
    }
}
