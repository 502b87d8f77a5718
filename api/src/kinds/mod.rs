//! The registry of kinds: their names, verbs, subresources and storage prefixes.
//!
//! [`KINDS`] lists the resources that every server serves: each generally available resource of Kubernetes v1.37, and
//! the alpha kinds of gang scheduling. [`BODIES`] are the kinds that appear only as request or response bodies
//! (options, subresource bodies, `Status`). Both are built once from plain tables. Custom kinds come and go with their
//! CRDs; [`Kinds`] is a snapshot of all kinds.

mod bodies;
mod custom;
mod resources;
mod served;

use std::{
    borrow::Cow,
    collections::HashMap,
    fmt,
    hash::{Hash, Hasher},
    sync::{Arc, LazyLock},
};

use crate::schema::{self, Message};

pub use custom::{CustomKind, Rules, Scale};
pub use served::{Kinds, preference};

#[doc(hidden)]
pub use crate::compat::kinds::*;

/// One kind in one version, shared through an `Arc`. Two are equal if group, version and kind are.
#[derive(Debug)]
pub struct Kind {
    group: Cow<'static, str>,
    version: Cow<'static, str>,
    kind: Cow<'static, str>,
    list_kind: Cow<'static, str>,
    resource: Cow<'static, str>,
    singular: Cow<'static, str>,
    short_names: Vec<Cow<'static, str>>,
    categories: Vec<Cow<'static, str>>,
    pub namespaced: bool,
    #[doc(hidden)]
    pub verbs: &'static [&'static str],
    #[doc(hidden)]
    pub subresources: &'static [Subresource],
    storage_prefix: Cow<'static, str>,
    #[doc(hidden)]
    pub message: &'static str,
    /// The rules from the CRD, for a custom kind.
    rules: Option<Arc<dyn Rules>>,
}

/// A row of the tables of built-in kinds.
struct Row {
    group: &'static str,
    version: &'static str,
    kind: &'static str,
    resource: &'static str,
    singular: &'static str,
    short_names: &'static [&'static str],
    categories: &'static [&'static str],
    namespaced: bool,
    verbs: &'static [&'static str],
    subresources: &'static [Subresource],
    storage_prefix: &'static str,
    message: &'static str,
}

/// A path below a named object.
#[derive(Debug, PartialEq, Eq)]
pub struct Subresource {
    pub name: &'static str,
    /// Group, version and kind of its body; all empty if that is the object itself.
    #[doc(hidden)]
    pub group: &'static str,
    #[doc(hidden)]
    pub version: &'static str,
    #[doc(hidden)]
    pub kind: &'static str,
    pub verbs: &'static [&'static str],
}

/// `create` only, for kinds such as reviews that get a response and are not stored.
pub const CREATE: &[&str] = &["create"];
/// All verbs of stored kinds, in the order discovery lists them.
pub const ALL_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

fn shared(rows: &'static [Row]) -> Vec<Arc<Kind>> {
    rows.iter().map(|row| Arc::new(Kind::from(row))).collect()
}

/// Every built-in resource. The first version of a group is its preferred one.
pub static KINDS: LazyLock<Vec<Arc<Kind>>> = LazyLock::new(|| shared(resources::ROWS));
/// Options, subresource bodies and responses.
pub static BODIES: LazyLock<Vec<Arc<Kind>>> = LazyLock::new(|| shared(bodies::ROWS));

impl From<&'static Row> for Kind {
    fn from(row: &'static Row) -> Self {
        let names = |names: &'static [&'static str]| names.iter().map(|name| Cow::Borrowed(*name)).collect();
        Self {
            group: row.group.into(),
            version: row.version.into(),
            kind: row.kind.into(),
            list_kind: format!("{}List", row.kind).into(),
            resource: row.resource.into(),
            singular: row.singular.into(),
            short_names: names(row.short_names),
            categories: names(row.categories),
            namespaced: row.namespaced,
            verbs: row.verbs,
            subresources: row.subresources,
            storage_prefix: row.storage_prefix.into(),
            message: row.message,
            rules: None,
        }
    }
}

impl Kind {
    /// Empty for the core group.
    pub fn group(&self) -> &str {
        &self.group
    }

    pub fn version(&self) -> &str {
        &self.version
    }

    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Plural name in paths; empty for kinds of [`BODIES`].
    pub fn resource(&self) -> &str {
        &self.resource
    }

    pub fn singular(&self) -> &str {
        &self.singular
    }

    pub fn short_names(&self) -> &[Cow<'static, str>] {
        &self.short_names
    }

    pub fn categories(&self) -> &[Cow<'static, str>] {
        &self.categories
    }

