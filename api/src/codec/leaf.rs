//! Values whose JSON is not that of their protobuf fields: times, durations, quantities, int-or-string.
//!
//! `canonical` brings JSON into the form Go writes; the other functions convert to and from protobuf's parts.

use jiff::Timestamp;
use pintle_base::go_duration;
use serde_json::Value;

use crate::{quantity::Quantity, schema::Shape};

/// 0000-01-01T00:00:00Z in Unix seconds. RFC 3339 has no earlier time, so no client could read one back.
const EARLIEST_SECOND: i64 = -62_167_219_200;

/// Checks and canonicalises a special value; the error is Go's text.
pub(super) fn canonical(shape: Shape, value: Value) -> Result<Value, String> {
    match shape {
        Shape::Time => time_text(&value).and_then(|text| parse_time(text).map(format_time)).map(Value::String),
        Shape::MicroTime => time_text(&value).and_then(|text| parse_time(text).map(format_micro)).map(Value::String),
        Shape::Duration => {
            let Value::String(text) = &value else { return Err(wrong_kind(&value, "string")) };
            parse_duration(text).map(|nanos| Value::String(go_duration::format(nanos)))
        }
        Shape::Quantity => quantity(&value).map(Value::String),
        Shape::IntOrString => int_or_string(value),
        _ => Ok(value),
    }
}

fn time_text(value: &Value) -> Result<&str, String> {
    value.as_str().ok_or_else(|| wrong_kind(value, "string"))
}

/// `json: cannot unmarshal number into Go value of type string`
fn wrong_kind(value: &Value, want: &str) -> String {
    format!("json: cannot unmarshal {} into Go value of type {want}", json_kind(value))
}

/// The name of a JSON value's type in Go's errors.
pub(crate) fn json_kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Parses RFC 3339 like Go. jiff alone would also accept spaces, missing seconds and week dates.
///
/// # Errors
/// The time is invalid. The message is Go's.
pub fn parse_time(text: &str) -> Result<Timestamp, String> {
    let bad = || format!(r#"parsing time {text:?} as "2006-01-02T15:04:05Z07:00": cannot parse {text:?} as "2006""#);
    let bytes = text.as_bytes();
    let shape = |at: usize, want: u8| bytes.get(at) == Some(&want);
    let digits = |range: std::ops::Range<usize>| bytes.get(range).is_some_and(|d| d.iter().all(u8::is_ascii_digit));
    let date = digits(0..4) && shape(4, b'-') && digits(5..7) && shape(7, b'-') && digits(8..10) && shape(10, b'T');
    let clock = digits(11..13) && shape(13, b':') && digits(14..16) && shape(16, b':') && digits(17..19);
    let rest = bytes.get(19..).unwrap_or_default();
    let fraction = match rest.first() {
        Some(b'.') => 1 + rest[1..].iter().take_while(|b| b.is_ascii_digit()).count(),
        _ => 0,
    };
    let zone = match &rest[fraction..] {
        [b'Z'] => true,
        [b'+' | b'-', a, b, b':', c, d] => [a, b, c, d].iter().all(|x| x.is_ascii_digit()),
        _ => false,
    };
    if !(date && clock && zone) || fraction == 1 || fraction > 10 {
        return Err(bad());
    }
    text.parse().ok().filter(is_writable).ok_or_else(bad)
}

fn is_writable(time: &Timestamp) -> bool {
    time.as_nanosecond() >= i128::from(EARLIEST_SECOND) * 1_000_000_000
}

pub(super) fn format_time(time: Timestamp) -> String {
    jiff::fmt::strtime::format("%Y-%m-%dT%H:%M:%SZ", time).unwrap_or_default()
}

pub(super) fn format_micro(time: Timestamp) -> String {
    jiff::fmt::strtime::format("%Y-%m-%dT%H:%M:%S.%6fZ", time).unwrap_or_default()
}

/// A time from protobuf's parts; `None` if it lies outside the years JSON can show.
pub(super) fn time_from_parts(seconds: i64, nanos: i32) -> Option<Timestamp> {
    (0..1_000_000_000).contains(&nanos).then(|| Timestamp::new(seconds, nanos).ok()).flatten().filter(is_writable)
}

fn quantity(value: &Value) -> Result<String, String> {
    let text = match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Number(number) => number.to_string(),
        _ => {
            return Err(
                "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'".into()
            );
        }
    };
    text.parse::<Quantity>().map(|q| q.to_string()).map_err(|error| error.to_string())
}

fn int_or_string(value: Value) -> Result<Value, String> {
    match &value {
        Value::String(_) => Ok(value),
        Value::Number(n) if n.as_i64().is_some_and(|i| i32::try_from(i).is_ok()) => Ok(value),
        Value::Number(n) => Err(format!("json: cannot unmarshal number {n} into Go value of type int32")),
        _ => Err(wrong_kind(&value, "int32")),
    }
}

/// The longest duration text that is parsed.
const DURATION_BYTES: usize = 128;

/// Go's `time.ParseDuration`, in nanoseconds.
///
/// # Errors
/// The duration is invalid. The message is Go's.
pub fn parse_duration(text: &str) -> Result<i64, String> {
    let nanos = (text.len() <= DURATION_BYTES).then(|| go_duration::parse(text)).flatten();
    nanos.ok_or_else(|| format!("time: invalid duration {text:?}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn times_become_utc_and_nonsense_is_refused() {
        let time = |text: &str| canonical(Shape::Time, json!(text));
        assert_eq!(time("2026-01-02T03:04:05Z").unwrap(), "2026-01-02T03:04:05Z");
        assert_eq!(time("2026-01-02T03:04:05.999+02:00").unwrap(), "2026-01-02T01:04:05Z");
        assert_eq!(canonical(Shape::MicroTime, json!("2026-01-02T03:04:05Z")).unwrap(), "2026-01-02T03:04:05.000000Z");
        for bad in ["", "x", "2026-01-02", "2026-01-02 03:04:05Z", "2026-13-02T03:04:05Z", "2026-01-02T03:04Z", "T"] {
            assert!(time(bad).is_err(), "{bad}");
        }
        assert!(canonical(Shape::Time, json!(1)).unwrap_err().contains("cannot unmarshal number"));
    }

    #[test]
    fn durations_are_gos() {
        for (text, want) in [("90s", "1m30s"), ("1.5h", "1h30m0s"), ("100ms", "100ms"), ("0", "0s"), ("-1us", "-1µs")]
        {
            assert_eq!(go_duration::format(parse_duration(text).unwrap()), want);
        }
        for bad in ["", "1", "s", "1x", ".s", "1..2s", "99999999999999h", "--1s", "é"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn int_or_string_takes_no_fractions() {
        let check = |v: Value| canonical(Shape::IntOrString, v);
        assert!(check(json!(80)).is_ok() && check(json!("25%")).is_ok());
        assert!(check(json!(1.5)).is_err() && check(json!(1u64 << 40)).is_err() && check(json!([])).is_err());
    }

    #[test]
    fn times_before_the_year_zero_are_rejected() {
        assert_eq!(time_from_parts(EARLIEST_SECOND, 0).map(format_time).unwrap(), "0000-01-01T00:00:00Z");
        assert_eq!(time_from_parts(EARLIEST_SECOND - 1, 1), None);
        assert!(parse_time("0000-01-01T00:00:00Z").is_ok());
        assert!(parse_time("0000-01-01T00:00:00+01:00").is_err());
    }
}
