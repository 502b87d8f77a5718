//! The information that server-side apply needs about a kind and its versions.

use std::borrow::Cow;

use serde_json::Value;

use super::element::Element;
use super::set::Set;
use super::types::Type;

/// A kind in all versions in which a manager may own fields.
pub trait Versions {
    type Type: Type;

    /// The type of objects in a version. `None` if the version is no longer served; its managers then own nothing.
    fn root(&self, api_version: &str) -> Option<Self::Type>;

    /// Converts an object from one version to another.
    fn convert(&self, object: &Value, from: &str, to: &str) -> Option<Value>;

    /// An object with no fields set.
    fn blank(&self) -> Value;

    /// The fields that a write to this subresource (or to the object itself) ignores.
    fn reset(&self) -> Reset;
}

/// Fields that a write does not take ownership of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    /// These paths and everything below them.
    These(&'static [&'static [&'static str]]),
    /// Everything except these paths and what is below them; `*` matches any element.
    AllBut(&'static [&'static [&'static str]]),
}

impl Reset {
    /// Removes the reset fields from `set`.
    pub fn apply(self, set: &mut Set<'_>) {
        match self {
            Self::These(paths) => paths.iter().for_each(|path| remove(set, path)),
            Self::AllBut(paths) => keep(set, paths, 0),
        }
    }
}

fn is(element: &Element<'_>, name: &str) -> bool {
    name == "*" || matches!(element, Element::Field(field) if field == name)
}

fn remove(set: &mut Set<'_>, path: &[&str]) {
    let Some((first, rest)) = path.split_first() else { return };
    set.edit(|node| match is(&node.element, first) {
        true if rest.is_empty() => (node.member, node.inner) = (false, Set::default()),
        true => remove(&mut node.inner, rest),
        false => (),
    });
}

/// Keeps only `paths`, whose first `depth` elements have already matched.
fn keep(set: &mut Set<'_>, paths: &[&'static [&'static str]], depth: usize) {
    set.edit(|node| {
        let on: Vec<&'static [&'static str]> =
            paths.iter().copied().filter(|path| path.get(depth).is_some_and(|name| is(&node.element, name))).collect();
        if on.is_empty() {
            (node.member, node.inner) = (false, Set::default());
        } else if on.iter().all(|path| path.len() > depth + 1) {
            keep(&mut node.inner, &on, depth + 1);
        }
    });
}

/// `object` converted to the version `to`, or borrowed if it already has that version.
pub fn view<'v, V: Versions>(versions: &V, object: &'v Value, from: &str, to: &str) -> Option<Cow<'v, Value>> {
    if from == to { Some(Cow::Borrowed(object)) } else { versions.convert(object, from, to).map(Cow::Owned) }
}
