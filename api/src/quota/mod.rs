//! ResourceQuota: the limits of a namespace, and the usage of each object.
//!
//! Both sides share these rules: the API server charges a write to the matching quotas ([`charge`]), and the controller
//! recalculates usage ([`Recount`]). Pure functions on trees and on the time that the caller passes. Invariant: only
//! the entries in a quota's `status.hard` are limited, so a quota takes effect once it has been counted.

mod charge;
mod objects;
mod pods;
mod scopes;

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::amounts::{Amounts, count};
use crate::meta::Meta;
use crate::tree;

pub use charge::{Change, charge};
pub use objects::storage_class;
pub use pods::{ends_at, is_counted};

/// A resource as quotas name it: its group and its plural name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource<'a> {
    pub group: &'a str,
    pub name: &'a str,
}

/// Older names of object counts.
const ALIASES: &[(&str, &str)] = &[
    ("configmaps", "configmaps"),
    ("replicationcontrollers", "replicationcontrollers"),
    ("resourcequotas", "resourcequotas"),
    ("secrets", "secrets"),
];

const PODS: Resource<'static> = Resource { group: "", name: "pods" };
const SERVICES: Resource<'static> = Resource { group: "", name: "services" };
const PVCS: Resource<'static> = Resource { group: "", name: "persistentvolumeclaims" };
const RESOURCE_CLAIMS: Resource<'static> = Resource { group: "resource.k8s.io", name: "resourceclaims" };

impl<'a> Resource<'a> {
    /// The resource's `count/…` entry.
    fn counted_as(self) -> String {
        match self.group {
            "" => format!("count/{}", self.name),
            group => format!("count/{}.{group}", self.name),
        }
    }

    /// True if the entry `name` of a quota limits this resource.
    pub fn is_limited_by(self, name: &str) -> bool {
        if let Some(counted) = name.strip_prefix("count/") {
            let (resource, group) = counted.split_once('.').unwrap_or((counted, ""));
            return (resource, group) == (self.name, self.group);
        }
        match self {
            PODS => pods::limited_by(name),
            SERVICES => objects::service_limited_by(name),
            PVCS => objects::claim_limited_by(name),
            RESOURCE_CLAIMS => objects::device_claim_limited_by(name),
            Resource { group: "", name: resource } => ALIASES.contains(&(resource, name)),
            _ => false,
        }
    }

    /// Whether the resource is exempt from quotas. Events are, because they come and go by themselves.
    pub fn is_exempt(self) -> bool {
        matches!((self.group, self.name), ("" | "events.k8s.io", "events"))
    }

    /// The quota usage of one object of the resource.
    pub fn usage(self, object: &Value, now: Timestamp) -> Amounts {
        let mut usage = match self {
            PODS => pods::usage(object, now),
            SERVICES => objects::service_usage(object),
            PVCS => objects::claim_usage(object),
            RESOURCE_CLAIMS => objects::device_claim_usage(object),
            _ => Amounts::default(),
        };
        usage.set(self.counted_as(), count(1));
        if let Some((_, alias)) = ALIASES.iter().find(|(name, _)| self.group.is_empty() && self.name == *name) {
            usage.set(*alias, count(1));
        }
        usage
    }

    /// Whether every object has the same usage, so that their number is enough.
    pub fn is_only_counted(self) -> bool {
        ![PODS, SERVICES, PVCS, RESOURCE_CLAIMS].contains(&self)
    }
}

/// The resources that the entries of `spec.hard` limit, as far as their names show.
pub fn limited_resources(quota: &Value) -> BTreeSet<Resource<'_>> {
    let mut found = BTreeSet::new();
    for (name, _) in tree::entries(quota, "/spec/hard") {
        if let Some(counted) = name.strip_prefix("count/") {
            let (name, group) = counted.split_once('.').unwrap_or((counted, ""));
            found.insert(Resource { group, name });
        }
        let known = [PODS, SERVICES, PVCS, RESOURCE_CLAIMS].into_iter();
        found.extend(known.filter(|resource| resource.is_limited_by(name)));
        found.extend(ALIASES.iter().filter(|(_, alias)| *alias == name).map(|(name, _)| Resource { group: "", name }));
    }
    found
}

/// Recalculates the usage of a quota.
pub struct Recount<'a> {
    quota: &'a Value,
    now: Timestamp,
    used: Amounts,
    /// The entries whose resources have been counted.
    known: BTreeSet<String>,
}

impl<'a> Recount<'a> {
    pub fn new(quota: &'a Value, now: Timestamp) -> Self {
        Self { quota, now, used: Amounts::default(), known: BTreeSet::new() }
    }

    fn learn(&mut self, resource: Resource<'_>) {
        let limits = tree::entries(self.quota, "/spec/hard").map(|(name, _)| name);
        self.known.extend(limits.filter(|name| resource.is_limited_by(name)).map(str::to_owned));
    }

    /// Counts all objects of `resource` in the namespace.
    pub fn objects(&mut self, resource: Resource<'_>, objects: &[Value]) {
        self.learn(resource);
        for object in objects.iter().filter(|object| scopes::all_match(self.quota, resource, object)) {
            self.used.add(&resource.usage(object, self.now));
        }
    }

    /// Counts `number` objects of a resource that is [only counted](Resource::is_only_counted).
    pub fn number(&mut self, resource: Resource<'_>, number: usize) {
        self.learn(resource);
        // These objects match no scope, so a quota with scopes counts none of them.
        if scopes::all_match(self.quota, resource, &Value::Null) {
            let each = resource.usage(&Value::Null, self.now);
            self.used.add(&each.names().map(|name| (name.to_owned(), count(number))).collect());
        }
    }

    /// The new status of the quota, or `None` if it is unchanged. An entry that could not be counted keeps its last
    /// value.
    pub fn status(self) -> Option<Value> {
        let hard = Amounts::at(self.quota, "/spec/hard");
        let before = Amounts::at(self.quota, "/status/used");
        let number = |name: &str| match self.known.contains(name) {
            true => Some(self.used.get(name).unwrap_or_default()),
            false => before.get(name),
        };
        let used: Amounts = hard.names().filter_map(|name| Some((name.to_owned(), number(name)?))).collect();
        let is_known = tree::at(self.quota, "/status/hard").is_some() && tree::at(self.quota, "/status/used").is_some();
        let same = is_known && used == before && hard == Amounts::at(self.quota, "/status/hard");
        (!same).then(|| json!({"hard": hard.to_value(), "used": used.to_value()}))
    }
}

fn name_of(quota: &Value) -> &str {
    Meta::of(quota).name()
}

#[cfg(test)]
mod tests;
