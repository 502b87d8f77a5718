//! Compares two states of an object, and returns the differences as sets of paths.
//!
//! Work is linear in their sizes, apart from sorting lists whose elements changed. Equal parts are visited once.

use std::borrow::Cow;

use serde_json::Value;

use super::element::{Element, equal};
use super::set::{Node, Set};
use super::types::{Granularity, Invalid, Type, granularity, group, indexed};
use crate::tree::Object;

/// The sets are disjoint, except for list elements that had or now have duplicate keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes<'a> {
    pub removed: Set<'a>,
    /// Paths in both states, with different values.
    pub modified: Set<'a>,
    pub added: Set<'a>,
}

/// Compares two states of an object of type `ty`.
///
/// # Errors
/// [`Invalid`] if elements of an associative list cannot be told apart.
pub fn compare<'a, T: Type>(ty: T, old: &'a Value, new: &'a Value) -> Result<Changes<'a>, Invalid> {
    let found = any(ty, Some(old), Some(new))?;
    Ok(Changes { removed: found.removed.inner, modified: found.modified.inner, added: found.added.inner })
}

/// The differences at and below one path.
#[derive(Default)]
struct Found<'a> {
    removed: Part<'a>,
    modified: Part<'a>,
    added: Part<'a>,
}

#[derive(Default)]
struct Part<'a> {
    /// Whether the path itself is in the set.
    member: bool,
    inner: Set<'a>,
}

impl<'a> Part<'a> {
    fn join(self, other: Self) -> Self {
        Self { member: self.member || other.member, inner: self.inner.union(other.inner) }
    }
}

static NULL: Value = Value::Null;

fn any<'a, T: Type>(ty: T, old: Option<&'a Value>, new: Option<&'a Value>) -> Result<Found<'a>, Invalid> {
    match (old.and_then(|old| granularity(ty, old)), new.and_then(|new| granularity(ty, new))) {
        // Without a schema a map can become a string: its members are removed, and the path is modified.
        (Some(before), Some(after)) if before != after => {
            let (gone, come) = (one(before, ty, old, new)?, one(after, ty, old, new)?);
            Ok(Found {
                removed: gone.removed.join(come.removed),
                modified: gone.modified.join(come.modified),
                added: gone.added.join(come.added),
            })
        }
        (Some(granularity), _) | (None, Some(granularity)) => one(granularity, ty, old, new),
        (None, None) => Ok(leaf(old, new)),
    }
}

fn one<'a, T: Type>(
    granularity: Granularity,
    ty: T,
    old: Option<&'a Value>,
    new: Option<&'a Value>,
) -> Result<Found<'a>, Invalid> {
    let changes = match granularity {
        Granularity::Whole => return Ok(leaf(old, new)),
        Granularity::Members => {
            let (before, after) = (old.and_then(Value::as_object), new.and_then(Value::as_object));
            if before.is_none_or(Object::is_empty) && after.is_none_or(Object::is_empty) {
                return Ok(leaf(old, new));
            }
            members(ty, before, after)?
        }
        Granularity::Elements => {
            let items = |value: Option<&'a Value>| value.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
            let (before, after) = (items(old), items(new));
            if before.is_empty() && after.is_empty() {
                return Ok(leaf(old, new));
            }
            elements(ty, before, after)?
        }
    };
    Ok(Found {
        removed: Part { member: new.is_none(), inner: changes.removed },
        modified: Part { member: false, inner: changes.modified },
        added: Part { member: old.is_none(), inner: changes.added },
    })
}

fn leaf<'a>(old: Option<&Value>, new: Option<&Value>) -> Found<'a> {
    let mut found = Found::default();
    match (old, new) {
        (None, _) => found.added.member = true,
        (_, None) => found.removed.member = true,
        (Some(old), Some(new)) => found.modified.member = !equal(old, new),
    }
    found
}

/// Gathers the differences of one level.
#[derive(Default)]
struct Level<'a> {
    removed: Vec<Node<'a>>,
    modified: Vec<Node<'a>>,
    added: Vec<Node<'a>>,
}

impl<'a> Level<'a> {
    fn add(&mut self, element: &Element<'a>, found: Found<'a>) {
        let parts =
            [(&mut self.removed, found.removed), (&mut self.modified, found.modified), (&mut self.added, found.added)];
        for (nodes, Part { member, inner }) in parts {
            if member || !inner.is_empty() {
                nodes.push(Node { element: element.clone(), member, inner });
            }
        }
    }

