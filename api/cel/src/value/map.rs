//! Maps: JSON objects viewed through their schema, or entries that an expression built.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use indexmap::IndexMap;
use serde_json::{Map as JsonMap, Value as Json};

use super::{Text, Value, from_json};
use crate::escape::escape;
use crate::fault::{Fault, Outcome};
use crate::schema::{DYN, Schema, Shape};

#[derive(Clone, Debug)]
pub enum Map<'a> {
    Json(&'a JsonMap<String, Json>, &'a Schema),
    Values(Arc<Entries<'a>>),
}

/// Map entries in insertion order.
#[derive(Clone, Debug, Default)]
pub struct Entries<'a>(pub(crate) IndexMap<Key<'a>, (Value<'a>, Value<'a>)>, Option<Arc<Value<'a>>>);

/// A key as lookups see it: `1`, `1u` and `1.0` are the same.
#[derive(Clone, Debug)]
pub(crate) enum Key<'a> {
    Bool(bool),
    Int(i64),
    /// Beyond `i64`.
    Uint(u64),
    /// The bits of a non-integral number.
    Double(u64),
    Text(Text<'a>),
}

impl<'a> Key<'a> {
    /// Returns `None` for a value that cannot be a key.
    pub fn of(value: &Value<'a>) -> Option<Self> {
        Some(match value {
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(value) => Self::Int(*value),
            Value::Uint(value) => i64::try_from(*value).map_or(Self::Uint(*value), Self::Int),
            Value::Double(value) if *value == (*value as i64) as f64 && value.abs() < 9e18 => Self::Int(*value as i64),
            Value::Double(value) if *value == (*value as u64) as f64 && *value < 1.8e19 => Self::Uint(*value as u64),
            Value::Double(value) if !value.is_nan() => Self::Double(value.to_bits()),
            Value::String(text) => Self::Text(text.clone()),
            _ => return None,
        })
    }
}

impl PartialEq for Key<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Int(a), Self::Int(b)) => a == b,
            (Self::Uint(a), Self::Uint(b)) | (Self::Double(a), Self::Double(b)) => a == b,
            (Self::Text(a), Self::Text(b)) => **a == **b,
            _ => false,
        }
    }
}

impl Eq for Key<'_> {}

impl Hash for Key<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Self::Bool(value) => value.hash(state),
            Self::Int(value) => value.hash(state),
            Self::Uint(value) | Self::Double(value) => value.hash(state),
            Self::Text(text) => text.hash(state),
        }
    }
}

impl<'a> Entries<'a> {
    /// Sets the value that missing keys yield. For example, a missing domain of device attributes yields an empty map.
    #[must_use]
    pub fn otherwise(mut self, value: Value<'a>) -> Self {
        self.1 = Some(Arc::new(value));
        self
    }

    pub(crate) fn insert(&mut self, key: Value<'a>, value: Value<'a>) -> Result<bool, Fault> {
        let name = Key::of(&key).ok_or_else(|| Fault::failed(format!("unsupported key type: {}", key.type_of())))?;
        Ok(self.0.insert(name, (key, value)).is_none())
    }
}

impl<'a> FromIterator<(&'a str, Value<'a>)> for Entries<'a> {
    fn from_iter<T: IntoIterator<Item = (&'a str, Value<'a>)>>(entries: T) -> Self {
        let entry = |(key, value)| (Key::Text(Text::Borrowed(key)), (Value::from(key), value));
        Self(entries.into_iter().map(entry).collect(), None)
    }
}

impl<'a> Map<'a> {
    pub fn len(&self) -> usize {
        match self {
            Self::Json(members, _) => members.len(),
            Self::Values(entries) => entries.0.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn find(&self, key: &Value<'a>) -> Option<Outcome<'a>> {
        match (self, key) {
            (Self::Json(..), Value::String(text)) => self.member(text),
            (Self::Json(_, schema), _) => {
                // A map with a schema rejects a key of another type; in a dynamic map the key is just absent.
                (!matches!(schema.shape, Shape::Dyn)).then(|| Err(Fault::no_such_overload()))
            }
            (Self::Values(entries), _) => entries.0.get(&Key::of(key)?).map(|(_, value)| Ok(value.clone())),
        }
    }

    /// The value of a string key. Fields of objects are looked up by their escaped name.
    pub(crate) fn member(&self, name: &str) -> Option<Outcome<'a>> {
        match self {
            Self::Json(members, schema) => {
                let (value, schema) = match &schema.shape {
                    Shape::Object(object) => {
                        let field = object.field(name)?;
                        // A null field counts as absent.
                        (members.get(&field.name).filter(|value| !value.is_null())?, &field.schema)
                    }
                    Shape::Map(map) => (members.get(name)?, &map.values),
                    _ => (members.get(name)?, &*DYN),
                };
                Some(from_json(value, schema))
            }
            Self::Values(entries) => entries.0.get(&Name(name)).map(|(_, value)| Ok(value.clone())),
        }
    }

    /// The value that missing keys yield, if one is set.
    pub(crate) fn otherwise(&self) -> Option<Outcome<'a>> {
        match self {
            Self::Values(entries) => entries.1.as_ref().map(|value| Ok((**value).clone())),
            Self::Json(..) => None,
        }
    }

    /// Keys and values in order; undeclared members are left out.
    pub(crate) fn iter(&self) -> Box<dyn Iterator<Item = (Value<'a>, Outcome<'a>)> + '_> {
        match self {
            Self::Values(entries) => Box::new(entries.0.values().map(|(key, value)| (key.clone(), Ok(value.clone())))),
            Self::Json(members, schema) => {
                let member = move |(name, value): (&'a String, &'a Json)| match &schema.shape {
                    Shape::Object(object) => {
                        let (escaped, field) = object.fields.get_key_value(&escape(name)?)?;
                        Some((Value::from(escaped.as_str()), from_json(value, &field.schema)))
                    }
                    Shape::Map(map) => Some((Value::from(name.as_str()), from_json(value, &map.values))),
                    _ => Some((Value::from(name.as_str()), from_json(value, &DYN))),
                };
                Box::new(members.iter().filter_map(member))
            }
        }
    }
}

/// Looks a string key up without building one.
struct Name<'n>(&'n str);

impl Hash for Name<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl<'a> indexmap::Equivalent<Key<'a>> for Name<'_> {
    fn equivalent(&self, key: &Key<'a>) -> bool {
        matches!(key, Key::Text(text) if **text == *self.0)
    }
}
