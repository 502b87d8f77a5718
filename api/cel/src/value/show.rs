//! Values in error texts, and doubles as upstream prints them.

use std::fmt;

use super::{Special, Value, time};

impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Uint(value) => write!(f, "{value}"),
            Self::Double(value) => f.write_str(&double(*value)),
            Self::String(text) => f.write_str(text),
            Self::Bytes(bytes) => write!(f, "{bytes:?}"),
            Self::Duration(nanos) => f.write_str(&time::seconds(*nanos)),
            Self::Timestamp(time) => write!(f, "{time}"),
            Self::List(list) => {
                f.write_str("[")?;
                for (item, number) in list.iter().zip(0..) {
                    let comma = if number > 0 { ", " } else { "" };
                    match item {
                        Ok(item) => write!(f, "{comma}{item}")?,
                        Err(_) => write!(f, "{comma}error")?,
                    }
                }
                f.write_str("]")
            }
            Self::Map(map) => {
                f.write_str("{")?;
                for ((key, value), number) in map.iter().zip(0..) {
                    let comma = if number > 0 { ", " } else { "" };
                    match value {
                        Ok(value) => write!(f, "{comma}{key}: {value}")?,
                        Err(_) => write!(f, "{comma}{key}: error")?,
                    }
                }
                f.write_str("}")
            }
            Self::Optional(Some(value)) => write!(f, "optional({value})"),
            Self::Optional(None) => f.write_str("optional.none()"),
            Self::Type(of) => f.write_str(of.runtime_name()),
            Self::Object(object) => f.write_str(&object.name),
            Self::Special(special) => match &**special {
                Special::Quantity(quantity) => write!(f, "{quantity}"),
                Special::Url(url) => f.write_str(&url.text),
                Special::Ip(ip) => write!(f, "{ip}"),
                Special::Cidr(cidr) => write!(f, "{cidr}"),
                Special::Semver(version) => write!(f, "{version}"),
                Special::Format(format) => f.write_str(format.name),
                Special::Access(access) => f.write_str(access.type_name()),
            },
        }
    }
}

/// The shortest text of a double, with an exponent from a million on and below 1e-4: Go's `%g`.
pub(crate) fn double(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{value:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    match exponent.parse::<i32>() {
        Ok(exponent) if value != 0.0 && !(-4..6).contains(&exponent) => exponential(digits, exponent),
        _ => format!("{value}"),
    }
}

/// An exponent with its sign and at least two digits.
pub(crate) fn exponential(digits: &str, exponent: i32) -> String {
    format!("{digits}e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs())
}