    pub fn verbs(&self) -> &'static [&'static str] {
        self.verbs
    }

    pub fn subresources(&self) -> &'static [Subresource] {
        self.subresources
    }

    /// Keys start with this and a slash; empty if nothing is stored.
    pub fn storage_prefix(&self) -> &str {
        &self.storage_prefix
    }

    /// Message of the schema table, whose list is the same with `List`; empty for custom kinds.
    pub fn message(&self) -> &'static str {
        self.message
    }

    /// The rules from a custom kind's CRD; `None` for built-in kinds, whose rules are tables.
    pub fn rules(&self) -> Option<&Arc<dyn Rules>> {
        self.rules.as_ref()
    }

    /// True for this kind of the group, whatever its version.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        // The kind first: with AVX-512, glibc takes 100 ns to compare two empty strings, such as the core group.
        self.kind == kind && self.group == group
    }

    /// `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_string() } else { format!("{}/{}", self.group, self.version) }
    }

    /// `DeploymentList`
    pub fn list_kind(&self) -> &str {
        &self.list_kind
    }

    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.contains(&verb)
    }

    /// Whether objects of this kind are persisted.
    pub fn is_stored(&self) -> bool {
        !self.storage_prefix.is_empty()
    }

    /// True if `status` is written through its own subresource only.
    pub fn has_status(&self) -> bool {
        self.subresource("status").is_some()
    }

    pub fn subresource(&self, name: &str) -> Option<&'static Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }

    /// The kind of a subresource's body.
    pub fn body_of(self: &Arc<Self>, subresource: &Subresource) -> Option<Arc<Self>> {
        match subresource.kind {
            "" => Some(Arc::clone(self)),
            kind => by_gvk(subresource.group, subresource.version, kind).cloned(),
        }
    }

    /// Group, version and kind of a subresource's body.
    pub fn gvk_of(&self, subresource: &Subresource) -> (&str, &str, &str) {
        match subresource.kind {
            "" => (&self.group, &self.version, &self.kind),
            kind => (subresource.group, subresource.version, kind),
        }
    }

    /// The schema of one object.
    pub fn schema(&self) -> Option<&'static Message> {
        schema::message(self.message)
    }

    /// The schema of a list of them.
    pub fn list_schema(&self) -> Option<&'static Message> {
        schema::message(&format!("{}List", self.message))
    }
}

impl Subresource {
    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.contains(&verb)
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Self) -> bool {
        (&self.kind, &self.group, &self.version) == (&other.kind, &other.group, &other.version)
    }
}

impl Eq for Kind {}

impl Hash for Kind {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.group, &self.version, &self.kind).hash(state);
    }
}

/// `apps/v1, Kind=Deployment`
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, Kind={}", self.api_version(), self.kind)
    }
}

type Index = HashMap<(&'static str, &'static str, &'static str), &'static Arc<Kind>>;

static BY_RESOURCE: LazyLock<Index> =
    LazyLock::new(|| KINDS.iter().map(|k| ((k.group(), k.version(), k.resource()), k)).collect());

static BY_KIND: LazyLock<Index> =
    LazyLock::new(|| KINDS.iter().chain(&*BODIES).map(|k| ((k.group(), k.version(), k.kind()), k)).collect());

/// Finds a built-in resource by the parts of its path.
pub fn by_resource(group: &str, version: &str, resource: &str) -> Option<&'static Arc<Kind>> {
    BY_RESOURCE.get(&(group, version, resource)).copied()
}

/// Finds a built-in kind by group, version and kind. The options kinds (`DeleteOptions`...) are found under every
/// served version.
pub fn by_gvk(group: &str, version: &str, kind: &str) -> Option<&'static Arc<Kind>> {
    let exact = BY_KIND.get(&(group, version, kind)).copied();
    exact.or_else(|| {
        let options = BODIES.iter().find(|k| k.group() == bodies::META && k.kind == kind)?;
        // A group with a dot may belong to a CRD.
        (group == bodies::META || group.contains('.') || serves(group, version)).then_some(options)
    })
}

/// Splits `apps/v1`; the core group has no slash. `None` if there are two slashes.
pub fn split_api_version(api_version: &str) -> Option<(&str, &str)> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    (!version.contains('/')).then_some((group, version))
}

/// True if some built-in resource is served in this group and version.
pub fn serves(group: &str, version: &str) -> bool {
    KINDS.iter().any(|k| k.group == group && k.version == version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_schema_and_a_list() {
        for kind in KINDS.iter().chain(&*BODIES) {
            let message = kind.schema().unwrap_or_else(|| panic!("{kind}: no message {}", kind.message));
            assert!(message.type_meta, "{kind}");
            assert!(!kind.allows("list") || kind.list_schema().is_some(), "{kind}: no list");
            assert_eq!(kind.is_stored(), kind.allows("watch"), "{kind}");
            assert!(std::ptr::eq(by_gvk(kind.group(), kind.version(), kind.kind()).unwrap(), kind), "{kind}");
            for sub in kind.subresources() {
                assert!(kind.body_of(sub).is_some(), "{kind}: body of {}", sub.name);
            }
        }
    }

    #[test]
    fn a_status_subresource_means_a_status_field() {
        for kind in KINDS.iter().filter(|k| k.has_status()) {
            assert!(kind.schema().unwrap().field("status").is_some(), "{kind}");
        }
    }

    #[test]
    fn storage_prefixes_are_upstreams_and_shared_by_both_events() {
        let prefix = |g, v, r| by_resource(g, v, r).unwrap().storage_prefix();
        assert_eq!(prefix("", "v1", "services"), "/registry/services/specs");
        assert_eq!(prefix("", "v1", "endpoints"), "/registry/services/endpoints");
        assert_eq!(prefix("", "v1", "nodes"), "/registry/minions");
        assert_eq!(prefix("", "v1", "events"), prefix("events.k8s.io", "v1", "events"));
        let stored = |k: &&Arc<Kind>| k.is_stored();
        for a in KINDS.iter().filter(stored) {
            for b in KINDS.iter().filter(stored).filter(|b| b.kind != a.kind) {
                assert!(!b.storage_prefix.starts_with(&format!("{}/", a.storage_prefix)), "{a} contains {b}");
                assert_ne!(a.storage_prefix, b.storage_prefix);
            }
        }
    }

    #[test]
    fn options_are_found_in_every_version() {
        for (group, version) in [("", "v1"), ("policy", "v1"), ("meta.k8s.io", "v1"), ("apps", "v1")] {
            assert_eq!(by_gvk(group, version, "DeleteOptions").unwrap().kind, "DeleteOptions");
        }
        assert!(by_gvk("nope", "v1", "DeleteOptions").is_none());
        assert!(by_gvk("apps", "v1", "Pod").is_none());
    }
}
