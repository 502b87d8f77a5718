//! Field ownership after a write other than an apply: the writer owns the fields that it changed.

use std::borrow::Cow;

use serde_json::Value;

use super::compare::{Changes, compare};
use super::element::Element;
use super::managers::{Identity, Manager, Managers, Operation};
use super::set::Set;
use super::types::Invalid;
use super::versions::{Versions, view};

/// The field manager, version, subresource and time of a write.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    pub manager: &'a str,
    /// Version of the objects that are compared.
    pub api_version: &'a str,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// RFC 3339 with seconds.
    pub now: &'a str,
}

impl<'a> Writer<'a> {
    pub(super) fn identity(&self, operation: Operation) -> Identity<'a> {
        let name = if self.manager.is_empty() { "unknown" } else { self.manager };
        Identity {
            name: Cow::Borrowed(name),
            operation,
            api_version: Cow::Borrowed(self.api_version),
            subresource: Cow::Borrowed(self.subresource),
        }
    }
}

/// The new text of `managedFields` after `writer` changed `old` (`None` for a create) into `new`. `managed` is the
/// previous text. Returns `None` if it is unchanged.
///
/// An object without managers gets none until the first apply, because it was written before ownership was tracked.
///
/// # Errors
/// [`Invalid`] if one of the objects is not of its type.
pub fn update<V: Versions>(
    versions: &V,
    old: Option<&Value>,
    new: &Value,
    managed: &str,
    writer: &Writer<'_>,
) -> Result<Option<String>, Invalid> {
    let Some(ty) = versions.root(writer.api_version) else { return Ok(None) };
    if managed.is_empty() && old.is_some() {
        return Ok(None);
    }
    let blank = if old.is_none() { versions.blank() } else { Value::Null };
    let old = old.unwrap_or(&blank);
    let Changes { removed, modified, added } = compare(ty, old, new)?;
    let here = Taken::of(versions, removed, modified.union(added));
    if here.is_nothing() {
        return Ok(None);
    }
    let mut managers = Managers::read(managed).unwrap_or_default();
    let identity = writer.identity(Operation::Update);
    let own = managers.position(&identity);
    release(versions, (old, new), writer.api_version, &here, &mut managers, own)?;
    let mine = here.set;
    if !mine.is_empty() {
        match own {
            None => managers.list.push(Manager::new(identity, writer.now, mine)),
            Some(own) => {
                let manager = &mut managers.list[own];
                let fields = manager.fields();
                // Usually the same fields change repeatedly, and then only the time needs updating.
                if !fields.covers(&mine) {
                    manager.set_fields(fields.union(mine));
                }
                manager.time = Cow::Borrowed(writer.now);
            }
        }
    }
    managers.list.retain(|manager| !manager.owns_nothing());
    managers.cap();
    Ok(Some(managers.text()))
}

/// The fields that a write took from other managers, in one version.
#[derive(Debug, Default)]
pub(super) struct Taken<'a> {
    /// Removed fields.
    pub removed: Set<'a>,
    /// Added or modified fields.
    pub set: Set<'a>,
}

impl<'a> Taken<'a> {
    pub fn of<V: Versions>(versions: &V, mut removed: Set<'a>, mut set: Set<'a>) -> Self {
        for changed in [&mut removed, &mut set] {
            versions.reset().apply(changed);
            strip(changed);
        }
        Self { removed, set }
    }

    fn is_nothing(&self) -> bool {
        self.removed.is_empty() && self.set.is_empty()
    }
}

/// Removes the fields that the write from `old` to `new` took from every manager, in that manager's version. The
/// manager at `own` loses only removed fields. Managers of versions that are no longer served lose everything.
pub(super) fn release<V: Versions>(
    versions: &V,
    (old, new): (&Value, &Value),
    version: &str,
    here: &Taken<'_>,
    managers: &mut Managers<'_>,
    own: Option<usize>,
) -> Result<(), Invalid> {
    each(versions, (old, new), version, here, managers, |at, manager, taken| {
        let Some(taken) = taken else { return manager.set_fields(Set::default()) };
        let mut fields = manager.fields();
        let less = fields.subtract(&taken.removed);
        if (own != Some(at) && fields.subtract(&taken.set)) || less {
            manager.set_fields(fields);
        }
    })
}

/// Calls `visit` for every manager with the fields taken in its version, or `None` if that version is not served.
pub(super) fn each<'m, V: Versions>(
    versions: &V,
    (old, new): (&Value, &Value),
    version: &str,
    here: &Taken<'_>,
    managers: &mut Managers<'m>,
    mut visit: impl FnMut(usize, &mut Manager<'m>, Option<&Taken<'_>>),
) -> Result<(), Invalid> {
    let mut others: Vec<String> = Vec::new();
    for manager in &managers.list {
        let theirs = &*manager.identity.api_version;
        if theirs != version && !others.iter().any(|other| other == theirs) {
            others.push(theirs.to_owned());
        }
    }
    let converted: Vec<_> = others
        .iter()
        .map(|other| view(versions, old, version, other).zip(view(versions, new, version, other)))
        .collect();
    let mut elsewhere = Vec::with_capacity(others.len());
    for (other, states) in others.iter().zip(&converted) {
        elsewhere.push(match (versions.root(other), states) {
            (Some(ty), Some((old, new))) => {
                let Changes { removed, modified, added } = compare(ty, old, new)?;
                Some(Taken::of(versions, removed, modified.union(added)))
            }
            _ => None,
        });
    }
    for (at, manager) in managers.list.iter_mut().enumerate() {
        let taken = match others.iter().position(|other| *other == manager.identity.api_version) {
            None => Some(here),
            Some(other) => elsewhere[other].as_ref(),
        };
        visit(at, manager, taken);
    }
    Ok(())
}

/// The members of `metadata` that the server owns.
const OWN: [&str; 9] = [
    "name",
    "namespace",
    "creationTimestamp",
    "selfLink",
    "uid",
    "clusterName",
    "generation",
    "managedFields",
    "resourceVersion",
];

/// Removes the fields that have no manager: `kind`, `apiVersion`, and the server's own members of `metadata`.
pub(super) fn strip(set: &mut Set<'_>) {
    set.edit(|node| match &node.element {
        Element::Field(name) if name == "kind" || name == "apiVersion" => node.member = false,
        Element::Field(name) if name == "metadata" => {
            node.member = false;
            node.inner.edit(|node| {
                if matches!(&node.element, Element::Field(name) if OWN.contains(&&**name)) {
                    node.member = false;
                }
            });
        }
        _ => (),
    });
}