    fn done(self) -> Changes<'a> {
        Changes { removed: Set::of(self.removed), modified: Set::of(self.modified), added: Set::of(self.added) }
    }
}

fn members<'a, T: Type>(ty: T, old: Option<&'a Object>, new: Option<&'a Object>) -> Result<Changes<'a>, Invalid> {
    let mut level = Level::default();
    let mut compare_member =
        |name: &'a str, before: Option<&'a Value>, after: Option<&'a Value>| -> Result<(), Invalid> {
            if let (Some(before), Some(after)) = (before, after)
                && !before.is_object()
                && !before.is_array()
                && before == after
            {
                return Ok(());
            }
            let Some(member) = ty.member(name) else { return Ok(()) };
            // A list that is never omitted exists as null before it has elements.
            let nil = |there: bool| if member.nil && there { Some(&NULL) } else { None };
            let found = any(member.ty, before.or_else(|| nil(old.is_some())), after.or_else(|| nil(new.is_some())))?;
            level.add(&Element::field(name), found);
            Ok(())
        };
    let mut met = 0;
    // Members are usually in schema order, which avoids hash lookups.
    let mut beside = old.into_iter().flatten().peekable();
    for (name, after) in new.into_iter().flatten() {
        let before = match beside.next_if(|(other, _)| *other == name) {
            Some((_, before)) => Some(before),
            None => {
                let found = old.and_then(|old| old.get(name));
                if found.is_some() {
                    beside.by_ref().find(|(other, _)| *other == name);
                }
                found
            }
        };
        met += usize::from(before.is_some());
        compare_member(name, before, Some(after))?;
    }
    if met < old.map_or(0, Object::len) {
        for (name, before) in old.into_iter().flatten() {
            if new.is_none_or(|new| !new.contains_key(name)) {
                compare_member(name, Some(before), None)?;
            }
        }
    }
    // The null members of a struct are added and removed with it.
    if let (Some(there), None) | (None, Some(there)) = (old, new) {
        for name in ty.nils().filter(|name| !there.contains_key(*name)) {
            let found = if old.is_none() { leaf(None, Some(&NULL)) } else { leaf(Some(&NULL), None) };
            level.add(&Element::Field(Cow::Owned(name.to_owned())), found);
        }
    }
    Ok(level.done())
}

fn elements<'a, T: Type>(list: T, old: &'a [Value], new: &'a [Value]) -> Result<Changes<'a>, Invalid> {
    if old.len() == new.len() && old.iter().zip(new).all(|(old, new)| equal(old, new)) {
        return Ok(Changes::default());
    }
    let mut level = Level::default();
    let (old, new) = (indexed(list, old)?, indexed(list, new)?);
    let (mut old, mut new) = (old.as_slice(), new.as_slice());
    loop {
        let element = match (old.first(), new.first()) {
            (None, None) => break,
            (Some((element, _)), None) | (None, Some((element, _))) => element,
            (Some((before, _)), Some((after, _))) => before.min(after),
        };
        let ((before, old_rest), (after, new_rest)) = (group(old, element), group(new, element));
        (old, new) = (old_rest, new_rest);
        let (first, last) = (before.first().map(|(_, item)| *item), after.first().map(|(_, item)| *item));
        let found = match (before.len(), after.len()) {
            (0 | 1, 0 | 1) => any(list.element(), first, last)?,
            // Elements with duplicate keys cannot be owned separately, so they count as one.
            (0 | 1, _) => {
                let mut found = ambiguous(first, |item| any(list.element(), Some(item), None))?;
                found.added.member = true;
                found
            }
            (_, 0 | 1) => {
                let mut found = ambiguous(last, |item| any(list.element(), None, Some(item)))?;
                found.removed.member = true;
                found
            }
            (many, others) => {
                let same = many == others && before.iter().zip(after).all(|((_, a), (_, b))| equal(a, b));
                Found { modified: Part { member: !same, inner: Set::default() }, ..Found::default() }
            }
        };
        level.add(element, found);
    }
    Ok(level.done())
}

fn ambiguous<'a>(
    item: Option<&'a Value>,
    found: impl FnOnce(&'a Value) -> Result<Found<'a>, Invalid>,
) -> Result<Found<'a>, Invalid> {
    item.map_or_else(|| Ok(Found::default()), found)
}
