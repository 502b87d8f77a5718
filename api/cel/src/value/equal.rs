//! Equality and order. Numbers compare by value whatever their types; other values of different types are not equal.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

use serde_json::Value as Json;

use super::{Key, List, Map, Special, Value};
use crate::effort::Effort;
use crate::fault::Fault;
use crate::schema::{ListOrder, Shape};

impl<'a> Value<'a> {
    pub(crate) fn equals(&self, other: &Self, effort: &mut Effort) -> Result<bool, Fault> {
        effort.visit(1)?;
        Ok(match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Int(_) | Self::Uint(_) | Self::Double(_), Self::Int(_) | Self::Uint(_) | Self::Double(_)) => {
                numbers(self, other) == Some(Ordering::Equal)
            }
            (Self::String(a), Self::String(b)) => {
                effort.visit(a.len().min(b.len()) / 64)?;
                **a == **b
            }
            (Self::Bytes(a), Self::Bytes(b)) => {
                effort.visit(a.len().min(b.len()) / 64)?;
                a == b
            }
            (Self::Duration(a), Self::Duration(b)) => a == b,
            (Self::Timestamp(a), Self::Timestamp(b)) => a == b,
            (Self::List(a), Self::List(b)) => return lists(a, b, effort),
            (Self::Map(a), Self::Map(b)) => return maps(a, b, effort),
            (Self::Optional(Some(a)), Self::Optional(Some(b))) => return a.equals(b, effort),
            (Self::Optional(a), Self::Optional(b)) => a.is_none() && b.is_none(),
            (Self::Type(a), Self::Type(b)) => a.runtime_name() == b.runtime_name(),
            (Self::Object(a), Self::Object(b)) => {
                if a.name != b.name || a.fields.len() != b.fields.len() {
                    return Ok(false);
                }
                for (name, value) in &a.fields {
                    let Some((_, other)) = b.fields.iter().find(|(one, _)| one == name) else { return Ok(false) };
                    if !value.equals(other, effort)? {
                        return Ok(false);
                    }
                }
                true
            }
            (Self::Special(a), Self::Special(b)) => return specials(a, b),
            (Self::Special(_), other) if !matches!(other, Self::Null) => return Err(Fault::no_such_overload()),
            _ => false,
        })
    }
}

fn specials(a: &Special<'_>, b: &Special<'_>) -> Result<bool, Fault> {
    Ok(match (a, b) {
        (Special::Quantity(a), Special::Quantity(b)) => a == b,
        (Special::Url(a), Special::Url(b)) => a.parts == b.parts,
        (Special::Ip(a), Special::Ip(b)) => a == b,
        (Special::Cidr(a), Special::Cidr(b)) => a == b,
        (Special::Semver(a), Special::Semver(b)) => a.compare(b) == Ordering::Equal,
        (Special::Format(a), Special::Format(b)) => a.name == b.name,
        (Special::Access(a), Special::Access(b)) => a.same(b),
        _ => return Err(Fault::no_such_overload()),
    })
}

