//! Merges local and aggregated API groups for discovery and OpenAPI, in priority order.

use std::cmp::Reverse;
use std::sync::Arc;

use pintle_api::discovery;
use pintle_api::kinds::{Kinds, preference};
use serde_json::{Map, Value, json};

use super::documents::{Documents, Excerpt};
use super::registrations::{Registrations, Route};

/// A snapshot of the aggregated APIs.
#[derive(Clone, Default)]
pub(crate) struct Catalog {
    pub registrations: Arc<Registrations>,
    pub documents: Arc<Documents>,
}

impl Catalog {
    /// Returns true if both are the same snapshot.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.registrations, &other.registrations) && Arc::ptr_eq(&self.documents, &other.documents)
    }

    /// Groups with their versions, as [`Kinds::groups`].
    pub fn groups<'a>(&'a self, kinds: &'a Kinds) -> Vec<(&'a str, Vec<&'a str>)> {
        let mut groups = kinds.groups();
        if self.registrations.routes.is_empty() {
            return groups;
        }
        for Route { group, version, .. } in self.registrations.routes.iter().map(|route| &**route) {
            match groups.iter_mut().find(|(name, _)| name == group) {
                Some((_, versions)) if versions.contains(&version.as_str()) => (),
                Some((_, versions)) => versions.push(version),
                None => groups.push((group.as_str(), vec![version.as_str()])),
            }
        }
        let priority = |group: &str, version: &str| self.registrations.priority(group, version);
        for (group, versions) in &mut groups {
            versions.sort_by_key(|version| (Reverse(priority(group, version).1), preference(version)));
        }
        groups.sort_by_key(|(group, versions)| {
            Reverse(versions.iter().map(|version| priority(group, version).0).max().unwrap_or(0))
        });
        groups
    }

    /// One version in the aggregated form.
    pub fn version(&self, kinds: &Kinds, group: &str, version: &str) -> Value {
        let Some(route) = self.registrations.route(group, version) else {
            return discovery::aggregated_version(kinds, group, version);
        };
        // A version that has not been fetched yet is stale too, so that clients know that it is incomplete.
        let document = self.documents.get(&route.name);
        let is_stale = document.is_none_or(|document| document.is_stale);
        json!({
            "version": version,
            "resources": document.map(|document| document.resources.as_slice()).unwrap_or_default(),
            "freshness": if is_stale { "Stale" } else { "Current" },
        })
    }

    /// Updates the `/openapi/v3` index for the aggregated group versions.
    pub fn change_v3(&self, paths: &mut Map<String, Value>) {
        for route in &self.registrations.routes {
            let path = format!("apis/{}/{}", route.group, route.version);
            match self.documents.get(&route.name).and_then(|document| document.v3.as_ref()) {
                Some(url) => drop(paths.insert(path, json!({ "serverRelativeURL": url }))),
                None => drop(paths.shift_remove(&path)),
            }
        }
    }

    /// Returns the aggregated servers' parts of the OpenAPI v2 document.
    pub fn v2(&self) -> impl Iterator<Item = &Excerpt> {
        self.documents.values().filter_map(|document| document.v2.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_ordered_by_priority() {
        let service = |name: &str, of_group: i64, of_version: i64| {
            let (version, group) = name.split_once('.').expect("version and group");
            Arc::new(json!({"metadata": {"name": name}, "spec": {"group": group, "version": version,
                "groupPriorityMinimum": of_group, "versionPriority": of_version,
                "service": {"namespace": "a", "name": "b", "port": 443}}}))
        };
        let kinds = Kinds::built_in();
        let before = Catalog::default();
        assert_eq!(before.groups(kinds), kinds.groups());
        let services = [
            service("v1.low.example.com", 100, 10),
            service("v1beta1.high.example.com", 17_790, 20),
            service("v1.high.example.com", 17_790, 10),
            service("v3.autoscaling", 100, 10),
        ];
        let offer = Catalog { registrations: Arc::new(Registrations::of(1, &services)), ..Catalog::default() };
        let groups = offer.groups(kinds);
        let at = |name: &str| groups.iter().position(|(group, _)| *group == name).expect("listed");
        assert_eq!((at("apiregistration.k8s.io"), at("low.example.com")), (0, groups.len() - 1));
        assert_eq!(at("high.example.com"), at("apps") + 1);
        assert_eq!(groups[at("high.example.com")].1, ["v1beta1", "v1"]);
        assert_eq!(groups[at("autoscaling")].1, ["v2", "v1", "v3"]);
        assert_eq!(
            offer.version(kinds, "low.example.com", "v1"),
            json!({"version": "v1", "resources": [], "freshness": "Stale"})
        );
        let own: Vec<_> =
            groups.iter().filter(|(group, _)| !group.ends_with("example.com")).map(|(group, _)| *group).collect();
        let known: Vec<_> = kinds.groups().iter().map(|(group, _)| *group).collect();
        assert_eq!(own, known, "their own order is that of their priorities");
    }
}
