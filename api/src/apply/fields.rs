//! Converts an object to the set of its field paths, and removes a set of paths from an object.

use serde_json::Value;

use super::element::Element;
use super::set::{Node, Set};
use super::types::{Granularity, Invalid, Type, element_of, granularity, group, indexed};
use crate::tree::Object;

/// The paths that an applier of `value` owns.
///
/// # Errors
/// [`Invalid`] if elements of an associative list cannot be told apart.
pub fn fields<T: Type>(ty: T, value: &Value) -> Result<Set<'_>, Invalid> {
    owned(ty, value).map(|(_, inner)| inner)
}

/// Whether the value's own path is owned, and the owned paths below it.
fn owned<T: Type>(ty: T, value: &Value) -> Result<(bool, Set<'_>), Invalid> {
    let mut nodes = Vec::new();
    match (granularity(ty, value), value) {
        (Some(Granularity::Members), Value::Object(members)) => {
            for (name, value) in members {
                let Some(member) = ty.member(name) else { continue };
                let (owned, inner) = owned(member.ty, value)?;
                let nothing = value.is_null() || value.as_object().is_some_and(Object::is_empty);
                let member = owned || nothing || !member.declared;
                nodes.push(Node { element: Element::field(name), member, inner });
            }
        }
        (Some(Granularity::Elements), Value::Array(items)) => {
            let found = indexed(ty, items)?;
            let mut rest = found.as_slice();
            while let Some((element, item)) = rest.first() {
                let (same, others) = group(rest, element);
                rest = others;
                // Nothing is owned below elements with duplicate keys.
                let inner = if same.len() == 1 { owned(ty.element(), item)?.1 } else { Set::default() };
                nodes.push(Node { element: element.clone(), member: true, inner });
            }
        }
        _ => return Ok((true, Set::default())),
    }
    Ok((false, Set::of(nodes)))
}

/// Adds to `set` the declared members that lead to its paths. For pruning, the owner of a field also owns the struct
/// around it.
pub fn with_parents<'a, T: Type>(ty: Option<T>, set: &Set<'a>) -> Set<'a> {
    set.map(|node| {
        let mut member = node.member;
        let below = match (&node.element, ty) {
            (Element::Field(name), Some(ty)) => ty.member(name).map(|found| {
                member |= found.declared && !node.inner.is_empty();
                found.ty
            }),
            (Element::Key(_), Some(ty)) if ty.shape().has_elements() => Some(ty.element()),
            _ => None,
        };
        Node { element: node.element.clone(), member, inner: with_parents(below, &node.inner) }
    })
}

/// `value` without the paths of `set`; null if nothing is left of a map or list.
///
/// # Errors
/// [`Invalid`] if elements of an associative list cannot be told apart.
pub fn without<T: Type>(ty: T, value: &Value, set: &Set<'_>) -> Result<Value, Invalid> {
    let kept = |ty: T, value: &Value, node: Option<&Node<'_>>| match node {
        Some(node) if node.member => Ok(None),
        Some(node) => without(ty, value, &node.inner).map(Some),
        None => Ok(Some(value.clone())),
    };
    match (granularity(ty, value), value) {
        (Some(Granularity::Members), Value::Object(members)) => {
            let mut out = Object::new();
            for (name, value) in members {
                let Some(member) = ty.member(name) else { continue };
                if let Some(value) = kept(member.ty, value, set.find(&Element::field(name)))? {
                    out.insert(name.clone(), value);
                }
            }
            Ok(if out.is_empty() { Value::Null } else { Value::Object(out) })
        }
        (Some(Granularity::Elements), Value::Array(items)) => {
            let mut out = Vec::with_capacity(items.len());
            for item in items {
                out.extend(kept(ty.element(), item, set.find(&element_of(ty, item)?))?);
            }
            Ok(if out.is_empty() { Value::Null } else { Value::Array(out) })
        }
        // An atomic value is removed as a whole.
        (_, Value::Object(_) | Value::Array(_)) => Ok(Value::Null),
        (_, scalar) => Ok(scalar.clone()),
    }
}

/// Adapts a set that was built under another schema to this one, by dropping the paths below atomic values. Returns
/// whether there were any.
pub fn conform<T: Type>(ty: T, set: &mut Set<'_>) -> bool {
    let mut changed = false;
    set.edit(|node| {
        if node.inner.is_empty() {
            return;
        }
        let below = match &node.element {
            Element::Field(name) => ty.member(name).map(|member| member.ty),
            _ => ty.shape().has_elements().then(|| ty.element()),
        };
        let Some(below) = below else { return };
        let shape = below.shape();
        if shape.has_members() || shape.has_elements() {
            changed |= conform(below, &mut node.inner);
        } else if !matches!(shape, super::types::Shape::Scalar(_)) {
            (node.member, node.inner, changed) = (true, Set::default(), true);
        }
    });
    changed
}
