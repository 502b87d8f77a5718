//! Finds the field at which a document fails to deserialize, which serde's errors do not name.

use std::cell::OnceCell;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Value};

/// Returns a path such as `authorizers[2].webhook.timeout`, or `None` for an error at the top level. An unknown or
/// missing field has the path of its mapping.
pub(super) fn find<T: DeserializeOwned>(document: &Value) -> Option<String> {
    let failed = OnceCell::new();
    T::deserialize(Field { value: document, path: String::new(), failed: &failed }).err()?;
    failed.get()?.strip_prefix('.').map(str::to_owned)
}

struct Field<'de> {
    value: &'de Value,
    path: String,
    /// The path of the first field that has failed, which is the innermost.
    failed: &'de OnceCell<String>,
}

impl<'de> Field<'de> {
    fn child(&self, value: &'de Value, step: &str) -> Self {
        Self { value, path: format!("{}{step}", self.path), failed: self.failed }
    }

    fn record<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if result.is_err() {
            self.failed.get_or_init(|| self.path.clone());
        }
        result
    }
}

impl<'de> Deserializer<'de> for Field<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let result = match self.value {
            Value::Object(members) => {
                let fields = members.iter().map(|(key, value)| (key.as_str(), self.child(value, &format!(".{key}"))));
                MapDeserializer::new(fields).deserialize_any(visitor)
            }
            Value::Array(items) => {
                let fields = items.iter().enumerate().map(|(index, item)| self.child(item, &format!("[{index}]")));
                SeqDeserializer::new(fields).deserialize_any(visitor)
            }
            scalar => scalar.deserialize_any(visitor),
        };
        self.record(result)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.record(self.value.deserialize_enum(name, variants, visitor))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for Field<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
