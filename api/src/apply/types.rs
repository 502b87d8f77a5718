//! The type information that server-side apply needs from a schema.

use std::borrow::Cow;

use serde_json::Value;

use super::element::{Element, Literal};
pub use crate::schema::ListType;

/// The type of the value at one path of an object. A cheap reference into a schema.
pub trait Type: Copy {
    fn shape(self) -> Shape;

    /// Looks up a member of a [`Shape::Map`]; `None` if the type allows no such member.
    fn member(self, name: &str) -> Option<Member<Self>>;

    /// The type of the elements of a [`Shape::List`].
    fn element(self) -> Self;

    /// Names of the members that tell the elements of a [`ListType::Map`] apart.
    fn keys(&self) -> impl Iterator<Item = &str>;

    /// The default value of an omitted member.
    fn default(self, member: &str) -> Option<Value>;

    /// Names of the members that are [`Member::nil`]. They are added and removed with their struct.
    fn nils(&self) -> impl Iterator<Item = &str> {
        std::iter::empty()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Scalar(Scalar),
    /// A struct or map, owned member by member, or atomic if `whole` is set.
    Map {
        whole: bool,
    },
    List(ListType),
    /// No schema: maps are owned member by member, everything else is atomic.
    Unknown,
    /// Any value, atomic.
    Opaque,
}

impl Shape {
    /// True if the members of a map can have owners of their own.
    pub fn has_members(self) -> bool {
        matches!(self, Self::Map { whole: false } | Self::Unknown)
    }

    /// True if the elements of a list can have owners of their own.
    pub fn has_elements(self) -> bool {
        matches!(self, Self::List(ListType::Set | ListType::Map))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar {
    Number,
    Text,
    Flag,
    Any,
}

/// A member of a struct or map.
#[derive(Clone, Copy, Debug)]
pub struct Member<T> {
    pub ty: T,
    /// The member is a declared struct field, not an arbitrary map key.
    pub declared: bool,
    /// The member is serialized as null when empty, so only its contents are ever added or removed.
    pub nil: bool,
}

/// A value does not match its schema, so ownership cannot be tracked. The messages are upstream's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// The identity of `item` in a list of type `list`.
///
/// # Errors
/// [`Invalid`] if it has none.
pub fn element_of<'a, T: Type>(list: T, item: &'a Value) -> Result<Element<'a>, Invalid> {
    let invalid = |text: &str| Err(Invalid(text.to_owned()));
    if list.shape() != Shape::List(ListType::Map) {
        return match item {
            Value::Object(_) => invalid("associative list without keys has an element that's a map type"),
            Value::Array(_) => invalid("not supported: associative list with lists as elements"),
            Value::Null => invalid("associative list without keys has an element that's an explicit null"),
            scalar => Ok(Element::Value(Literal::Borrowed(scalar))),
        };
    }
    let members = match item {
        Value::Object(members) => members,
        Value::Null => return invalid("associative list with keys may not have a null element"),
        _ => return invalid("associative list with keys may not have non-map elements"),
    };
    let mut keys = Vec::with_capacity(1);
    for key in list.keys() {
        match members.get_key_value(key) {
            Some((name, value)) => keys.push((Cow::Borrowed(name.as_str()), Literal::Borrowed(value))),
            None => {
                let default = list.element().default(key);
                keys.extend(default.map(|value| (Cow::Owned(key.to_owned()), Literal::Owned(Box::new(value)))));
            }
        }
    }
    if keys.is_empty() {
        let names: Vec<String> = list.keys().map(|key| format!("{key:?}")).collect();
        return Err(Invalid(format!(
            "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
            names.join(" ")
        )));
    }
    keys.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(Element::Key(keys.into()))
}

/// How a present value is owned: as a whole, per member, or per element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Granularity {
    Whole,
    Members,
    Elements,
}

/// How `value` of type `ty` is owned; `None` for null, which can be any of them.
pub fn granularity<T: Type>(ty: T, value: &Value) -> Option<Granularity> {
    match value {
        Value::Null => None,
        Value::Object(_) if ty.shape().has_members() => Some(Granularity::Members),
        Value::Array(_) if ty.shape().has_elements() => Some(Granularity::Elements),
        _ => Some(Granularity::Whole),
    }
}

/// The elements of a list of type `list` with their identities, stably sorted by identity.
///
/// # Errors
/// [`Invalid`] if an element has no identity.
pub fn indexed<'a, T: Type>(list: T, items: &'a [Value]) -> Result<Vec<(Element<'a>, &'a Value)>, Invalid> {
    let mut found = Vec::with_capacity(items.len());
    for item in items {
        found.push((element_of(list, item)?, item));
    }
    if !found.is_sorted_by(|(a, _), (b, _)| a <= b) {
        found.sort_by(|(a, _), (b, _)| a.cmp(b));
    }
    Ok(found)
}

/// Splits `found` into the leading entries that equal `element`, and the rest.
pub fn group<'s, 'a>(found: &'s [(Element<'a>, &'a Value)], element: &Element<'_>) -> Pair<'s, 'a> {
    found.split_at(found.iter().take_while(|(other, _)| other == element).count())
}

type Pair<'s, 'a> = (&'s [(Element<'a>, &'a Value)], &'s [(Element<'a>, &'a Value)]);
