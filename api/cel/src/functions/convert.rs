//! Conversions between types, `type` and `dyn`.

use super::Row;
use crate::fault::{Fault, Outcome};
use crate::types::Type;
use crate::value::{Special, Text, Timestamp, Value, show};

pub(super) const TABLE: &[Row] = &[
    ("type", "type(A) type<A>", |_, args| Ok(Value::Type(args[0].type_of()))),
    ("dyn", "to_dyn(A) dyn", |_, args| Ok(args[0].clone())),
    ("bool", "bool_to_bool(bool) bool; string_to_bool(string) bool", |_, args| convert(args, &Type::Bool)),
    ("bytes", "bytes_to_bytes(bytes) bytes; string_to_bytes(string) bytes", |evaluator, args| {
        evaluator.effort.build(args[0].as_str().map_or(0, str::len))?;
        convert(args, &Type::Bytes)
    }),
    (
        "double",
        "double_to_double(double) double; int64_to_double(int) double; string_to_double(string) double;
         uint64_to_double(uint) double",
        |_, args| convert(args, &Type::Double),
    ),
    (
        "duration",
        "duration_to_duration(duration) duration; int64_to_duration(int) duration; string_to_duration(string) duration",
        |_, args| convert(args, &Type::Duration),
    ),
    (
        "int",
        "int64_to_int64(int) int; double_to_int64(double) int; duration_to_int64(duration) int;
         string_to_int64(string) int; timestamp_to_int64(timestamp) int; uint64_to_int64(uint) int",
        |_, args| convert(args, &Type::Int),
    ),
    (
        "string",
        "string_to_string(string) string; bool_to_string(bool) string; bytes_to_string(bytes) string;
         double_to_string(double) string; duration_to_string(duration) string; int64_to_string(int) string;
         timestamp_to_string(timestamp) string; uint64_to_string(uint) string; ip_to_string(IP) string;
         cidr_to_string(CIDR) string",
        |_, args| convert(args, &Type::String),
    ),
    (
        "timestamp",
        "timestamp_to_timestamp(timestamp) timestamp; int64_to_timestamp(int) timestamp;
         string_to_timestamp(string) timestamp",
        |_, args| convert(args, &Type::Timestamp),
    ),
    (
        "uint",
        "uint64_to_uint64(uint) uint; double_to_uint64(double) uint; int64_to_uint64(int) uint;
         string_to_uint64(string) uint",
        |_, args| convert(args, &Type::Uint),
    ),
];

pub(super) fn convert<'a>(args: &[Value<'a>], to: &Type) -> Outcome<'a> {
    let value = &args[0];
    let from = value.type_of();
    if from == *to {
        return Ok(value.clone());
    }
    let impossible = || {
        let (from, to) = (from.runtime_name(), to.runtime_name());
        Fault::failed(format!("type conversion error from '{from}' to '{to}'"))
    };
    match (value, to) {
        (Value::List(_) | Value::Map(_) | Value::Optional(_) | Value::Null | Value::Type(_), _) => {
            Err(Fault::no_such_overload())
        }
        (Value::String(text), _) => parse(text, to).unwrap_or_else(|| Err(impossible())),
        (_, Type::String) => text(value)?.map(Value::from).ok_or_else(Fault::no_such_overload),
        (Value::Int(value), Type::Uint) => {
            u64::try_from(*value).map(Value::Uint).map_err(|_| "unsigned integer overflow".into())
        }
        (Value::Int(value), Type::Double) => Ok(Value::Double(*value as f64)),
        (Value::Int(value), Type::Timestamp) => Timestamp::new(*value, 0, 0).map(Value::Timestamp),
        (Value::Uint(value), Type::Int) => i64::try_from(*value).map(Value::Int).map_err(|_| "integer overflow".into()),
        (Value::Uint(value), Type::Double) => Ok(Value::Double(*value as f64)),
        // The bounds are not exactly representable as doubles, so they are excluded.
        (Value::Double(value), Type::Int) if *value > i64::MIN as f64 && *value < i64::MAX as f64 => {
            Ok(Value::Int(*value as i64))
        }
        (Value::Double(_), Type::Int) => Err("integer overflow".into()),
        (Value::Double(value), Type::Uint) if *value >= 0.0 && *value < u64::MAX as f64 => {
            Ok(Value::Uint(*value as u64))
        }
        (Value::Double(_), Type::Uint) => Err("unsigned integer overflow".into()),
        (Value::Duration(nanos), Type::Int) => Ok(Value::Int(*nanos)),
        (Value::Timestamp(time), Type::Int) => Ok(Value::Int(time.seconds)),
        _ => Err(Fault::no_such_overload()),
    }
}

/// Parses text as a value of type `to`. Returns `None` if it is malformed.
fn parse<'a>(text: &Text<'a>, to: &Type) -> Option<Outcome<'a>> {
    Some(Ok(match to {
        Type::Int => Value::Int(text.parse().ok()?),
        Type::Uint => Value::Uint(text.parse().ok().filter(|_| !text.starts_with('+'))?),
        Type::Double => Value::Double(double(text)?),
        Type::Bool => Value::Bool(match &**text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => true,
            "0" | "f" | "F" | "false" | "FALSE" | "False" => false,
            _ => return None,
        }),
        Type::Bytes => Value::Bytes(text.as_bytes().into()),
        Type::Duration => Value::Duration(pintle_base::go_duration::parse(text)?),
        Type::Timestamp => {
            let Timestamp { seconds, nanos, offset } = Timestamp::parse(text)?;
            return Some(Timestamp::new(seconds, nanos, offset).map(Value::Timestamp));
        }
        _ => return None,
    }))
}

/// Parses a double like Go, which rejects numbers that overflow.
fn double(text: &str) -> Option<f64> {
    let value: f64 = text.parse().ok()?;
    let named = text.trim_start_matches(['+', '-']).to_ascii_lowercase();
    (value.is_finite() || matches!(named.as_str(), "inf" | "infinity" | "nan")).then_some(value)
}

/// Converts a value to a string, or `None` if its type has no string form.
pub(super) fn text(value: &Value<'_>) -> Result<Option<String>, Fault> {
    Ok(Some(match value {
        Value::Null => "null".to_owned(),
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            Err(_) => return Err("invalid UTF-8 in bytes, cannot convert to string".into()),
        },
        Value::Double(value) => show::double(*value),
        Value::Bool(_)
        | Value::Int(_)
        | Value::Uint(_)
        | Value::String(_)
        | Value::Duration(_)
        | Value::Timestamp(_)
        | Value::Type(_) => value.to_string(),
        Value::Special(special) if matches!(**special, Special::Ip(_) | Special::Cidr(_)) => value.to_string(),
        _ => return Ok(None),
    }))
}
