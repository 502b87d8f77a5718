//! Runtime values. JSON is borrowed, never copied, and gets its CEL type when an expression reads it.

pub(crate) mod equal;
mod json;
mod map;
pub(crate) mod show;
pub(crate) mod time;
mod type_names;

use std::ops::Deref;
use std::sync::Arc;

use serde_json::Value as Json;

use crate::authorizer::Access;
use crate::functions::formats::NamedFormat;
use crate::functions::net::{Cidr, Ip};
use crate::functions::semver::Semver;
use crate::functions::urls::Url;
use crate::schema::ListSchema;
use crate::types::{self, Type};
pub(crate) use equal::compare;
pub(crate) use json::from_json;
pub(crate) use map::Key;
pub use map::{Entries, Map};
pub use time::Timestamp;

/// A value; cheap to clone.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    /// Nanoseconds.
    Duration(i64),
    Timestamp(Timestamp),
    List(List<'a>),
    Map(Map<'a>),
    Optional(Option<Arc<Value<'a>>>),
    Type(Type),
    /// `Object{...}` and `JSONPatch{...}` of mutating policies.
    Object(Arc<Object<'a>>),
    /// The values of Kubernetes' libraries.
    Special(Arc<Special<'a>>),
}

#[derive(Clone, Debug)]
pub enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

#[derive(Clone, Debug)]
pub enum List<'a> {
    Json(&'a [Json], &'a ListSchema),
    Values(Arc<Vec<Value<'a>>>),
    /// The result of `+` on a set or map list, which keeps its list type.
    Declared(Arc<Vec<Value<'a>>>, &'a ListSchema),
}

#[derive(Clone, Debug)]
pub struct Object<'a> {
    /// `Object`, `Object.spec`, `JSONPatch`.
    pub name: Arc<str>,
    pub fields: Vec<(Arc<str>, Value<'a>)>,
}

#[derive(Clone, Debug)]
pub enum Special<'a> {
    Quantity(pintle_api::quantity::Quantity),
    Url(Url),
    Ip(Ip),
    Cidr(Cidr),
    Semver(Semver),
    Format(&'static NamedFormat),
    Access(Access<'a>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::String(Text::Borrowed(text))
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::String(Text::Shared(text.into()))
    }
}

impl<'a> From<Vec<Value<'a>>> for Value<'a> {
    fn from(values: Vec<Value<'a>>) -> Self {
        Self::List(List::Values(Arc::new(values)))
    }
}

impl<'a> From<Special<'a>> for Value<'a> {
    fn from(special: Special<'a>) -> Self {
        Self::Special(Arc::new(special))
    }
}

impl<'a> Value<'a> {
    pub fn some(value: Self) -> Self {
        Self::Optional(Some(Arc::new(value)))
    }

    pub fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(value) = self { Some(*value) } else { None }
    }

    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    /// The result of `type(x)`.
    pub fn type_of(&self) -> Type {
        match self {
            Self::Null => Type::Null,
            Self::Bool(_) => Type::Bool,
            Self::Int(_) => Type::Int,
            Self::Uint(_) => Type::Uint,
            Self::Double(_) => Type::Double,
            Self::String(_) => Type::String,
            Self::Bytes(_) => Type::Bytes,
            Self::Duration(_) => Type::Duration,
            Self::Timestamp(_) => Type::Timestamp,
            Self::List(_) => Type::list(Type::Dyn),
            Self::Map(_) => Type::map(Type::Dyn, Type::Dyn),
            Self::Optional(_) => Type::optional(Type::Dyn),
            Self::Type(_) => Type::Type(Arc::new(Type::Dyn)),
            Self::Object(object) => crate::environment::patch_type(&object.name),
            Self::Special(special) => special.type_of(),
        }
    }

    /// Whether this is a zero value, for `optional.ofNonZeroValue`.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Int(value) | Self::Duration(value) => *value == 0,
            Self::Uint(value) => *value == 0,
            Self::Double(value) => *value == 0.0,
            Self::String(text) => text.is_empty(),
            Self::Bytes(bytes) => bytes.is_empty(),
            Self::Timestamp(time) => *time == Timestamp::ZERO,
            Self::List(list) => list.is_empty(),
            Self::Map(map) => map.is_empty(),
            Self::Object(object) => object.fields.is_empty(),
            Self::Optional(_) | Self::Type(_) | Self::Special(_) => false,
        }
    }

    /// The size for the cost model: `size(x)` for values that have one, else 1.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::String(text) => text.chars().count() as u64,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::List(list) => list.len() as u64,
            Self::Map(map) => map.len() as u64,
            Self::Optional(Some(value)) => value.size(),
            Self::Special(special) => match &**special {
                Special::Ip(ip) => ip.bytes(),
                Special::Cidr(cidr) => u64::from(cidr.prefix).div_ceil(8),
                _ => 1,
            },
            _ => 1,
        }
    }
}

impl Value<'_> {
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Special(special) => {
                if let Special::Url(url) = &**special {
                    url.text.len()
                } else {
                    0
                }
            }
            _ => 0,
        }
    }
}

impl Special<'_> {
    fn type_of(&self) -> Type {
        match self {
            Self::Quantity(_) => Type::Named(types::QUANTITY),
            Self::Url(_) => Type::Named(types::URL),
            Self::Ip(_) => Type::Opaque(types::IP),
            Self::Cidr(_) => Type::Opaque(types::CIDR),
            Self::Semver(_) => Type::Named(types::SEMVER),
            Self::Format(_) => Type::Named(types::FORMAT),
            Self::Access(access) => Type::Named(access.type_name()),
        }
    }
}

impl<'a> List<'a> {
    pub fn len(&self) -> usize {
        match self {
            Self::Json(items, _) => items.len(),
            Self::Values(items) | Self::Declared(items, _) => items.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The element at `index`; an error if the JSON does not match its schema.
    pub(crate) fn get(&self, index: usize) -> Option<crate::fault::Outcome<'a>> {
        match self {
            Self::Json(items, schema) => Some(from_json(items.get(index)?, &schema.items)),
            Self::Values(items) | Self::Declared(items, _) => items.get(index).cloned().map(Ok),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = crate::fault::Outcome<'a>> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// The list's schema, if it is a set or a map list.
    pub(crate) fn declared(&self) -> Option<&'a ListSchema> {
        match self {
            Self::Json(_, schema) | Self::Declared(_, schema) => {
                (schema.order != crate::schema::ListOrder::Atomic).then_some(*schema)
            }
            Self::Values(_) => None,
        }
    }
}
