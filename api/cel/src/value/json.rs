//! JSON to values, by the declared schema, and values to JSON.

use std::sync::Arc;

use base64::Engine;
use serde_json::Value as Json;

use super::{List, Map, Special, Text, Timestamp, Value, time};
use crate::fault::{Fault, Outcome};
use crate::schema::{DYN, DYN_LIST, Schema, Shape};

/// The value of `json` as `schema` declares it.
pub(crate) fn from_json<'a>(json: &'a Json, schema: &'a Schema) -> Outcome<'a> {
    let wrong = |expected: &str| {
        let found = match json {
            Json::Null => "<nil>",
            Json::Bool(_) => "bool",
            Json::Number(number) if number.is_f64() => "float64",
            Json::Number(_) => "int64",
            Json::String(_) => "string",
            Json::Array(_) => "[]interface {}",
            Json::Object(_) => "map[string]interface {}",
        };
        Err(Fault::failed(format!("invalid data, expected {expected}, got {found}")))
    };
    if json.is_null() {
        return match schema.nullable {
            true => Ok(Value::Null),
            false => Err("invalid data, got null for schema with nullable=false".into()),
        };
    }
    match (&schema.shape, json) {
        (Shape::Dyn | Shape::Other(_), _) => Ok(dynamic(json)),
        (Shape::String, Json::String(text)) => Ok(Value::from(text.as_str())),
        (Shape::Int, Json::Number(number)) => match number.as_i64() {
            Some(value) => Ok(Value::Int(value)),
            None => wrong("int"),
        },
        (Shape::Double, Json::Number(number)) => Ok(Value::Double(number.as_f64().unwrap_or(f64::NAN))),
        (Shape::Bool, Json::Bool(value)) => Ok(Value::Bool(*value)),
        (Shape::Object(_) | Shape::Map(_), Json::Object(members)) => Ok(Value::Map(Map::Json(members, schema))),
        (Shape::List(list), Json::Array(items)) => Ok(Value::List(List::Json(items, list))),
        (Shape::IntOrString, Json::String(text)) => Ok(Value::from(text.as_str())),
        (Shape::IntOrString, Json::Number(number)) if number.is_i64() => Ok(dynamic(json)),
        (Shape::Bytes | Shape::Date | Shape::DateTime | Shape::Duration, Json::String(text)) => formatted(text, schema),
        (Shape::Int, _) => wrong("int"),
        (Shape::Double, _) => wrong("float"),
        (Shape::Bool, _) => wrong("bool"),
        (Shape::IntOrString, _) => {
            Err("invalid data, expected XIntOrString value to be either a string or integer".into())
        }
        (Shape::List(_), _) => Err("invalid data, expected an array for the provided schema with type=array".into()),
        (Shape::Object(_) | Shape::Map(_), _) => {
            Err("invalid data, expected a map for the provided schema with type=object".into())
        }
        _ => wrong("string"),
    }
}

fn formatted<'a>(text: &str, schema: &Schema) -> Outcome<'a> {
    let invalid = |what: &str| Fault::failed(format!("Invalid {what} {text}"));
    match schema.shape {
        Shape::Duration => time::parse_schema_duration(text).map(Value::Duration).ok_or_else(|| invalid("duration")),
        Shape::Date => {
            Timestamp::parse_date(text).map(Value::Timestamp).ok_or_else(|| invalid("date formatted string"))
        }
        Shape::DateTime => {
            Timestamp::parse_lenient(text).map(Value::Timestamp).ok_or_else(|| invalid("date-time formatted string"))
        }
        _ => match base64::engine::general_purpose::STANDARD.decode(text.replace('-', "+").replace('_', "/")) {
            Ok(bytes) => Ok(Value::Bytes(bytes.into())),
            Err(_) => Err(invalid("byte formatted string")),
        },
    }
}

/// Converts JSON that has no schema.
fn dynamic(json: &Json) -> Value<'_> {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match number.as_i64() {
            Some(value) => Value::Int(value),
            None => Value::Double(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => Value::from(text.as_str()),
        Json::Array(items) => Value::List(List::Json(items, &DYN_LIST)),
        Json::Object(members) => Value::Map(Map::Json(members, &DYN)),
    }
}

impl Value<'_> {
    /// Converts the value to JSON, for patches and for the output of policies. Fails for values that JSON cannot
    /// represent.
    pub fn to_json(&self) -> Result<Json, String> {
        let fault = |fault| match fault {
            Fault::Failed(message) => message.to_string(),
            _ => "value is too large".to_owned(),
        };
        Ok(match self {
            Self::Null => Json::Null,
            Self::Bool(value) => (*value).into(),
            Self::Int(value) => (*value).into(),
            Self::Uint(value) => (*value).into(),
            Self::Double(value) => serde_json::Number::from_f64(*value)
                .map(Json::Number)
                .ok_or_else(|| format!("{value} is not a JSON number"))?,
            Self::String(Text::Borrowed(text)) => (*text).into(),
            Self::String(text) => text.to_string().into(),
            Self::Bytes(bytes) => base64::engine::general_purpose::STANDARD.encode(bytes).into(),
            Self::Duration(nanos) => time::seconds(*nanos).into(),
            Self::Timestamp(time) => time.to_string().into(),
            Self::List(List::Json(items, _)) => Json::Array(items.to_vec()),
            Self::List(list) => {
                list.iter().map(|item| item.map_err(fault)?.to_json()).collect::<Result<Vec<_>, _>>()?.into()
            }
            Self::Map(Map::Json(members, _)) => Json::Object((*members).clone()),
            Self::Map(map) => {
                let mut members = serde_json::Map::new();
                for (key, value) in map.iter() {
                    let key = key.as_str().ok_or_else(|| format!("map key {key} is not a string"))?.to_owned();
                    members.insert(key, value.map_err(fault)?.to_json()?);
                }
                Json::Object(members)
            }
            Self::Optional(Some(value)) => value.to_json()?,
            Self::Optional(None) => return Err("optional.none() dereference".to_owned()),
            Self::Object(object) => {
                let mut members = serde_json::Map::new();
                for (name, value) in &object.fields {
                    members.insert(name.to_string(), value.to_json()?);
                }
                Json::Object(members)
            }
            Self::Special(special) => match &**special {
                Special::Quantity(quantity) => quantity.to_string().into(),
                Special::Url(url) => url.text.clone().into(),
                Special::Ip(ip) => ip.to_string().into(),
                Special::Cidr(cidr) => cidr.to_string().into(),
                Special::Semver(version) => version.to_string().into(),
                Special::Format(_) | Special::Access(_) => {
                    return Err(format!("{} cannot be converted to JSON", self.type_of()));
                }
            },
            Self::Type(_) => return Err("a type cannot be converted to JSON".to_owned()),
        })
    }
}

impl<'a> Value<'a> {
    /// JSON of no declared type.
    pub fn json(json: &'a Json) -> Self {
        dynamic(json)
    }

    pub(crate) fn shared(text: &str) -> Self {
        Self::String(Text::Shared(Arc::from(text)))
    }
}