fn lists<'a>(a: &List<'a>, b: &List<'a>, effort: &mut Effort) -> Result<bool, Fault> {
    if a.len() != b.len() {
        return Ok(false);
    }
    match a.declared().map(|schema| &schema.order) {
        Some(ListOrder::Map(keys)) => return by_keys(a, b, keys, effort),
        Some(ListOrder::Set) => {
            let mut members = Members::default();
            for item in a.iter() {
                members.insert(&item?, effort)?;
            }
            for item in b.iter() {
                if !members.has(&item?, effort)? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        _ => (),
    }
    for (one, other) in a.iter().zip(b.iter()) {
        if !one?.equals(&other?, effort)? {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) fn contains<'a>(list: &List<'a>, wanted: &Value<'a>, effort: &mut Effort) -> Result<bool, Fault> {
    for item in list.iter() {
        if item?.equals(wanted, effort)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The elements of a set; scalars are found by hash.
#[derive(Default)]
pub(crate) struct Members<'a> {
    keys: HashSet<Key<'a>>,
    others: Vec<Value<'a>>,
}

impl<'a> Members<'a> {
    pub fn has(&self, value: &Value<'a>, effort: &mut Effort) -> Result<bool, Fault> {
        if let Some(key) = Key::of(value) {
            return Ok(self.keys.contains(&key));
        }
        for other in &self.others {
            if other.equals(value, effort)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds a value and returns whether it was new.
    pub fn insert(&mut self, value: &Value<'a>, effort: &mut Effort) -> Result<bool, Fault> {
        let new = !self.has(value, effort)?;
        if new {
            match Key::of(value) {
                Some(key) => drop(self.keys.insert(key)),
                None => self.others.push(value.clone()),
            }
        }
        Ok(new)
    }
}

/// The key values that identify an element of a map list. A missing key counts as a value of its own.
pub(crate) fn identity<'a>(item: &Value<'a>, keys: &[String]) -> Result<Vec<Option<Key<'a>>>, Fault> {
    let Value::Map(map) = item else {
        return Err("unexpected data format for element of array with x-kubernetes-list-type=map".into());
    };
    let of = |key: &String| match crate::escape::escape(key).and_then(|name| map.member(&name)) {
        Some(value) => value.map(|value| Key::of(&value)),
        None => Ok(None),
    };
    keys.iter().map(of).collect()
}

fn by_keys<'a>(a: &List<'a>, b: &List<'a>, keys: &[String], effort: &mut Effort) -> Result<bool, Fault> {
    let mut known = HashMap::with_capacity(a.len());
    for item in a.iter() {
        let item = item?;
        known.insert(identity(&item, keys)?, item);
    }
    for item in b.iter() {
        let item = item?;
        match known.get(&identity(&item, keys)?) {
            Some(same) if same.equals(&item, effort)? => (),
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn maps<'a>(a: &Map<'a>, b: &Map<'a>, effort: &mut Effort) -> Result<bool, Fault> {
    if a.len() != b.len() {
        return Ok(false);
    }
    if let (Map::Json(members, schema), Map::Json(others, _)) = (a, b)
        && let Shape::Object(object) = &schema.shape
    {
        // Members that the schema does not know count too, as plain JSON.
        let declared = |name: &String| object.fields.values().any(|field| field.name == *name);
        for (name, value) in members.iter().filter(|(name, _)| !declared(name)) {
            effort.visit(weight(value))?;
            if others.get(name).is_some_and(|other| other != value) {
                return Ok(false);
            }
        }
        for name in object.fields.keys() {
            let same = match (a.member(name), b.member(name)) {
                (Some(a), Some(b)) => a?.equals(&b?, effort)?,
                (a, b) => a.is_none() && b.is_none(),
            };
            if !same {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    for (key, value) in a.iter() {
        let Some(other) = b.find(&key) else { return Ok(false) };
        if !value?.equals(&other?, effort)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn weight(json: &Json) -> usize {
    match json {
        Json::Array(items) => 1 + items.iter().map(weight).sum::<usize>(),
        Json::Object(members) => 1 + members.values().map(weight).sum::<usize>(),
        _ => 1,
    }
}

/// Compares two numbers. Returns `None` if one is NaN.
fn numbers(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    let double = |value: f64, whole: f64| value.partial_cmp(&whole);
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => Some(a.cmp(b)),
        (Value::Uint(a), Value::Uint(b)) => Some(a.cmp(b)),
        (Value::Double(a), Value::Double(b)) => a.partial_cmp(b),
        (Value::Int(a), Value::Uint(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Value::Uint(a), Value::Int(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Value::Double(a), Value::Int(b)) => double(*a, *b as f64),
        (Value::Double(a), Value::Uint(b)) => double(*a, *b as f64),
        (Value::Int(_) | Value::Uint(_), Value::Double(_)) => numbers(b, a).map(Ordering::reverse),
        _ => None,
    }
}

/// Orders two values of the same type. All numeric types compare with each other.
pub(crate) fn compare(a: &Value<'_>, b: &Value<'_>) -> Result<Ordering, Fault> {
    Ok(match (a, b) {
        (Value::Int(_) | Value::Uint(_) | Value::Double(_), Value::Int(_) | Value::Uint(_) | Value::Double(_)) => {
            return numbers(a, b).ok_or_else(|| "NaN values cannot be ordered".into());
        }
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::String(a), Value::String(b)) => (**a).cmp(&**b),
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.cmp(b),
        _ => return Err(Fault::no_such_overload()),
    })
}
