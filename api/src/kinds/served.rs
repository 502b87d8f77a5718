//! A snapshot of all served kinds: the built-in ones and those of CRDs.
//!
//! Invariants: a [`Kinds`] is immutable; a change of CRDs builds a new one. A CRD never shadows a built-in version of a
//! group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};

use super::{KINDS, Kind, by_gvk, by_resource, serves};

/// A snapshot of the served kinds.
#[derive(Debug, Default)]
pub struct Kinds {
    /// By group; within a group by resource, versions in order of preference.
    custom: BTreeMap<String, Vec<Arc<Kind>>>,
    /// Positions in a group's kinds, by group and resource, and by group and kind.
    by_resource: HashMap<String, HashMap<String, Vec<Arc<Kind>>>>,
    by_kind: HashMap<String, HashMap<String, Vec<Arc<Kind>>>>,
}

static BUILT_IN: LazyLock<Arc<Kinds>> = LazyLock::new(Arc::default);

impl Kinds {
    /// The built-in kinds alone.
    pub fn built_in() -> &'static Arc<Self> {
        &BUILT_IN
    }

    /// The built-in kinds and `custom` ones.
    pub fn with(custom: impl IntoIterator<Item = Arc<Kind>>) -> Self {
        let mut kinds = Self::default();
        for kind in custom.into_iter().filter(|kind| !serves(kind.group(), kind.version())) {
            kinds.custom.entry(kind.group().to_owned()).or_default().push(kind);
        }
        for (group, members) in &mut kinds.custom {
            members
                .sort_by(|a, b| (a.resource(), preference(a.version())).cmp(&(b.resource(), preference(b.version()))));
            let (by_resource, by_kind) =
                (kinds.by_resource.entry(group.clone()).or_default(), kinds.by_kind.entry(group.clone()).or_default());
            for kind in members {
                by_resource.entry(kind.resource().to_owned()).or_default().push(Arc::clone(kind));
                by_kind.entry(kind.kind().to_owned()).or_default().push(Arc::clone(kind));
            }
        }
        kinds
    }

    /// Finds a served resource by the parts of its path.
    pub fn by_resource(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        by_resource(group, version, resource)
            .or_else(|| self.by_resource.get(group)?.get(resource)?.iter().find(|kind| kind.version() == version))
    }

    /// Finds a kind by group, version and kind.
    pub fn by_gvk(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Kind>> {
        by_gvk(group, version, kind)
            .or_else(|| self.by_kind.get(group)?.get(kind)?.iter().find(|kind| kind.version() == version))
    }

    /// The custom kinds, each version by itself.
    pub fn custom(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.custom.values().flatten()
    }

    /// All resources: the built-in ones first.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Kind>> {
        KINDS.iter().chain(self.custom())
    }

    /// Groups in discovery order with their versions, the preferred one first; the core group is not among them.
    pub fn groups(&self) -> Vec<(&str, Vec<&str>)> {
        let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
        for kind in KINDS.iter().filter(|kind| !kind.group().is_empty()) {
            match groups.iter_mut().find(|(group, _)| *group == kind.group()) {
                None => groups.push((kind.group(), vec![kind.version()])),
                Some((_, versions)) if !versions.contains(&kind.version()) => versions.push(kind.version()),
                Some(_) => (),
            }
        }
        let built_in = groups.len();
        for (group, members) in &self.custom {
            let mut versions: Vec<&str> = members.iter().map(|kind| kind.version()).collect();
            versions.sort_by_key(|version| preference(version));
            versions.dedup();
            match groups[..built_in].iter_mut().find(|(other, _)| other == group) {
                Some((_, served)) => served.extend(versions),
                None => groups.push((group, versions)),
            }
        }
        groups
    }

    /// Kinds served in a group and version, by resource name.
    pub fn in_version(&self, group: &str, version: &str) -> Vec<&Arc<Kind>> {
        let custom = self.custom.get(group).into_iter().flatten();
        let mut kinds: Vec<_> = KINDS
            .iter()
            .filter(|kind| kind.group() == group)
            .chain(custom)
            .filter(|kind| kind.version() == version)
            .collect();
        kinds.sort_by_key(|kind| kind.resource());
        kinds
    }
}

/// Sorts versions as Kubernetes prefers them: `v2`, `v1`, `v2beta1`, `v1beta2`, `v1alpha1`, then all others by name.
pub fn preference(version: &str) -> impl Ord + use<> {
    let parsed = parse(version);
    (parsed.is_none(), parsed.map(Reverse), if parsed.is_none() { version.to_owned() } else { String::new() })
}

/// Maturity, major and minor number of `v1`, `v1beta2` and the like.
fn parse(version: &str) -> Option<(u8, i64, i64)> {
    let digits = |text: &str| text.parse::<i64>().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    let rest = version.strip_prefix('v')?;
    for (word, maturity) in [("alpha", 0), ("beta", 1)] {
        if let Some((major, minor)) = rest.split_once(word) {
            return Some((maturity, digits(major)?, digits(minor)?));
        }
    }
    Some((2, digits(rest)?, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_preferred_as_upstream_does() {
        let mut versions =
            ["foo1", "v11alpha2", "v1", "v12alpha1", "foo10", "v3beta1", "v10", "v2", "v10beta3", "v11beta2"];
        versions.sort_by_key(|version| preference(version));
        let want = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"];
        assert_eq!(versions, want);
        // A zero is a number, and `beta` needs one.
        let mut versions = ["a", "v0", "v1beta", "v0alpha1", "v1"];
        versions.sort_by_key(|version| preference(version));
        assert_eq!(versions, ["v1", "v0", "v0alpha1", "a", "v1beta"]);
    }

    #[test]
    fn built_in_kinds_are_found_without_definitions() {
        let kinds = Kinds::built_in();
        assert_eq!(kinds.by_resource("apps", "v1", "deployments").expect("served").kind(), "Deployment");
        assert_eq!(kinds.groups()[0].0, "apiregistration.k8s.io");
        assert!(kinds.in_version("apps", "v2").is_empty());
    }
}
